//! Reads the label files of a training set as one table. No feature group gives their columns a type, so CSV and JSON
//! lines are read twice: first to find the types.

mod text_types;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, StringArray, new_empty_array, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use arrow::error::ArrowError;
use granary_types::{Error, EventTime, FeatureType};

use self::text_types::TextTypes;
use crate::format::Format;
use crate::format::csv::CsvOptions;
use crate::partition::PartitionValues;
use crate::source::file::{BytesRead, InputFile};
use crate::time::LocalZone;

/// The key in the metadata of a column whose floats were texts in a file. `5.0` and `5` are then no longer told apart.
pub const FLOATS_FROM_TEXTS: &str = "granary.floats_from_texts";

/// Label files whose columns are known.
#[derive(Debug)]
pub struct LabelFiles {
    files: Vec<InputFile>,
    cut_off: String,
    keys: Vec<String>,
    csv: CsvOptions,
    zone: LocalZone,
    /// In the order in which they appeared.
    columns: Vec<Column>,
}

#[derive(Debug)]
struct Column {
    name: String,
    /// The column as the files with types have it.
    typed: Option<FieldRef>,
    /// What the texts in other files and in paths allow.
    texts: TextTypes,
}

impl LabelFiles {
    /// Finds the columns of the files. `cut_off` and `keys` are names of columns, in any case. The texts of `keys` do
    /// not become floats.
    ///
    /// # Errors
    /// `Invalid`, with the file's name, if a file cannot be read or has other columns or types than the others.
    pub fn open(
        mut files: Vec<InputFile>,
        cut_off: &str,
        keys: Vec<String>,
        csv: CsvOptions,
        zone: LocalZone,
    ) -> Result<Self, Error> {
        let mut labels = Self { files: Vec::new(), cut_off: cut_off.to_owned(), keys, csv, zone, columns: Vec::new() };
        let mut first_names = None;
        for file in &mut files {
            let names =
                file.keep_content().and_then(|()| labels.add_columns(file)).map_err(|error| file.named(error))?;
            if let Some(names) = names
                && let Some(name) = first_names.get_or_insert_with(|| names.clone()).symmetric_difference(&names).next()
            {
                return Err(file.named(Error::invalid(format!("only some of the files have the column {name:?}"))));
            }
        }
        Ok(Self { files, ..labels })
    }

    /// Passes a batch without rows to `take`, and then all rows in their order, until `take` returns false.
    ///
    /// # Errors
    /// `Invalid`, with the file's name, if a file is damaged or has a cut-off without a time zone.
    pub fn read(&self, mut take: impl FnMut(RecordBatch) -> bool) -> Result<(), Error> {
        let schema =
            Arc::new(Schema::new(self.columns.iter().map(|it| self.field(it)).collect::<Result<Vec<_>, _>>()?));
        let mut wants_more = take(RecordBatch::new_empty(Arc::clone(&schema)));
        for file in &self.files {
            let mut read_file = || {
                let partition = PartitionValues::all(&file.path)?;
                let mut rows = file.open(None, &BytesRead::default())?.rows(&self.csv)?;
                while wants_more && let Some(rows) = rows.next() {
                    wants_more = take(self.convert(&partition.add_to(&rows?.batch), &schema)?);
                }
                file.check_unchanged()
            };
            read_file().map_err(|error| file.named(error))?;
        }
        Ok(())
    }

    /// Notes the columns of a file. Returns their names, unless the format leaves out columns without values.
    fn add_columns(&mut self, file: &InputFile) -> Result<Option<BTreeSet<String>>, Error> {
        let (opened, zone) = (file.open(None, &BytesRead::default())?, self.zone);
        let (format, mut names) = (opened.format, BTreeSet::new());
        for rows in opened.rows(&self.csv)?.take(if format.is_text() { usize::MAX } else { 1 }) {
            let (batch, mut in_batch) = (rows?.batch, BTreeSet::new());
            for (field, values) in batch.schema_ref().fields().iter().zip(batch.columns()) {
                if !in_batch.insert(field.name().clone()) {
                    return Err(Error::invalid(format!("column {:?} occurs twice", field.name())));
                }
                let column = self.column(field.name());
                match values.as_string_opt::<i32>().filter(|_| format.is_text()) {
                    Some(texts) => {
                        texts.iter().flatten().try_for_each(|text| column.texts.add(&column.name, text, zone))?
                    }
                    None => column.add_type(field)?,
                }
            }
            names.append(&mut in_batch);
        }
        let has_all_names = format != Format::JsonLines && !names.is_empty();
        for (name, value) in
            PartitionValues::all(&file.path)?.iter().filter(|(name, _)| names.insert((*name).to_owned()))
        {
            self.column(name).texts.add(name, value.unwrap_or_default(), zone)?;
        }
        Ok(has_all_names.then_some(names))
    }

