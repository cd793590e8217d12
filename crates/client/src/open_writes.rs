//! The writes of a stream that have no outcome yet. They are kept, so that they can be sent again.

use std::collections::VecDeque;
use std::sync::Arc;

use granary_router::{DeleteCommand, IngestWrite, PutCommand, PutRecordsCommand};
use granary_runtime::Runtime;
use granary_types::WriteId;
use tokio::sync::mpsc;

use crate::{Delete, Put, Records, Write};

/// The most writes without an outcome that are kept.
const OPEN_WRITES_MAX: usize = 12_288;
/// The most bytes of their texts. A single longer write is sent alone.
const OPEN_BYTES_MAX: usize = 32 << 20;

/// A write without an outcome.
enum Open {
    Single(Box<IngestWrite>),
    /// The record at this index.
    Record(Arc<PutRecordsCommand>, u32),
}

/// The writes of a stream, beginning with the first one without an outcome.
#[derive(Default)]
pub(crate) struct OpenWrites {
    /// The index of the first write in the stream.
    pub(crate) first: u64,
    /// The writes with the bytes of their texts; `None` for a write that has its outcome.
    writes: VecDeque<Option<(Open, usize)>>,
    bytes: usize,
}

impl OpenWrites {
    pub(crate) fn len(&self) -> usize {
        self.writes.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(crate) fn pending(&self) -> usize {
        self.writes.iter().flatten().count()
    }

    pub(crate) fn have_capacity(&self) -> bool {
        self.len() < OPEN_WRITES_MAX && self.bytes < OPEN_BYTES_MAX
    }

    /// The index of the next write without an outcome, from `index` on.
    pub(crate) fn next_pending(&self, index: usize) -> usize {
        let completed = self.writes.iter().skip(index).take_while(|write| write.is_none());
        index + completed.count()
    }

    /// Sends copies of the writes without an outcome from `index` on, as many as the channel has capacity for, and
    /// returns the index of the next one.
    pub(crate) fn send(&self, index: usize, items: &mpsc::Sender<(u64, IngestWrite)>) -> usize {
        let mut next = self.next_pending(index);
        while let Some(Some((write, _))) = self.writes.get(next)
            && let Ok(permit) = items.try_reserve()
        {
            let number = self.first + next as u64;
            let (item, sent) = match write {
                Open::Single(write) => ((number, IngestWrite::clone(write)), 1),
                Open::Record(records, index) => {
                    let rest = records.count() - *index as usize;
                    let later = (*index..).zip(self.writes.range(next..next + rest));
                    let skipped =
                        (0..*index).chain(later.filter_map(|(index, write)| write.is_none().then_some(index)));
                    let records = IngestWrite::Records { records: Arc::clone(records), skipped: skipped.collect() };
                    ((number - u64::from(*index), records), rest)
                }
            };
            permit.send(item);
            next = self.next_pending(next + sent);
        }
        next
    }

    /// Adds a write, with a new write id if it has none.
    pub(crate) fn add(&mut self, write: Write, runtime: &Runtime) {
        let fresh = || Some(WriteId(runtime.random_id()));
        let (bytes, write) = match write {
            Write::Put(Put(command)) => {
                let bytes = command.values.iter().map(|(name, value)| name.len() + value.counted_len()).sum();
                (bytes, IngestWrite::Put(PutCommand { write_id: command.write_id.or_else(fresh), ..command }))
            }
            Write::Delete(Delete(command)) => {
                let bytes = command.group.len() + command.identifier.len() + command.event_time.len();
                (bytes, IngestWrite::Delete(DeleteCommand { write_id: command.write_id.or_else(fresh), ..command }))
            }
            Write::Records(Records(command)) => {
                return self.add_records(PutRecordsCommand { write_id: command.write_id.or_else(fresh), ..command });
            }
        };
        self.push(Open::Single(Box::new(write)), bytes);
    }

    fn add_records(&mut self, records: PutRecordsCommand) {
        let bytes: usize = records.columns.iter().map(|column| column.values.byte_len()).sum();
        let (count, records) = (records.count(), Arc::new(records));
        (0..).take(count).for_each(|index| self.push(Open::Record(Arc::clone(&records), index), bytes / count));
    }

    fn push(&mut self, write: Open, bytes: usize) {
        self.bytes += bytes;
        self.writes.push_back(Some((write, bytes)));
    }

    /// Removes the writes with these numbers, which have their outcome. Returns by how many writes the front has moved.
    pub(crate) fn complete(&mut self, numbers: impl Iterator<Item = u64>) -> usize {
        for number in numbers {
            let index = number.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
            let write = index.and_then(|index| self.writes.get_mut(index)).and_then(Option::take);
            self.bytes -= write.map_or(0, |(_, bytes)| bytes);
        }
        let removed = self.writes.iter().take_while(|write| write.is_none()).count();
        self.writes.drain(..removed);
        self.first += removed as u64;
        removed
    }
}
