//! Runs the repairs of window views: for a new view, every minute, after loads and reverts, and when a caller waits for
//! a view.
//!
//! A repair is no job, because it needs no takeover: the shards know what is left to do, and every query service looks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use granary_auth::{Action, Caller, Resource};
use granary_proto::v1::{RepairFeatureViewResponse, VerifyFeatureViewRequest, VerifyFeatureViewResponse};
use granary_runtime::Backoff;
use granary_types::{Error, ErrorKind, FeatureGroup, FeatureGroupId, FeatureGroupStatus};
use granary_views::{CONCEALED_REPAIR_ERROR, Repair, RepairOutcome, Source, ViewClient};
use prometheus::IntCounterVec;
use serde_json::json;
use tokio::sync::{Notify, Semaphore};

use crate::context::Context;

const REPAIR_INTERVAL: Duration = Duration::from_secs(60);

/// How many views a process repairs at a time without being asked. A long backfill leaves room for the other views.
const CONCURRENT_REPAIRS: usize = 2;

/// How long a shard may be without a leader.
const SHARD_TIMEOUT: Duration = Duration::from_secs(15);

/// How often a repair that somebody waits for is tried, and how often a verification looks.
const ATTEMPTS: usize = 3;

/// How long such a repair waits for memory that queries have.
const MEMORY_WAIT: Duration = Duration::from_secs(60);

const VERIFIED_DEFAULT: u32 = 1_000;
const VERIFIED_MAX: u32 = 10_000;

type Groups = Vec<Arc<FeatureGroup>>;

impl Context {
    /// The views of some groups: those that exist, and those that were deleted.
    pub(crate) fn views_of(&self, sources: &[Arc<FeatureGroup>]) -> (Groups, Groups) {
        let catalog = self.catalog.borrow();
        let views =
            catalog.groups_with_deleted().filter(|group| sources.iter().any(|source| group.is_view_of(source.id)));
        views.cloned().partition(|view| view.status == FeatureGroupStatus::Created)
    }

