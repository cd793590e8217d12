//! Converts rows to columns: one typed list for each feature, with one value for each entity, even if its row has none.
//!
//! Each row is decoded once, and its values are appended directly to the lists, without an allocation for each value.
//! The positions of the values are looked up once for all consecutive rows with the same layout (`CopyPlan`).

use granary_types::{Error, ErrorKind, Feature, FeatureOrdinal, FeatureType, Schema};

use crate::view::{Elements, Layout, RowView, TypedIndex, ValueRef};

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

/// The values of one feature, one for each record to put.
#[derive(Debug, Clone, PartialEq)]
pub struct PutColumn {
    /// The feature's name.
    pub feature: String,
    /// Which records have a value.
    pub present: Validity,
    /// The values. If they are not of the feature's type, they are converted by way of their texts, as in a single put.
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

/// A list of values of one type.
#[derive(Debug, Clone, PartialEq)]
pub enum Values {
    /// The values of a Fractional feature.
    Doubles(Vec<f64>),
    /// The values of an Integral feature.
    Integers(Vec<i64>),
    /// The values of a String feature.
    Texts(Texts),
    /// The values of a List, Set or Vector: the number of elements of each entity, and the elements of all entities,
    /// concatenated.
    Lists(Vec<u32>, Box<Values>),
}

/// Concatenated texts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Texts {
    /// The bytes of all texts.
    pub data: String,
    /// The length of each text in bytes.
    pub lengths: Vec<u32>,
}

