//! A matrix of features with a row for each entity, in the format that numpy and PyTorch read without a conversion.
//!
//! The numbers are copied directly from the stored rows. Most rows have the same layout as the previous one, so the
//! positions of the values are looked up once for all of these ([`CopyPlan`]).

use std::ops::Range;

use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::signature::Output;
use granary_row::columns::{Column, Values};
use granary_row::{Layout, RowView, TypedIndex};
use granary_types::{
    CollectionType, Error, ErrorKind, Feature, FeatureGroup, FeatureOrdinal, FeatureType, Packed, Scalar,
};

/// The most bytes of a tensor. The response also has a status and an event time for each entity.
const TENSOR_BYTES_MAX: usize = MESSAGE_LEN_MAX / 4 * 3;

/// The type of a tensor's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TensorType {
    /// Single precision. Fractional values are rounded to it.
    F32,
    /// Double precision.
    F64,
}

/// A matrix with a row for each entity.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tensor {
    /// The number of entities.
    pub rows: usize,
    /// The name of each column: `group:feature`, and `group:feature[2]` for the third dimension of a vector. An
    /// alias or `role__feature` takes the place of `group:feature`.
    pub names: Vec<String>,
    /// The numbers row by row, little endian. NaN where there is no value.
    pub values: Vec<u8>,
    /// One bit for each number that has a value, the least significant bit of a byte first; empty if all have one.
    pub present: Vec<u8>,
}

/// The features of one selection.
pub(super) struct TensorSelection<'a> {
    pub(super) group: &'a FeatureGroup,
    pub(super) features: &'a [FeatureOrdinal],
    /// Empty, or one for each feature.
    pub(super) outputs: &'a [Output],
    pub(super) entities: usize,
}

/// Builds one tensor from the rows of several selections.
#[derive(Debug)]
pub(super) struct TensorBuilder {
    rows: usize,
    names: Vec<String>,
    selections: Vec<SelectedColumns>,
    numbers: Numbers,
}

/// The columns of one selection.
#[derive(Debug, Default)]
struct SelectedColumns {
    features: Vec<SelectedFeature>,
    /// How the values of the last row were copied.
    plan: Option<CopyPlan>,
}

#[derive(Debug, Clone)]
struct SelectedFeature {
    ordinal: FeatureOrdinal,
    kind: FeatureType,
    is_vector: bool,
    columns: Range<usize>,
}

/// Where to copy the values of rows with one layout.
#[derive(Debug)]
struct CopyPlan {
    layout: Layout,
    copies: Vec<(TypedIndex, SelectedFeature)>,
}

/// The numbers of a tensor, by their index in the matrix.
#[derive(Debug)]
struct Numbers {
    number_type: TensorType,
    values: Vec<u8>,
    present: Vec<u8>,
    /// The index and the text of the first number that the type cannot represent.
    unrepresentable: Option<(usize, String)>,
}

