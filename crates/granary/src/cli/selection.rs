//! Parses which features to read: `[KEYS=]GROUP[:FEATURE,…]`, `SERVICE[@VERSION]` and the look-back `[GROUP=]TIME`.

use std::str::FromStr;

use clap::Args;
use granary_proto::v1::FeatureSelection;
use granary_types::Error;

use crate::config::units::parse_duration;

/// Features of a group, and the name of the list of keys to read them for.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SelectionArg(pub(crate) FeatureSelection);

impl FromStr for SelectionArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (keys, selected) = text.split_once('=').unwrap_or(("", text));
        let (group, features) = match selected.split_once(':') {
            Some((group, features)) => (group, features.split(',').map(str::to_owned).collect()),
            None => (selected, Vec::new()),
        };
        if group.is_empty() || features.iter().any(String::is_empty) {
            return Err("expected [KEYS=]GROUP[:FEATURE,…], such as users:trips,country".to_owned());
        }
        let (feature_group, keys) = (group.to_owned(), keys.to_owned());
        Ok(Self(FeatureSelection { feature_group, feature_names: features, keys, look_back_seconds: 0 }))
    }
}

/// The look-backs of the groups that a command names with `--with`.
#[derive(Debug, Args)]
pub(crate) struct LookBackArgs {
    /// Ignore records whose event time is longer than this before the read or the cut-off: for one feature group, or for
    /// all others; can be repeated
    #[arg(long, requires = "with", value_parser = parse_look_back, value_name = "[GROUP=]TIME")]
    look_back: Vec<(Option<String>, u64)>,
}

fn parse_look_back(text: &str) -> Result<(Option<String>, u64), String> {
    let (group, time) = text.split_once('=').map_or((None, text), |(group, time)| (Some(group.to_owned()), time));
    match parse_duration(time)? {
        time if time.is_zero() || time.subsec_nanos() > 0 => Err("expected whole seconds, at least 1s".to_owned()),
        time => Ok((group, time.as_secs())),
    }
}

impl LookBackArgs {
    /// The selections with their look-backs.
    ///
    /// # Errors
    /// `Invalid` for a group that no selection has, or that has two look-backs.
    pub(crate) fn apply(&self, with: Vec<SelectionArg>) -> Result<Vec<FeatureSelection>, Error> {
        for (index, (group, _)) in self.look_back.iter().enumerate() {
            if self.look_back[..index].iter().any(|(other, _)| other == group) {
                return Err(Error::invalid(format!(
                    "--look-back is given twice for {}",
                    group.as_deref().unwrap_or("all groups")
                )));
            }
            if let Some(group) = group.as_ref().filter(|group| with.iter().all(|it| it.0.feature_group != **group)) {
                return Err(Error::invalid(format!("--look-back {group}: no --with has this feature group")));
            }
        }
        let seconds = |group: Option<&str>| self.look_back.iter().find(|it| it.0.as_deref() == group).map(|it| it.1);
        let apply = |SelectionArg(selection): SelectionArg| FeatureSelection {
            look_back_seconds: seconds(Some(&selection.feature_group)).or(seconds(None)).unwrap_or(0),
            ..selection
        };
        Ok(with.into_iter().map(apply).collect())
    }
}

/// A version of a feature service. Version 0 is the newest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServiceArg {
    pub(crate) name: String,
    pub(crate) version: u32,
}

impl FromStr for ServiceArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((name, version)) = text.split_once('@') else {
            return Ok(Self { name: text.to_owned(), version: 0 });
        };
        match version.parse() {
            Ok(version) if version > 0 => Ok(Self { name: name.to_owned(), version }),
            _ => Err(format!("expected a version of 1 or more after the @, got {version:?}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selections_are_parsed() {
        let parsed = |text: &str| {
            let FeatureSelection { feature_group, feature_names, keys, .. } = text.parse::<SelectionArg>()?.0;
            Ok::<_, String>((keys, feature_group, feature_names.join("+")))
        };
        let owned = |keys: &str, group: &str, features: &str| {
            Ok::<_, String>((keys.to_owned(), group.to_owned(), features.to_owned()))
        };
        assert_eq!(parsed("users"), owned("", "users", ""));
        assert_eq!(parsed("users:trips,country"), owned("", "users", "trips+country"));
        assert_eq!(parsed("seller=users:trips"), owned("seller", "users", "trips"));
        for text in ["", ":x", "users:", "users:a,,b", "seller="] {
            assert!(parsed(text).is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn the_version_of_a_service_is_optional() {
        let service = |name: &str, version| Ok::<_, String>(ServiceArg { name: name.to_owned(), version });
        assert_eq!("fraud".parse::<ServiceArg>(), service("fraud", 0));
        assert_eq!("fraud@12".parse::<ServiceArg>(), service("fraud", 12));
        for text in ["fraud@", "fraud@0", "fraud@x"] {
            assert!(text.parse::<ServiceArg>().is_err(), "{text:?} was accepted");
        }
    }
}