    fn view_client(&self) -> ViewClient<'_> {
        ViewClient {
            runtime: &self.runtime,
            replicas: self.query.replicas(),
            catalog: Arc::clone(&self.catalog.borrow()),
            timeout: SHARD_TIMEOUT,
        }
    }

    /// Keeps one loop running for each view.
    pub(crate) fn maintain_views(
        self: Arc<Self>,
        history_changed: Arc<Notify>,
        rounds: IntCounterVec,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (permits, mut catalog) = (Semaphore::new(CONCURRENT_REPAIRS), self.catalog.clone());
            let (mut loops, mut wakers) = (FuturesUnordered::new(), BTreeMap::<FeatureGroupId, Arc<Notify>>::new());
            let mut last_restore = None;
            loop {
                let new: Groups = catalog
                    .borrow_and_update()
                    .views()
                    .filter(|view| !wakers.contains_key(&view.id))
                    .cloned()
                    .collect();
                // Reads of the views are refused from a restore until their next repair.
                let restore = self.ended_restore();
                if std::mem::replace(&mut last_restore, restore) != restore {
                    wakers.values().for_each(|waker| waker.notify_one());
                }
                for view in new {
                    loops.push(self.maintain_view(
                        Arc::clone(wakers.entry(view.id).or_default()),
                        view,
                        &permits,
                        &rounds,
                    ));
                }
                tokio::select! {
                    Some(deleted) = loops.next() => drop(wakers.remove(&deleted)),
                    () = history_changed.notified() => wakers.values().for_each(|waker| waker.notify_one()),
                    Ok(()) = catalog.changed() => {}
                }
            }
        })
    }

    /// The attempt of the last restore; `None` while one is running.
    fn ended_restore(&self) -> Option<u64> {
        let catalog = self.catalog.borrow();
        catalog.check_no_restore().ok().map(|()| catalog.recovery().attempt)
    }

    /// Returns the view's id when it is deleted.
    async fn maintain_view(
        &self,
        waker: Arc<Notify>,
        view: Arc<FeatureGroup>,
        permits: &Semaphore,
        rounds: &IntCounterVec,
    ) -> FeatureGroupId {
        let (source, mut backoff) =
            (self.query.view_source(Arc::clone(&view)), Backoff::new(Duration::from_secs(1), REPAIR_INTERVAL));
        loop {
            let permit = permits.acquire().await;
            let result = self.repair_once(&view, &*source, false).await;
            drop(permit);
            let (outcome, is_done) = match result {
                _ if self.check_exists(&view).is_err() => return view.id,
                Ok(RepairOutcome::Clean) => ("clean", true),
                Ok(RepairOutcome::Repaired) => ("repaired", true),
                Ok(RepairOutcome::Rebuilt) => ("rebuilt", true),
                Ok(RepairOutcome::Busy) => ("busy", false),
                Err(error) => {
                    tracing::warn!(view = view.name, %error, "cannot repair the view, trying again");
                    ("failed", false)
                }
            };
            rounds.with_label_values(&[outcome]).inc();
            if is_done {
                backoff.reset();
            }
            let _ = tokio::time::timeout(
                if is_done { REPAIR_INTERVAL } else { backoff.next_pause(&self.runtime) },
                waker.notified(),
            )
            .await;
        }
    }

    pub(crate) fn check_exists(&self, view: &FeatureGroup) -> Result<(), Error> {
        let exists = self.catalog.borrow().group(&view.reference()).is_some_and(|group| group.id == view.id);
        if exists {
            Ok(())
        } else {
            Err(Error::new(ErrorKind::NotFound, format!("feature view {:?} was deleted", view.name)))
        }
    }

    fn repair_once<'a>(
        &'a self,
        view: &'a FeatureGroup,
        source: &'a dyn Source,
        rebuild: bool,
    ) -> BoxFuture<'a, Result<RepairOutcome, Error>> {
        Box::pin(async move {
            self.check_exists(view)?;
            let share = self.query.memory_bytes_max() / 8;
            let reserve =
                |divisor: usize| self.query.try_reserve_for_job(&Caller::trusted(), &(share / 8..=share / divisor));
            let Some(memory) = [1, 2, 4, 8].into_iter().find_map(reserve) else {
                return Err(Error::new(
                    ErrorKind::Overloaded,
                    "queries have the memory that the repair of a view needs",
                ));
            };
            let outcome = Repair::new(self.view_client(), view.id, view.as_view()?, source, memory.size())
                .round_with_lease(rebuild)
                .await?;
            if !matches!(outcome, RepairOutcome::Busy)
                && !self.is_ready(view)
                && self.view_client().has_whole_windows(view.id, view.as_view()?).await
            {
                self.router.for_caller(Caller::trusted()).mark_view_ready(view).await?;
            }
            Ok(outcome)
        })
    }

    fn is_ready(&self, view: &FeatureGroup) -> bool {
        self.catalog.borrow().group_by_id(view.id).is_some_and(|it| it.is_ready())
    }

    /// Returns when a view has everything that was acknowledged before.
    pub(crate) async fn catch_up(&self, view: &Arc<FeatureGroup>, rebuild: bool) -> Result<(), Error> {
        let (client, source, mut failures) = (self.view_client(), self.query.view_source(Arc::clone(view)), 0);
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        self.query.wait_until_flushed(view.as_view()?.source).await?;
        client.wait_for_delivery(client.shards()).await?;
        let memory_deadline = self.runtime.instant() + MEMORY_WAIT;
        loop {
            match self.repair_once(view, &*source, rebuild).await {
                Ok(RepairOutcome::Busy) => {}
                Ok(_) => return Ok(()),
                Err(error) if error.kind == ErrorKind::Overloaded && self.runtime.instant() < memory_deadline => {}
                Err(error) if failures + 1 == ATTEMPTS => return Err(error),
                Err(_) => failures += 1,
            }
            self.runtime.sleep(backoff.next_pause(&self.runtime)).await;
        }
    }

    /// Finds the version of a view that a caller waits for, which is the newest if the name has no version.
    pub(crate) async fn awaited_view(&self, caller: &Caller, name: &str) -> Result<Arc<FeatureGroup>, Error> {
        let named = self.query.current_group(caller, Action::DescribeFeatureGroup, name).await?;
        Ok(self.catalog.borrow().versions_of(name).pop().cloned().unwrap_or(named))
    }

    pub(crate) fn repair_view(
        self: Arc<Self>,
        caller: Caller,
        view: Arc<FeatureGroup>,
        rebuild: bool,
    ) -> BoxFuture<'static, Result<RepairFeatureViewResponse, Error>> {
        Box::pin(async move {
            view.as_view()?;
            let audit = || {
                caller.authorize_change(Action::UpdateFeatureGroup, Resource::Group(&view), json!({ "rebuild": true }))
            };
            let result = if rebuild {
                audit()?.finish(self.catch_up(&view, true).await)
            } else {
                self.catch_up(&view, false).await
            };
            match result {
                Err(error) if caller.may_read(Action::ReadHistory, &view)?.is_none_or(|hidden| !hidden.is_empty()) => {
                    Err(Error::new(error.kind, CONCEALED_REPAIR_ERROR))
                }
                Ok(()) if !view.is_current() && !self.is_ready(&view) => Err(Error::new(
                    ErrorKind::Conflict,
                    format!(
                        "{} is not served while its windows reach history that a retention has removed: \
                         wait, or reload and rebuild",
                        view.reference()
                    ),
                )),
                result => result.map(|()| RepairFeatureViewResponse {}),
            }
        })
    }

    /// Looks at the same entities again after a difference, because a correction may have come just after the repair.
    pub(crate) fn verify_view(
        self: Arc<Self>,
        caller: Caller,
        request: VerifyFeatureViewRequest,
    ) -> BoxFuture<'static, Result<VerifyFeatureViewResponse, Error>> {
        Box::pin(async move {
            let group = self.query.current_group(&caller, Action::ReadHistory, &request.name).await?;
            let (view, hidden) = (group.as_view()?, caller.authorize_read(Action::ReadHistory, &group)?);
            caller.authorize_features(&group, &hidden, group.value_features().map(|feature| feature.ordinal))?;
            let count = match request.entities {
                0 => VERIFIED_DEFAULT,
                count @ ..=VERIFIED_MAX => count,
                count => {
                    return Err(Error::invalid(format!(
                        "a verification takes at most {VERIFIED_MAX} entities: entities={count}"
                    )));
                }
            };
            let (client, source) = (self.view_client(), self.query.view_source(Arc::clone(&group)));
            self.catch_up(&group, false).await?;
            let mut verifier = granary_views::Verifier::sample(&client, &group, view, &*source, count as usize).await?;
            let mut response = verifier.compare().await?;
            for _ in 1..ATTEMPTS {
                if response.different_entities > 0 {
                    self.catch_up(&group, false).await?;
                    response = VerifyFeatureViewResponse {
                        compared_entities: response.compared_entities,
                        ..verifier.compare().await?
                    };
                }
            }
            Ok(response)
        })
    }
}
