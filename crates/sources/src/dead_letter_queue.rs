//! Reads a source's dead letter queue, which is the feature group with its rejected messages.
//!
//! Each run that rejects a message stores a record of its own. All these records are one message, which has the time of its first
//! rejection, and its place in its partition.

use futures::future::try_join_all;
use granary_proto::v1::SourceRun;
use granary_router::{Consistency, GetCommand, ListCommand, Router};
use granary_types::rejected_messages::REJECTED_AT;
use granary_types::{Error, EventTime};

use crate::dead_letter::{MessageId, Rejected};
use crate::encoder::Definitions;

pub(crate) const RECORDS_PER_READ: usize = 128;
/// A list has at most so many records.
const RECORDS_MAX: usize = 1_000_000;

pub(crate) struct RejectedGroup<'a> {
    router: &'a Router,
    definitions: &'a Definitions,
}

/// The ids of the records that one offset of one topic has, by ascending run. Never empty.
pub(crate) type Place = Vec<MessageId>;

/// The records of one message, by ascending run. Never empty.
#[derive(Debug, Clone)]
pub(crate) struct Copies(pub(crate) Vec<Rejected>);

impl Copies {
    pub(crate) fn last(&self) -> &Rejected {
        self.0.last().expect("a message has a record")
    }

    /// In milliseconds since the Unix epoch.
    pub(crate) fn first_rejected_ms(&self) -> i64 {
        self.0.iter().map(|it| it.rejected_at_us / 1_000).min().expect("a message has a record")
    }
}

impl<'a> RejectedGroup<'a> {
    pub(crate) fn new(router: &'a Router, definitions: &'a Definitions) -> Self {
        Self { router, definitions }
    }

    /// The places of the messages, in the order in which a replay writes the messages.
    pub(crate) async fn list(&self) -> Result<Vec<Place>, Error> {
        let (run, mut listed, mut after) = (self.definitions.source.run(), Vec::new(), None);
        loop {
            let command = ListCommand {
                group: self.definitions.rejected_group.name.clone(),
                after,
                limit: 1_000,
                soft_deleted: false,
                features: Some(vec![REJECTED_AT.to_owned()]),
                timeout: None,
            };
            let page = self.router.list_records(command).await?;
            listed.extend(
                page.records
                    .iter()
                    .filter_map(|it| Some((MessageId::parse(&it.identifier)?, it.record.as_ref()?.event_time))),
            );
            after = page.next;
            if after.is_none() || listed.len() > 2 * RECORDS_MAX {
                listed.sort_unstable_by_key(|(id, _)| (position(run, *id), id.run));
                listed.truncate(RECORDS_MAX + 1);
            }
            if after.is_none() {
                // The last place of a list that was cut off may lack some of its records.
                if let Some(&(cut, _)) = listed.get(RECORDS_MAX) {
                    listed.retain(|(id, _)| position(run, *id) != position(run, cut));
                }
                return Ok(in_order_of_reading(run, &listed));
            }
        }
    }

    /// Leaves out the records that are gone. A place has several messages if Kafka has lost messages, and has used their offsets again.
    pub(crate) async fn read(&self, places: &[Place]) -> Result<Vec<Copies>, Error> {
        let (mut messages, run) = (Vec::with_capacity(places.len()), self.definitions.source.run());
        let mut records = Vec::with_capacity(places.len());
        for ids in places.concat().chunks(RECORDS_PER_READ) {
            records.extend(try_join_all(Vec::from_iter(ids.iter().map(|id| self.get(*id)))).await?);
        }
        for record in records.into_iter().flatten() {
            let identity = |it: &Rejected| (position(run, it.id), it.identity());
            match messages.last_mut() {
                Some(Copies(copies)) if identity(&copies[0]) == identity(&record) => copies.push(record),
                _ => messages.push(Copies(vec![record])),
            }
        }
        Ok(messages)
    }

    async fn get(&self, id: MessageId) -> Result<Option<Rejected>, Error> {
        let command = GetCommand {
            group: self.definitions.rejected_group.name.clone(),
            identifier: id.to_string(),
            features: Vec::new(),
            consistency: Consistency::Linearizable,
            timeout: None,
        };
        self.router.get(command).await?.map(|record| Rejected::of_record(id, &record)).transpose()
    }
}

/// The first run that has read the topic of a message, its partition, and its offset.
fn position(run: &SourceRun, id: MessageId) -> (u32, u32, u64) {
    (*run.runs_of_same_topic(id.run).start(), id.partition, id.offset)
}

/// Merges the partitions of each topic by the times of the first rejections. Each partition keeps its order, whatever the clocks
/// and the runs were. `listed` ascends by position and run.
fn in_order_of_reading(run: &SourceRun, listed: &[(MessageId, EventTime)]) -> Vec<Place> {
    let (mut places, mut next) = (Vec::<(_, Place)>::new(), None);
    for records in listed.chunk_by(|(one, _), (other, _)| position(run, *one) == position(run, *other)).rev() {
        let (topic, partition, _) = position(run, records[0].0);
        // A message was in the topic when the next message of its partition was read.
        let next_time = next.filter(|(of, _)| *of == (topic, partition)).map(|(_, time)| time);
        let time = records.iter().map(|(_, time)| *time).chain(next_time).min().expect("a place has a record");
        next = Some(((topic, partition), time));
        places.push(((topic, time), records.iter().map(|(id, _)| *id).collect()));
    }
    places.reverse();
    places.sort_by_key(|(key, _)| *key);
    places.into_iter().map(|(_, place)| place).collect()
}
