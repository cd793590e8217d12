//! Parses which features to read: `[KEYS=]GROUP[/ROLE][:FEATURE[/ALIAS],…]` with look-backs and defaults, and
//! `SERVICE[@VERSION]`.

use std::str::FromStr;

use clap::Args;
use granary_proto::v1::{FeatureOutput, FeatureSelection};
use granary_server::config::units::parse_duration;
use granary_types::Error;

use super::assignment::Assignment;

/// The syntax of `--with`.
pub(crate) const SELECTION: &str = "[KEYS=]GROUP[/ROLE][:FEATURE[/ALIAS],…]";

/// Features of a group, and the name of the list of keys to read them for.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SelectionArg(pub(crate) FeatureSelection);

impl FromStr for SelectionArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (keys, selected) = text.split_once('=').unwrap_or(("", text));
        let (source, features) = match selected.split_once(':') {
            Some((source, features)) => (source, features.split(',').map(with_new_name).collect()),
            None => (selected, Some(Vec::new())),
        };
        let Some(((feature_group, role), features)) = with_new_name(source).zip(features) else {
            return Err(format!("expected {SELECTION}, such as users:trips,country"));
        };
        let (feature_names, aliases): (_, Vec<_>) = features.into_iter().unzip();
        let outputs = aliases.into_iter().map(|alias| FeatureOutput { alias, ..FeatureOutput::default() }).collect();
        Ok(Self(FeatureSelection {
            feature_group,
            feature_names,
            keys: keys.into(),
            look_back_seconds: 0,
            role,
            outputs,
        }))
    }
}

/// Splits `NAME[/NEW_NAME]`; `None` if one of them is empty.
fn with_new_name(text: &str) -> Option<(String, String)> {
    let (name, new_name) = text.split_once('/').unwrap_or((text, ""));
    (!name.is_empty() && !text.ends_with('/')).then(|| (name.to_owned(), new_name.to_owned()))
}

/// The look-backs and the defaults of the features that a command names with `--with`.
#[derive(Debug, Args)]
pub(crate) struct SelectionOptions {
    /// Ignore records whose event time is longer than this before the read or the cut-off: for one feature group or role,
    /// or for all others; can be repeated
    #[arg(long, requires = "with", value_parser = parse_look_back, value_name = "[GROUP=]TIME")]
    look_back: Vec<(Option<String>, u64)>,
    /// The value of a feature for entities without one, such as users:trips=0, or `users:sizes:=[1,2]` for a collection. NAME
    /// is GROUP:FEATURE, ROLE:FEATURE or an alias; can be repeated
    #[arg(long, requires = "with", value_name = "NAME=VALUE")]
    default: Vec<Assignment>,
}

fn parse_look_back(text: &str) -> Result<(Option<String>, u64), String> {
    let (group, time) = text.split_once('=').map_or((None, text), |(group, time)| (Some(group.to_owned()), time));
    match parse_duration(time)? {
        time if time.is_zero() || time.subsec_nanos() > 0 => Err("expected whole seconds, at least 1s".to_owned()),
        time => Ok((group, time.as_secs())),
    }
}

impl SelectionOptions {
    /// The selections with their look-backs and defaults. Features of one group and role that are named in several places
    /// become one selection, and keep their order.
    ///
    /// # Errors
    /// `Invalid` for a look-back or a default that names nothing in the selections, or is given twice.
    pub(crate) fn apply(&self, with: Vec<SelectionArg>) -> Result<Vec<FeatureSelection>, Error> {
        let mut selections = merge(with);
        self.set_look_backs(&mut selections)?;
        self.default.iter().try_for_each(|default| set_default(&mut selections, default))?;
        for selection in &mut selections {
            if selection.outputs.iter().all(|output| *output == FeatureOutput::default()) {
                selection.outputs.clear();
            }
        }
        Ok(selections)
    }

    fn set_look_backs(&self, selections: &mut [FeatureSelection]) -> Result<(), Error> {
        for (index, (group, _)) in self.look_back.iter().enumerate() {
            if self.look_back[..index].iter().any(|(other, _)| other == group) {
                let group = group.as_deref().unwrap_or("all groups");
                return Err(Error::invalid(format!("--look-back is given twice for {group}")));
            }
            let is_unknown =
                |name: &&String| selections.iter().all(|it| it.feature_group != **name && it.role != **name);
            if let Some(group) = group.as_ref().filter(is_unknown) {
                return Err(Error::invalid(format!("--look-back {group}: no --with has this feature group")));
            }
        }
        let seconds = |group: Option<&str>| self.look_back.iter().find(|it| it.0.as_deref() == group).map(|it| it.1);
        for selection in selections {
            let names = [Some(selection.role.as_str()), Some(&selection.feature_group), None];
            selection.look_back_seconds = names.into_iter().find_map(seconds).unwrap_or(0);
        }
        Ok(())
    }
}

/// Merges the selections that name features of the same record. The features get positions if that changes their order.
fn merge(with: Vec<SelectionArg>) -> Vec<FeatureSelection> {
    let is_same = |one: &FeatureSelection, other: &FeatureSelection| {
        let are_named = !one.feature_names.is_empty() && !other.feature_names.is_empty();
        are_named && (&one.feature_group, &one.keys, &one.role) == (&other.feature_group, &other.keys, &other.role)
    };
    let has_positions = (0..with.len()).any(|index| with[..index].iter().any(|it| is_same(&it.0, &with[index].0)));
    let mut merged: Vec<FeatureSelection> = Vec::new();
    for (position, SelectionArg(mut selection)) in (1..).zip(with) {
        if has_positions {
            selection.outputs.resize_with(selection.outputs.len().max(1), FeatureOutput::default);
            selection.outputs.iter_mut().for_each(|output| output.position = position);
        }
        match merged.iter_mut().find(|earlier| is_same(earlier, &selection)) {
            Some(earlier) => {
                earlier.feature_names.append(&mut selection.feature_names);
                earlier.outputs.append(&mut selection.outputs);
            }
            None => merged.push(selection),
        }
    }
    merged
}

fn set_default(selections: &mut [FeatureSelection], default: &Assignment) -> Result<(), Error> {
    let mut named = Vec::new();
    for FeatureSelection { feature_group, role, feature_names, outputs, .. } in selections {
        let source = if role.is_empty() { feature_group } else { role };
        let is_named = |(feature, output): &(&String, &mut FeatureOutput)| {
            output.alias == default.name || format!("{source}:{feature}") == default.name
        };
        named.extend(feature_names.iter().zip(outputs).filter(is_named).map(|(_, output)| output));
    }
    let name = &default.name;
    if named.is_empty() {
        return Err(Error::invalid(format!("--default {name}: no --with names this feature")));
    }
    match named.into_iter().any(|output| output.default_value.replace(default.to_wire()).is_some()) {
        true => Err(Error::invalid(format!("--default is given twice for {name}"))),
        false => Ok(()),
    }
}

/// A version of a feature service. Version 0 is the current version.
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
        for text in ["", ":x", "users:", "users:a,,b", "seller=", "users/", "/buyer", "users:a/", "users:/a"] {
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
