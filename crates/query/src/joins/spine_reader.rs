//! A reader of the rows of a spine, to which rows can be returned.

use std::collections::VecDeque;
use std::mem::{replace, take};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};

use super::spine::batch_bytes;
use crate::Error;

pub(super) type Batches = BoxStream<'static, Result<RecordBatch, Error>>;

/// The rows of a spine that are not joined yet, in order.
pub(super) struct SpineReader {
    pub(super) schema: SchemaRef,
    /// The first rows, which were read and returned. No batch is empty.
    returned: VecDeque<RecordBatch>,
    rest: Batches,
}

impl SpineReader {
    pub(super) fn new(schema: SchemaRef, batches: Batches) -> Self {
        // The end is read more than once.
        Self { schema, returned: VecDeque::new(), rest: batches.fuse().boxed() }
    }

    /// The next 1 to `rows_max` rows; `None` at the end.
    pub(super) async fn next(&mut self, rows_max: usize) -> Result<Option<RecordBatch>, Error> {
        self.is_at_end().await?;
        let Some(batch) = self.returned.pop_front() else { return Ok(None) };
        let rows = batch.num_rows().min(rows_max);
        if rows < batch.num_rows() {
            self.returned.push_front(batch.slice(rows, batch.num_rows() - rows));
        }
        Ok(Some(batch.slice(0, rows)))
    }

    pub(super) async fn is_at_end(&mut self) -> Result<bool, Error> {
        while self.returned.is_empty() {
            let Some(batch) = self.rest.next().await.transpose()? else { return Ok(true) };
            self.returned.extend((batch.num_rows() > 0).then_some(batch));
        }
        Ok(false)
    }

    /// Returns the batches that were read last.
    pub(super) fn put_back(&mut self, batches: &[RecordBatch]) {
        batches.iter().rev().for_each(|batch| self.returned.push_front(batch.clone()));
    }

    /// Like [`Self::put_back`], for rows that are not in memory.
    pub(super) fn put_back_stream(&mut self, batches: Batches) {
        let returned = stream::iter(take(&mut self.returned).into_iter().map(Ok));
        let rest = replace(&mut self.rest, stream::empty().boxed());
        self.rest = batches.chain(returned).chain(rest).fuse().boxed();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.returned.iter().map(batch_bytes).sum()
    }
}
