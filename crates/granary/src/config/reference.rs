//! Prints a configuration as TOML, and the reference of all keys as Markdown.

use std::fmt::Write;

use toml::Value;

use super::Config;
use super::keys::{KEYS, Key, variable};

/// The effective configuration as a TOML file. Keys that are not set are comments in it.
pub(crate) fn print(config: &Config) -> String {
    let mut text = String::new();
    for keys in KEYS.chunk_by(|one, next| one.section == next.section) {
        if !text.is_empty() {
            text.push('\n');
        }
        append(&mut text, format_args!("[{}]\n", keys[0].section));
        for key in keys {
            match (key.show)(config) {
                Some(value) => append(&mut text, format_args!("{} = {}\n", key.name, inline(&value))),
                None => append(&mut text, format_args!("# {} is not set\n", key.name)),
            }
        }
    }
    text
}

/// The page `docs/operations/config.md`.
pub(crate) fn reference() -> String {
    let defaults = Config::default();
    let mut text = String::from(
        "# Configuration\n\n\
         <!-- Generated: cargo run -- config --reference > docs/operations/config.md (a test compares) -->\n\n\
         Every key has a default that suits a laptop. Later layers override earlier ones: defaults, the TOML file\n\
         (`--config granary.toml`), the environment (`GRANARY__SECTION__KEY`), flags (`--set section.key=value`, and\n\
         flags of a role such as `--listen`). Unknown keys are refused, and all mistakes are reported at once.\n\
         `granary config` prints the configuration in effect.\n\n\
         *bytes* are a number, or text such as `\"64MiB\"` or `\"1GB\"`; a *time* is text such as `\"300ms\"` or\n\
         `\"1m 30s\"`; a *list of text* is an array, or text with commas (the only form in the environment); a\n\
         *secret* is a reference, `\"env:NAME\"` or `\"file:/path\"`, never the secret itself.\n",
    );
    for keys in KEYS.chunk_by(|one, next| one.section == next.section) {
        append(
            &mut text,
            format_args!("\n## [{}]\n\n| key | kind | default | |\n|---|---|---|---|\n", keys[0].section),
        );
        for key in keys {
            append(&mut text, format_args!("{}\n", row(key, &defaults)));
        }
    }
    let example = &KEYS[KEYS.len() - 1];
    append(&mut text, format_args!("\nFor example, `{}` sets `{}`.\n", variable(&example.path()), example.path()));
    text
}

fn row(key: &Key, defaults: &Config) -> String {
    let default = (key.show)(defaults).map_or_else(|| "not set".to_owned(), |value| format!("`{}`", inline(&value)));
    format!("| `{}` | {} | {default} | {} |", key.name, key.kind, key.help)
}

fn inline(value: &Value) -> String {
    value.to_string()
}

fn append(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    text.write_fmt(arguments).expect("writing to a string does not fail");
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::path::Path;

    use super::super::{Sources, load};
    use super::*;

    #[test]
    fn a_printed_configuration_can_be_loaded() {
        let mut config = Config::default();
        config.cluster.seeds = vec!["a:1".to_owned(), "b:2".to_owned()];
        config.object_store.url = Some("s3://bucket/x".to_owned());
        let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
        file.write_all(print(&config).as_bytes()).expect("written");
        let sources = Sources { file: Some(file.path().to_owned()), ..Sources::default() };
        assert_eq!(load(&sources), Ok(config));
    }

    #[test]
    fn the_documentation_has_the_current_reference() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operations/config.md");
        let written = std::fs::read_to_string(path).expect("docs/operations/config.md exists");
        assert!(written == reference(), "update it: cargo run -- config --reference > docs/operations/config.md");
    }
}
