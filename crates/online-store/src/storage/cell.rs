//! The stored form of a record: its key and its cell.
//!
//! Key: slot (u16 BE), feature group id (u32 BE), record identifier bytes. So the keys of a slot form one range.
//!
//! Cell (numbers little endian):
//!
//! | bytes | what |
//! |---|---|
//! | 16 | digest: xxh3-128 of everything that follows, seeded with xxh3-64 of the key |
//! | 1 | format: 4 without patches, 5 with patches, 6 with patches whose row is freed; plus 8 if it has the time of forgotten hard deletes; plus 16 for each earlier hard delete; plus 128 if the newest event went only to the online store |
//! | 1 | flags: 1 has a reset, 2 has a latest version, 4 that version has no row, 8 the version came from a bulk load, 16 the version has expired, 32 the reset is a revert's, 64 has an origin, 128 has the event time of a hard delete |
//! | 8 | with patches: the stamp of the last change |
//! | 8 | the reset's stamp, if there is one |
//! | 20 | the latest version, if there is one: event time seconds (i64), nanoseconds (u32), stamp (u64) |
//! | 8 | the origin, if there is one: the stamp of the version's event |
//! | 12 | the event time of the hard delete, if the reset is one |
//! | 20 each | the versions of earlier hard deletes |
//! | 12 | the time of forgotten hard deletes, if there is one |
//! | 4 + 32 or more each | with patches: their number (u32), and of each the version, the time to live (u64, 0 for none), the number of its features (u32) and their ordinals (u16) |
//! | rest | the row of a live record, or the state of a view's entity |
//!
//! The digest is both a checksum and an identity. It verifies that the cell is intact and stored under its own key. And
//! the state hash is a sum of digests, so that replacing a cell does not require hashing the old one.
//!
//! A hard delete leaves a cell with a reset, and an expiry leaves the version without its row. Such a dead cell may be
//! forgotten, and any cell may be erased. In the memtable and in SSTables, a tombstone then takes its place, which consists
//! of the removal's stamp.

use bytes::{Buf, BufMut, Bytes};
use granary_types::{Cell, EventTime, FeatureGroupId, FeatureOrdinal, Patch, Slot, Version, Versioned, WriteStamp};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use crate::Error;

/// Slot and feature group in front of a record's identifier.
pub(crate) const PREFIX_LEN: usize = 6;

/// The most [`StoredCell::earlier_deletes`].
const EARLIER_DELETES_MAX: usize = 7;

const PLAIN: u8 = 4;
const PATCHED: u8 = 5;
const PATCHED_AND_FREED: u8 = 6;
const FORGOTTEN_DELETE: u8 = 8;
const EARLIER_DELETE: u8 = 16;
const ONLINE_ONLY: u8 = 128;
const DIGEST_LEN: usize = 16;
const HEADER_LEN: usize = DIGEST_LEN + 2;
const TIME_LEN: usize = 12;
const VERSION_LEN: usize = TIME_LEN + 8;
const HAS_RESET: u8 = 1;
const HAS_LATEST: u8 = 2;
const NO_ROW: u8 = 4;
const LOADED: u8 = 8;
const EXPIRED: u8 = 16;
const REVERTED: u8 = 32;
const HAS_ORIGIN: u8 = 64;
const HAS_DELETE_TIME: u8 = 128;

/// The key of a record's cell.
pub(crate) fn key(slot: Slot, group: FeatureGroupId, record: &[u8]) -> Bytes {
    let mut key = Vec::with_capacity(PREFIX_LEN + record.len());
    put_key(&mut key, slot, group, record);
    key.into()
}

/// Appends the [`key`].
pub(crate) fn put_key(out: &mut Vec<u8>, slot: Slot, group: FeatureGroupId, record: &[u8]) {
    out.extend_from_slice(&slot.0.to_be_bytes());
    out.extend_from_slice(&group.0.to_be_bytes());
    out.extend_from_slice(record);
}

/// The key of an entity's cell in a view.
pub(crate) fn view_key(slot: u32, view: u32, entity: &[u8]) -> Bytes {
    key(Slot(u16::try_from(slot).unwrap_or_default()), FeatureGroupId(view), entity)
}

