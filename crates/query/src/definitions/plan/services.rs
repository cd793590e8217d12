//! Plans the statement of a feature service, which gets a new version if a model would get something else.

use granary_catalog::ServiceSelection;
use granary_expressions::{Named, Scope};
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{Define, DefineService, UpdateService};
use granary_proto::{signature, v1};
use granary_types::Error;

use super::properties::tag_differences;
use super::rehearsal::{CREATE, NEW_VERSION, Rehearsal, UPDATE, with_details};
use super::views::differences_or_order;
use crate::definitions::service::parse;
use crate::definitions::statement::Statement;
use crate::definitions::text::canonical;

impl Rehearsal<'_> {
    pub(super) fn define_service(&mut self, statement: &Statement<'_>) -> Result<(), Error> {
        let (present, locate) = (self.service(&statement.name), |error| statement.named.locate(error));
        if present.is_some() && self.scope != Scope::Statements {
            self.store.access.check_describe(Named::Service(&statement.name))?;
        }
        let (wanted, action, mut details) = self.compare_service(statement)?;
        if action != UPDATE {
            self.run(Command::Define(Define {
                services: vec![wanted],
                now_ms: self.store.now_ms,
                ..Default::default()
            }))
            .map_err(locate)?;
        }
        details
            .extend(self.set_service_properties(statement).map_err(locate)?.into_iter().filter(|_| action != CREATE));
        let newest = self.service(&statement.name).expect("the service was created").newest().version;
        self.plan.services.push((statement.name.clone(), newest));
        self.note(
            statement,
            action,
            v1::DefinitionChange { version: if action == UPDATE { 0 } else { newest }, ..with_details(details) },
        )
    }

    /// The version of a statement, and the action and the details that it needs, without regard to its options.
    pub(super) fn compare_service(
        &self,
        statement: &Statement<'_>,
    ) -> Result<(DefineService, &'static str, Vec<String>), Error> {
        let wanted = parse(self.planner, statement, &|name| self.find(name), &self.feature_order)?;
        let selections =
            self.state.resolve_selections(&wanted.selections).map_err(|error| statement.named.locate(error))?;
        let new = self.meaning(&selections, wanted.statement.as_ref())?;
        let old = self
            .service(&statement.name)
            .map(|it| self.meaning(&it.newest().selections, it.newest().statement.as_deref()));
        let (action, details) = match old.transpose()? {
            None => (CREATE, vec![format!("features: {}", wanted.statement.as_ref().map_or(0, |it| it.output_count))]),
            Some(old) if old == new => (UPDATE, Vec::new()),
            Some(old) => (NEW_VERSION, differences_or_order(&old, &new)),
        };
        Ok((wanted, action, details))
    }

    fn set_service_properties(&mut self, statement: &Statement<'_>) -> Result<Vec<String>, Error> {
        let service = self.service(&statement.name).expect("the service was created");
        let description = self.changed(&service.description, statement.options.description.clone());
        let tags = self.wanted_entries(&service.tags, &statement.options.tags);
        let mut details = tag_differences(&service.tags, &tags);
        details.extend(description.iter().map(|_| "change the description".to_owned()));
        if !details.is_empty() {
            let (name, description) = (service.name.clone(), description.or_else(|| Some(service.description.clone())));
            self.run(Command::UpdateFeatureService(UpdateService {
                request: Some(v1::UpdateFeatureServiceRequest { name, description, selections: Vec::new() }),
                tags: Some(v1::UpdateTagsRequest { set: tags.into_iter().collect(), ..Default::default() }),
                now_ms: self.store.now_ms,
            }))?;
        }
        Ok(details)
    }

    /// The named parts that decide about what a model gets, each with a text that is equal for equal parts. They are the
    /// same whether a statement or a call has made the version.
    fn meaning(
        &self,
        selections: &[ServiceSelection],
        statement: Option<&v1::ServiceStatement>,
    ) -> Result<Vec<(String, String)>, Error> {
        let group = |it: &ServiceSelection| self.state.group_by_id(it.group).expect("a service keeps its groups");
        let selected: Vec<_> = selections.iter().map(|it| it.selected(group(it))).collect();
        let (mut parts, mut features) = (Vec::new(), Vec::new());
        for (selection, outputs) in selections.iter().zip(signature::resolve(&selected)?) {
            let ServiceSelection { keys, look_back_seconds, role, .. } = selection;
            let (group, role_part) =
                (group(selection), if role.is_empty() { String::new() } else { format!(" AS {role}") });
            parts.push((format!("the input {}{role_part}", group.reference()), format!("{keys} {look_back_seconds}")));
            for (feature, output) in
                selection.features.iter().filter_map(|it| group.schema.by_ordinal(*it)).zip(outputs)
            {
                let name = format!("the feature {}.{}", if role.is_empty() { &group.name } else { role }, feature.name);
                if statement.is_none_or(|it| output.position < it.output_count as usize) {
                    features.push((
                        (output.position, output.index),
                        name,
                        // A call keeps the spelling of a number, such as `1.50`, and a statement does not.
                        format!("{:?}", (output.name, output.default.map(|it| it.value))),
                    ));
                }
            }
        }
        for it in statement.iter().flat_map(|it| &it.computed_features) {
            let expression = it.expression.clone().map(|it| v1::Expression { sql: canonical(&it.sql), ..it });
            features.push(((it.position as usize, 0), format!("the feature {}", it.name), format!("{expression:?}")));
        }
        features.sort_unstable();
        parts.extend(
            statement
                .iter()
                .flat_map(|it| &it.request_inputs)
                .map(|it| (format!("request.{}", it.name), format!("{it:?}"))),
        );
        parts.extend(features.into_iter().map(|(_, name, text)| (name, text)));
        Ok(parts)
    }
}