/// The most bytes that are reserved for texts at first.
const TEXT_BYTES_FIRST: usize = 64 << 10;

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

    fn push(&mut self, present: bool) {
        if !present && self.is_complete() {
            self.bits = vec![u8::MAX; self.len / 8];
            self.bits.extend((!self.len.is_multiple_of(8)).then(|| (1 << (self.len % 8)) - 1));
        }
        self.absent += usize::from(!present);
        if !self.is_complete() {
            let (byte, bit) = (self.len / 8, self.len % 8);
            if bit == 0 {
                self.bits.push(0);
            }
            self.bits[byte] |= u8::from(present) << bit;
        }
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

impl Texts {
    fn push(&mut self, text: &str) {
        if self.data.capacity() == 0 {
            // The other texts are likely to have a similar length.
            self.data.reserve((text.len() * self.lengths.capacity()).min(TEXT_BYTES_FIRST));
        }
        self.data.push_str(text);
        self.lengths.push(length(text.len()));
    }

    fn pop(&mut self) {
        let last = self.lengths.pop().unwrap_or(0) as usize;
        self.data.truncate(self.data.len() - last);
    }
}

impl<T: AsRef<str>> FromIterator<T> for Texts {
    fn from_iter<I: IntoIterator<Item = T>>(texts: I) -> Self {
        let mut all = Self::default();
        texts.into_iter().for_each(|text| all.push(text.as_ref()));
        all
    }
}

impl From<Vec<f64>> for Values {
    fn from(numbers: Vec<f64>) -> Self {
        Self::Doubles(numbers)
    }
}

impl From<Vec<i64>> for Values {
    fn from(numbers: Vec<i64>) -> Self {
        Self::Integers(numbers)
    }
}

impl<T: AsRef<str>> From<Vec<T>> for Texts {
    fn from(texts: Vec<T>) -> Self {
        texts.into_iter().collect()
    }
}

impl From<Texts> for Values {
    fn from(texts: Texts) -> Self {
        Self::Texts(texts)
    }
}

impl Values {
    /// The number of values, one for each entity.
    pub fn len(&self) -> usize {
        match self {
            Self::Doubles(numbers) => numbers.len(),
            Self::Integers(numbers) => numbers.len(),
            Self::Texts(texts) => texts.lengths.len(),
            Self::Lists(counts, _) => counts.len(),
        }
    }

    /// Whether there are no values.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Creates an empty list for the feature, with capacity for `count` values.
    fn of(feature: &Feature, count: usize) -> Self {
        let scalars = |count| match feature.kind {
            FeatureType::Fractional => Self::Doubles(Vec::with_capacity(count)),
            FeatureType::Integral => Self::Integers(Vec::with_capacity(count)),
            FeatureType::String => Self::Texts(Texts { data: String::new(), lengths: Vec::with_capacity(count) }),
        };
        match feature.collection {
            Some(_) => Self::Lists(Vec::with_capacity(count), Box::new(scalars(0))),
            None => scalars(count),
        }
    }

    /// Adds the placeholder for an entity without a value.
    fn push_none(&mut self) {
        match self {
            Self::Doubles(numbers) => numbers.push(0.0),
            Self::Integers(numbers) => numbers.push(0),
            Self::Texts(texts) => texts.push(""),
            Self::Lists(counts, _) => counts.push(0),
        }
    }

    /// Adds a value. Returns `false` without adding it if it has another type.
    fn push(&mut self, value: &ValueRef<'_>) -> bool {
        match (self, value) {
            (Self::Doubles(numbers), ValueRef::Fractional { value, .. }) => numbers.push(*value),
            (Self::Integers(numbers), ValueRef::Integral { value, .. }) => numbers.push(*value),
            (Self::Texts(texts), ValueRef::String(text)) => texts.push(text),
            (Self::Lists(counts, all), ValueRef::Collection(elements)) => {
                let Some(added) = all.push_elements(elements.clone()) else { return false };
                counts.push(length(added));
            }
            _ => return false,
        }
        true
    }

    /// Adds the elements of a collection, which are stored as texts. Returns `None` without adding any if one has
    /// another type.
    fn push_elements(&mut self, elements: Elements<'_>) -> Option<usize> {
        let mut added = 0;
        for text in elements {
            let is_of_type = match self {
                Self::Doubles(numbers) => text.parse().map(|number| numbers.push(number)).is_ok(),
                Self::Integers(numbers) => text.parse().map(|number| numbers.push(number)).is_ok(),
                Self::Texts(texts) => {
                    texts.push(text);
                    true
                }
                Self::Lists(..) => false,
            };
            if !is_of_type {
                (0..added).for_each(|_| self.pop());
                return None;
            }
            added += 1;
        }
        Some(added)
    }

    /// Removes the last value.
    fn pop(&mut self) {
        match self {
            Self::Doubles(numbers) => drop(numbers.pop()),
            Self::Integers(numbers) => drop(numbers.pop()),
            Self::Texts(texts) => texts.pop(),
            Self::Lists(counts, elements) => {
                let last = counts.pop().unwrap_or(0);
                (0..last).for_each(|_| elements.pop());
            }
        }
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
    /// The index of each value in the row, and its column. All values are scalars of their feature's type.
    copies: Vec<(TypedIndex, u16)>,
    /// The columns for which such rows have no value.
    absent: Vec<u16>,
}

impl ColumnBuilder {
    /// Creates columns for the features at `ordinals`, in that order, with capacity for `count` entities.
    pub fn new(schema: &Schema, ordinals: &[FeatureOrdinal], count: usize) -> Self {
        let mut column_by_ordinal = vec![NO_COLUMN; schema.features().len()];
        let features = ordinals.iter().filter_map(|ordinal| schema.by_ordinal(*ordinal));
        let columns: Vec<Column> = features
            .map(|feature| Column {
                feature: feature.ordinal,
                present: Validity::default(),
                values: Values::of(feature, count),
            })
            .collect();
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
        if let Some(plan) = &self.plan {
            plan.push(&mut self.columns, row);
            self.is_planned = true;
            return Ok(());
        }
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
            column.present.push(false);
            column.values.push_none();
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

    /// Makes a plan for rows with the layout of `row`; `None` if a requested value is a collection or does not have its
    /// feature's type.
    fn plan_for(&self, row: &RowView<'_>) -> Option<CopyPlan> {
        let layout = row.layout();
        let mut copies = Vec::with_capacity(self.columns.len());
        let mut has_value = vec![false; self.columns.len()];
        for (ordinal, index) in &layout.indexes {
            let Some(column) = self.column_of(*ordinal) else { continue };
            match (&self.columns[usize::from(column)].values, index) {
                (Values::Doubles(_), TypedIndex::Fractional(_))
                | (Values::Integers(_), TypedIndex::Integral(_))
                | (Values::Texts(_), TypedIndex::String(_)) => copies.push((*index, column)),
                _ => return None,
            }
            has_value[usize::from(column)] = true;
        }
        let absent = (0..NO_COLUMN).zip(has_value).filter_map(|(column, has_value)| (!has_value).then_some(column));
        Some(CopyPlan { copies, absent: absent.collect(), layout })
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
            let column = &mut self.columns[usize::from(column)];
            if !column.values.push(&value) {
                return Some(ordinal);
            }
            column.present.push(true);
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
    /// Copies the values of a row with this layout.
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
                _ => unreachable!("{PLANNED}"),
            }
        }
        for column in &self.absent {
            columns[usize::from(*column)].values.push_none();
        }
    }
}

fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a record is far smaller than 4 GiB")
}

