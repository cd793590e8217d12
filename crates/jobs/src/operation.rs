//! An operation: a request that was checked and permitted, with the work that its job does.

use std::sync::Arc;

use futures::future::BoxFuture;
use granary_auth::Action;
use granary_proto::internal::job_input::Request;
use granary_proto::v1::job::Outcome;
use granary_types::FeatureGroup;
use serde_json::Value;

use crate::Error;
use crate::job::RunningJob;

/// The work of a job. It must call [`RunningJob::begin_change`] before a change that it has to complete.
pub(crate) type Work = Box<dyn FnOnce(Arc<RunningJob>) -> BoxFuture<'static, Result<Outcome, Error>> + Send>;

/// What the runner needs to start a job.
pub(crate) struct Operation {
    /// From this request another process makes the same operation.
    pub(crate) request: Request,
    /// The groups that it changes, and the permission that it needs for each.
    pub(crate) groups: Vec<Arc<FeatureGroup>>,
    pub(crate) action: Action,
    /// A JSON object for the audit log, without identifiers of records.
    pub(crate) details: Value,
    pub(crate) work: Work,
}

/// Boxes an asynchronous function as [`Work`].
pub(crate) fn work<F>(function: impl FnOnce(Arc<RunningJob>) -> F + Send + 'static) -> Work
where
    F: Future<Output = Result<Outcome, Error>> + Send + 'static,
{
    Box::new(|job| Box::pin(function(job)))
}
