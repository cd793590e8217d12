//! One round of the repair of a window view from its source's table, which is also the backfill of a new view.
//!
//! 1. Note the table's state, and find the entities that are *dirty*: a new row replaces one of their events, or
//!    was loaded. A new view, a shard that has missed events, a large load and an erasure make everything dirty.
//! 2. Wait until all puts so far are delivered.
//! 3. *Cut*: each shard settles what it has, begins a generation, and returns its cursors.
//! 4. Wait until the table has reached these cursors.
//! 5. Replace the settled part of the dirty cells by the table's events up to the cursors.
//! 6. Save the state of step 1.
//!
//! So an event is either in the replacement or fresh, never both, and writes do not pause. A round may end at any step,
//! and a later cut refuses the rest of an earlier round.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use granary_proto::convert::view_to_wire;
use granary_proto::internal::view_command::Change;
use granary_proto::internal::view_request::Call;
use granary_proto::internal::{
    Cut, EntityCell, ListCells, RepairLease, RepairProgress, ReplaceCells, SweepCells, ViewCommand, ViewReply,
    ViewState,
};
use granary_proto::v1::FeatureViewStatus;
use granary_types::computed::WindowView;
use granary_types::mutants::{Mutant, is_planted};
use granary_types::{Error, ErrorKind, FeatureGroup, FeatureGroupId, ShardId};
use granary_windows::{DAY, Layout, SECOND};
use parking_lot::Mutex;

use crate::cells::CellBuilder;
use crate::client::{ViewClient, concurrently};
use crate::source::{Offsets, Source, SourceTable, TableEvent, TableState, is_after};

/// If the identifiers of the dirty entities take more memory, all entities are rebuilt.
const DIRTY_BYTES_MAX: usize = 16 << 20;

/// The cells of one Raft entry. Applying them delays the shard's puts by about a millisecond.
const ENTRY_BYTES: usize = 128 << 10;

/// How often the lease is renewed, with the round's progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A repair of one view.
pub struct Repair<'a> {
    client: ViewClient<'a>,
    id: FeatureGroupId,
    view: &'a WindowView,
    layout: Layout,
    source: &'a dyn Source,
    /// The memory for cells.
    bytes_max: usize,
    report: Mutex<FeatureViewStatus>,
}

/// What a round has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairOutcome {
    /// Nothing, because another round has the lease.
    Busy,
    /// It has found nothing to repair.
    Clean,
    /// It has repaired some entities.
    Repaired,
    /// It has rebuilt all entities.
    Rebuilt,
}

/// The entities whose settled events are replaced from the time `since` on.
#[derive(Debug)]
struct Dirty {
    /// `None` for all entities.
    entities: Option<BTreeSet<String>>,
    since: i64,
}

impl Dirty {
    const ALL: Self = Self { entities: None, since: i64::MIN };

    fn outcome(&self) -> RepairOutcome {
        match &self.entities {
            None => RepairOutcome::Rebuilt,
            Some(entities) if entities.is_empty() => RepairOutcome::Clean,
            Some(_) => RepairOutcome::Repaired,
        }
    }
}

/// What a caller who may not read the whole view is told of a failed repair, whose error may quote the source.
pub const CONCEALED_REPAIR_ERROR: &str =
    "the repair has failed: a principal with ReadHistory on the view and all its features sees the reason";

/// The generation and the cursors of each shard.
type Cuts = BTreeMap<ShardId, ViewReply>;

impl<'a> Repair<'a> {
    /// The cells that the repair builds take about `bytes_max` of memory.
    pub fn new(
        client: ViewClient<'a>,
        id: FeatureGroupId,
        view: &'a WindowView,
        source: &'a dyn Source,
        bytes_max: usize,
    ) -> Self {
        Self { client, id, view, layout: Layout::of(view), source, bytes_max, report: Mutex::default() }
    }