/// The slot and the feature group at the start of a key. Shorter bytes are returned as they are.
pub(crate) fn prefix(key: &[u8]) -> &[u8] {
    key.get(..PREFIX_LEN).unwrap_or(key)
}

/// The bytes of a key that name its feature group.
pub(crate) fn group(key: &[u8]) -> &[u8] {
    &key[size_of::<Slot>()..PREFIX_LEN]
}

/// The feature group of a key.
pub(crate) fn group_id(key: &[u8]) -> FeatureGroupId {
    FeatureGroupId(group(key).get_u32())
}

/// Whether a value is a cell without a row, which a delete, an expiry or a revert has left.
pub(crate) fn is_dead(value: &[u8]) -> bool {
    let Some([format, flags]) = value.get(DIGEST_LEN..HEADER_LEN) else { return false };
    format % FORGOTTEN_DELETE != PATCHED && flags & (HAS_LATEST | NO_ROW) != HAS_LATEST
}

/// Whether a value is the cell of a deleted record, and the history lacks the record's newest event.
pub(crate) fn is_online_only_delete(value: &[u8]) -> bool {
    is_dead(value) && value[DIGEST_LEN] & ONLINE_ONLY != 0 && value[DIGEST_LEN + 1] & EXPIRED == 0
}

/// The tombstone of an erasure.
pub(crate) fn tombstone(stamp: WriteStamp) -> Bytes {
    Bytes::copy_from_slice(&stamp.0.to_le_bytes())
}

/// Whether a value of the memtable or of an SSTable is a tombstone. Cells are longer.
pub(crate) fn is_tombstone(value: &[u8]) -> bool {
    value.len() == size_of::<u64>()
}

/// The value, if it is a cell.
pub(crate) fn unless_erased(value: Bytes) -> Option<Bytes> {
    (!is_tombstone(&value)).then_some(value)
}

/// Whether a value is a cell that came from a bulk load.
pub(crate) fn is_loaded(value: &[u8]) -> bool {
    value.get(DIGEST_LEN + 1).is_some_and(|flags| flags & LOADED != 0)
}

/// Whether a value is a cell that the storage engine holds.
pub(crate) fn belongs_in_engine(value: &[u8]) -> bool {
    !is_tombstone(value) && !is_loaded(value)
}

/// The digest in an encoded cell, which is the cell's part of the state hash. Zero for bytes that are too short for a
/// cell.
pub(crate) fn digest(cell: &[u8]) -> u128 {
    cell.first_chunk::<DIGEST_LEN>().map_or(0, |bytes| u128::from_le_bytes(*bytes))
}

/// The stamp of the last change of an encoded cell: each change leaves its stamp, which is later than all earlier ones.
/// Zero for bytes that are not a cell.
pub(crate) fn changed_at(cell: &[u8]) -> WriteStamp {
    match cell.try_into() {
        Ok(tombstone) => WriteStamp(u64::from_le_bytes(tombstone)),
        Err(_) => read_changed_at(cell).unwrap_or_default(),
    }
}

fn read_changed_at(cell: &[u8]) -> Option<WriteStamp> {
    let flags = *cell.get(DIGEST_LEN + 1)?;
    let has = |flag| flags & flag != 0;
    let stamp = |position: usize| {
        let bytes = cell.get(position..)?.first_chunk()?;
        Some(WriteStamp(u64::from_le_bytes(*bytes)))
    };
    if cell[DIGEST_LEN] % FORGOTTEN_DELETE != PLAIN {
        return stamp(HEADER_LEN);
    }
    let latest = HEADER_LEN + 8 * usize::from(has(HAS_RESET));
    let reset = if has(HAS_RESET) { stamp(HEADER_LEN)? } else { WriteStamp::default() };
    let latest = if has(HAS_LATEST) { stamp(latest + VERSION_LEN - 8)? } else { WriteStamp::default() };
    Some(reset.max(latest))
}

