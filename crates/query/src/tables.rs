//! The tables of SQL queries: feature groups in the offline store.
//!
//! DataFusion looks up a table in the [`catalog`]. Its provider comes from [`open_tables`], which keeps each table at
//! one version during a query. [`imported_rows`] and [`file_columns`] add columns to what the offline store has.
//! [`checked_imports`] refuses imported files that another program has changed.
//! [`information_schema`] lists tables and columns. [`permitted_columns`] removes what a caller may not read.
//! [`valid_rows`] leaves out reverted events and outdated markers. [`event_table`] has each event once, with the help of
//! [`rewritten_events`]. [`feed`] finds the rows after a position.
//! [`time_travel`] finds the earlier versions that a statement asks for, [`table_name`] names them, and
//! [`version_list`] lists them.

pub(crate) mod catalog;
mod checked_imports;
pub(crate) mod event_table;
pub(crate) mod feed;
pub(crate) mod file_columns;
pub(crate) mod history_uses;
mod imported_rows;
pub(crate) mod information_schema;
pub(crate) mod open_tables;
pub(crate) mod patches;
mod permitted_columns;
mod rewritten_events;
mod statistics;
pub(crate) mod table_name;
pub(crate) mod time_travel;
pub(crate) mod valid_rows;
mod version_list;

use arrow::datatypes::{DataType, TimeUnit};

/// The URL of the warehouse's object store in query plans.
pub(crate) const WAREHOUSE_URL: &str = "warehouse://granary/";
/// A column with the URL of the file that a row is in. No feature may have this name.
pub(crate) const FILE: &str = "granary_file";

/// The type of a timestamp column.
pub(crate) fn timestamp() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}
