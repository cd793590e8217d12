//! Reads a row in place, without decoding it.

use std::fmt;

use granary_types::expectation::Observed;
use granary_types::record::RawValue;
use granary_types::{FeatureOrdinal, FeatureValue, NumberText, Packed, Scalar, SchemaVersion, Value};
use rkyv::rancor;

use crate::format::{ArchivedRow, kind};
use crate::{Error, FORMAT_VERSION};

/// A row opened in place. It is checked completely once. After that, single values are read without decoding the rest.
#[derive(Clone, Copy)]
pub struct RowView<'a> {
    row: &'a ArchivedRow<'static>,
}

impl<'a> RowView<'a> {
    /// Checks `bytes` and opens the row. Takes one pass over the bytes and allocates nothing.
    ///
    /// # Errors
    /// When the bytes are not a row of a known format.
    pub fn open(bytes: &'a [u8]) -> Result<Self, Error> {
        let (version, body) = bytes.split_first().ok_or_else(|| Error::Corrupt("it is empty".into()))?;
        if *version != FORMAT_VERSION {
            return Err(Error::UnknownFormat(*version));
        }
        let row = rkyv::access::<ArchivedRow<'static>, rancor::Error>(body)
            .map_err(|error| Error::Corrupt(error.to_string()))?;
        check(row).map_err(|reason| Error::Corrupt(reason.into()))?;
        Ok(Self { row })
    }

    /// The schema version the record was checked against.
    pub fn schema_version(&self) -> SchemaVersion {
        SchemaVersion(self.row.schema_version.to_native())
    }

    /// The record's own time to live, in seconds.
    pub fn ttl_seconds(&self) -> Option<u64> {
        self.row.ttl_seconds.as_ref().map(|seconds| seconds.to_native())
    }

    /// Like [`Self::ttl_seconds`], without the cost of validating the values. Meaningless for bytes that are no row.
    pub fn ttl_seconds_of(bytes: &[u8]) -> Option<u64> {
        // An archive ends with its root.
        let body = bytes.strip_prefix(&[FORMAT_VERSION])?;
        let root = body.len().checked_sub(size_of::<ArchivedRow<'static>>())?;
        let position = root + std::mem::offset_of!(ArchivedRow<'static>, ttl_seconds);
        let ttl = rkyv::api::low::access_pos::<rkyv::Archived<Option<u64>>, rancor::Failure>(body, position).ok()?;
        ttl.as_ref().map(|seconds| seconds.to_native())
    }

    /// The value of one feature; `None` if the record has none. Counts the kinds of all earlier ordinals.
    pub fn value(&self, ordinal: FeatureOrdinal) -> Option<ValueRef<'a>> {
        let position = usize::from(ordinal.0);
        let kind = *self.row.kinds.get(position)?;
        let index = self.row.kinds[..position].iter().filter(|other| **other == kind).count();
        self.at(ordinal, kind, index)
    }

    /// The features that have a value, sorted by ordinal.
    pub fn present(&self) -> impl Iterator<Item = FeatureOrdinal> + use<'a> {
        self.values().map(|(ordinal, _)| ordinal)
    }

