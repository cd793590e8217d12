//! Converts rows to columns: one typed list for each feature, with one value for each entity, even if its row has none.
//!
//! Each row is decoded once, and its values are appended directly to the lists, without an allocation for each value.
//! The positions of the values are looked up once for all consecutive rows with the same layout (`CopyPlan`).

use granary_types::packed::Shape;
use granary_types::{Error, ErrorKind, Feature, FeatureOrdinal, FeatureValue, Scalar, Schema, Value};

pub use crate::values::{Blobs, Texts, Values};
use crate::view::{Layout, RowView, TypedIndex, ValueRef};

/// The values of one feature, one for each entity.
#[derive(Debug, Clone, PartialEq)]
pub struct Column {
    /// The feature.
    pub feature: FeatureOrdinal,
    /// Which entities have a value.
    pub present: Validity,
    /// The values; 0 or empty for entities without a value.
    pub values: Values,
}

impl Column {
    /// A column without entities, with capacity for `count`.
    pub fn new(feature: &Feature, count: usize) -> Self {
        Self { feature: feature.ordinal, present: Validity::default(), values: Values::of(feature, count) }
    }

    /// Adds an entity with a value. Returns `false` without adding it if the value has another type.
    pub fn push(&mut self, value: ValueRef<'_>) -> bool {
        let is_added = self.values.push(value);
        if is_added {
            self.present.push(true);
        }
        is_added
    }

    /// As [`Self::push`], for a scalar.
    #[inline]
    pub fn push_scalar(&mut self, value: Scalar<'_>) -> bool {
        let is_added = self.values.push_scalar(value);
        if is_added {
            self.present.push(true);
        }
        is_added
    }

    /// Adds an entity with or without a value.
    ///
    /// # Panics
    /// If the value is not of the column's type.
    #[inline]
    pub fn push_optional(&mut self, value: Option<&FeatureValue>) {
        let Some(value) = value else { return self.push_none() };
        match (&mut self.values, &value.value) {
            (Values::Doubles(numbers), Value::Fractional(number)) => numbers.push(*number),
            (Values::Integers(numbers), Value::Integral(number)) => numbers.push(*number),
            (values, _) => assert!(values.push(value.into()), "{value:?} is not of the column's type"),
        }
        self.present.push(true);
    }

    /// The value of each entity, in a column that has no collections.
    pub fn scalars(&self) -> impl Iterator<Item = Option<Scalar<'_>>> {
        self.values.scalars().enumerate().map(|(entity, value)| self.present.get(entity).then_some(value))
    }

    /// Adds an entity without a value.
    pub fn push_none(&mut self) {
        self.present.push(false);
        self.values.push_none();
    }
}

/// The values of one feature, one for each record to put.
#[derive(Debug, Clone, PartialEq)]
pub struct PutColumn {
    /// The feature's name.
    pub feature: String,
    /// Which records have a value.
    pub present: Validity,
    /// The values. If they are not of the feature's type, they are converted as in a single put.
    pub values: Values,
}

impl PutColumn {
    /// A column with a value for each record.
    pub fn new(feature: impl Into<String>, values: impl Into<Values>) -> Self {
        let values = values.into();
        Self { feature: feature.into(), present: Validity::all(values.len()), values }
    }

    /// The same column, in which only some records have a value.
    #[must_use]
    pub fn present(self, records: impl IntoIterator<Item = bool>) -> Self {
        Self { present: records.into_iter().collect(), ..self }
    }
}

/// A validity bitmap: which entities have a value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Validity {
    /// One bit for each entity, the least significant bit of a byte first; empty while all have a value.
    bits: Vec<u8>,
    len: usize,
    absent: usize,
}

impl Validity {
    /// Creates a bitmap in which all of `len` entities have a value.
    pub fn all(len: usize) -> Self {
        Self { bits: Vec::new(), len, absent: 0 }
    }

    /// The number of entities.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no entities.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether all entities have a value.
    pub fn is_complete(&self) -> bool {
        self.absent == 0
    }

    /// Whether the entity has a value; `false` for an index out of range.
    #[inline]
    pub fn get(&self, entity: usize) -> bool {
        match self.bits.get(entity / 8) {
            Some(byte) => byte & (1 << (entity % 8)) != 0,
            None => self.is_complete() && entity < self.len,
        }
    }

    /// The number of entities that have a value.
    pub fn count(&self) -> usize {
        self.len - self.absent
    }

    /// One bit for each entity, the least significant bit of a byte first; empty if all have a value.
    pub fn into_bits(self) -> Vec<u8> {
        self.bits
    }

    #[inline]
    fn push(&mut self, present: bool) {
        if present && self.is_complete() { self.len += 1 } else { self.push_bit(present) }
    }

