//! Amazon Athena: starts SQL queries, and returns their state and results.
//!
//! * [`statement`] parses the statements that change or describe the data catalog, and recognizes queries.
//! * [`executions`] stores query executions, so that any process can report them and none runs forever after a crash.
//! * [`run`] runs an execution, and [`values`] writes its result in Athena's format.
//! * [`results`] reads results in pages, and [`crate::execution_id`] knows whose they are.
//!
//! An invalid statement is an execution that failed, never an error of the call.

mod executions;
mod operations;
mod parameters;
mod results;
mod routes;
mod run;
mod statement;
mod values;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use granary_api::aws::Call;
use granary_query::{GuardedQueryService, Permits};
use granary_runtime::{Runtime, TaskKind};
use http::Response;

use crate::Settings;
use crate::documents::Documents;
use crate::glue::Glue;
use crate::json::{AwsError, to_response};
use crate::object_paths::ObjectPaths;
pub(crate) use executions::Executions;

/// How often executions are deleted that Athena would no longer remember.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3_600);

/// Athena over a warehouse. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Athena {
    runtime: Runtime,
    documents: Documents,
    pub(crate) executions: Executions,
    query: GuardedQueryService,
    /// Each execution that is queued or running holds one of these permits.
    unfinished: Permits,
    paths: Arc<ObjectPaths>,
    settings: Settings,
}

fn store_failed(error: &object_store::Error) -> AwsError {
    AwsError::internal("InternalServerException", error)
}

impl Athena {
    pub(crate) fn new(
        runtime: Runtime,
        documents: Documents,
        query: GuardedQueryService,
        paths: Arc<ObjectPaths>,
        settings: Settings,
    ) -> Self {
        let executions = Executions::new(runtime.clone(), documents.clone(), settings.clone());
        let unfinished =
            Permits::new("too many queries are running or queued", settings.queries_waiting_max + query.queries_max());
        let athena = Self { runtime, documents, executions, query, unfinished, paths, settings };
        let maintained = athena.clone();
        athena.runtime.spawn(TaskKind::Service, "athena", async move { maintained.maintain().await });
        athena
    }

    /// Handles a call of the caller of `glue`.
    pub(crate) async fn handle(&self, glue: &Glue, call: &Call) -> Response<Body> {
        let reply = self.run(glue, call).await;
        if let Err(error) = &reply {
            tracing::debug!(code = error.code, message = error.message, "athena request refused");
        }
        to_response(reply)
    }

    /// Renews this process's lease and deletes old executions, until shutdown. Both run independently: a long search
    /// for old executions must not let the lease expire.
    async fn maintain(&self) {
        tokio::join!(self.keep_lease(), self.keep_deleting_old());
    }

    async fn keep_lease(&self) {
        loop {
            if self.executions.local_count() > 0 {
                let renewed = self.executions.renew_lease().await;
                let cancelled = self.executions.cancel_ended_elsewhere().await;
                if let Err(error) = renewed.and(cancelled) {
                    tracing::warn!(%error, "cannot renew the lease of query executions");
                }
            }
            if self.runtime.sleep_or_shutdown(self.settings.lease_renewal).await {
                return;
            }
        }
    }

    async fn keep_deleting_old(&self) {
        loop {
            tokio::select! {
                deleted = self.executions.delete_old() => {
                    if let Err(error) = deleted {
                        tracing::warn!(%error, "cannot delete old query executions");
                    }
                }
                () = self.runtime.shutdown_begun() => return,
            }
            if self.runtime.sleep_or_shutdown(CLEANUP_INTERVAL).await {
                return;
            }
        }
    }
}
