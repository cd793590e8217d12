//! The items of a stream of writes, and how they become writes.

use std::sync::Arc;

use granary_auth::Action;
use granary_types::Error;

use crate::write::key_order::SequencedWrite;
use crate::{DeleteCommand, PutCommand, PutRecordsCommand, Router};

/// An item of a stream of writes.
#[derive(Debug, Clone, PartialEq)]
pub struct IngestItem {
    /// Identifies the item in the outcomes. It must rise from item to item.
    pub number: u64,
    /// The write, or why the item is invalid, which then is its outcome.
    pub write: Result<IngestWrite, Error>,
}

/// A write in a stream. Its own timeout is ignored.
#[derive(Debug, Clone, PartialEq)]
pub enum IngestWrite {
    /// Puts a whole record.
    Put(PutCommand),
    /// Deletes a record.
    Delete(DeleteCommand),
    /// Puts records. Each has a number and an outcome of its own, from the item's number on.
    Records {
        /// Shared with a caller that keeps them for a retry.
        records: Arc<PutRecordsCommand>,
        /// The indexes of the records that are left out, and get no outcome.
        skipped: Vec<u32>,
    },
}

/// A write of a stream, or its number and why it is refused.
pub(super) type Validated = Result<SequencedWrite, (u64, Error)>;

impl IngestItem {
    /// The number of the item's last write.
    ///
    /// # Errors
    /// `Invalid` for no records or too many, and for a skipped record that the item does not have.
    pub(super) fn last_number(&self, router: &Router) -> Result<u64, Error> {
        let Ok(IngestWrite::Records { records, skipped }) = &self.write else { return Ok(self.number) };
        let (count, invalid) = (records.count(), |why: &str| Error::invalid(format!("item {}: {why}", self.number)));
        router.check_batch(count).map_err(|error| invalid(&error.message))?;
        if let Some(index) = skipped.iter().find(|index| **index as usize >= count) {
            return Err(invalid(&format!("it has {count} records, so none with the index {index} can be skipped")));
        }
        self.number.checked_add(count as u64 - 1).ok_or_else(|| invalid("the numbers of its records are too large"))
    }

    /// Converts the item into its writes. Its last number must have been checked.
    pub(super) async fn validate(self, router: &Router) -> Vec<Validated> {
        let number = self.number;
        let validated = async {
            Ok(match self.write? {
                IngestWrite::Put(command) => {
                    router.learn_names(std::slice::from_ref(&command)).await?;
                    let uses_group_ttl = command.ttl.is_none();
                    let write = router.validate_put(Action::PutRecord, command)?;
                    vec![Ok(SequencedWrite { number, write, uses_group_ttl })]
                }
                IngestWrite::Delete(command) => {
                    let group = router.authorized_group(Action::DeleteRecord, &command.group).await?;
                    let write = router.validate_delete(&group, command)?;
                    vec![Ok(SequencedWrite { number, write, uses_group_ttl: true })]
                }
                IngestWrite::Records { records, skipped } => {
                    validate_records(router, number, Arc::unwrap_or_clone(records), skipped).await
                }
            })
        };
        validated.await.unwrap_or_else(|error| vec![Err((number, error))])
    }
}

/// An error that holds for all records is the outcome of each.
async fn validate_records(
    router: &Router,
    first: u64,
    records: PutRecordsCommand,
    mut skipped: Vec<u32>,
) -> Vec<Validated> {
    let (count, uses_group_ttl) = (records.count(), records.ttl.is_none());
    let group = router.group_of_records(&records).await;
    let write_at = group.as_ref().map_err(Error::clone).and_then(|group| router.check_records(group, records));
    skipped.sort_unstable();
    let is_wanted = |index: &usize| skipped.binary_search_by_key(index, |skipped| *skipped as usize).is_err();
    let validate = |index: usize| {
        let number = first + index as u64;
        let write = write_at.as_ref().map_err(Error::clone).and_then(|write_at| write_at(index));
        write.map(|write| SequencedWrite { number, write, uses_group_ttl }).map_err(|error| (number, error))
    };
    (0..count).filter(is_wanted).map(validate).collect()
}