    /// Runs [`Self::round`] unless another process runs one, and reports its progress to the first shard.
    ///
    /// # Errors
    /// As there.
    pub async fn round_with_lease(&self, rebuild: bool) -> Result<RepairOutcome, Error> {
        self.client.catalog.check_no_restore()?;
        let (runtime, holder) = (self.client.runtime, self.client.runtime.random_id() as u64);
        self.begin_step("look for changes");
        if !self.renew_lease(holder).await? {
            return Ok(RepairOutcome::Busy);
        }
        let renew = async {
            runtime.sleep(REPORT_INTERVAL).await;
            while self.renew_lease(holder).await != Ok(false) {
                runtime.sleep(REPORT_INTERVAL).await;
            }
        };
        let result = tokio::select! {
            result = Box::pin(self.round(rebuild)) => result,
            () = renew => return Ok(RepairOutcome::Busy),
        };
        *self.report.lock() = match &result {
            Ok(_) => FeatureViewStatus { repaired_at_ms: runtime.now_millis(), ..FeatureViewStatus::default() },
            Err(error) => FeatureViewStatus { repair_error: error.message.clone(), ..FeatureViewStatus::default() },
        };
        // If this fails, the lease expires.
        let _ = self.renew_lease(holder).await;
        result
    }

    /// Returns whether `holder` has the lease.
    async fn renew_lease(&self, holder: u64) -> Result<bool, Error> {
        let lease = RepairLease { holder, report: Some(self.report.lock().clone()) };
        Ok(self
            .client
            .call(self.first_shard()?, self.id, Call::Lease(lease))
            .await?
            .lease
            .is_some_and(|it| it.holder == holder))
    }

    fn first_shard(&self) -> Result<ShardId, Error> {
        self.client
            .shards()
            .first()
            .copied()
            .ok_or_else(|| Error::new(ErrorKind::Unavailable, "the cluster has no shards yet"))
    }

    fn begin_step(&self, step: &str) {
        step.clone_into(&mut self.report.lock().repair_step);
    }

    /// Brings the view up to date with all that the table has now. With `rebuild`, everything counts as dirty.
    ///
    /// # Errors
    /// `Unavailable` if a shard or the offline store does not respond in time, or if another round has overtaken this
    /// one; those of reading the table.
    pub async fn round(&self, rebuild: bool) -> Result<RepairOutcome, Error> {
        self.client.catalog.check_no_restore()?;
        let (first_shard, states, now) = (self.first_shard()?, self.open().await?, self.now());
        let table = self.source.open().await?;
        let TableState { offsets, fingerprint, .. } = table.state().clone();
        let saved = states[0].progress.as_ref().filter(|_| !rebuild && states.iter().all(|state| state.is_ready));
        let readable_from = states.iter().map(|state| state.complete_from).min().unwrap_or(i64::MIN);
        let dirty = match saved {
            Some(saved) => find_dirty(&*table, readable_from, saved).await?,
            None => Dirty::ALL,
        };
        let swept_at = saved.map(|saved| saved.swept_at).filter(|at| now < at + DAY && dirty.entities.is_some());
        let mut progress = RepairProgress { offsets, fingerprint, swept_at: swept_at.unwrap_or(now) };
        if dirty.outcome() != RepairOutcome::Clean || swept_at.is_none() {
            let horizon = if swept_at.is_none() { self.horizon(&*table).await? } else { readable_from };
            let horizon = horizon.max(table.state().removed_until.map_or(i64::MIN, |time| time + 1));
            let cuts = self.cut(horizon).await?;
            let later = self.replace(&dirty, horizon, &cuts).await?;
            if is_planted(Mutant::SavesLaterProgress) {
                progress.offsets = later;
            }
            if swept_at.is_none() {
                self.sweep(&cuts, dirty.entities.is_none().then_some(horizon)).await?;
            }
        }
        if saved != Some(&progress) {
            self.propose(first_shard, 0, Change::SaveProgress(progress)).await?;
        }
        Ok(dirty.outcome())
    }

    fn now(&self) -> i64 {
        self.client.runtime.now_nanos().cast_signed()
    }

