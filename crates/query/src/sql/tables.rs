//! The tables of SQL queries: feature groups in the offline store.
//!
//! DataFusion looks up a table in the [`catalog`]. Its provider comes from [`open_tables`], which keeps each table at
//! one version during a query. [`imported_rows`] and [`file_columns`] add columns to what the offline store has.
//! [`checked_imports`] refuses imported files that another program has changed.
//! [`information_schema`] lists tables and columns. [`permitted_columns`] removes what a caller may not read.
//! [`valid_rows`] leaves out reverted events and outdated markers. [`event_table`] has each event once, with the help of
//! [`rewritten_events`].
//! [`table_name`] names earlier versions of a table, and [`version_list`] lists them.

pub(crate) mod catalog;
mod checked_imports;
pub(crate) mod computed_column;
pub(crate) mod event_table;
pub(crate) mod file_columns;
pub(crate) mod history_uses;
mod imported_rows;
pub(crate) mod information_schema;
pub(crate) mod open_tables;
mod permitted_columns;
mod rewritten_events;
mod statistics;
pub(crate) mod table_name;
pub(crate) mod valid_rows;
mod version_list;
