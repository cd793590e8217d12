//! Stores query executions as documents, each written once. Only a purge changes them.
//!
//! | document | content | written |
//! |---|---|---|
//! | `executions/<id>/begun` | the request, and the process that runs it | before the call returns |
//! | `executions/<id>/started` | the time when it started to run | when its query is planned |
//! | `executions/<id>/ended` | how it ended, and its columns | unless it exists: the first end counts |
//! | `tokens/<hash of the token>` | the execution's id for a request token | unless it exists |
//! | `processes/<process>` | the lease of a process | every few seconds while it has executions |
//!
//! Ids sort by time. A process that is killed leaves executions without an end. The next
//! request for such an execution finds that the lease has expired, and ends it as failed. If the process was only slow,
//! it finds that end and deletes its result.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use granary_auth::Caller;
use granary_jobs::ErasedDocuments;
use granary_offline_store::Mentions;
use granary_runtime::Runtime;
use object_store::path::Path;
use object_store::{ObjectStoreExt, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::Settings;
use crate::access::may_use;
use crate::documents::Documents;
use crate::execution_id::{millis_of, new_id};

/// Takes the place of a text that named an erased record.
const ERASED: &str = "-- erased by a purge";
/// How many executions a purge reads at the same time.
const READS_IN_FLIGHT: usize = 16;

/// The request of an execution.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Submission {
    pub(super) query: String,
    pub(super) kind: String,
    pub(super) database: String,
    pub(super) catalog: Option<String>,
    pub(super) database_given: bool,
    pub(super) work_group: String,
    pub(super) parameters: Vec<String>,
    /// The location of the result.
    pub(super) output: String,
    pub(super) submitted_ms: u64,
    /// The process that runs it.
    pub(super) process: String,
    /// Who started it; `None` without authentication.
    pub(super) principal: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExecutionStart {
    pub(super) started_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum FinalState {
    #[serde(rename = "SUCCEEDED")]
    Succeeded,
    #[serde(rename = "FAILED")]
    Failed,
    #[serde(rename = "CANCELLED")]
    Cancelled,
}

/// A column of a result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Column {
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) precision: i32,
    pub(super) scale: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExecutionEnd {
    pub(super) state: FinalState,
    pub(super) reason: Option<String>,
    /// Whether the statement caused the failure.
    pub(super) users_fault: bool,
    pub(super) started_ms: Option<u64>,
    pub(super) planned_ms: Option<u64>,
    pub(super) ended_ms: u64,
    pub(super) columns: Vec<Column>,
    pub(super) rows: u64,
    pub(super) manifest: Option<String>,
}

impl ExecutionEnd {
    pub(super) fn new(state: FinalState, reason: impl Into<Option<String>>, ended_ms: u64) -> Self {
        Self {
            state,
            reason: reason.into(),
            users_fault: false,
            started_ms: None,
            planned_ms: None,
            ended_ms,
            columns: Vec::new(),
            rows: 0,
            manifest: None,
        }
    }
}

/// The execution's id for a request token, and the hash of the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TokenClaim {
    pub(super) id: String,
    pub(super) request: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Lease {
    renewed_ms: u64,
}

/// An execution in its current state.
#[derive(Debug, Clone)]
pub(super) struct Execution {
    pub(super) id: String,
    pub(super) submission: Submission,
    pub(super) started: Option<ExecutionStart>,
    pub(super) ended: Option<ExecutionEnd>,
}

impl Execution {
    pub(super) fn state(&self) -> &'static str {
        match (&self.ended, &self.started) {
            (Some(ended), _) => match ended.state {
                FinalState::Succeeded => "SUCCEEDED",
                FinalState::Failed => "FAILED",
                FinalState::Cancelled => "CANCELLED",
            },
            (None, Some(_)) => "RUNNING",
            (None, None) => "QUEUED",
        }
    }
}

/// The executions of all processes.
#[derive(Debug, Clone)]
pub(crate) struct Executions {
    runtime: Runtime,
    documents: Documents,
    settings: Settings,
    /// The random id of this process.
    process: Arc<str>,
    /// The unfinished executions of this process, with the tokens that cancel them.
    local: Arc<Mutex<HashMap<String, CancellationToken>>>,
}

impl Executions {
    pub(super) fn new(runtime: Runtime, documents: Documents, settings: Settings) -> Self {
        let process = format!("{:032x}", runtime.random_id()).into();
        Self { runtime, documents, settings, process, local: Arc::default() }
    }

