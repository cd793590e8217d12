//! Keeps the writes of loads and reverts apart from purges, because these writes could bring an erased record back.
//!
//! A purge is stored first, and then waits for the jobs that have decided to write. A load or a revert stores its decision
//! first, and then fails if it finds a purge. So at least one of the two sees the other, and only the purge waits.

use std::time::Duration;

use granary_proto::internal::job_decision::Decision;
use granary_proto::internal::job_input::Request;
use granary_proto::v1::{Job, JobKind, JobState, LoadResponse};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind};

use crate::Context;
use crate::job::RunningJob;
use crate::retry::with_retries;

/// How often a purge looks whether the job that it waits for has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Context {
    /// Names the purge or the vacuum that has deleted the files which a job was reading. That is no damage of the table.
    pub(crate) async fn explain_failure(&self, job: &RunningJob, error: crate::Error) -> crate::Error {
        match job.check_no_purge().await {
            Ok(()) => self.query.explain_missing_file(error.into()).await.into(),
            Err(purge) => purge.into(),
        }
    }
}

impl RunningJob {
    /// Makes [`Self::check_no_purge`] also find the purges that end from now on.
    pub(crate) async fn watch_purges(&self) -> Result<(), Error> {
        let ended = self.store.ended_ids().await?;
        self.ended_earlier.get_or_init(|| ended.into_iter().collect());
        Ok(())
    }

    /// As [`Self::begin_commit_of_load`], for a job that writes to the shards what it has read since
    /// [`Self::watch_purges`]. No purge of the group erases anything from now until the end of this job.
    pub(crate) async fn begin_writes(&self, load: LoadResponse) -> Result<(), Error> {
        let has_begun = self.has_begun_change();
        self.begin_commit_of_load(load).await?;
        if has_begun { Ok(()) } else { self.check_no_purge().await }
    }

    /// # Errors
    /// `Conflict` if a purge of the group runs, or has ended since [`Self::watch_purges`].
    pub(crate) async fn check_no_purge(&self) -> Result<(), Error> {
        if self.is_purge() {
            return Ok(());
        }
        // In this order, because a job's end is stored before its state is deleted.
        let mut ids: Vec<String> = self.store.running().await?.into_keys().collect();
        ids.extend(self.store.ended_ids().await?);
        ids.retain(|id| self.ended_earlier.get().is_none_or(|ended| !ended.contains(id)));
        for id in ids {
            if id != self.id
                && self
                    .store
                    .job(&id)
                    .await?
                    .is_some_and(|job| job.kind() == JobKind::Purge && self.uses(&job.feature_group))
            {
                let message = format!("a purge of the group ran at the same time: repeat this job after job {id}");
                return Err(Error::new(ErrorKind::Conflict, message));
            }
        }
        Ok(())
    }

    /// A purge makes runs only after the earlier purges have ended, and the later purges wait for it.
    pub(crate) fn is_purge(&self) -> bool {
        self.state.borrow().kind() == JobKind::Purge
    }

    /// Whether the job changes a group of this name, or reads it for a scheduled view.
    fn uses(&self, name: &str) -> bool {
        let inputs = self.groups.iter().filter_map(|group| group.schedule.as_ref()).flat_map(|view| &view.inputs);
        self.groups.iter().map(|it| &it.name).chain(inputs.map(|it| &it.name)).any(|own| own.eq_ignore_ascii_case(name))
    }

    /// Waits until no load, revert or run of a group writes, including those that wait for their takeover.
    pub(crate) async fn wait_for_writing_jobs(&self, runtime: &Runtime, group: &str) -> Result<(), Error> {
        self.wait_while(runtime, || async { Ok(self.writing_jobs(group, writes_rows).await?.pop()) }).await
    }

    /// Waits while another job brings this load online, which saves the work of doing it twice.
    pub(crate) async fn wait_for_same_load(&self, runtime: &Runtime, load_id: &str) -> Result<(), Error> {
        self.wait_while(runtime, || self.job_of_load(load_id)).await
    }

    /// Waits for the purges with lower ids. Also those of other groups may change the same views and saved training sets.
    pub(crate) async fn wait_for_earlier_purges(&self, runtime: &Runtime) -> Result<(), Error> {
        self.wait_while(runtime, || self.earlier_purge()).await
    }

