//! Loads the configuration: applies file, environment and flags over the defaults, and collects every mistake.

use std::fmt;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use super::keys::{Config, KEYS, Key, missing_feature, variable};
use super::rules;
use crate::features::lacks;

/// The advice for an unknown name, which may be one that an earlier release had.
const REMOVE_IT: &str = ", remove it or correct its name";

/// Where the configuration comes from, in addition to the defaults.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The TOML file.
    pub(crate) file: Option<PathBuf>,
    /// The whole environment. Only names that start with `GRANARY__` are read.
    pub(crate) environment: Vec<(String, String)>,
    /// Flags: the flag's name on the command line, the key's path, the value.
    pub(crate) flags: Vec<(String, String, String)>,
}

impl Sources {
    /// Adds a flag that sets the key at `path`, if the flag was given.
    pub fn flag(&mut self, flag: &str, path: &str, value: Option<impl ToString>) {
        if let Some(value) = value {
            self.flags.push((flag.to_owned(), path.to_owned(), value.to_string()));
        }
    }
}

/// Everything that is wrong with a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mistakes(pub(crate) Vec<String>);

impl fmt::Display for Mistakes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the configuration has {} mistake{}:", self.0.len(), if self.0.len() == 1 { "" } else { "s" })?;
        for mistake in &self.0 {
            write!(f, "\n  {mistake}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Mistakes {}

/// Loads the effective configuration.
///
/// # Errors
/// Every mistake of every layer: unknown keys, values of the wrong type, values that contradict each other.
pub(crate) fn load(sources: &Sources) -> Result<Config, Mistakes> {
    let mut loader = Loader::default();
    if let Some(path) = &sources.file {
        loader.apply_file(path);
    }
    loader.apply_environment(&sources.environment);
    loader.apply_flags(&sources.flags);
    loader.finish()
}

#[derive(Default)]
struct Loader {
    config: Config,
    mistakes: Vec<String>,
}

impl Loader {
    fn apply_file(&mut self, path: &Path) {
        let name = path.display();
        let table =
            std::fs::read_to_string(path).map_err(|error| format!("{name}: read the file: {error}")).and_then(|text| {
                text.parse::<Table>().map_err(|error| format!("{name}: {}", error.to_string().trim_end()))
            });
        let table = match table {
            Ok(table) => table,
            Err(mistake) => return self.mistakes.push(mistake),
        };
        for (section, value) in &table {
            let Value::Table(entries) = value else {
                let kind = value.type_str();
                self.mistakes.push(format!("{name}: {section}: expected a section [{section}], got {kind}"));
                continue;
            };
            if !KEYS.iter().any(|key| key.section == section) {
                let mistake = refusal(section, format!("unknown section{}", suggest(section, sections())));
                self.mistakes.push(format!("{name}: {section}: {mistake}"));
                continue;
            }
            for (entry, value) in entries {
                let set = find(&format!("{section}.{entry}"))
                    .ok_or_else(|| format!("unknown key{}", suggest(entry, names(section))))
                    .and_then(|key| (key.set_toml)(&mut self.config, value));
                self.mistakes.extend(set.err().map(|mistake| format!("{name}: {section}.{entry}: {mistake}")));
            }
        }
    }

    fn apply_environment(&mut self, environment: &[(String, String)]) {
        let mut ours: Vec<_> = environment.iter().filter(|(name, _)| name.starts_with("GRANARY__")).collect();
        ours.sort();
        for (name, value) in ours {
            let section = name.split("__").nth(1).unwrap_or_default().to_ascii_lowercase();
            let set = KEYS
                .iter()
                .find(|key| variable(&key.path()) == *name)
                .ok_or_else(|| refusal(&section, format!("no configuration key has this variable{REMOVE_IT}")))
                .and_then(|key| (key.set_text)(&mut self.config, value));
            self.mistakes.extend(set.err().map(|mistake| format!("{name}: {mistake}")));
        }
    }

    fn apply_flags(&mut self, flags: &[(String, String, String)]) {
        for (flag, path, value) in flags {
            let section = path.split('.').next().unwrap_or_default();
            let set = match (find(path), missing_feature(section)) {
                (Some(key), _) => (key.set_text)(&mut self.config, value).map_err(|it| format!("{path}: {it}")),
                (None, Some(feature)) => Err(format!("{path}: {}", lacks(feature))),
                (None, None) => Err(format!("unknown key {path}{REMOVE_IT}")),
            };
            self.mistakes.extend(set.err().map(|mistake| format!("{flag}: {mistake}")));
        }
    }

    fn finish(mut self) -> Result<Config, Mistakes> {
        // Refused values were replaced by their defaults, so the rules report no mistake twice.
        self.mistakes.extend(rules::broken(&self.config));
        if self.mistakes.is_empty() { Ok(self.config) } else { Err(Mistakes(self.mistakes)) }
    }
}

/// Why a key of `section` is not known: the build lacks the section, or else `unknown`.
fn refusal(section: &str, unknown: String) -> String {
    missing_feature(section).map_or(unknown, lacks)
}

fn find(path: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.path() == path)
}

fn sections() -> impl Iterator<Item = &'static str> {
    KEYS.iter().map(|key| key.section)
}

