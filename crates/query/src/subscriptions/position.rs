//! Which events of a feature group a subscriber has got, and the text by which the subscriber keeps that.
//!
//! A restore closes the streams of the shards that it replaces. Their events are then only in the table.

use std::collections::BTreeMap;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use granary_catalog::CatalogView;
use granary_offline_store::{EFFECTIVE_STAMP, SEQUENCE, STREAM, WRITE_STAMP};
use granary_types::{ApiError, ErrorKind, FeatureGroup, StreamId};
use prost::Message;

use super::loads::LoadProgress;
use crate::change_logs::Progress;

/// The events that a subscriber has.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Position {
    /// A group of another cluster can have the same id.
    #[prost(uint32, tag = "1")]
    group: u32,
    #[prost(uint64, tag = "2")]
    group_created_at_ms: u64,
    /// By the text of the stream id. It has all open streams.
    #[prost(btree_map = "string, message", tag = "3")]
    pub(super) streams: BTreeMap<String, Progress>,
    /// The subscriber has the events of all other streams up to this stamp.
    #[prost(uint64, tag = "4")]
    pub(super) others_until: u64,
    /// Whether a closed stream may have further events.
    #[prost(bool, tag = "5")]
    lacks_closed_streams: bool,
    /// The cluster that has sent the position. A clone has the group's id too, but another history.
    #[prost(string, tag = "6")]
    cluster: String,
    /// As in the message that had the position.
    #[prost(int64, tag = "7")]
    pub(super) table_changed_at_us: i64,
    /// `None` in a position of version 0.1.0, which gets the loads from now on.
    #[prost(message, optional, tag = "8")]
    pub(super) loads: Option<LoadProgress>,
}

impl Position {
    /// A position without streams.
    pub(super) fn of(group: &FeatureGroup, catalog: &CatalogView) -> Self {
        let cluster = catalog.cluster.to_string();
        Self { group: group.id.0, group_created_at_ms: group.created_at_ms, cluster, ..Self::default() }
    }

    /// Reads the result of [`Self::text`].
    ///
    /// # Errors
    /// `Invalid` for any other text; `Conflict` for a position in another group, or from a cluster that this cluster does not continue.
    pub(super) fn parse(text: &str, group: &FeatureGroup, catalog: &CatalogView) -> Result<Self, ApiError> {
        let position = Self::of_text(text).ok_or_else(|| ApiError::invalid("the position is damaged or incomplete"))?;
        if (position.group, position.group_created_at_ms) != (group.id.0, group.created_at_ms) {
            let message =
                format!("the position is from another feature group, or from an earlier group named {:?}", group.name);
            return Err(ApiError::new(ErrorKind::Conflict, message));
        }
        if !position.cluster.parse().is_ok_and(|cluster| cluster == catalog.cluster || catalog.continues(cluster)) {
            let message = "the position is from another cluster, such as a clone or the source of a clone, so read the group again, \
                           and subscribe anew";
            return Err(ApiError::new(ErrorKind::Conflict, message));
        }
        Ok(Self { cluster: catalog.cluster.to_string(), ..position })
    }

    fn of_text(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (message, checksum) = bytes.split_last_chunk()?;
        Self::decode(message).ok().filter(|_| crc32fast::hash(message) == u32::from_le_bytes(*checksum))
    }

