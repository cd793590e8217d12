//! The hashes of purged records, which a restore of an earlier moment leaves out.
//!
//! They are apart from the log, so that they also count beyond a gap and for the archives of earlier clusters. Their
//! objects have dense numbers and the catalog has the highest number, so a restore notices a missing object.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use granary_online_store::ExportedCell;
use granary_proto::internal::{ErasedRecord, ErasedRecords};
use granary_types::{FeatureGroupId, WriteStamp};
use object_store::path::Path;
use ring::digest::{SHA256, digest};

use crate::archive::{delete, list_numbered, numbered_path};
use crate::error::if_intact;
use crate::{Error, Repository, frames};

const HASH_LEN: usize = 16;

/// The records of some purges.
#[derive(Debug, Default)]
pub struct Erasures {
    /// The stamp of the last erasure, by the record's hash.
    stamps: HashMap<Bytes, u64>,
    /// The records of other slots need not be hashed.
    slots: HashSet<u32>,
}

impl Erasures {
    /// Whether a later purge has erased a cell.
    pub fn contains(&self, cell: &ExportedCell) -> bool {
        self.slots.contains(&cell.slot.0.into())
            && self.stamps.get(&hash(cell.group, cell.record())) > Some(&cell.changed_at.0)
    }

    /// The stamp of the last erasure, or 0. A record that is written again must get a later stamp.
    pub fn last_stamp(&self) -> u64 {
        self.stamps.values().copied().max().unwrap_or(0)
    }
}

impl Repository {
    /// Stores the records that the shards have erased, with the stamps of their erasures. `known_count` is the catalog's
    /// count of erasures, and the result is the new count.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn add_erasures(
        &self,
        known_count: u64,
        group: FeatureGroupId,
        records: &[(String, WriteStamp)],
    ) -> Result<u64, Error> {
        let erased = |(record, stamp): &(String, WriteStamp)| ErasedRecord {
            hash: hash(group, record.as_bytes()),
            stamp: stamp.0,
            slot: granary_placement::slot_of(record.as_bytes()).0.into(),
        };
        let number = known_count.max(self.last_stored_erasure().await?);
        let mut message = ErasedRecords { records: records.iter().map(erased).collect(), number };
        loop {
            message.number += 1;
            let writer = self.keys.writer(self.erasure_path(message.number)).await?;
            match frames::create(&*self.store, &writer.path, writer.object_of(&message)?).await {
                Err(Error::Overtaken) => {}
                created => return created.map(|()| message.number),
            }
        }
    }

    /// The erasures with these numbers, and all later erasures that are stored.
    ///
    /// # Errors
    /// [`Error::NotRestorable`] if an object is missing or damaged; [`Error::Store`].
    pub async fn erasures(&self, numbers: RangeInclusive<u64>) -> Result<Erasures, Error> {
        let mut erasures = Erasures::default();
        for number in *numbers.start()..=self.last_stored_erasure().await?.max(*numbers.end()) {
            let path = self.erasure_path(number);
            let read = if_intact(self.keys.read_message::<ErasedRecords>(path.clone()).await)?;
            let Some(ErasedRecords { records, .. }) = read.filter(|read| read.number == number) else {
                let reason = format!("the list of the purged records is missing or damaged: path={path}");
                return Err(Error::NotRestorable { wanted: "a moment before a purge".to_owned(), reason });
            };
            for ErasedRecord { hash, stamp, slot } in records {
                erasures.stamps.entry(hash).and_modify(|last| *last = stamp.max(*last)).or_insert(stamp);
                erasures.slots.insert(slot);
            }
        }
        Ok(erasures)
    }

    /// Encrypts the lists from before the backup had a key, because the retention keeps the last list forever.
    pub(crate) async fn encrypt_erasures(&self) -> Result<(), Error> {
        let stored = list_numbered(&*self.store, self.erasures_directory()).await?;
        let Some(oldest) = stored.keys().next() else { return Ok(()) };
        // The oldest list is encrypted last.
        if self.keys.is_plain(self.erasure_path(*oldest)).await? {
            for number in stored.into_keys().rev() {
                let path = self.erasure_path(number);
                if let Some(list) = if_intact(self.keys.read_message::<ErasedRecords>(path.clone()).await)? {
                    self.keys.put_message(path, &list).await?;
                }
            }
        }
        Ok(())
    }

    /// Deletes the erasures that all bases have. The last of them stays, so that no number is used twice.
    pub(crate) async fn delete_needless_erasures(&self) -> Result<(), Error> {
        let count = self.erasures_in_all_states().await?.unwrap_or(0);
        let stored = list_numbered(&*self.store, self.erasures_directory()).await?;
        delete(&*self.store, stored.range(..count).map(|(number, _)| self.erasure_path(*number)).collect()).await
    }

    /// The highest number up to `count`, or up to the last stored erasure, whose object does not exist; or 0.
    pub(crate) async fn last_missing_erasure(&self, count: u64) -> Result<u64, Error> {
        let stored = list_numbered(&*self.store, self.erasures_directory()).await?;
        let last = stored.keys().copied().fold(count, u64::max);
        Ok((1..=last).rfind(|number| !stored.contains_key(number)).unwrap_or(0))
    }

    async fn last_stored_erasure(&self) -> Result<u64, Error> {
        Ok(list_numbered(&*self.store, self.erasures_directory()).await?.into_keys().last().unwrap_or(0))
    }

    pub(crate) fn erasure_path(&self, number: u64) -> Path {
        numbered_path(self.erasures_directory(), number)
    }

    fn erasures_directory(&self) -> Path {
        self.root.clone().join("erasures")
    }
}

fn hash(group: FeatureGroupId, record: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&digest(&SHA256, &[&group.0.to_be_bytes(), record].concat()).as_ref()[..HASH_LEN])
}
