//! The permissions for a plan of definitions, and for each command of its batch.
//!
//! An existing group is judged as it was before the batch, so a batch cannot give itself a permission by changing tags.

use std::collections::{BTreeMap, HashMap};

use granary_auth::{Action, AuditEntry, Caller, Resource};
use granary_catalog::CatalogView;
use granary_expressions::{Access, Named};
use granary_proto::convert::feature_group_from_wire;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{self, MetaCommand};
use granary_proto::v1::SourceDefinition;
use granary_types::computed::without_version;
use granary_types::{Error, ErrorKind, FeatureGroup, FeatureOrdinal};
use serde_json::{Value, json};

use crate::Router;
use crate::admin::{indirect_access, sources};

type Tags = BTreeMap<String, String>;

/// What a caller may do with the definitions of one catalog.
#[derive(Debug)]
pub(super) struct CallerAccess<'a> {
    pub(super) caller: &'a Caller,
    pub(super) catalog: &'a CatalogView,
}

impl CallerAccess<'_> {
    /// `new_tags` are those of a group that the catalog does not have.
    fn resource<'a>(&'a self, named: Named<'a>, new_tags: Option<&'a Tags>) -> Resource<'a> {
        match named {
            Named::Service(name) => Resource::Service(name),
            Named::Connection(name) => Resource::Connection(name),
            Named::Group(name) => match (self.catalog.group(without_version(name)), new_tags) {
                (Some(group), _) => Resource::Group(group),
                (None, Some(tags)) => Resource::NewGroup(without_version(name), tags),
                (None, None) => Resource::group_named(without_version(name)),
            },
        }
    }
}

fn describe_action(named: Named<'_>) -> Action {
    match named {
        Named::Group(_) => Action::DescribeFeatureGroup,
        Named::Service(_) => Action::DescribeFeatureService,
        Named::Connection(_) => Action::UseConnection,
    }
}

impl Access for CallerAccess<'_> {
    fn may_describe(&self, named: Named<'_>) -> Result<bool, Error> {
        self.caller.may(describe_action(named), self.resource(named, None))
    }

    fn check_describe(&self, named: Named<'_>) -> Result<(), Error> {
        self.caller.authorize(describe_action(named), self.resource(named, None))
    }

    fn check_create(&self, named: Named<'_>, tags: &Tags) -> Result<(), Error> {
        let action = match named {
            Named::Group(_) => Action::CreateFeatureGroup,
            Named::Service(_) => Action::CreateFeatureService,
            Named::Connection(_) => Action::UseConnection,
        };
        self.caller.authorize(action, self.resource(named, Some(tags)))
    }
}

/// The permissions of a batch, while its commands are gone through.
struct BatchAccess<'a> {
    router: &'a Router,
    access: CallerAccess<'a>,
    /// The groups that earlier commands create.
    new_groups: HashMap<String, Tags>,
    /// Each with its details for the audit log.
    changes: Vec<(Action, Named<'a>, Value)>,
}

impl Router {
    /// Checks all permissions, and then begins an entry of the audit log for each change.
    pub(super) fn authorize_batch(
        &self,
        catalog: &CatalogView,
        commands: &[MetaCommand],
    ) -> Result<Vec<AuditEntry>, Error> {
        let access = CallerAccess { caller: &self.caller, catalog };
        let mut batch = BatchAccess { router: self, access, new_groups: HashMap::new(), changes: Vec::new() };
        commands.iter().filter_map(|it| it.command.as_ref()).try_for_each(|command| batch.add(command))?;
        let changes =
            || batch.changes.iter().map(|(action, named, details)| (*action, batch.resource(*named), details));
        changes().try_for_each(|(action, resource, _)| self.caller.authorize(action, resource))?;
        changes()
            .map(|(action, resource, details)| self.caller.authorize_change(action, resource, details.clone()))
            .collect()
    }
}

impl<'a> BatchAccess<'a> {
    fn resource<'b>(&'b self, named: Named<'b>) -> Resource<'b> {
        let (Named::Group(name) | Named::Service(name) | Named::Connection(name)) = named;
        self.access.resource(named, self.new_groups.get(without_version(name)))
    }

    fn on_group(&mut self, action: Action, name: &'a str, details: Value) {
        self.changes.push((action, Named::Group(name), details));
    }

