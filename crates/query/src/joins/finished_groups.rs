//! The features of the groups that a block has been joined with. They are spilled when the next group needs their memory.

use std::ops::Range;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use datafusion::execution::SpillFile;
use granary_types::{ApiError, ErrorKind};

use super::group_join::JoinedFeatures;
use super::spill::ends_early;
use super::spine::{Spine, batch_bytes};
use crate::Error;
use crate::temp_files::TempFile;

/// The output columns of some groups, in order.
#[derive(Default)]
pub(super) struct FinishedGroups {
    /// The first groups. Each file is an Arrow stream with a batch for each of the [`Spine::slices`].
    spilled: Vec<TempFile>,
    in_memory: Vec<JoinedFeatures>,
    memory_bytes: usize,
}

impl FinishedGroups {
    pub(super) fn push(&mut self, features: JoinedFeatures) {
        self.memory_bytes += features.memory_bytes();
        self.in_memory.push(features);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Moves the groups that are in memory, at least one, to `file`. If that fails, they stay in memory.
    ///
    /// The file has a value once for each row that gets it, so it can be far larger than the memory. It is given up at
    /// `bytes_max`.
    pub(super) fn spill(&mut self, spine: &Spine, file: TempFile, bytes_max: usize) -> Result<(), Error> {
        let mut batches = spine.slices().map(|(rows, _)| {
            let columns = self.gather(&rows)?.into_iter().map(|column| ("", column, true));
            Ok::<_, Error>(RecordBatch::try_from_iter_with_nullable(columns)?)
        });
        let first = batches.next().expect("a block has rows")?;
        let mut writer = StreamWriter::try_new_buffered(file.open_writer()?, first.schema_ref())?;
        let mut bytes = 0;
        for batch in [Ok(first)].into_iter().chain(batches) {
            let batch = batch?;
            bytes += batch_bytes(&batch);
            if bytes > bytes_max {
                let message = format!("the features are too large for a temporary file: bytes_max={bytes_max}");
                return Err(ApiError::new(ErrorKind::Overloaded, message).into());
            }
            writer.write(&batch)?;
        }
        writer.finish()?;
        self.spilled.push(file);
        (self.in_memory, self.memory_bytes) = (Vec::new(), 0);
        Ok(())
    }

    /// Each of the [`Spine::slices`] with the columns of all groups after its own.
    pub(super) fn joined_columns<'a>(
        &'a self,
        spine: &'a Spine,
    ) -> Result<impl Iterator<Item = Result<Vec<ArrayRef>, Error>> + 'a, Error> {
        let read = |file: &TempFile| Ok::<_, Error>(StreamReader::try_new_buffered(file.open()?, None)?);
        let mut spilled = self.spilled.iter().map(read).collect::<Result<Vec<_>, _>>()?;
        Ok(spine.slices().map(move |(rows, slice)| {
            let mut columns = slice.columns().to_vec();
            for file in &mut spilled {
                columns.extend_from_slice(file.next().ok_or_else(ends_early)??.columns());
            }
            columns.extend(self.gather(&rows)?);
            Ok(columns)
        }))
    }

    /// The columns of the groups in memory.
    fn gather(&self, rows: &Range<usize>) -> Result<Vec<ArrayRef>, Error> {
        let mut columns = Vec::new();
        for features in &self.in_memory {
            columns.extend(features.of_rows(rows.clone())?);
        }
        Ok(columns)
    }
}
