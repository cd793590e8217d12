//! Scans for expired records and for dead cells, which the leader then removes by proposing entries
//! (`docs/internals/adr/0014-expiry.md`, `docs/internals/adr/0050-dead-cells.md`).
//!
//! Each result has the stamp of its cell's last change. Apply checks that stamp, so a scan may be arbitrarily stale.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf, Bytes};
use granary_proto::internal::{DeadCell, GroupCells};
use granary_types::{EventTime, FeatureGroupId, Slot, WriteStamp};

use crate::inner::Inner;
use crate::state_machine::group_cells::{recent, seconds};
use crate::storage::cell::{self, PREFIX_LEN, StoredCell};
use crate::storage::yielding::yielding;
use crate::ttl::has_passed;
use crate::{Error, ShardStore};

/// A page ends after this many bytes.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// After this many cells in a row that are not in the plan, a seek is cheaper than reading on.
const SKIPPED_CELLS_MAX: usize = 256;

/// When records and cells are removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SweepSettings {
    /// How long an expired record keeps its row at least. Must be longer than the clocks of the cluster differ.
    pub expiry_grace: Duration,
    /// How long a dead cell is kept at least.
    pub retention: Duration,
    /// A feature group keeps all its dead cells in a shard while it has fewer than this, or fewer than it has records.
    pub dead_cells_min: u64,
}

impl Default for SweepSettings {
    fn default() -> Self {
        Self { expiry_grace: Duration::from_secs(60), retention: Duration::from_secs(600), dead_cells_min: 1_000 }
    }
}

/// What a sweep needs to know about a feature group.
#[derive(Debug, Clone, Copy, Default)]
pub struct SweptGroup {
    /// The default time to live.
    pub ttl_seconds: Option<u64>,
    /// Whether the group has an offline store, from which a load or a revert can bring a record back.
    pub has_history: bool,
}

/// What a sweep looks for.
#[derive(Debug, Clone)]
pub struct SweepPlan {
    /// The time at which expiry is judged, in nanoseconds since the Unix epoch.
    expired_at: u64,
    /// The groups to scan. Those with a horizon forget dead cells.
    groups: BTreeMap<FeatureGroupId, Option<Horizon>>,
}

/// A dead cell is forgotten if its last change and its event time are before these seconds since the Unix epoch.
#[derive(Debug, Clone, Copy)]
struct Horizon {
    change: u64,
    event: i64,
    /// Such a cell is the only trace of its delete.
    keeps_online_only_deletes: bool,
}

/// An expired record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpiredRecord {
    /// Its slot.
    pub slot: Slot,
    /// Its feature group.
    pub group: FeatureGroupId,
    /// Its identifier.
    pub record: Bytes,
    /// When it expired.
    pub expires_at: EventTime,
    /// Its last change, on which the expiry must be based.
    pub changed_at: WriteStamp,
}

/// The result of scanning one page.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ScanPage {
    /// The expired records, in key order.
    pub expired: Vec<ExpiredRecord>,
    /// The cells to forget, in key order.
    pub dead: Vec<DeadCell>,
    /// The number of scanned cells and tombstones.
    pub cells: usize,
    /// The key after which the next page begins; `None` at the end.
    pub last_key: Option<Bytes>,
}

impl ShardStore {
    /// Plans a sweep at `now_nanos` since the Unix epoch, without reading a cell. `None` if it would find nothing.
    /// A group that `describe` does not know keeps its dead cells.
    pub fn plan_sweep(
        &self,
        settings: SweepSettings,
        now_nanos: u64,
        describe: impl Fn(FeatureGroupId) -> Option<SweptGroup>,
    ) -> Option<SweepPlan> {
        let expired_at = now_nanos.saturating_sub(settings.expiry_grace.as_nanos().try_into().unwrap_or(u64::MAX));
        let (control, mut groups) = (self.inner.control.lock(), BTreeMap::new());
        for cells in control.groups.iter() {
            let group = FeatureGroupId(cells.feature_group);
            let is_stored = !control.views.open.contains_key(&group.0) && !control.deleted_groups.contains(group.0);
            let expires =
                cells.first_expiry.is_some_and(|first| first <= seconds(WriteStamp(expired_at)).cast_signed());
            let horizon =
                describe(group).and_then(|group| Horizon::of(cells, group, settings, seconds(WriteStamp(now_nanos))));
            if is_stored && (expires || horizon.is_some()) {
                groups.insert(group, horizon);
            }
        }
        (!groups.is_empty()).then_some(SweepPlan { expired_at, groups })
    }