impl TensorBuilder {
    /// Creates a matrix without values for selections of features.
    ///
    /// # Errors
    /// `Invalid` if the selections have different numbers of entities, for a feature that is no number, boolean or
    /// vector, and if the tensor would not fit in a message.
    pub(super) fn new(number_type: TensorType, selections: &[TensorSelection<'_>]) -> Result<Self, Error> {
        let rows = selections.first().map_or(0, |selection| selection.entities);
        let (mut features, mut columns, mut bytes) = (Vec::new(), 0, 0);
        for (index, TensorSelection { group, features: ordinals, outputs, entities }) in selections.iter().enumerate() {
            check_rows(&group.name, *entities, rows)?;
            for (at, feature) in ordinals.iter().filter_map(|ordinal| group.schema.by_ordinal(*ordinal)).enumerate() {
                let (output, count) = (outputs.get(at), column_count(group, feature)?);
                let name = output.and_then(|output| output.name.clone());
                let name = name.unwrap_or_else(|| format!("{}:{}", group.name, feature.name));
                (columns, bytes) = (columns + count, bytes + count * (rows * number_type.width() + name.len()));
                features.push((output.map(|output| output.index), index, feature, name, count));
            }
        }
        if bytes > TENSOR_BYTES_MAX {
            let message = "the tensor is too large for a message: read fewer entities or features at once";
            return Err(Error::invalid(format!("{message}, rows={rows} columns={columns}")));
        }
        features.sort_by_key(|(place, ..)| *place);
        let mut selections: Vec<_> = selections.iter().map(|_| SelectedColumns::default()).collect();
        let mut names = Vec::with_capacity(columns);
        for (_, selection, feature, name, count) in features {
            let (columns, is_vector) = (names.len()..names.len() + count, feature.collection.is_some());
            let selected = SelectedFeature { ordinal: feature.ordinal, kind: feature.kind, is_vector, columns };
            selections[selection].features.push(selected);
            match is_vector {
                true => names.extend((0..count).map(|dimension| format!("{name}[{dimension}]"))),
                false => names.push(name),
            }
        }
        Ok(Self { rows, names, selections, numbers: Numbers::new(number_type, rows * columns) })
    }

    /// The size of the matrix.
    pub(super) fn byte_len(&self) -> usize {
        self.numbers.values.len()
    }

    /// Copies the values in the row of an entity.
    ///
    /// # Errors
    /// `Corrupt` if a value does not have its feature's type. Then the entity gets no values from this selection.
    pub(super) fn push(&mut self, selection: usize, entity: usize, row: &RowView<'_>) -> Result<(), Error> {
        let SelectedColumns { features, plan } = &mut self.selections[selection];
        let plan = match plan {
            Some(plan) if row.has_layout(&plan.layout) => plan,
            _ => plan.insert(CopyPlan::new(features, row)?),
        };
        let first = entity * self.names.len();
        for (index, feature) in &plan.copies {
            if !self.numbers.copy(row, *index, feature, first + feature.columns.start) {
                for column in features.iter().flat_map(|feature| feature.columns.clone()) {
                    self.numbers.clear(first + column);
                }
                return Err(wrong_type(feature.ordinal));
            }
        }
        Ok(())
    }

    /// Copies the values of one feature for all entities.
    ///
    /// # Errors
    /// `Corrupt` if a value does not have its feature's type.
    pub(super) fn push_column(&mut self, selection: usize, column: &Column) -> Result<(), Error> {
        let feature = self.selections[selection].features.iter().find(|feature| feature.ordinal == column.feature);
        let (columns, mut scalars) = (&feature.expect("the feature is selected").columns, column.values.scalars());
        for entity in 0..self.rows {
            let count = if let Values::Lists(counts, _) = &column.values { counts[entity] as usize } else { 1 };
            for (scalar, at) in scalars.by_ref().take(count).zip(entity * self.names.len() + columns.start..) {
                if column.present.get(entity) && !(count == columns.len() && self.numbers.set_scalar(at, scalar)) {
                    return Err(wrong_type(column.feature));
                }
            }
        }
        Ok(())
    }

    /// Returns the tensor.
    ///
    /// # Errors
    /// `Invalid` if the tensor's type cannot represent a value. The message names the feature.
    pub(super) fn finish(self) -> Result<Tensor, Error> {
        let Self { rows, names, numbers: Numbers { number_type, values, present, unrepresentable }, .. } = self;
        if let Some((index, value)) = unrepresentable {
            let name = &names[index % names.len()];
            let advice = match number_type {
                TensorType::F32 => "read it as float64",
                TensorType::F64 => "read it as a column",
            };
            let message =
                format!("a value of feature {name:?} is not exact in the tensor's type: {advice}, value={value}");
            return Err(Error::invalid(message));
        }
        let count: usize = present.iter().map(|byte| byte.count_ones() as usize).sum();
        let is_complete = count == rows * names.len();
        Ok(Tensor { rows, names, values, present: if is_complete { Vec::new() } else { present } })
    }
}

fn check_rows(group: &str, entities: usize, rows: usize) -> Result<(), Error> {
    if entities == rows {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "a tensor has one row for each entity, so all selections need lists of keys with equal lengths: the first one \
         has {rows} entities, feature group {group:?} has {entities}"
    )))
}

/// The number of columns that a feature needs.
fn column_count(group: &FeatureGroup, feature: &Feature) -> Result<usize, Error> {
    let kind = match feature.collection {
        Some(CollectionType::List) => "List",
        Some(CollectionType::Set) => "Set",
        Some(CollectionType::Vector { dimension }) => return Ok(dimension as usize),
        None if feature.kind.is_number() || feature.kind == FeatureType::Boolean => return Ok(1),
        None => feature.kind.name(),
    };
    let name = format!("{}:{}", group.name, feature.name);
    Err(Error::invalid(format!(
        "a tensor only has numbers, and feature {name:?} is a {kind}: name the features to read without it, or read \
         columns"
    )))
}

