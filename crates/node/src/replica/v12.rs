//! Frozen: takes the writes of cluster version 12 from routers. The leader completes some of them from their records.

use std::sync::Arc;

use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{Write, WriteKind, WriteOutcome, WriteV12};
use granary_proto::v12::wrap;
use granary_types::{Error, ErrorKind};
use prost::Message;

use crate::replica::Replica;
use crate::replica::error::{ReplicaError, read_error, store_error};
use crate::replica::write_queue::{AppliedWrites, EntryTimes};

fn needs_record(write: &WriteV12) -> bool {
    write.kind() == WriteKind::Update || write.revert.is_some() || !write.kept_features.is_empty()
}

impl Replica {
    /// Like [`Self::write`]. An update whose record changes before it is applied is `RACED`, and its router repeats it.
    pub(crate) async fn write_v12(&self, writes: Vec<WriteV12>, is_bulk: bool) -> Result<AppliedWrites, ReplicaError> {
        if writes.iter().any(|write| write.based_on != 0) {
            return Err(ReplicaError::Failed(Error::invalid("only a shard's leader merges updates")));
        }
        if writes.iter().any(needs_record) {
            // A refusal must not rest on the state of a deposed leader.
            self.wait_applied(self.group().read_index().await.map_err(read_error)?).await?;
        }
        let (store, room) = (Arc::clone(self.store()), self.entry_bytes_max);
        let merge = move || {
            let (mut entry, mut settled, mut bytes) = (Vec::<Write>::new(), Vec::new(), 0);
            for write in writes {
                let merged = match needs_record(&write) {
                    true if bytes > room => Err(WriteOutcome { status: Status::Raced.into(), ..Default::default() }),
                    true => store.merge_v12(&write).map_err(store_error)?,
                    false => Ok(write),
                };
                bytes += merged.as_ref().map_or(0, Message::encoded_len);
                settled.push(merged.map(|write| entry.push(wrap(write))).err());
            }
            Ok::<_, ReplicaError>((entry, settled))
        };
        let failed = |error| ReplicaError::Failed(Error::new(ErrorKind::Internal, format!("merge updates: {error}")));
        let (entry, settled) = self.runtime().blocking(merge).await.map_err(failed)??;
        let applied = match (entry.is_empty(), is_bulk) {
            (true, _) => AppliedWrites {
                index: self.group().applied_index(),
                outcomes: Vec::new(),
                times: EntryTimes::default(),
            },
            (false, true) => self.write_bulk(entry).await?,
            (false, false) => self.write(entry).await?,
        };
        let mut outcomes = applied.outcomes.into_iter();
        let outcomes = settled.into_iter().map_while(|settled| settled.or_else(|| outcomes.next())).collect();
        Ok(AppliedWrites { outcomes, ..applied })
    }
}