/// Checks an encoded cell against its digest.
///
/// # Errors
/// `Corrupt`.
pub(crate) fn verify(key: &[u8], cell: &[u8]) -> Result<(), Error> {
    if cell.len() < HEADER_LEN || digest(cell) != digest_of(key, &cell[DIGEST_LEN..]) {
        return Err(Error::corrupt("cell fails its checksum", key));
    }
    Ok(())
}

fn digest_of(key: &[u8], body: &[u8]) -> u128 {
    xxh3_128_with_seed(body, xxh3_64(key))
}

/// The patches of a record that are newer than its latest version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Patches {
    /// In ascending order, and not empty.
    pub(crate) list: Vec<Patch>,
    /// Their values, and the other values of the latest version, whose row it also is. `None` once all have expired.
    pub(crate) row: Option<Bytes>,
    pub(crate) changed_at: WriteStamp,
}

/// A cell as stored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct StoredCell {
    /// The puts and the deletes.
    pub(crate) cell: Cell<Bytes>,
    pub(crate) patches: Option<Patches>,
    /// Whether the latest version came from a bulk load. Such a cell is not written to the storage engine.
    pub(crate) is_loaded: bool,
    /// Whether the latest version has no row because it has expired, and not because it is a soft delete.
    pub(crate) is_expired: bool,
    /// Whether the reset is that of a revert, and not a hard delete.
    pub(crate) is_reverted: bool,
    /// The stamp of the latest version's event, if a load, an expiry or a revert has given the version a later stamp.
    pub(crate) origin: Option<WriteStamp>,
    /// The event time of the reset, if that is a hard delete. Only the rows of loads are compared with it.
    pub(crate) delete_time: Option<EventTime>,
    /// The hard deletes that came before that hard delete and have a newer event time, in the order of their stamps.
    /// After a revert, the hard deletes that stay.
    pub(crate) earlier_deletes: Vec<Version>,
    /// Whether the history may lack the latest version, or a hard delete with a newer event time.
    pub(crate) is_online_only: bool,
    /// The newest event time that a forgotten hard delete of the record may have, until a write reaches that time. Only
    /// [`crate::v12`] reads it.
    pub(crate) forgotten_delete_time: Option<EventTime>,
}

impl StoredCell {
    /// The state of a view's entity, which has no event time.
    pub(crate) fn of_windows(bytes: Bytes, stamp: WriteStamp) -> Self {
        Self::default().write(Version { event_time: EventTime::MIN, stamp }, Some(bytes))
    }

    /// The inverse of [`Self::of_windows`]. Empty for a row that was put before the view was opened.
    pub(crate) fn windows(&self) -> &[u8] {
        let latest = self.cell.latest.as_ref().filter(|latest| latest.version.event_time == EventTime::MIN);
        latest.and_then(|latest| latest.value.as_deref()).unwrap_or_default()
    }

    /// The row, unless the record is absent, deleted or freed.
    pub(crate) fn row(&self) -> Option<&Bytes> {
        self.patches.as_ref().map_or(self.cell.live(), |patches| patches.row.as_ref())
    }

    pub(crate) fn patch_list(&self) -> &[Patch] {
        self.patches.as_ref().map_or(&[], |patches| &patches.list)
    }

    pub(super) fn with_patches(mut self, patches: Patches) -> Self {
        if let Some(Versioned { value: value @ Some(_), .. }) = &mut self.cell.latest {
            value.clone_from(&patches.row);
        }
        Self { patches: Some(patches), ..self }
    }

    /// The stamp of the last change.
    pub(crate) fn changed_at(&self) -> WriteStamp {
        let latest = self.cell.latest.as_ref().map(|latest| latest.version.stamp);
        self.cell.reset.max(latest).max(self.patches.as_ref().map(|patches| patches.changed_at)).unwrap_or_default()
    }

    /// Replaces the latest version, and ignores the patches. The caller must have checked [`Cell::accepts`].
    pub(super) fn write(self, version: Version, row: Option<Bytes>) -> Self {
        Self {
            is_online_only: self.is_online_only && self.newest_delete_time() > Some(version.event_time),
            forgotten_delete_time: self.forgotten_delete_time.filter(|time| *time > version.event_time),
            cell: self.cell.merge(Cell::of(version, row)),
            is_expired: false,
            is_loaded: false,
            origin: None,
            ..self
        }
    }