    pub(super) fn process(&self) -> &str {
        &self.process
    }

    fn directory(&self) -> Path {
        self.documents.path(&["athena", "executions"])
    }

    fn document(&self, id: &str, name: &str) -> Path {
        self.documents.path(&["athena", "executions", id, name])
    }

    /// A new id for an execution of `principal`.
    pub(super) fn new_id(&self, principal: Option<&str>) -> String {
        new_id(self.runtime.now_millis(), self.runtime.random_id(), principal)
    }

    /// Claims a request token; returns the existing claim if there is one, else `own`.
    pub(super) async fn claim_token(&self, hash: &str, own: &TokenClaim) -> Result<TokenClaim> {
        let path = self.documents.path(&["athena", "tokens", hash]);
        if self.documents.create(&path, own).await? {
            return Ok(own.clone());
        }
        Ok(self.documents.get(&path).await?.unwrap_or_else(|| own.clone()))
    }

    /// Stores a new execution of this process and returns its cancellation token; `None` if it exists.
    pub(super) async fn submit(&self, id: &str, submission: &Submission) -> Result<Option<CancellationToken>> {
        // Registered first, so that it never looks like an execution of a dead process.
        let stop = CancellationToken::new();
        match self.local.lock().entry(id.to_owned()) {
            Entry::Occupied(_) => return Ok(None),
            Entry::Vacant(vacant) => vacant.insert(stop.clone()),
        };
        let kept = async {
            self.renew_lease().await?;
            self.documents.create(&self.document(id, "begun"), submission).await
        };
        match kept.await {
            Ok(true) => Ok(Some(stop)),
            other => {
                self.local.lock().remove(id);
                other.map(|_| None)
            }
        }
    }

    pub(super) async fn start(&self, id: &str, started: &ExecutionStart) -> Result<()> {
        self.documents.put(&self.document(id, "started"), started).await
    }

    /// Undoes [`Self::start`].
    pub(super) async fn requeue(&self, id: &str) -> Result<()> {
        self.documents.delete(&self.document(id, "started")).await.map(drop)
    }

    /// Ends an execution unless it has ended; returns whether this end counts.
    pub(super) async fn finish(&self, id: &str, ended: &ExecutionEnd) -> Result<bool> {
        self.documents.create(&self.document(id, "ended"), ended).await
    }

    /// Removes an execution from those of this process.
    pub(super) fn release(&self, id: &str) {
        self.local.lock().remove(id);
    }

    pub(super) fn local_count(&self) -> usize {
        self.local.lock().len()
    }

    /// Cancels an execution if this process runs it.
    pub(super) fn cancel_local(&self, id: &str) {
        if let Some(stop) = self.local.lock().get(id) {
            stop.cancel();
        }
    }

    /// The current state of an execution. If its process is dead, this ends it.
    pub(super) async fn get(&self, id: &str) -> Result<Option<Execution>> {
        let Some(submission) = self.documents.get::<Submission>(&self.document(id, "begun")).await? else {
            return Ok(None);
        };
        let mut ended = self.documents.get::<ExecutionEnd>(&self.document(id, "ended")).await?;
        let started = self.documents.get::<ExecutionStart>(&self.document(id, "started")).await?;
        if ended.is_none() && !self.is_alive(id, &submission).await? {
            let reason = "the process that ran the query ended before the query did";
            let mut end = ExecutionEnd::new(FinalState::Failed, reason.to_owned(), self.runtime.now_millis());
            end.started_ms = started.as_ref().map(|started| started.started_ms);
            self.finish(id, &end).await?;
            // Another end may have been there first.
            ended = self.documents.get::<ExecutionEnd>(&self.document(id, "ended")).await?;
        }
        Ok(Some(Execution { id: id.to_owned(), submission, started, ended }))
    }

    /// The work group of an execution; `None` if it is somebody else's. Needs one request to the store.
    pub(super) async fn work_group(&self, caller: &Caller, id: &str) -> Result<Option<String>> {
        let submission = self.documents.get::<Submission>(&self.document(id, "begun")).await?;
        let own = submission.filter(|submission| may_use(caller, submission.principal.as_deref()));
        Ok(own.map(|submission| submission.work_group))
    }