#[cfg(test)]
mod tests {
    use granary_types::{CollectionType, EventTime, FeatureValue, Record, RecordIdentifier, SchemaVersion, Value};
    use proptest::prelude::*;

    use super::*;

    /// Three scalars and a collection of each type.
    fn schema() -> Schema {
        let kinds = [FeatureType::String, FeatureType::Integral, FeatureType::Fractional];
        let features = (0..6_u16).map(|ordinal| {
            let kind = kinds[usize::from(ordinal % 3)];
            let collection = (ordinal >= 3).then_some(CollectionType::List);
            Feature { collection, ..Feature::new(FeatureOrdinal(ordinal), format!("f{ordinal}"), kind) }
        });
        Schema::new(SchemaVersion(1), features.collect()).expect("a schema")
    }

    /// A value of the feature at `ordinal`.
    fn value_of(ordinal: u16) -> BoxedStrategy<FeatureValue> {
        let scalar = match ordinal % 3 {
            0 => any::<String>().prop_map(Value::String).boxed(),
            1 => any::<i64>().prop_map(Value::Integral).boxed(),
            _ => any::<f64>().prop_filter("finite", |number| number.is_finite()).prop_map(Value::Fractional).boxed(),
        };
        let plain = |value| FeatureValue { value, original: None };
        match ordinal {
            0..3 => scalar.prop_map(plain).boxed(),
            _ => proptest::collection::vec(scalar, 0..4)
                .prop_map(move |elements| {
                    let texts = elements.into_iter().map(|value| plain(value).text().expect("a scalar"));
                    plain(Value::Collection(texts.collect()))
                })
                .boxed(),
        }
    }

    /// A record with some values, of which one may have the type of another feature, and one may belong to an unknown
    /// feature.
    fn records() -> impl Strategy<Value = Option<Vec<(FeatureOrdinal, FeatureValue)>>> {
        let values: Vec<_> = (0..7_u16)
            .map(|ordinal| {
                let right = value_of(ordinal % 6);
                let wrong = value_of((ordinal + 1) % 6);
                let some = prop_oneof![30 => right, 1 => wrong];
                proptest::option::of(some.prop_map(move |value| (FeatureOrdinal(ordinal), value)))
            })
            .collect();
        proptest::option::weighted(0.9, values.prop_map(|values| values.into_iter().flatten().collect()))
    }

    fn is_of_type(feature: &Feature, value: &Value) -> bool {
        match (feature.collection, feature.kind, value) {
            (Some(_), kind, Value::Collection(texts)) => texts.iter().all(|text| match kind {
                FeatureType::String => true,
                FeatureType::Integral => text.parse::<i64>().is_ok(),
                FeatureType::Fractional => text.parse::<f64>().is_ok(),
            }),
            (None, FeatureType::String, Value::String(_))
            | (None, FeatureType::Integral, Value::Integral(_))
            | (None, FeatureType::Fractional, Value::Fractional(_)) => true,
            _ => false,
        }
    }