fn wrong_type(ordinal: FeatureOrdinal) -> Error {
    let message = format!("the stored value of feature {} does not have the feature's type", ordinal.0);
    Error::new(ErrorKind::Corrupt, message)
}

impl CopyPlan {
    /// Makes a plan for rows with the layout of `row`.
    ///
    /// # Errors
    /// `Corrupt` if a value does not have its feature's type.
    fn new(features: &[SelectedFeature], row: &RowView<'_>) -> Result<Self, Error> {
        let layout = row.layout();
        let mut copies = Vec::with_capacity(features.len());
        for feature in features {
            let found = layout.indexes.binary_search_by_key(&feature.ordinal, |(ordinal, _)| *ordinal);
            let Ok(position) = found else { continue };
            let index = layout.indexes[position].1;
            match (feature.is_vector, feature.kind, index) {
                (_, _, TypedIndex::Packed(_))
                | (false, FeatureType::Integral, TypedIndex::Integral(_))
                | (false, FeatureType::Fractional, TypedIndex::Fractional(_)) => copies.push((index, feature.clone())),
                _ => return Err(wrong_type(feature.ordinal)),
            }
        }
        Ok(Self { layout, copies })
    }
}

impl Numbers {
    fn new(number_type: TensorType, count: usize) -> Self {
        let values = match number_type {
            TensorType::F32 => f32::NAN.to_le_bytes().repeat(count),
            TensorType::F64 => f64::NAN.to_le_bytes().repeat(count),
        };
        Self { number_type, values, present: vec![0; count.div_ceil(8)], unrepresentable: None }
    }

    /// Copies a value to `at`, or a vector to `at` and the numbers after it. Returns `false` if a packed value
    /// does not have its feature's type or dimension.
    fn copy(&mut self, row: &RowView<'_>, index: TypedIndex, feature: &SelectedFeature, at: usize) -> bool {
        const PLANNED: &str = "the plan was made for the row's layout";
        match index {
            TypedIndex::Integral(index) => self.set_integer(at, row.integer(index).expect(PLANNED)),
            TypedIndex::Fractional(index) => self.set_fraction(at, row.fraction(index).expect(PLANNED)),
            TypedIndex::Packed(index) => return self.copy_packed(row.packed(index).expect(PLANNED), feature, at),
            TypedIndex::String(_) => unreachable!("{PLANNED}"),
        }
        true
    }

    fn copy_packed(&mut self, packed: Packed<&[u8]>, feature: &SelectedFeature, at: usize) -> bool {
        let count = feature.columns.len();
        if (packed.kind(), packed.is_collection(), packed.count()) != (feature.kind, feature.is_vector, count) {
            return false;
        }
        if let (TensorType::F32, Some(floats)) = (self.number_type, packed.as_floats()) {
            self.values[at * 4..][..count * 4].copy_from_slice(floats.as_flattened());
            self.set_present(at..at + count);
            return true;
        }
        (at..).zip(packed.elements()).all(|(at, element)| self.set_scalar(at, element))
    }

    /// Returns `false` for a value that is no number or boolean.
    fn set_scalar(&mut self, at: usize, value: Scalar<'_>) -> bool {
        match value {
            Scalar::Integral(number) => self.set_integer(at, number),
            Scalar::Fractional(number) => self.set_fraction(at, number),
            Scalar::Float32(number) => self.set(at, number.into()),
            Scalar::Boolean(value) => self.set(at, u8::from(value).into()),
            Scalar::String(_) | Scalar::Timestamp(_) | Scalar::Bytes(_) => return false,
        }
        true
    }

    /// Sets the bits of some numbers, a byte at a time where that is possible.
    fn set_present(&mut self, numbers: Range<usize>) {
        let first_whole = numbers.start.next_multiple_of(8).min(numbers.end);
        let end_of_whole = (numbers.end / 8 * 8).max(first_whole);
        self.present[first_whole / 8..end_of_whole / 8].fill(u8::MAX);
        for at in (numbers.start..first_whole).chain(end_of_whole..numbers.end) {
            self.present[at / 8] |= 1 << (at % 8);
        }
    }

