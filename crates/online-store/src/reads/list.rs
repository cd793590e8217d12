//! Lists the records of a feature group in bounded pages, slot by slot.
//!
//! A page starts after a position and ends with the position that it has reached, in the order of slot and record.
//! Nothing else is kept between two calls, so a listing continues across writes, changes of leader and restarts. A
//! record that exists during the whole listing is returned exactly once, because its key never changes.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use granary_proto::internal::shard_list_response::Result as Listed;
use granary_proto::internal::{
    ListedRecord, RecordPosition, RowStatus as Status, ShardListRequest, ShardListed, WrongSlot,
};
use granary_types::{Epoch, FeatureGroupId, FeatureOrdinal, Slot};

use super::get::result_of;
use crate::inner::Inner;
use crate::storage::cell::{self, PREFIX_LEN, StoredCell};
use crate::storage::rows::ScanCursors;
use crate::ttl::has_passed;
use crate::{Error, ShardStore};

/// The most work of one call, in cells read. Seeking the first key of a slot counts as several.
const WORK_MAX: usize = 16_384;
const SLOT_WORK: usize = 16;
/// The most bytes of rows in one page. A larger row is returned alone.
const ROW_BYTES_MAX: usize = 1 << 20;

impl ShardStore {
    /// Lists records after a position: those that exist, and soft-deleted ones if requested. Must not be called on an
    /// async thread, because it may read the disk.
    ///
    /// # Errors
    /// Errors of reading rows, after which the store has failed; `Closed`.
    pub fn list(&self, request: &ShardListRequest) -> Result<Listed, Error> {
        loop {
            let replaced = self.inner.replaced.load(Ordering::SeqCst);
            self.inner.check_usable()?;
            let listed = self.inner.list(request).inspect_err(|error| self.inner.fail(error.clone()));
            if self.inner.replaced.load(Ordering::SeqCst) == replaced {
                return listed;
            }
        }
    }
}

impl Inner {
    fn list(&self, request: &ShardListRequest) -> Result<Listed, Error> {
        let slots = match self.slots_to_list(request) {
            Ok(slots) => slots,
            Err(wrong) => return Ok(Listed::WrongSlot(wrong)),
        };
        let (mut page, mut cursors) = (ListPage::new(request), ScanCursors::default());
        for slot in slots {
            if !page.has_room() {
                // Everything before this slot was read.
                page.listed.end = Some(RecordPosition { slot: slot.0.into(), record: Bytes::new() });
                break;
            }
            self.list_slot(slot, &mut cursors, &mut page)?;
            if page.listed.end.is_some() {
                break;
            }
        }
        Ok(Listed::Listed(page.listed))
    }

    /// The slots from the position on, in ascending order; or the first that the shard does not own at the caller's
    /// epoch.
    fn slots_to_list(&self, request: &ShardListRequest) -> Result<Vec<Slot>, WrongSlot> {
        let first = request.after.as_ref().map_or(0, |after| after.slot);
        let owned = self.slots.read();
        let mut slots = Vec::new();
        for of_epoch in &request.slots {
            for slot in of_epoch.slots.iter().filter(|slot| **slot >= first) {
                let at = u16::try_from(*slot).ok().and_then(|slot| Some((Slot(slot), owned.epoch_of(Slot(slot))?)));
                match at {
                    Some((slot, epoch)) if epoch == Epoch(of_epoch.epoch) => slots.push(slot),
                    other => return Err(WrongSlot { slot: *slot, epoch: other.map_or(0, |(_, epoch)| epoch.0) }),
                }
            }
        }
        slots.sort_unstable();
        slots.dedup();
        Ok(slots)
    }

    fn list_slot(&self, slot: Slot, cursors: &mut ScanCursors, page: &mut ListPage<'_>) -> Result<(), Error> {
        let scanned = self.rows.scan_group(cursors, page.begin_slot(slot), |key, stored| {
            if page.has_room() { page.add(key, stored).map(ControlFlow::Continue) } else { Ok(ControlFlow::Break(())) }
        })?;
        if scanned.is_break() {
            page.listed.end = Some(page.position.clone());
        }
        Ok(())
    }
}

/// The page that one call returns.
struct ListPage<'a> {
    request: &'a ShardListRequest,
    /// The features to return if rows were requested; empty for all.
    projection: Option<Vec<FeatureOrdinal>>,
    listed: ShardListed,
    work: usize,
    row_bytes: usize,
    /// Everything up to this position was read.
    position: RecordPosition,
}

impl<'a> ListPage<'a> {
    fn new(request: &'a ShardListRequest) -> Self {
        let ordinal = |ordinal: &u32| u16::try_from(*ordinal).ok().map(FeatureOrdinal);
        let projection = request.rows.as_ref().map(|rows| rows.ordinals.iter().filter_map(ordinal).collect());
        let (listed, position) = (ShardListed::default(), RecordPosition::default());
        Self { request, projection, listed, work: 0, row_bytes: 0, position }
    }

    fn has_room(&self) -> bool {
        let records_max = usize::try_from(self.request.records_max).unwrap_or(usize::MAX);
        self.work < WORK_MAX && self.row_bytes < ROW_BYTES_MAX && self.listed.records.len() < records_max
    }

    /// Continues with a slot, and returns the key after which its records are listed.
    fn begin_slot(&mut self, slot: Slot) -> Bytes {
        self.work += SLOT_WORK;
        let after = self.request.after.as_ref().filter(|after| after.slot == u32::from(slot.0));
        let record = after.map_or_else(Bytes::new, |after| after.record.clone());
        let key = cell::key(slot, FeatureGroupId(self.request.feature_group), &record);
        // Set even if there is no room for the slot's first cell, so that the next page starts here and not where this
        // one did.
        self.position = RecordPosition { slot: slot.0.into(), record };
        key
    }

    fn add(&mut self, key: &Bytes, stored: &Bytes) -> Result<(), Error> {
        self.work += 1;
        self.position.record = key.slice(PREFIX_LEN..);
        let cell = StoredCell::decode(key, stored)?;
        let is_listed = match cell.values() {
            Some(values) => values.expires_at().is_none_or(|end| !has_passed(end, self.request.now_nanos)),
            None => {
                self.request.soft_deleted && cell.cell.latest.is_some() && !cell.is_expired && cell.patches.is_none()
            }
        };
        if is_listed {
            // The record exists also if its row cannot be projected.
            let row = self.projection.as_ref().map(|projection| result_of(key, cell, projection));
            let row = row.filter(|row| row.status() == Status::Found);
            self.row_bytes += row.as_ref().map_or(0, |result| result.row.len());
            self.listed.records.push(ListedRecord { place: Some(self.position.clone()), row });
        }
        Ok(())
    }
}
