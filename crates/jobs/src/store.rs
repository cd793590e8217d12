//! The objects of jobs in the warehouse, below `_granary/jobs/`.
//!
//! | object | written | content |
//! |---|---|---|
//! | `running/<id>.input` | before the job starts | `JobInput` |
//! | `running/<id>.state` | at each heartbeat | `Job` |
//! | `running/<id>.decision` | once | `JobDecision` |
//! | `running/<id>.attempt-<n>` | once, by the process that takes the job over | a random number |
//! | `running/<id>.stop` | once, to cancel an online load that has begun its commit | `JobDecision` |
//! | `ended/<id>` | once | `Job` |
//! | `ended-runs/<id>` | once, for the kind `run`, whose many jobs must not displace the others | `Job` |
//! | `failed/<view id>` | while the runs of a scheduled view fail | the id of the last such job |
//!
//! Every race is decided by an object that can be created only once, which all object stores support.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use granary_offline_store::{Mentions, Warehouse};
use granary_proto::internal::job_decision::Decision;
use granary_proto::internal::job_input::Request;
use granary_proto::internal::{JobDecision, JobInput};
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{Job, JobKind, JobState};
use granary_types::{Error, ErrorKind, FeatureGroup, FeatureGroupId, outage};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use prost::Message;

/// The most jobs that are kept after their end.
pub(crate) const ENDED_MAX: usize = 1_000;
/// Takes the place of a text that named an erased record.
const ERASED: &str = "(erased by a purge or a drop)";

/// Reads and writes the objects of jobs. All functions return the errors of the object store.
#[derive(Debug, Clone)]
pub(crate) struct JobStore {
    objects: Arc<dyn ObjectStore>,
    warehouse: Arc<Warehouse>,
    running: Path,
    ended: Path,
    ended_runs: Path,
    failed: Path,
}

/// The objects of a job below `running/`, by their extensions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct JobObjects(BTreeMap<String, ObjectMeta>);

impl JobObjects {
    pub(crate) fn has_state(&self) -> bool {
        self.0.contains_key("state")
    }

    pub(crate) fn has_decision(&self) -> bool {
        self.0.contains_key("decision")
    }

    pub(crate) fn has_late_stop(&self) -> bool {
        self.0.contains_key("stop")
    }

    /// The number of the last attempt that a process has claimed.
    pub(crate) fn attempts(&self) -> u32 {
        self.0.keys().filter_map(|extension| extension.strip_prefix("attempt-")?.parse().ok()).max().unwrap_or(1)
    }
}

impl JobStore {
    pub(crate) fn new(warehouse: &Arc<Warehouse>) -> Result<Self, Error> {
        let directory = warehouse.private_directory().map_err(crate::Error::from)?.join("jobs");
        let [running, ended, ended_runs, failed] =
            ["running", "ended", "ended-runs", "failed"].map(|name| directory.clone().join(name));
        Ok(Self {
            objects: warehouse.object_store(),
            warehouse: Arc::clone(warehouse),
            running,
            ended,
            ended_runs,
            failed,
        })
    }

    /// Stores a new job. Its input comes first, so that every job that is listed can be taken over.
    ///
    /// Only a job with a state runs, so only a failed put of the state has the kind `Unknown`.
    pub(crate) async fn create(&self, job: &Job, input: &JobInput) -> Result<(), Error> {
        // After a restore, the ids of the input must not mean other groups.
        self.warehouse.store_current_catalog().await.map_err(|error| not_started(crate::Error::from(error).into()))?;
        self.put(&self.path(&job.id, "input"), input).await.map_err(not_started)?;
        self.put_state(job).await.map_err(|error| {
            let message =
                format!("job {} may have been stored, and then runs within a minute: {}", job.id, error.message);
            Error::new(ErrorKind::Unknown, message)
        })
    }

    pub(crate) async fn put_state(&self, job: &Job) -> Result<(), Error> {
        self.put(&self.path(&job.id, "state"), job).await
    }

    /// The job, whether it runs or has ended.
    pub(crate) async fn job(&self, id: &str) -> Result<Option<Job>, Error> {
        // In this order, because a job's end is stored before its state is deleted.
        let running = self.get(&self.path(id, "state")).await?;
        for directory in [&self.ended, &self.ended_runs] {
            if let Some(ended) = self.get(&directory.clone().join(id)).await? {
                return Ok(Some(ended));
            }
        }
        Ok(running)
    }

    pub(crate) async fn input(&self, id: &str) -> Result<Option<JobInput>, Error> {
        self.get(&self.path(id, "input")).await
    }

    pub(crate) async fn decision(&self, id: &str) -> Result<Option<Decision>, Error> {
        Ok(self.get::<JobDecision>(&self.path(id, "decision")).await?.and_then(|stored| stored.decision))
    }

