//! Plans what can change in a group or a view without a new version: descriptions, tags, time to live, retention and
//! expectations.

use std::collections::HashMap;
use std::sync::Arc;

use granary_expressions::Scope;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{SetProperties, UpdateFeature, UpdateGroup, UpdateTags};
use granary_proto::v1;
use granary_proto::v1::update_feature_group_request::Change;
use granary_types::{Error, Expectations, Feature, FeatureGroup};

use super::rehearsal::{KEEP, Rehearsal, differences, with_details};
use crate::definitions::group::ttl_of;
use crate::definitions::options::Entries;
use crate::definitions::scope::find_feature;
use crate::definitions::statement::{Kind, Statement, expectation_text};
use crate::definitions::text::{Phrase, duration_literal};

impl Rehearsal<'_> {
    /// Gives the group of a statement, or the newest version of its view, the statement's properties. Describes the changes.
    pub(super) fn set_properties(&mut self, statement: &Statement<'_>) -> Result<Vec<String>, Error> {
        let (group, options) = (self.newest(&statement.name).expect("the group was created"), &statement.options);
        let locate = |error| statement.clause("WITH").unwrap_or(statement.named).locate(error);
        let mut details = self.set_comments(statement, &group)?;
        if let Some(text) = self.changed(&group.description.clone().unwrap_or_default(), options.description.clone()) {
            self.run(Command::SetProperties(SetProperties {
                feature_group: group.reference(),
                description: Some(text),
                retention_seconds: None,
            }))
            .map_err(locate)?;
            details.push("change the description".to_owned());
        }
        let tags = self.wanted_entries(&group.tags, &options.tags);
        if tags != group.tags {
            let (set, remove) = entry_changes(&group.tags, &tags);
            let request = Some(v1::UpdateTagsRequest { feature_group: group.name.clone(), set, remove });
            self.run(Command::UpdateTags(UpdateTags { request })).map_err(locate)?;
            details.extend(tag_differences(&group.tags, &tags));
        }
        let old_ttl = group.ttl_seconds().unwrap_or(0);
        if let Some(seconds) = self.changed(&old_ttl, options.ttl_seconds) {
            let ttl = Some(v1::TtlChange { ttl: (seconds > 0).then(|| ttl_of(seconds)) });
            self.update(&group, Change::Online(v1::OnlineChange { ttl, ..Default::default() })).map_err(locate)?;
            details.push(format!("change the ttl of new records from {} to {}", length(old_ttl), length(seconds)));
        }
        details.extend(self.set_retention(statement, &group)?);
        details.extend(self.set_expectations(statement, &group)?);
        Ok(details)
    }

    /// The new value of a property, if it changes. In files that describe the store, an absent value means the default.
    pub(super) fn changed<T: Default + PartialEq>(&self, present: &T, given: Option<T>) -> Option<T> {
        given.or_else(|| (self.scope != Scope::Statements).then(T::default)).filter(|wanted| wanted != present)
    }

    /// Single statements only add tags and parameters.
    pub(super) fn wanted_entries(&self, present: &Entries, given: &Entries) -> Entries {
        present.clone().into_iter().filter(|_| self.scope == Scope::Statements).chain(given.clone()).collect()
    }

    pub(super) fn update(&mut self, group: &FeatureGroup, change: Change) -> Result<(), Error> {
        let request = Some(v1::UpdateFeatureGroupRequest { name: group.reference(), change: Some(change) });
        self.run(Command::UpdateFeatureGroup(UpdateGroup { request, now_ms: self.store.now_ms, free_names: None }))
    }

    fn set_comments(&mut self, statement: &Statement<'_>, group: &FeatureGroup) -> Result<Vec<String>, Error> {
        let (mut given, mut details) = (HashMap::new(), Vec::new());
        for it in statement.declarations()?.0 {
            given.insert(
                find_feature(group, &it.feature.name).map_err(|error| it.place.locate(error))?.ordinal,
                it.feature,
            );
        }
        for present in group.schema.features() {
            // The other features of a group are those that Granary adds, and those that wait for their drop.
            let none = || (statement.kind == Kind::View).then(|| Feature::new(present.ordinal, "", present.kind));
            let Some(given) = given.remove(&present.ordinal).or_else(none) else { continue };
            let description = self.changed(&present.description.clone().unwrap_or_default(), given.description);
            let parameters = self.wanted_entries(&present.parameters, &given.parameters);
            if description.is_none() && parameters == present.parameters {
                continue;
            }
            details.extend(description.iter().map(|_| format!("change the comment of {}", present.name)));
            details.extend(
                (parameters != present.parameters).then(|| format!("change the parameters of {}", present.name)),
            );
            let (set_parameters, remove_parameters) = entry_changes(&present.parameters, &parameters);
            let request = Some(v1::UpdateFeatureMetadataRequest {
                feature_group: group.reference(),
                feature: present.name.clone(),
                description,
                set_parameters,
                remove_parameters,
            });
            let updated = self.run(Command::UpdateFeature(UpdateFeature { request, now_ms: self.store.now_ms }));
            updated.map_err(|error| statement.list.at_name(&present.name).locate(error))?;
        }
        Ok(details)
    }

    /// A shorter retention removes history, and so counts as a drop.
    fn set_retention(&mut self, statement: &Statement<'_>, group: &FeatureGroup) -> Result<Option<String>, Error> {
        let old = self.store.catalog.retention_seconds(group);
        let Some(new) = self.changed(&old, statement.options.retention_seconds) else { return Ok(None) };
        let (is_new, change) = (
            self.store.catalog.versions_of(&group.name).iter().all(|it| it.offline.is_none()),
            format!("the retention from {} to {}", length(old), length(new)),
        );
        let removes_history = !is_new && new > 0 && (old == 0 || new < old);
        if removes_history && self.scope == Scope::Statements {
            return Err(statement
                .whole
                .at_name("retention")
                .error("a shorter retention removes history: use `apply --prune`"));
        }
        if removes_history && !self.is_pruning() {
            return self
                .note(statement, KEEP, with_details(vec![format!("only pruning shortens {change}")]))
                .map(|()| None);
        }
        let set = SetProperties { feature_group: group.reference(), description: None, retention_seconds: Some(new) };
        self.run(Command::SetProperties(set)).map_err(|error| statement.named.locate(error))?;
        Ok(Some(match (is_new, removes_history) {
            (true, _) => format!("keep the history for {}", length(new)),
            (_, true) => format!("drop old history: shorten {change}"),
            (_, false) => format!("lengthen {change}"),
        }))
    }

    /// Refuses a retention that is shorter than what a view reads, if the statement defines the view or its input.
    pub(super) fn check_retention(&self, statement: &Statement<'_>) -> Result<(), Error> {
        let changed = self
            .newest(&statement.name)
            .filter(|it| self.store.catalog.group_by_id(it.id).is_some_and(|old| old != it));
        for view in self.state.live_groups().filter(|_| statement.kind != Kind::Service) {
            if view.name == statement.name || changed.as_ref().is_some_and(|input| view.reads(input.id, None)) {
                let find = |id| {
                    self.state.group_by_id(id).map(|it| (Arc::clone(it), self.store.catalog.retention_seconds(it)))
                };
                self.queries.check_retentions(view, &find).map_err(|error| statement.named.locate(error.into()))?;
            }
            let windows =
                view.view.as_ref().filter(|it| view.name == statement.name || it.source_name == statement.name);
            if let Some(source) = windows.and_then(|it| self.state.group_by_id(it.source)) {
                let checked = granary_views::check_retention(view, self.store.catalog.retention_seconds(source));
                checked.map_err(|error| statement.named.locate(error))?;
            }
        }
        Ok(())
    }

    /// The checked texts after `EXPECT`.
    pub(super) fn expectations(
        &self,
        statement: &Statement<'_>,
        group: &FeatureGroup,
    ) -> Result<Option<Vec<String>>, Error> {
        let check = |item: Phrase<'_>| {
            let text = expectation_text(item);
            Expectations::parse(group, std::slice::from_ref(&text), 0).map(|_| text).map_err(|error| item.locate(error))
        };
        statement.clause("EXPECT").map(|list| list.items().into_iter().map(check).collect()).transpose()
    }

    fn set_expectations(&mut self, statement: &Statement<'_>, group: &FeatureGroup) -> Result<Vec<String>, Error> {
        let old = group.expectations.texts();
        let Some(rules) = self.changed(&old, self.expectations(statement, group)?) else { return Ok(Vec::new()) };
        let [old, new] = [&old, &rules]
            .map(|texts| texts.iter().map(|it| (format!("the expectation `{it}`"), ())).collect::<Vec<_>>());
        let details = differences(&old, &new);
        if !details.is_empty() {
            self.update(group, Change::Expectations(v1::Expectations { rules }))
                .map_err(|error| statement.named.locate(error))?;
        }
        Ok(details)
    }
}

pub(super) fn tag_differences(old: &Entries, new: &Entries) -> Vec<String> {
    let [old, new] =
        [old, new].map(|tags| tags.iter().map(|(key, value)| (format!("the tag {key}"), value)).collect::<Vec<_>>());
    differences(&old, &new)
}

/// The entries to set, and the keys to remove.
fn entry_changes(old: &Entries, new: &Entries) -> (HashMap<String, String>, Vec<String>) {
    let set = new.clone().into_iter().filter(|(key, value)| old.get(key) != Some(value));
    (set.collect(), old.keys().filter(|key| !new.contains_key(*key)).cloned().collect())
}

fn length(seconds: u64) -> String {
    if seconds == 0 { "forever".to_owned() } else { duration_literal(seconds) }
}
