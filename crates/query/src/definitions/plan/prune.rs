//! Plans the drops of what the files do not have, or says that it is kept. Readers are dropped before their inputs.

use std::sync::Arc;

use granary_catalog::{FeatureService, ServiceVersion, writes_to};
use granary_expressions::Named;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{DeleteGroup, DeleteService, DeleteSource};
use granary_proto::v1;
use granary_proto::v1::update_feature_group_request::Change;
use granary_types::{Error, FeatureGroup, FeatureOrdinal};

use super::rehearsal::{DROP, KEEP, Rehearsal, UPDATE, kind_of, with_details};
use crate::definitions::statement::{Kind, Statement};

const NOT_IN_FILES: &str = "not in the files";
/// The most readers that the reason for keeping something names.
const NAMED_READERS_MAX: usize = 5;

impl Rehearsal<'_> {
    pub(super) fn prune(&mut self, statements: &[Statement<'_>]) -> Result<(), Error> {
        let (catalog, access) = (self.store.catalog, self.store.access);
        for service in catalog.services() {
            match statements.iter().find(|it| it.kind == Kind::Service && it.name == service.name) {
                Some(statement) => self.prune_service_versions(service, statement.options.keep_versions)?,
                None if access.may_describe(Named::Service(&service.name))? => {
                    self.drop_service(service, 0, NOT_IN_FILES)?
                }
                None => {}
            }
        }
        self.prune_sources(statements)?;
        // A reader is always newer than its inputs.
        let mut groups: Vec<_> = catalog.groups_with_versions().filter(|it| !it.is_generated()).collect();
        groups.sort_unstable_by_key(|group| std::cmp::Reverse(group.id));
        for group in groups {
            match self.defined.get(&group.name.to_lowercase()) {
                Some(newest) if newest.id != group.id && !(group.is_current() && group.is_ready()) => {
                    self.prune_view_version(group)?
                }
                Some(newest) if newest.id != group.id && catalog.group_by_id(newest.id).is_some() => {
                    let (version, reason) = (
                        group.view_version.map_or(0, |it| it.number),
                        format!("served, because {} is not ready", newest.reference()),
                    );
                    self.drop_or_keep((Kind::View, &group.name, version), "an old version", Err(reason))?;
                }
                // At its oldest version, the readers of all its versions have had their turn.
                None if catalog.versions_of(&group.name)[0].id == group.id
                    && access.may_describe(Named::Group(&group.name))? =>
                {
                    self.drop_group(group)?
                }
                _ => {}
            }
        }
        statements.iter().filter(|it| it.kind == Kind::Group).try_for_each(|statement| self.prune_features(statement))
    }

    fn prune_sources(&mut self, statements: &[Statement<'_>]) -> Result<(), Error> {
        for source in self.store.catalog.sources() {
            let is_in_files = statements.iter().any(|it| it.kind == Kind::Source && it.name == source.name);
            if !is_in_files && self.store.access.may_describe(Named::Group(&source.definition().feature_group))? {
                let command =
                    Command::DeleteSource(DeleteSource { name: source.name.clone(), now_ms: self.store.now_ms });
                let readers = self.readers(&Vec::from_iter(self.store.catalog.group(&source.rejected_group)), None)?;
                self.drop_or_keep((Kind::Source, &source.name, 0), NOT_IN_FILES, readers.map_or(Ok(command), Err))?;
            }
        }
        Ok(())
    }

    /// `before` is the service without the changes of this plan.
    fn prune_service_versions(&mut self, before: &FeatureService, keep: Option<usize>) -> Result<(), Error> {
        let service = self.service(&before.name).expect("the files have the service");
        for (newer, version) in service.versions.iter().rev().enumerate().skip(1) {
            let is_ready =
                version.selections.iter().all(|it| self.state.group_by_id(it.group).is_some_and(|it| it.is_ready()));
            if !is_ready {
                self.drop_service(&service, version.version, "was replaced before it was ready")?;
            } else if keep.is_some_and(|keep| newer >= keep)
                && ![before.current, service.current].contains(&version.version)
            {
                self.drop_service(&service, version.version, "beyond keep_versions")?;
            }
        }
        Ok(())
    }

    fn drop_service(&mut self, service: &FeatureService, version: u32, why: &str) -> Result<(), Error> {
        let request = Some(v1::DeleteFeatureServiceRequest { name: service.name.clone(), version });
        let command = Command::DeleteFeatureService(DeleteService { request });
        self.drop_or_keep((Kind::Service, &service.name, version), why, Ok(command))
    }

    fn prune_view_version(&mut self, view: &Arc<FeatureGroup>) -> Result<(), Error> {
        let (version, command) = (view.view_version.map_or(0, |it| it.number), self.deletion(view.reference()));
        let command = self.readers(&[view], None)?.map_or(Ok(command), Err);
        self.drop_or_keep(
            (Kind::View, &view.name, version),
            "an old version, which saved training sets may need",
            command,
        )
    }

    fn drop_group(&mut self, group: &FeatureGroup) -> Result<(), Error> {
        let readers = self.readers(&self.store.catalog.versions_of(&group.name), None)?;
        let command = readers.map_or(Ok(self.deletion(group.name.clone())), Err);
        self.drop_or_keep((kind_of(group), &group.name, 0), NOT_IN_FILES, command)
    }

    fn deletion(&self, name: String) -> Command {
        Command::DeleteFeatureGroup(DeleteGroup { name, now_ms: self.store.now_ms })
    }

    /// `drop` is the command, or the readers that stand in its way.
    fn drop_or_keep(
        &mut self,
        (kind, name, version): (Kind, &str, u32),
        why: &str,
        drop: Result<Command, String>,
    ) -> Result<(), Error> {
        let (action, detail) = match drop {
            Err(readers) => (KEEP, format!("{why}, but {readers}")),
            Ok(_) if !self.is_pruning() => (KEEP, format!("{why}; pruning drops it")),
            Ok(command) => self.run(command).map(|()| (DROP, why.to_owned()))?,
        };
        let (action, kind, name) = (action.to_owned(), kind.noun().to_owned(), name.to_owned());
        self.plan.summary.changes.push(v1::DefinitionChange {
            action,
            kind,
            name,
            version,
            ..with_details(vec![detail])
        });
        Ok(())
    }

    fn prune_features(&mut self, statement: &Statement<'_>) -> Result<(), Error> {
        let (group, wanted) = (
            self.newest(&statement.name).expect("the files have the group"),
            Arc::clone(&self.defined[&statement.name.to_lowercase()]),
        );
        let (mut dropped, mut kept) = (Vec::new(), Vec::new());
        for feature in group.schema.features().iter().filter(|it| wanted.schema.by_ordinal(it.ordinal).is_none()) {
            let name = &feature.name;
            match self.readers(&[&group], Some(feature.ordinal))? {
                Some(readers) => kept.push(format!("the feature {name} is {NOT_IN_FILES}, but {readers}")),
                None if !self.is_pruning() => {
                    kept.push(format!("the feature {name} is {NOT_IN_FILES}; pruning drops it"))
                }
                None => {
                    self.update(&group, Change::Drops(v1::FeatureDrops { names: vec![name.clone()] }))
                        .map_err(|it| statement.named.locate(it))?;
                    dropped.push(format!("drop the feature {name}"));
                }
            }
        }
        self.note(statement, UPDATE, with_details(dropped))?;
        if kept.is_empty() { Ok(()) } else { self.note(statement, KEEP, with_details(kept)) }
    }

    /// Names the views, the versions of services and the sources that need some groups, or one `feature` of them; `None` if none does.
    fn readers(&self, groups: &[&Arc<FeatureGroup>], feature: Option<FeatureOrdinal>) -> Result<Option<String>, Error> {
        let views = self.state.live_groups().filter(|view| groups.iter().any(|group| view.reads(group.id, feature)));
        let mut readers: Vec<_> = views.map(|view| (Named::Group(&view.name), view.reference())).collect();
        let reads = |version: &&ServiceVersion| {
            let mut selections = version.selections.iter().filter(|it| groups.iter().any(|group| group.id == it.group));
            selections.any(|it| feature.is_none_or(|feature| it.features.contains(&feature)))
        };
        for service in self.state.services() {
            let named = |it: &ServiceVersion| {
                (Named::Service(&service.name), format!("version {} of the service {}", it.version, service.name))
            };
            readers.extend(service.versions.iter().filter(reads).map(named));
        }
        for source in self.state.sources() {
            let is_written = |group: &&Arc<FeatureGroup>| {
                group.id.0 != source.id && writes_to(source, group, feature.and_then(|it| group.schema.by_ordinal(it)))
            };
            let named = Named::Group(&source.definition().feature_group);
            readers.extend(groups.iter().any(is_written).then(|| (named, format!("the source {}", source.name))));
        }
        let mut names = Vec::new();
        for (named, text) in readers.iter().take(NAMED_READERS_MAX) {
            names.extend(self.store.access.may_describe(*named)?.then_some(text.as_str()));
        }
        names.extend((names.len() < readers.len()).then_some("other definitions"));
        Ok((!names.is_empty()).then(|| format!("still read by {}", names.join(", "))))
    }
}
