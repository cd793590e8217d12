//! Plans, applies and exports definitions (`docs/internals/adr/0046-plans-and-versions.md`).
//!
//! The engine turns statements into ordinary commands for the catalog. The router checks the permission for each command,
//! and proposes all commands as one batch.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use granary_auth::{Action, Resource};
use granary_catalog::CatalogView;
use granary_expressions::{Engine, Plan, Scope, Store};
use granary_proto::convert::feature_group_to_wire;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{Batch, MetaCommand, SetProperties};
use granary_proto::v1;
use granary_runtime::Backoff;
use granary_types::{Error, ErrorKind, FeatureGroup};

use super::definition_access::CallerAccess;
use super::feature_services::done;
use super::reserved_tags;
use crate::Router;
use crate::catalog::find_group;

/// How often statements are planned while other callers keep changing definitions.
const PLAN_ATTEMPTS_MAX: usize = 30;

impl Router {
    /// Runs `CREATE` statements, all or none, and returns their views and services. A new view can be read once a query
    /// service has filled it.
    ///
    /// # Errors
    /// `Invalid` and `NotFound`, with the place in the text; `InUse` for a name that has another definition;
    /// `LimitExceeded`; `Unavailable` or `Unknown` if the meta group did not respond. The call can be repeated.
    pub async fn define(&self, sql: String) -> Result<v1::DefineResponse, Error> {
        let (files, mut attempts) = (vec![v1::DefinitionFile { path: String::new(), sql }], 1..PLAN_ATTEMPTS_MAX);
        let (runtime, mut backoff) =
            (&self.context.runtime, Backoff::new(Duration::from_millis(10), Duration::from_secs(1)));
        let Plan { views, services, sources, .. } = loop {
            let (catalog, mut plan) = self.plan(files.clone(), Scope::Statements).await?;
            match self.propose_batch(&catalog, std::mem::take(&mut plan.commands)).await {
                Err(error) if error.kind == ErrorKind::Conflict && attempts.next().is_some() => {
                    runtime.sleep(backoff.next_pause(runtime)).await
                }
                result => break result.map(|()| plan)?,
            }
        };
        self.look_up(|catalog| {
            let views = views.iter().map(|view| Ok(feature_group_to_wire(&*find_group(catalog, view)?)));
            let services =
                services.iter().map(|(name, version)| catalog.describe_service(catalog.service(name)?, *version));
            Ok(v1::DefineResponse {
                feature_views: views.collect::<Result<_, Error>>()?,
                feature_services: services.collect::<Result<_, _>>()?,
                sources: sources.clone(),
            })
        })
        .await
    }

    /// Returns the changes that would make the store what some files describe.
    ///
    /// # Errors
    /// As [`Self::define`], with file, line and column.
    pub async fn plan_definitions(&self, request: v1::DefinitionsRequest) -> Result<v1::DefinitionPlan, Error> {
        self.caller.authorize(Action::PlanDefinitions, Resource::Cluster)?;
        Ok(self.plan(request.files, Scope::Store { prune: request.prune }).await?.1.summary)
    }

