//! Converts messages of the public protobuf to commands of the router, and results to responses.

use std::borrow::Cow;
use std::time::Duration;

use granary_proto::convert::{
    feature_group_to_wire, kind_code, packed_to_wire, ttl_from_wire, u128_from_wire, value_from_wire,
};
use granary_proto::{EncodedMessage, MessageWriter, Put, v1};
use granary_router::{
    BatchGetCommand, BatchGetResponse, BatchKeys, Consistency, DeleteCommand, Hit, ListCommand, ListCursor,
    ListResponse, OnlineRecord, PutCommand, Router, SearchPage, Session, UpdateCommand, ValueRef, WriteAck,
};
use granary_types::record::RawValue;
use granary_types::{Error, NumberText, Targets, WriteId};

/// The most records on one page of a listing.
const PAGE_RECORDS_MAX: usize = 1_000;

pub(super) fn parse_put(put: Put<'_>, timeout: Option<Duration>) -> Result<PutCommand<Cow<'_, str>>, Error> {
    let Put { feature_group, record, without_value, target_stores, ttl, write_id } = put;
    if let Some(feature) = without_value {
        return Err(missing_value(feature));
    }
    Ok(PutCommand { timeout, ..put_command(feature_group.into(), record, &target_stores, ttl, write_id)? })
}

/// Parses a put that is in a message with others.
pub(super) fn parse_ingested_put(put: v1::PutRecordRequest) -> Result<PutCommand, Error> {
    put_command(put.feature_group, parse_values(put.record)?, &put.target_stores, put.ttl, &put.write_id)
}

fn put_command<N>(
    group: N,
    values: Vec<(N, RawValue<N>)>,
    stores: &[i32],
    ttl: Option<v1::Ttl>,
    id: &[u8],
) -> Result<PutCommand<N>, Error> {
    let ttl = ttl.as_ref().map(ttl_from_wire).transpose()?;
    Ok(PutCommand { group, values, targets: parse_targets(stores)?, ttl, write_id: parse_write_id(id)?, timeout: None })
}

fn missing_value(feature: &str) -> Error {
    Error::invalid(format!("feature {feature:?} has no value"))
}

pub(super) fn parse_update(
    request: v1::UpdateRecordRequest,
    timeout: Option<Duration>,
) -> Result<UpdateCommand, Error> {
    Ok(UpdateCommand {
        group: request.feature_group,
        identifier: request.record_identifier,
        values: parse_values(request.features)?,
        nulls: request.null_features,
        targets: parse_targets(&request.target_stores)?,
        ttl: request.ttl.as_ref().map(ttl_from_wire).transpose()?,
        write_id: parse_write_id(&request.write_id)?,
        timeout,
    })
}

pub(super) fn parse_list(request: v1::ListRecordsRequest, timeout: Option<Duration>) -> Result<ListCommand, Error> {
    let limit = match request.limit as usize {
        0 => PAGE_RECORDS_MAX,
        limit @ 1..=PAGE_RECORDS_MAX => limit,
        limit => return Err(Error::invalid(format!("limit is 0 to {PAGE_RECORDS_MAX}, got {limit}"))),
    };
    Ok(ListCommand {
        group: request.feature_group,
        after: parse_cursor(&request.page_token)?,
        limit,
        soft_deleted: request.include_soft_deleted,
        features: None,
        timeout,
    })
}

pub(super) fn list_response(response: ListResponse) -> v1::ListRecordsResponse {
    v1::ListRecordsResponse {
        record_identifiers: response.records.into_iter().map(|record| record.identifier).collect(),
        next_page_token: encode_cursor(response.next.as_ref()),
    }
}

/// The command for the first page of a scan. The commands for the other pages differ only in `after`.
pub(super) fn parse_scan(request: v1::ScanRecordsRequest) -> Result<ListCommand, Error> {
    Ok(ListCommand {
        group: request.feature_group,
        after: parse_cursor(&request.page_token)?,
        limit: PAGE_RECORDS_MAX,
        soft_deleted: false,
        features: Some(request.feature_names),
        timeout: None,
    })
}

pub(super) fn scan_response(response: &ListResponse) -> EncodedMessage<v1::ScanRecordsResponse> {
    let found: Vec<_> =
        response.records.iter().filter_map(|listed| Some((&listed.identifier, listed.record.as_ref()?))).collect();
    let mut out = MessageWriter::with_capacity(found.iter().map(|(_, record)| estimated_len(record)).sum());
    for (identifier, found) in found {
        out.nested(1, |out| {
            out.string(1, identifier);
            write_record(out, [2, 3], found);
        });
    }
    // The records are written already; this message has the other fields.
    let rest = v1::ScanRecordsResponse { next_page_token: encode_cursor(response.next.as_ref()), ..Default::default() };
    out.fields(&rest);
    out.finish()
}

fn parse_cursor(token: &[u8]) -> Result<Option<ListCursor>, Error> {
    if token.is_empty() { Ok(None) } else { ListCursor::from_token(token).map(Some) }
}

fn encode_cursor(cursor: Option<&ListCursor>) -> bytes::Bytes {
    cursor.map(ListCursor::to_token).unwrap_or_default()
}

fn parse_values(features: Vec<v1::FeatureValue>) -> Result<Vec<(String, RawValue)>, Error> {
    let values = features.into_iter().map(|feature| {
        let kind = feature.value.and_then(|value| value.kind);
        let kind = kind.ok_or_else(|| missing_value(&feature.name))?;
        Ok((feature.name, value_from_wire(kind)?))
    });
    values.collect()
}

pub(super) fn parse_delete(
    request: v1::DeleteRecordRequest,
    timeout: Option<Duration>,
) -> Result<DeleteCommand, Error> {
    let targets = parse_targets(&request.target_stores)?;
    let hard = match v1::DeletionMode::try_from(request.mode) {
        Ok(v1::DeletionMode::Hard) => true,
        Ok(v1::DeletionMode::Soft | v1::DeletionMode::Unspecified) => false,
        Err(_) => return Err(Error::invalid(format!("unknown deletion mode {}", request.mode))),
    };
    Ok(DeleteCommand {
        group: request.feature_group,
        identifier: request.record_identifier,
        event_time: request.event_time,
        hard,
        targets,
        write_id: parse_write_id(&request.write_id)?,
        timeout,
    })
}

pub(super) fn parse_batch_get(
    request: v1::BatchGetRecordRequest,
    timeout: Option<Duration>,
) -> Result<BatchGetCommand, Error> {
    let consistency = parse_consistency(request.consistency.as_ref())?;
    let keys = request.keys.into_iter().map(|keys| BatchKeys {
        group: keys.feature_group,
        identifiers: keys.record_identifiers,
        features: keys.feature_names,
    });
    Ok(BatchGetCommand { keys: keys.collect(), consistency, timeout })
}

pub(super) fn search_response(found: SearchPage) -> v1::SearchResponse {
    let hit = |hit: Hit| v1::SearchHit {
        feature_group: Some(feature_group_to_wire(&hit.group)),
        // An ordinal also counts the dropped features, and an index does not.
        feature: hit.feature.and_then(|ordinal| {
            let index = hit.group.schema.features().iter().position(|feature| feature.ordinal == ordinal)?;
            u32::try_from(index).ok()
        }),
    };
    v1::SearchResponse {
        hits: found.hits.into_iter().map(hit).collect(),
        total: found.total as u64,
        next_page_token: found.next_page_token.unwrap_or_default(),
    }
}

/// The consistency that a read requests; linearizable by default.
pub(super) fn parse_consistency(requested: Option<&v1::Consistency>) -> Result<Consistency, Error> {
    let Some(requested) = requested else { return Ok(Consistency::Linearizable) };
    match v1::ConsistencyLevel::try_from(requested.level) {
        Ok(v1::ConsistencyLevel::Unspecified | v1::ConsistencyLevel::Linearizable) => Ok(Consistency::Linearizable),
        Ok(v1::ConsistencyLevel::Session) => Session::from_tokens(&requested.sessions).map(Consistency::Session),
        Ok(v1::ConsistencyLevel::BoundedStaleness) if requested.max_staleness_ms == 0 => {
            Err(Error::invalid("bounded staleness needs max_staleness_ms"))
        }
        Ok(v1::ConsistencyLevel::BoundedStaleness) => Ok(Consistency::BoundedStaleness(requested.max_staleness_ms)),
        Ok(v1::ConsistencyLevel::Eventual) => Ok(Consistency::Eventual),
        Err(_) => Err(Error::invalid(format!("unknown consistency level {}", requested.level))),
    }
}

/// The response to a write into the group called `group`.
pub(super) fn write_response(router: &Router, group: &str, written: &WriteAck) -> v1::WriteResponse {
    v1::WriteResponse {
        session: written.session().to_token(),
        shard: written.shard.0,
        raft_index: written.raft_index,
        became_online: written.became_online,
        newer_event_time: router.newer_event_time(group, written),
    }
}

/// The response to a read of one record.
pub(super) fn get_response(found: Option<&OnlineRecord>) -> EncodedMessage<v1::GetRecordResponse> {
    let mut out = MessageWriter::with_capacity(found.map_or(0, estimated_len));
    if let Some(found) = found {
        out.flag(1);
        write_record(&mut out, [2, 3], found);
    }
    out.finish()
}

/// Writes the values of a record in order of definition, as `GetRecordResponse` describes them, and its expiry time if it
/// has one. `values` and `expires_at` are the fields' numbers in the surrounding message.
fn write_record(out: &mut MessageWriter, [values, expires_at]: [u32; 2], record: &OnlineRecord) {
    let mut buffer = NumberText::default();
    for (name, value) in record.named() {
        // A `FeatureValue` and its `Value`.
        out.nested(values, |out| {
            out.string(1, name);
            out.nested(2, |out| match &value {
                ValueRef::Packed(packed) => out.fields(&v1::Value { kind: Some(packed_to_wire(*packed)) }),
                scalar => scalar.text_in(&mut buffer).into_iter().for_each(|text| out.string(1, text)),
            });
        });
    }
    if let Some(time) = &record.expires_at {
        out.display(expires_at, time);
    }
}

/// An estimate of a record's length in a response. It is nearly always enough: the row contains the texts, and names
/// and numbers are short.
fn estimated_len(record: &OnlineRecord) -> usize {
    record.encoded_len() + 32 * (record.group.schema.features().len() + 1)
}

/// The response to a batch of reads. Temporary errors go to `unprocessed`. If nothing at all could be read, the whole
/// call fails.
pub(super) fn batch_get_response(
    command: &BatchGetCommand,
    response: BatchGetResponse,
) -> Result<EncodedMessage<v1::BatchGetRecordResponse>, Error> {
    let requested = command.keys.iter().map(|keys| keys.identifiers.len()).sum::<usize>();
    let (to_retry, failed): (Vec<_>, Vec<_>) =
        response.failures.into_iter().partition(|failure| failure.error.kind.is_temporary());
    if to_retry.len() == requested
        && let Some(first) = to_retry.first()
    {
        return Err(first.error.clone());
    }
    let sent = |entry: usize, identifier: usize| {
        let keys = &command.keys[entry];
        (&keys.group, &keys.identifiers[identifier])
    };
    let mut out = MessageWriter::with_capacity(response.records.iter().map(|found| estimated_len(&found.record)).sum());
    for found in &response.records {
        let (feature_group, record_identifier) = sent(found.entry, found.identifier);
        out.nested(1, |out| {
            out.string(1, feature_group);
            out.string(2, record_identifier);
            write_record(out, [3, 4], &found.record);
        });
    }
    let errors = failed.into_iter().map(|failure| {
        let (feature_group, record_identifier) = sent(failure.entry, failure.identifier);
        v1::BatchError {
            feature_group: feature_group.clone(),
            record_identifier: record_identifier.clone(),
            code: kind_code(failure.error.kind).to_owned(),
            message: failure.error.message,
        }
    });
    let mut unprocessed: Vec<(usize, v1::RecordKeys)> = Vec::new();
    for failure in to_retry {
        let (feature_group, text) = sent(failure.entry, failure.identifier);
        match unprocessed.last_mut() {
            Some((entry, keys)) if *entry == failure.entry => keys.record_identifiers.push(text.clone()),
            _ => {
                let keys = v1::RecordKeys {
                    feature_group: feature_group.clone(),
                    record_identifiers: vec![text.clone()],
                    feature_names: command.keys[failure.entry].features.clone(),
                };
                unprocessed.push((failure.entry, keys));
            }
        }
    }
    out.fields(&v1::BatchGetRecordResponse {
        records: Vec::new(),
        errors: errors.collect(),
        unprocessed: unprocessed.into_iter().map(|(_, keys)| keys).collect(),
    });
    Ok(out.finish())
}

/// Parses target stores from their raw numbers: prost's own iterator skips unknown ones, and no store would mean all
/// stores.
pub(super) fn parse_targets(stores: &[i32]) -> Result<Option<Targets>, Error> {
    let mut targets: Option<Targets> = None;
    for store in stores {
        let targets = targets.get_or_insert(Targets { online: false, offline: false });
        match v1::TargetStore::try_from(*store) {
            Ok(v1::TargetStore::Online) => targets.online = true,
            Ok(v1::TargetStore::Offline) => targets.offline = true,
            Ok(v1::TargetStore::Unspecified) | Err(_) => {
                return Err(Error::invalid(format!("a target store is online (1) or offline (2), got {store}")));
            }
        }
    }
    Ok(targets)
}

pub(super) fn parse_write_id(bytes: &[u8]) -> Result<Option<WriteId>, Error> {
    if bytes.is_empty() {
        return Ok(None);
    }
    u128_from_wire("write id", bytes).map(|id| Some(WriteId(id)))
}

/// The reason why an entity, given by its index, could not be read.
pub(super) fn entity_failure((entity, error): (usize, Error)) -> v1::EntityFailure {
    let entity = u32::try_from(entity).expect("a read takes fewer entities");
    v1::EntityFailure { entity, code: kind_code(error.kind).to_owned(), message: error.message }
}

#[cfg(test)]
mod tests {
    use granary_proto::RawMessage;
    use granary_router::BatchFailure;
    use granary_types::ErrorKind;

    use super::*;

    #[test]
    fn a_feature_without_a_value_is_refused() {
        let request = v1::PutRecordRequest {
            record: vec![v1::FeatureValue { name: "x".into(), value: None }],
            ..v1::PutRecordRequest::default()
        };
        let message = RawMessage::from(request.clone());
        let refused = parse_put(message.read().expect("a message"), None).expect_err("no value");
        assert_eq!(refused.kind, ErrorKind::Invalid);
        assert_eq!(parse_ingested_put(request), Err(refused));
    }

    #[test]
    fn a_write_id_has_sixteen_bytes_or_none() {
        assert_eq!(parse_write_id(&[]), Ok(None));
        assert_eq!(parse_write_id(&7_u128.to_be_bytes()), Ok(Some(WriteId(7))));
        assert!(parse_write_id(&[1, 2]).is_err());
    }

    #[test]
    fn bounded_staleness_needs_its_bound() {
        let mut requested =
            v1::Consistency { level: v1::ConsistencyLevel::BoundedStaleness.into(), ..Default::default() };
        assert!(parse_consistency(Some(&requested)).is_err());
        requested.max_staleness_ms = 5;
        assert_eq!(parse_consistency(Some(&requested)), Ok(Consistency::BoundedStaleness(5)));
        assert_eq!(parse_consistency(None), Ok(Consistency::Linearizable));
    }

    #[test]
    fn reads_with_temporary_errors_are_unprocessed() {
        let keys = BatchKeys { group: "a".into(), identifiers: vec!["1".into(), "2".into()], features: vec![] };
        let command = BatchGetCommand { keys: vec![keys], ..BatchGetCommand::default() };
        let failure = |identifier, kind| BatchFailure { entry: 0, identifier, error: Error::new(kind, "why") };
        let failures = vec![failure(0, ErrorKind::Corrupt), failure(1, ErrorKind::Overloaded)];
        let response =
            batch_get_response(&command, BatchGetResponse { records: vec![], failures }).expect("one was judged");
        let response = response.decode().expect("the message");
        assert_eq!(response.errors[0].code, "corrupt");
        assert_eq!(response.unprocessed[0].record_identifiers, ["2"]);
        let failures = vec![failure(0, ErrorKind::Unavailable), failure(1, ErrorKind::Overloaded)];
        let whole =
            batch_get_response(&command, BatchGetResponse { records: vec![], failures }).expect_err("nothing was read");
        assert_eq!(whole.kind, ErrorKind::Unavailable);
    }
}
