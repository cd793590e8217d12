//! Hashes by which loads and runs tell that a table has a row already.

use arrow::array::{Array, AsArray, BooleanArray};
use arrow::compute::filter;
use arrow::datatypes::{DataType, Float32Type, Float64Type, Int64Type, TimestampMicrosecondType};
use arrow::error::ArrowError;
use granary_offline_store::LoadRows;
use granary_types::FeatureGroup;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The seed of an event time's hash. The values of features have their ordinals as seeds.
const EVENT_TIME_SEED: u64 = u64::MAX;

pub(crate) fn only(rows: &LoadRows, is_kept: &BooleanArray) -> Result<LoadRows, ArrowError> {
    Ok(LoadRows {
        features: rows.features.iter().map(|column| filter(column, is_kept)).collect::<Result<_, _>>()?,
        event_times: is_kept.values().set_indices().map(|row| rows.event_times[row]).collect(),
    })
}

/// The hashes are stored, so they must stay the same. A null adds nothing, so a new feature changes no row.
pub(crate) fn row_hashes(group: &FeatureGroup, rows: &LoadRows) -> Vec<u128> {
    let times = rows.event_times.iter().map(|time| (!group.uses_write_time).then(|| time.nanos().to_le_bytes()));
    let mut hashes = hash_each(times, EVENT_TIME_SEED);
    let columns = group.schema.features().iter().zip(&rows.features);
    for (feature, column) in columns.filter(|(feature, _)| feature.ordinal != group.event_time) {
        for (hash, value) in hashes.iter_mut().zip(value_hashes(column, feature.ordinal.0.into())) {
            *hash = hash.wrapping_add(value);
        }
    }
    hashes
}

fn value_hashes(column: &dyn Array, seed: u64) -> Vec<u128> {
    match column.data_type() {
        DataType::Utf8 => hash_each(column.as_string::<i32>(), seed),
        DataType::Binary => hash_each(column.as_binary::<i32>(), seed),
        DataType::Boolean => hash_each(column.as_boolean().iter().map(|it| Some([u8::from(it?)])), seed),
        DataType::Int64 => hash_each(column.as_primitive::<Int64Type>().iter().map(|it| Some(it?.to_le_bytes())), seed),
        DataType::Float32 => {
            hash_each(column.as_primitive::<Float32Type>().iter().map(|it| Some(it?.to_le_bytes())), seed)
        }
        DataType::Float64 => {
            hash_each(column.as_primitive::<Float64Type>().iter().map(|it| Some(it?.to_le_bytes())), seed)
        }
        DataType::Timestamp(..) => {
            hash_each(column.as_primitive::<TimestampMicrosecondType>().iter().map(|it| Some(it?.to_le_bytes())), seed)
        }
        _ => {
            let bytes = |elements: &dyn Array| -> Vec<u8> {
                value_hashes(elements, seed).into_iter().flat_map(u128::to_le_bytes).collect()
            };
            hash_each(column.as_list::<i32>().iter().map(|it| Some(bytes(&it?))), seed)
        }
    }
}

fn hash_each(values: impl IntoIterator<Item = Option<impl AsRef<[u8]>>>, seed: u64) -> Vec<u128> {
    values.into_iter().map(|value| value.map_or(0, |bytes| xxh3_128_with_seed(bytes.as_ref(), seed))).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use arrow::array::{ListArray, StringArray};

    use super::*;

    #[test]
    fn order_and_emptiness_change_a_hash() {
        let lists = [Some(vec![1, 2]), Some(vec![2, 1]), Some(vec![]), None];
        let lists = lists.map(|list| list.map(|list| list.into_iter().map(Some)));
        let hashes = value_hashes(&ListArray::from_iter_primitive::<Int64Type, _, _>(lists), 0);
        assert_eq!(HashSet::<u128>::from_iter(hashes).len(), 4);
        // XXH3's own value for no bytes.
        let empty = 0x99aa_06d3_0147_98d8_6001_c324_468d_497f;
        assert_eq!(value_hashes(&StringArray::from(vec![Some(""), None]), 0), [empty, 0]);
    }
}
