//! `granary-server`: only the roles of `granary`, so that a build can leave features out.

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use granary_server::args::{Role, SettingArgs};
use granary_server::{allocator, errors, launch};

#[derive(Debug, Parser)]
#[command(name = "granary-server", version, about = "The roles of Granary, without its client commands")]
struct Arguments {
    #[command(flatten)]
    settings: SettingArgs,
    #[command(subcommand)]
    role: Role,
}

fn main() -> ExitCode {
    allocator::use_small_pages();
    let Err(error) = run(Arguments::parse()) else { return ExitCode::SUCCESS };
    // If this fails, there is no other place for the message.
    let _ = writeln!(std::io::stderr(), "error: {}", errors::message_of(&error));
    ExitCode::from(errors::exit_code(errors::kind_of(&error)))
}

fn run(Arguments { mut settings, role }: Arguments) -> anyhow::Result<()> {
    settings.collect_set_flags();
    let config = settings.load(|sources| role.add_flags(sources))?;
    launch::run(role, config)
}
