//! A job that this process runs, as its operation sees it.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use granary_auth::Caller;
use granary_proto::internal::job_decision::Decision;
use granary_proto::v1::{Job, JobProgress, LoadResponse};
use granary_runtime::{Runtime, trace};
use granary_types::{ApiError, ErrorKind, FeatureGroup};
use tokio::sync::watch;

use crate::Error;
use crate::permissions::Permissions;
use crate::store::JobStore;

/// Follows the name of a step that cannot go on.
const READ_ONLY_NOTE: &str = " (waits while the cluster is read-only)";
const READ_ONLY_PAUSE: Duration = Duration::from_secs(1);

/// One attempt at a job.
#[derive(Debug)]
pub(crate) struct RunningJob {
    pub(crate) id: String,
    pub(crate) caller: Caller,
    pub(crate) store: JobStore,
    /// The permissions that the job needs, and the groups for which it needs them.
    pub(crate) permissions: Permissions,
    pub(crate) groups: Vec<Arc<FeatureGroup>>,
    pub(crate) state: watch::Sender<Job>,
    /// Whether the job can be cancelled after it has begun its change.
    pub(crate) may_stop_late: bool,
    /// The stored decision, or such a cancellation, as soon as this process knows it.
    pub(crate) decision: watch::Sender<Option<Decision>>,
    /// The ids of the jobs that had ended at [`Self::watch_purges`].
    pub(crate) ended_earlier: OnceLock<HashSet<String>>,
}

impl RunningJob {
    /// Reports the beginning of a step that counts nothing.
    pub(crate) fn step(&self, step: &str) {
        self.counted_step(step, 0, "");
    }

    /// Reports the beginning of a step that counts up to `total`, which is 0 if it is not known. The name of the step
    /// goes into the trace, so the name must not quote a record.
    pub(crate) fn counted_step(&self, step: &str, total: usize, unit: &str) {
        trace::current().step(step);
        let progress = JobProgress { step: step.to_owned(), done: 0, total: total as u64, unit: unit.to_owned() };
        self.state.send_modify(|job| job.progress = Some(progress));
    }

    /// Pauses before a write is repeated that a read-only shard has refused, and says so in the present step. The job
    /// stays running, so that it goes on after a freeze, or a restored cluster takes it over.
    pub(crate) async fn pause_while_read_only(&self, runtime: &Runtime) {
        self.set_note(READ_ONLY_NOTE);
        runtime.sleep(READ_ONLY_PAUSE).await;
        self.set_note("");
    }

    fn set_note(&self, note: &str) {
        self.state.send_modify(|job| {
            let step = &mut job.progress.get_or_insert_default().step;
            *step = format!("{}{note}", step.trim_end_matches(READ_ONLY_NOTE));
        });
    }

    /// Adds to the count of the present step.
    pub(crate) fn advance(&self, count: usize) {
        self.state.send_modify(|job| job.progress.get_or_insert_default().done += count as u64);
    }

    /// Passes the point after which the job cannot be cancelled, and is completed by another process if this one dies.
    ///
    /// # Errors
    /// If the job was cancelled, or its caller has lost the permission. It must then end without the change.
    pub(crate) async fn begin_change(&self) -> Result<(), ApiError> {
        self.begin_commit_of_load(LoadResponse::default()).await
    }

    /// As [`Self::begin_change`], with the outcome of a load, which another process could not compute.
    pub(crate) async fn begin_commit_of_load(&self, load: LoadResponse) -> Result<(), ApiError> {
        if self.decision.borrow().is_none() {
            self.check_permission()?;
            self.decide(Decision::Complete(load)).await?;
        }
        self.check_not_stopped()
    }

    pub(crate) fn has_begun_change(&self) -> bool {
        matches!(*self.decision.borrow(), Some(Decision::Complete(_)))
    }

    pub(crate) fn check_permission(&self) -> Result<(), ApiError> {
        self.groups.iter().try_for_each(|group| self.permissions.check(&self.caller, group))
    }

    /// Stores a decision, unless the job has one.
    pub(crate) async fn decide(&self, decision: Decision) -> Result<(), ApiError> {
        self.learn(self.store.decide(&self.id, decision).await?);
        Ok(())
    }

    /// Takes note of the stored decision.
    pub(crate) fn learn(&self, decision: Decision) {
        let is_cancellable = self.may_stop_late && matches!(decision, Decision::Complete(_));
        self.state.send_modify(|job| job.is_cancellable = is_cancellable);
        self.decision.send_replace(Some(decision));
    }

    /// Takes note of a cancellation after the decision, if there is one.
    pub(crate) async fn learn_late_stop(&self) -> Result<(), ApiError> {
        self.store.late_stop(&self.id).await?.into_iter().for_each(|stop| self.learn(stop));
        Ok(())
    }

    /// # Errors
    /// The reason why the job must stop, if it must.
    pub(crate) fn check_not_stopped(&self) -> Result<(), ApiError> {
        self.decision.borrow().as_ref().and_then(reason_to_stop).map_or(Ok(()), Err)
    }

    /// Runs work that may be dropped at any moment before [`Self::begin_change`], and drops it if the job must stop.
    pub(crate) async fn unless_stopped<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let mut decision = self.decision.subscribe();
        let stopped = async {
            loop {
                if let Err(reason) = self.check_not_stopped() {
                    return reason;
                }
                decision.changed().await.expect("the job has the sender");
            }
        };
        tokio::select! {
            biased;
            reason = stopped => Err(reason.into()),
            result = work => result,
        }
    }
}

/// The error with which a decision ends a job; `None` if the job completes.
pub(crate) fn reason_to_stop(decision: &Decision) -> Option<ApiError> {
    let cancelled = |by: String| ApiError::new(ErrorKind::Conflict, format!("the job was cancelled{by}"));
    match decision {
        Decision::Stop(error) => Some(error.clone().into()),
        Decision::CancelledBy(name) if name.is_empty() => Some(cancelled(String::new())),
        Decision::CancelledBy(name) => Some(cancelled(format!(" by {name}"))),
        Decision::Complete(_) => None,
    }
}
