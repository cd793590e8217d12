//! The values of a column: one typed list, in the layout that gRPC and Arrow take without a conversion.

use granary_types::{Feature, FeatureType, Packed, Scalar};

use crate::ValueRef;

/// The most bytes that are reserved for texts at first.
const TEXT_BYTES_FIRST: usize = 64 << 10;

/// A list of values of one type.
#[derive(Debug, Clone, PartialEq)]
pub enum Values {
    /// The values of a Fractional feature.
    Doubles(Vec<f64>),
    /// The values of an Integral feature.
    Integers(Vec<i64>),
    /// The values of a String or a Json feature.
    Texts(Texts),
    /// The values of a Float32 feature.
    Floats(Vec<f32>),
    /// The values of a Boolean feature.
    Booleans(Vec<bool>),
    /// The values of a Timestamp feature, in microseconds since the Unix epoch.
    Timestamps(Vec<i64>),
    /// The values of a Bytes feature.
    Blobs(Blobs),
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

/// Concatenated strings of bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Blobs {
    /// The bytes of all values.
    pub data: Vec<u8>,
    /// The length of each value in bytes.
    pub lengths: Vec<u32>,
}

impl Values {
    /// The number of values, one for each entity.
    pub fn len(&self) -> usize {
        match self {
            Self::Doubles(numbers) => numbers.len(),
            Self::Integers(numbers) | Self::Timestamps(numbers) => numbers.len(),
            Self::Floats(numbers) => numbers.len(),
            Self::Booleans(values) => values.len(),
            Self::Texts(Texts { lengths, .. }) | Self::Blobs(Blobs { lengths, .. }) | Self::Lists(lengths, _) => {
                lengths.len()
            }
        }
    }

    /// The bytes that the values take in memory.
    pub fn byte_len(&self) -> usize {
        match self {
            Self::Doubles(_) | Self::Integers(_) | Self::Timestamps(_) => 8 * self.len(),
            Self::Floats(_) => 4 * self.len(),
            Self::Booleans(_) => self.len(),
            Self::Texts(texts) => 4 * self.len() + texts.data.len(),
            Self::Blobs(blobs) => 4 * self.len() + blobs.data.len(),
            Self::Lists(_, elements) => 4 * self.len() + elements.byte_len(),
        }
    }

    /// Whether there are no values.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The type of the values or of their elements, which is String for texts.
    pub fn kind(&self) -> FeatureType {
        match self {
            Self::Doubles(_) => FeatureType::Fractional,
            Self::Integers(_) => FeatureType::Integral,
            Self::Texts(_) => FeatureType::String,
            Self::Floats(_) => FeatureType::Float32,
            Self::Booleans(_) => FeatureType::Boolean,
            Self::Timestamps(_) => FeatureType::Timestamp,
            Self::Blobs(_) => FeatureType::Bytes,
            Self::Lists(_, elements) => elements.kind(),
        }
    }

