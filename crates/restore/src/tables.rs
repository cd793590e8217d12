//! Brings the tables to the same moment as the restored shards.
//!
//! The events that an old shard had not trimmed are committed under the old stream, whose offsets keep each event once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use granary_backup::{ClusterClient, Manifest, time_text};
use granary_catalog::{CatalogView, WarehouseEntry};
use granary_offline_store::{
    CommitOutcome, OfflineRow, OfflineTable, OffsetMove, RecordedWitnesses, Warehouse, WrittenFile, lost_events,
};
use granary_proto::internal::ShardControlState;
use granary_types::{
    Error, ErrorKind, EventTime, FeatureGroup, FeatureGroupId, FeatureGroupStatus, StreamId, TableWitness, WriteStamp,
    with_causes,
};
use object_store::path::Path;

use crate::plan::{Plan, source_warehouse};
use crate::proof::TableProof;
use crate::request::Progress;
use crate::shards::CopiedShard;
use crate::source::typed;
use crate::{CopiedTables, Mode, Request};

/// The tables of the restored cluster.
pub(crate) struct Tables<'a> {
    request: &'a Request,
    warehouse: &'a Warehouse,
    catalog: &'a CatalogView,
    complete_at_ms: u64,
    open: BTreeMap<FeatureGroupId, OfflineTable>,
    /// The open tables that may have been deleted, with the events that wait for them. Such a table gets no rows before
    /// its missing history is noted, so the attempt after a killed attempt still finds the table empty.
    found_empty: BTreeMap<FeatureGroupId, Vec<Flush>>,
    last_sequences: BTreeMap<StreamId, u64>,
    newest_events: BTreeMap<FeatureGroupId, Option<EventTime>>,
    proof: TableProof,
}

/// Events of an old stream that are written, but not committed.
struct Flush {
    files: Vec<WrittenFile>,
    offset: OffsetMove,
    events: usize,
}

impl<'a> Tables<'a> {
    /// Takes the tables from the old cluster, or copies them for a clone.
    pub(crate) async fn open(
        request: &'a Request,
        plan: &Plan,
        warehouse: &'a Warehouse,
        client: &ClusterClient,
        catalog: &'a CatalogView,
        progress: Progress<'_>,
    ) -> Result<Self, Error> {
        let (complete_at_ms, open, last_sequences) = (plan.summary.complete_at_ms, BTreeMap::new(), BTreeMap::new());
        let mut tables = Self {
            request,
            warehouse,
            catalog,
            complete_at_ms,
            open,
            found_empty: BTreeMap::new(),
            last_sequences,
            newest_events: BTreeMap::new(),
            proof: TableProof::default(),
        };
        warehouse.require_witnesses(Box::new(Witnesses(catalog.warehouse.clone().unwrap_or_default())));
        let (kept, left_out): (Vec<_>, Vec<_>) =
            groups_with_tables(catalog).into_iter().partition(|group| request.mode.keeps_table(&group.name));
        for group in left_out {
            check_not_copied(warehouse, group).await?;
            tables.proof.left_out.insert(group.reference());
        }
        if let Mode::Clone { source, tables: copied, .. } = &request.mode {
            warehouse.copy_restrictions(source).await.map_err(typed)?;
            if let CopiedTables::AllExcept(names) = copied {
                granary_jobs::copy_running_jobs(source, warehouse, complete_at_ms, names).await?;
            }
        }
        for group in kept {
            // A later attempt may be copying the same tables.
            if client.catalog().recovery().attempt != catalog.recovery().attempt {
                return Err(Error::new(ErrorKind::InUse, "a later restore has taken over"));
            }
            let mut may_be_deleted = request.accepts_table_loss && group.schedule.is_none();
            if let (Mode::Clone { source, .. }, Some(original)) = (&request.mode, plan.catalog.group_by_id(group.id)) {
                progress(&format!("copying the table of {}", group.reference()));
                warehouse.copy_table(source, original, group, request.accepts_table_loss).await.map_err(typed)?;
                may_be_deleted = may_be_deleted && !source.has_objects(original).await.map_err(typed)?;
            }
            tables.take_over(group, may_be_deleted).await?;
        }
        Ok(tables)
    }

