//! The steps of a restore, in the order of the crate's documentation.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use granary_backup::{Archiver, Coverage, Metrics};
use granary_catalog::CatalogView;
use granary_offline_store::{Claim, OWNER_CHECK_INTERVAL, Owner, Warehouse};
use granary_proto::internal::change_source::Change;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{
    AdvanceRestore, BackupErasures, BackupSettings, BeginRestore, ChangeSource, RestorePhase, StopSource,
};
use granary_types::{Error, ErrorKind, FeatureGroupId, WriteStamp};
use prost::Message;
use tokio::time::Instant;

use crate::plan::Plan;
use crate::request::Progress;
use crate::restore::CATALOG_TIMEOUT;
use crate::salvage::salvage_running_nodes;
use crate::shards::{NewShards, OldShards};
use crate::source::typed;
use crate::tables::Tables;
use crate::{Mode, Proof, Restore};

/// Each shard that is replayed takes about 50 MiB and its control state, and twice its size on disk.
const REPLAYS_IN_FLIGHT: usize = 4;
/// How long a fenced cluster that still runs may take to see the catalog of its successor, and to refuse reads.
const READ_FENCE_DELAY: Duration = Duration::from_secs(2);
const FIRST_BACKUP_PATIENCE: Duration = Duration::from_mins(2);

