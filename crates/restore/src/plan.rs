//! Chooses the catalog, the bases and the log from which a restore fills the shards.

use std::sync::Arc;

use granary_backup::{Erasures, Inventory, ReplayPlan};
use granary_catalog::CatalogView;
use granary_offline_store::Warehouse;
use granary_proto::internal::Catalog;
use granary_types::{ClusterId, Error, ErrorKind, StreamId};

use crate::definitions::{restored_catalog, stop_later_sources};
use crate::{Mode, Request, Source, unfinished_jobs};

/// What the shards are filled from.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The source's newest catalog.
    pub(crate) catalog: Arc<CatalogView>,
    /// The catalog that the restored cluster begins with.
    pub(crate) restored_catalog: Catalog,
    pub(crate) inventory: Inventory,
    pub(crate) replay: Arc<ReplayPlan>,
    pub(crate) erasures: Arc<Erasures>,
    pub(crate) summary: Summary,
}

/// What an operator must know before a restore.
#[derive(Debug, Clone)]
pub struct Summary {
    /// The cluster whose backup is read.
    pub source: ClusterId,
    /// Writes that were acknowledged after this time may be missing, in milliseconds since the Unix epoch.
    pub complete_at_ms: u64,
    /// Whether all shards refused writes at that time.
    pub was_frozen: bool,
    /// How many shards are read.
    pub source_shards: usize,
    /// How many of these shards also have the later entries of a survivor.
    pub salvaged_shards: usize,
    /// The compressed size of the bases and logs that are read.
    pub bytes: u64,
    /// The number of feature groups and views.
    pub feature_groups: usize,
    /// The number of policies.
    pub policies: usize,
    /// Sentences about single groups.
    pub notes: Vec<String>,
}

impl Plan {
    /// `earlier` is the inventory of an earlier plan, whose bases need not be verified again.
    pub(crate) async fn new(
        request: &Request,
        target: &CatalogView,
        earlier: Option<Inventory>,
    ) -> Result<Self, Error> {
        let (source, at) = (Source::find(source_warehouse(request), &request.backup).await?, request.mode.at());
        check_source(request, target, &source)?;
        let catalog = if request.mode.is_partial() { Arc::new(target.clone()) } else { source.catalog()? };
        let mut inventory = match (earlier, at) {
            (Some(earlier), _) if earlier.archive.cluster != source.inventory.archive.cluster => {
                return Err(Error::new(
                    ErrorKind::InUse,
                    "another restore has ended meanwhile: look at the plan again",
                ));
            }
            (Some(mut earlier), _) => earlier.refresh().await.map(|()| earlier)?,
            (None, Some(at)) => source.inventory_at(at).await?,
            (None, None) => source.inventory.clone(),
        };
        let is_selected = |stream: StreamId| match &request.mode {
            Mode::LostShards { shards, .. } => shards.contains(&stream.shard) || target.shard(stream.shard).is_none(),
            Mode::InPlace | Mode::Clone { .. } => true,
        };
        let replay = Arc::new(ReplayPlan::new(&mut inventory, at, &is_selected, &request.backup.temp_dir).await?);
        let erasures = Arc::new(source.repository.erasures(replay.erasures() + 1..=catalog.erasures().count).await?);
        let points = || replay.points.values();
        let was_frozen = at.is_none() && points().all(|point| point.is_read_only);
        let at_end = catalog_at_end(&inventory).await?.map(Box::new);
        let complete_at_ms =
            points().map(|point| point.complete_at_ms).chain(at.map(|at| at.0 / 1_000_000)).min().unwrap_or(0);
        let (mut restored_catalog, mut notes) = restored_catalog(request, &catalog, at_end.as_deref())?;
        notes.extend(stop_later_sources(&mut restored_catalog, complete_at_ms));
        let mut summary = Summary {
            source: inventory.archive.cluster,
            complete_at_ms,
            was_frozen,
            source_shards: points().len(),
            salvaged_shards: points().filter(|point| at.is_none() && point.digest.is_none()).count(),
            bytes: replay.bytes(),
            feature_groups: catalog.groups().len(),
            policies: catalog.policies().by_name.len(),
            notes,
        };
        let last_ms = points().map(|point| point.complete_at_ms).max().filter(|_| at.is_none());
        summary.notes.extend(unfinished_jobs::check(request, complete_at_ms, last_ms.unwrap_or(complete_at_ms)).await?);
        Ok(Self { catalog, restored_catalog, inventory, replay, erasures, summary })
    }
}

/// `None` after a salvage, whose entries may have freed the records of a group that this catalog still has.
async fn catalog_at_end(Inventory { archive, head, .. }: &Inventory) -> Result<Option<CatalogView>, Error> {
    if head.points().any(|(_, point)| point.digest.is_none()) {
        return Ok(None);
    }
    archive.catalog(head.catalog_version).await?.as_ref().map(CatalogView::from_wire).transpose()
}

pub(crate) fn source_warehouse(request: &Request) -> &Warehouse {
    if let Mode::Clone { source, .. } = &request.mode { source } else { &request.warehouse }
}

fn check_source(request: &Request, target: &CatalogView, source: &Source) -> Result<(), Error> {
    let own_location = if request.backup.url.is_empty() { request.warehouse.location() } else { &request.backup.url };
    let has_same_location = own_location.trim_end_matches('/') == source.location.trim_end_matches('/');
    let (location, is_shared) = (request.warehouse.location(), source.location != request.warehouse.location());
    let is_original =
        || source.catalog().map(|catalog| catalog.warehouse.as_ref().is_none_or(|it| it.location == location));
    let why = match request.mode {
        Mode::Clone { .. } if has_same_location => "a clone needs another backup.url than its source has",
        Mode::Clone { .. } => return Ok(()),
        Mode::InPlace if source.inventory.archive.cluster == target.cluster => {
            "this is the backup of the empty cluster itself: check --object-store"
        }
        _ if !source.is_enabled => "the backup was disabled, and the tables have gone on: only a clone can restore it",
        Mode::InPlace if !has_same_location => "backup.url must be that of the old cluster during the restore",
        Mode::InPlace if is_shared && !is_original()? => {
            "this warehouse is a copy, and shares its backup with the original: only a clone can restore it"
        }
        Mode::InPlace | Mode::LostShards { .. } => return Ok(()),
    };
    Err(Error::invalid(format!("{why}: location={}", source.location)))
}
