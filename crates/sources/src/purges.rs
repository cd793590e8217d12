//! Recognises the messages that are older than a purge of their records, and that would bring these records back.
//!
//! Only a message from before the last purge needs the list of the purged records, so a source without a backlog asks no query service.

use std::time::Duration;

use granary_proto::v1::ListPurgedRecordsRequest;
use granary_proto::v1::jobs_client::JobsClient;
use granary_transport::Channel;
use granary_types::{Error, ErrorKind, Write};
use tokio::sync::OnceCell;
use xxhash_rust::xxh3::xxh3_64;

const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The purges of a group, as far as one version of the catalog has them.
#[derive(Debug)]
pub(crate) struct Purges {
    query_service: Channel,
    group: String,
    /// Milliseconds since the Unix epoch, as all times here; 0 without a purge.
    last_ms: u64,
    /// The hash of each record with the time of its purge, in ascending order.
    records: OnceCell<Vec<(u64, u64)>>,
}

impl Purges {
    pub(crate) fn new(query_service: Channel, group: String, last_ms: u64) -> Self {
        Self { query_service, group, last_ms, records: OnceCell::new() }
    }

    /// Whether the record of a write was purged after a time.
    ///
    /// # Errors
    /// `Unavailable` if the query service fails, or if the warehouse lacks the last purge.
    pub(crate) async fn has_purged(&self, write: &Write, after_ms: i64) -> Result<bool, Error> {
        let after_ms = after_ms.max(0).cast_unsigned();
        if after_ms >= self.last_ms {
            return Ok(false);
        }
        let (records, hash) = (self.records.get_or_try_init(|| self.load()).await?, xxh3_64(write.record.as_bytes()));
        let later = records.partition_point(|it| *it <= (hash, after_ms));
        Ok(records.get(later).is_some_and(|(other, _)| *other == hash))
    }

    async fn load(&self) -> Result<Vec<(u64, u64)>, Error> {
        let (mut client, mut records) = (JobsClient::new(self.query_service.clone()), Vec::new());
        let mut request = ListPurgedRecordsRequest { feature_group: self.group.clone(), page_token: String::new() };
        loop {
            let page = tokio::time::timeout(PAGE_TIMEOUT, client.list_purged_records(request.clone())).await;
            let page = page.map_err(failure)?.map_err(|status| failure(status.message()))?.into_inner();
            records.extend(page.purges.iter().flat_map(|it| it.hashes.iter().map(|hash| (*hash, it.purged_at_ms))));
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                break;
            }
        }
        if records.last().is_none_or(|(_, time_ms)| *time_ms < self.last_ms) {
            let message = "the warehouse has lost the list of the purged records: repeat the purges of the group";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        records.sort_unstable();
        Ok(records)
    }
}

fn failure(reason: impl std::fmt::Display) -> Error {
    let message = format!("ask the query service (kafka.query_service) which records were purged: {reason}");
    Error::new(ErrorKind::Unavailable, message)
}