impl Restore {
    /// Restores, and reports each step to `progress`. Afterwards the catalog has the [`Proof`].
    ///
    /// # Errors
    /// `InUse` if another restore has won, `Corrupt` if the proof fails, `Unavailable`. The restore can be repeated.
    pub fn run(mut self, progress: Progress<'_>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let Some(plan) = self.plan.take() else {
                return self.finish(&self.client.catalog(), self.client.runtime().instant(), progress).await;
            };
            let (plan, target) = Box::pin(self.begin(plan, progress)).await?;
            let fenced_at = self.client.runtime().instant();
            let filled = Box::pin(self.fill(&plan, &target, progress)).await;
            self.check_is_last_attempt(target.recovery().attempt)?;
            let proof = serde_json::to_string(&filled?).expect("a proof is JSON");
            if self.is_repeated_clone {
                progress("removing the data of earlier attempts from the nodes");
                self.client.rewrite_shared_files().await?;
            }
            self.advance(&target, RestorePhase::Proven, proof).await?;
            progress("the restored shards serve reads");
            self.finish(&target, fenced_at, progress).await
        })
    }

    /// Steps 1 and 2, except for the tables. Returns the plan for the log as it is then, and the new catalog.
    async fn begin(&self, plan: Plan, progress: Progress<'_>) -> Result<(Plan, Arc<CatalogView>), Error> {
        match &self.request.mode {
            Mode::Clone { .. } => {
                self.delete_copies_of_dropped_tables(&plan).await?;
                self.begin_attempt(&plan).await.map(|target| (plan, target))
            }
            Mode::LostShards { shards, nodes } => {
                progress("salvaging what the surviving replicas have");
                salvage_running_nodes(&self.client, &plan, shards, nodes).await?;
                let target = self.begin_attempt(&plan).await?;
                // A lost node may have come back for a moment.
                salvage_running_nodes(&self.client, &plan, shards, nodes).await?;
                Ok((Plan::new(&self.request, &target, Some(plan.inventory)).await?, target))
            }
            Mode::InPlace => {
                // The policies come first: as the owner, the cluster could serve the warehouse's files.
                let mut target = self.begin_attempt(&plan).await?;
                progress("fencing the old cluster");
                let archive = &plan.inventory.archive;
                let generation = 1 + self.owner.map_or(0, |owner| owner.generation).max(archive.generation);
                let own = self.owner.filter(|owner| owner.cluster == target.cluster);
                let taken = self
                    .request
                    .warehouse
                    .take_over(own.unwrap_or(Owner { generation, cluster: target.cluster }))
                    .await;
                taken.map_err(typed)?;
                archive.close(self.client.runtime(), plan.inventory.head.clone()).await?;
                let closed = Plan::new(&self.request, &target, Some(plan.inventory)).await?;
                if closed.catalog.version != plan.catalog.version {
                    target = self.begin_attempt(&closed).await?;
                }
                Ok((closed, target))
            }
        }
    }

    /// An earlier attempt may have copied a table that the source has dropped since, and that no catalog will name.
    async fn delete_copies_of_dropped_tables(&self, plan: &Plan) -> Result<(), Error> {
        let earlier = self.client.current_catalog(CATALOG_TIMEOUT).await?;
        earlier.check_restorable()?;
        // The catalog of an attempt in place names original tables, and no copies.
        if !earlier.recovery().ancestors.is_empty() {
            return Ok(());
        }
        let groups: Vec<_> = earlier.groups_with_deleted().cloned().collect();
        for group in &groups {
            if group.offline.is_some() && plan.catalog.is_dropped(group.id) {
                self.own_warehouse().await?.drop_table(group, &groups).await.map_err(typed)?;
            }
        }
        Ok(())
    }

    async fn begin_attempt(&self, plan: &Plan) -> Result<Arc<CatalogView>, Error> {
        let attempt = (self.client.runtime().random_id() as u64).max(1);
        let mut begin = BeginRestore { attempt, ..BeginRestore::default() };
        if let Mode::LostShards { shards, nodes } = &self.request.mode {
            begin.lost_shards = shards.iter().map(|shard| shard.0).collect();
            begin.lost_shards.extend(&plan.catalog.recovery().restoring_shards);
            begin.phase = plan.catalog.recovery().phase;
            begin.lost_nodes = nodes.iter().map(|node| node.0).collect();
            self.stop_sources(plan).await?;
        } else {
            begin.source = Some(plan.restored_catalog.clone());
            begin.shards = self.request.shard_count.unwrap_or(self.client.catalog().shards().len() as u32);
        }
        self.client.propose(Command::BeginRestore(Box::new(begin))).await?;
        self.check_is_last_attempt(attempt)
    }

    /// Stops the sources that the plan stops, in a cluster that keeps its catalog.
    async fn stop_sources(&self, plan: &Plan) -> Result<(), Error> {
        for source in &plan.restored_catalog.sources {
            if plan.catalog.source(&source.name).is_ok_and(|it| it.stop_reason != source.stop_reason) {
                let stop = Change::Stop(StopSource {
                    revision: source.revision,
                    reason: source.stop_reason.clone(),
                    ..StopSource::default()
                });
                self.client
                    .propose(Command::ChangeSource(ChangeSource { source: source.id, change: Some(stop) }))
                    .await?;
            }
        }
        Ok(())
    }

    fn check_is_last_attempt(&self, attempt: u64) -> Result<Arc<CatalogView>, Error> {
        let catalog = Some(self.client.catalog()).filter(|catalog| catalog.recovery().attempt == attempt);
        catalog.ok_or_else(|| Error::new(ErrorKind::InUse, "a later restore has taken over"))
    }

    /// Steps 3 to 5.
    async fn fill(&self, plan: &Plan, target: &Arc<CatalogView>, progress: Progress<'_>) -> Result<Proof, Error> {
        let warehouse = self.own_warehouse().await?;
        let mut tables = Tables::open(&self.request, plan, &warehouse, &self.client, target, progress).await?;
        let (new, mut old) = (
            NewShards::new(&self.client, target, &plan.erasures, &self.request.mode),
            OldShards::new(plan.replay.points.len()),
        );
        let copies: Vec<_> = plan.replay.points.keys().map(|stream| new.copy(&plan.replay, *stream)).collect();
        let (total, mut copies) = (copies.len(), stream::iter(copies).buffer_unordered(REPLAYS_IN_FLIGHT));
        for done in 1..=total {
            let copied = copies.try_next().await?.expect("each old shard is copied");
            tables.complete(&copied).await?;
            old.add(copied);
            progress(&format!("replayed {done} of {total} shards: cells={}", old.cells()));
        }
        let last_stamp = old.last_stamp().max(plan.summary.complete_at_ms * 1_000_000);
        let moment = self.request.mode.at().unwrap_or(WriteStamp(last_stamp));
        let (witnesses, tables) = tables.finish(moment).await?;
        let recorded = target.warehouse.clone().unwrap_or_default();
        let token = 1 + recorded.token.max(warehouse.token().await.map_err(typed)?);
        warehouse.put_token(token).await.map_err(typed)?;
        self.check_is_last_attempt(target.recovery().attempt)?;
        self.client.propose(Command::SetWarehouse(recorded.raised_to(token, &witnesses))).await?;
        self.own_warehouse().await?;
        let proof = new.prove_and_open(&old, last_stamp.max(plan.erasures.last_stamp())).await?;
        Ok(Proof { complete_at_ms: plan.summary.complete_at_ms, tables, ..proof })
    }

    /// Step 6. A write that was acknowledged before the first backup would be in no backup, and one that was acknowledged
    /// while the old cluster serves would make its reads stale.
    async fn finish(&self, target: &CatalogView, fenced_at: Instant, progress: Progress<'_>) -> Result<(), Error> {
        if self.request.stays_read_only {
            return Ok(());
        }
        let (warehouse, client) = (self.own_warehouse().await?, &self.client);
        if !self.request.mode.is_partial() && self.request.backup.is_enabled {
            let mut settings = granary_compactor::backup_settings(&self.request.backup, &warehouse);
            if let Some(old) =
                target.backup().filter(|old| settings.kms_key_id.is_empty() && !old.kms_key_id.is_empty())
            {
                (settings.kms_key_id, settings.lacks_kms_key) = (old.kms_key_id.clone(), false);
            }
            granary_compactor::check_kms_keys(&settings, target)?;
            client.propose(Command::SetBackup(settings)).await?;
        }
        if let Some(backup) = client.catalog().backup().filter(|backup| backup.is_enabled) {
            progress("taking the first backup of the restored shards");
            self.take_first_backup(&warehouse, backup).await?;
        }
        let catalog = client.catalog();
        warehouse.store_catalog(catalog.version, catalog.to_wire().encode_to_vec()).await.map_err(typed)?;
        if matches!(self.request.mode, Mode::InPlace) {
            progress("letting the old cluster stop its reads, if it still runs");
            let unnoticed = (fenced_at + OWNER_CHECK_INTERVAL).saturating_duration_since(client.runtime().instant());
            client.runtime().sleep(unnoticed + READ_FENCE_DELAY).await;
        }
        // A restore that takes the warehouse after this check finds that catalog, and so the new backup.
        self.own_warehouse().await?;
        let restored = target
            .shards()
            .iter()
            .filter(|shard| target.is_restoring(shard.id) && !self.request.mode.has_lost(shard.id));
        client.set_read_only(restored.map(|shard| shard.stream).collect(), false).await?;
        self.advance(target, RestorePhase::Done, String::new()).await
    }

    async fn take_first_backup(&self, warehouse: &Warehouse, backup: &BackupSettings) -> Result<(), Error> {
        let (client, settings) = (&self.client, self.request.backup.clone());
        let repository = granary_compactor::backup_repository(warehouse, &backup.url, &backup.kms_key_id, &settings)?;
        let generation = warehouse.owner().map_err(typed)?.map_or(0, |owner| owner.generation);
        let metrics =
            Metrics::register(&prometheus::Registry::new(), client.runtime(), true).expect("the registry is empty");
        let archiver =
            Archiver::new(client.clone(), repository.clone(), generation, settings, metrics, Coverage::default());
        archiver.check_repository().await?;
        if self.is_repeated_clone {
            // The compactor then deletes what earlier attempts have backed up.
            let count = repository.add_erasures(0, FeatureGroupId(0), &[]).await?;
            client.propose(Command::RecordErasures(BackupErasures { count, discard_before: count })).await?;
        }
        archiver.take_first_backup(FIRST_BACKUP_PATIENCE).await
    }

    async fn advance(&self, target: &CatalogView, phase: RestorePhase, proof: String) -> Result<(), Error> {
        let advance = AdvanceRestore { attempt: target.recovery().attempt, phase: phase.into(), proof };
        self.client.propose(Command::AdvanceRestore(advance)).await
    }

    /// Fails if another cluster owns the warehouse now.
    async fn own_warehouse(&self) -> Result<Warehouse, Error> {
        let claim = if self.request.mode.is_clone() { Claim::IfUnused } else { Claim::Never };
        let warehouse =
            self.request.warehouse.for_cluster(self.client.catalog().cluster, claim).await.map_err(typed)?;
        warehouse.owner().map_err(|error| Error::new(ErrorKind::InUse, format!("another restore has won: {error}")))?;
        Ok(warehouse)
    }
}
