//! Converts columns to and from their messages, without copying texts and numbers of eight bytes.

use granary_proto::convert::floats_from_wire;
use granary_proto::v1;
use granary_proto::v1::feature_column::Values as Wire;
use granary_proto::v1::lists::Elements;
use granary_row::columns::{Blobs, PutColumn, Texts, Validity, Values};
use granary_types::Error;

/// The message for the values of the feature called `name`.
pub fn column_to_wire(name: String, present: Validity, values: Values) -> v1::FeatureColumn {
    v1::FeatureColumn { name, present: present.into_bits().into(), values: Some(to_wire(values)) }
}

/// The column that a client has sent.
///
/// # Errors
/// `Invalid` for a column without values, with too many or too few bits, or with floats that do not have four bytes each.
pub fn column_from_wire(column: v1::FeatureColumn) -> Result<PutColumn, Error> {
    let v1::FeatureColumn { name, present, values } = column;
    let values = values.ok_or_else(|| Error::invalid(format!("the column of feature {name:?} has no values")))?;
    let put = PutColumn::new(name, from_wire(values)?);
    if present.is_empty() {
        return Ok(put);
    }
    let records = put.values.len();
    if present.len() != records.div_ceil(8) {
        let message =
            format!("{} bytes do not say which of {records} records have feature {:?}", present.len(), put.feature);
        return Err(Error::invalid(message));
    }
    Ok(put.present((0..records).map(|record| present[record / 8] & (1 << (record % 8)) != 0)))
}

fn to_wire(values: Values) -> Wire {
    match values {
        Values::Doubles(values) => Wire::Doubles(v1::Doubles { values }),
        Values::Integers(values) => Wire::Integers(v1::Integers { values }),
        Values::Texts(Texts { data, lengths }) => Wire::Texts(v1::Texts { data, lengths }),
        Values::Floats(numbers) => {
            Wire::Floats(numbers.into_iter().map(f32::to_le_bytes).collect::<Vec<_>>().into_flattened().into())
        }
        Values::Booleans(values) => Wire::Booleans(v1::Booleans { values }),
        Values::Timestamps(values) => Wire::TimestampsUs(v1::Integers { values }),
        Values::Blobs(Blobs { data, lengths }) => Wire::Blobs(v1::Blobs { data: data.into(), lengths }),
        Values::Lists(counts, elements) => Wire::Lists(v1::Lists { counts, elements: as_elements(to_wire(*elements)) }),
    }
}

fn from_wire(values: Wire) -> Result<Values, Error> {
    Ok(match values {
        Wire::Doubles(numbers) => Values::Doubles(numbers.values),
        Wire::Integers(numbers) => Values::Integers(numbers.values),
        Wire::Texts(v1::Texts { data, lengths }) => Values::Texts(Texts { data, lengths }),
        Wire::Floats(bytes) => {
            Values::Floats(floats_from_wire(&bytes)?.iter().copied().map(f32::from_le_bytes).collect())
        }
        Wire::Booleans(booleans) => Values::Booleans(booleans.values),
        Wire::TimestampsUs(micros) => Values::Timestamps(micros.values),
        Wire::Blobs(v1::Blobs { data, lengths }) => Values::Blobs(Blobs { data: data.into(), lengths }),
        Wire::Lists(lists) => Values::Lists(lists.counts, Box::new(from_wire(as_column(lists.elements))?)),
    })
}

fn as_elements(values: Wire) -> Option<Elements> {
    Some(match values {
        Wire::Doubles(values) => Elements::Doubles(values),
        Wire::Integers(values) => Elements::Integers(values),
        Wire::Texts(values) => Elements::Texts(values),
        Wire::Floats(values) => Elements::Floats(values),
        Wire::Booleans(values) => Elements::Booleans(values),
        Wire::TimestampsUs(values) => Elements::TimestampsUs(values),
        Wire::Blobs(values) => Elements::Blobs(values),
        // Collections hold scalars.
        Wire::Lists(_) => return None,
    })
}

fn as_column(elements: Option<Elements>) -> Wire {
    match elements {
        Some(Elements::Doubles(values)) => Wire::Doubles(values),
        Some(Elements::Integers(values)) => Wire::Integers(values),
        Some(Elements::Texts(values)) => Wire::Texts(values),
        Some(Elements::Floats(values)) => Wire::Floats(values),
        Some(Elements::Booleans(values)) => Wire::Booleans(values),
        Some(Elements::TimestampsUs(values)) => Wire::TimestampsUs(values),
        Some(Elements::Blobs(values)) => Wire::Blobs(values),
        // All lists are empty.
        None => Wire::Texts(v1::Texts::default()),
    }
}