fn names(section: &str) -> impl Iterator<Item = &'static str> {
    KEYS.iter().filter(move |key| key.section == section).map(|key| key.name)
}

/// Suggests the known name that is most similar to `given`, if it differs in at most two letters, or else to remove it.
fn suggest<'a>(given: &str, known: impl Iterator<Item = &'a str>) -> String {
    let nearest = known.map(|word| (distance(given, word), word)).min();
    match nearest {
        Some((1..=2, word)) => format!(", did you mean {word}"),
        _ => REMOVE_IT.to_owned(),
    }
}

/// The edit distance: how many letters must be added, removed or changed to turn `from` into `to`.
fn distance(from: &str, to: &str) -> usize {
    let to: Vec<char> = to.chars().collect();
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for (i, letter) in from.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, other) in to.iter().enumerate() {
            let changed = diagonal + usize::from(letter != *other);
            diagonal = row[j + 1];
            row[j + 1] = changed.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[to.len()]
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::time::Duration;

    use super::super::ByteCount;
    use super::*;

    fn file(text: &str) -> tempfile::NamedTempFile {
        let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
        file.write_all(text.as_bytes()).expect("written");
        file
    }

    fn sources(file: &tempfile::NamedTempFile) -> Sources {
        Sources { file: Some(file.path().to_owned()), ..Sources::default() }
    }

    #[test]
    fn defaults_are_valid() {
        assert_eq!(load(&Sources::default()), Ok(Config::default()));
    }

    #[test]
    fn later_layers_override_earlier_ones() {
        let file = file(
            "[node]\nzone = 'north'\nmemtable_bytes = '8MiB'\nrow_cache_bytes = 4096\n\
             [router]\nrequest_timeout = '3s'\n",
        );
        let mut sources = sources(&file);
        sources.environment = vec![
            ("GRANARY__NODE__MEMTABLE_BYTES".to_owned(), "16MiB".to_owned()),
            ("GRANARY__CLUSTER__SEEDS".to_owned(), "a:1, b:2,c:3".to_owned()),
            ("GRANARY_ENDPOINT".to_owned(), "not ours".to_owned()),
        ];
        sources.flag("--timeout", "router.request_timeout", Some("4s"));
        sources.flag("--listen", "router.listen", None::<String>);
        let config = load(&sources).expect("no mistakes");
        assert_eq!(config.node.zone.as_deref(), Some("north"));
        assert_eq!(config.node.memtable_bytes, Some(ByteCount::mib(16)));
        assert_eq!(config.node.row_cache_bytes, Some(ByteCount(4096)));
        assert_eq!(config.cluster.seeds, ["a:1", "b:2", "c:3"]);
        assert_eq!(config.router.request_timeout, Duration::from_secs(4));
    }

    #[test]
    fn all_mistakes_are_reported_at_once() {
        let file = file(
            "top = 1\n[node]\nmemtable_byte = '8MiB'\nchange_log_seal_interval = 2\n\
             [cluster]\nshards = 'many'\nreplicas = 2\n[roter]\n",
        );
        let mut sources = sources(&file);
        sources.environment = vec![
            ("GRANARY__NODE__SPEED".to_owned(), "11".to_owned()),
            ("GRANARY__LOG__FORMAT".to_owned(), "xml".to_owned()),
        ];
        sources.flag("--set", "router.memory", Some("1GB"));
        let mistakes = load(&sources).expect_err("nine mistakes").0;
        for part in [
            "top: expected a section [top], got integer",
            "node.memtable_byte: unknown key, did you mean memtable_bytes",
            "node.change_log_seal_interval: expected time, got integer",
            "cluster.shards: expected a whole number, got string",
            "roter: unknown section, did you mean router",
            "GRANARY__NODE__SPEED: no configuration key has this variable",
            "GRANARY__LOG__FORMAT: \"xml\" is neither text nor json",
            "--set: unknown key router.memory",
            "cluster.replicas: must be 1, 3, 5 or 7, got 2",
        ] {
            assert!(mistakes.iter().any(|mistake| mistake.contains(part)), "{part:?} is missing in {mistakes:#?}");
        }
        assert_eq!(mistakes.len(), 9, "{mistakes:#?}");
    }

    #[test]
    fn a_key_that_no_longer_exists_must_be_removed() {
        let file = file("[node]\nstorage_engine = 'fjall'\nfjall_cache_bytes = '1GiB'\n");
        let mut sources = sources(&file);
        sources.environment = vec![("GRANARY__NODE__STORAGE_ENGINE".to_owned(), "sled".to_owned())];
        sources.flag("--set", "node.storage_engine", Some("memory"));
        let mistakes = load(&sources).expect_err("four mistakes").0;
        assert_eq!(mistakes.len(), 4, "{mistakes:#?}");
        assert!(mistakes.iter().all(|mistake| mistake.contains("remove it")), "{mistakes:#?}");
    }

    #[test]
    fn toml_errors_name_the_line() {
        let file = file("[node]\nengine = \n");
        let mistakes = load(&sources(&file)).expect_err("not TOML").0;
        assert!(mistakes[0].contains("line 2"), "{mistakes:?}");
        let missing = Sources { file: Some("/no/such/file.toml".into()), ..Sources::default() };
        assert!(load(&missing).expect_err("no file").to_string().contains("/no/such/file.toml"));
    }

    #[test]
    #[cfg(not(feature = "offline"))]
    fn a_key_that_needs_a_missing_feature_is_refused_in_every_layer() {
        let file = file("[backup]\nenabled = true\n[encryption]\nkms_key_id = 'alias/granary'\n");
        let mut sources = sources(&file);
        sources.environment = vec![("GRANARY__OBJECT_STORE__URL".to_owned(), "s3://lake".to_owned())];
        sources.flag("--connections", "kafka.connections", Some("kafka.toml"));
        let expected = [
            format!("{}: backup: this build of Granary lacks the feature `offline`", file.path().display()),
            "GRANARY__OBJECT_STORE__URL: this build of Granary lacks the feature `offline`".to_owned(),
            "--connections: kafka.connections: this build of Granary lacks the feature `kafka`".to_owned(),
            "encryption.kms_key_id: this build of Granary lacks the feature `offline`".to_owned(),
        ];
        assert_eq!(load(&sources), Err(Mistakes(expected.into())));
    }

    #[test]
    #[cfg(feature = "offline")]
    fn a_literal_secret_is_refused_and_not_printed() {
        let file = file("[object_store]\ns3_secret_access_key = 'hunter2'\n");
        let mistakes = load(&sources(&file)).expect_err("by reference only").to_string();
        assert!(!mistakes.contains("hunter2") && mistakes.contains("reference to a secret"), "{mistakes}");
    }
}