    /// Stores a decision unless the job has one, and returns the decision that the job has then.
    pub(crate) async fn decide(&self, id: &str, decision: Decision) -> Result<Decision, Error> {
        let stored = self.create_once(&self.path(id, "decision"), JobDecision { decision: Some(decision) }).await?;
        stored.decision.ok_or_else(|| Error::new(ErrorKind::Corrupt, format!("job {id} has an empty decision")))
    }

    /// Whether this process, which draws `random`, is the first to claim an attempt.
    pub(crate) async fn claim(&self, id: &str, attempt: u32, random: u64) -> Result<bool, Error> {
        Ok(self.create_once(&self.path(id, &format!("attempt-{attempt}")), random).await? == random)
    }

    /// Asks a job to stop although it has begun its change. Its decision stays, so purges wait until it has stopped.
    pub(crate) async fn stop_late(&self, id: &str, decision: Decision) -> Result<(), Error> {
        self.create_once(&self.path(id, "stop"), JobDecision { decision: Some(decision) }).await.map(drop)
    }

    pub(crate) async fn late_stop(&self, id: &str) -> Result<Option<Decision>, Error> {
        Ok(self.get::<JobDecision>(&self.path(id, "stop")).await?.and_then(|stored| stored.decision))
    }

    /// Whether a cancellation would stop a running job.
    pub(crate) async fn is_cancellable(&self, id: &str) -> Result<bool, Error> {
        Ok(match self.decision(id).await? {
            None => true,
            Some(Decision::Complete(_)) => self.may_stop_late(id).await? && self.late_stop(id).await?.is_none(),
            Some(_) => false,
        })
    }

    pub(crate) async fn may_stop_late(&self, id: &str) -> Result<bool, Error> {
        Ok(self.input(id).await?.and_then(|input| input.request).is_some_and(|request| may_stop_late(&request)))
    }

    /// Stores the end of a job unless it has one, and returns the end that the job has then.
    pub(crate) async fn end(&self, job: Job) -> Result<Job, Error> {
        let directory = if job.kind() == JobKind::Run { &self.ended_runs } else { &self.ended };
        self.create_once(&directory.clone().join(job.id.as_str()), job).await
    }

    /// Deletes what a job has needed while it ran, and the oldest jobs beyond [`ENDED_MAX`].
    pub(crate) async fn clean_up(&self, id: &str) -> Result<(), Error> {
        // First, because the job is cleaned up again only while it has an object.
        let own = id.to_owned();
        let removed = self.warehouse.remove_unfinished_puts(&self.running, move |name, _| name.starts_with(&own));
        removed.await.map_err(crate::Error::from)?;
        for object in self.running().await?.remove(id).unwrap_or_default().0.values() {
            self.delete(&object.location).await?;
        }
        for directory in [&self.ended, &self.ended_runs] {
            for old in self.ids_in(directory).await?.iter().skip(ENDED_MAX).filter(|old| *old != id) {
                self.delete(&directory.clone().join(old.as_str())).await?;
            }
        }
        Ok(())
    }

    /// The objects of the running jobs by id, and of jobs that have ended and were not cleaned up.
    pub(crate) async fn running(&self) -> Result<BTreeMap<String, JobObjects>, Error> {
        let mut jobs = BTreeMap::<String, JobObjects>::new();
        for object in self.list(&self.running).await? {
            if let Some((id, extension)) = object.location.filename().and_then(|name| name.split_once('.')) {
                jobs.entry(id.to_owned()).or_default().0.insert(extension.to_owned(), object.clone());
            }
        }
        Ok(jobs)
    }

    /// Without the jobs of the kind `run`.
    pub(crate) async fn ended_ids(&self) -> Result<Vec<String>, Error> {
        self.ids_in(&self.ended).await
    }

    pub(crate) async fn ended_run_ids(&self) -> Result<Vec<String>, Error> {
        self.ids_in(&self.ended_runs).await
    }

    /// The newest first.
    async fn ids_in(&self, directory: &Path) -> Result<Vec<String>, Error> {
        let listed = self.list(directory).await?;
        let mut ids: Vec<String> =
            listed.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect();
        ids.sort_unstable_by(|one, other| other.cmp(one));
        Ok(ids)
    }

    /// The id of the job with which the runs of a scheduled view have last failed, unless a later job has succeeded.
    pub(crate) async fn failed_run(&self, view: &FeatureGroup) -> Result<Option<String>, Error> {
        self.get(&self.failed.clone().join(view.id.to_string())).await
    }

    pub(crate) async fn set_failed_run(&self, view: FeatureGroupId, job: Option<&String>) -> Result<(), Error> {
        let path = self.failed.clone().join(view.to_string());
        match job {
            Some(id) => self.put(&path, id).await,
            None => self.delete(&path).await,
        }
    }

