//! Recognises the messages that are older than a purge of their records, and that would bring these records back.
//!
//! Only a message from before the last purge needs the list of the purged records, so a source without a backlog asks no query service.

use std::sync::Arc;
use std::time::Duration;

use granary_proto::v1::jobs_client::JobsClient;
use granary_proto::v1::{ListPurgedRecordsRequest, PurgedRecords, Source};
use granary_transport::Channel;
use granary_types::{Error, ErrorKind, RecordIdentifier};
use tokio::sync::OnceCell;
use xxhash_rust::xxh3::xxh3_64;

use crate::dating::Dating;
use crate::halt::Halt;

const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
const IN_DOUBT: &str = "the record was purged, and the message may be older than the purge, because its timestamp is missing, or \
                        is not trusted since a producer's clock was ahead: purge the message, or replay with --overwrite";

pub(crate) enum Verdict {
    /// The record was not purged after the message.
    New,
    Purged,
    /// The message is rejected for this reason.
    InDoubt(Error),
}

/// The purges of a group, as far as one version of the catalog has them. All times are milliseconds since the Unix epoch.
#[derive(Debug)]
pub(crate) struct Purges {
    query_service: Channel,
    group: String,
    source: Arc<Source>,
    lists: OnceCell<Lists>,
}

#[derive(Debug)]
struct Lists {
    /// The hash of each record with the time of its purge, in ascending order.
    records: Vec<(u64, u64)>,
    /// The time of the last purge whose list is lost, or 0.
    lost_ms: u64,
}

impl Purges {
    pub(crate) fn new(query_service: Channel, group: String, source: Arc<Source>) -> Self {
        Self { query_service, group, source, lists: OnceCell::new() }
    }

    /// Compares a message with the purges of its record.
    ///
    /// # Errors
    /// `Failed` if the query service fails; `LostPurge` if the answer may be in a lost list.
    pub(crate) async fn judge(&self, record: &RecordIdentifier, message: Dating) -> Result<Verdict, Halt> {
        Ok(if self.has_purged(record, message.latest_ms).await? {
            Verdict::Purged
        } else if message.trusted_ms.is_none() && self.has_purged(record, 0).await? {
            Verdict::InDoubt(Error::invalid(IN_DOUBT))
        } else {
            Verdict::New
        })
    }

    /// Whether a record was purged after a time.
    async fn has_purged(&self, record: &RecordIdentifier, after_ms: i64) -> Result<bool, Halt> {
        let after_ms = after_ms.max(0).cast_unsigned();
        if after_ms >= self.source.purged_at_ms {
            return Ok(false);
        }
        let Lists { records, lost_ms } = self.lists.get_or_try_init(|| self.load()).await?;
        if *lost_ms > after_ms.max(self.source.lost_purge_ms) {
            return Err(Halt::LostPurge(*lost_ms));
        }
        let hash = xxh3_64(record.as_bytes());
        let later = records.partition_point(|it| *it <= (hash, after_ms));
        Ok(records.get(later).is_some_and(|(other, _)| *other == hash))
    }

    async fn load(&self) -> Result<Lists, Error> {
        let (mut client, mut records, mut links) =
            (JobsClient::new(self.query_service.clone()), Vec::new(), Vec::new());
        let mut request = ListPurgedRecordsRequest { feature_group: self.group.clone(), page_token: String::new() };
        loop {
            let page = tokio::time::timeout(PAGE_TIMEOUT, client.list_purged_records(request.clone())).await;
            let page = page.map_err(failure)?.map_err(|status| failure(status.message()))?.into_inner();
            for mut list in page.purges {
                records.extend(std::mem::take(&mut list.hashes).into_iter().map(|hash| (hash, list.purged_at_ms)));
                links.push(list);
            }
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                records.sort_unstable();
                return Ok(Lists { records, lost_ms: last_lost(&links, self.source.purged_at_ms) });
            }
        }
    }
}

/// Follows the purges back from the last purge, and returns the time of the first list that is missing although there was room for
/// it; 0 if none is. `lists` ascend by time.
fn last_lost(lists: &[PurgedRecords], last_ms: u64) -> u64 {
    let missing_ms =
        lists.iter().rev().fold(last_ms, |next, it| if it.purged_at_ms == next { it.previous_ms } else { next });
    if lists.iter().any(|it| it.dropped_until_ms >= missing_ms) { 0 } else { missing_ms }
}

fn failure(reason: impl std::fmt::Display) -> Error {
    let message = format!("ask the query service (kafka.query_service) which records were purged: {reason}");
    Error::new(ErrorKind::Unavailable, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_lost_unless_it_was_dropped_for_room() {
        let lost = |links: &[(u64, u64, u64)]| {
            let list = |&(purged_at_ms, previous_ms, dropped_until_ms)| PurgedRecords {
                purged_at_ms,
                previous_ms,
                dropped_until_ms,
                hashes: Vec::new(),
            };
            last_lost(&Vec::from_iter(links.iter().map(list)), 30)
        };
        assert_eq!(lost(&[(10, 0, 0), (20, 10, 0), (30, 20, 0)]), 0);
        assert_eq!(lost(&[]), 30);
        assert_eq!(lost(&[(10, 0, 0), (30, 20, 0)]), 20);
        assert_eq!(lost(&[(10, 0, 0), (21, 10, 0), (30, 20, 0)]), 20, "the catalog has never had the purge at 21");
        assert_eq!(lost(&[(20, 10, 10), (30, 20, 0)]), 0);
        assert_eq!(lost(&[(30, 20, 10)]), 20);
        assert_eq!(lost(&[(40, 30, 30)]), 0, "a later purge has dropped the list");
    }
}