    async fn take_over(&mut self, group: &FeatureGroup, may_be_deleted: bool) -> Result<(), Error> {
        let Some(mut table) = self.warehouse.take_over_table(group).await.map_err(typed)? else { return Ok(()) };
        match self.warehouse.check_witness(group, Some(&table)).await {
            Err(error) if error.is_loss_of_commits() => accept_loss(self.request, self.warehouse, group).await?,
            checked => checked.map_err(typed)?,
        }
        if may_be_deleted && table.data_files().map_err(typed)?.is_empty() {
            self.found_empty.insert(group.id, Vec::new());
            // Perhaps only the surviving shards know of the loss, and the cluster reads the table meanwhile.
            if self.request.mode.is_partial() && self.warehouse.settings().kms_exempt_groups.contains(&group.name) {
                accept_loss(self.request, self.warehouse, group).await?;
                let now_us = self.warehouse.runtime().now_micros();
                note_missing_history(&mut table, None, now_us).await?;
            }
        }
        let is_checked_before_fence = !self.request.mode.is_clone() && !self.request.accepts_table_loss;
        if !is_checked_before_fence {
            let damaged = damaged_files(self.request, &mut table).await?;
            table.accept_lost_files(&damaged).await.map_err(typed)?;
        }
        self.open.insert(group.id, table);
        Ok(())
    }

    /// Commits the rest of an old shard's change log. Each table then has that stream's events exactly to its end.
    pub(crate) async fn complete(&mut self, copied: &CopiedShard) -> Result<(), Error> {
        let (stream, control) = (copied.stream, &copied.control);
        for (group, time) in &copied.newest_events {
            let newest = self.newest_events.entry(*group).or_default();
            *newest = (*time).max(*newest);
        }
        self.last_sequences.insert(stream, control.next_sequence - 1);
        for trimmed in &control.trimmed_groups {
            let Some(table) = self.open.get_mut(&FeatureGroupId(trimmed.feature_group)) else { continue };
            let lost = lost_events(Some(table), &[(stream, trimmed.sequence)]).await.map_err(typed)?;
            if !lost.is_empty() {
                accept_loss(self.request, self.warehouse, table.group()).await?;
                table.accept_data_loss(&lost).await.map_err(typed)?;
            }
        }
        for (id, rows) in untrimmed_rows(stream, control, self.catalog)? {
            let group = self.catalog.group_by_id(id).expect("the rows are of known groups");
            // A group may have been deleted before its first flush.
            let is_new = control.trimmed_groups.iter().all(|trimmed| trimmed.feature_group != id.0);
            if is_new && !self.open.contains_key(&id) && self.request.mode.keeps_table(&group.name) {
                self.open.insert(id, self.warehouse.table(group).await.map_err(typed)?);
            }
            let Some(table) = self.open.get_mut(&id) else { continue };
            let Some(flush) = write_new_events(table, group, stream, rows).await? else { continue };
            self.proof.committed_events += flush.events;
            match self.found_empty.get_mut(&id) {
                Some(waiting) => waiting.push(flush),
                None => commit(table, &flush).await?,
            }
        }
        Ok(())
    }

    /// Notes the missing history of the tables that have lost all their rows, and commits the events that have waited.
    async fn fill_empty_tables(&mut self, moment: WriteStamp) -> Result<(), Error> {
        // Surviving shards have gone on after the moment.
        let until_us =
            if self.request.mode.is_partial() { self.warehouse.runtime().now_micros() } else { moment.micros() };
        for (id, waiting) in std::mem::take(&mut self.found_empty) {
            let table = self.open.get_mut(&id).expect("the table was taken over");
            table.refresh().await.map_err(typed)?;
            if table.loss_accepted_at_ms().map_err(typed)?.is_some() {
                note_missing_history(table, self.newest_events.get(&id).copied().flatten(), until_us).await?;
            }
            for flush in waiting {
                commit(table, &flush).await?;
            }
        }
        Ok(())
    }

    /// Removes from a clone's tables what is later than its shards, and checks that no table is ahead of the shards.
    /// Returns the witnesses for the catalog.
    pub(crate) async fn finish(
        mut self,
        moment: WriteStamp,
    ) -> Result<(BTreeMap<FeatureGroupId, TableWitness>, TableProof), Error> {
        self.fill_empty_tables(moment).await?;
        let (streams, mut witnesses) = (Vec::from_iter(self.last_sequences.keys().copied()), BTreeMap::new());
        let lacks_history = |it: &&Arc<FeatureGroup>| {
            !self.request.mode.keeps_table(&it.name)
                && it.schedule.is_none()
                && it.status == FeatureGroupStatus::Created
        };
        for group in groups_with_tables(self.catalog).into_iter().filter(lacks_history).collect::<Vec<_>>() {
            let mut table = self.warehouse.table(group).await.map_err(typed)?;
            let newest_event = self.newest_events.get(&group.id).copied().flatten();
            note_missing_history(&mut table, newest_event, moment.micros()).await?;
            witnesses.insert(group.id, table.witness_restore().await.map_err(typed)?);
        }
        for (id, table) in &mut self.open {
            if self.request.mode.is_clone() {
                table.rewind(&self.last_sequences, moment).await.map_err(typed)?;
            }
            let offsets = table.offsets(&streams).await.map_err(typed)?;
            if self.last_sequences.iter().any(|(stream, last)| offsets[stream] > *last) {
                return Err(ahead(table.group(), self.complete_at_ms));
            }
            witnesses.insert(*id, table.witness_restore().await.map_err(typed)?);
            if table.loss_accepted_at_ms().map_err(typed)?.is_some() {
                self.proof.incomplete.insert(table.group().reference());
            } else {
                self.proof.complete += 1;
            }
        }
        Ok((witnesses, self.proof))
    }
}

