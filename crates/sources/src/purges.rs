//! Recognises the messages that are older than a purge of their records, and that would bring these records back.
//!
//! Only a message from before the last purge needs the list of the purged records, so a source without a backlog asks no query service.

use std::sync::Arc;
use std::time::Duration;

use granary_proto::v1::jobs_client::JobsClient;
use granary_proto::v1::{ListPurgedRecordsRequest, PurgedRecords, Source};
use granary_transport::Channel;
use granary_types::{Error, ErrorKind, EventTime, RecordIdentifier};
use tokio::sync::OnceCell;
use xxhash_rust::xxh3::xxh3_64;

use crate::dating::Dating;
use crate::dead_letter::MessageId;

const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
const IN_DOUBT: &str = "the record was purged, and the message may be older than the purge, because its timestamp is missing, or \
                        is not trusted since a producer's clock was ahead: purge the message, or replay with --overwrite";

pub(crate) enum Verdict {
    /// The record was not purged after the message.
    New,
    Purged,
    /// The message is rejected for this reason.
    InDoubt(Error),
    /// No list has the record, but the lists do not tell for a message of this age.
    Unchecked(Gap),
    /// As `Unchecked`, but a `resume` has accepted each cause that concerns the message.
    Accepted(Gap),
}

/// The old messages in which a source cannot recognise all purged records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Gap {
    /// In milliseconds since the Unix epoch; 0 if there are no such messages.
    pub(crate) until_ms: u64,
    /// The time of the last purge whose list is missing; 0 if no list is missing.
    pub(crate) missing_list_ms: u64,
    /// Names each cause, because a `resume` accepts all causes at once.
    pub(crate) reason: String,
    /// What a person should do who needs the messages.
    advice: &'static str,
}

/// The purges of a group, as far as one version of the catalog has them. All times are milliseconds since the Unix epoch.
#[derive(Debug)]
pub(crate) struct Purges {
    query_service: Channel,
    group: String,
    /// Not the current source, in which another consumer's stop may have named a gap that nobody has accepted yet.
    source: Arc<Source>,
    lists: OnceCell<Lists>,
}

#[derive(Debug)]
struct Lists {
    /// The hash of each record with the time of its purge, in ascending order.
    records: Vec<(u64, u64)>,
    gap: Gap,
}

impl Purges {
    pub(crate) fn new(query_service: Channel, group: String, source: Arc<Source>) -> Self {
        Self { query_service, group, source, lists: OnceCell::new() }
    }

    /// Compares a message with the purges of its record, which is `None` if the message's key cannot be read.
    ///
    /// # Errors
    /// `Unavailable` if the query service fails.
    pub(crate) async fn judge(&self, record: Option<&RecordIdentifier>, message: Dating) -> Result<Verdict, Error> {
        let (earliest_ms, latest_ms) = message.range_ms();
        if earliest_ms >= self.source.purged_at_ms {
            return Ok(Verdict::New);
        }
        let lists @ Lists { gap, .. } = self.lists.get_or_try_init(|| self.load()).await?;
        Ok(match record.map_or(0, |it| lists.last_purge_ms(xxh3_64(it.as_bytes()))) {
            purged_at_ms if purged_at_ms > latest_ms => Verdict::Purged,
            purged_at_ms if purged_at_ms > earliest_ms => Verdict::InDoubt(Error::invalid(IN_DOUBT)),
            _ if gap.until_ms <= earliest_ms => Verdict::New,
            _ if gap.is_accepted(&self.source, earliest_ms) => Verdict::Accepted(gap.clone()),
            _ => Verdict::Unchecked(gap.clone()),
        })
    }

    /// Whether this run or an earlier run has rejected a message, and the message was then purged from the rejected messages.
    ///
    /// # Errors
    /// `Unavailable` if the query service fails.
    pub(crate) async fn has_rejected(&self, id: MessageId, message: Dating) -> Result<bool, Error> {
        let (earliest_ms, _) = message.range_ms();
        if earliest_ms >= self.source.purged_at_ms {
            return Ok(false);
        }
        let (lists, run) = (self.lists.get_or_try_init(|| self.load()).await?, self.source.run());
        // Without ids of topics, only a rejected message that is still there would prove that the topic is the same.
        let runs = if run.topic_id.is_empty() { 1..=id.run } else { run.runs_of_same_topic(id.run) };
        let mut hashes = runs.map(|run| self.source.hash_of_rejected(&MessageId { run, ..id }.to_string()));
        Ok(hashes.any(|hash| lists.last_purge_ms(hash) > earliest_ms))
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
                return Ok(Lists { records, gap: Gap::find(&links, &self.source) });
            }
        }
    }
}

impl Lists {
    /// 0 if no list has the hash.
    fn last_purge_ms(&self, hash: u64) -> u64 {
        let last = self.records[..self.records.partition_point(|(other, _)| *other <= hash)].last();
        last.filter(|(other, _)| *other == hash).map_or(0, |(_, time_ms)| *time_ms)
    }
}

