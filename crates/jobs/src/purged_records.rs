//! The lists of purged records, by which sources and loads skip the older events of these records (`docs/internals/adr/0060-sources.md`).
//!
//! Each purge leaves one object, whose name begins with the time of the purge. The catalog has the time of the last purge, and each
//! list has the time of the purge before. So a consumer notices if any list is lost. All groups that have or had a name share their lists.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use granary_auth::{Action, Caller, Resource};
use granary_catalog::writes_to;
use granary_proto::internal::AddPurge;
use granary_proto::v1::{ListPurgedRecordsRequest, ListPurgedRecordsResponse, PurgedRecords};
use granary_types::{ErrorKind, EventTime, FeatureGroup, FeatureGroupId, Scalar, WriteStamp};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use crate::error::no_shards;
use crate::job::RunningJob;
use crate::{Context, Error};

/// A record takes 8 bytes here, and 16 bytes in a consumer.
const KEPT: Limit = Limit { purges: 10_000, bytes: 16_200_000 };
const PAGE: Limit = Limit { purges: 100, bytes: 1 << 20 };
const CHECKSUM_BYTES: usize = 8;
/// An attempt fails if another purge of the group comes first.
const ATTEMPTS_MAX: usize = 32;
const READS_IN_FLIGHT: usize = 16;

/// By the hash of each purged record of a group, the time of its last purge in milliseconds since the Unix epoch.
pub(crate) struct PurgeTimes(HashMap<u64, u64, ahash::RandomState>);

impl PurgeTimes {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_purge_after(&self, record: Scalar<'_>, time: EventTime) -> bool {
        let is_later = |time_ms: &u64| time.nanos() < i128::from(*time_ms) * 1_000_000;
        !self.is_empty() && self.0.get(&xxh3_64(record.text().as_bytes())).is_some_and(is_later)
    }
}

struct Limit {
    purges: usize,
    bytes: u64,
}

impl Limit {
    /// How many of the first objects fit.
    fn count<'a>(&self, objects: impl Iterator<Item = &'a ObjectMeta>) -> usize {
        let sums = objects.take(self.purges).scan(0, |sum, object| {
            *sum += object.size;
            Some(*sum)
        });
        sums.take_while(|sum| *sum <= self.bytes).count()
    }

    /// How many of the first objects must go to make room for a new object.
    fn count_dropped(&self, objects: &[ObjectMeta], new_bytes: u64) -> usize {
        let rest = Self { purges: self.purges - 1, bytes: self.bytes.saturating_sub(new_bytes) };
        objects.len() - rest.count(objects.iter().rev())
    }
}

impl Context {
    /// Tells the present and the future sources and loads of the groups with this group's name that some records are about to be erased.
    pub(crate) async fn tell_sources(
        &self,
        job: &RunningJob,
        group: &FeatureGroup,
        records: &BTreeSet<&String>,
    ) -> Result<(), Error> {
        self.add_purge(job, group, records.iter().map(|it| xxh3_64(it.as_bytes())).collect()).await
    }

    /// If a group has the rejected messages of a source, tells that source that some of these messages are about to be erased.
    /// Otherwise the source would store these messages again after a reset or a restore.
    pub(crate) async fn tell_rejecting_source(
        &self,
        job: &RunningJob,
        group: &FeatureGroup,
        message_ids: &[String],
    ) -> Result<(), Error> {
        let catalog = Arc::clone(&self.catalog.borrow());
        let source = catalog.sources().find(|it| it.id == group.id.0);
        let target = source.and_then(|it| catalog.group_by_id(FeatureGroupId(it.definition().feature_group_id)));
        let Some((source, target)) = source.zip(target) else { return Ok(()) };
        self.add_purge(job, target, message_ids.iter().map(|it| source.hash_of_rejected(it)).collect()).await
    }

