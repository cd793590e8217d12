//! Lists the records of a feature group: calls all shards at the same time and merges their responses in order of slot
//! and record.
//!
//! That order does not depend on which shard has a slot, so a cursor stays valid while leaders change, routers come and
//! go and slots move. The router keeps no state between two calls.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::future::join_all;
use granary_auth::Action;
use granary_catalog::CatalogView;
use granary_placement::SLOT_COUNT;
use granary_proto::internal::shard_list_response::Result as Response;
use granary_proto::internal::{OwnedSlots, Projection, RecordPosition, ShardListRequest, ShardListed};
use granary_proto::v1::PrincipalUsage;
use granary_quotas::{GroupUse, Rate};
use granary_shard_client::{Deadline, ReplicaCallError, ReplicaPolicy, TIMED_OUT, not_leader};
use granary_types::{Epoch, Error, ErrorKind, FeatureGroup, FeatureGroupId, ShardId, Slot};

use crate::attempts::Attempts;
use crate::batching::shard_service;
use crate::read::{GroupProjection, resolve_projection};
use crate::session::checksum;
use crate::write::outcome::WRONG_SHARD;
use crate::{OnlineRecord, Router};

/// How many times one call scans all shards. Each scan covers about 10,000 records in each shard. A call that has found
/// no record by then returns its cursor.
const SCANS_MAX: usize = 16;
/// The bytes of the rows on a page, well below the limit for a message. A single larger row is a page of its own.
const PAGE_BYTES_MAX: usize = 1 << 20;
const FORMAT_VERSION: u8 = 1;
const TOKEN_LEN_MIN: usize = 1 + 4 + 2 + 4;

/// Reads one page of the records of a group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListCommand {
    /// The name of the feature group.
    pub group: String,
    /// The cursor that the previous page returned; `None` for the first page.
    pub after: Option<ListCursor>,
    /// The most records to return; at least 1.
    pub limit: usize,
    /// Includes soft-deleted records. Expired and hard-deleted ones are never listed.
    pub soft_deleted: bool,
    /// Returns these features of the records, or all if empty. `None` lists only identifiers.
    pub features: Option<Vec<String>>,
    /// The caller's timeout, if it is shorter than the router's deadline.
    pub timeout: Option<Duration>,
}

/// A position in the listing of a feature group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListCursor {
    /// The listed group. A cursor of another group is refused.
    pub group: FeatureGroupId,
    /// The slot. The listing is ordered by slot, then by record.
    pub slot: Slot,
    /// The record; empty for the position before all records of the slot.
    pub record: Bytes,
}

impl ListCursor {
    /// Encodes the cursor as a token that is opaque to clients. Its bytes are: format version (1), group (u32), slot
    /// (u16), record, then the low half of the XXH3-64 of all that (u32), big endian.
    pub fn to_token(&self) -> Bytes {
        let mut token = BytesMut::with_capacity(TOKEN_LEN_MIN + self.record.len());
        token.put_u8(FORMAT_VERSION);
        token.put_u32(self.group.0);
        token.put_u16(self.slot.0);
        token.put_slice(&self.record);
        token.put_u32(checksum(&token));
        token.freeze()
    }

    /// Decodes a token.
    ///
    /// # Errors
    /// `Invalid` for bytes that are not a token of this version.
    pub fn from_token(token: &[u8]) -> Result<Self, Error> {
        let invalid = || Error::invalid("the token of a listing is invalid: pass it on as it was returned");
        let (mut body, sum) = token.split_last_chunk::<4>().ok_or_else(invalid)?;
        if token.len() < TOKEN_LEN_MIN || u32::from_be_bytes(*sum) != checksum(body) || body.get_u8() != FORMAT_VERSION
        {
            return Err(invalid());
        }
        let (group, slot) = (FeatureGroupId(body.get_u32()), Slot(body.get_u16()));
        Ok(Self { group, slot, record: Bytes::copy_from_slice(body) })
    }

    fn from_wire(group: FeatureGroupId, place: RecordPosition) -> Result<Self, Error> {
        let slot = u16::try_from(place.slot).map_err(|_| Error::new(ErrorKind::Internal, "a slot is out of range"))?;
        Ok(Self { group, slot: Slot(slot), record: place.record })
    }

