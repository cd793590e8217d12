//! Work that runs next to the archiver's rounds, and must not delay them.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_runtime::{Runtime, TaskKind};
use granary_types::with_causes;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::{Error, Metrics};

type Outcome = oneshot::Receiver<Result<(), Error>>;

/// A kind of work, of which at most one runs at a time. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Task {
    step: &'static str,
    retry_after: Duration,
    running: Option<(AbortOnDropHandle<()>, Outcome)>,
    /// Why the last run has failed, and when the next run may begin.
    pub(super) failure: Option<(String, Instant)>,
}

impl Task {
    pub(super) fn new(step: &'static str, retry_after: Duration) -> Self {
        Self { step, retry_after, running: None, failure: None }
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn may_start(&self, runtime: &Runtime) -> bool {
        !self.is_running() && self.failure.as_ref().is_none_or(|(_, retry_at)| runtime.instant() >= *retry_at)
    }

    pub(super) fn start(&mut self, runtime: &Runtime, ended: Arc<Notify>, work: BoxFuture<'static, Result<(), Error>>) {
        let (sender, result) = oneshot::channel();
        let task = runtime.spawn(TaskKind::Request, self.step, async move {
            drop(sender.send(work.await));
            ended.notify_one();
        });
        self.running = Some((AbortOnDropHandle::new(task), result));
    }

    pub(super) fn abort(&mut self) {
        self.running = None;
    }

    /// Returns whether the work has ended since the last call, and reports its failure.
    pub(super) fn has_ended(&mut self, runtime: &Runtime, metrics: &Metrics) -> bool {
        let error = match self.running.as_mut().map(|(_, result)| result.try_recv()) {
            None | Some(Err(oneshot::error::TryRecvError::Empty)) => return false,
            Some(Err(oneshot::error::TryRecvError::Closed)) => Some("its task has panicked".to_owned()),
            Some(Ok(result)) => result.err().map(|error| with_causes(&error)),
        };
        if let Some(error) = error.as_ref().filter(|_| self.failure.is_none()) {
            tracing::warn!(step = self.step, error, "a step of the backup has failed, retrying");
        }
        metrics.failures.with_label_values(&[self.step]).inc_by(error.is_some().into());
        self.failure = error.map(|error| (format!("{}: {error}", self.step), runtime.instant() + self.retry_after));
        self.running = None;
        true
    }
}