    /// Scans up to `cells_max` cells after the key `after`. Cells in the memtable are found after their checkpoint. Must
    /// not be called on an async thread, because it reads SSTables.
    ///
    /// # Errors
    /// Errors of reading them, after which the store has failed; `Closed`.
    pub fn scan_for_sweep(&self, plan: &SweepPlan, after: &[u8], cells_max: usize) -> Result<ScanPage, Error> {
        self.inner.check_usable()?;
        self.inner.scan_for_sweep(plan, after, cells_max).inspect_err(|error| self.inner.fail(error.clone()))
    }
}

impl Horizon {
    /// Keeps the watermark behind the writes that the group is known to get, so that these are not refused.
    /// `None` if the group has too few cells to forget.
    fn of(cells: &GroupCells, group: SweptGroup, settings: SweepSettings, now_seconds: u64) -> Option<Self> {
        let kept = if group.has_history { cells.online_only_deletes } else { 0 };
        let retained_from = now_seconds.saturating_sub(settings.retention.as_secs());
        let lateness = recent(cells.lateness, now_seconds).max(group.ttl_seconds.unwrap_or(0));
        (cells.dead - kept >= cells.live.max(settings.dead_cells_min)).then(|| Self {
            change: retained_from.saturating_sub(recent(cells.load_duration, now_seconds)),
            event: retained_from.cast_signed().saturating_sub_unsigned(lateness),
            keeps_online_only_deletes: group.has_history,
        })
    }
}

impl Inner {
    fn scan_for_sweep(&self, plan: &SweepPlan, after: &[u8], cells_max: usize) -> Result<ScanPage, Error> {
        let (mut page, mut bytes, mut skipped) = (ScanPage::default(), 0, 0);
        for pair in yielding(self.rows.sstables().scan_after(after)?) {
            let (key, stored) = pair?;
            let planned = plan.groups.get(&cell::group_id(&key));
            skipped = if planned.is_some() { 0 } else { skipped + 1 };
            if let Some(horizon) = planned.filter(|_| !cell::is_tombstone(&stored)) {
                self.add_if_due(&mut page, &key, &stored, plan.expired_at, *horizon)?;
            }
            (page.cells, bytes) = (page.cells + 1, bytes + key.len() + stored.len());
            if skipped == SKIPPED_CELLS_MAX || page.cells == cells_max || bytes >= PAGE_BYTES_MAX {
                page.last_key = if planned.is_some() { Some(key) } else { plan.next_group_after(&key) };
                break;
            }
        }
        Ok(page)
    }

    fn add_if_due(
        &self,
        page: &mut ScanPage,
        key: &[u8],
        stored: &Bytes,
        expired_at: u64,
        horizon: Option<Horizon>,
    ) -> Result<(), Error> {
        let (decoded, changed_at) = (StoredCell::decode(key, stored)?, cell::changed_at(stored));
        let is_current = || self.rows.memory.read().get(key).is_none_or(|newest| newest == *stored);
        if let Some(expiry) = decoded.values().map(|values| values.expires_at()) {
            if let Some(expires_at) = expiry.filter(|expiry| has_passed(*expiry, expired_at) && is_current()) {
                let (group, record) = (cell::group_id(key), Bytes::copy_from_slice(&key[PREFIX_LEN..]));
                page.expired.push(ExpiredRecord { slot: slot_of(key), group, record, expires_at, changed_at });
            }
        } else if let Some(horizon) = horizon
            && !(horizon.keeps_online_only_deletes && cell::is_online_only_delete(stored))
            && seconds(changed_at) < horizon.change
            && decoded.newest_time().max(decoded.newest_delete_time()).is_none_or(|time| time.seconds() < horizon.event)
            && is_current()
        {
            page.dead.push(DeadCell { key: Bytes::copy_from_slice(key), changed_at: changed_at.0 });
        }
        Ok(())
    }
}

impl SweepPlan {
    /// Where the cells of the next planned group begin, after a key of a group that is not planned.
    fn next_group_after(&self, key: &[u8]) -> Option<Bytes> {
        Some(match self.groups.range(cell::group_id(key)..).next() {
            Some((group, _)) => cell::key(slot_of(key), *group, &[]),
            None => cell::key(Slot(slot_of(key).0.checked_add(1)?), *self.groups.keys().next()?, &[]),
        })
    }
}

fn slot_of(mut key: &[u8]) -> Slot {
    Slot(key.get_u16())
}