    fn to_wire(&self) -> RecordPosition {
        RecordPosition { slot: self.slot.0.into(), record: self.record.clone() }
    }
}

/// A record in a listing.
#[derive(Debug, Clone, PartialEq)]
pub struct ListedRecord {
    /// The text of its record identifier feature.
    pub identifier: String,
    /// The record, if it was requested; `None` for a soft-deleted record.
    pub record: Option<OnlineRecord>,
}

/// A page of a listing.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ListResponse {
    /// The records, in order. There may be fewer than the limit although more follow, because a page ends at about 1
    /// MiB of rows.
    pub records: Vec<ListedRecord>,
    /// The cursor for the next page; `None` at the end.
    pub next: Option<ListCursor>,
}

impl Router {
    /// Lists the records of a group, one page at a time. A record that exists during all calls is listed exactly once.
    /// Records that are created or deleted in the meantime may or may not be listed.
    ///
    /// # Errors
    /// `NotFound` for an unknown group; `Invalid` for an unknown feature, a group without online store, or a cursor of
    /// another group; `Overloaded`; `Unavailable` if a shard did not respond in time.
    pub async fn list_records(&self, command: ListCommand) -> Result<ListResponse, Error> {
        let timer = self.time_request("list_records", command.timeout);
        let result = self.list_unmeasured(command).await;
        timer.observe(&result);
        result
    }

    async fn list_unmeasured(&self, command: ListCommand) -> Result<ListResponse, Error> {
        let now = self.context.runtime.instant();
        let _admitted = (self.context.admit(1)?, self.admit_page(command.limit, now)?);
        let deadline = self.context.deadline(command.timeout);
        let features = command.features.as_deref().unwrap_or_default();
        let resolve = |group: Arc<FeatureGroup>, hidden| {
            if group.schedule.is_none() && group.rejected_messages.is_none() {
                group.check_not_view("listed, except with SQL")?;
            }
            if command.features.is_some() {
                self.caller.authorize_read(Action::GetRecord, &group)?;
            }
            resolve_projection(&self.caller, group, &hidden, features)
        };
        let GroupProjection { group, projection, named } =
            self.resolve(Action::ListRecords, &command.group, resolve).await?;
        if command.after.as_ref().is_some_and(|after| after.group != group.id) {
            return Err(Error::invalid("the token belongs to the listing of another feature group"));
        }
        let rows = command.features.is_some().then(|| Arc::unwrap_or_clone(projection.unwrap_or_default()));
        let meter = self.caller.group_meter(group.id);
        self.admit_to_groups(Rate::Reads, 1, &meter, now)?;
        meter.iter().for_each(|meter| meter.charge_for(self.payer(), Rate::Reads, 1, 0, now));
        let listing = Listing { group, soft_deleted: command.soft_deleted, rows, deadline };
        let mut response = ListResponse { records: Vec::new(), next: command.after };
        for _ in 0..SCANS_MAX {
            let limit = command.limit.saturating_sub(response.records.len());
            let (mut records, next) = listing.read_page(self, response.next.as_ref(), limit).await?;
            response.records.append(&mut records);
            response.next = next;
            let is_full =
                response.records.len() >= command.limit || (listing.rows.is_some() && !response.records.is_empty());
            if response.next.is_none() || is_full {
                break;
            }
        }
        let bytes = |it: &ListedRecord| it.record.as_ref().map_or(it.identifier.len(), OnlineRecord::encoded_len);
        let (records, bytes) = (response.records.len().saturating_sub(1), response.records.iter().map(bytes).sum());
        if let Some(group) = meter {
            group.charge_for(self.payer(), Rate::Reads, records, bytes, now);
        }
        if let Some(principal) = self.caller.meter() {
            principal.charge(Rate::Reads, records, bytes, now);
        }
        if let Some(meter) =
            self.caller.usage_meter().filter(|_| listing.rows.is_some() && !response.records.is_empty())
        {
            let used =
                GroupUse::without_features(listing.group.id, PrincipalUsage::READ, response.records.len() as u64);
            meter.count_use(GroupUse { features: named.as_ref().map(|it| it.ordinals.as_slice()), ..used });
        }
        Ok(response)
    }
}

