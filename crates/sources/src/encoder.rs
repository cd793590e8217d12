//! Turns messages into checked writes: to the source's group, or to its rejected messages.

use std::sync::Arc;

use granary_proto::internal::SourceOffset;
use granary_proto::v1::Source;
use granary_router::{Router, SourceWrite};
use granary_types::{Error, ErrorKind, FeatureGroup, RecordIdentifier, WriteKind};
use tokio::runtime::Handle;

use crate::Connection;
use crate::context::Context;
use crate::dead_letter::{MessageId, Rejected};
use crate::format::debezium::DELETE_HINT;
use crate::format::{Format, Json};
use crate::kafka::Message;
use crate::mapping::{Mapping, Outcome, Record};
use crate::purges::Purges;

/// A source and its two groups, as one version of the catalog has them.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Definitions {
    pub(crate) source: Arc<Source>,
    pub(crate) group: Arc<FeatureGroup>,
    pub(crate) rejected_group: Arc<FeatureGroup>,
}

#[derive(Debug)]
pub(crate) struct Encoder {
    pub(crate) definitions: Definitions,
    pub(crate) mapping: Mapping,
    pub(crate) purges: Purges,
    format: Format,
    /// With the source as its caller.
    router: Router,
}

impl Encoder {
    /// Blocks while the expressions are planned.
    pub(crate) fn new(
        definitions: Definitions,
        connection: &Connection,
        router: Router,
        context: &Context,
    ) -> Result<Self, Error> {
        let definition = definitions.source.definition();
        let (mapping, format) = (
            Mapping::plan(definition, &definitions.group, &*context.engine)?,
            Format::new(definition, connection, Handle::current())?,
        );
        let purges =
            Purges::new(context.query_service.clone(), definitions.group.name.clone(), Arc::clone(&definitions.source));
        Ok(Self { definitions, mapping, purges, format, router })
    }

    /// Makes the write of each message to the source's group. `place` returns the id and the offset of the message at an index.
    /// Blocks.
    ///
    /// # Errors
    /// `Unavailable` if the schema registry fails, which is no fault of a message.
    pub(crate) fn encode(
        &self,
        messages: &[Message],
        place: impl Fn(usize) -> (MessageId, SourceOffset),
    ) -> Result<Vec<Outcome<SourceWrite>>, Error> {
        let mut values = Vec::with_capacity(messages.len());
        for message in messages {
            match self.json_of(message) {
                Err(error) if error.kind != ErrorKind::Invalid => return Err(error),
                value => values.push(value),
            }
        }
        let values = values.iter().map(|value| value.as_ref().map(Option::as_ref).map_err(Error::clone));
        let records = self.mapping.map(messages.iter().zip(values)).into_iter().enumerate();
        Ok(records.map(|(index, record)| record?.map(|record| self.write(record, place(index))).transpose()).collect())
    }

    /// The record of a message that may not fit otherwise; `None` if its key cannot be read. Blocks.
    pub(crate) fn record_of(&self, message: &Message) -> Option<RecordIdentifier> {
        self.mapping.record_of(message, self.json_of(message).ok().flatten().as_ref())
    }

    fn json_of<'a>(&self, message: &'a Message) -> Outcome<Json<'a>> {
        match &message.value {
            Some(value) => self.format.to_json(value).map(Some),
            // The tombstone follows the delete, for Kafka's compaction.
            None if self.definitions.source.definition().is_debezium() => Ok(None),
            None => Err(Error::invalid("the message has no value")),
        }
    }

    fn write(&self, record: Record<'_>, (id, offset): (MessageId, SourceOffset)) -> Result<SourceWrite, Error> {
        let is_delete = record.0 == WriteKind::SoftDelete;
        match self.router.source_write(&self.definitions.group, record, offset, id.write_id(offset.source)) {
            Err(error) if is_delete => Err(Error::invalid(format!("{error}; {DELETE_HINT}"))),
            // Debezium fills the columns that it does not know with zeros, and such a delete would delete nothing.
            Ok(write) if is_delete && write.write().event_time.nanos() == 0 => Err(Error::invalid(DELETE_HINT)),
            result => result,
        }
    }

    /// The put or the delete of a rejected message.
    pub(crate) fn encode_rejected(
        &self,
        kind: WriteKind,
        rejected: &Rejected,
        offset: SourceOffset,
    ) -> Result<SourceWrite, Error> {
        let Definitions { source, rejected_group, .. } = &self.definitions;
        let values =
            if kind == WriteKind::Put { rejected.values(&source.definition().topic) } else { rejected.key_values() };
        self.router.source_write(rejected_group, (kind, values), offset, rejected.id.write_id(source.id))
    }
}