    /// Makes the changes of [`Self::plan_definitions`], all or none, and returns them.
    ///
    /// # Errors
    /// As [`Self::plan_definitions`]; `Forbidden` if any change is; `Conflict` if the request has the id of another plan,
    /// or if a definition changes during the call.
    pub async fn apply_definitions(&self, request: v1::DefinitionsRequest) -> Result<v1::DefinitionPlan, Error> {
        self.caller.authorize(Action::PlanDefinitions, Resource::Cluster)?;
        let (catalog, Plan { summary, commands, .. }) =
            self.plan(request.files, Scope::Store { prune: request.prune }).await?;
        if !request.plan_id.is_empty() && request.plan_id != summary.id {
            let message =
                "the store, the files or `prune` have changed since the plan, so nothing was applied: plan again";
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        self.propose_batch(&catalog, commands).await.map(|()| summary)
    }

    /// Returns files with all definitions that the caller may describe.
    ///
    /// # Errors
    /// `Forbidden`; `Overloaded`; `Unavailable` if the catalog could not be brought up to date.
    pub async fn export_definitions(&self) -> Result<v1::ExportDefinitionsResponse, Error> {
        self.caller.authorize(Action::ListFeatureGroups, Resource::Cluster)?;
        self.caller.authorize(Action::ListFeatureServices, Resource::Cluster)?;
        Ok(self.with_engine(usize::MAX, |engine, store| engine.export(store)).await?.1)
    }

    /// Sets the [declared retention](FeatureGroup::declared_retention_seconds). For jobs: it checks no permission.
    ///
    /// # Errors
    /// `NotFound`; `Unavailable` or `Unknown` if the meta group did not respond.
    pub async fn declare_retention(&self, group: &FeatureGroup, seconds: u64) -> Result<(), Error> {
        let set =
            SetProperties { feature_group: group.reference(), description: None, retention_seconds: Some(seconds) };
        Box::pin(self.propose_change(Command::SetProperties(set), |_| Ok(()), |_| None)).await
    }

    async fn plan(&self, files: Vec<v1::DefinitionFile>, scope: Scope) -> Result<(Arc<CatalogView>, Plan), Error> {
        let bytes = files.iter().map(|file| file.sql.len()).sum();
        let (catalog, plan) = self.with_engine(bytes, move |engine, store| engine.plan(store, &files, scope)).await?;
        reserved_tags::check_all(&plan.commands)?;
        Ok((catalog, plan))
    }

    /// Calls the engine on a blocking thread, with a catalog that is up to date. Also returns that catalog. `text_bytes` is the
    /// length of the definitions that the engine will read.
    async fn with_engine<T: Send + 'static>(
        &self,
        text_bytes: usize,
        call: impl FnOnce(&dyn Engine, &Store<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<(Arc<CatalogView>, T), Error> {
        let context = &self.context;
        let permits = context.admit_definitions(text_bytes).await?;
        self.sync_catalog(None).await?;
        self.wait_until_formed("definitions").await?;
        let (catalog, caller, engine) =
            (context.view(), self.caller.clone(), Arc::clone(&context.settings.expressions));
        let (offline, feature_groups_max, now_ms) =
            (self.offline_defaults(), context.settings.feature_groups_max, context.runtime.now_millis());
        let memory_limit_bytes = context.settings.memory.limit_bytes();
        let called = context.runtime.blocking(move || {
            let (_permits, access) = (permits, CallerAccess { caller: &caller, catalog: &catalog });
            let store =
                Store { catalog: &catalog, access: &access, offline, feature_groups_max, memory_limit_bytes, now_ms };
            let result = call(&*engine, &store)?;
            Ok((catalog, result))
        });
        called.await.map_err(|error| Error::new(ErrorKind::Internal, format!("plan definitions: {error}")))?
    }

    async fn propose_batch(&self, catalog: &CatalogView, mut commands: Vec<MetaCommand>) -> Result<(), Error> {
        if commands.is_empty() {
            return Ok(());
        }
        if let Some(principal) = self.caller.principal() {
            set_creator(&mut commands, principal.name());
        }
        let (audits, runtime) = (self.authorize_batch(catalog, &commands)?, &self.context.runtime);
        let batch =
            Batch { definitions_version: catalog.definitions_version(), id: runtime.random_id() as u64 | 1, commands };
        let (began, was_repeated) = (runtime.instant(), AtomicBool::new(false));
        let note_repetition = |_: &CatalogView| {
            was_repeated.store(true, Ordering::Relaxed);
            None
        };
        let mut result = Box::pin(self.propose_change(Command::Batch(batch), done, note_repetition)).await;
        if was_repeated.into_inner() {
            // The catalog remembers only the last batch, and another batch may have followed an earlier attempt.
            result = Err(Error::new(
                ErrorKind::Unknown,
                "all changes or none were made, and others came at the same time: plan again",
            ));
        }
        self.context.metrics.observe_request("apply_definitions", began.elapsed().as_secs_f64(), &result);
        audits.into_iter().fold(result, |result, audit| audit.finish(result))
    }
}

/// Names the principal for whom the runs of new scheduled views count.
fn set_creator(commands: &mut [MetaCommand], principal: &str) {
    for command in commands {
        let Some(Command::Define(define)) = &mut command.command else { continue };
        for schedule in define.views.iter_mut().filter_map(|view| view.schedule.as_mut()) {
            principal.clone_into(&mut schedule.created_by);
        }
    }
}
