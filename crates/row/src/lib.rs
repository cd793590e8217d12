//! The row format: encodes one record's values as bytes.
//!
//! A row is encoded once, in the router. The Raft entry, the memtable, the storage engine and the change log carry it
//! as opaque bytes, and the compactor writes it to Parquet. Values are identified by feature ordinal, so nothing
//! between router and compactor needs the schema. Values are packed by type; an absent feature costs one byte.
//! [`RowView`] reads single values from the bytes in place, and [`project`] creates a smaller row in the same format.
//!
//! Every access is checked: invalid bytes give an [`Error`], never a panic. Rows have *no* checksum. Flipped bits may
//! still form a valid row, so code that stores rows must store a checksum with them.
//!
//! `docs/reference/formats/row.md` describes the bytes.

use granary_types::ErrorKind;

mod cells;
pub mod columns;
mod encode;
mod format;
mod patched;
mod values;
mod view;

pub use cells::Cells;
pub use encode::{Part, combine, decode, encode, encode_delete, encode_values, merge, project, value_bytes, with_time};
pub use patched::PatchedRow;
pub use view::{Layout, RowView, TypedIndex, ValueRef, Values};

/// The format version that this build writes: the first byte of every row.
pub const FORMAT_VERSION: u8 = 2;

/// Why bytes are not a valid row.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The row was written by a later build, or its first byte is damaged.
    #[error("row has an unknown format version: version={0}")]
    UnknownFormat(u8),
    /// The bytes violate the format.
    #[error("row is corrupt: {0}")]
    Corrupt(String),
}

impl From<Error> for granary_types::Error {
    fn from(error: Error) -> Self {
        Self::new(ErrorKind::Corrupt, error.to_string())
    }
}