    /// Frees the row. The version and the patches keep their event times, so they still outrank older events.
    pub(crate) fn expire(mut self, stamp: WriteStamp) -> Self {
        self.patches = self.patches.map(|patches| Patches { row: None, changed_at: stamp, ..patches });
        let Some(Versioned { version, value: Some(_) }) = self.cell.latest else { return self };
        let origin = Some(self.origin.unwrap_or(version.stamp));
        Self {
            is_expired: true,
            is_loaded: self.is_loaded,
            is_online_only: self.is_online_only,
            origin,
            ..self.write(Version { stamp, ..version }, None)
        }
    }

    /// Replaces the latest version by `event`, however old that is, or by none. No write may have the stamp just before
    /// `stamp`. `hard_delete` replaces the cell's hard deletes.
    pub(crate) fn revert(
        self,
        stamp: WriteStamp,
        event: Option<Versioned<Bytes>>,
        hard_delete: Option<Version>,
    ) -> Self {
        let earlier_deletes = Vec::from_iter(hard_delete);
        let Some(Versioned { version, value }) = event else {
            return Self { is_reverted: true, earlier_deletes, ..self.reset(stamp) };
        };
        let reverted = self.reset(WriteStamp(stamp.0 - 1)).write(Version { stamp, ..version }, value);
        Self { is_reverted: true, origin: Some(version.stamp), earlier_deletes, ..reverted }
    }

    /// As [`Self::revert`], but keeps the latest version and all hard deletes except `dropped`. Adds the hard delete
    /// `staying`, which `dropped` may have displaced.
    pub(crate) fn drop_delete(self, stamp: WriteStamp, dropped: WriteStamp, staying: Option<Version>) -> Self {
        let mut deletes: Vec<_> = self.hard_deletes().filter(|delete| delete.stamp != dropped).chain(staying).collect();
        deletes.sort_by_key(|delete| delete.stamp);
        let deleted = deletes.into_iter().fold(Self::default(), Self::delete);
        let (earlier_deletes, displaced) = keep_last_deletes(deleted.hard_deletes().collect());
        let Self { cell, origin, .. } = Self::default().revert(stamp, self.cell.latest.clone(), None);
        Self {
            cell,
            origin: self.origin.or(origin),
            earlier_deletes,
            forgotten_delete_time: self.forgotten_delete_time.max(displaced),
            delete_time: None,
            is_reverted: true,
            is_loaded: false,
            ..self
        }
    }

    /// Merges a hard delete.
    pub(crate) fn delete(self, Version { event_time, stamp }: Version) -> Self {
        let newer = self.hard_deletes().filter(|delete| delete.event_time > event_time);
        let (earlier_deletes, displaced) = keep_last_deletes(newer.collect());
        let forgotten_delete_time = self.forgotten_delete_time.max(displaced).filter(|time| *time > event_time);
        let is_online_only = self.is_online_only && !earlier_deletes.is_empty();
        Self {
            delete_time: Some(event_time),
            earlier_deletes,
            is_online_only,
            forgotten_delete_time,
            ..self.reset(stamp)
        }
    }

    /// The hard deletes that the cell remembers. Their stamps ascend, and their event times descend.
    pub(crate) fn hard_deletes(&self) -> impl Iterator<Item = Version> {
        let last = self.delete_time.zip(self.cell.reset).map(|(event_time, stamp)| Version { event_time, stamp });
        self.earlier_deletes.iter().copied().chain(last)
    }

    /// The newest event time of these hard deletes.
    pub(crate) fn newest_delete_time(&self) -> Option<EventTime> {
        self.hard_deletes().next().map(|delete| delete.event_time)
    }

    fn reset(self, stamp: WriteStamp) -> Self {
        Self { cell: self.cell.merge(Cell::reset_at(stamp)), ..Self::default() }
    }

