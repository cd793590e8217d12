//! An index of the spine's keys, which maps record identifiers to small integers.

use std::collections::HashMap;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, LargeStringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use datafusion::common::ScalarValue;

use super::Error;
use super::key_conversion::to_identifiers;

type Ids<Key> = HashMap<Key, u32, ahash::RandomState>;

/// The distinct keys of a spine, with ids from 0.
///
/// Keys are converted to the type of the history's identifier column (`key_conversion`).
#[derive(Debug)]
pub(super) struct KeyIndex {
    kind: DataType,
    /// One of the two is empty. Doubles are in the second by their bits.
    texts: Ids<Box<str>>,
    numbers: Ids<i64>,
    text_bytes: usize,
    /// The keys by id, once they are sorted.
    sorted_texts: LargeStringArray,
    sorted_numbers: Vec<i64>,
}

/// The smallest and the largest of some keys.
#[derive(Debug)]
pub(super) enum KeyRange {
    Empty,
    Between(ScalarValue, ScalarValue),
    /// Doubles are compared by their bits here, and not in the statistics of files.
    Unknown,
}

impl KeyIndex {
    /// Creates an empty index for record identifiers of this type.
    pub(super) fn new(identifier: &DataType) -> Result<Self, Error> {
        let kind = match identifier {
            DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => DataType::Utf8,
            DataType::Int64 | DataType::Float64 => identifier.clone(),
            other => return Err(Error::Damaged { reason: format!("record identifiers are of type {other}") }),
        };
        let (sorted_texts, sorted_numbers) = (LargeStringArray::new_null(0), Vec::new());
        Ok(Self { kind, texts: Ids::default(), numbers: Ids::default(), text_bytes: 0, sorted_texts, sorted_numbers })
    }

    /// The type to which keys are converted.
    pub(super) fn kind(&self) -> &DataType {
        &self.kind
    }

    /// The number of distinct keys.
    pub(super) fn count(&self) -> usize {
        self.texts.len() + self.numbers.len()
    }

    /// The approximate memory of the index.
    pub(super) fn memory_bytes(&self) -> usize {
        // An entry in a hash table that is half full, and the sorted copy.
        2 * self.text_bytes + 56 * self.texts.len() + 40 * self.numbers.len()
    }

    /// Converts keys of the spine to identifiers. Those that can be no identifier become null.
    ///
    /// # Errors
    /// `KeyType`, `KeyValue`.
    pub(super) fn identifiers(&self, column: &str, keys: &ArrayRef) -> Result<ArrayRef, Error> {
        to_identifiers(column, keys, &self.kind)
    }

    /// Adds keys of the spine and returns their ids. Null, and keys that can be no identifier, have no id.
    pub(super) fn insert(&mut self, column: &str, keys: &ArrayRef) -> Result<Vec<Option<u32>>, Error> {
        let keys = self.identifiers(column, keys)?;
        let next_id = |count| u32::try_from(count).expect("a block of the spine has millions of rows at most");
        let Some(texts) = keys.as_string_opt::<i32>() else {
            let mut id = |number| {
                let next = next_id(self.numbers.len());
                *self.numbers.entry(number).or_insert(next)
            };
            return Ok(numbers(&keys).iter().map(|number| number.map(&mut id)).collect());
        };
        let mut id = |text: &str| {
            self.texts.get(text).copied().unwrap_or_else(|| {
                let next = next_id(self.texts.len());
                self.text_bytes += text.len();
                self.texts.insert(text.into(), next);
                next
            })
        };
        Ok(texts.iter().map(|text| text.map(&mut id)).collect())
    }

    /// Gives the keys ids in their own order, and returns the new id for each old one. Files are sorted by identifier, so a
    /// join then visits its memory in order.
    pub(super) fn sort(&mut self) -> Vec<u32> {
        let mut new_ids = vec![0; self.count()];
        self.sorted_numbers = sort_ids(&mut self.numbers, &mut new_ids).into_iter().copied().collect();
        self.sorted_texts = LargeStringArray::from_iter_values(sort_ids(&mut self.texts, &mut new_ids));
        new_ids
    }

    /// The text of a key, once the keys are sorted.
    pub(super) fn text(&self, id: usize) -> String {
        match self.kind {
            DataType::Utf8 => self.sorted_texts.value(id).to_owned(),
            DataType::Float64 => f64::from_bits(self.sorted_numbers[id].cast_unsigned()).to_string(),
            _ => self.sorted_numbers[id].to_string(),
        }
    }

    /// The range of the keys, once they are sorted.
    pub(super) fn range(&self) -> KeyRange {
        let Some(last) = self.count().checked_sub(1) else { return KeyRange::Empty };
        match self.kind {
            DataType::Utf8 => {
                KeyRange::Between(self.sorted_texts.value(0).into(), self.sorted_texts.value(last).into())
            }
            DataType::Int64 => KeyRange::Between(self.sorted_numbers[0].into(), self.sorted_numbers[last].into()),
            _ => KeyRange::Unknown,
        }
    }

    /// The id of one text or integer.
    #[inline]
    pub(super) fn find_text(&self, identifier: &str) -> Option<u32> {
        if self.numbers.is_empty() { self.texts.get(identifier) } else { self.numbers.get(&identifier.parse().ok()?) }
            .copied()
    }

    /// The ids of the history's record identifiers; `None` for those that the spine does not have.
    pub(super) fn find(&self, identifiers: &ArrayRef) -> Result<Vec<Option<u32>>, Error> {
        let identifiers = cast(identifiers, &self.kind)?;
        let text_of = |id: usize| (id < self.sorted_texts.len()).then(|| self.sorted_texts.value(id));
        let number_of = |id: usize| self.sorted_numbers.get(id).copied();
        Ok(match identifiers.as_string_opt::<i32>() {
            Some(texts) => find_runs(texts.iter(), text_of, |text| self.texts.get(text).copied()),
            None => find_runs(numbers(&identifiers).iter(), number_of, |number| self.numbers.get(&number).copied()),
        })
    }
}

fn numbers(keys: &ArrayRef) -> Int64Array {
    match keys.as_primitive_opt::<Float64Type>() {
        // The sum makes 0 of -0.
        Some(doubles) => doubles.unary(|double| (double + 0.0).to_bits().cast_signed()),
        None => keys.as_primitive::<Int64Type>().clone(),
    }
}

/// Returns the keys in order.
fn sort_ids<'a, Key: Ord>(ids: &'a mut Ids<Key>, new_ids: &mut [u32]) -> Vec<&'a Key> {
    let mut entries: Vec<_> = ids.iter_mut().collect();
    entries.sort_unstable_by(|one, other| one.0.cmp(other.0));
    for (new, (_, id)) in (0..).zip(&mut entries) {
        new_ids[std::mem::replace(*id, new) as usize] = new;
    }
    entries.into_iter().map(|(key, _)| key).collect()
}

/// In a sorted file, a row often has the key of the row before or the next one. Only others are looked up by their hash.
fn find_runs<Key: Copy + Eq>(
    keys: impl Iterator<Item = Option<Key>>,
    key_of: impl Fn(usize) -> Option<Key>,
    find: impl Fn(Key) -> Option<u32>,
) -> Vec<Option<u32>> {
    let (mut previous, mut id, mut next) = (None, None, 0);
    let id_of = |key: Option<Key>| {
        if key != previous {
            previous = key;
            id = key.and_then(|key| if key_of(next as usize) == Some(key) { Some(next) } else { find(key) });
            next = id.map_or(next, |id| id + 1);
        }
        id
    };
    keys.map(id_of).collect()
}
