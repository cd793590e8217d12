//! Translates a field of Feast, with its type, to a feature.

use granary_types::feature_group::check_feature_name;
use granary_types::feature_type::parse_type_name;
use granary_types::{Error, Feature, FeatureOrdinal};

use super::registry::Field;

/// The value types of Int32, and of its array and its set.
const INT32_TYPES: [i32; 3] = [3, 13, 24];

/// The name of the type for a number of `feast.types.ValueType`.
pub(super) fn type_of(field: &Field) -> Option<String> {
    // In the order of Feast's scalars, arrays and sets.
    let element = |index: i32| {
        ["Bytes", "String", "Integral", "Integral", "Fractional", "Float32", "Boolean", "Timestamp"][index as usize]
    };
    let is_vector = field.vector_index && field.vector_length > 0;
    Some(match field.value_type {
        number @ 1..=8 => element(number - 1).to_owned(),
        number @ (15 | 16) if is_vector => format!("Vector<{},{}>", element(number - 11), field.vector_length),
        number @ 11..=18 => format!("List<{}>", element(number - 11)),
        number @ 22..=29 => format!("Set<{}>", element(number - 22)),
        // Maps, JSON and structs, their arrays, and nested collections.
        20 | 21 | 32..=35 | 42 | 43 => "Json".to_owned(),
        // UUIDs and decimals, which Feast also stores as texts.
        36 | 37 | 44 => "String".to_owned(),
        38 | 39 | 45 => "List<String>".to_owned(),
        40 | 41 | 46 => "Set<String>".to_owned(),
        _ => return None,
    })
}

/// The feature for a field. Adds to `notes` if the description or a tag is left out.
///
/// # Errors
/// `Invalid` for a name or a type that a feature cannot have.
pub(super) fn feature_of(field: &Field, notes: &mut Vec<String>) -> Result<Feature, Error> {
    let Field { name, value_type, description, tags, .. } = field;
    check_feature_name(name)?;
    let unknown = || Error::invalid(format!("Granary has no type for {name:?} (Feast's value type {value_type})"));
    let (kind, collection) = type_of(field).and_then(|name| parse_type_name(&name)).ok_or_else(unknown)?;
    collection.map_or(Ok(()), |collection| collection.check_definition(name, kind))?;
    let mut feature = Feature { collection, ..Feature::new(FeatureOrdinal(0), name, kind) };
    feature.description = (!description.is_empty()).then(|| description.clone());
    if let Err(error) = feature.check_metadata() {
        notes.push(format!("lacks a description: {error}"));
        feature.description = None;
    }
    if INT32_TYPES.contains(value_type) {
        feature.parameters.insert("feast_type".to_owned(), "Int32".to_owned());
    }
    // Feast keeps details of its types in tags with this prefix.
    for (key, value) in tags.iter().filter(|(key, _)| !key.starts_with("feast:")) {
        feature.parameters.insert(key.clone(), value.clone());
        if let Err(error) = feature.check_metadata() {
            notes.push(format!("lacks the tag {key:?} of a feature: {error}"));
            feature.parameters.remove(key);
        }
    }
    Ok(feature)
}