    async fn is_alive(&self, id: &str, submission: &Submission) -> Result<bool> {
        if submission.process == *self.process {
            // It may have ended between the two checks.
            return Ok(self.local.lock().contains_key(id) || self.has_ended(id).await?);
        }
        if self.settings.single_process {
            return Ok(false);
        }
        let lease =
            self.documents.get::<Lease>(&self.documents.path(&["athena", "processes", &submission.process])).await?;
        let lease_ms = u64::try_from(self.settings.lease_time.as_millis()).unwrap_or(u64::MAX);
        let now = self.runtime.now_millis();
        Ok(lease.is_some_and(|lease| now.saturating_sub(lease.renewed_ms) < lease_ms) || self.has_ended(id).await?)
    }

    pub(super) async fn has_ended(&self, id: &str) -> Result<bool> {
        match self.documents.store().head(&self.document(id, "ended")).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Renews the lease of this process.
    pub(super) async fn renew_lease(&self) -> Result<()> {
        let lease = Lease { renewed_ms: self.runtime.now_millis() };
        self.documents.put(&self.documents.path(&["athena", "processes", &self.process]), &lease).await
    }

    /// Cancels the executions of this process that another process has ended.
    pub(super) async fn cancel_ended_elsewhere(&self) -> Result<()> {
        let ids: Vec<String> = self.local.lock().keys().cloned().collect();
        for id in ids {
            if self.has_ended(&id).await? {
                self.cancel_local(&id);
            }
        }
        Ok(())
    }

    /// All ids, newest first.
    pub(super) async fn ids(&self) -> Result<Vec<String>> {
        let mut ids = self.documents.directories(&self.directory()).await?;
        ids.sort_unstable_by(|a, b| b.cmp(a));
        Ok(ids)
    }

    /// Erases the texts of the executions that name a record: query, parameters, the reason of a failure, and the names
    /// of columns. Their results belong to their owners, and are only reported.
    pub(crate) async fn erase_texts(&self, mentions: &Mentions) -> Result<ErasedDocuments> {
        let erase = stream::iter(self.ids().await?).map(|id| async move { self.erase_texts_of(&id, mentions).await });
        let (mut all, mut erased) = (erase.buffered(READS_IN_FLIGHT).boxed(), ErasedDocuments::default());
        while let Some(one) = all.try_next().await? {
            erased.queries += one.queries;
            erased.not_reached.extend(one.not_reached);
        }
        Ok(erased)
    }

    async fn erase_texts_of(&self, id: &str, mentions: &Mentions) -> Result<ErasedDocuments> {
        let Some(Execution { mut submission, ended, .. }) = self.get(id).await? else {
            return Ok(ErasedDocuments::default());
        };
        let texts = [&submission.query]
            .into_iter()
            .chain(&submission.parameters)
            .chain(ended.iter().flat_map(|end| &end.reason));
        let is_named = texts.filter(|text| *text != ERASED).any(|text| mentions.are_in(text));
        // An earlier call may have erased the query, and then failed, or the execution may have ended since.
        if !is_named && submission.query != ERASED {
            return Ok(ErasedDocuments::default());
        }
        let not_reached = match ended.as_ref().map(|end| (end.state, &end.manifest)) {
            None => Some(format!("Athena's query {id}, which still runs, and whose text a purge has erased")),
            Some((FinalState::Succeeded, None)) => {
                Some(format!("{}, the result of a query whose text a purge has erased", submission.output))
            }
            Some((FinalState::Succeeded, Some(manifest))) => Some(format!(
                "{manifest} and the files that it lists, the result of a query whose text a purge has erased"
            )),
            Some((FinalState::Failed | FinalState::Cancelled, _)) => None,
        };
        if let Some(mut end) = ended {
            end.reason = end.reason.map(|_| ERASED.to_owned());
            end.columns
                .iter_mut()
                .filter(|column| mentions.are_in(&column.name))
                .for_each(|column| column.name = "_erased".to_owned());
            self.documents.put(&self.document(id, "ended"), &end).await?;
        }
        (submission.query, submission.parameters) = (ERASED.to_owned(), Vec::new());
        self.documents.put(&self.document(id, "begun"), &submission).await?;
        Ok(ErasedDocuments { queries: is_named.into(), not_reached: not_reached.into_iter().collect() })
    }

    /// Deletes everything that is older than Athena's history.
    pub(super) async fn delete_old(&self) -> Result<()> {
        let history = u64::try_from(self.settings.history.as_millis()).unwrap_or(u64::MAX);
        let oldest = self.runtime.now_millis().saturating_sub(history);
        let is_old = |id: &str| millis_of(id).is_some_and(|millis| millis < oldest);
        for id in self.ids().await?.into_iter().filter(|id| is_old(id)) {
            self.documents.delete_all(&self.directory().join(id)).await?;
        }
        for directory in ["tokens", "processes"] {
            for meta in self.documents.list(&self.documents.path(&["athena", directory])).await? {
                if u64::try_from(meta.last_modified.timestamp_millis()).is_ok_and(|millis| millis < oldest) {
                    self.documents.delete(&meta.location).await?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use object_store::memory::InMemory;

    use super::*;
    use crate::execution_id::is_id;

    fn executions(store: &Arc<InMemory>, single_process: bool) -> Executions {
        let documents = Documents::new(Arc::clone(store) as _, Path::from("_granary"));
        let settings = Settings { single_process, lease_time: Duration::from_secs(3_600), ..Settings::default() };
        Executions::new(Runtime::system(), documents, settings)
    }

    fn submission(executions: &Executions) -> Submission {
        Submission {
            query: "SELECT 1".to_owned(),
            kind: "DML".to_owned(),
            database: "default".to_owned(),
            catalog: None,
            database_given: false,
            work_group: "primary".to_owned(),
            parameters: Vec::new(),
            output: "s3://b/x.csv".to_owned(),
            submitted_ms: 1,
            process: executions.process().to_owned(),
            principal: None,
        }
    }

    #[tokio::test]
    async fn executions_of_a_dead_process_fail() {
        let store = Arc::new(InMemory::new());
        let first = executions(&store, true);
        let id = first.new_id(None);
        assert!(is_id(&id) && millis_of(&id).is_some());
        assert!(first.submit(&id, &submission(&first)).await.expect("kept").is_some());
        assert_eq!(first.get(&id).await.expect("read").expect("there").state(), "QUEUED");
        let restarted = executions(&store, true);
        let found = restarted.get(&id).await.expect("read").expect("there");
        assert_eq!(found.state(), "FAILED");
        assert!(found.ended.expect("ended").reason.expect("a reason").contains("process"));
        // A slow process finds that end.
        assert!(!first.finish(&id, &ExecutionEnd::new(FinalState::Succeeded, None, 2)).await.expect("read"));
    }

    #[tokio::test]
    async fn executions_of_a_live_process_continue() {
        let store = Arc::new(InMemory::new());
        let (one, other) = (executions(&store, false), executions(&store, false));
        let id = one.new_id(None);
        one.submit(&id, &submission(&one)).await.expect("kept");
        assert_eq!(other.get(&id).await.expect("read").expect("there").state(), "QUEUED");
        one.start(&id, &ExecutionStart { started_ms: 2 }).await.expect("kept");
        assert_eq!(other.get(&id).await.expect("read").expect("there").state(), "RUNNING");
        // Another process cancels it, and its own process notices.
        assert!(other.finish(&id, &ExecutionEnd::new(FinalState::Cancelled, None, 3)).await.expect("kept"));
        one.cancel_ended_elsewhere().await.expect("read");
        assert!(one.local.lock()[&id].is_cancelled());
        assert_eq!(one.ids().await.expect("read"), [id]);
    }

    #[tokio::test]
    async fn an_old_execution_must_leave_no_document() {
        let executions = executions(&Arc::new(InMemory::new()), false);
        let (old, recent) = (new_id(1, 0, Some("alice")), executions.new_id(Some("alice")));
        for id in [&old, &recent] {
            executions.submit(id, &submission(&executions)).await.expect("kept");
        }
        executions.delete_old().await.expect("deleted");
        let documents = executions.documents.list(&Path::from("_granary")).await.expect("listed");
        let count = |id: &str| documents.iter().filter(|meta| meta.location.as_ref().contains(id)).count();
        assert_eq!((count(&old), count(&recent)), (0, 1));
    }

    #[tokio::test]
    async fn a_request_token_has_one_execution() {
        let store = Arc::new(InMemory::new());
        let executions = executions(&store, false);
        let of = |id: &str| TokenClaim { id: id.to_owned(), request: "r".to_owned() };
        assert_eq!(executions.claim_token("t", &of("a")).await.expect("kept"), of("a"));
        assert_eq!(executions.claim_token("t", &of("b")).await.expect("kept"), of("a"));
    }
}
