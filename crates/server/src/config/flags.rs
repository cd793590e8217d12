//! The flags of all commands that say where the configuration comes from.

use std::path::PathBuf;

use clap::Args;

use super::keys::Config;
use super::layers::{self, Mistakes, Sources};

/// The flags that choose the configuration.
#[derive(Debug, Args)]
pub struct SettingArgs {
    /// TOML file with the configuration of the roles (see `granary config --reference`)
    #[arg(long, global = true, env = "GRANARY_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Set a configuration key, such as `--set log.format=json`; can be repeated
    #[arg(long = "set", global = true, value_name = "SECTION.KEY=VALUE")]
    pub set: Vec<String>,
    /// Let a server listen on other addresses than loopback without authentication
    #[arg(long, global = true)]
    pub insecure: bool,
}

impl SettingArgs {
    /// Reads all `--set` flags of the process. Of a global flag, clap keeps only the values that follow the last subcommand
    /// that has any.
    pub fn collect_set_flags(&mut self) {
        let mut arguments = std::env::args_os().filter_map(|it| it.into_string().ok()).take_while(|it| it != "--");
        self.set.clear();
        while let Some(argument) = arguments.next() {
            let value =
                if argument == "--set" { arguments.next() } else { argument.strip_prefix("--set=").map(str::to_owned) };
            self.set.extend(value);
        }
    }

    /// The configuration in effect, with the flags that `add_flags` adds for the command.
    ///
    /// # Errors
    /// All mistakes at once.
    pub fn load(&self, add_flags: impl FnOnce(&mut Sources)) -> Result<Config, Mistakes> {
        let mut sources = Sources { file: self.config.clone(), environment: environment(), ..Sources::default() };
        let mut malformed = Vec::new();
        for set in &self.set {
            match set.split_once('=') {
                Some((path, value)) => sources.flag("--set", path, Some(value)),
                None => malformed.push(format!("--set: {set:?} is not section.key=value")),
            }
        }
        sources.flag("--insecure", "auth.insecure", self.insecure.then_some(true));
        add_flags(&mut sources);
        match layers::load(&sources) {
            Ok(config) if malformed.is_empty() => Ok(config),
            Ok(_) => Err(Mistakes(malformed)),
            Err(Mistakes(mistakes)) => Err(Mistakes(malformed.into_iter().chain(mistakes).collect())),
        }
    }
}

/// The environment. Variables that are not UTF-8 do not belong to Granary.
fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}
