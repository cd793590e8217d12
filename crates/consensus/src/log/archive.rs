//! Reads the commands of a replica for a backup, whether or not the replica runs.

use std::io;

use bytes::Bytes;
use granary_proto::internal::{LogChunk, ReadLogRequest, ReadLogResponse};
use openraft::EntryPayload;

use crate::codec::log_id_to_wire;
use crate::log::SharedLog;

/// A response ends with the step that brings it to this size.
const RESPONSE_BYTES: usize = 2 << 20;
/// The log is locked while so many bytes are read.
const STEP_BYTES: usize = 128 << 10;

impl SharedLog {
    /// The first of the requested entries, committed or not. Blocks.
    ///
    /// # Errors
    /// If the log is closed or cannot be read.
    pub fn read_commands(&self, request: &ReadLogRequest) -> io::Result<ReadLogResponse> {
        let (key, index) = ((request.shard, request.replica), request.after_index);
        let (after, end_of_log) = self.read(|wal| {
            let Some(replica) = wal.index.replicas.get(&key) else { return Ok((None, None)) };
            let entry = wal.read_entries(key, index, index.saturating_add(1), 0)?.pop();
            Ok((entry.map(|entry| entry.log_id).or(replica.purged.filter(|id| id.index == index)), replica.last))
        })?;
        let end_of_log = end_of_log.as_ref().map(log_id_to_wire);
        let Some(after) = after else { return Ok(ReadLogResponse { chunk: None, end_of_log }) };
        let (mut last, mut commands, mut bytes) = (after, Vec::new(), 0);
        while bytes < RESPONSE_BYTES {
            let (start, end) = (last.index + 1, request.until_index.saturating_add(1));
            let entries = self.read(|wal| wal.read_entries(key, start, end, STEP_BYTES))?;
            // The log may have been purged since the last step.
            if entries.first().is_none_or(|entry| entry.log_id.index != start) {
                break;
            }
            for entry in entries {
                let command = if let EntryPayload::Normal(command) = entry.payload { command.0 } else { Bytes::new() };
                (last, bytes) = (entry.log_id, bytes + command.len());
                commands.push(command);
            }
        }
        let chunk = LogChunk { after: Some(log_id_to_wire(&after)), last: Some(log_id_to_wire(&last)), commands };
        Ok(ReadLogResponse { chunk: Some(chunk), end_of_log })
    }
}