    /// Keeps the runs of a scheduled view that are made again from bringing some of its keys back.
    pub(crate) async fn tell_runs(&self, job: &RunningJob, view: &FeatureGroup, keys: &[String]) -> Result<(), Error> {
        let hashes = keys.iter().map(|key| xxh3_64(key.as_bytes())).collect();
        let list = PurgedRecords { purged_at_ms: self.runtime.now_millis(), hashes, ..PurgedRecords::default() };
        self.delete_lists(&self.store_list(job, &name_of_lists(view), list).await?).await
    }

    /// Stores a list, and then records its purge in the catalog.
    async fn add_purge(&self, job: &RunningJob, group: &FeatureGroup, hashes: Vec<u64>) -> Result<(), Error> {
        let (router, mut attempt) = (self.router.for_caller(job.caller.clone()), 0);
        loop {
            let catalog = router.current_catalog().await?;
            let previous_ms = catalog.last_purge_ms(&group.name);
            // By the clock of the nodes, as the times of all writes are. An erasure without records only returns a stamp.
            let shard = catalog.shards().first().ok_or_else(no_shards)?;
            let now = WriteStamp(self.erase_in_shard(shard.id, group, &[]).await?.stamp);
            let purged_at_ms = (now.micros().cast_unsigned() / 1_000).max(previous_ms + 1);
            let list = PurgedRecords { purged_at_ms, hashes: hashes.clone(), previous_ms, dropped_until_ms: 0 };
            let dropped = self.store_list(job, &group.name, list).await?;
            match router.record_purge(AddPurge { feature_group: group.name.clone(), purged_at_ms, previous_ms }).await {
                Ok(()) => return self.delete_lists(&dropped).await,
                Err(error) if attempt < ATTEMPTS_MAX && error.kind == ErrorKind::Conflict => attempt += 1,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the older lists for which there is no more room.
    async fn store_list(
        &self,
        job: &RunningJob,
        group: &str,
        mut list: PurgedRecords,
    ) -> Result<Vec<ObjectMeta>, Error> {
        let mut older = self.lists_of(group).await?;
        older.truncate(KEPT.count_dropped(&older, (list.encoded_len() + CHECKSUM_BYTES) as u64));
        list.dropped_until_ms = older.last().and_then(time_of).unwrap_or(0);
        let name = format!("{:020}-{}", list.purged_at_ms, job.state.borrow().id);
        let path = self.warehouse.purged_records_directory(group)?.join(name);
        self.warehouse.object_store().put(&path, encode(&list).into()).await?;
        Ok(older)
    }

    /// The ids of the sources that write to a group, or reject messages into that group.
    pub(crate) fn sources_of(&self, group: &FeatureGroup) -> Vec<u32> {
        let catalog = self.catalog.borrow();
        catalog.sources().filter(|it| writes_to(it, group, None)).map(|it| it.id).collect()
    }

    pub(crate) async fn list_purged_records(
        &self,
        caller: &Caller,
        ListPurgedRecordsRequest { feature_group, page_token }: ListPurgedRecordsRequest,
    ) -> Result<ListPurgedRecordsResponse, Error> {
        let group = self.query.current_group(caller, Action::PurgeRecord, &feature_group).await?;
        let deleted = self.catalog.borrow().deleted_groups_named(&group.name);
        deleted.iter().try_for_each(|it| caller.authorize(Action::PurgeRecord, Resource::Group(it)))?;
        let mut lists = self.lists_of(&group.name).await?;
        lists.retain(|it| it.location.filename() > Some(&page_token));
        let (page, later) = lists.split_at(PAGE.count(lists.iter()));
        let last = page.last().filter(|_| !later.is_empty()).and_then(|last| last.location.filename());
        let next_page_token = last.unwrap_or_default().to_owned();
        Ok(ListPurgedRecordsResponse { purges: self.read_lists(page).await?, next_page_token })
    }

    pub(crate) async fn purge_times(&self, group: &FeatureGroup) -> Result<PurgeTimes, Error> {
        let lists = self.read_lists(&self.lists_of(&name_of_lists(group)).await?).await?;
        let times = lists.iter().flat_map(|list| list.hashes.iter().map(|hash| (*hash, list.purged_at_ms)));
        Ok(PurgeTimes(times.collect()))
    }

    async fn read_lists(&self, lists: &[ObjectMeta]) -> Result<Vec<PurgedRecords>, Error> {
        let reads: Vec<_> = lists.iter().map(|list| self.read_list(&list.location)).collect();
        let lists: Vec<_> = stream::iter(reads).buffered(READS_IN_FLIGHT).try_collect().await?;
        Ok(lists.into_iter().flatten().collect())
    }

    async fn read_list(&self, location: &Path) -> Result<Option<PurgedRecords>, Error> {
        let list = decode(&self.warehouse.object_store().get(location).await?.bytes().await?);
        if list.is_none() {
            tracing::warn!(%location, "a list of purged records is damaged, and counts as lost");
        }
        Ok(list)
    }

    /// Deletes the lists of a name, if the last group of that name is being dropped.
    pub(crate) async fn forget_purged_records(&self, group: &FeatureGroup) -> Result<(), Error> {
        let (catalog, name) =
            (self.router.for_caller(Caller::trusted()).current_catalog().await?, name_of_lists(group));
        let needs_lists =
            |other: &FeatureGroup| !catalog.is_dropped(other.id) && name_of_lists(other).eq_ignore_ascii_case(&name);
        let is_needed = match group.schedule {
            Some(_) => catalog.groups_with_deleted().any(|other| needs_lists(other)),
            None => catalog.last_purge_ms(&name) > 0,
        };
        if is_needed { Ok(()) } else { self.delete_lists(&self.lists_of(&name).await?).await }
    }

    /// The oldest first.
    async fn lists_of(&self, group: &str) -> Result<Vec<ObjectMeta>, Error> {
        let directory = self.warehouse.purged_records_directory(group)?;
        let mut lists: Vec<_> = self.warehouse.object_store().list(Some(&directory)).try_collect().await?;
        lists.sort_unstable_by(|one, other| one.location.cmp(&other.location));
        Ok(lists)
    }

    async fn delete_lists(&self, lists: &[ObjectMeta]) -> Result<(), Error> {
        for list in lists {
            match self.warehouse.object_store().delete(&list.location).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// The catalog does not know the lists of a scheduled view, so the sources of a later group with its name must not find them.
fn name_of_lists(group: &FeatureGroup) -> String {
    if group.schedule.is_some() { format!("{}@", group.name) } else { group.name.clone() }
}

/// The message, and then its XXH3 in little-endian. One wrong bit in a hash would bring a purged record back.
fn encode(list: &PurgedRecords) -> Vec<u8> {
    let mut bytes = list.encode_to_vec();
    bytes.extend(xxh3_64(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<PurgedRecords> {
    let (message, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    PurgedRecords::decode(message).ok().filter(|_| xxh3_64(message).to_le_bytes() == *checksum)
}

/// The time of the purge, in milliseconds since the Unix epoch.
fn time_of(list: &ObjectMeta) -> Option<u64> {
    list.location.filename()?.split_once('-')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_with_a_wrong_bit_or_without_its_end_is_not_read() {
        let list = PurgedRecords { purged_at_ms: 20, hashes: vec![1, 2], previous_ms: 10, dropped_until_ms: 5 };
        let bytes = encode(&list);
        assert_eq!(decode(&bytes), Some(list));
        for bit in 0..8 * bytes.len() {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((decode(&damaged), decode(&bytes[..bit / 8])), (None, None), "bit {bit}");
        }
    }

    #[test]
    fn a_new_list_displaces_the_oldest_lists() {
        let list = |size| ObjectMeta {
            location: "00000000000000000017-job".into(),
            last_modified: std::time::UNIX_EPOCH.into(),
            size,
            e_tag: None,
            version: None,
        };
        let (older, limit) = ([40, 30, 20].map(list), |purges, bytes| Limit { purges, bytes });
        let dropped = |limit: Limit| limit.count_dropped(&older, 10);
        assert_eq!(
            [limit(4, 100), limit(3, 100), limit(4, 99), limit(4, 59), limit(4, 5)].map(dropped),
            [0, 1, 1, 2, 3]
        );
        assert_eq!(time_of(&older[0]), Some(17));
    }
}
