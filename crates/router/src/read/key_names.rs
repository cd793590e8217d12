//! Matches the lists of keys in a read with its selections, by name, as a training set matches the columns of its labels.
//!
//! A list is never used for a selection that wants another name: the identifier of a user would find some item.

use std::sync::Arc;

use granary_auth::Action;
use granary_proto::signature::{key_name, split_key_name};
use granary_proto::v1::{EntityKeys, FeatureSelection};
use granary_types::composite_key::join_lists;
use granary_types::computed::without_version;
use granary_types::{Error, FeatureGroup};

use crate::{FeaturesCommand, Router, Selection};

impl Router {
    /// Creates the command for selections that name their lists of keys, and returns it with the name that each selection
    /// has asked for. Without a name, a selection wants the list that is called like its role, or else like its group's
    /// record identifier feature. A single list needs no name if all selections want the same keys.
    ///
    /// # Errors
    /// `Invalid` for two lists with the same name, and for a selection whose list is missing; `NotFound` and `Forbidden`
    /// as for a read.
    pub async fn match_keys(
        &self,
        keys: Vec<EntityKeys>,
        mut selections: Vec<FeatureSelection>,
    ) -> Result<(FeaturesCommand, Vec<String>), Error> {
        let most = self.context.settings.read_keys_max;
        if keys.len().max(selections.len()) > most {
            return Err(Error::invalid(format!("a read takes at most {most} lists of keys and {most} selections")));
        }
        let names: Vec<&str> = keys.iter().map(|keys| keys.name.as_str()).collect();
        let mut sorted = names.clone();
        sorted.sort_unstable();
        if let Some(twice) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(Error::invalid(format!("two lists of keys are named {:?}", twice[0])));
        }
        // The usual read of one group needs no name, and so no second check of its permission.
        let is_plain = names == [""] && selections.len() == 1;
        if !is_plain {
            // Another version of a view may have other keys.
            self.pin_versions(&mut selections, |it| (&mut it.feature_group, it.feature_names.as_slice())).await?;
        }
        let (mut wanted, mut matched) = (Vec::with_capacity(selections.len()), Vec::with_capacity(selections.len()));
        let mut composite = Vec::new();
        for selection in selections {
            let FeatureSelection {
                feature_group: group,
                feature_names,
                keys: mut name,
                look_back_seconds,
                role,
                outputs,
            } = selection;
            let mut parts = Vec::new();
            if (name.is_empty() || name.contains('+')) && !is_plain {
                let resolve = |group: Arc<FeatureGroup>, _| {
                    let name = key_name(&group, &role, &name);
                    let parts = split_key_name(&group, &name)?.into_iter().map(str::to_owned).collect();
                    Ok((name, parts))
                };
                (name, parts) = self.resolve(Action::GetRecord, &group, resolve).await?;
            }
            let keys = if names == [""] && wanted.first().is_none_or(|first| *first == name) {
                0
            } else if parts.len() > 1 {
                composite.push(join_keys(&keys, &names, &parts, without_version(&group))?);
                check_total(&composite, most)?;
                keys.len() + composite.len() - 1
            } else {
                find(&names, &name, without_version(&group))?
            };
            let look_back_seconds = (look_back_seconds > 0).then_some(look_back_seconds);
            matched.push(Selection { group, features: feature_names, keys, look_back_seconds, role, outputs });
            wanted.push(name);
        }
        let keys = keys.into_iter().map(|keys| keys.record_identifiers).chain(composite).collect();
        Ok((FeaturesCommand { keys, selections: matched, ..FeaturesCommand::default() }, wanted))
    }
}

/// Joins the lists that are named `parts` to composite keys.
fn join_keys(keys: &[EntityKeys], names: &[&str], parts: &[String], group: &str) -> Result<Vec<String>, Error> {
    let list = |part: &String| Ok(keys[find(names, part, group)?].record_identifiers.as_slice());
    let lists = parts.iter().map(list).collect::<Result<Vec<_>, Error>>()?;
    if lists.iter().any(|list| list.len() != lists[0].len()) {
        let parts = parts.join(", ");
        return Err(Error::invalid(format!(
            "the lists of keys {parts} need equal lengths for feature group {group:?}"
        )));
    }
    Ok(join_lists(&lists))
}

/// Bounds the memory of composite keys, before the read is admitted.
fn check_total(lists: &[Vec<String>], most: usize) -> Result<(), Error> {
    match lists.iter().map(Vec::len).sum::<usize>() {
        count if count > most => Err(Error::invalid(format!("a read takes at most {most} keys: count={count}"))),
        _ => Ok(()),
    }
}

/// The index of the list with the exact name, or else of the only one with this name without regard to case.
fn find(names: &[&str], wanted: &str, group: &str) -> Result<usize, Error> {
    let mut similar = (0..names.len()).filter(|index| names[*index].eq_ignore_ascii_case(wanted));
    let only_similar = || similar.next().filter(|_| similar.next().is_none());
    names.iter().position(|name| *name == wanted).or_else(only_similar).ok_or_else(|| {
        let given = &names[..names.len().min(10)];
        Error::invalid(format!(
            "there is no list of keys named {wanted:?}, which feature group {group:?} needs: given={given:?}"
        ))
    })
}
