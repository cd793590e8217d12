//! The spine, which is the left side of the join: rows with a cut-off each.

use std::collections::HashMap;
use std::mem::size_of;
use std::ops::Range;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use granary_types::EventTime;

use super::{Error, cut_off};

/// The most rows in a batch of a join. Large batches are then split into messages by size.
pub(crate) const JOINED_BATCH_ROWS: usize = 8_192;

/// A block of the rows to which features are joined.
#[derive(Debug)]
pub(super) struct Spine {
    schema: SchemaRef,
    batches: Vec<RecordBatch>,
    /// The cut-off of each row. A row without one gets no features.
    cut_offs: Vec<Option<EventTime>>,
    /// The index of their column, and the time against which they were checked.
    pub(super) cut_off_column: usize,
    pub(super) now: EventTime,
}

impl Spine {
    /// Creates a spine from `batches` with this schema, and parses the cut-offs in `cut_off_column`.
    ///
    /// The column can have timestamps of any unit (in UTC if they have no time zone), texts in ISO-8601 in UTC, or
    /// numbers of Unix seconds. Numbers may be up to ten years after `now`, and a double stands for its shortest
    /// decimal. If the cut-off is null or NaN, the row's features are null.
    ///
    /// # Errors
    /// `MissingColumn`, `AmbiguousColumn`, `CutOffType`, `CutOffValue`.
    pub(super) fn new(
        schema: SchemaRef,
        batches: Vec<RecordBatch>,
        cut_off_column: &str,
        now: EventTime,
    ) -> Result<Self, Error> {
        let index = column_index("the spine", &schema, cut_off_column)?;
        let name = schema.field(index).name();
        let mut cut_offs = Vec::with_capacity(batches.iter().map(RecordBatch::num_rows).sum());
        for batch in &batches {
            cut_offs.extend(cut_off::parse(name, batch.column(index), now)?);
        }
        if batches.is_empty() {
            cut_off::check_type(name, schema.field(index).data_type())?;
        }
        Ok(Self { schema, batches, cut_offs, cut_off_column: index, now })
    }

    pub(super) fn batches(&self) -> &[RecordBatch] {
        &self.batches
    }

    /// The rows in slices of at most [`JOINED_BATCH_ROWS`], each with the numbers of its rows.
    pub(super) fn slices(&self) -> impl Iterator<Item = (Range<usize>, RecordBatch)> {
        let slices = self.batches.iter().flat_map(|batch| {
            let offsets = (0..batch.num_rows()).step_by(JOINED_BATCH_ROWS);
            offsets.map(|offset| batch.slice(offset, JOINED_BATCH_ROWS.min(batch.num_rows() - offset)))
        });
        slices.scan(0..0, |rows, slice| {
            *rows = rows.end..rows.end + slice.num_rows();
            Some((rows.clone(), slice))
        })
    }

    pub(super) fn row_count(&self) -> usize {
        self.cut_offs.len()
    }

    /// The first and the last cut-off; `None` when no row has one.
    pub(super) fn cut_off_range(&self) -> Option<(EventTime, EventTime)> {
        let all = || self.cut_offs.iter().flatten().copied();
        Some((all().min()?, all().max()?))
    }

    pub(super) fn cut_offs(&self) -> &[Option<EventTime>] {
        &self.cut_offs
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.batches.iter().map(batch_bytes).sum::<usize>() + self.cut_offs.len() * size_of::<Option<EventTime>>()
    }

    /// Finds a column by its name. Returns its exact name and its array in each batch.
    pub(super) fn column(&self, name: &str) -> Result<(String, Vec<&ArrayRef>), Error> {
        let index = column_index("the spine", &self.schema, name)?;
        let columns = self.batches.iter().map(|batch| batch.column(index)).collect();
        Ok((self.schema.field(index).name().clone(), columns))
    }
}

/// The memory of a spine's batch. Sorting returns slices of one large batch, so only the slice counts.
pub(crate) fn batch_bytes(batch: &RecordBatch) -> usize {
    let of =
        |column: &ArrayRef| column.to_data().get_slice_memory_size().unwrap_or_else(|_| column.get_array_memory_size());
    batch.columns().iter().map(of).sum()
}

/// The type in which a column of a spine is stored; `None` if it is not supported. Each batch in a file or a response
/// would repeat a whole dictionary or the buffers of a view, so these become plain columns.
pub(crate) fn plain_type(kind: &DataType) -> Option<DataType> {
    match kind {
        DataType::Utf8View => Some(DataType::Utf8),
        DataType::BinaryView => Some(DataType::Binary),
        DataType::Dictionary(_, values) => plain_type(values),
        other => is_plain(other).then(|| other.clone()),
    }
}

fn is_plain(kind: &DataType) -> bool {
    match kind {
        DataType::List(element) | DataType::LargeList(element) | DataType::FixedSizeList(element, _) => {
            is_plain(element.data_type())
        }
        DataType::Struct(fields) => fields.iter().all(|field| is_plain(field.data_type())),
        DataType::Utf8View | DataType::BinaryView | DataType::ListView(_) | DataType::LargeListView(_) => false,
        DataType::Dictionary(..) | DataType::Map(..) | DataType::RunEndEncoded(..) | DataType::Union(..) => false,
        _ => true,
    }
}

/// Finds a column by its exact name, or else the only one with this name without regard to case. `of` is what has the
/// columns, for error messages.
pub(super) fn column_index(of: &'static str, schema: &Schema, name: &str) -> Result<usize, Error> {
    let find = |fits: &dyn Fn(&str) -> bool| -> Result<Option<usize>, Error> {
        let mut found = schema.fields().iter().enumerate().filter(|(_, field)| fits(field.name())).map(|(at, _)| at);
        match (found.next(), found.next()) {
            (Some(_), Some(_)) => Err(Error::AmbiguousColumn { of, column: name.to_owned() }),
            (first, _) => Ok(first),
        }
    };
    if let Some(index) = find(&|field| field == name)? {
        return Ok(index);
    }
    find(&|field| field.eq_ignore_ascii_case(name))?.ok_or_else(|| Error::MissingColumn { of, column: name.to_owned() })
}

/// Finds several columns. With [`column_index`] for each one, the cost would grow with the square of their number.
pub(crate) fn column_indexes<'a>(
    of: &'static str,
    schema: &Schema,
    names: impl Iterator<Item = &'a str>,
) -> Result<Vec<usize>, Error> {
    let mut exact: HashMap<&str, Option<usize>> = HashMap::new();
    for (at, field) in schema.fields().iter().enumerate() {
        exact.entry(field.name()).and_modify(|index| *index = None).or_insert(Some(at));
    }
    let find = |name: &'a str| match exact.get(name) {
        Some(Some(at)) => Ok(*at),
        _ => column_index(of, schema, name),
    };
    names.map(find).collect()
}
