//! The bulk path into the online store, for rows that the offline table has already
//! (`docs/internals/adr/0049-bulk-loads.md`).
//!
//! [`encode`] makes rows of columns, [`sort`] finds the newest row of each record in the order of a shard's keys, and
//! [`writer`] sends these rows to the shards in pieces. Memory does not depend on the number of records.

mod encode;
mod sort;
mod writer;

pub(crate) use encode::{RowEncoder, without_values};
pub(crate) use sort::{SortedRows, Sorter};
pub(crate) use writer::BulkWriter;
