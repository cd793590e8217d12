//! What the command line says about itself: the help with commands in groups, and the completions for shells.

#[cfg(test)]
mod reference;

use clap::{Command, CommandFactory};
use clap_complete::Shell;

use super::args::Cli;

/// The headings of the help and of the reference, with their commands. clap has only one heading for all commands.
const GROUPS: [(&str, &[&str]); 8] = [
    ("Get started", &["demo", "dev", "completions"]),
    ("Keep features in files", &["init", "plan", "apply", "export", "import"]),
    (
        "Define features",
        &["feature-group", "define", "feature-view", "backfill", "feature-service", "search", "lineage"],
    ),
    ("Write", &["put", "update", "ingest", "load", "source", "delete", "purge"]),
    ("Read the latest values", &["get", "batch-get", "get-features", "list-records", "scan"]),
    ("Read the history", &["sql", "training-set", "tail"]),
    (
        "Operate a cluster",
        &["status", "cluster", "backup", "restore", "offline", "job", "access", "quota", "config", "bench"],
    ),
    ("Run a server", &["node", "router", "compactor", "query", "consumer", "controller"]),
];

/// The definition of the command line, with its help in groups.
pub(super) fn command() -> Command {
    let root = Cli::command();
    let (header, literal) = (*root.get_styles().get_header(), *root.get_styles().get_literal());
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for name in names {
            let about = root.find_subcommand(name).and_then(Command::get_about).expect("a command with a help text");
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    root.help_template(format!("{template}\n{header}Global options:{header:#}\n{{options}}{{after-help}}"))
}

/// The script with which `shell` completes commands and flags.
pub(super) fn completions(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "granary", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn the_help_lists_each_command_once() {
        let help = command().render_help().to_string();
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), usize::from(!command.is_hide_set()), "{name}");
        }
    }

    #[test]
    fn each_shell_gets_the_flags_of_nested_commands() {
        for &shell in Shell::value_variants() {
            assert!(completions(shell).contains("drop-feature"), "{shell}");
        }
    }
}