/// An event of a group that the catalog lacks is left out, as its cell is.
fn untrimmed_rows(
    stream: StreamId,
    control: &ShardControlState,
    catalog: &CatalogView,
) -> Result<BTreeMap<FeatureGroupId, Vec<OfflineRow>>, Error> {
    let decoded = granary_compactor::decode_known(stream, &control.segments, catalog);
    decoded.map_err(|error| Error::new(ErrorKind::Corrupt, with_causes(&error)))
}

/// Otherwise window views would serve 0, and training sets would have nulls for the values that are served.
async fn note_missing_history(
    table: &mut OfflineTable,
    newest_event: Option<EventTime>,
    until_us: i64,
) -> Result<(), Error> {
    let last_event_us = newest_event.map_or(i64::MIN, EventTime::micros).max(until_us);
    table.refresh().await.map_err(typed)?;
    table.note_missing_history(last_event_us, until_us).await.map_err(typed)
}

/// `None` if the table has all these rows.
async fn write_new_events(
    table: &mut OfflineTable,
    group: &Arc<FeatureGroup>,
    stream: StreamId,
    mut rows: Vec<OfflineRow>,
) -> Result<Option<Flush>, Error> {
    table.evolve_schema(group).await.map_err(typed)?;
    let expected = table.offsets(&[stream]).await.map_err(typed)?[&stream];
    rows.retain(|row| row.sequence > expected);
    let (events, Some(new)) = (rows.len(), rows.last().map(|row| row.sequence)) else { return Ok(None) };
    let files = table.write_files(rows).await.map_err(typed)?;
    Ok(Some(Flush { files, offset: OffsetMove { stream, expected, new }, events }))
}

async fn commit(table: &mut OfflineTable, flush: &Flush) -> Result<(), Error> {
    let OffsetMove { stream, new, .. } = flush.offset;
    let outcome = table.append(&flush.files, std::slice::from_ref(&flush.offset)).await.map_err(typed)?;
    table.refresh().await.map_err(typed)?;
    if outcome == CommitOutcome::Conflict || table.durable_offsets(&[stream]).await.map_err(typed)?[&stream] < new {
        let message = format!("another process has written to the table of {}: repeat the restore", table.group().name);
        return Err(Error::new(ErrorKind::Unavailable, message));
    }
    Ok(())
}

async fn accept_loss(request: &Request, warehouse: &Warehouse, group: &FeatureGroup) -> Result<(), Error> {
    if request.accepts_table_loss {
        return warehouse.accept_lost_changes(group).await.map_err(typed);
    }
    Err(lost_history(group, ""))
}

/// Empty unless the request accepts their loss.
async fn damaged_files(request: &Request, table: &mut OfflineTable) -> Result<BTreeSet<Path>, Error> {
    let damaged = table.damaged_files().await.map_err(typed)?;
    match damaged.first() {
        Some(path) if !request.accepts_table_loss => Err(lost_history(table.group(), &format!(": path={path}"))),
        _ => Ok(damaged),
    }
}

fn lost_history(group: &FeatureGroup, details: &str) -> Error {
    let deleted = if group.status == FeatureGroupStatus::Created { "" } else { "the deleted group " };
    let advice = "bring its files back, or repeat the restore with --accept-table-loss";
    Error::new(ErrorKind::Corrupt, format!("the table of {deleted}{} has lost history: {advice}{details}", group.name))
}

/// The source's tables that the restore needs with their whole history; `None` for a group without a table yet. Refuses a
/// table that has lost a file, or a commit that is more than a flush.
pub(crate) async fn intact_tables<'a>(
    request: &Request,
    plan: &'a Plan,
) -> Result<Vec<(&'a FeatureGroup, Option<OfflineTable>)>, Error> {
    let (recorded, mut tables) = (plan.catalog.warehouse.clone().unwrap_or_default(), Vec::new());
    if request.accepts_table_loss {
        return Ok(tables);
    }
    let source = source_warehouse(request);
    for group in groups_with_tables(&plan.catalog) {
        if !request.mode.keeps_table(&group.name) {
            continue;
        }
        // A deleted group may do without its table.
        if group.status != FeatureGroupStatus::Created && !source.has_objects(group).await.map_err(typed)? {
            continue;
        }
        let mut table = match source.read_intact_table(group, recorded.witness(group.id)).await {
            Err(granary_offline_store::Error::ForeignCommit { version, .. }) => {
                return Err(lost_history(group, &format!(", which takes back version {version} of another program")));
            }
            Err(error) if error.is_loss_of_commits() => return Err(lost_history(group, "")),
            read => read.map_err(typed)?,
        };
        if let Some(table) = &mut table {
            damaged_files(request, table).await?;
        }
        tables.push((&**group, table));
    }
    Ok(tables)
}

