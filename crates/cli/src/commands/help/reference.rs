//! Generates `docs/reference/cli.md` from the definition of the command line.

use clap::{Arg, Command};

use super::{GROUPS, command};

const INTRODUCTION: &str = "\
# Command line

<!-- Generated from crates/cli/src/commands by: GRANARY_UPDATE=1 cargo test --workspace generated -->

This page has the text of `granary COMMAND --help` for all commands. [The guide](../guides/command-line.md) explains the
SQL shell and the output formats.

## Global options
";

fn reference() -> String {
    let mut root = command().disable_help_subcommand(true).disable_help_flag(true).disable_version_flag(true);
    root.build();
    let mut text = INTRODUCTION.to_owned() + &arguments(&root, |_| true) + &notes(&root);
    for (heading, names) in GROUPS {
        text += &format!("\n## {heading}\n");
        for name in names {
            text += &section(root.find_subcommand(name).expect(name), &root, "###");
        }
    }
    text
}

/// Describes a command and its subcommands, without the flags that the command inherits.
fn section(command: &Command, parent: &Command, level: &str) -> String {
    let name = command.get_bin_name().expect("the command is built");
    let about = escape(&command.get_about().expect(name).to_string());
    let mut text = format!("\n{level} {name}\n\n{about}.\n\n```text\n{}\n```\n", command.clone().render_usage());
    let is_own = |arg: &Arg| !parent.get_arguments().any(|other| other.is_global_set() && other == arg);
    text += &arguments(command, is_own);
    text += &notes(command);
    for child in command.get_subcommands().filter(|child| !child.is_hide_set()) {
        text += &section(child, command, &format!("{level}#"));
    }
    text
}

fn arguments(command: &Command, is_listed: impl Fn(&Arg) -> bool) -> String {
    let rows: String = command.get_arguments().filter(|arg| !arg.is_hide_set() && is_listed(arg)).map(row).collect();
    if rows.is_empty() { rows } else { format!("\n| argument | meaning |\n|---|---|\n{rows}") }
}

fn row(arg: &Arg) -> String {
    let mut help = arg.get_help().unwrap_or_else(|| panic!("{arg} has no help")).to_string();
    if arg.get_action().takes_values() {
        let values: Vec<_> = arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
        let defaults = arg.get_default_values().iter().map(|value| value.to_string_lossy().into_owned()).collect();
        let variables = arg.get_env().iter().map(|name| name.to_string_lossy().into_owned()).collect();
        for (label, texts) in [("values", values), ("default", defaults), ("variable", variables)] {
            if !texts.concat().is_empty() {
                help += &format!(" [{label}: `{}`]", texts.join("`, `"));
            }
        }
    }
    let short = arg.get_short().map(|letter| format!("`-{letter}`, ")).unwrap_or_default();
    let [name, help] = [format!("{short}`{arg}`"), escape(&help)].map(|cell| cell.replace('|', "\\|"));
    format!("| {name} | {help} |\n")
}

fn notes(command: &Command) -> String {
    command.get_after_help().map(|notes| format!("\n```text\n{notes}\n```\n")).unwrap_or_default()
}

/// Escapes what Markdown would turn into a tag, emphasis or a dash, outside of backticks.
fn escape(help: &str) -> String {
    let plain = |part: &str| part.replace('<', "\\<").replace('*', "\\*").replace("--", "\\-\\-");
    let parts = help.split('`').enumerate().map(|(at, part)| if at % 2 == 0 { plain(part) } else { part.to_owned() });
    parts.collect::<Vec<_>>().join("`")
}

#[test]
fn the_generated_reference_has_the_current_commands() {
    crate::generated_files::check("docs/reference/cli.md", |_| reference());
}
