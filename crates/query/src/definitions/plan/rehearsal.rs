//! A plan while it is made: a copy of the catalog, the commands that were applied to it, and their descriptions.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use granary_catalog::{CatalogState, FeatureService, resolve_offline};
use granary_expressions::{Named, Plan, Scope, Store};
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{CreateGroup, MetaCommand};
use granary_proto::v1::{CreateFeatureGroupRequest, DefinitionChange};
use granary_types::computed::without_version;
use granary_types::{Error, ErrorKind, FeatureGroup, suggest};

use crate::definitions::service::FeatureOrder;
use crate::definitions::statement::{Kind, Statement};
use crate::expressions::Planner;
use crate::sql::scheduled_query::QueryChecker;

/// The values of [`DefinitionChange::action`].
pub(super) const CREATE: &str = "create";
pub(super) const UPDATE: &str = "update";
pub(super) const NEW_VERSION: &str = "new version";
pub(super) const DROP: &str = "drop";
pub(super) const KEEP: &str = "keep";

/// How many seconds are tried for the location of a table.
const LOCATION_ATTEMPTS_MAX: u64 = 100;

pub(super) struct Rehearsal<'a> {
    pub(super) planner: &'a Planner,
    pub(super) queries: QueryChecker,
    pub(super) store: &'a Store<'a>,
    pub(super) scope: Scope,
    pub(super) state: CatalogState,
    /// The groups and views of the statements so far, by their names in lower case. A group has only the features that
    /// the files give it.
    pub(super) defined: HashMap<String, Arc<FeatureGroup>>,
    pub(super) feature_order: FeatureOrder,
    pub(super) plan: Plan,
}

impl<'a> Rehearsal<'a> {
    pub(super) fn new(planner: &'a Planner, store: &'a Store<'a>, scope: Scope) -> Result<Self, Error> {
        let state = CatalogState::from_wire(&store.catalog.to_wire())?;
        Ok(Self {
            planner,
            queries: QueryChecker::default(),
            store,
            scope,
            state,
            defined: HashMap::new(),
            feature_order: FeatureOrder::new(),
            plan: Plan::default(),
        })
    }

    /// Rehearses a command, and adds it to the plan.
    pub(super) fn run(&mut self, command: Command) -> Result<(), Error> {
        let command = MetaCommand { command: Some(command) };
        self.state.rehearse(&command).map(|()| self.plan.commands.push(command))
    }

    /// The command that creates a group, whose table is named after the second that is `seconds_later` from now.
    pub(super) fn creation(
        &self,
        request: &CreateFeatureGroupRequest,
        seconds_later: u64,
    ) -> Result<CreateGroup, Error> {
        let &Store { now_ms, feature_groups_max, .. } = self.store;
        let mut create = CreateGroup {
            request: Some(request.clone()),
            now_ms: now_ms + 1_000 * seconds_later,
            feature_groups_max,
            ..Default::default()
        };
        resolve_offline(&mut create, &self.store.offline)?;
        Ok(CreateGroup { now_ms, ..create })
    }

    /// Runs the command for the first number of seconds for which [`Self::creation`] gives a free location.
    pub(super) fn run_at_free_location(
        &mut self,
        command: impl Fn(&Self, u64) -> Result<Command, Error>,
    ) -> Result<(), Error> {
        for seconds_later in 0..LOCATION_ATTEMPTS_MAX {
            match self.run(command(self, seconds_later)?) {
                Err(error) if error.kind == ErrorKind::Unavailable => {}
                result => return result,
            }
        }
        self.run(command(self, LOCATION_ATTEMPTS_MAX)?)
    }

    /// The group with a name in any case, or the newest version of that view.
    pub(super) fn newest(&self, name: &str) -> Option<Arc<FeatureGroup>> {
        self.state.live_groups().rfind(|group| group.name.eq_ignore_ascii_case(name)).cloned()
    }

    pub(super) fn service(&self, name: &str) -> Option<Arc<FeatureService>> {
        self.state.services().find(|service| service.name == name).cloned()
    }

    /// What the store has under the name of a group's or a view's statement.
    pub(super) fn existing(&self, statement: &Statement<'_>) -> Result<Option<Arc<FeatureGroup>>, Error> {
        let Some(group) = self.newest(&statement.name) else { return Ok(None) };
        self.store.access.check_describe(Named::Group(&group.name))?;
        if kind_of(&group) == statement.kind && group.name == statement.name {
            return Ok(Some(group));
        }
        let message = format!("{} {:?} exists already: choose another name", kind_of(&group).noun(), group.name);
        Err(statement.named.locate(Error::new(ErrorKind::InUse, message)))
    }