/// What all requests of one call have in common.
struct Listing {
    group: Arc<FeatureGroup>,
    soft_deleted: bool,
    rows: Option<Projection>,
    deadline: Deadline,
}

impl Listing {
    /// Reads the next records, at most `limit`.
    async fn read_page(
        &self,
        router: &Router,
        after: Option<&ListCursor>,
        limit: usize,
    ) -> Result<(Vec<ListedRecord>, Option<ListCursor>), Error> {
        let responses = self.list_shards(router, after, limit).await?;
        let now_nanos = router.context.runtime.now_nanos();
        let mut merged = merge(self.group.id, responses)?;
        merged.truncate(limit, PAGE_BYTES_MAX);
        let records = merged.records.into_iter().filter_map(|(cursor, row)| {
            let identifier = String::from_utf8_lossy(&cursor.record).into_owned();
            let Some(row) = row else { return Some(Ok(ListedRecord { identifier, record: None })) };
            match OnlineRecord::open(&self.group, row, now_nanos) {
                Ok(Some(record)) => Some(Ok(ListedRecord { identifier, record: Some(record) })),
                Ok(None) => None,
                Err(error) => Some(Err(error)),
            }
        });
        Ok((records.collect::<Result<_, _>>()?, merged.end))
    }

    /// Lists all shards with the same view of the slots, so that each slot is in exactly one response.
    async fn list_shards(
        &self,
        router: &Router,
        after: Option<&ListCursor>,
        limit: usize,
    ) -> Result<Vec<ShardListed>, Error> {
        let mut attempts = Attempts::new(&router.context.settings);
        loop {
            let requests = self.requests(&router.context.view(), after, limit, router.context.runtime.now_nanos())?;
            let calls = requests.into_iter().map(|request| self.list_shard(router, request));
            let responses: Result<Vec<_>, _> = join_all(calls).await.into_iter().collect();
            let moved = match responses {
                Ok(responses) => return Ok(responses),
                Err(ShardListError::Failed(error)) => return Err(error),
                Err(ShardListError::SlotMoved(slot, epoch)) => (slot, epoch),
            };
            let Some(pause) = attempts.next_pause(&router.context.runtime, self.deadline) else {
                let message = "a shard does not own one of the listed slots";
                return Err(Error::new(ErrorKind::Unavailable, message));
            };
            router.context.metrics.retries.with_label_values(&["list", WRONG_SHARD]).inc();
            router.context.backoff_or_reroute(pause, Some(moved)).await;
        }
    }

    /// Makes one request for each shard that has slots after the cursor.
    fn requests(
        &self,
        view: &CatalogView,
        after: Option<&ListCursor>,
        limit: usize,
        now_nanos: u64,
    ) -> Result<Vec<ShardListRequest>, Error> {
        let from = after.map_or(0, |after| after.slot.0);
        let mut shards: BTreeMap<ShardId, BTreeMap<Epoch, Vec<u32>>> = BTreeMap::new();
        for slot in (from..SLOT_COUNT).map(Slot) {
            let Some((shard, epoch)) = view.shard_of(slot) else {
                return Err(Error::new(ErrorKind::Unavailable, "the catalog has no shards yet"));
            };
            shards.entry(shard).or_default().entry(epoch).or_default().push(slot.0.into());
        }
        let owned = |(epoch, slots): (Epoch, Vec<u32>)| OwnedSlots { epoch: epoch.0, slots };
        let requests = shards.into_iter().map(|(shard, by_epoch)| ShardListRequest {
            shard: shard.0,
            slots: by_epoch.into_iter().map(owned).collect(),
            feature_group: self.group.id.0,
            after: after.map(ListCursor::to_wire),
            records_max: u32::try_from(limit).unwrap_or(u32::MAX),
            soft_deleted: self.soft_deleted,
            now_nanos,
            rows: self.rows.clone(),
        });
        Ok(requests.collect())
    }