impl Gap {
    /// Follows the purges back from the last purge to the first list that is missing. `lists` ascend by time.
    fn find(lists: &[PurgedRecords], source: &Source) -> Self {
        let follow = |next_ms, it: &PurgedRecords| if it.purged_at_ms == next_ms { it.previous_ms } else { next_ms };
        let missing_ms = lists.iter().rev().fold(source.purged_at_ms, follow);
        let is_displaced = missing_ms > 0 && lists.iter().any(|it| it.dropped_until_ms >= missing_ms);
        let advice = match (is_displaced, missing_ms) {
            // To repeat these purges now would displace further lists.
            (true, _) => "resume the source, and repeat the purges once it has caught up",
            (false, 0) => "repeat the purges with the present identifiers, and then resume the source",
            (false, _) => {
                "restore the lists or repeat all purges up to that time with the present identifiers, because earlier lists may be \
                 lost too, and then resume the source"
            }
        };
        let missing = match is_displaced {
            true => "later purges have displaced the lists of the records that were purged until",
            false => "the warehouse has lost the list of the records that were purged at",
        };
        let causes =
            [(missing, missing_ms), ("the messages have got other record identifiers at", source.key_changed_at_ms)];
        let causes = causes.iter().filter(|(_, time_ms)| *time_ms > 0).map(|(cause, time_ms)| {
            format!("{cause} {}", EventTime::from_nanos(i128::from(*time_ms) * 1_000_000).unwrap_or(EventTime::MAX))
        });
        Self {
            until_ms: missing_ms.max(source.key_changed_at_ms),
            missing_list_ms: missing_ms,
            reason: Vec::from_iter(causes).join(", and "),
            advice,
        }
    }

    /// Whether the last stop of the source has named all causes that concern a message. A list can be lost at any time, so a stop
    /// for a later change of the key says nothing about the list.
    fn is_accepted(&self, source: &Source, message_ms: u64) -> bool {
        (self.missing_list_ms <= message_ms || self.missing_list_ms == source.missing_list_ms)
            && source.key_changed_at_ms <= message_ms.max(source.unchecked_until_ms)
    }

    /// Why a message stays rejected in a replay.
    pub(crate) fn refusal(&self) -> Error {
        Error::invalid(format!(
            "the message may belong to a purged record, because {}: purge the message, or replay with --overwrite",
            self.reason
        ))
    }

    /// Why the source stops.
    pub(crate) fn stop_reason(&self) -> String {
        format!(
            "{}, so a message that is older, or whose timestamp is not trusted, may bring a purged record back: reset the source \
             to a later start, or {}",
            self.reason, self.advice
        )
    }
}

fn failure(reason: impl std::fmt::Display) -> Error {
    let message = format!("ask the query service (kafka.query_service) which records were purged: {reason}");
    Error::new(ErrorKind::Unavailable, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_ends_at_the_last_missing_list_or_change_of_the_key() {
        let gap = |links: &[(u64, u64, u64)], key_changed_at_ms| {
            let list = |&(purged_at_ms, previous_ms, dropped_until_ms)| PurgedRecords {
                purged_at_ms,
                previous_ms,
                dropped_until_ms,
                hashes: Vec::new(),
            };
            let source = Source { purged_at_ms: 30, key_changed_at_ms, ..Source::default() };
            let Gap { until_ms, reason, .. } = Gap::find(&Vec::from_iter(links.iter().map(list)), &source);
            let causes = ["lost", "displaced", "identifiers"].into_iter().filter(|it| reason.contains(it));
            format!("{until_ms} {}", Vec::from_iter(causes).join(" "))
        };
        assert_eq!(gap(&[(10, 0, 0), (20, 10, 0), (30, 20, 0)], 0), "0 ");
        assert_eq!(gap(&[], 0), "30 lost");
        assert_eq!(gap(&[(10, 0, 0), (30, 20, 0)], 0), "20 lost");
        assert_eq!(gap(&[(10, 0, 0), (21, 10, 0), (30, 20, 0)], 0), "20 lost", "the catalog has no purge at 21");
        assert_eq!(gap(&[(20, 10, 10), (30, 20, 0)], 0), "10 displaced");
        assert_eq!(gap(&[(30, 20, 10)], 0), "20 lost");
        assert_eq!(gap(&[(30, 0, 0)], 40), "40 identifiers");
        assert_eq!(gap(&[(30, 20, 20)], 15), "20 displaced identifiers");
    }

    #[test]
    fn a_resume_accepts_only_the_causes_that_its_stop_has_named() {
        // The list of the purge at 30 is missing, and the key has changed at 40.
        let is_accepted = |(unchecked_until_ms, missing_list_ms), message_ms| {
            let source = Source {
                purged_at_ms: 30,
                key_changed_at_ms: 40,
                unchecked_until_ms,
                missing_list_ms,
                ..Source::default()
            };
            Gap::find(&[], &source).is_accepted(&source, message_ms)
        };
        let stops = [(40, 30), (40, 0), (40, 20), (30, 30), (0, 0)];
        assert_eq!(stops.map(|stop| is_accepted(stop, 10)), [true, false, false, false, false]);
        assert_eq!(stops.map(|stop| is_accepted(stop, 35)), [true, true, true, false, false]);
    }
}
