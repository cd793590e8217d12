//! Reads a file on its own thread, and maps each write to its line or row in the file.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Context as _;
use granary_client::Write;
use granary_types::{Error, ErrorKind};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// The number of jumps that are remembered. More than the number of writes without an outcome.
const JUMPS_MAX: usize = 1 << 15;

/// The writes of files with the positions of their rows, until their end or the first row that cannot be parsed. Reading stops there, because the start of
/// the next row is unknown.
pub(super) type Rows = Box<dyn Iterator<Item = Result<(Vec<Position>, Write), Error>> + Send>;

/// Where a write comes from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// The index of the file.
    pub(super) file: usize,
    /// `line` or `row`.
    pub(super) unit: &'static str,
    /// Counts from 1.
    pub(super) number: u64,
}

/// A file that a thread reads.
#[derive(Debug, Clone, Default)]
pub(super) struct FileReader(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// Where line numbers jump, for example after empty lines: the index of a write, and its line.
    jumps: VecDeque<(u64, Position)>,
    /// The result of the thread; `None` while it runs, or if it panicked.
    result: Option<Result<(), Error>>,
}

impl FileReader {
    /// Starts the thread, which reads `read_ahead` writes before the client takes them. It is not a task, because the process could not exit while a task waits for standard input.
    #[expect(clippy::disallowed_methods, reason = "it reads a local file for the command line")]
    pub(super) fn start(rows: Rows, read_ahead: usize) -> anyhow::Result<(ReceiverStream<Write>, Self)> {
        let (sender, writes) = mpsc::channel(read_ahead);
        let reader = Self::default();
        let writer = reader.clone();
        let work = move || {
            let mut indexes = 0..;
            for row in rows {
                match row {
                    Ok((positions, write)) => {
                        positions.into_iter().zip(&mut indexes).for_each(|(at, index)| writer.add_position(index, at));
                        if sender.blocking_send(write).is_err() {
                            return;
                        }
                    }
                    Err(error) => return writer.state().result = Some(Err(error)),
                }
            }
            writer.state().result = Some(Ok(()));
        };
        std::thread::Builder::new().name("read-file".to_owned()).spawn(work).context("start a thread")?;
        Ok((ReceiverStream::new(writes), reader))
    }

    /// The line or row of the write with this index. Only for writes without an outcome yet.
    pub(super) fn position_of(&self, index: u64) -> Position {
        let state = self.state();
        let later = state.jumps.partition_point(|(from, _)| *from <= index);
        let (from, first) = state.jumps.get(later.saturating_sub(1)).copied().unwrap_or_default();
        Position { number: first.number + index.saturating_sub(from), ..first }
    }

    /// Whether all files were read.
    ///
    /// # Errors
    /// `Invalid` or a temporary error, with the file, and the line or row, at which reading stopped.
    pub(super) fn result(&self) -> Result<(), Error> {
        let result = self.state().result.take().unwrap_or_else(|| Err(Error::invalid("reading stopped unexpectedly")));
        let kind = |error: &Error| if error.kind.is_temporary() { error.kind } else { ErrorKind::Invalid };
        result.map_err(|error| Error::new(kind(&error), format!("{}; the rows before were sent", error.message)))
    }

    fn add_position(&self, index: u64, position: Position) {
        let mut state = self.state();
        let follows =
            |(from, first): &(u64, Position)| position == Position { number: first.number + index - from, ..*first };
        if !state.jumps.back().is_some_and(follows) {
            state.jumps.push_back((index, position));
            if state.jumps.len() > JUMPS_MAX {
                state.jumps.pop_front();
            }
        }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_write_has_its_line_number() {
        let reader = FileReader::default();
        let lines =
            [(0, 2), (0, 3), (0, 6), (0, 7), (1, 8)].map(|(file, number)| Position { file, unit: "line", number });
        for (index, line) in (0..).zip(lines) {
            reader.add_position(index, line);
        }
        assert_eq!([0, 1, 2, 3, 4].map(|index| reader.position_of(index)), lines);
        assert_eq!(reader.state().jumps.len(), 3);
    }
}
