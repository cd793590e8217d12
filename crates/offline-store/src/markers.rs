//! Which markers of expiries, reverts and restores a file has, and whether it has patches. A tag of each file says
//! so, and SQL needs no extra work for a table without them.

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type};
use arrow::error::ArrowError;
use granary_types::WriteStamp;

use crate::record_batch::{OfflineRow, Operation, UNORDERED};
use crate::schema::{FEATURES, OPERATION, REVERTED_STAMP};

/// A summary of the markers among some rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Markers {
    /// Whether a row is the marker of an expiry.
    pub has_expiries: bool,
    /// Whether a row is the marker of a restore.
    pub has_restores: bool,
    /// Whether a row is a patch or an update.
    pub has_patches: bool,
    /// Whether a row has the operation [`UNORDERED`]. Only known once the file was read.
    pub has_unordered: bool,
    /// The first and the last stamp that markers of reverts name.
    pub reverted_stamps: Option<(WriteStamp, WriteStamp)>,
}

impl Markers {
    /// For a file whose rows are not known.
    pub(crate) const ANY: Self = Self {
        has_expiries: true,
        has_restores: true,
        has_patches: true,
        has_unordered: false,
        reverted_stamps: Some((WriteStamp(0), WriteStamp(i64::MAX.cast_unsigned()))),
    };

    /// The summary of one row.
    pub(crate) fn of_row(row: &OfflineRow) -> Self {
        Self { has_patches: row.named.is_some(), ..Self::of_operation(row.operation) }
    }

    fn of_operation(operation: Operation) -> Self {
        let reverted_stamps = operation.reverted_stamp().map(|stamp| (stamp, stamp));
        let has_restores = Operation::RESTORES.contains(&operation);
        Self { has_expiries: operation == Operation::Expire, has_restores, reverted_stamps, ..Self::default() }
    }

    /// The summary of a batch, which may lack the columns of provenance.
    pub(crate) fn of_batch(batch: &RecordBatch) -> Result<Self, ArrowError> {
        let column = |name, kind| batch.column_by_name(name).map(|column| cast(column, &kind)).transpose();
        let operations = column(OPERATION, DataType::Utf8)?;
        let names = || operations.iter().flat_map(|operations| operations.as_string::<i32>().iter().flatten());
        let has_expiries = names().any(|name| name == Operation::Expire.as_str());
        let has_restores = names().any(Operation::names_restore);
        let has_unordered = names().any(|name| name == UNORDERED);
        let has_patches = batch.column_by_name(FEATURES).is_some_and(|it| it.logical_null_count() < it.len());
        let stamps = column(REVERTED_STAMP, DataType::Int64)?.filter(|stamps| stamps.null_count() < stamps.len());
        let stamps = stamps.iter().flat_map(|stamps| stamps.as_primitive::<Int64Type>().iter().flatten());
        let reverts =
            stamps.map(|stamp| Operation::Revert { stamp: WriteStamp(stamp.cast_unsigned()), is_deleted: true });
        Ok(reverts
            .map(Self::of_operation)
            .fold(Self { has_expiries, has_restores, has_patches, has_unordered, reverted_stamps: None }, Self::merge))
    }

    /// The summary of the rows of both.
    pub(crate) fn merge(self, other: Self) -> Self {
        let ranges = self.reverted_stamps.into_iter().chain(other.reverted_stamps);
        Self {
            has_expiries: self.has_expiries || other.has_expiries,
            has_restores: self.has_restores || other.has_restores,
            has_patches: self.has_patches || other.has_patches,
            has_unordered: self.has_unordered || other.has_unordered,
            reverted_stamps: ranges.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1))),
        }
    }
}
