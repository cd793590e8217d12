//! Runs one session of a source after the other.

use std::time::Duration;

use granary_catalog::CatalogView;
use granary_proto::internal::StopSource;
use granary_proto::internal::change_source::Change;
use granary_proto::v1::Source;
use granary_runtime::Backoff;
use granary_types::{Error, ErrorKind};

use crate::encoder::Definitions;
use crate::halt::Halt;
use crate::purges::Gap;
use crate::runner::Runner;
use crate::session::Session;

/// The pauses after a failed session. A consumer that has lost its partitions learns that during the first pause.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(5);

impl Runner {
    /// Runs until the source is deleted.
    pub(crate) async fn run(&self) {
        let (runtime, mut backoff) = (&self.context.runtime, Backoff::new(PAUSE_MIN, PAUSE_MAX));
        loop {
            let (catalog, partitions) =
                (self.context.router.catalog(), self.member.assignment().borrow().partitions.clone());
            let Some(definitions) = self.definitions(&catalog) else { return };
            let began = runtime.instant();
            let attempt = async {
                let Err(halt) = Box::pin(Session::run(self, &definitions, &partitions)).await;
                if began.elapsed() > PAUSE_MAX {
                    backoff.reset();
                }
                self.handle(halt, &definitions.source).await;
                runtime.sleep(PAUSE_MIN.max(backoff.next_pause(runtime))).await;
            };
            tokio::select! {
                () = attempt => {}
                () = self.changed(&catalog, &definitions, &partitions) => {}
            }
        }
    }

    async fn stop(&self, source: &Source, reason: String, gap: Option<&Gap>) -> Result<(), Error> {
        tracing::error!(source = source.name, reason, "stopping the source");
        let (unchecked_until_ms, missing_list_ms) = gap.map_or((0, 0), |it| (it.until_ms, it.missing_list_ms));
        let stop = Change::Stop(StopSource {
            revision: source.revision,
            reason: reason.clone(),
            unchecked_until_ms,
            missing_list_ms,
        });
        let stopped = self.context.router.record_source_change(source.id, stop).await;
        stopped.map_err(|error| Error { message: format!("{reason}; stop the source: {error}"), ..error })
    }

    async fn handle(&self, halt: Halt, source: &Source) {
        let stopped = match halt {
            Halt::Changed => return,
            Halt::Failed(error) => Err(error),
            Halt::Stop(reason) if reason == source.stop_reason => return,
            Halt::Stop(reason) => self.stop(source, reason, None).await,
            Halt::Unchecked(gap) => self.stop(source, gap.stop_reason(), Some(&gap)).await,
        };
        let Err(error) = stopped else { return };
        let mut status = self.status.lock();
        if error.kind == ErrorKind::Conflict {
            tracing::info!(source = source.name, %error, "the source begins a new session");
            status.partitions.clear();
        } else if status.problem.replace(error.message.clone()).is_none() {
            tracing::warn!(source = source.name, %error, "the source fails, and tries again");
        }
    }

    /// Waits until a session for these definitions, shards and partitions is out of date.
    async fn changed(&self, before: &CatalogView, definitions: &Definitions, partitions: &[u32]) {
        let (mut catalog, mut assignment) = (self.context.catalog.clone(), self.member.assignment());
        let has_same_shards =
            |now: &CatalogView| now.shards().iter().map(|it| it.stream).eq(before.shards().iter().map(|it| it.stream));
        tokio::select! {
            Ok(()) = async { catalog.wait_for(|now| !self.has_definitions(now, definitions) || !has_same_shards(now)).await.map(drop) } => {}
            _ = async { assignment.wait_for(|now| now.partitions != partitions).await.map(drop) } => {}
        }
    }
}
