//! Writes the response to `POST /get-online-features` from the columns into one buffer.
//!
//! ```json
//! {"metadata": {"feature_names": ["driver_id", "trips"]},
//!  "results": [{"values": [1, 2], "statuses": ["PRESENT", "NOT_FOUND"], "event_timestamps": ["…", "…"]}, …]}
//! ```
//!
//! There is one result for each name. Without patches, features of one group have the same event times, and mostly the
//! same statuses: these are written once and copied.

use std::io::Write;

use granary_proto::feast::serving::FieldStatus;
use granary_router::{Column, FeatureColumns, Values};
use granary_types::{EventTime, FeatureType};

use super::plan::{EchoedKey, Plan};
use super::request::{GetOnlineFeatures, Value};
use super::values::{FeastType, Scalar, scalars, statuses, statuses_and_times};
use crate::json::{IN_MEMORY, json, list, separate, string};

/// The event time of values that have none.
const EPOCH: &str = "1970-01-01T00:00:00Z";
/// Estimated bytes of a value, its status and its event time.
const VALUE_LEN: usize = 64;

/// The body of the response.
pub(super) fn write_response(request: &GetOnlineFeatures<'_>, plan: &Plan, read: &[FeatureColumns]) -> Vec<u8> {
    let entities = read.first().map_or(0, |read| read.statuses.len());
    let mut out = Vec::with_capacity(256 + plan.names.len() * (entities + 1) * VALUE_LEN);
    out.extend_from_slice(br#"{"metadata":{"feature_names":"#);
    list(&mut out, &plan.names, |out, name| string(out, name));
    if request.include_feature_view_version_metadata {
        out.extend_from_slice(br#","feature_view_metadata":"#);
        list(&mut out, &plan.groups, |out, selected| {
            out.extend_from_slice(br#"{"name":"#);
            json(out, &selected.group.name);
            out.extend_from_slice(br#","version":"#);
            json(out, &selected.group.schema.version.0);
            out.push(b'}');
        });
    }
    out.extend_from_slice(br#"},"results":["#);
    let shared: Vec<_> = read.iter().map(GroupJson::of).collect();
    for (index, key) in plan.keys.iter().enumerate() {
        separate(&mut out, index);
        write_key(&mut out, key, &request.entities.0[key.list].1);
    }
    for (index, feature) in plan.features.iter().enumerate() {
        separate(&mut out, plan.keys.len() + index);
        let (read, shared) = (&read[feature.group], &shared[feature.group]);
        write_result(&mut out, &read.columns[feature.column], feature.kind, read, shared);
    }
    out.extend_from_slice(b"]}");
    out
}

/// JSON that the features of one group have in common.
struct GroupJson {
    /// The statuses of a feature that every found record has.
    statuses: Vec<u8>,
    found: usize,
    event_times: Vec<u8>,
}

impl GroupJson {
    fn of(read: &FeatureColumns) -> Self {
        let mut shared = Self { statuses: Vec::new(), found: 0, event_times: Vec::new() };
        list(&mut shared.statuses, statuses(read, None), |out, status| {
            shared.found += usize::from(status == FieldStatus::Present);
            json(out, status.as_str_name());
        });
        list(&mut shared.event_times, &read.event_times, |out, time| write_event_time(out, *time));
        shared
    }
}

fn write_result(out: &mut Vec<u8>, column: &Column, kind: FeastType, read: &FeatureColumns, shared: &GroupJson) {
    out.extend_from_slice(br#"{"values":"#);
    write_values(out, column, kind);
    out.extend_from_slice(br#","statuses":"#);
    let is_shared = read.patched.is_empty() && column.present.count() == shared.found;
    let own = (!is_shared).then(|| statuses_and_times(read, column));
    match &own {
        Some((statuses, _)) => list(out, statuses, |out, status| json(out, status.as_str_name())),
        None => out.extend_from_slice(&shared.statuses),
    }
    out.extend_from_slice(br#","event_timestamps":"#);
    match own.filter(|(_, times)| *times != read.event_times) {
        Some((_, times)) => list(out, times, write_event_time),
        None => out.extend_from_slice(&shared.event_times),
    }
    out.push(b'}');
}

fn write_key(out: &mut Vec<u8>, key: &EchoedKey, values: &[Value<'_>]) {
    out.extend_from_slice(br#"{"values":"#);
    list(out, values, |out, value| write_key_value(out, value, key.kind));
    out.extend_from_slice(br#","statuses":"#);
    list(out, values, |out, _| json(out, FieldStatus::Present.as_str_name()));
    out.extend_from_slice(br#","event_timestamps":"#);
    list(out, values, |out, _| json(out, EPOCH));
    out.push(b'}');
}

/// Writes a key in the type of the record identifier feature.
fn write_key_value(out: &mut Vec<u8>, value: &Value<'_>, kind: Option<FeatureType>) {
    match (kind, value) {
        (Some(FeatureType::Integral), value) if value.integer().is_some() => json(out, &value.integer()),
        (Some(FeatureType::String), Value::Integer(number)) => write!(out, "\"{number}\"").expect(IN_MEMORY),
        (_, Value::Null | Value::List(_)) => json(out, &()),
        (_, Value::Bool(value)) => json(out, value),
        (_, Value::Integer(number)) => json(out, number),
        (_, Value::Number(number, _)) => json(out, number),
        (_, Value::Text(text)) => json(out, &**text),
    }
}

/// Writes the values of a feature, with `null` for entities without one.
fn write_values(out: &mut Vec<u8>, column: &Column, kind: FeastType) {
    let present = &column.present;
    if let Values::Lists(counts, elements) = &column.values {
        let mut elements = scalars(elements, kind);
        list(out, counts.iter().enumerate(), |out, (entity, count)| {
            if present.get(entity) {
                list(out, elements.by_ref().take(*count as usize), write_scalar);
            } else {
                json(out, &());
            }
        });
    } else {
        list(out, scalars(&column.values, kind).enumerate(), |out, (entity, value)| {
            if present.get(entity) { write_scalar(out, value) } else { json(out, &()) }
        });
    }
}

fn write_scalar(out: &mut Vec<u8>, value: Scalar<'_>) {
    match value {
        Scalar::Text(text) => string(out, text),
        Scalar::Int64(number) | Scalar::UnixTimestamp(number) => json(out, &number),
        Scalar::Int32(number) => json(out, &number),
        Scalar::Bool(value) => json(out, &value),
        Scalar::Double(number) => json(out, &number),
        // With the digits that it has as a double, as Python writes it.
        Scalar::Float(number) => json(out, &f64::from(number)),
        Scalar::Bytes(bytes) => string(out, &granary_types::Scalar::Bytes(bytes).text()),
    }
}

fn write_event_time(out: &mut Vec<u8>, time: Option<EventTime>) {
    match time {
        Some(time) => write!(out, "\"{time}\"").expect(IN_MEMORY),
        None => json(out, EPOCH),
    }
}
