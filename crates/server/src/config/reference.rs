//! Prints a configuration as TOML, and the reference of all keys as Markdown.

use std::fmt::Write;

use toml::Value;

use super::keys::{Config, KEYS, Key, variable};

/// The effective configuration as a TOML file. Keys that are not set are comments in it.
pub fn print(config: &Config) -> String {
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

/// The page `docs/reference/config.md`.
pub fn reference() -> String {
    let defaults = Config::default();
    let mut text = String::from(
        "# Configuration\n\n\
         <!-- Generated from crates/server/src/config/keys.rs by: GRANARY_UPDATE=1 cargo test --workspace generated -->\n\n\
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

#[cfg(all(test, feature = "kafka"))]
mod tests {
    use std::io::Write as _;

    use super::super::layers::{Sources, load};
    use super::*;
    use crate::generated_files::check;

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

    /// The keys for which the chart has values of its own.
    const SET_BY_THE_CHART: [&str; 6] =
        ["cluster.seeds", "cluster.shards", "cluster.replicas", "cluster.restore", "node.advertise", "node.data_dir"];

    /// The chart's schema with the current keys in its definition `config`.
    fn with_current_keys(schema: &str) -> String {
        let sections: Vec<&[Key]> = KEYS.chunk_by(|one, next| one.section == next.section).collect();
        let object = |names: Vec<&str>| format!(r#""type": "object", "propertyNames": {{"enum": {names:?}}}"#);
        let section = |keys: &&[Key]| {
            let allowed = keys.iter().filter(|key| !SET_BY_THE_CHART.contains(&key.path().as_str()));
            format!("        {:?}: {{{}}}", keys[0].section, object(allowed.map(|key| key.name).collect()))
        };
        let (before, rest) = schema.split_once("\n    \"config\": {\n").expect("the definition");
        let (_, after) = rest.split_once("\n    },\n").expect("its end");
        format!(
            "{before}\n    \"config\": {{\n      {},\n      \"properties\": {{\n{}\n      }}\n    }},\n{after}",
            object(sections.iter().map(|keys| keys[0].section).collect()),
            sections.iter().map(section).collect::<Vec<_>>().join(",\n")
        )
    }

    #[test]
    fn generated_files_have_the_current_keys() {
        check("docs/reference/config.md", |_| reference());
        check("deploy/helm/granary/values.schema.json", with_current_keys);
    }
}