    fn add(&mut self, command: &'a Command) -> Result<(), Error> {
        indirect_access::authorize(self.access.caller, self.access.catalog, command)?;
        match command {
            Command::CreateFeatureGroup(create @ internal::CreateGroup { request: Some(it), resolved_uri, .. }) => {
                super::feature_groups::check_offline_key(self.access.catalog, create)?;
                self.router.authorize_location(resolved_uri)?;
                self.new_groups.insert(it.name.clone(), it.tags.clone().into_iter().collect());
                self.on_group(
                    Action::CreateFeatureGroup,
                    &it.name,
                    json!({ "features": it.features.len(), "tags": it.tags }),
                );
            }
            Command::UpdateFeatureGroup(internal::UpdateGroup { request: Some(it), .. }) => {
                self.on_group(
                    Action::UpdateFeatureGroup,
                    &it.name,
                    json!({ "change": it.change.as_ref().map(|it| format!("{it:?}")) }),
                );
            }
            Command::UpdateFeature(internal::UpdateFeature { request: Some(it), .. }) => {
                let details = json!({
                    "feature": it.feature,
                    "set_parameters": it.set_parameters,
                    "remove_parameters": it.remove_parameters,
                });
                self.on_group(Action::UpdateFeatureMetadata, &it.feature_group, details);
            }
            Command::UpdateTags(internal::UpdateTags { request: Some(it) }) => {
                let named = Named::Group(&it.feature_group);
                self.changes.extend((!it.set.is_empty()).then(|| (Action::AddTags, named, json!({ "set": it.set }))));
                self.changes.extend(
                    (!it.remove.is_empty()).then(|| (Action::DeleteTags, named, json!({ "remove": it.remove }))),
                );
            }
            Command::SetProperties(it) => {
                let named = Named::Group(&it.feature_group);
                self.changes.extend(
                    it.description.iter().map(|it| (Action::UpdateFeatureGroup, named, json!({ "description": it }))),
                );
                self.changes.extend(
                    it.retention_seconds.map(|it| (Action::PurgeRecord, named, json!({ "retention_seconds": it }))),
                );
            }
            Command::DeleteFeatureGroup(it) => {
                self.on_group(Action::DeleteFeatureGroup, &it.name, json!({ "name": it.name }))
            }
            Command::UpdateFeatureService(internal::UpdateService { request: Some(it), .. }) => {
                // A new service gets its description and its tags by this command.
                if self.access.catalog.service(&it.name).is_ok() {
                    self.changes.push((
                        Action::UpdateFeatureService,
                        Named::Service(&it.name),
                        json!({ "description": it.description }),
                    ));
                }
            }
            Command::DeleteFeatureService(internal::DeleteService { request: Some(it) }) => {
                self.changes.push((
                    Action::DeleteFeatureService,
                    Named::Service(&it.name),
                    json!({ "version": it.version }),
                ));
            }
            Command::Define(define) => self.add_definitions(define)?,
            Command::DefineSource(it) => {
                let definition = it.definition.as_ref().ok_or_else(|| Error::invalid("a source needs a definition"))?;
                self.add_source(definition, json!({ "source": it.name, "sql": definition.sql }))?;
            }
            Command::DeleteSource(it) => {
                let definition = self.access.catalog.source(&it.name)?.definition();
                self.add_source(definition, json!({ "source": it.name, "delete": true }))?;
            }
            _ => return Err(Error::new(ErrorKind::Internal, "a plan has a command whose permission is not known")),
        }
        Ok(())
    }

    fn add_source(&mut self, definition: &'a SourceDefinition, details: Value) -> Result<(), Error> {
        sources::authorize_writes(
            self.access.caller,
            definition,
            self.resource(Named::Group(&definition.feature_group)),
        )?;
        self.changes.push((Action::UseConnection, Named::Connection(&definition.connection), details));
        Ok(())
    }

    fn add_definitions(&mut self, define: &'a internal::Define) -> Result<(), Error> {
        let CallerAccess { caller, catalog } = self.access;
        for wire in &define.views {
            let view = feature_group_from_wire(wire)?;
            self.check_inputs(&view)?;
            if view.schedule.is_some() {
                caller.authorize(Action::RunQuery, Resource::Cluster)?;
            }
            if let Some(existing) = catalog.group(&view.name) {
                caller.authorize(Action::UpdateFeatureGroup, Resource::Group(existing))?;
                // Readers get the features of the new version in place of the present features.
                caller.authorize_removal(existing)?;
            }
            self.on_group(Action::CreateFeatureGroup, &wire.name, json!({ "sql": view.view_sql() }));
            self.new_groups.insert(view.name, view.tags);
        }
        for service in &define.services {
            if catalog.service(&service.name).is_ok() {
                caller.authorize(Action::UpdateFeatureService, Resource::Service(&service.name))?;
            }
            let details = json!({ "sql": service.statement.as_ref().map(|it| &it.sql) });
            self.changes.push((Action::CreateFeatureService, Named::Service(&service.name), details));
        }
        Ok(())
    }

    /// The creator of a view must be permitted to read the history of its inputs.
    fn check_inputs(&self, view: &FeatureGroup) -> Result<(), Error> {
        let CallerAccess { caller, catalog } = self.access;
        let source = view.view.iter().map(|it| {
            (it.source, &it.source_name, it.variables().map(|it| it.ordinal).collect::<Vec<FeatureOrdinal>>())
        });
        let inputs = view.schedule.iter().flat_map(|it| &it.inputs).map(|it| (it.group, &it.name, it.features.clone()));
        source.chain(inputs).try_for_each(|(id, name, features)| match catalog.group_by_id(id) {
            Some(input) => {
                caller.authorize_features(input, &caller.authorize_read(Action::ReadHistory, input)?, features)
            }
            None => caller.authorize(Action::ReadHistory, self.resource(Named::Group(name))),
        })
    }
}
