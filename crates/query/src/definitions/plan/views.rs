//! Plans the statement of a view, which gets a new version if it computes something else.

use std::sync::Arc;

use granary_catalog::check_new;

use granary_proto::convert::feature_group_to_wire;
use granary_proto::internal::Define;
use granary_proto::internal::meta_command::Command;
use granary_proto::signature::key_name;
use granary_proto::v1::{CreateFeatureGroupRequest, DefinitionChange};
use granary_types::computed::Expression;
use granary_types::{Error, EventTime, Expectations, Feature, FeatureGroup};

use super::rehearsal::{CREATE, NEW_VERSION, Rehearsal, UPDATE, differences, with_details};
use crate::definitions::scope::find_feature;
use crate::definitions::statement::Statement;
use crate::definitions::text::{canonical, duration_literal};
use crate::definitions::{scheduled_view, view};

impl Rehearsal<'_> {
    pub(super) fn define_view(&mut self, statement: &Statement<'_>) -> Result<(), Error> {
        let (present, (wanted, request)) = (self.existing(statement)?, self.parse_view(statement)?);
        let (action, details) = match present.as_deref().map(|it| (meaning(it), meaning(&wanted))) {
            None => (
                CREATE,
                vec![format!("features: {}, key: {}", wanted.value_features().count(), key_name(&wanted, "", ""))],
            ),
            Some((old, new)) if old == new => (UPDATE, Vec::new()),
            Some((old, new)) => (NEW_VERSION, differences_or_order(&old, &new)),
        };
        let mut change = with_details(details);
        if action != UPDATE {
            change.backfill = backfill(&wanted, self.store.catalog.group(&wanted.name).map(Arc::as_ref));
            let wanted = self.with_metadata(statement, wanted, present.as_deref())?;
            self.create_view(&wanted, request.as_ref()).map_err(|error| statement.named.locate(error))?;
        }
        change.details.extend(self.set_properties(statement)?);
        let view = self.newest(&statement.name).expect("the view was created");
        let version = view.view_version.filter(|_| action != UPDATE).map_or(0, |version| version.number);
        self.plan.views.push(view.reference());
        self.defined.insert(view.name.to_lowercase(), view);
        self.note(statement, action, DefinitionChange { version, ..change })
    }

    /// For a scheduled view, also returns the request from which the location of its table follows.
    fn parse_view(
        &self,
        statement: &Statement<'_>,
    ) -> Result<(FeatureGroup, Option<CreateFeatureGroupRequest>), Error> {
        if !statement.is_scheduled() {
            return Ok((view::parse(self.planner, statement, &|name| self.find(name))?, None));
        }
        let (request, schedule) = scheduled_view::parse(&self.queries, statement, &|name| self.find(name))?;
        if let Some(since) = statement.clause("SINCE")
            && schedule.since > Some(schedule.last_due(self.store.now_ms) + schedule.period())
        {
            return Err(since.error("SINCE is for history: give a time in the past"));
        }
        let group =
            self.creation(&request, 0).and_then(|it| check_new(&it)).map_err(|error| statement.named.locate(error))?;
        Ok((FeatureGroup { schedule: Some(Arc::new(schedule)), ..group }, Some(request)))
    }

    /// A new version begins with the tags and the parameters of the present version, because policies may hide features
    /// by these. A change of them is then a command of its own, with its own permission.
    fn with_metadata(
        &self,
        statement: &Statement<'_>,
        mut view: FeatureGroup,
        present: Option<&FeatureGroup>,
    ) -> Result<FeatureGroup, Error> {
        let (options, mut described) =
            (&statement.options, statement.declarations()?.0.into_iter().map(|it| it.feature).collect::<Vec<_>>());
        (view.description, view.tags) = (options.description.clone(), options.tags.clone());
        if let Some(present) = present {
            (view.description, view.tags) = (present.description.clone(), present.tags.clone());
            described.extend_from_slice(present.schema.features());
        }
        if let Some(present) = present.filter(|it| it.schedule.is_some() && view.schedule.is_some()) {
            view.online.clone_from(&present.online);
            view.declared_retention_seconds = Some(self.store.catalog.retention_seconds(present));
            view.expectations =
                Expectations::parse(&view, &present.expectations.texts(), self.store.now_ms).unwrap_or_default();
        }
        for Feature { name, description, parameters, .. } in described {
            if let Ok(own) = find_feature(&view, &name) {
                view.schema = view.schema.with_feature_metadata(Feature { description, parameters, ..own.clone() })?;
            }
        }
        Ok(view)
    }

    fn create_view(&mut self, view: &FeatureGroup, request: Option<&CreateFeatureGroupRequest>) -> Result<(), Error> {
        self.run_at_free_location(|it, seconds_later| {
            let located = request.map(|request| check_new(&it.creation(request, seconds_later)?)).transpose()?;
            let views = vec![feature_group_to_wire(&FeatureGroup {
                offline: located.and_then(|it| it.offline),
                ..view.clone()
            })];
            Ok(Command::Define(Define {
                views,
                services: Vec::new(),
                now_ms: it.store.now_ms,
                feature_groups_max: it.store.feature_groups_max,
            }))
        })
    }
}

/// The details for two lists that are not equal.
pub(super) fn differences_or_order(old: &[(String, String)], new: &[(String, String)]) -> Vec<String> {
    Some(differences(old, new))
        .filter(|details| !details.is_empty())
        .unwrap_or_else(|| vec!["change the order".to_owned()])
}

/// The named parts that decide about the values of a view, each with a text that is equal for equal parts.
fn meaning(group: &FeatureGroup) -> Vec<(String, String)> {
    let expression = |it: &Expression| format!("{:?}", (canonical(&it.sql), &it.variables));
    let keys: Vec<_> = group.key_features().map(|key| (&key.name, key.kind)).collect();
    let mut parts = vec![("the key".to_owned(), format!("{keys:?}"))];
    if let Some(view) = &group.view {
        parts.push(("the source".to_owned(), view.source.to_string()));
        parts.push(("which events count for a key".to_owned(), view.keys.iter().map(expression).collect()));
    }
    if let Some(view) = &group.schedule {
        parts.push(("the query".to_owned(), canonical(&view.query)));
        parts.push(("the schedule".to_owned(), format!("{:?}", (view.period_seconds, view.delay_seconds, view.since))));
        parts.extend(view.direct_inputs().map(|it| (format!("the input {}", it.name), format!("{it:?}"))));
    }
    for feature in group.value_features() {
        let aggregate = group.view.as_ref().and_then(|view| {
            let it = view.aggregates[view.aggregate_of(feature.ordinal)?];
            Some((it.function, it.window_seconds, expression(&view.arguments[it.argument])))
        });
        parts.push((format!("the feature {}", feature.name), format!("{:?}", (feature.type_name(), aggregate))));
    }
    parts
}

/// Says what a new version must compute before it is ready.
fn backfill(view: &FeatureGroup, current: Option<&FeatureGroup>) -> String {
    if let Some(windows) = &view.view {
        let longest = windows.aggregates.iter().map(|it| it.window_seconds).max().unwrap_or(0);
        return format!("the events of {} in the last {}", windows.source_name, duration_literal(longest.into()));
    }
    let since = view.schedule.as_ref().and_then(|it| EventTime::from_parts(it.since?, 0).ok());
    match (since, current.filter(|it| it.schedule.is_some())) {
        (Some(since), _) => format!("all runs since {since}"),
        (None, Some(current)) => {
            format!("all runs since the first run of {}, as far as retentions allow", current.reference())
        }
        (None, None) => "the last run that is due; SINCE or a backfill adds history".to_owned(),
    }
}