    /// The scalars, or the elements of all collections, including the placeholders of missing values.
    ///
    /// # Panics
    /// If the lengths of texts or bytes do not match their data. Columns that were built from rows always match.
    pub fn scalars(&self) -> impl Iterator<Item = Scalar<'_>> {
        let values = if let Self::Lists(_, elements) = self { elements } else { self };
        let mut end = 0;
        (0..values.len()).map(move |index| {
            values.scalar(index, |lengths| {
                end += lengths[index] as usize;
                end
            })
        })
    }

    /// The scalar at `index` of values that are no lists. `end_of` gets the lengths, and returns where a text ends.
    #[inline]
    pub(crate) fn scalar(&self, index: usize, end_of: impl FnOnce(&[u32]) -> usize) -> Scalar<'_> {
        let range = |lengths: &[u32]| {
            let end = end_of(lengths);
            end - lengths[index] as usize..end
        };
        match self {
            Self::Doubles(numbers) => Scalar::Fractional(numbers[index]),
            Self::Integers(numbers) => Scalar::Integral(numbers[index]),
            Self::Texts(Texts { data, lengths }) => Scalar::String(&data[range(lengths)]),
            Self::Floats(numbers) => Scalar::Float32(numbers[index]),
            Self::Booleans(values) => Scalar::Boolean(values[index]),
            Self::Timestamps(micros) => Scalar::Timestamp(micros[index]),
            Self::Blobs(Blobs { data, lengths }) => Scalar::Bytes(&data[range(lengths)]),
            Self::Lists(..) => unreachable!("collections hold scalars"),
        }
    }

    /// Creates an empty list for the feature, with capacity for `count` values.
    pub(crate) fn of(feature: &Feature, count: usize) -> Self {
        let scalars = |count| match feature.kind {
            FeatureType::Fractional => Self::Doubles(Vec::with_capacity(count)),
            FeatureType::Integral => Self::Integers(Vec::with_capacity(count)),
            FeatureType::String | FeatureType::Json => {
                Self::Texts(Texts { data: String::new(), lengths: Vec::with_capacity(count) })
            }
            FeatureType::Float32 => Self::Floats(Vec::with_capacity(count)),
            FeatureType::Boolean => Self::Booleans(Vec::with_capacity(count)),
            FeatureType::Timestamp => Self::Timestamps(Vec::with_capacity(count)),
            FeatureType::Bytes => Self::Blobs(Blobs::default()),
        };
        match feature.collection {
            Some(_) => Self::Lists(Vec::with_capacity(count), Box::new(scalars(0))),
            None => scalars(count),
        }
    }

    /// Adds the placeholder for an entity without a value.
    pub(crate) fn push_none(&mut self) {
        match self {
            Self::Doubles(numbers) => numbers.push(0.0),
            Self::Integers(numbers) | Self::Timestamps(numbers) => numbers.push(0),
            Self::Floats(numbers) => numbers.push(0.0),
            Self::Booleans(values) => values.push(false),
            Self::Texts(Texts { lengths, .. }) | Self::Blobs(Blobs { lengths, .. }) | Self::Lists(lengths, _) => {
                lengths.push(0);
            }
        }
    }

    /// Adds a value. Returns `false` without adding it if it has another type.
    pub(crate) fn push(&mut self, value: ValueRef<'_>) -> bool {
        match (self, value) {
            (Self::Lists(counts, all), ValueRef::Packed(packed)) if packed.is_collection() => {
                all.push_elements(packed).map(|added| counts.push(length(added))).is_some()
            }
            (values, value) => value.as_scalar().is_some_and(|scalar| values.push_scalar(scalar)),
        }
    }

    #[inline]
    pub(crate) fn push_scalar(&mut self, scalar: Scalar<'_>) -> bool {
        match (self, scalar) {
            (Self::Doubles(numbers), Scalar::Fractional(number)) => numbers.push(number),
            (Self::Integers(numbers), Scalar::Integral(number))
            | (Self::Timestamps(numbers), Scalar::Timestamp(number)) => numbers.push(number),
            (Self::Texts(texts), Scalar::String(text)) => texts.push(text),
            (Self::Floats(numbers), Scalar::Float32(number)) => numbers.push(number),
            (Self::Booleans(values), Scalar::Boolean(value)) => values.push(value),
            (Self::Blobs(blobs), Scalar::Bytes(bytes)) => blobs.push(bytes),
            _ => return false,
        }
        true
    }

    /// Adds the elements of a collection, and returns their number. Returns `None` without adding any if one has another
    /// type.
    fn push_elements(&mut self, packed: Packed<&[u8]>) -> Option<usize> {
        if let (Self::Floats(numbers), Some(floats)) = (&mut *self, packed.as_floats()) {
            numbers.extend(floats.iter().copied().map(f32::from_le_bytes));
            return Some(floats.len());
        }
        let added = packed.elements().take_while(|element| self.push_scalar(*element)).count();
        if added == packed.count() && packed.kind() == self.kind() {
            return Some(added);
        }
        (0..added).for_each(|_| self.pop());
        None
    }

    /// Removes the last value.
    pub(crate) fn pop(&mut self) {
        let last = |lengths: &mut Vec<u32>| lengths.pop().unwrap_or(0) as usize;
        match self {
            Self::Doubles(numbers) => drop(numbers.pop()),
            Self::Integers(numbers) | Self::Timestamps(numbers) => drop(numbers.pop()),
            Self::Floats(numbers) => drop(numbers.pop()),
            Self::Booleans(values) => drop(values.pop()),
            Self::Texts(Texts { data, lengths }) => data.truncate(data.len() - last(lengths)),
            Self::Blobs(Blobs { data, lengths }) => data.truncate(data.len() - last(lengths)),
            Self::Lists(counts, elements) => (0..last(counts)).for_each(|_| elements.pop()),
        }
    }
}

impl Texts {
    pub(crate) fn push(&mut self, text: &str) {
        if self.data.capacity() == 0 {
            // The other texts are likely to have a similar length.
            self.data.reserve((text.len() * self.lengths.capacity()).min(TEXT_BYTES_FIRST));
        }
        self.data.push_str(text);
        self.lengths.push(length(text.len()));
    }
}

impl Blobs {
    fn push(&mut self, bytes: &[u8]) {
        self.data.extend_from_slice(bytes);
        self.lengths.push(length(bytes.len()));
    }
}

impl<T: AsRef<str>> FromIterator<T> for Texts {
    fn from_iter<I: IntoIterator<Item = T>>(texts: I) -> Self {
        let mut all = Self::default();
        texts.into_iter().for_each(|text| all.push(text.as_ref()));
        all
    }
}

impl<T: AsRef<[u8]>> FromIterator<T> for Blobs {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        let mut all = Self::default();
        values.into_iter().for_each(|bytes| all.push(bytes.as_ref()));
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

fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a record is far smaller than 4 GiB")
}