    /// The values of a list as texts, including placeholders.
    fn texts(values: &Values) -> Vec<String> {
        match values {
            Values::Doubles(numbers) => numbers.iter().map(ToString::to_string).collect(),
            Values::Integers(numbers) => numbers.iter().map(ToString::to_string).collect(),
            Values::Texts(Texts { data, lengths }) => {
                let mut rest = data.as_str();
                let texts = lengths.iter().map(|len| {
                    let (text, after) = rest.split_at(*len as usize);
                    rest = after;
                    text.to_owned()
                });
                texts.collect()
            }
            Values::Lists(counts, elements) => {
                let mut elements = texts(elements).into_iter();
                let lists = counts
                    .iter()
                    .map(|count| format!("{:?}", elements.by_ref().take(*count as usize).collect::<Vec<_>>()));
                lists.collect()
            }
        }
    }

    fn text_of(feature: &Feature, value: &Value) -> String {
        match value {
            Value::Collection(elements) => {
                let texts = elements.iter().map(|text| match feature.kind {
                    FeatureType::String => text.clone(),
                    // Elements are values, too: `-0` is 0.
                    FeatureType::Integral => text.parse::<i64>().expect("a number").to_string(),
                    FeatureType::Fractional => text.parse::<f64>().expect("a number").to_string(),
                });
                format!("{:?}", texts.collect::<Vec<_>>())
            }
            Value::String(text) => text.clone(),
            Value::Integral(number) => number.to_string(),
            Value::Fractional(number) => number.to_string(),
        }
    }

    proptest! {
        #[test]
        fn columns_have_the_values_of_the_rows(
            rows in proptest::collection::vec((records(), 1..4_usize), 0..10),
            ordinals in prop::sample::subsequence((0..6_u16).collect::<Vec<_>>(), 0..6).prop_shuffle(),
        ) {
            // Some consecutive rows have the same layout.
            let rows: Vec<_> = rows.into_iter().flat_map(|(row, times)| vec![row; times]).collect();
            let schema = schema();
            let ordinals: Vec<_> = ordinals.into_iter().map(FeatureOrdinal).collect();
            let mut columns = ColumnBuilder::new(&schema, &ordinals, rows.len());
            let mut expected: Vec<Vec<Option<String>>> = vec![Vec::new(); ordinals.len()];
            for row in &rows {
                let values = row.clone().unwrap_or_default();
                let known = |ordinal: FeatureOrdinal| ordinals.contains(&ordinal).then(|| schema.by_ordinal(ordinal)).flatten();
                let sound = values.iter().all(|(ordinal, value)| known(*ordinal).is_none_or(|of| is_of_type(of, &value.value)));
                if row.is_some() {
                    let record = Record {
                        identifier: RecordIdentifier::new("id").expect("short"), event_time: EventTime::MIN, values: values.clone(), ttl: None,
                    };
                    let bytes = crate::encode(&record, SchemaVersion(1));
                    prop_assert_eq!(columns.push(&RowView::open(&bytes).expect("just encoded")).is_ok(), sound);
                }
                columns.end_entity();
                for (column, ordinal) in expected.iter_mut().zip(&ordinals) {
                    let value = values.iter().find(|(of, _)| of == ordinal).filter(|_| sound);
                    column.push(value.map(|(_, value)| text_of(schema.by_ordinal(*ordinal).expect("known"), &value.value)));
                }
            }
            for (column, expected) in columns.into_columns().into_iter().zip(expected) {
                let texts = texts(&column.values);
                prop_assert_eq!(texts.len(), rows.len());
                let bits = column.present.clone().into_bits();
                prop_assert_eq!(column.present.is_complete(), expected.iter().all(Option::is_some));
                for (entity, expected) in expected.iter().enumerate() {
                    let present = bits.is_empty() || bits[entity / 8] & (1 << (entity % 8)) != 0;
                    prop_assert_eq!(column.present.get(entity), present);
                    prop_assert_eq!(present, expected.is_some());
                    let none = || match column.values { Values::Doubles(_) | Values::Integers(_) => "0", Values::Texts(_) => "", Values::Lists(..) => "[]" }.to_owned();
                    prop_assert_eq!(&texts[entity], &expected.clone().unwrap_or_else(none));
                }
            }
        }
    }
}