    /// Calls a shard until its leader responds.
    async fn list_shard(&self, router: &Router, request: ShardListRequest) -> Result<ShardListed, ShardListError> {
        let (shard, mut attempts) = (ShardId(request.shard), Attempts::new(&router.context.settings));
        loop {
            let response = router
                .context
                .replicas
                .call(shard, ReplicaPolicy::Leader, self.deadline, |channel| {
                    let request = request.clone();
                    async move {
                        match shard_service(&channel).list(request).await?.into_inner().result {
                            Some(Response::NotLeader(response)) => Err(not_leader(response.leader_node)),
                            Some(Response::WrongSlot(wrong)) => Ok(Err(wrong.slot)),
                            Some(Response::Listed(listed)) => Ok(Ok(listed)),
                            None => Err(ReplicaCallError::Lost(Error::new(
                                ErrorKind::Internal,
                                "the node's response is empty",
                            ))),
                        }
                    }
                })
                .await;
            let error = match response.map(|response| response.response) {
                Ok(Ok(listed)) => return Ok(listed),
                Ok(Err(slot)) => return Err(ShardListError::slot_moved(&request, slot)),
                Err(failed) => failed.error,
            };
            let (reason, is_final) = (error.reason(), error.is_final());
            let pause = attempts.next_pause(&router.context.runtime, self.deadline).filter(|_| !is_final);
            let Some(pause) = pause else {
                let mut error = error.into_error();
                if error.kind == ErrorKind::Unknown {
                    // A listing changes nothing, so its outcome is never unknown.
                    error.kind = ErrorKind::Unavailable;
                }
                return Err(ShardListError::Failed(error));
            };
            router.context.metrics.retries.with_label_values(&["list", reason]).inc();
            router.context.wait_before_retry(pause, None, reason == TIMED_OUT, self.deadline).await;
        }
    }
}

/// Why a shard could not be listed.
enum ShardListError {
    /// The shard does not own the slot at this epoch, so all shards must be listed again.
    SlotMoved(Slot, Epoch),
    Failed(Error),
}

impl ShardListError {
    fn slot_moved(request: &ShardListRequest, slot: u32) -> Self {
        let requested = request.slots.iter().find(|owned| owned.slots.contains(&slot));
        match (requested, u16::try_from(slot)) {
            (Some(owned), Ok(slot)) => Self::SlotMoved(Slot(slot), Epoch(owned.epoch)),
            _ => Self::Failed(Error::new(ErrorKind::Internal, "the node refused a slot that was not requested")),
        }
    }
}

/// The merged responses of several shards.
#[derive(Debug, Default, PartialEq)]
struct MergedPage {
    /// The records, in order.
    records: Vec<(ListCursor, Option<granary_proto::internal::RowResult>)>,
    /// The position up to which all shards were scanned; `None` for the end.
    end: Option<ListCursor>,
}

impl MergedPage {
    /// Keeps the first records: at most `count`, and at most `bytes` of rows unless the first row is larger.
    fn truncate(&mut self, count: usize, bytes: usize) {
        let mut left = bytes;
        let fits = self.records.iter().take(count).enumerate().take_while(|(index, (_, row))| {
            let length = row.as_ref().map_or(0, |row| row.row.len());
            let fits = length <= left || *index == 0;
            left = left.saturating_sub(length);
            fits
        });
        let fits = fits.count();
        if fits < self.records.len() {
            self.records.truncate(fits);
            self.end = self.records.last().map(|(cursor, _)| cursor.clone());
        }
    }
}