/// Refuses a table of [`intact_tables`] that lacks events which a replayed shard has trimmed.
pub(crate) async fn check_trimmed_events(
    tables: &[(&FeatureGroup, Option<OfflineTable>)],
    stream: StreamId,
    control: &ShardControlState,
) -> Result<(), Error> {
    for (group, table) in tables {
        let trimmed = control.trimmed_groups.iter().find(|trimmed| trimmed.feature_group == group.id.0);
        let trimmed = trimmed.map(|trimmed| (stream, trimmed.sequence));
        if !lost_events(table.as_ref(), trimmed.as_slice()).await.map_err(typed)?.is_empty() {
            return Err(lost_history(group, ""));
        }
    }
    Ok(())
}

/// Refuses a backup whose newest objects are gone (BK-1), and what [`intact_tables`] refuses.
pub(crate) async fn check_before_fence(request: &Request, plan: &Plan) -> Result<(), Error> {
    intact_tables(request, plan).await?;
    let (streams, mut head) = (Vec::from_iter(plan.replay.points.keys().copied()), plan.inventory.head.clone());
    for group in groups_with_tables(&plan.catalog) {
        let Some(mut table) = request.warehouse.existing_table(group).await.map_err(typed)? else { continue };
        let offsets = table.offsets(&streams).await.map_err(typed)?;
        // The old cluster may still be writing.
        plan.inventory.archive.follow(&mut head).await?;
        if offsets.iter().any(|(stream, offset)| next_sequence(&head, *stream).is_some_and(|next| *offset >= next)) {
            return Err(ahead(group, plan.summary.complete_at_ms));
        }
    }
    Ok(())
}

fn next_sequence(manifest: &Manifest, stream: StreamId) -> Option<u64> {
    Some(manifest.shards.get(&stream)?.point.as_ref()?.digest.as_ref()?.next_sequence)
}

fn ahead(group: &FeatureGroup, complete_at_ms: u64) -> Error {
    let message = format!(
        "the table of {} has events that the backup lacks, so the newest objects of the backup are gone; \
         `granary restore --clone` with `--at` can restore last_good_time={}",
        group.name,
        time_text(complete_at_ms)
    );
    Error::new(ErrorKind::NotFound, message)
}

/// Refuses to leave out a table that the source does not have.
pub(crate) fn check_left_out_names(mode: &Mode, source: &CatalogView) -> Result<(), Error> {
    let Mode::Clone { tables: CopiedTables::AllExcept(left_out), .. } = mode else { return Ok(()) };
    let groups = groups_with_tables(source);
    for name in left_out {
        if !groups.iter().any(|group| group.name == *name) {
            let message = "--without-table needs the name of a group that has a table, without a version";
            return Err(Error::invalid(format!("{message}: name={name}")));
        }
    }
    Ok(())
}

async fn check_not_copied(warehouse: &Warehouse, group: &FeatureGroup) -> Result<(), Error> {
    if !warehouse.has_objects(group).await.map_err(typed)? {
        return Ok(());
    }
    match warehouse.existing_table(group).await {
        Ok(Some(table)) if table.data_files().map_err(typed)?.is_empty() => Ok(()),
        Ok(_) | Err(granary_offline_store::Error::TableOfOtherOwner { .. }) => Err(Error::invalid(format!(
            "an earlier attempt has copied the table of {}: do not leave that table out, or use an empty warehouse",
            group.reference()
        ))),
        Err(error) => Err(typed(error)),
    }
}

pub(crate) fn groups_with_tables(catalog: &CatalogView) -> Vec<&Arc<FeatureGroup>> {
    let has_table =
        |group: &&Arc<FeatureGroup>| group.offline.is_some() && group.view.is_none() && !catalog.is_dropped(group.id);
    let mut groups: Vec<_> = catalog.groups_with_deleted().filter(has_table).collect();
    groups.sort_by_key(|group| group.id);
    groups
}

#[derive(Debug)]
struct Witnesses(WarehouseEntry);

impl RecordedWitnesses for Witnesses {
    fn witness(&self, group: FeatureGroupId) -> TableWitness {
        self.0.witness(group)
    }

    /// A stored catalog says that its cluster has served, so a restore stores none before its end.
    fn catalog_after(&self, _: u64) -> Option<(u64, Vec<u8>)> {
        None
    }
}
