//! The names under which DataFusion looks up the versions, the history and the statistics of a feature group's table.
//!
//! DataFusion identifies a table by its name alone. So each version that a statement asks for gets a name of its own,
//! `users@v3` or `users@t1700000000000000`. `users$history` lists the versions, and can have such a suffix too.
//! `users$statistics` has the statistics of its features. `users$raw` also has the rows that no longer count.
//! `users$events` and `users$latest` are the [event tables](super::event_table).

use granary_offline_store::AsOf;

/// What a name means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Content {
    Rows,
    RawRows,
    Events,
    Latest,
    Versions,
    Statistics,
}

const SUFFIXES: [(&str, Content); 5] = [
    ("$events", Content::Events),
    ("$latest", Content::Latest),
    ("$raw", Content::RawRows),
    ("$history", Content::Versions),
    ("$statistics", Content::Statistics),
];

/// The parts of a table's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TableName<'a> {
    /// The name without suffixes.
    pub(crate) base: &'a str,
    pub(crate) content: Content,
    /// `None` for the newest version.
    pub(crate) as_of: Option<AsOf>,
}

impl<'a> TableName<'a> {
    pub(crate) fn parse(name: &'a str) -> Self {
        let (name, as_of) = split_version(name).map_or((name, None), |(name, as_of)| (name, Some(as_of)));
        let suffixed = SUFFIXES.iter().find_map(|(suffix, content)| Some((name.strip_suffix(suffix)?, *content)));
        let (base, content) = suffixed.unwrap_or((name, Content::Rows));
        Self { base, content, as_of }
    }

    pub(crate) fn has_suffix(&self) -> bool {
        self.content != Content::Rows || self.as_of.is_some()
    }
}

/// The name of a table at a version.
pub(crate) fn with_version(name: &str, as_of: AsOf) -> String {
    match as_of {
        AsOf::Version(number) => format!("{name}@v{number}"),
        AsOf::TimeMicros(time) => format!("{name}@t{time}"),
    }
}

fn split_version(name: &str) -> Option<(&str, AsOf)> {
    let (name, suffix) = name.rsplit_once('@')?;
    match suffix.split_at_checked(1)? {
        ("v", number) => Some((name, AsOf::Version(number.parse().ok()?))),
        ("t", time) => Some((name, AsOf::TimeMicros(time.parse().ok()?))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suffixes_must_be_split_from_a_name() {
        for as_of in [AsOf::Version(0), AsOf::Version(u64::MAX), AsOf::TimeMicros(-1)] {
            for (name, content) in [("a@b", Content::Rows), ("a@b$history", Content::Versions)] {
                let expected = TableName { base: "a@b", content, as_of: Some(as_of) };
                assert_eq!(TableName::parse(&with_version(name, as_of)), expected);
            }
        }
        for name in ["a", "a@", "a@v", "a@value", "a@é", "a$history_"] {
            assert_eq!(TableName::parse(name), TableName { base: name, content: Content::Rows, as_of: None });
        }
    }
}