    async fn propose(&self, shard: ShardId, generation: u64, change: Change) -> Result<ViewReply, Error> {
        let command = ViewCommand { stamp: 0, view: self.id.0, generation, change: Some(change) };
        let reply =
            self.client.call(shard, self.id, Call::Propose(command)).await?.reply.filter(|reply| !reply.is_refused);
        let refused = || {
            format!(
                "shard {shard} has refused the repair: a later repair has begun, events were dropped, or the view is deleted"
            )
        };
        reply.ok_or_else(|| Error::new(ErrorKind::Unavailable, refused()))
    }

    /// Opens the view in the shards that do not know it, and returns its state in each shard.
    async fn open(&self) -> Result<Vec<ViewState>, Error> {
        let open = |shard| async move {
            let state = self.client.call(shard, self.id, Call::Status(true)).await?.state;
            if state.is_none() {
                self.propose(shard, 0, Change::Open(view_to_wire(self.view))).await?;
            }
            Ok(state.unwrap_or_default())
        };
        concurrently(self.client.shards().into_iter().map(open).collect()).await.into_iter().collect()
    }

    /// The time before which events are left out. It follows the table's newest event if that is in the past, so that a
    /// replay of old events can be read.
    async fn horizon(&self, table: &dyn SourceTable) -> Result<i64, Error> {
        let Some((oldest, newest)) = table.time_range().await? else { return Ok(i64::MIN) };
        let horizon = start_of_day(self.layout.longest_window().tail(newest.min(self.now()))) - DAY;
        Ok(if oldest < horizon { horizon } else { i64::MIN })
    }

    async fn cut(&self, complete_from: i64) -> Result<Cuts, Error> {
        self.begin_step("wait for the shards");
        // After the cut, these gaps would undo the rebuild.
        if let Some(ends) = self.client.ends_of_lost_shards() {
            let propose = |shard| self.propose(shard, 0, Change::AddEvents(ends.clone()));
            for reply in concurrently(self.client.shards().into_iter().map(propose).collect()).await {
                reply?;
            }
        }
        let cut = &Cut { delivered: self.client.wait_for_delivery(self.client.shards()).await?, complete_from };
        let propose = |shard| async move { Ok((shard, self.propose(shard, 0, Change::Cut(cut.clone())).await?)) };
        concurrently(self.client.shards().into_iter().map(propose).collect()).await.into_iter().collect()
    }