    async fn wait_while<F: Future<Output = Result<Option<Job>, Error>>>(
        &self,
        runtime: &Runtime,
        find: impl Fn() -> F,
    ) -> Result<(), Error> {
        while let Some(job) = with_retries(runtime, &find).await? {
            self.step(&format!("wait for the {} of job {}", job.kind().word(), job.id));
            self.check_not_stopped()?;
            runtime.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn earlier_purge(&self) -> Result<Option<Job>, Error> {
        for id in self.store.running().await?.into_keys().filter(|id| *id < self.id) {
            let job = self.store.job(&id).await?;
            if job.as_ref().is_some_and(|it| it.state() == JobState::Running && it.kind() == JobKind::Purge) {
                return Ok(job);
            }
        }
        Ok(None)
    }

    async fn job_of_load(&self, load_id: &str) -> Result<Option<Job>, Error> {
        for job in self.writing_jobs(&self.group_name(), |kind| kind == JobKind::Load).await? {
            let request = self.store.input(&job.id).await?.and_then(|input| input.request);
            if matches!(request, Some(Request::Load(options)) if options.load_id == load_id) {
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    /// Stops the jobs that write files of this job's groups, and waits for their ends. The groups must be deleted, so that no
    /// such job begins. Otherwise a job could write files after the drop, and nothing would delete them if it were killed.
    pub(crate) async fn stop_writers_of_files(&self, runtime: &Runtime) -> Result<(), Error> {
        while let Some(job) = with_retries(runtime, || self.writer_of_files()).await? {
            self.step(&format!("wait for the {} of job {}", job.kind().word(), job.id));
            if job.is_cancellable {
                let reason = Error::new(ErrorKind::NotFound, "the feature group was deleted and dropped");
                with_retries(runtime, || self.store.decide(&job.id, Decision::Stop(reason.clone().into()))).await?;
            }
            runtime.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn writer_of_files(&self) -> Result<Option<Job>, Error> {
        for id in self.store.running().await?.into_keys() {
            if let Some(job) = self.other_job_of(&id, &self.group_name()).await?
                && job.state() == JobState::Running
                && writes_files(job.kind())
                && let Some(input) = self.store.input(&id).await?
                && self.groups.iter().any(|group| input.feature_group_ids.contains(&group.id.0))
            {
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    /// A running job of the same group and of a selected kind that has begun its change.
    pub(crate) async fn writing_job(&self, is_selected: fn(JobKind) -> bool) -> Result<Option<Job>, Error> {
        Ok(self.writing_jobs(&self.group_name(), is_selected).await?.into_iter().next())
    }

    async fn writing_jobs(&self, group: &str, is_selected: fn(JobKind) -> bool) -> Result<Vec<Job>, Error> {
        let mut jobs = Vec::new();
        for (id, _) in self.store.running().await?.into_iter().filter(|(_, objects)| objects.has_decision()) {
            if let Some(job) = self.other_job_of(&id, group).await?
                && job.state() == JobState::Running
                && is_selected(job.kind())
                && let Some(Decision::Complete(_)) = self.store.decision(&id).await?
            {
                jobs.push(job);
            }
        }
        Ok(jobs)
    }

    fn group_name(&self) -> String {
        self.state.borrow().feature_group.clone()
    }

    async fn other_job_of(&self, id: &str, group: &str) -> Result<Option<Job>, Error> {
        Ok(self.store.job(id).await?.filter(|job| job.id != self.id && job.feature_group.eq_ignore_ascii_case(group)))
    }
}

/// Whether a job of this kind writes rows that it has read or received before. It must then call [`RunningJob::begin_writes`].
fn writes_rows(kind: JobKind) -> bool {
    match kind {
        // A kind that this build does not know may write.
        JobKind::Load | JobKind::Revert | JobKind::Run | JobKind::Unspecified => true,
        // The commit of a backfill fails after an erasure.
        JobKind::Backfill | JobKind::Purge | JobKind::Drop | JobKind::Optimize | JobKind::Vacuum | JobKind::Verify => {
            false
        }
    }
}

/// Whether a job of this kind writes files of a table, and a drop must therefore stop it.
fn writes_files(kind: JobKind) -> bool {
    match kind {
        JobKind::Load
        | JobKind::Revert
        | JobKind::Optimize
        | JobKind::Run
        | JobKind::Backfill
        | JobKind::Unspecified => true,
        JobKind::Purge | JobKind::Drop | JobKind::Vacuum | JobKind::Verify => false,
    }
}