    /// Finds a group that a statement reads.
    pub(super) fn find(&self, reference: &str) -> Result<Arc<FeatureGroup>, Error> {
        let (name, access) = (without_version(reference), self.store.access);
        let group = match self.defined.get(&name.to_lowercase()) {
            Some(group) => Arc::clone(group),
            None if self.scope == Scope::Statements => {
                let group = self.newest(name);
                access.check_describe(Named::Group(group.as_ref().map_or(name, |group| &group.name)))?;
                let is_visible = |it: &&Arc<FeatureGroup>| access.may_describe(Named::Group(&it.name)).unwrap_or(false);
                group.ok_or_else(|| unknown(name, "does not exist", self.store.catalog.groups().filter(is_visible)))?
            }
            None => return Err(unknown(name, "is not defined in the files", self.defined.values())),
        };
        if name == reference {
            return Ok(group);
        }
        // In a new store, the version that this plan creates is not the version that the author has meant.
        let version =
            self.store.catalog.groups_with_versions().find(|it| it.reference().eq_ignore_ascii_case(reference));
        version.cloned().ok_or_else(|| Error::new(ErrorKind::NotFound, format!("there is no version {reference:?}")))
    }

    /// Describes what was done for a statement. An update without details is no change.
    pub(super) fn note(
        &mut self,
        statement: &Statement<'_>,
        action: &str,
        change: DefinitionChange,
    ) -> Result<(), Error> {
        if action == UPDATE && change.details.is_empty() {
            return Ok(());
        }
        let (kind, name) = (statement.kind.noun().to_owned(), statement.name.clone());
        if action != CREATE && self.scope == Scope::Statements && !statement.replaces {
            let message =
                format!("{kind} {name:?} already exists with another definition: write CREATE OR REPLACE to change it");
            return Err(statement.named.locate(Error::new(ErrorKind::InUse, message)));
        }
        self.plan.summary.changes.push(DefinitionChange {
            action: action.to_owned(),
            kind,
            name,
            place: statement.whole.place(),
            ..change
        });
        Ok(())
    }

    pub(super) fn is_pruning(&self) -> bool {
        self.scope == Scope::Store { prune: true }
    }

    /// Adds the services that read each changed group or view, before or after the plan.
    pub(super) fn finish(mut self) -> Result<Plan, Error> {
        let mut readers = HashMap::<&str, BTreeSet<&String>>::new();
        for service in self.state.services().chain(self.store.catalog.services()) {
            if !self.store.access.may_describe(Named::Service(&service.name))? {
                continue;
            }
            for group in
                service.versions.iter().flat_map(|it| &it.selections).filter_map(|it| self.state.group_by_id(it.group))
            {
                let inputs = group.schedule.iter().flat_map(|it| &it.inputs).map(|it| &it.name);
                for name in inputs.chain(group.view.iter().map(|it| &it.source_name)).chain([&group.name]) {
                    readers.entry(name).or_default().insert(&service.name);
                }
            }
        }
        let is_old_version = |it: &DefinitionChange| [DROP, KEEP].contains(&it.action.as_str()) && it.version > 0;
        for change in self.plan.summary.changes.iter_mut().filter(|it| {
            ![Kind::Service.noun(), Kind::Source.noun()].contains(&it.kind.as_str()) && !is_old_version(it)
        }) {
            change.affected_services =
                readers.get(change.name.as_str()).into_iter().flatten().map(|it| (*it).clone()).collect();
        }
        Ok(self.plan)
    }
}

pub(super) fn kind_of(group: &FeatureGroup) -> Kind {
    if group.view_version.is_some() { Kind::View } else { Kind::Group }
}

/// A change with only these details.
pub(super) fn with_details(details: Vec<String>) -> DefinitionChange {
    DefinitionChange { details, ..Default::default() }
}

/// Describes which of some named things are added, changed and removed.
pub(super) fn differences<T: PartialEq>(old: &[(String, T)], new: &[(String, T)]) -> Vec<String> {
    let [old_values, new_values] =
        [old, new].map(|list| list.iter().map(|(name, value)| (name, value)).collect::<HashMap<_, _>>());
    let added_or_changed = new.iter().filter_map(|(name, value)| match old_values.get(name) {
        None => Some(format!("add {name}")),
        Some(old) => (*old != value).then(|| format!("change {name}")),
    });
    let removed =
        old.iter().filter(|(name, _)| !new_values.contains_key(name)).map(|(name, _)| format!("remove {name}"));
    added_or_changed.chain(removed).collect()
}

fn unknown<'a>(name: &str, problem: &str, known: impl Iterator<Item = &'a Arc<FeatureGroup>>) -> Error {
    let mut names: Vec<_> = known.map(|group| group.name.as_str()).collect();
    names.sort_unstable();
    Error::new(
        ErrorKind::NotFound,
        format!("feature group {name:?} {problem}; {}", suggest::existing_names(name, names.into_iter())),
    )
}