    /// Steps 4 and 5. Returns the offsets of the table that was read.
    async fn replace(&self, dirty: &Dirty, horizon: i64, cuts: &Cuts) -> Result<Offsets, Error> {
        self.begin_step("wait for the offline store");
        if !is_planted(Mutant::RepairsFromOldTable) {
            self.source.wait_until_flushed().await?;
        }
        let (table, mut next_hash) =
            (self.source.open().await?, (dirty.outcome() != RepairOutcome::Clean).then_some(0));
        while let Some(first_hash) = next_hash {
            self.begin_step(&format!("read the table, {} % of the entities are done", first_hash / (u64::MAX / 100)));
            let mut cells = CellBuilder::new(&self.layout, self.now(), first_hash, self.bytes_max);
            dirty.entities.iter().flatten().try_for_each(|entity| cells.add(entity, None))?;
            let mut add = |event: TableEvent<'_>| {
                self.report.lock().repair_events += 1;
                let cursors = &cuts[&self.client.locate(event.entity.as_bytes())?.1].cursors;
                let is_settled = !is_after(event.position, cursors) || is_planted(Mutant::RepairIgnoresCut);
                if is_settled && dirty.entities.as_ref().is_none_or(|entities| entities.contains(event.entity)) {
                    cells.add(event.entity, Some(event.event))?;
                }
                Ok(())
            };
            table.events(dirty.since.max(horizon), &mut add).await?;
            next_hash = cells.next_hash();
            self.send(cells, dirty.since, cuts).await?;
        }
        Ok(table.state().offsets.clone())
    }

    /// Sends one entry to each shard at a time.
    async fn send(&self, mut cells: CellBuilder<'_>, since: i64, cuts: &Cuts) -> Result<(), Error> {
        self.begin_step("write to the online store");
        loop {
            let mut by_shard = BTreeMap::<ShardId, (usize, Vec<EntityCell>)>::new();
            while let Some((entity, cell)) = cells.pop()? {
                let (slot, shard) = self.client.locate(entity.as_bytes())?;
                let (bytes, batch) = by_shard.entry(shard).or_default();
                *bytes += 256 + entity.len() + cell.len();
                batch.push(EntityCell { slot, entity: entity.into(), cell: cell.into() });
                self.report.lock().repair_entities += 1;
                if *bytes >= ENTRY_BYTES {
                    break;
                }
            }
            if by_shard.is_empty() {
                return Ok(());
            }
            let propose = |(shard, (_, cells))| {
                self.propose(shard, cuts[&shard].generation, Change::Replace(ReplaceCells { since, cells }))
            };
            concurrently(by_shard.into_iter().map(propose).collect())
                .await
                .into_iter()
                .try_for_each(|reply| reply.map(drop))?;
        }
    }

    /// Removes idle cells. After a rebuild, which has all events `rebuilt_from` a time, it removes what the table no
    /// longer has, and makes the view ready.
    async fn sweep(&self, cuts: &Cuts, rebuilt_from: Option<i64>) -> Result<(), Error> {
        self.begin_step("remove old entities");
        let ends_rebuild = rebuilt_from.is_some();
        for (&shard, &ViewReply { generation, .. }) in cuts {
            let mut list = ListCells { after: None, for_sweep: Some(SweepCells { ends_rebuild, cells: Vec::new() }) };
            loop {
                let page = self.client.call(shard, self.id, Call::List(list.clone())).await?;
                if !page.cells.is_empty() {
                    self.propose(shard, generation, Change::Sweep(SweepCells { ends_rebuild, cells: page.cells }))
                        .await?;
                }
                let Some(next) = page.next else { break };
                list.after = Some(next);
            }
            if let Some(time) = rebuilt_from {
                self.propose(shard, generation, Change::SetReady(time)).await?;
            }
        }
        Ok(())
    }
}

impl std::fmt::Debug for Repair<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Repair").field("view", &self.id).field("report", &self.report).finish_non_exhaustive()
    }
}

async fn find_dirty(table: &dyn SourceTable, from: i64, saved: &RepairProgress) -> Result<Dirty, Error> {
    let (mut entities, mut bytes, mut since) = (BTreeSet::new(), 0, i64::MAX);
    let mut add = |TableEvent { entity, event, .. }: TableEvent<'_>| {
        since = since.min(start_of_day(event.order.time));
        if bytes < DIRTY_BYTES_MAX && entities.insert(entity.to_owned()) {
            bytes += 64 + entity.len();
        }
        Ok(())
    };
    if table.state().fingerprint != saved.fingerprint && !table.loaded_events(from, saved.fingerprint, &mut add).await?
    {
        return Ok(Dirty::ALL);
    }
    if table.state().offsets != saved.offsets {
        table.rewritten_events(from, &saved.offsets, &mut add).await?;
    }
    Ok(if bytes < DIRTY_BYTES_MAX { Dirty { entities: Some(entities), since } } else { Dirty::ALL })
}

fn start_of_day(time: i64) -> i64 {
    time - time.rem_euclid(DAY)
}

/// Checks that a retention of the source, where 0 is none, keeps all events of a view's windows.
///
/// # Errors
/// `Invalid`.
pub fn check_retention(group: &FeatureGroup, retention_seconds: u64) -> Result<(), Error> {
    let Some(view) = &group.view else { return Ok(()) };
    let needed = (Layout::of(view).longest_window().reach() / SECOND).cast_unsigned();
    if retention_seconds == 0 || retention_seconds > needed {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "the retention of feature group {:?} must be longer than the windows of feature view {:?}: \
         retention_seconds={retention_seconds} needed_seconds={needed}",
        view.source_name,
        group.short_reference()
    )))
}
