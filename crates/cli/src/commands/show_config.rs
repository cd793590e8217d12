//! `granary config`.

use anyhow::anyhow;
use clap::Args;
use granary_server::config::{self, Config};

use crate::output::Output;

#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    /// Print the configuration in effect as TOML (the default)
    #[arg(long, conflicts_with = "reference")]
    pub(crate) print: bool,
    /// Print the reference of all configuration keys as Markdown
    #[arg(long)]
    pub(crate) reference: bool,
}

pub(super) fn run(args: &ConfigArgs, config: &Config, output: Output) -> anyhow::Result<()> {
    // `--print` is the default, so the flag changes nothing.
    let _ = args.print;
    if args.reference {
        return output.line(&config::reference());
    }
    let printed = config::print(config);
    if output.is_json() {
        let table: serde_json::Value = toml::from_str(&printed).map_err(|error| anyhow!("print as JSON: {error}"))?;
        return output.line(&table.to_string());
    }
    output.line(&printed)
}