    /// The ids of the running jobs that make the due runs of a version of a scheduled view, the oldest first, each with
    /// whether it has a decision.
    pub(crate) async fn run_jobs(&self, view: &FeatureGroup) -> Result<Vec<(String, bool)>, Error> {
        let (mut jobs, wanted) = (Vec::new(), Some(Request::Run(view.reference())));
        for (id, objects) in self.running().await? {
            if self.input(&id).await?.is_some_and(|input| input.request == wanted)
                && self.job(&id).await?.is_some_and(|job| job.state() == JobState::Running)
            {
                jobs.push((id, objects.has_decision()));
            }
        }
        Ok(jobs)
    }

    /// Erases the values of records from the jobs of a group: the examples of reverts,
    /// and the invalid rows of loads. Other texts are erased if `mentions` finds an identifier in them, or is `None`.
    pub(crate) async fn erase_records(&self, group: &FeatureGroup, mentions: Option<&Mentions>) -> Result<(), Error> {
        let is_of_group = |job: &Job| job.feature_group.eq_ignore_ascii_case(&group.name);
        self.erase_in_ended(group.schedule.is_some(), &is_of_group, mentions).await
    }

    /// Erases the errors of the runs and the backfills of some scheduled views, which may quote any value of an input.
    pub(crate) async fn erase_errors_of_runs(&self, views: &[&str]) -> Result<(), Error> {
        let is_selected = |job: &Job| {
            matches!(job.kind(), JobKind::Run | JobKind::Backfill) && views.contains(&job.feature_group.as_str())
        };
        self.erase_in_ended(true, &is_selected, None).await
    }

    async fn erase_in_ended(
        &self,
        with_runs: bool,
        is_selected: &(dyn Fn(&Job) -> bool + Sync),
        mentions: Option<&Mentions>,
    ) -> Result<(), Error> {
        let mut objects = self.list(&self.ended).await?;
        if with_runs {
            objects.extend(self.list(&self.ended_runs).await?);
        }
        for ObjectMeta { location: path, .. } in objects {
            let Some(job) = self.get::<Job>(&path).await?.filter(is_selected) else { continue };
            let erased = without_records(job.clone(), mentions);
            if erased != job {
                self.put(&path, &erased).await?;
            }
        }
        Ok(())
    }

    fn path(&self, id: &str, extension: &str) -> Path {
        self.running.clone().join(format!("{id}.{extension}"))
    }

    async fn list(&self, directory: &Path) -> Result<Vec<ObjectMeta>, Error> {
        self.objects.list(Some(directory)).try_collect().await.map_err(typed)
    }

    async fn get<M: Message + Default>(&self, path: &Path) -> Result<Option<M>, Error> {
        let read = async { self.objects.get(path).await?.bytes().await };
        let bytes: Bytes = match read.await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            read => read.map_err(typed)?,
        };
        M::decode(bytes).map(Some).map_err(|error| Error::new(ErrorKind::Corrupt, format!("decode {path}: {error}")))
    }

    async fn put(&self, path: &Path, message: &impl Message) -> Result<(), Error> {
        self.objects.put(path, message.encode_to_vec().into()).await.map(drop).map_err(typed)
    }

    /// Creates an object unless it exists, and returns the content that it has then.
    async fn create_once<M: Message + Default>(&self, path: &Path, message: M) -> Result<M, Error> {
        match self.objects.put_opts(path, message.encode_to_vec().into(), PutMode::Create.into()).await {
            Ok(_) => Ok(message),
            Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {
                let gone = || Error::new(ErrorKind::Unavailable, format!("{path} is being written or deleted"));
                self.get(path).await?.ok_or_else(gone)
            }
            Err(error) => Err(typed(error)),
        }
    }

    async fn delete(&self, path: &Path) -> Result<(), Error> {
        match self.objects.delete(path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(typed(error)),
        }
    }
}

/// Whether a job can be cancelled after it has begun its change. A repetition completes such a load.
pub(crate) fn may_stop_late(request: &Request) -> bool {
    matches!(request, Request::Load(options) if options.online())
}

fn without_records(mut job: Job, mentions: Option<&Mentions>) -> Job {
    let mut texts: Vec<&mut String> = job.error.iter_mut().map(|error| &mut error.message).collect();
    match &mut job.outcome {
        Some(Outcome::Load(load)) => load.first_invalid_rows.clear(),
        Some(Outcome::Revert(revert)) => {
            revert.examples.clear();
            revert.unrestored_examples.clear();
            revert.examples_beyond_retention.clear();
        }
        Some(Outcome::Purge(receipt)) => texts.extend(&mut receipt.not_reached),
        Some(Outcome::Drop(_) | Outcome::Optimize(_) | Outcome::Vacuum(_) | Outcome::Verify(_) | Outcome::Runs(_))
        | None => {}
    }
    for text in texts.into_iter().filter(|text| mentions.is_none_or(|mentions| mentions.are_in(text))) {
        ERASED.clone_into(text);
    }
    job
}

fn not_started(error: Error) -> Error {
    let cause = outage::refusal(&error.message).unwrap_or(error.message);
    Error::new(error.kind, format!("job was not started: {cause}"))
}

fn typed(error: object_store::Error) -> Error {
    crate::Error::from(error).into()
}
