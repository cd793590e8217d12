//! Converts writes and their outcomes to and from the messages of a router.

use std::error::Error as _;

use bytes::Bytes;
use granary_proto::convert::{kind_of_code, kind_of_status, never_connected, ttl_to_wire, u128_to_wire, value_to_wire};
use granary_proto::v1;
use granary_proto::v1::ingest_item::Write;
use granary_router::{DeleteCommand, IngestWrite, PutCommand, PutRecordsCommand, Session, column_to_wire};
use granary_types::{Error, ErrorKind, Targets, WriteId};
use tonic::{Code, Status};

use crate::Outcomes;
use crate::outcomes::StreamClosed;

pub(crate) fn item(number: u64, write: IngestWrite) -> v1::IngestItem {
    let (write, skipped_records) = match write {
        IngestWrite::Put(command) => (Write::Put(put(command)), Vec::new()),
        IngestWrite::Delete(command) => (Write::Delete(delete(command)), Vec::new()),
        IngestWrite::Records { records, skipped } => (Write::Records(put_records(&records)), skipped),
    };
    v1::IngestItem { number, write: Some(write), skipped_records }
}

fn put_records(command: &PutRecordsCommand) -> v1::PutRecordsRequest {
    let columns = command.columns.iter().cloned();
    v1::PutRecordsRequest {
        feature_group: command.group.clone(),
        columns: columns.map(|column| column_to_wire(column.feature, column.present, column.values)).collect(),
        arrow: Bytes::new(),
        target_stores: target_stores(command.targets),
        ttl: command.ttl.map(ttl_to_wire),
        write_id: write_id(command.write_id),
        merge: command.merge,
    }
}

fn put(command: PutCommand) -> v1::PutRecordRequest {
    v1::PutRecordRequest {
        feature_group: command.group,
        record: command.values.into_iter().map(|(name, value)| value_to_wire(name, value)).collect(),
        target_stores: target_stores(command.targets),
        ttl: command.ttl.map(ttl_to_wire),
        write_id: write_id(command.write_id),
    }
}

fn delete(command: DeleteCommand) -> v1::DeleteRecordRequest {
    let mode = if command.hard { v1::DeletionMode::Hard } else { v1::DeletionMode::Soft };
    v1::DeleteRecordRequest {
        feature_group: command.group,
        record_identifier: command.identifier,
        event_time: command.event_time,
        mode: mode.into(),
        target_stores: target_stores(command.targets),
        write_id: write_id(command.write_id),
    }
}

/// The target stores; empty for all that the group has. A write without any store is sent as it is, and the router
/// refuses it.
fn target_stores(targets: Option<Targets>) -> Vec<i32> {
    let stores = match targets {
        None => vec![],
        Some(Targets { online: true, offline: true }) => vec![v1::TargetStore::Online, v1::TargetStore::Offline],
        Some(Targets { online: true, offline: false }) => vec![v1::TargetStore::Online],
        Some(Targets { online: false, offline: true }) => vec![v1::TargetStore::Offline],
        Some(Targets { online: false, offline: false }) => vec![v1::TargetStore::Unspecified],
    };
    stores.into_iter().map(i32::from).collect()
}

fn write_id(id: Option<WriteId>) -> Bytes {
    id.map(|id| u128_to_wire(id.0)).unwrap_or_default()
}

/// Converts the outcomes in a response.
///
/// # Errors
/// `Invalid` for an invalid session token.
pub(crate) fn outcomes(response: v1::IngestResponse) -> Result<Outcomes, Error> {
    let (refused, superseded) = (response.refused.into_iter(), response.superseded.into_iter());
    Ok(Outcomes {
        written: response.written.into_iter().map(|range| range.first..=range.last).collect(),
        refused: refused.map(|it| (it.number, Error::new(kind_of_code(&it.code), it.message))).collect(),
        superseded: superseded.map(|it| (it.number, it.newer_event_time)).collect(),
        session: if response.session.is_empty() { Session::default() } else { Session::from_token(&response.session)? },
    })
}

/// Converts the status with which a stream ended. If the connection broke, the outcome of the items in flight is
/// unknown.
pub(crate) fn stream_closed(status: &Status) -> StreamClosed {
    let nothing_sent = never_connected(status);
    let kind = match status.source() {
        Some(_) if nothing_sent => ErrorKind::Unavailable,
        Some(_) => ErrorKind::Unknown,
        None => kind_of_status(status),
    };
    let message = match status.source() {
        Some(_) if !nothing_sent => {
            format!("the connection broke, or the server does not support gRPC: {}", status.message())
        }
        None if status.code() == Code::Unimplemented => {
            "the server does not support streams of writes: is it a router?".to_owned()
        }
        _ => status.message().to_owned(),
    };
    StreamClosed { error: Error::new(kind, message), nothing_sent }
}