    fn push_bit(&mut self, present: bool) {
        if self.is_complete() {
            self.bits = vec![u8::MAX; self.len / 8];
            self.bits.extend((!self.len.is_multiple_of(8)).then(|| (1 << (self.len % 8)) - 1));
        }
        self.absent += usize::from(!present);
        let (byte, bit) = (self.len / 8, self.len % 8);
        if bit == 0 {
            self.bits.push(0);
        }
        self.bits[byte] |= u8::from(present) << bit;
        self.len += 1;
    }

    /// Adds `count` entities that all have a value, or all have none.
    fn push_many(&mut self, present: bool, count: usize) {
        if present && self.is_complete() {
            self.len += count;
            return;
        }
        (0..count).for_each(|_| self.push(present));
    }

    /// Removes the last entity, which has a value.
    fn pop(&mut self) {
        self.len -= 1;
        if !self.is_complete() {
            self.bits[self.len / 8] &= !(1 << (self.len % 8));
            self.bits.truncate(self.len.div_ceil(8));
        }
    }
}

impl FromIterator<bool> for Validity {
    fn from_iter<I: IntoIterator<Item = bool>>(entities: I) -> Self {
        let mut all = Self::default();
        entities.into_iter().for_each(|present| all.push(present));
        all
    }
}

/// Builds the columns of one selection from the rows of its entities, in order.
#[derive(Debug)]
pub struct ColumnBuilder {
    columns: Vec<Column>,
    /// The column of each feature, by its ordinal; [`NO_COLUMN`] for a feature that was not requested.
    column_by_ordinal: Vec<u16>,
    /// The number of entities that are complete.
    entities: usize,
    /// How the values of the last row were copied, if it had a plan.
    plan: Option<CopyPlan>,
    /// Whether the row of the current entity was copied by the plan.
    is_planned: bool,
    /// The number of the last entities whose rows were copied by the plan. The columns have their values, but their
    /// validity is only updated when the plan changes.
    planned: usize,
}

const NO_COLUMN: u16 = u16::MAX;

/// Where to copy the values of rows with one layout. Most rows have the same layout as the previous one.
#[derive(Debug)]
struct CopyPlan {
    layout: Layout,
    /// The index of each value in the row, and its column.
    copies: Vec<(TypedIndex, u16)>,
    /// The same for the packed values, whose types the layout does not show.
    packed: Vec<(usize, u16)>,
    /// The columns for which such rows have no value.
    absent: Vec<u16>,
}

impl ColumnBuilder {
    /// Creates columns for the features at `ordinals`, in that order, with capacity for `count` entities.
    pub fn new(schema: &Schema, ordinals: &[FeatureOrdinal], count: usize) -> Self {
        let mut column_by_ordinal = vec![NO_COLUMN; schema.ordinal_count()];
        let features = ordinals.iter().filter_map(|ordinal| schema.by_ordinal(*ordinal));
        let columns: Vec<Column> = features.map(|feature| Column::new(feature, count)).collect();
        for (index, column) in (0..NO_COLUMN).zip(&columns) {
            column_by_ordinal[usize::from(column.feature.0)] = index;
        }
        Self { columns, column_by_ordinal, entities: 0, plan: None, is_planned: false, planned: 0 }
    }

    /// Adds the values in the row of the current entity. [`Self::end_entity`] must follow, also for an entity without a
    /// row.
    ///
    /// # Errors
    /// `Corrupt` if a value does not have its feature's type. Then no value is added.
    pub fn push(&mut self, row: &RowView<'_>) -> Result<(), Error> {
        // A plan costs more than it saves for a single row, and many reads have only one.
        if self.entities > 0 && !self.plan.as_ref().is_some_and(|plan| row.has_layout(&plan.layout)) {
            self.flush_plan();
            self.plan = self.plan_for(row);
        }
        if let Some(plan) = self.plan.as_ref().filter(|plan| plan.accepts(&self.columns, row)) {
            plan.push(&mut self.columns, row);
            self.is_planned = true;
            return Ok(());
        }
        self.flush_plan();
        let Some(ordinal) = self.push_values(row) else { return Ok(()) };
        for column in self.columns.iter_mut().filter(|column| column.present.len > self.entities) {
            column.present.pop();
            column.values.pop();
        }
        let message = format!("the stored value of feature {} does not have the feature's type", ordinal.0);
        Err(Error::new(ErrorKind::Corrupt, message))
    }

    /// Completes the current entity. Columns that got no value for it get the placeholder.
    pub fn end_entity(&mut self) {
        self.entities += 1;
        if std::mem::take(&mut self.is_planned) {
            self.planned += 1;
            return;
        }
        self.flush_plan();
        for column in self.columns.iter_mut().filter(|column| column.present.len < self.entities) {
            column.push_none();
        }
    }

