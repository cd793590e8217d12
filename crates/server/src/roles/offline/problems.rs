//! The problems that a query service reports for `granary status`.

use std::sync::Arc;
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_encryption::WrappingKeys;
use granary_jobs::JobService;
use granary_proto::internal::ProcessProblem;
use granary_runtime::{Runtime, TaskKind};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::roles::reporter::Reporter;

/// The threads of queries count as blocked if a new task has not begun after this time.
const BLOCKED_AFTER: Duration = Duration::from_secs(15);
const NAMED_VIEWS_MAX: usize = 3;

impl Reporter {
    /// Reports a problem while the runs of scheduled views fail. The reason may quote values, so the report does not have it.
    pub(crate) fn add_scheduled_views(&self, jobs: JobService) {
        self.add(move |report| {
            let views = jobs.failing_views();
            let Some(first) = views.first() else { return };
            let named = views[..views.len().min(NAMED_VIEWS_MAX)].join(",");
            report.problems.push(ProcessProblem {
                what: format!("the runs of scheduled views fail, so models get old values: views={} first={named}", views.len()),
                action: format!(
                    "read the reason with `granary feature-view runs {first}`: see docs/operations/runbooks/GranaryScheduledViewLate.md"
                ),
            });
        });
    }

    /// Reports a problem while no task can begin on the threads of `queries`.
    pub(crate) fn add_query_threads(&self, queries: Runtime) {
        let probe = ThreadProbe::default();
        self.add(move |report| {
            let waited = probe.waited(&queries, queries.instant());
            report.problems.extend((waited >= BLOCKED_AFTER).then(|| ProcessProblem {
                what: format!("all threads for queries are busy, so no query begins: seconds={}", waited.as_secs()),
                action: "find the principal with running queries in `granary quota usage`, and restart the process if they do not end"
                    .to_owned(),
            }));
        });
    }

    /// Reports a problem while a query service lacks a wrapping key that the cluster uses.
    pub(crate) fn add_missing_key(&self, keys: WrappingKeys, catalog: watch::Receiver<Arc<CatalogView>>) {
        self.add(move |report| {
            let catalog = Arc::clone(&catalog.borrow());
            let what = if keys.is_configured() {
                let mut of_backup = catalog.backup().into_iter().flat_map(|backup| &backup.wrapping_keys);
                of_backup.find(|name| keys.lacks_file_key(name)).map(|name| format!("lacks the wrapping key {name}"))
            } else {
                catalog.has_wrapping_key().then(|| "has no wrapping key".to_owned())
            };
            report.problems.extend(what.map(|what| ProcessProblem {
                what: format!("{what}, so its purges and drops fail"),
                action: "set encryption.key_file or encryption.kms_key_id as for the nodes".to_owned(),
            }));
        });
    }
}

/// Since when a task has been waiting for a thread.
#[derive(Default)]
struct ThreadProbe(Arc<Mutex<Option<Instant>>>);

impl ThreadProbe {
    /// How long the last task has waited. Starts another task if the last task has run.
    fn waited(&self, threads: &Runtime, now: Instant) -> Duration {
        let (since, of_task) = (*self.0.lock(), Arc::clone(&self.0));
        if since.is_none() {
            *self.0.lock() = Some(now);
            threads.spawn(TaskKind::Request, "thread probe", async move { *of_task.lock() = None });
        }
        now - since.unwrap_or(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_probe_waits_until_a_thread_is_free() {
        // The test has the only thread, until it yields.
        let (threads, probe) = (Runtime::system(), ThreadProbe::default());
        let waited = |seconds| probe.waited(&threads, threads.instant() + Duration::from_secs(seconds)).as_secs();
        assert_eq!([0, 5, 20].map(waited), [0, 5, 20]);
        tokio::task::yield_now().await;
        assert_eq!(waited(25), 0);
    }
}
