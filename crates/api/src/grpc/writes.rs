//! Writes of many records in one call: entry by entry, or by column.

use std::time::Duration;

use granary_auth::Action;
use granary_columns::{count_rows, parse_columns};
use granary_proto::convert::{kind_code, ttl_from_wire};
use granary_proto::{RawMessage, v1};
use granary_router::{PutRecordsCommand, Router, Session, WriteAck, column_from_wire};
use granary_types::Error;

use super::messages;

/// Writes entries, each with its own outcome.
pub(super) async fn write_batch(
    router: Router,
    request: RawMessage<v1::BatchWriteRecordRequest>,
    timeout: Option<Duration>,
) -> Result<v1::BatchWriteRecordResponse, Error> {
    let (mut commands, mut indexes, mut results) = (Vec::new(), Vec::new(), Vec::new());
    let mut groups = Vec::new();
    for (index, entry) in request.read()?.into_iter().enumerate() {
        groups.push(entry.feature_group);
        match messages::parse_put(entry, timeout) {
            Ok(command) => {
                commands.push(command);
                indexes.push(index);
            }
            Err(error) => results.push((index, Err(error))),
        }
    }
    // The router returns the error for an empty batch.
    if !commands.is_empty() || results.is_empty() {
        results.extend(indexes.into_iter().zip(router.batch_write(commands).await?));
    }
    Ok(response(&router, |index| groups[index], results))
}

/// Writes records that are sent by column.
pub(super) async fn put_records(
    router: Router,
    request: v1::PutRecordsRequest,
    timeout: Option<Duration>,
) -> Result<v1::BatchWriteRecordResponse, Error> {
    let command = parse_records(&router, request, timeout).await?;
    let group = command.group.clone();
    let results = router.put_records(command).await?.into_iter().enumerate().collect();
    Ok(response(&router, |_| group.as_str(), results))
}

pub(super) async fn parse_records(
    router: &Router,
    request: v1::PutRecordsRequest,
    timeout: Option<Duration>,
) -> Result<PutRecordsCommand, Error> {
    let columns = match (request.columns.is_empty(), request.arrow.is_empty()) {
        (_, true) => request.columns.into_iter().map(column_from_wire).collect::<Result<_, _>>()?,
        (true, false) => {
            let group = router.authorized_group(Action::PutRecord, &request.feature_group).await?;
            router.check_batch(count_rows(&request.arrow)?)?;
            parse_columns(request.arrow, &group)?
        }
        (false, false) => return Err(Error::invalid("records come as columns or as Arrow, not both")),
    };
    Ok(PutRecordsCommand {
        group: request.feature_group,
        columns,
        merge: request.merge,
        targets: messages::parse_targets(&request.target_stores)?,
        ttl: request.ttl.as_ref().map(ttl_from_wire).transpose()?,
        write_id: messages::parse_write_id(&request.write_id)?,
        timeout,
    })
}

/// Builds the response from the results, each with the index of its entry. `group_of` returns the group of an entry.
fn response<'a>(
    router: &Router,
    group_of: impl Fn(usize) -> &'a str,
    mut results: Vec<(usize, Result<WriteAck, Error>)>,
) -> v1::BatchWriteRecordResponse {
    results.sort_by_key(|(index, _)| *index);
    let (mut session, mut errors, mut superseded) = (Session::default(), Vec::new(), Vec::new());
    for (index, result) in results {
        match result {
            Ok(written) => {
                session.merge(&written.session());
                let newer_event_time = router.newer_event_time(group_of(index), &written);
                if !newer_event_time.is_empty() {
                    superseded.push(v1::SupersededWrite { number: index as u64, newer_event_time });
                }
            }
            Err(error) => errors.push(v1::BatchWriteError {
                entry: u32::try_from(index).expect("a message has fewer entries"),
                code: kind_code(error.kind).to_owned(),
                message: error.message,
            }),
        }
    }
    v1::BatchWriteRecordResponse { errors, session: session.to_token(), superseded }
}

pub(super) async fn wait_for_views(
    router: &Router,
    request: v1::WaitForViewsRequest,
) -> Result<v1::WaitForViewsResponse, Error> {
    let session = (!request.sessions.is_empty()).then(|| Session::from_tokens(&request.sessions)).transpose()?;
    let timeout = (request.timeout_ms > 0).then(|| Duration::from_millis(request.timeout_ms.into()));
    Ok(v1::WaitForViewsResponse { views_pending: !router.wait_for_views(session.as_ref(), timeout).await? })
}
