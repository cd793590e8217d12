//! Plans the statement of a source. A changed source goes on after the last message that it has written.

use granary_catalog::{check_new, rejected_group};
use granary_expressions::Named;
use granary_proto::internal::DefineSource;
use granary_proto::internal::meta_command::Command;
use granary_proto::v1::{Expression, SourceDefinition};
use granary_types::{Error, FeatureGroupId};

use super::rehearsal::{CREATE, Rehearsal, UPDATE, differences, with_details};
use crate::definitions::source::{parse, parse_options};
use crate::definitions::statement::Statement;
use crate::definitions::text::canonical;

impl Rehearsal<'_> {
    pub(super) fn define_source(&mut self, statement: &Statement<'_>) -> Result<(), Error> {
        let wanted = parse(self.planner, statement, parse_options(statement)?, &|name| self.find(name))?;
        self.plan.sources.push(statement.name.clone());
        let present = self.state.sources().find(|source| source.name == statement.name).cloned();
        let command = DefineSource {
            name: statement.name.clone(),
            definition: Some(wanted.clone()),
            now_ms: self.store.now_ms,
            ..Default::default()
        };
        let Some(present) = present else {
            self.create_source(&command, &wanted).map_err(|error| statement.named.locate(error))?;
            let SourceDefinition { topic, feature_group, start, .. } = &wanted;
            let details = vec![format!("topic: {topic}, into: {feature_group}, start: {start}")];
            return self.note(statement, CREATE, with_details(details));
        };
        self.store.access.check_describe(Named::Group(&present.definition().feature_group))?;
        let details = differences(&meaning(present.definition()), &meaning(&wanted));
        if !details.is_empty() {
            self.run(Command::DefineSource(Box::new(command))).map_err(|error| statement.named.locate(error))?;
        }
        self.note(statement, UPDATE, with_details(details))
    }

    fn create_source(&mut self, command: &DefineSource, definition: &SourceDefinition) -> Result<(), Error> {
        let target = self.state.group_by_id(FeatureGroupId(definition.feature_group_id)).expect("the group was found");
        let (request, retention_seconds) =
            rejected_group(&command.name, target, self.store.catalog.retention_seconds(target));
        check_new(&self.creation(&request, 0)?)?;
        self.run_at_free_location(|it, later| {
            let rejected_group = Some(it.creation(&request, later)?);
            Ok(Command::DefineSource(Box::new(DefineSource { rejected_group, retention_seconds, ..command.clone() })))
        })
    }
}

/// The named parts of a definition, each with a text that is equal for equal parts.
fn meaning(definition: &SourceDefinition) -> Vec<(String, String)> {
    let text = |it: &Expression| format!("{:?}", (canonical(&it.sql), &it.variables));
    let mut parts = vec![
        ("the group", definition.feature_group.clone()),
        ("the connection", definition.connection.clone()),
        ("the topic", definition.topic.clone()),
        ("the format", definition.format.clone()),
        ("the start, which moves nothing before `granary source reset`", definition.start.clone()),
        ("the time zone", definition.time_zone.clone()),
        ("max_rejected", definition.max_rejected.to_string()),
        ("the description", definition.description.clone()),
    ];
    parts.extend(definition.has_wildcard.then(|| ("the fields with the names of features", String::new())));
    parts.extend(definition.rejects_unknown_fields.then(|| ("the rejection of unknown fields", String::new())));
    parts.extend(definition.filter.iter().map(|filter| ("the filter", text(filter))));
    let outputs = definition.outputs.iter().map(|it| {
        (format!("the feature {}", it.feature), it.expression.as_ref().map_or_else(|| format!("{:?}", it.field), text))
    });
    parts.into_iter().map(|(name, text)| (name.to_owned(), text)).chain(outputs).collect()
}
