//! `DropFeatureGroup`: erases all that is left of deleted feature groups (`docs/adr/0035-deleted-groups.md`).
//!
//! A group leaves the catalog last. So a call that fails is repeated from the beginning, and a purge never takes a
//! group for gone while something is left of it.

use std::sync::Arc;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_proto::internal::{ErasurePoint, RemoveTracesRequest};
use granary_proto::v1::{DropFeatureGroupRequest, DropFeatureGroupResponse};
use granary_statistics::StatisticsStore;
use granary_types::{Error as Refusal, ErrorKind, FeatureGroup};
use serde_json::json;

use crate::Context;
use crate::Error;
use crate::purge::{audited, unfinished};
use granary_query::describe_deleted;

impl Context {
    pub(crate) fn drop_groups(
        self: Arc<Self>,
        caller: Caller,
        request: DropFeatureGroupRequest,
    ) -> BoxFuture<'static, Result<DropFeatureGroupResponse, Error>> {
        Box::pin(async move {
            self.query.sync_catalog().await?;
            let DropFeatureGroupRequest { feature_group: name, id } = request;
            let mut groups = self.catalog.borrow().deleted_groups_named(&name);
            groups.retain(|group| id == 0 || group.id.0 == id);
            if groups.is_empty() {
                caller.authorize(Action::DropFeatureGroup, Resource::group_named(&name))?;
                let with_id = if id == 0 { String::new() } else { format!(" with the id {id}") };
                let message =
                    format!("there is no deleted feature group {name:?}{with_id}; only a deleted group can be dropped");
                return Err(Refusal::new(ErrorKind::NotFound, message).into());
            }
            let dropped = async { self.drop_all(&caller, &groups).await.map_err(|error| unfinished("drop", error)) };
            let deleted_files = audited(&caller, Action::DropFeatureGroup, &groups, json!({}), dropped).await?;
            let dropped = groups.iter().map(|group| describe_deleted(&self.warehouse, group)).collect();
            Ok(DropFeatureGroupResponse { dropped, deleted_files })
        })
    }

    /// Returns the number of deleted files.
    async fn drop_all(&self, caller: &Caller, groups: &[Arc<FeatureGroup>]) -> Result<u64, Error> {
        let router = self.router.for_caller(caller.clone());
        for group in groups {
            router.record_drop(group, false).await?;
        }
        // The compactor now skips the events of the groups. After this, it has ended a flush that had some.
        self.query.wait_until_flushed().await?;
        let mut deleted_files = self.delete_files(groups).await?;
        let catalog = Arc::clone(&self.catalog.borrow());
        let erasures =
            catalog.shards().iter().map(|shard| ErasurePoint { shard: shard.id.0, ..ErasurePoint::default() });
        let deleted_groups = groups.iter().map(|group| group.id.0).collect();
        self.remove_traces(
            &catalog,
            RemoveTracesRequest { erasures: erasures.collect(), deleted_groups, purged_groups: Vec::new() },
        )
        .await?;
        // A process with an older catalog may have written some meanwhile.
        deleted_files += self.delete_files(groups).await?;
        for group in groups {
            router.record_drop(group, true).await?;
        }
        Ok(deleted_files)
    }

    async fn delete_files(&self, groups: &[Arc<FeatureGroup>]) -> Result<u64, Error> {
        let (all, mut deleted): (Vec<_>, _) = (self.catalog.borrow().groups_with_deleted().cloned().collect(), 0);
        for group in groups {
            StatisticsStore::new(&self.warehouse, group)?.delete_all().await?;
            self.query.delete_labels_of_lost_sets(group).await?;
            self.query.erase_queries_that_read(group).await?;
            if group.offline.is_some() {
                deleted += self.warehouse.drop_table(group, &all).await?;
                self.documents.forget_deleted_objects(&self.warehouse.group_directory(group)?, None).await?;
            }
        }
        Ok(deleted)
    }
}
