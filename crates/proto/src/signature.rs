//! The signature of a model: the order, the names and the default values of the features that it gets.
//!
//! Feature services, online reads and training sets all [`resolve`] their selections here, so that they cannot differ.

use std::collections::{HashMap, HashSet};

use granary_types::computed::Variable;
use granary_types::feature_group::{check_feature_name, check_name};
use granary_types::{Error, Feature, FeatureGroup, FeatureOrdinal, FeatureValue};

use crate::convert::value_from_wire;
use crate::v1::FeatureOutput;

/// The features that one selection takes from its group.
#[derive(Debug, Clone, Copy)]
pub struct Selected<'a> {
    /// The group.
    pub group: &'a FeatureGroup,
    /// Features of the group.
    pub features: &'a [FeatureOrdinal],
    /// Empty for none.
    pub role: &'a str,
    /// Empty, or one for each feature, as [`outputs_for_each`] returns them.
    pub outputs: &'a [FeatureOutput],
}

/// How a model gets one feature.
#[derive(Debug, Clone, PartialEq)]
pub struct Output {
    /// The index of the feature's column among those of all selections.
    pub index: usize,
    /// The position that was asked for, by which the columns are sorted.
    pub position: usize,
    /// The alias, or `role__feature`. `None` if the feature has neither an alias nor a role.
    pub name: Option<String>,
    /// The value for entities without one.
    pub default: Option<FeatureValue>,
}

/// The name of a selection's keys, and of the column of labels that has them. For a composite key it has the names for all parts,
/// such as `user+merchant`. `given` may be empty, and so may `role`.
pub fn key_name(group: &FeatureGroup, role: &str, given: &str) -> String {
    match (given, role) {
        ("", role) if !role.is_empty() && group.key_parts.is_empty() => role.to_owned(),
        ("", _) => group.key_features().map(|feature| feature.name.as_str()).collect::<Vec<_>>().join("+"),
        (given, _) => given.to_owned(),
    }
}

/// Splits a [`key_name`] into the names for the parts of a composite key. A simple key has one name.
///
/// # Errors
/// `Invalid` if there is not one name for each part.
pub fn split_key_name<'a>(group: &FeatureGroup, name: &'a str) -> Result<Vec<&'a str>, Error> {
    let names: Vec<_> = if group.key_parts.is_empty() { vec![name] } else { name.split('+').collect() };
    if names.len() == group.key_features().count() {
        return Ok(names);
    }
    let (group, own) = (&group.name, key_name(group, "", ""));
    Err(Error::invalid(format!("feature group {group:?} needs keys for each of {own}, got {name:?}")))
}

/// The alias of a feature, or else `role__feature`. `None` if it has neither an alias nor a role.
pub fn given_name(feature: &str, role: &str, output: Option<&FeatureOutput>) -> Option<String> {
    let alias = output.map(|output| output.alias.clone()).filter(|alias| !alias.is_empty());
    alias.or_else(|| (!role.is_empty()).then(|| format!("{role}__{feature}")))
}

/// Returns no outputs, or one for each of the `count` features of a selection that has the feature names `named`.
///
/// # Errors
/// `Invalid` if the outputs do not match the names.
pub fn outputs_for_each(
    group: &FeatureGroup,
    named: &[String],
    count: usize,
    outputs: &[FeatureOutput],
) -> Result<Vec<FeatureOutput>, Error> {
    match outputs {
        _ if outputs.is_empty() || outputs.len() == named.len() => Ok(outputs.to_vec()),
        [all] if named.is_empty() && all.alias.is_empty() && all.default_value.is_none() => {
            Ok(vec![all.clone(); count])
        }
        _ => Err(Error::invalid(format!(
            "a selection of feature group {:?} needs one output for each feature that it names: names={} outputs={}",
            group.name,
            named.len(),
            outputs.len()
        ))),
    }
}