/// Merges the responses of several shards. Records after the position up to which another shard was scanned are
/// dropped, because that shard may have more records before them.
fn merge(group: FeatureGroupId, responses: Vec<ShardListed>) -> Result<MergedPage, Error> {
    let mut merged = MergedPage::default();
    for response in responses {
        if let Some(end) = response.end {
            let end = ListCursor::from_wire(group, end)?;
            merged.end = Some(merged.end.map_or(end.clone(), |other| other.min(end)));
        }
        for listed in response.records {
            merged.records.push((ListCursor::from_wire(group, listed.place.unwrap_or_default())?, listed.row));
        }
    }
    if let Some(end) = &merged.end {
        merged.records.retain(|(cursor, _)| cursor.cmp(end) != Ordering::Greater);
    }
    merged.records.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use granary_proto::internal;

    use super::*;

    #[test]
    fn cursors_are_decoded_from_their_tokens_and_damaged_tokens_are_refused() {
        for record in ["", "a/1", "ü"] {
            let cursor =
                ListCursor { group: FeatureGroupId(9), slot: Slot(77), record: record.as_bytes().to_vec().into() };
            let token = cursor.to_token();
            assert_eq!(ListCursor::from_token(&token), Ok(cursor));
            for bit in 0..token.len() * 8 {
                let mut damaged = token.to_vec();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(ListCursor::from_token(&damaged).is_err(), "bit {bit}");
            }
            assert!(ListCursor::from_token(&token[1..]).is_err());
        }
        assert!(ListCursor::from_token(b"").is_err());
    }

    fn place(slot: u32, record: &str) -> RecordPosition {
        RecordPosition { slot, record: Bytes::copy_from_slice(record.as_bytes()) }
    }

    fn response(records: &[(u32, &str)], end: Option<(u32, &str)>) -> ShardListed {
        let listed =
            |(slot, record): &(u32, &str)| internal::ListedRecord { place: Some(place(*slot, record)), row: None };
        ShardListed {
            records: records.iter().map(listed).collect(),
            end: end.map(|(slot, record)| place(slot, record)),
        }
    }

    #[test]
    fn a_page_ends_with_the_last_row_that_fits() {
        let truncate = |lengths: &[usize], count, bytes| {
            let row = |length: usize| internal::RowResult { row: vec![0; length].into(), ..Default::default() };
            let cursor = |slot: usize| ListCursor {
                group: FeatureGroupId(1),
                slot: Slot(u16::try_from(slot).expect("small")),
                record: Bytes::new(),
            };
            let records = lengths.iter().enumerate().map(|(slot, length)| (cursor(slot), Some(row(*length)))).collect();
            let mut merged = MergedPage { records, end: None };
            merged.truncate(count, bytes);
            (merged.records.len(), merged.end.map(|end| end.slot.0))
        };
        assert_eq!(truncate(&[4, 4, 2], 9, 10), (3, None));
        assert_eq!(truncate(&[4, 4, 3], 9, 10), (2, Some(1)));
        assert_eq!(truncate(&[4, 4, 3, 1], 9, 10), (2, Some(1)), "no record is skipped");
        assert_eq!(truncate(&[11, 1], 9, 10), (1, Some(0)), "a larger row is a page of its own");
        assert_eq!(truncate(&[1, 1, 1], 2, 10), (2, Some(1)));
        assert_eq!(truncate(&[], 2, 10), (0, None));
    }

    type Position = (u16, String);

    fn merged(responses: Vec<ShardListed>) -> (Vec<Position>, Option<Position>) {
        let position = |cursor: &ListCursor| (cursor.slot.0, String::from_utf8_lossy(&cursor.record).into_owned());
        let merged = merge(FeatureGroupId(1), responses).expect("valid cursors");
        (merged.records.iter().map(|(cursor, _)| position(cursor)).collect(), merged.end.as_ref().map(position))
    }

    #[test]
    fn responses_are_merged_up_to_where_all_shards_were_scanned() {
        let all = merged(vec![response(&[(1, "b"), (5, "a")], None), response(&[(1, "a"), (3, "x")], None)]);
        let expected = [(1, "a"), (1, "b"), (3, "x"), (5, "a")].map(|(slot, record)| (slot, record.to_owned()));
        assert_eq!(all, (expected.to_vec(), None));
        // The second shard stopped in slot 3, so later records of the first one must wait.
        let some = merged(vec![response(&[(1, "b"), (5, "a")], None), response(&[(1, "a"), (3, "x")], Some((3, "x")))]);
        assert_eq!(some, (expected[..3].to_vec(), Some((3, "x".to_owned()))));
        // It stopped before slot 4 without a record.
        let none = merged(vec![response(&[(5, "a")], None), response(&[], Some((4, "")))]);
        assert_eq!(none, (vec![], Some((4, String::new()))));
        assert!(merge(FeatureGroupId(1), vec![response(&[(1 << 16, "a")], None)]).is_err());
    }
}