    /// All values, sorted by ordinal, in one pass. For many features this is cheaper than calling [`Self::value`] for
    /// each.
    pub fn values(&self) -> Values<'a> {
        Values { view: *self, next: 0, counts: [0; kind::COUNT] }
    }

    /// The values of some features, which must be sorted by ordinal. Features that the row lacks are left out. Counts
    /// the kinds of all ordinals up to the last one.
    pub(crate) fn values_at(
        &self,
        ordinals: &[FeatureOrdinal],
    ) -> impl Iterator<Item = (FeatureOrdinal, ValueRef<'a>)> {
        let (view, kinds) = (*self, self.row.kinds.as_slice());
        let (mut counted, mut counts) = (0, [0; kind::COUNT]);
        ordinals.iter().filter_map(move |ordinal| {
            let position = usize::from(ordinal.0);
            let kind = *kinds.get(position)?;
            kinds[counted..position].iter().for_each(|kind| counts[usize::from(*kind)] += 1);
            counted = position;
            Some((*ordinal, view.at(*ordinal, kind, counts[usize::from(kind)])?))
        })
    }

    /// Where the row's values are stored. Most rows of a group have the same layout, so code that reads many rows
    /// computes the layout once, checks each row with [`Self::has_layout`], and reads its values with [`Self::string`],
    /// [`Self::integer`], [`Self::fraction`] and [`Self::packed`].
    pub fn layout(&self) -> Layout {
        let mut counts = [0; kind::COUNT];
        let indexes = self.row.kinds.iter().zip(0..=u16::MAX).filter_map(|(kind, ordinal)| {
            let index = counts[usize::from(*kind)];
            counts[usize::from(*kind)] += 1;
            let index = match *kind {
                kind::STRING => TypedIndex::String(index),
                kind::INTEGRAL => TypedIndex::Integral(index),
                kind::FRACTIONAL => TypedIndex::Fractional(index),
                kind::PACKED => TypedIndex::Packed(index),
                _ => return None,
            };
            Some((FeatureOrdinal(ordinal), index))
        });
        Layout { indexes: indexes.collect(), kinds: self.row.kinds.as_slice().into() }
    }

    /// Whether this row stores its values as `layout` says.
    #[inline]
    pub fn has_layout(&self, layout: &Layout) -> bool {
        *self.row.kinds == *layout.kinds
    }

    /// The text at a [`TypedIndex::String`].
    #[inline]
    pub fn string(&self, index: usize) -> Option<&'a str> {
        self.row.strings.get(index).map(|text| text.as_str())
    }

    /// The number at a [`TypedIndex::Integral`].
    #[inline]
    pub fn integer(&self, index: usize) -> Option<i64> {
        self.row.integers.get(index).map(|number| number.to_native())
    }

    /// The number at a [`TypedIndex::Fractional`].
    #[inline]
    pub fn fraction(&self, index: usize) -> Option<f64> {
        self.row.fractions.get(index).map(|number| number.to_native())
    }

    /// The value at a [`TypedIndex::Packed`].
    #[inline]
    pub fn packed(&self, index: usize) -> Option<Packed<&'a [u8]>> {
        self.row.packed.get(index)?.view()
    }

    /// The bytes of all values that count for the limit of a record's length.
    pub fn counted_len(&self) -> usize {
        self.values().map(|(_, value)| value.counted_len()).sum()
    }

    /// The value at `ordinal`, which is the `index`th value of its `kind`.
    #[inline]
    fn at(&self, ordinal: FeatureOrdinal, kind: u8, index: usize) -> Option<ValueRef<'a>> {
        match kind {
            kind::STRING => self.string(index).map(ValueRef::String),
            kind::INTEGRAL => {
                self.integer(index).map(|value| ValueRef::Integral { value, original: self.original(ordinal) })
            }
            kind::FRACTIONAL => {
                self.fraction(index).map(|value| ValueRef::Fractional { value, original: self.original(ordinal) })
            }
            kind::PACKED => self.packed(index).map(ValueRef::Packed),
            _ => None,
        }
    }

    #[inline]
    fn original(&self, ordinal: FeatureOrdinal) -> Option<&'a str> {
        let originals = self.row.originals.as_slice();
        let found = originals.binary_search_by_key(&ordinal.0, |original| original.0.to_native()).ok()?;
        Some(originals[found].1.as_str())
    }
}

impl fmt::Debug for RowView<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RowView")
            .field("schema_version", &self.schema_version())
            .field("ttl_seconds", &self.ttl_seconds())
            .field("values", &self.values().collect::<Vec<_>>())
            .finish()
    }
}

/// Checks what rkyv cannot: that the parts of a row are consistent.
fn check(row: &ArchivedRow<'_>) -> Result<(), &'static str> {
    if row.kinds.len() > usize::from(u16::MAX) + 1 {
        return Err("it has more kinds than there are ordinals");
    }
    let counts: [usize; kind::COUNT] = std::array::from_fn(|kind| count_kind(&row.kinds, kind));
    if counts.iter().sum::<usize>() < row.kinds.len() {
        return Err("it has an unknown kind of value");
    }
    let held = [
        counts[usize::from(kind::ABSENT)],
        row.strings.len(),
        row.integers.len(),
        row.fractions.len(),
        row.packed.len(),
    ];
    if held != counts {
        return Err("its kinds do not match its values");
    }
    // No early exit, so that the compiler can check several numbers at once.
    if !row.fractions.iter().fold(true, |finite, number| finite & number.to_native().is_finite()) {
        return Err("it has a number that is not finite");
    }
    if !row.packed.iter().all(|packed| packed.view().is_some_and(Packed::is_valid)) {
        return Err("it has a packed value that is not valid");
    }
    let mut least = 0;
    for original in row.originals.iter() {
        let ordinal = usize::from(original.0.to_native());
        let number = matches!(row.kinds.get(ordinal), Some(&(kind::INTEGRAL | kind::FRACTIONAL)));
        if !number || ordinal < least {
            return Err("its original texts do not match its values");
        }
        least = ordinal + 1;
    }
    Ok(())
}

/// Counts how many of the kinds are this one. Sums are kept in single bytes, so that the processor compares sixteen at
/// a time.
fn count_kind(kinds: &[u8], kind: usize) -> usize {
    let count_chunk = |chunk: &[u8]| chunk.iter().map(|other| u8::from(usize::from(*other) == kind)).sum::<u8>();
    kinds.chunks(u8::MAX.into()).map(|chunk| usize::from(count_chunk(chunk))).sum()
}

/// Where the values of a row are stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// The features that have a value, sorted by ordinal.
    pub indexes: Vec<(FeatureOrdinal, TypedIndex)>,
    kinds: Box<[u8]>,
}

