//! Tests of drift detection.

mod changes;
mod false_alarms;
mod tables;
