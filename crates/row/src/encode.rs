//! Encodes rows: from a record, for a delete, and from other rows.

use std::borrow::Cow;

use bytes::Bytes;
use granary_types::record::RecordUpdate;
use granary_types::{
    EventTime, FeatureGroup, FeatureOrdinal, FeatureValue, Record, RecordIdentifier, Scalar, SchemaVersion, Ttl,
};
use rkyv::rancor;

use crate::format::{ArchivedRow, Row, Text, kind};
use crate::{Error, FORMAT_VERSION, RowView, ValueRef};

/// Encodes the record of a put, which was checked against its group's schema at `schema_version`.
///
/// The values must be sorted by ordinal, as [`Record::parse`] returns them.
pub fn encode(record: &Record, schema_version: SchemaVersion) -> Bytes {
    encode_values(schema_version, record.ttl, &record.values)
}

/// Like [`encode`], for values that are stored elsewhere. They must be sorted by ordinal.
pub fn encode_values<'a, V>(schema_version: SchemaVersion, ttl: Option<Ttl>, values: &'a [(FeatureOrdinal, V)]) -> Bytes
where
    ValueRef<'a>: From<&'a V>,
{
    encode_row(schema_version, ttl.map(|ttl| ttl.seconds()), values)
}

/// Encodes the row of a delete, which holds only the key and the event time. If one feature is both, it
/// holds the identifier.
///
/// # Errors
/// `Invalid` when one of the texts does not fit its feature's type.
pub fn encode_delete(
    group: &FeatureGroup,
    id: &RecordIdentifier,
    event_time_text: &str,
) -> Result<Bytes, granary_types::Error> {
    let identifier = FeatureValue::parse(group.record_identifier_feature(), id.text())?;
    let event_time = FeatureValue::in_group(group, group.event_time_feature(), event_time_text.into())?;
    let mut values = group.key_part_values(id)?;
    values.push((group.record_identifier, identifier));
    if group.event_time != group.record_identifier {
        values.push((group.event_time, event_time));
    }
    values.sort_by_key(|(ordinal, _)| *ordinal);
    Ok(encode_row(group.schema.version, None, &values))
}

/// Encodes the new values of an update, which were checked against the group's schema at `schema_version`, and the time
/// to live that replaces the record's.
pub fn encode_update(update: &RecordUpdate, schema_version: SchemaVersion) -> Bytes {
    encode_values(schema_version, update.ttl, &update.values)
}

/// Merges an update into the row `base`: values and time to live of `update` replace those of `base`. The result has
/// the newer of the two schema versions.
///
/// # Errors
/// When one of them is not a valid row.
pub fn merge(base: &[u8], update: &[u8]) -> Result<Bytes, Error> {
    let (base, update) = (RowView::open(base)?, RowView::open(update)?);
    let mut values: Vec<_> = base.values().collect();
    for (ordinal, value) in update.values() {
        match values.binary_search_by_key(&ordinal, |(ordinal, _)| *ordinal) {
            Ok(index) => values[index] = (ordinal, value),
            Err(index) => values.insert(index, (ordinal, value)),
        }
    }
    let version = base.schema_version().max(update.schema_version());
    Ok(encode_row(version, update.ttl_seconds().or(base.ttl_seconds()), &values))
}

/// Returns the row `put` with the time to live of `base`, and with the values that `base` has for the features `kept`,
/// which must be sorted.
///
/// # Errors
/// When one of the two is not a valid row.
pub fn keep(base: &[u8], kept: &[FeatureOrdinal], put: &[u8]) -> Result<Bytes, Error> {
    let (base, put) = (RowView::open(base)?, RowView::open(put)?);
    let is_kept = |ordinal: FeatureOrdinal| kept.binary_search(&ordinal).is_ok();
    let mut values: Vec<_> = put.values().filter(|(ordinal, _)| !is_kept(*ordinal)).collect();
    values.extend(base.values().filter(|(ordinal, _)| is_kept(*ordinal)));
    values.sort_by_key(|(ordinal, _)| *ordinal);
    Ok(encode_row(base.schema_version().max(put.schema_version()), base.ttl_seconds(), &values))
}