    /// Updates the validity of the columns for the entities whose rows were copied by the plan.
    fn flush_plan(&mut self) {
        let planned = std::mem::take(&mut self.planned);
        let Some(plan) = self.plan.as_ref().filter(|_| planned > 0) else { return };
        for (_, column) in &plan.copies {
            self.columns[usize::from(*column)].present.push_many(true, planned);
        }
        for column in &plan.absent {
            self.columns[usize::from(*column)].present.push_many(false, planned);
        }
    }

    /// Makes a plan for rows with the layout of `row`; `None` if a requested value does not have its feature's type.
    fn plan_for(&self, row: &RowView<'_>) -> Option<CopyPlan> {
        let layout = row.layout();
        let (mut copies, mut packed) = (Vec::with_capacity(self.columns.len()), Vec::new());
        let mut has_value = vec![false; self.columns.len()];
        for (ordinal, index) in &layout.indexes {
            let Some(column) = self.column_of(*ordinal) else { continue };
            match (&self.columns[usize::from(column)].values, index) {
                (Values::Doubles(_), TypedIndex::Fractional(_))
                | (Values::Integers(_), TypedIndex::Integral(_))
                | (Values::Texts(_), TypedIndex::String(_)) => {}
                (_, TypedIndex::Packed(index)) => packed.push((*index, column)),
                _ => return None,
            }
            copies.push((*index, column));
            has_value[usize::from(column)] = true;
        }
        let absent = (0..NO_COLUMN).zip(has_value).filter_map(|(column, has_value)| (!has_value).then_some(column));
        Some(CopyPlan { copies, packed, absent: absent.collect(), layout })
    }

    /// The column of a requested feature. A row may have features that this router's catalog does not know yet.
    fn column_of(&self, ordinal: FeatureOrdinal) -> Option<u16> {
        self.column_by_ordinal.get(usize::from(ordinal.0)).copied().filter(|column| *column != NO_COLUMN)
    }

    /// Adds the values of a row one by one. Stops at the first value that does not have its feature's type, and returns
    /// the feature.
    fn push_values(&mut self, row: &RowView<'_>) -> Option<FeatureOrdinal> {
        for (ordinal, value) in row.values() {
            let Some(column) = self.column_of(ordinal) else { continue };
            if !self.columns[usize::from(column)].push(value) {
                return Some(ordinal);
            }
        }
        None
    }

    /// The columns, in the order of the requested features.
    pub fn into_columns(mut self) -> Vec<Column> {
        self.flush_plan();
        self.columns
    }
}

impl CopyPlan {
    /// Whether the packed values of a row with this layout are certain to have the types of their columns.
    fn accepts(&self, columns: &[Column], row: &RowView<'_>) -> bool {
        self.packed.iter().all(|(index, column)| {
            let values = &columns[usize::from(*column)].values;
            let shape = if matches!(values, Values::Lists(..)) { Shape::Elements } else { Shape::Scalar };
            row.packed(*index).is_some_and(|packed| (packed.kind(), packed.shape()) == (values.kind(), shape))
        })
    }

    /// Copies the values of a row that the plan [accepts](Self::accepts).
    fn push(&self, columns: &mut [Column], row: &RowView<'_>) {
        const PLANNED: &str = "the plan was made for the row's layout";
        for (index, column) in &self.copies {
            match (&mut columns[usize::from(*column)].values, *index) {
                (Values::Doubles(numbers), TypedIndex::Fractional(index)) => {
                    numbers.push(row.fraction(index).expect(PLANNED))
                }
                (Values::Integers(numbers), TypedIndex::Integral(index)) => {
                    numbers.push(row.integer(index).expect(PLANNED));
                }
                (Values::Texts(texts), TypedIndex::String(index)) => texts.push(row.string(index).expect(PLANNED)),
                (values, TypedIndex::Packed(index)) => {
                    assert!(values.push(ValueRef::Packed(row.packed(index).expect(PLANNED))), "{PLANNED}");
                }
                _ => unreachable!("{PLANNED}"),
            }
        }
        for column in &self.absent {
            columns[usize::from(*column)].values.push_none();
        }
    }
}

#[cfg(test)]
mod tests {
    use granary_types::{CollectionType, FeatureType, FeatureValue, SchemaVersion};
    use proptest::prelude::*;

    use super::*;
    use crate::Cells;

    /// Types, each with some texts, of which the last may not be canonical.
    const TYPES: [(FeatureType, [&str; 3]); 7] = [
        (FeatureType::String, ["", "é", "some text"]),
        (FeatureType::Integral, ["-9007199254740993", "0", "007"]),
        (FeatureType::Fractional, ["0.30000000000000004", "-2", "1.50"]),
        (FeatureType::Float32, ["0.1", "-3", "0.25"]),
        (FeatureType::Boolean, ["true", "false", "true"]),
        (FeatureType::Timestamp, ["0000-01-01T00:00:00Z", "1969-12-31T23:59:59.999999Z", "2024-01-31T08:30:00Z"]),
        (FeatureType::Bytes, ["", "AP8=", "YWJj"]),
    ];
    const FEATURES: u16 = 2 * TYPES.len() as u16;