    /// The message in protobuf and its CRC-32, in Base64 for URLs.
    pub(super) fn text(&self) -> String {
        let mut bytes = self.encode_to_vec();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Starts before all events. The table has already lost the rows up to `removed_until_us`.
    pub(super) fn start_at_beginning(&mut self, streams: &[StreamId], removed_until_us: i64) {
        let start = Progress { complete_until_us: removed_until_us, ..Progress::default() };
        self.streams = streams.iter().map(|stream| (stream.to_string(), start)).collect();
        (self.lacks_closed_streams, self.loads) = (true, Some(LoadProgress::default()));
    }

    /// Starts after the present end of each open stream.
    pub(super) fn start_after(&mut self, ends: impl Iterator<Item = (StreamId, Progress)>, now_us: i64) {
        self.streams = ends.map(|(stream, end)| (stream.to_string(), end)).collect();
        self.others_until = self.streams.values().map(|end| end.stamp).fold(now_us.cast_unsigned() * 1_000, u64::max);
    }

    /// Adds the open streams that are newer than the position, and notes whether a stream of the position is closed.
    pub(super) fn follow_streams(&mut self, open: &[StreamId]) {
        let start = self.start_of_new_stream();
        for stream in open {
            self.streams.entry(stream.to_string()).or_insert(start);
        }
        self.lacks_closed_streams |= self.streams.len() > open.len();
    }

    fn start_of_new_stream(&self) -> Progress {
        let complete_until_us = self.streams.values().map(|it| it.complete_until_us).min().unwrap_or(0);
        Progress { complete_until_us, ..Progress::default() }
    }

    pub(super) fn lacks_closed_streams(&self) -> bool {
        self.lacks_closed_streams
    }

    /// Removes the closed streams, after the subscriber has got all their events.
    pub(super) fn finish_closed_streams(&mut self, open: &[StreamId]) {
        let mut closed = std::mem::take(&mut self.streams);
        self.streams = open.iter().filter_map(|stream| closed.remove_entry(&stream.to_string())).collect();
        self.others_until = closed.values().map(|it| it.stamp).fold(self.others_until, u64::max);
        self.lacks_closed_streams = false;
    }

    /// The last event of an open stream that the subscriber has.
    pub(super) fn sequence(&self, stream: StreamId) -> u64 {
        self.streams[&stream.to_string()].sequence
    }

    /// Takes over the times of a stream's end, if the subscriber has all events up to that end.
    pub(super) fn reach(&mut self, stream: StreamId, end: Progress) {
        if let Some(progress) = self.streams.get_mut(&stream.to_string()).filter(|it| it.sequence >= end.sequence) {
            progress.raise_to(end);
        }
    }

    /// Moves past some events, which have the columns of a table, and are in order within each stream.
    pub(super) fn advance(&mut self, rows: &RecordBatch, group: &FeatureGroup) {
        self.loads.iter_mut().for_each(|loads| loads.advance(rows, group));
        let column = |name| rows.column_by_name(name).expect("each selection has the provenance");
        let [sequences, written, effective] =
            [SEQUENCE, WRITE_STAMP, EFFECTIVE_STAMP].map(|it| column(it).as_primitive::<Int64Type>());
        let (streams, start) = (column(STREAM).as_string::<i32>(), self.start_of_new_stream());
        let is_last_of_run = |row: &usize| row + 1 == rows.num_rows() || streams.value(row + 1) != streams.value(*row);
        for row in (0..rows.num_rows()).filter(is_last_of_run).filter(|row| sequences.is_valid(*row)) {
            let stamp = if effective.is_valid(row) { effective.value(row) } else { written.value(row) };
            let sequence = sequences.value(row).cast_unsigned();
            let event = Progress { sequence, stamp: stamp.cast_unsigned(), complete_until_us: stamp / 1_000 };
            self.streams.entry(streams.value(row).to_owned()).or_insert(start).raise_to(event);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_has_its_golden_text_and_no_part_of_the_text_is_a_position() {
        let streams = [("a-1-1".to_owned(), Progress { sequence: 3, stamp: 4, complete_until_us: 5 })].into();
        let position = Position {
            loads: None,
            group: 1,
            group_created_at_ms: 2,
            streams,
            others_until: 6,
            lacks_closed_streams: true,
            cluster: "a".to_owned(),
            table_changed_at_us: 7,
        };
        let text = position.text();
        assert_eq!(text, "CAEQAhoPCgVhLTEtMRIGCAMQBBgFIAYoATIBYTgHnizOyw");
        assert_eq!(Position::of_text(&text), Some(position));
        assert!((0..text.len()).all(|len| Position::of_text(&text[..len]).is_none()));
    }
}