    /// Encodes the cell for storage.
    pub(crate) fn encode(&self, key: &[u8]) -> Bytes {
        let row = self.row();
        let format = self.patches.as_ref().map_or(PLAIN, |_| if row.is_some() { PATCHED } else { PATCHED_AND_FREED });
        let stamps = self.cell.reset.iter().chain(&self.origin).count();
        let delete_times = self.delete_time.iter().chain(&self.forgotten_delete_time).count();
        let times = VERSION_LEN * (1 + self.earlier_deletes.len()) + TIME_LEN * delete_times;
        let mut out = Vec::with_capacity(HEADER_LEN + 8 * stamps + times + row.map_or(0, Bytes::len));
        out.put_bytes(0, DIGEST_LEN);
        let online_only = if self.is_online_only { ONLINE_ONLY } else { 0 };
        let forgotten_delete = self.forgotten_delete_time.map_or(0, |_| FORGOTTEN_DELETE);
        out.put_u8(format + forgotten_delete + EARLIER_DELETE * self.earlier_deletes.len() as u8 + online_only);
        out.put_u8(self.flags());
        if self.patches.is_some() {
            out.put_u64_le(self.changed_at().0);
        }
        if let Some(reset) = self.cell.reset {
            out.put_u64_le(reset.0);
        }
        if let Some(Versioned { version, .. }) = &self.cell.latest {
            put_version(&mut out, version);
        }
        if let Some(origin) = self.origin {
            out.put_u64_le(origin.0);
        }
        if let Some(time) = self.delete_time {
            put_time(&mut out, time);
        }
        self.earlier_deletes.iter().for_each(|delete| put_version(&mut out, delete));
        if let Some(time) = self.forgotten_delete_time {
            put_time(&mut out, time);
        }
        if let Some(patches) = &self.patches {
            out.put_u32_le(patches.list.len() as u32);
            patches.list.iter().for_each(|patch| put_patch(&mut out, patch));
        }
        if let Some(row) = row {
            out.put_slice(row);
        }
        let digest = digest_of(key, &out[DIGEST_LEN..]);
        out[..DIGEST_LEN].copy_from_slice(&digest.to_le_bytes());
        out.into()
    }

    fn flags(&self) -> u8 {
        let latest = self.cell.latest.as_ref();
        let flags = [
            (HAS_RESET, self.cell.reset.is_some()),
            (HAS_LATEST, latest.is_some()),
            (NO_ROW, latest.is_some_and(|latest| latest.value.is_none())),
            (LOADED, self.is_loaded),
            (EXPIRED, self.is_expired),
            (REVERTED, self.is_reverted),
            (HAS_ORIGIN, self.origin.is_some()),
            (HAS_DELETE_TIME, self.delete_time.is_some()),
        ];
        flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum()
    }

    /// Verifies and decodes a stored cell. The row shares its bytes.
    ///
    /// # Errors
    /// `Corrupt` for a wrong checksum, the cell of another key, or an unknown format.
    pub(crate) fn decode(key: &[u8], stored: &Bytes) -> Result<Self, Error> {
        verify(key, stored)?;
        Self::decode_verified(key, stored.clone())
    }

    /// As [`Self::decode`], for a cell that this process has encoded, or has verified when it came from disk.
    #[inline]
    pub(crate) fn decode_verified(key: &[u8], stored: Bytes) -> Result<Self, Error> {
        Self::decode_body(stored).ok_or_else(|| Error::corrupt("cell is of an unknown format", key))
    }