/// The index of a value among the row's values of the same type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TypedIndex {
    /// See [`RowView::string`].
    String(usize),
    /// See [`RowView::integer`].
    Integral(usize),
    /// See [`RowView::fraction`].
    Fractional(usize),
    /// See [`RowView::packed`]. Rows with the same layout may have values of different types here.
    Packed(usize),
}

/// Iterates over the values of a row, sorted by ordinal.
#[derive(Debug, Clone)]
pub struct Values<'a> {
    view: RowView<'a>,
    next: usize,
    /// The number of values of each kind before `next`.
    counts: [usize; kind::COUNT],
}

impl<'a> Iterator for Values<'a> {
    type Item = (FeatureOrdinal, ValueRef<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let kind = *self.view.row.kinds.get(self.next)?;
            let ordinal = FeatureOrdinal(u16::try_from(self.next).expect("checked on opening"));
            let index = self.counts[usize::from(kind)];
            self.counts[usize::from(kind)] += 1;
            self.next += 1;
            if let Some(value) = self.view.at(ordinal, kind, index) {
                return Some((ordinal, value));
            }
        }
    }
}

/// A value borrowed from a row.
#[derive(Debug, Clone, Copy)]
pub enum ValueRef<'a> {
    /// The text of a String or a Json.
    String(&'a str),
    /// An integer.
    Integral {
        /// The value.
        value: i64,
        /// The original text, if it differs from the canonical one.
        original: Option<&'a str>,
    },
    /// A finite double.
    Fractional {
        /// The value.
        value: f64,
        /// The original text, if it differs from the canonical one.
        original: Option<&'a str>,
    },
    /// A scalar of any other type, or a List, Set or Vector.
    Packed(Packed<&'a [u8]>),
}

impl<'a> ValueRef<'a> {
    /// The value, unless it is a collection.
    #[inline]
    pub fn as_scalar(&self) -> Option<Scalar<'a>> {
        match *self {
            Self::String(text) => Some(Scalar::String(text)),
            Self::Integral { value, .. } => Some(Scalar::Integral(value)),
            Self::Fractional { value, .. } => Some(Scalar::Fractional(value)),
            Self::Packed(packed) => packed.as_scalar(),
        }
    }

    /// The value as expectations and statistics see it.
    pub fn observed(&self) -> Observed<'a> {
        self.as_scalar().map_or(Observed::Opaque, Scalar::observed)
    }

    /// The text that was put for a value of SageMaker's types, byte for byte, and the canonical text of other types. `None`
    /// for a collection, whose elements have texts but which has none itself.
    pub fn text_in<'b>(&self, buffer: &'b mut NumberText) -> Option<&'b str>
    where
        'a: 'b,
    {
        match *self {
            Self::String(text)
            | Self::Integral { original: Some(text), .. }
            | Self::Fractional { original: Some(text), .. } => Some(text),
            Self::Integral { value, .. } => Some(buffer.integer(value)),
            Self::Fractional { value, .. } => Some(buffer.fraction(value)),
            Self::Packed(packed) => Some(packed.as_scalar()?.text_in(buffer)),
        }
    }

    /// Like [`Self::text_in`], but a collection gives a readable text: `[a, b]`.
    pub fn text(&self) -> String {
        match self {
            Self::Packed(packed) if packed.is_collection() => {
                format!("[{}]", packed.elements_as_put().map(Scalar::text).collect::<Vec<_>>().join(", "))
            }
            scalar => scalar.text_in(&mut NumberText::default()).unwrap_or_default().to_owned(),
        }
    }

    /// The bytes that count for the limit of a record's length.
    pub fn counted_len(&self) -> usize {
        match self {
            Self::Packed(packed) => packed.counted_len(),
            scalar => scalar.text_in(&mut NumberText::default()).map_or(0, str::len),
        }
    }

    /// An owned copy.
    pub fn to_value(&self) -> FeatureValue {
        let (value, original) = match self {
            Self::String(text) => (Value::String((*text).to_owned()), None),
            Self::Integral { value, original } => (Value::Integral(*value), *original),
            Self::Fractional { value, original } => (Value::Fractional(*value), *original),
            Self::Packed(packed) => (Value::Packed(packed.into_owned()), None),
        };
        FeatureValue { value, original: original.map(str::to_owned) }
    }
}

/// The value as it was put.
impl From<ValueRef<'_>> for RawValue {
    fn from(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Packed(packed) => packed.into_owned().into(),
            scalar => Self::Text(scalar.text()),
        }
    }
}

impl<'a> From<&'a FeatureValue> for ValueRef<'a> {
    fn from(value: &'a FeatureValue) -> Self {
        let original = value.original.as_deref();
        match &value.value {
            Value::String(text) => Self::String(text),
            Value::Integral(number) => Self::Integral { value: *number, original },
            Value::Fractional(number) => Self::Fractional { value: *number, original },
            Value::Packed(packed) => Self::Packed(packed.view()),
        }
    }
}

impl<'a> From<&'a ValueRef<'_>> for ValueRef<'a> {
    fn from(value: &'a ValueRef<'_>) -> Self {
        *value
    }
}