    fn column(&mut self, name: &str) -> &mut Column {
        let index = self.columns.iter().position(|column| column.name == name).unwrap_or_else(|| {
            let is_key = self.keys.iter().any(|key| key.eq_ignore_ascii_case(name));
            let texts = TextTypes::new(self.is_cut_off(name), is_key);
            self.columns.push(Column { name: name.to_owned(), typed: None, texts });
            self.columns.len() - 1
        });
        &mut self.columns[index]
    }

    fn is_cut_off(&self, name: &str) -> bool {
        name.eq_ignore_ascii_case(&self.cut_off)
    }

    /// The column as it is sent.
    fn field(&self, Column { name, typed, texts }: &Column) -> Result<Field, Error> {
        match (typed, texts.data_type()) {
            (Some(_), Some(_)) => Err(Error::invalid(format!("column {name:?} has a type in only some of the files"))),
            (Some(field), None) if self.is_cut_off(name) => Ok(Field::new(
                name,
                self.cut_offs(name, &new_empty_array(field.data_type()))?.data_type().clone(),
                true,
            )),
            (Some(field), None) => Ok(Field::clone(field).with_nullable(true)),
            (None, Some(DataType::Float64)) => {
                let metadata = HashMap::from([(FLOATS_FROM_TEXTS.to_owned(), String::new())]);
                Ok(Field::new(name, DataType::Float64, true).with_metadata(metadata))
            }
            (None, kind) => Ok(Field::new(name, kind.unwrap_or(DataType::Utf8), true)),
        }
    }

    fn convert(&self, batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, Error> {
        let convert = |(column, field): (&Column, &FieldRef)| {
            let values = batch.column_by_name(&column.name).filter(|values| values.logical_null_count() < values.len());
            let Some(values) = values else { return Ok(new_null_array(field.data_type(), batch.num_rows())) };
            let values = match values.as_string_opt().filter(|_| column.typed.is_none()) {
                Some(texts) => text_types::convert(&column.name, texts, field.data_type(), self.zone)?,
                None => Arc::clone(values),
            };
            if self.is_cut_off(&column.name) { self.cut_offs(&column.name, &values) } else { Ok(values) }
        };
        let columns = self.columns.iter().zip(schema.fields()).map(convert).collect::<Result<_, Error>>()?;
        RecordBatch::try_new(Arc::clone(schema), columns).map_err(|error| invalid(&error))
    }

    /// Converts cut-offs as event times are converted in a load. The join refuses a text that is no time.
    fn cut_offs(&self, name: &str, values: &ArrayRef) -> Result<ArrayRef, Error> {
        let kind = if let DataType::Dictionary(_, kind) = values.data_type() { kind } else { values.data_type() };
        if !kind.is_string() {
            return self.zone.to_event_times(name, values);
        }
        let in_utc = |text: &str| match EventTime::parse_iso(text) {
            Ok(_) => Ok(text.to_owned()),
            Err(_) => Ok(self
                .zone
                .parse_time(name, text)?
                .map_or_else(|| text.to_owned(), |time| time.text(FeatureType::String))),
        };
        let texts = cast(values, &DataType::Utf8).map_err(|error| invalid(&error))?;
        let texts = texts.as_string::<i32>().iter().map(|text| text.map(in_utc).transpose());
        Ok(Arc::new(texts.collect::<Result<StringArray, Error>>()?))
    }
}

impl Column {
    fn add_type(&mut self, field: &FieldRef) -> Result<(), Error> {
        match self.typed.as_ref().map(|known| known.data_type()).filter(|known| !known.is_null()) {
            None => self.typed = Some(Arc::clone(field)),
            Some(known) if known == field.data_type() || field.data_type().is_null() => {}
            Some(known) => {
                let (name, kind) = (&self.name, field.data_type());
                return Err(Error::invalid(format!("column {name:?} has type {kind}, but {known} in an earlier file")));
            }
        }
        Ok(())
    }
}

fn invalid(error: &ArrowError) -> Error {
    Error::invalid(error.to_string())
}