    /// The first features are the scalars, and the others the lists.
    fn feature(ordinal: u16) -> Feature {
        let (kind, _) = TYPES[usize::from(ordinal) % TYPES.len()];
        let collection = (usize::from(ordinal % FEATURES) >= TYPES.len()).then_some(CollectionType::List);
        Feature { collection, ..Feature::new(FeatureOrdinal(ordinal), format!("f{ordinal}"), kind) }
    }

    /// A value of the feature at `ordinal`, and the canonical texts of its elements.
    fn value_of(ordinal: u16) -> impl Strategy<Value = (FeatureValue, Vec<String>)> {
        let (feature, (_, texts)) = (feature(ordinal), TYPES[usize::from(ordinal) % TYPES.len()]);
        let count = if feature.collection.is_some() { 0..4 } else { 1..2 };
        prop::collection::vec(prop::sample::select(texts.map(String::from).to_vec()), count).prop_map(move |texts| {
            let value = match feature.collection {
                Some(_) => FeatureValue::parse_collection(&feature, &texts),
                None => FeatureValue::parse(&feature, &texts[0]),
            };
            let canonical = texts.iter().map(|text| match text.as_str() {
                "007" => "7".to_owned(),
                "1.50" => "1.5".to_owned(),
                _ => text.clone(),
            });
            (value.expect("of the type"), canonical.collect())
        })
    }

    /// The values of a record, each with whether it has the type of its feature. The last is of an unknown feature.
    type Values = Vec<Option<((FeatureValue, Vec<String>), bool)>>;

    fn records() -> impl Strategy<Value = Option<Values>> {
        let value = |ordinal: u16| {
            let wrong = prop_oneof![value_of(ordinal + 1), value_of(ordinal + FEATURES / 2)];
            prop::option::weighted(0.8, prop_oneof![60 => (value_of(ordinal), Just(true)), 1 => (wrong, Just(false))])
        };
        prop::option::weighted(0.9, (0..=FEATURES).map(value).collect::<Vec<_>>())
    }

    proptest! {
        #[test]
        fn columns_have_the_values_of_the_rows(
            rows in prop::collection::vec((records(), 1..4_usize), 0..10),
            ordinals in prop::sample::subsequence((0..FEATURES).collect::<Vec<_>>(), 0..8).prop_shuffle(),
        ) {
            // Some consecutive rows have the same layout.
            let rows: Vec<_> = rows.into_iter().flat_map(|(row, times)| vec![row; times]).collect();
            let schema = Schema::new(SchemaVersion(1), (0..FEATURES).map(feature).collect()).expect("a schema");
            let wanted: Vec<_> = ordinals.iter().copied().map(FeatureOrdinal).collect();
            let mut columns = ColumnBuilder::new(&schema, &wanted, rows.len());
            let mut expected: Vec<Vec<Option<Vec<String>>>> = vec![Vec::new(); ordinals.len()];
            for row in &rows {
                let value = |ordinal: &u16| row.as_ref()?[usize::from(*ordinal)].as_ref();
                let is_sound = ordinals.iter().filter_map(value).all(|(_, has_type)| *has_type);
                if row.is_some() {
                    let values = (0..=FEATURES).filter_map(|it| Some((FeatureOrdinal(it), value(&it)?.0.0.clone())));
                    let bytes = crate::encode_values(SchemaVersion(1), None, &values.collect::<Vec<_>>());
                    prop_assert_eq!(columns.push(&RowView::open(&bytes).expect("just encoded")).is_ok(), is_sound);
                }
                columns.end_entity();
                for (column, ordinal) in expected.iter_mut().zip(&ordinals) {
                    column.push(value(ordinal).filter(|_| is_sound).map(|((_, texts), _)| texts.clone()));
                }
            }
            for (Column { present, values, .. }, expected) in columns.into_columns().into_iter().zip(expected) {
                prop_assert_eq!((present.len(), values.len()), (rows.len(), rows.len()));
                prop_assert_eq!(present.is_complete(), expected.iter().all(Option::is_some));
                let (cells, bits) = (Cells::new(values).expect("consistent"), present.clone().into_bits());
                for (entity, expected) in expected.into_iter().enumerate() {
                    prop_assert_eq!(bits.is_empty() || bits[entity / 8] & (1 << (entity % 8)) != 0, expected.is_some());
                    prop_assert_eq!(present.get(entity).then(|| cells.get(entity).into_texts()), expected);
                }
            }
        }
    }
}