/// Sets a Timestamp feature in a row.
///
/// # Errors
/// When `row` is not a valid row.
pub fn with_timestamp(row: &[u8], feature: FeatureOrdinal, time: EventTime) -> Result<Bytes, Error> {
    let value = FeatureValue::from(Scalar::Timestamp(time.micros()));
    merge(row, &encode_row(SchemaVersion(0), None, &[(feature, value)]))
}

/// Returns a row with only the features at `ordinals`, which may come in any order. Features that the row lacks are
/// left out.
///
/// # Errors
/// When `bytes` is not a valid row.
pub fn project(bytes: &[u8], ordinals: &[FeatureOrdinal]) -> Result<Bytes, Error> {
    let view = RowView::open(bytes)?;
    let mut wanted = Cow::Borrowed(ordinals);
    if !wanted.is_sorted_by(|one, next| one < next) {
        let wanted = wanted.to_mut();
        wanted.sort_unstable();
        wanted.dedup();
    }
    let mut values = Vec::with_capacity(wanted.len());
    values.extend(view.values_at(&wanted));
    Ok(encode_row(view.schema_version(), view.ttl_seconds(), &values))
}

/// Decodes a whole row into owned values, sorted by ordinal.
///
/// # Errors
/// When `bytes` is not a valid row.
pub fn decode(bytes: &[u8]) -> Result<Vec<(FeatureOrdinal, FeatureValue)>, Error> {
    Ok(RowView::open(bytes)?.values().map(|(ordinal, value)| (ordinal, value.to_value())).collect())
}

/// The part of a valid row that has its values. It is equal for two rows exactly if they have the same values with the
/// same texts, whatever their schema versions and times to live are.
pub fn value_bytes(row: &[u8]) -> &[u8] {
    // An archive ends with its root, which has these two fields, and pointers to all else.
    &row[..row.len().saturating_sub(size_of::<ArchivedRow<'static>>())]
}

/// Approximate size of a row without its values.
const ROW_BYTES: usize = 96;
/// Size of a value's kind, and of the value or the pointer to its text.
const VALUE_BYTES: usize = 9;

/// Encodes values that are sorted by ordinal.
fn encode_row<'a, V>(
    schema_version: SchemaVersion,
    ttl_seconds: Option<u64>,
    values: &'a [(FeatureOrdinal, V)],
) -> Bytes
where
    ValueRef<'a>: From<&'a V>,
{
    let mut row = Row { schema_version: schema_version.0, ttl_seconds, ..Row::default() };
    // Reserve space first: growing the vectors took half of this function's time.
    row.kinds.reserve(values.last().map_or(0, |(last, _)| usize::from(last.0) + 1));
    let strings = values.iter().filter(|(_, value)| matches!(ValueRef::from(value), ValueRef::String(_))).count();
    row.strings.reserve(strings);
    row.fractions.reserve(values.len() - strings);
    row.integers.reserve(values.len() - strings);
    let mut other_bytes = 0;
    for (ordinal, value) in values {
        assert!(row.kinds.len() <= usize::from(ordinal.0), "values must be sorted by ordinal");
        row.kinds.resize(usize::from(ordinal.0), kind::ABSENT);
        let (kind, original) = match ValueRef::from(value) {
            ValueRef::String(text) => {
                other_bytes += text.len();
                row.strings.push(Text(text));
                (kind::STRING, None)
            }
            ValueRef::Integral { value, original } => {
                row.integers.push(value);
                (kind::INTEGRAL, original)
            }
            ValueRef::Fractional { value, original } => {
                row.fractions.push(value);
                (kind::FRACTIONAL, original)
            }
            ValueRef::Packed(packed) => {
                other_bytes += packed.bytes().len();
                row.packed.push(packed.into());
                (kind::PACKED, None)
            }
        };
        row.kinds.push(kind);
        row.originals.extend(original.map(|text| (ordinal.0, Text(text))));
    }
    let mut bytes = Vec::with_capacity(ROW_BYTES + VALUE_BYTES * values.len() + other_bytes);
    bytes.push(FORMAT_VERSION);
    // The archive's pointers are relative, so it may start after the version byte.
    let bytes = rkyv::api::high::to_bytes_in::<_, rancor::Error>(&row, bytes)
        .expect("a record is far smaller than the 2 GiB an archive can hold");
    bytes.into()
}