    #[inline]
    fn decode_body(mut body: Bytes) -> Option<Self> {
        body.try_get_u128().ok()?;
        let format = body.try_get_u8().ok()?;
        let flags = body.try_get_u8().ok()?;
        let layout = Some(format % FORGOTTEN_DELETE).filter(|layout| (PLAIN..=PATCHED_AND_FREED).contains(layout))?;
        let has = |flag| flags & flag != 0;
        let stamp = |body: &mut Bytes| body.try_get_u64_le().ok().map(WriteStamp);
        let patched_at = if layout == PLAIN { None } else { Some(stamp(&mut body)?) };
        let reset = if has(HAS_RESET) { Some(stamp(&mut body)?) } else { None };
        let version = if has(HAS_LATEST) { Some(get_version(&mut body)?) } else { None };
        let origin = if has(HAS_ORIGIN) { Some(stamp(&mut body)?) } else { None };
        let delete_time = if has(HAS_DELETE_TIME) { Some(get_time(&mut body)?) } else { None };
        let earlier_deletes = (0..format % ONLINE_ONLY / EARLIER_DELETE).map(|_| get_version(&mut body));
        let earlier_deletes = earlier_deletes.collect::<Option<_>>()?;
        let forgotten_delete_time = if format & FORGOTTEN_DELETE == 0 { None } else { Some(get_time(&mut body)?) };
        let mut patches = None;
        if let Some(changed_at) = patched_at {
            let list = (0..body.try_get_u32_le().ok()?).map(|_| get_patch(&mut body)).collect::<Option<_>>()?;
            patches = Some(Patches { list, row: (layout == PATCHED).then(|| body.clone()), changed_at });
        }
        let latest = version.map(|version| Versioned { version, value: (!has(NO_ROW)).then_some(body) });
        Some(Self {
            cell: Cell { reset, latest },
            patches,
            is_loaded: has(LOADED),
            is_expired: has(EXPIRED),
            is_reverted: has(REVERTED),
            origin,
            delete_time,
            earlier_deletes,
            is_online_only: format & ONLINE_ONLY != 0,
            forgotten_delete_time,
        })
    }
}

/// The hard deletes that fit into [`StoredCell::earlier_deletes`], and the newest event time of the other deletes.
fn keep_last_deletes(mut deletes: Vec<Version>) -> (Vec<Version>, Option<EventTime>) {
    let excess = deletes.len().saturating_sub(EARLIER_DELETES_MAX);
    let displaced = deletes.drain(..excess).map(|delete| delete.event_time).max();
    (deletes, displaced)
}

fn put_patch(out: &mut Vec<u8>, Patch { version, ttl_seconds, features }: &Patch) {
    put_version(out, version);
    out.put_u64_le(ttl_seconds.unwrap_or(0));
    out.put_u32_le(features.len() as u32);
    features.iter().for_each(|feature| out.put_u16_le(feature.0));
}

fn get_patch(body: &mut Bytes) -> Option<Patch> {
    let (version, ttl_seconds, count) = (get_version(body)?, body.try_get_u64_le().ok()?, body.try_get_u32_le().ok()?);
    let features = (0..count).map(|_| body.try_get_u16_le().ok().map(FeatureOrdinal)).collect::<Option<_>>()?;
    Some(Patch { version, ttl_seconds: (ttl_seconds > 0).then_some(ttl_seconds), features })
}

fn put_version(out: &mut Vec<u8>, version: &Version) {
    put_time(out, version.event_time);
    out.put_u64_le(version.stamp.0);
}

fn get_version(body: &mut Bytes) -> Option<Version> {
    Some(Version { event_time: get_time(body)?, stamp: WriteStamp(body.try_get_u64_le().ok()?) })
}

fn put_time(out: &mut Vec<u8>, time: EventTime) {
    out.put_i64_le(time.seconds());
    out.put_u32_le(time.subsec_nanos());
}

