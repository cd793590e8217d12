//! `DropFeatureGroup`: erases all that is left of deleted feature groups (`docs/internals/adr/0035-deleted-groups.md`).
//!
//! A group leaves the catalog last. So a drop that was interrupted is repeated from the beginning, and a purge never takes a
//! group for gone while something is left of it.

use std::sync::Arc;

use granary_auth::{Action, Caller, Resource};
use granary_proto::internal::job_input::Request;
use granary_proto::internal::{ErasurePoint, RemoveTracesRequest};
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{DropFeatureGroupRequest, DropFeatureGroupResponse};
use granary_statistics::StatisticsStore;
use granary_types::{ApiError, ErrorKind, FeatureGroup};
use serde_json::json;

use crate::Context;
use crate::Error;
use crate::backup::{FormerBackups, Kept, authorize_discard};
use crate::error::unfinished;
use crate::job::RunningJob;
use crate::operation::{Operation, work};
use granary_query::describe_deleted;

impl Context {
    pub(crate) async fn drop_groups(
        self: Arc<Self>,
        caller: &Caller,
        request: DropFeatureGroupRequest,
    ) -> Result<Operation, Error> {
        authorize_discard(caller, request.backups)?;
        self.find_restored_groups(caller, Action::DropFeatureGroup, &request.feature_group).await?;
        let DropFeatureGroupRequest { feature_group: name, id, .. } = &request;
        let mut groups = self.catalog.borrow().deleted_groups_named(name);
        groups.retain(|group| *id == 0 || group.id.0 == *id);
        if groups.is_empty() {
            caller.authorize(Action::DropFeatureGroup, Resource::group_named(name))?;
            let with_id = if *id == 0 { String::new() } else { format!(" with the id {id}") };
            let message =
                format!("there is no deleted feature group {name:?}{with_id}; only a deleted group can be dropped");
            return Err(ApiError::new(ErrorKind::NotFound, message).into());
        }
        for group in &groups {
            caller
                .authorize_operation(granary_auth::Operation::of(Action::DropFeatureGroup), Resource::Group(group))?;
        }
        Ok(self.drop_operation(request, groups))
    }

    /// Drops those of the groups with these ids that an earlier attempt has left, which may be none.
    pub(crate) fn resume_drop(self: Arc<Self>, request: DropFeatureGroupRequest, ids: &[u32]) -> Operation {
        let mut groups = self.catalog.borrow().deleted_groups_named(&request.feature_group);
        groups.retain(|group| ids.contains(&group.id.0));
        self.drop_operation(request, groups)
    }

    fn drop_operation(self: Arc<Self>, request: DropFeatureGroupRequest, groups: Vec<Arc<FeatureGroup>>) -> Operation {
        let backups = request.backups;
        let work = work(move |job| async move {
            job.begin_change().await?;
            let former = self.former_backups().await;
            let deleted_files =
                self.drop_all(&job, &former, backups).await.map_err(|error| unfinished("drop", error))?;
            let dropped = job.groups.iter().map(|group| describe_deleted(&self.warehouse, group)).collect();
            let Kept { until_ms: in_backup_until_ms, mut not_reached } = self.kept_in_backup(&former, backups);
            not_reached.extend(self.logs_of_dropped(&job)?);
            Ok(Outcome::Drop(DropFeatureGroupResponse { dropped, deleted_files, in_backup_until_ms, not_reached }))
        });
        Operation {
            request: Request::Drop(request),
            groups,
            action: Action::DropFeatureGroup,
            details: if backups { json!({ "backups": true }) } else { json!({}) },
            work,
        }
    }

    /// A line for each serving log and each group of rejected messages that keeps values of the dropped groups.
    fn logs_of_dropped(&self, job: &RunningJob) -> Result<Vec<String>, Error> {
        let (catalog, mut lines) = (Arc::clone(&self.catalog.borrow()), Vec::new());
        for log in catalog.groups_with_deleted().filter(|group| group.is_generated()) {
            let noun = if log.serving_log.is_some() { "serving log" } else { "group of rejected messages" };
            if log.inputs().iter().any(|input| job.groups.iter().any(|group| group.id == input.group)) {
                lines.push(match job.caller.may(Action::DescribeFeatureGroup, Resource::Group(log))? {
                    true => format!("the {noun} {:?}, which must be deleted and dropped too", log.name),
                    false => format!("a {noun} that the caller may not describe"),
                });
            }
        }
        Ok(lines)
    }

    /// Returns the number of deleted files.
    async fn drop_all(&self, job: &RunningJob, former: &FormerBackups, backups: bool) -> Result<u64, Error> {
        let (router, groups) = (self.router.for_caller(job.caller.clone()), &job.groups);
        if groups.is_empty() {
            return Ok(0);
        }
        job.stop_writers_of_files(&self.runtime).await?;
        job.step("delete the tables");
        for group in groups {
            router.record_drop(group, false).await?;
        }
        self.record_drops_in_backup(former).await?;
        // The compactor now skips the events of the groups. After this, it has ended a flush that had some.
        for group in groups {
            self.query.wait_until_trimmed(group.id).await?;
        }
        let mut deleted_files = self.delete_files(groups).await?;
        self.remove_unfinished_puts(job).await?;
        let catalog = Arc::clone(&self.catalog.borrow());
        catalog.check_no_restore()?;
        let erasures =
            catalog.shards().iter().map(|shard| ErasurePoint { shard: shard.id.0, ..ErasurePoint::default() });
        let deleted_groups = groups.iter().chain(&self.views_of(groups).1).map(|group| group.id.0).collect();
        self.remove_traces(
            job,
            &catalog,
            RemoveTracesRequest { erasures: erasures.collect(), deleted_groups, purged_groups: Vec::new() },
        )
        .await?;
        if backups {
            self.discard_backups(job, former).await?;
        }
        // A process with an older catalog may have written some meanwhile.
        deleted_files += self.delete_files(groups).await?;
        for group in groups {
            job.store.erase_records(group, None).await?;
            self.remember_dropped(group).await?;
            router.record_drop(group, true).await?;
        }
        Ok(deleted_files)
    }

    async fn delete_files(&self, groups: &[Arc<FeatureGroup>]) -> Result<u64, Error> {
        let (all, mut deleted): (Vec<_>, _) = (self.catalog.borrow().groups_with_deleted().cloned().collect(), 0);
        for group in groups {
            StatisticsStore::new(&self.warehouse, group)?.delete_all().await?;
            self.forget_purged_records(group).await?;
            self.query.lose_sets_of(group).await?;
            self.query.erase_queries_that_read(group).await?;
            if group.offline.is_some() {
                deleted += self.warehouse.drop_table(group, &all).await?;
                self.documents.forget_deleted_objects(&self.warehouse.group_directory(group)?, None).await?;
            }
        }
        Ok(deleted)
    }
}
