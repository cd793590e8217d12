//! `WITH (option = value, ...)`.

use std::collections::BTreeMap;

use granary_proto::v1;
use granary_types::Error;

use super::text::Phrase;

/// The tag that the option `owner` sets.
pub(super) const OWNER: &str = "owner";
/// The values of the option `granularity`.
pub(super) const GRANULARITIES: [(&str, v1::Granularity); 3] =
    [("hour", v1::Granularity::Hour), ("day", v1::Granularity::Day), ("month", v1::Granularity::Month)];

pub(super) type Entries = BTreeMap<String, String>;

/// The options of a statement. What the statement leaves out is `None` or empty.
#[derive(Debug, Default)]
pub(super) struct Options {
    pub(super) description: Option<String>,
    pub(super) tags: Entries,
    pub(super) ttl_seconds: Option<u64>,
    pub(super) retention_seconds: Option<u64>,
    pub(super) is_without_online: bool,
    pub(super) is_without_offline: bool,
    pub(super) offline: v1::OfflineConfig,
    pub(super) keep_versions: Option<usize>,
    pub(super) max_rejected: Option<u32>,
}

impl Options {
    /// Parses a list that may have the `known` options.
    pub(super) fn parse(list: Phrase<'_>, known: &[&str]) -> Result<Self, Error> {
        let (mut options, mut seen) = (Self::default(), Vec::new());
        for item in list.items() {
            let mut value = item;
            let name = value.name()?.to_lowercase();
            if !known.contains(&name.as_str()) {
                return Err(item.error(format!("expected one of the options {}", known.join(", "))));
            }
            if seen.contains(&name) {
                return Err(item.error(format!("the option {name} is given twice")));
            }
            value.expect("=")?;
            options.set(&name, value)?;
            seen.push(name);
        }
        let has_offline_option = options.retention_seconds.is_some() || options.offline != v1::OfflineConfig::default();
        if (options.is_without_online && options.ttl_seconds.is_some())
            || (options.is_without_offline && has_offline_option)
        {
            return Err(list.error("an option is about a store that the group does not have"));
        }
        Ok(options)
    }

    fn set(&mut self, name: &str, mut value: Phrase<'_>) -> Result<(), Error> {
        match name {
            "description" => self.description = Some(value.string()?),
            OWNER => insert(&mut self.tags, OWNER.to_owned(), value)?,
            "tags" => {
                add_entries(&mut self.tags, value.parenthesized()?)?;
                value.expect_end("a comma")?;
            }
            "ttl" => self.ttl_seconds = Some(value.duration()?),
            "retention" if value.seconds()? < 3_600 => return Err(value.error("a retention is at least '1h'")),
            "retention" => self.retention_seconds = Some(value.duration()?),
            "online" => self.is_without_online = !boolean(value)?,
            "offline" => self.is_without_offline = !boolean(value)?,
            "location" => self.offline.s3_uri = value.string()?,
            "kms_key" => self.offline.kms_key_id = value.string()?,
            "table_format" => one_of(value, ["Default", "Glue", "Iceberg"].map(|it| (it, it)))?
                .clone_into(&mut self.offline.table_format),
            "granularity" => self.offline.set_granularity(one_of(value, GRANULARITIES)?),
            "max_rejected" => {
                let count = value.sql().parse().ok().filter(|count| *count <= v1::SourceDefinition::RECENT_MESSAGES);
                self.max_rejected = Some(count.ok_or_else(|| value.error("expected a number from 0 to 1000"))?);
            }
            "keep_versions" => {
                let count = value.sql().parse().ok().filter(|count| *count > 0);
                self.keep_versions = Some(count.ok_or_else(|| value.error("expected a number from 1 on"))?);
            }
            _ => unreachable!("the option was found among the known options"),
        }
        Ok(())
    }
}

/// `key = 'value', ...`, where a key is a name or a text.
pub(super) fn add_entries(entries: &mut Entries, list: Phrase<'_>) -> Result<(), Error> {
    list.items().into_iter().try_for_each(|mut item| {
        let key = item.name().or_else(|_| item.token().string())?;
        item.expect("=")?;
        insert(entries, key, item)
    })
}

fn insert(entries: &mut Entries, key: String, value: Phrase<'_>) -> Result<(), Error> {
    match entries.insert(key.clone(), value.string()?) {
        Some(_) => Err(value.error(format!("{key:?} is given twice"))),
        None => Ok(()),
    }
}

fn boolean(value: Phrase<'_>) -> Result<bool, Error> {
    value.sql().to_lowercase().parse().map_err(|_| value.error("expected true or false"))
}

fn one_of<T: Copy>(value: Phrase<'_>, choices: [(&str, T); 3]) -> Result<T, Error> {
    let text = value.string()?;
    let found = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(&text)).map(|(_, choice)| *choice);
    found.ok_or_else(|| value.error(format!("expected one of '{}'", choices.map(|(name, _)| name).join("', '"))))
}