    fn set_integer(&mut self, at: usize, integer: i64) {
        let number = match self.number_type {
            TensorType::F32 => f64::from(integer as f32),
            TensorType::F64 => integer as f64,
        };
        // As i64, 2^63 would become i64::MAX.
        if number as i128 != i128::from(integer) {
            self.unrepresentable.get_or_insert_with(|| (at, integer.to_string()));
        }
        self.set(at, number);
    }

    fn set_fraction(&mut self, at: usize, number: f64) {
        if self.number_type == TensorType::F32 && (number as f32).is_infinite() {
            self.unrepresentable.get_or_insert_with(|| (at, format!("{number:e}")));
        }
        self.set(at, number);
    }

    fn set(&mut self, at: usize, number: f64) {
        match self.number_type {
            TensorType::F32 => self.values[at * 4..][..4].copy_from_slice(&(number as f32).to_le_bytes()),
            TensorType::F64 => self.values[at * 8..][..8].copy_from_slice(&number.to_le_bytes()),
        }
        self.present[at / 8] |= 1 << (at % 8);
    }

    fn clear(&mut self, at: usize) {
        self.set(at, f64::NAN);
        self.present[at / 8] &= !(1 << (at % 8));
    }
}

impl TensorType {
    /// The size of a number in bytes.
    fn width(self) -> usize {
        match self {
            Self::F32 => 4,
            Self::F64 => 8,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use granary_proto::convert::feature_group_from_wire;
    use granary_proto::v1;
    use granary_types::{EventTime, FeatureValue, Record, RecordIdentifier, SchemaVersion, Value};

    use super::*;

    const COUNT: FeatureOrdinal = FeatureOrdinal(0);
    const RATE: FeatureOrdinal = FeatureOrdinal(1);
    const PLACE: FeatureOrdinal = FeatureOrdinal(2);

    /// A group with an integer, a double, a vector of two doubles, and a text.
    fn group() -> FeatureGroup {
        let feature = |name: &str, kind: v1::FeatureType| v1::Feature {
            name: name.into(),
            r#type: kind.into(),
            ..v1::Feature::default()
        };
        let place = v1::Feature {
            collection: v1::CollectionType::Vector.into(),
            vector_dimension: 2,
            ..feature("place", v1::FeatureType::Fractional)
        };
        let count = feature("count", v1::FeatureType::Integral);
        let rate = feature("rate", v1::FeatureType::Fractional);
        feature_group_from_wire(&v1::FeatureGroup {
            id: 1,
            name: "users".into(),
            features: vec![count, rate, place, feature("name", v1::FeatureType::String)],
            record_identifier_feature: "name".into(),
            event_time_feature: "rate".into(),
            online: Some(v1::OnlineConfig::default()),
            schema_version: 1,
            status: v1::FeatureGroupStatus::Created.into(),
            ..v1::FeatureGroup::default()
        })
        .expect("a group")
    }

    fn row(values: Vec<(FeatureOrdinal, Value)>) -> Bytes {
        let values = values.into_iter().map(|(ordinal, value)| (ordinal, FeatureValue { value, original: None }));
        let identifier = RecordIdentifier::new("id").expect("short");
        let record = Record { identifier, event_time: EventTime::MIN, values: values.collect(), ttl: None };
        granary_row::encode(&record, SchemaVersion(1))
    }

    fn vector(numbers: &[f64]) -> Value {
        Value::Packed(Packed::collection(FeatureType::Fractional, numbers.iter().copied().map(Scalar::Fractional)))
    }

    fn tensor_of(number_type: TensorType, features: &[FeatureOrdinal], rows: &[Bytes]) -> Result<Tensor, Error> {
        let group = group();
        let mut builder = TensorBuilder::new(
            number_type,
            &[TensorSelection { group: &group, features, outputs: &[], entities: rows.len() }],
        )?;
        for (entity, row) in rows.iter().enumerate() {
            builder.push(0, entity, &RowView::open(row).expect("just encoded"))?;
        }
        builder.finish()
    }

    fn doubles(tensor: &Tensor) -> Vec<f64> {
        tensor.values.chunks(8).map(|bytes| f64::from_le_bytes(bytes.try_into().expect("8 bytes"))).collect()
    }

    #[test]
    fn columns_must_be_in_the_order_of_the_request() {
        let full = |count: i64| {
            let place = vector(&[0.5, -2.0]);
            row(vec![(COUNT, Value::Integral(count)), (RATE, Value::Fractional(0.25)), (PLACE, place)])
        };
        let tensor = tensor_of(TensorType::F64, &[PLACE, COUNT, RATE], &[full(3), full(4)]).expect("a tensor");
        assert_eq!(tensor.names, ["users:place[0]", "users:place[1]", "users:count", "users:rate"]);
        assert_eq!(doubles(&tensor), [0.5, -2.0, 3.0, 0.25, 0.5, -2.0, 4.0, 0.25]);
        assert_eq!((tensor.rows, tensor.present.len()), (2, 0));
        let single = tensor_of(TensorType::F32, &[RATE], &[full(3)]).expect("a tensor");
        assert_eq!(single.values, 0.25_f32.to_le_bytes());
    }

    #[test]
    fn missing_values_must_be_nan_and_not_present() {
        let rows = [row(vec![(RATE, Value::Fractional(1.0))]), row(vec![]), row(vec![(COUNT, Value::Integral(7))])];
        let tensor = tensor_of(TensorType::F64, &[COUNT, RATE], &rows).expect("a tensor");
        let numbers: Vec<_> = doubles(&tensor).into_iter().map(|number| Some(number).filter(|n| !n.is_nan())).collect();
        assert_eq!(numbers, [None, Some(1.0), None, None, Some(7.0), None]);
        assert_eq!(tensor.present, [0b1_0010]);
    }

    #[test]
    fn a_vector_must_set_exactly_its_own_bits() {
        for (start, len) in (0..20).flat_map(|start| (1..20).map(move |len| (start, len))) {
            let mut numbers = Numbers::new(TensorType::F32, 40);
            numbers.set_present(start..start + len);
            let set = (0..40).filter(|at| numbers.present[at / 8] & (1 << (at % 8)) != 0);
            assert!(set.eq(start..start + len), "{start} {len}");
        }
    }

    #[test]
    fn integers_must_be_exact_or_refused() {
        let read = |number_type, integer| {
            tensor_of(number_type, &[COUNT], &[row(vec![(COUNT, Value::Integral(integer))])])
                .map_err(|error| error.message)
        };
        for exact in [0, -(1 << 24), 1 << 24, 1 << 62, i64::MIN] {
            assert!(read(TensorType::F32, exact).is_ok(), "{exact}");
        }
        for inexact in [(1 << 24) + 1, i64::MAX] {
            let message = read(TensorType::F32, inexact).expect_err("it is not exact");
            assert!(message.contains("users:count") && message.contains("float64"), "{message}");
        }
        assert!(read(TensorType::F64, 1 << 53).is_ok());
        assert!(read(TensorType::F64, (1 << 53) + 1).is_err() && read(TensorType::F64, i64::MAX).is_err());
        let huge = row(vec![(RATE, Value::Fractional(1e39))]);
        assert!(tensor_of(TensorType::F32, &[RATE], std::slice::from_ref(&huge)).is_err());
        assert!(tensor_of(TensorType::F64, &[RATE], &[huge]).is_ok());
    }

    #[test]
    fn a_corrupt_row_must_leave_no_values() {
        let group = group();
        let features = [COUNT, PLACE];
        let mut builder = TensorBuilder::new(
            TensorType::F64,
            &[TensorSelection { group: &group, features: &features, outputs: &[], entities: 2 }],
        )
        .expect("numbers");
        for place in [vector(&[1.0, 2.0, 3.0]), Value::Packed(Packed::floats(&[1.0, 2.0])), Value::Integral(1)] {
            let row = row(vec![(COUNT, Value::Integral(1)), (PLACE, place)]);
            let error = builder.push(0, 0, &RowView::open(&row).expect("just encoded")).expect_err("corrupt");
            assert_eq!(error.kind, ErrorKind::Corrupt);
        }
        let tensor = builder.finish().expect("a tensor");
        assert!(doubles(&tensor).iter().all(|number| number.is_nan()));
        assert_eq!(tensor.present, [0]);
    }
}
