//! Finds out what a restore would do, and refuses before anything has changed.

use std::time::Duration;

use futures::future::BoxFuture;
use granary_backup::ClusterClient;
use granary_catalog::CatalogView;
use granary_offline_store::Owner;
use granary_proto::internal::RestorePhase;
use granary_types::{Error, ErrorKind, with_causes};

use crate::plan::{Plan, Summary};
use crate::source::typed;
use crate::{Mode, Request, Source, kms_keys, tables, unfinished_jobs};

pub(crate) const CATALOG_TIMEOUT: Duration = Duration::from_secs(15);

/// A restore that can run.
#[derive(Debug)]
pub struct Restore {
    pub(crate) client: ClusterClient,
    pub(crate) request: Request,
    /// The owner of the request's warehouse when the plan was made.
    pub(crate) owner: Option<Owner>,
    /// `None` if an earlier attempt has filled the shards and proven them.
    pub(crate) plan: Option<Plan>,
    /// An earlier attempt at this clone may have copied records that the source has purged or dropped since.
    pub(crate) is_repeated_clone: bool,
}

impl Restore {
    /// Verifies all objects that the restore needs, and changes nothing. `None` if it has succeeded before.
    ///
    /// # Errors
    /// `InUse` if the cluster or a clone's warehouse has data; `NotFound` if the backup lacks the moment, with the last
    /// good time; `Conflict` if a clone would have a part of a job; `Corrupt`;
    /// `Unavailable` if the meta group or the object store does not respond, or if S3 refuses the KMS key of a table.
    pub fn plan(client: ClusterClient, request: Request) -> BoxFuture<'static, Result<Option<Self>, Error>> {
        Box::pin(async move {
            let catalog = client.current_catalog(CATALOG_TIMEOUT).await?;
            granary_backup::check_has_key(&request.backup.wrapping_keys, &catalog)?;
            let (owner, recovery) = (request.warehouse.read_owner().await.map_err(typed)?, catalog.recovery());
            let is_owner = owner.is_some_and(|owner| owner.cluster == catalog.cluster);
            let is_repeated = is_owner && recovery.attempt != 0 && recovery.is_partial == request.mode.is_partial();
            let plan = match (recovery.phase(), &request.mode) {
                (RestorePhase::Proven, _) if is_repeated && can_finish(&request, &catalog).await? => None,
                (RestorePhase::Done, Mode::LostShards { shards, .. }) if shards.is_empty() => return Ok(None),
                (RestorePhase::Done, Mode::InPlace | Mode::Clone { .. }) if is_repeated => return Ok(None),
                _ => {
                    check_target(&request, &catalog, owner)?;
                    unfinished_jobs::wait_for_ended(&request, client.runtime()).await?;
                    let plan = Plan::new(&request, &catalog, None).await?;
                    tables::check_left_out_names(&request.mode, &plan.catalog)?;
                    Box::pin(kms_keys::check(&request, &plan)).await?;
                    if !request.mode.is_clone() {
                        tables::check_before_fence(&request, &plan).await?;
                    }
                    Some(plan)
                }
            };
            let is_repeated_clone = request.mode.is_clone() && recovery.attempt != 0;
            Ok(Some(Self { client, request, owner, plan, is_repeated_clone }))
        })
    }

    /// Replays all shards without sending them anywhere, which shows whether hashes agree, the tables have all
    /// events, and the temporary space is enough.
    ///
    /// # Errors
    /// Those that [`Self::run`] would meet in a replay.
    pub async fn rehearse(&self) -> Result<(), Error> {
        let Some(plan) = &self.plan else { return Ok(()) };
        let (runtime, tables) = (self.client.runtime(), Box::pin(tables::intact_tables(&self.request, plan)).await?);
        for &stream in plan.replay.points.keys() {
            let replayed = plan.replay.replay(runtime, stream).await?;
            let read = runtime.blocking(move || {
                let control = replayed.store.pin_snapshot().map(|state| state.control());
                drop(replayed);
                control
            });
            let control = read.await.map_err(granary_backup::Error::from)?;
            let control = control.map_err(|error| Error::new(ErrorKind::Internal, with_causes(&error)))?;
            tables::check_trimmed_events(&tables, stream, &control).await?;
        }
        Ok(())
    }

    /// `None` if only the first backup of an earlier attempt is left to do.
    pub fn summary(&self) -> Option<&Summary> {
        self.plan.as_ref().map(|plan| &plan.summary)
    }
}

/// False for a clone, whose source may have changed. Also false if a restored shard was lost again before its first
/// backup, so that no restored shard has accepted a write.
async fn can_finish(request: &Request, catalog: &CatalogView) -> Result<bool, Error> {
    if request.mode.is_clone() {
        return Ok(false);
    }
    let Some(lost) = catalog.shards().iter().find(|it| catalog.is_restoring(it.id) && request.mode.has_lost(it.id))
    else {
        return Ok(true);
    };
    let head = Source::find(&request.warehouse, &request.backup).await?.inventory.head;
    Ok(head.points().any(|(stream, _)| stream == lost.stream))
}

fn check_target(request: &Request, catalog: &CatalogView, owner: Option<Owner>) -> Result<(), Error> {
    if !request.mode.is_partial() {
        catalog.check_restorable()?;
        if request.backup.wrapping_keys.is_configured() && !catalog.is_encrypted() {
            return Err(Error::invalid(
                "the restore has a key, but not all nodes encrypt: start empty nodes with a key",
            ));
        }
    }
    let why = match (&request.mode, owner.map(|owner| owner.cluster == catalog.cluster)) {
        (Mode::Clone { .. }, Some(false)) => "a clone needs a warehouse that no other cluster has used",
        (Mode::LostShards { .. }, None | Some(false)) => "this is not the warehouse of the cluster",
        _ => return Ok(()),
    };
    Err(Error::new(ErrorKind::InUse, format!("{why}: location={}", request.warehouse.location())))
}