/// Returns the output of each feature of each selection.
///
/// # Errors
/// `Invalid` for a malformed role or alias, a role or feature that is used twice, a name that another feature has too, and a default that
/// is no value of its feature.
pub fn resolve(selections: &[Selected<'_>]) -> Result<Vec<Vec<Output>>, Error> {
    check_roles(selections)?;
    check_versions(selections.iter().filter(|selected| selected.role.is_empty()).map(|selected| selected.group))?;
    let (none, mut resolved, mut order) = (FeatureOutput::default(), Vec::new(), Vec::new());
    for (selection, selected) in selections.iter().enumerate() {
        selected.check_distinct()?;
        let mut outputs = Vec::with_capacity(selected.features.len());
        for (column, feature) in selected.each_feature().enumerate() {
            let given = selected.outputs.get(column).unwrap_or(&none);
            order.push((given.position, selection, column));
            outputs.push(Output {
                index: 0,
                position: given.position as usize,
                name: name_of(feature, selected.role, given)?,
                default: default_of(feature, given)?,
            });
        }
        resolved.push(outputs);
    }
    order.sort_unstable();
    for (index, (_, selection, column)) in order.into_iter().enumerate() {
        resolved[selection][column].index = index;
    }
    check_names(selections, &resolved)?;
    Ok(resolved)
}

impl Selected<'_> {
    /// The index of the feature that an expression reads, if this selection has it. Expressions name a selection by its
    /// role, or else by its group.
    pub fn column_of(&self, variable: &Variable) -> Option<usize> {
        let table = if self.role.is_empty() { &self.group.name } else { self.role };
        self.features
            .iter()
            .position(|it| *it == variable.ordinal)
            .filter(|_| table == variable.table && variable.is_in(self.group))
    }

    fn each_feature(&self) -> impl Iterator<Item = &Feature> {
        self.features.iter().filter_map(|ordinal| self.group.schema.by_ordinal(*ordinal))
    }

    fn check_distinct(&self) -> Result<(), Error> {
        let mut seen = HashSet::new();
        let twice = self.each_feature().find(|feature| !seen.insert(feature.ordinal));
        twice.map_or(Ok(()), |feature| Err(Error::invalid(format!("feature {:?} is named twice", feature.name))))
    }
}

/// Checks the groups of the selections that have no role. Columns and expressions name a view without its version.
///
/// # Errors
/// `Invalid` for two versions of one view.
pub fn check_versions<'a>(groups: impl Iterator<Item = &'a FeatureGroup>) -> Result<(), Error> {
    let mut seen = HashMap::new();
    for FeatureGroup { name, id, .. } in groups.filter(|group| group.view_version.is_some()) {
        if seen.insert(name, id).is_some_and(|other| other != id) {
            return Err(Error::invalid(format!(
                "two versions of feature view {name:?} are selected: give each version a role"
            )));
        }
    }
    Ok(())
}

fn check_roles(selections: &[Selected<'_>]) -> Result<(), Error> {
    let mut seen = HashSet::new();
    for role in selections.iter().map(|selected| selected.role).filter(|role| !role.is_empty()) {
        check_name("role", role)?;
        if !seen.insert(role.to_ascii_lowercase()) {
            return Err(Error::invalid(format!("two selections have the role {role:?}")));
        }
    }
    Ok(())
}

fn name_of(feature: &Feature, role: &str, given: &FeatureOutput) -> Result<Option<String>, Error> {
    if !given.alias.is_empty() {
        let wrong =
            |error: Error| Error::invalid(format!("the alias of feature {:?}: {}", feature.name, error.message));
        check_feature_name(&given.alias).map_err(wrong)?;
    }
    Ok(given_name(&feature.name, role, Some(given)))
}

fn default_of(feature: &Feature, given: &FeatureOutput) -> Result<Option<FeatureValue>, Error> {
    let Some(kind) = given.default_value.clone().and_then(|value| value.kind) else { return Ok(None) };
    let value = value_from_wire(kind).and_then(|raw| FeatureValue::of(feature, raw));
    value.map(Some).map_err(|error| Error::invalid(format!("a default does not fit: {}", error.message)))
}

/// Features with equal names of their own get the name of their group as a prefix. An alias must not need that.
fn check_names(selections: &[Selected<'_>], resolved: &[Vec<Output>]) -> Result<(), Error> {
    let columns = selections.iter().zip(resolved).flat_map(|(selected, outputs)| {
        selected.each_feature().zip(outputs).map(|(feature, output)| (&selected.group.name, feature, output))
    });
    let mut taken = HashSet::new();
    for (group, feature, _) in columns.filter(|(.., output)| output.name.is_none()) {
        taken.extend([feature.name.to_ascii_lowercase(), format!("{group}__{}", feature.name).to_ascii_lowercase()]);
    }
    let mut names = resolved.iter().flatten().filter_map(|output| output.name.as_ref());
    match names.find(|name| !taken.insert(name.to_ascii_lowercase())) {
        Some(name) => {
            Err(Error::invalid(format!("two features would be called {name:?}: give one of them another alias")))
        }
        None => Ok(()),
    }
}
