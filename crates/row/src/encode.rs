//! Encodes rows: from a record, for a delete, and from other rows.

use std::borrow::Cow;

use bytes::Bytes;
use granary_types::{
    EventTime, Feature, FeatureGroup, FeatureOrdinal, FeatureType, FeatureValue, Record, RecordIdentifier, Scalar,
    SchemaVersion, Ttl,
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

/// A row, and which of its values [`combine`] takes.
pub type Part<'a> = (&'a [u8], &'a dyn Fn(FeatureOrdinal) -> bool);

/// Makes one row of some values of several rows. At most one part may take a feature.
///
/// # Errors
/// When one of them is not a valid row.
pub fn combine<'a>(ttl_seconds: Option<u64>, parts: impl IntoIterator<Item = Part<'a>>) -> Result<Bytes, Error> {
    let (mut version, mut values) = (SchemaVersion(0), Vec::new());
    for (row, is_taken) in parts {
        let row = RowView::open(row)?;
        version = version.max(row.schema_version());
        values.extend(row.values().filter(|(ordinal, _)| is_taken(*ordinal)));
    }
    values.sort_by_key(|(ordinal, _)| *ordinal);
    Ok(encode_row(version, ttl_seconds, &values))
}

/// Sets the event time feature, which has the type `kind`, in a row.
///
/// # Errors
/// When `row` is not a valid row, or the type holds no time.
pub fn with_time(row: &[u8], feature: FeatureOrdinal, kind: FeatureType, time: EventTime) -> Result<Bytes, Error> {
    let value = match kind {
        FeatureType::Timestamp => FeatureValue::from(Scalar::Timestamp(time.micros())),
        _ => FeatureValue::parse(&Feature::new(feature, "", kind), time.text(kind))
            .map_err(|error| Error::Corrupt(error.message))?,
    };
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