fn get_time(body: &mut Bytes) -> Option<EventTime> {
    EventTime::from_parts(body.try_get_i64_le().ok()?, body.try_get_u32_le().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(seconds: i64) -> EventTime {
        EventTime::from_parts(seconds, 7).expect("in range")
    }

    fn put(cell: StoredCell, seconds: i64, stamp: u64) -> StoredCell {
        cell.write(
            Version { event_time: time(seconds), stamp: WriteStamp(stamp) },
            Some(Bytes::from(format!("row {stamp}"))),
        )
    }

    #[test]
    fn cell_survives_encoding() {
        let key = key(Slot(7), FeatureGroupId(3), b"r");
        let delete = Version { event_time: time(4), stamp: WriteStamp(2) };
        let live = put(StoredCell::default().reset(WriteStamp(1)).delete(delete), -5, 3);
        let deleted =
            live.clone().write(Version { event_time: time(9), stamp: WriteStamp(4) }, None).reset(WriteStamp(5));
        let loaded = StoredCell { is_loaded: true, forgotten_delete_time: Some(time(8)), ..live.clone() };
        let earlier =
            Versioned { version: Version { event_time: time(-9), stamp: WriteStamp(1) }, value: Some("x".into()) };
        let reverted = live.clone().revert(WriteStamp(9), Some(earlier), None);
        let (expired, emptied) =
            (reverted.clone().expire(WriteStamp(10)), live.clone().revert(WriteStamp(9), None, None));
        assert_eq!((expired.origin, changed_at(&expired.encode(&key))), (Some(WriteStamp(1)), WriteStamp(10)));
        for cell in [StoredCell::default(), live, deleted, loaded, reverted, expired, emptied] {
            assert_eq!(is_loaded(&cell.encode(&key)), cell.is_loaded);
            assert_eq!(StoredCell::decode(&key, &cell.encode(&key)).expect("own bytes"), cell);
        }
    }

    #[test]
    fn a_full_cell_keeps_its_last_hard_delete_when_a_revert_exchanges_the_first() {
        let delete = |stamp: u8| Version { event_time: time(20 - i64::from(stamp)), stamp: WriteStamp(stamp.into()) };
        let full = (2..10).map(delete).fold(StoredCell::default(), StoredCell::delete);
        let cell = full.drop_delete(WriteStamp(30), WriteStamp(2), Some(delete(1)));
        assert_eq!(cell.hard_deletes().last(), Some(delete(9)));
        assert_eq!(cell.forgotten_delete_time, Some(time(19)));
    }

    #[test]
    fn encoded_cell_has_the_stamp_of_its_last_change() {
        let key = key(Slot(7), FeatureGroupId(3), b"r");
        let mut cell = StoredCell::default();
        for stamp in 1..30 {
            let version = Version { event_time: time(stamp), stamp: WriteStamp(stamp.unsigned_abs()) };
            cell = match stamp % 3 {
                0 => cell.reset(version.stamp),
                1 => cell.write(version, Some(Bytes::from_static(b"row"))),
                _ => cell.write(version, None),
            };
            let stored = cell.encode(&key);
            assert_eq!(changed_at(&stored), version.stamp);
            assert_eq!(changed_at(&stored[..HEADER_LEN]), WriteStamp(0), "truncated");
        }
    }

    #[test]
    fn flipped_bits_and_a_wrong_key_are_found() {
        let at = key(Slot(7), FeatureGroupId(3), b"r");
        let stored = put(StoredCell::default().reset(WriteStamp(1)), 5, 3).encode(&at);
        for bit in 0..stored.len() * 8 {
            let mut damaged = stored.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(StoredCell::decode(&at, &Bytes::from(damaged)).is_err(), "bit {bit}");
        }
        assert!(StoredCell::decode(&key(Slot(7), FeatureGroupId(4), b"r"), &stored).is_err());
        assert!(StoredCell::decode(&at, &stored.slice(..10)).is_err());
    }

    #[test]
    fn keys_of_a_slot_form_one_range() {
        let first = key(Slot(255), FeatureGroupId(u32::MAX), b"\xff");
        assert!(first < key(Slot(256), FeatureGroupId(0), b"a"));
        assert!(key(Slot(1), FeatureGroupId(2), b"z") < key(Slot(1), FeatureGroupId(256), b"a"));
    }

    #[test]
    fn cell_has_its_golden_bytes() {
        let deleted = StoredCell::default().delete(Version { event_time: time(4), stamp: WriteStamp(2) });
        let cell = StoredCell { is_loaded: true, origin: Some(WriteStamp(1)), ..put(deleted, 5, 3) };
        let stored = cell.encode(&key(Slot(7), FeatureGroupId(3), b"r"));
        let hex: String = stored.iter().map(|byte| format!("{byte:02x}")).collect();
        let fields = [
            "9de8f8332105152d7e38241cef053013",         // digest
            "04cb",                                     // format and flags
            "0200000000000000",                         // reset
            "0500000000000000070000000300000000000000", // version
            "0100000000000000",                         // origin
            "040000000000000007000000",                 // time of the delete
            "726f772033",                               // row
        ];
        assert_eq!(hex, fields.concat());
    }
}
