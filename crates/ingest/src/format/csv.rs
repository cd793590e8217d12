//! A strict parser of CSV, in the dialects of RFC 4180 and of Spark.
//!
//! The dialects differ inside quoted fields: RFC 4180 writes a quote as `""`, Spark writes `\"` and `\\`. Unless the user
//! names the dialect, records are parsed in both. At the first record for which the results differ, the parser reads
//! ahead until one dialect meets a malformed record, and takes the other. If neither does, the file is refused.
//!
//! The crates `csv` and `arrow-csv` cannot do this: they accept every input, and do not tell `""` from an empty field.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringBuilder};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use granary_types::Error;

use super::{BATCH_ROWS, COLUMNS_MAX, RECORD_BYTES_MAX, Rows, error_in_line};

/// The first of these that the header has outside of quotes separates the fields.
const DELIMITERS: [u8; 4] = *b",\t;|";
/// How far the parser reads ahead to find the dialect.
const LOOK_AHEAD_BYTES: usize = 16 << 20;

/// How a quoted field of CSV contains a quote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CsvEscape {
    /// As `""`, by RFC 4180. A backslash is an ordinary character.
    Quote,
    /// As `\"`, and a backslash as `\\`. Spark writes this by default.
    Backslash,
}

/// What a CSV file does not say about itself.
#[derive(Debug, Clone, Default)]
pub struct CsvOptions {
    /// `None` takes the only dialect in which the file can be read.
    pub escape: Option<CsvEscape>,
    /// A field with this text and without quotes is null, as an empty field is.
    pub null: String,
}

/// The state between two batches of a file.
#[derive(Debug)]
pub(super) struct CsvParser {
    options: CsvOptions,
    delimiter: u8,
    /// `None` before the header.
    schema: Option<SchemaRef>,
    /// The line on which the input begins.
    line: u64,
    /// The search for the dialect is repeated when the input has this length.
    search_at_bytes: usize,
    record: Record,
    /// The same record in Spark's dialect.
    other: Record,
}

/// The fields of a record, without quotes and escapes.
#[derive(Debug, Default, PartialEq, Eq)]
struct Record {
    bytes: Vec<u8>,
    /// Where each field ends in `bytes`, and whether the field was quoted.
    fields: Vec<(usize, bool)>,
}

/// The length of what was parsed, `None` if the input ends too early, or why the input is malformed.
type Parsed = Result<Option<usize>, String>;

impl CsvParser {
    pub(super) fn new(options: CsvOptions) -> Self {
        let (record, other) = (Record::default(), Record::default());
        Self { options, delimiter: b',', schema: None, line: 1, search_at_bytes: 0, record, other }
    }

    /// Parses complete records from the beginning of `input`, and removes them. `is_end` says that no bytes follow.
    pub(super) fn next_rows(&mut self, input: &mut &[u8], is_end: bool) -> Result<Option<Rows>, Error> {
        let Some(schema) = self.schema.clone() else { return self.header(input, is_end) };
        let (mut columns, mut lines) = (Vec::new(), Vec::new());
        while lines.len() < BATCH_ROWS {
            let length = match self.next_record(input, is_end).and_then(|length| self.check_utf8(length)) {
                Ok(Some(length)) => length,
                Err(reason) if lines.is_empty() => return Err(error_in_line(self.line, &reason)),
                // The next call meets the error again.
                Ok(None) | Err(_) => break,
            };
            columns.resize_with(schema.fields().len(), || StringBuilder::with_capacity(0, 0));
            for (column, (bytes, is_quoted)) in columns.iter_mut().zip(self.record.iter()) {
                let is_null = !is_quoted && (bytes.is_empty() || bytes == self.options.null.as_bytes());
                column.append_option(str::from_utf8(bytes).ok().filter(|_| !is_null));
            }
            lines.push(self.line);
            self.consume(input, length);
        }
        let columns = columns.iter_mut().map(|column| Arc::new(column.finish()) as ArrayRef).collect();
        let batch = || RecordBatch::try_new(schema, columns).expect("each column has a text for each row");
        Ok((!lines.is_empty()).then(|| Rows { batch: batch(), lines }))
    }

    /// Parses the header, and returns its columns without rows.
    fn header(&mut self, input: &mut &[u8], is_end: bool) -> Result<Option<Rows>, Error> {
        self.delimiter = delimiter_of(input.trim_ascii_start());
        let length = self.next_record(input, is_end).map_err(|reason| error_in_line(self.line, &reason))?;
        let Some(length) = length else { return Ok(None) };
        let field = |(name, _)| Ok(Field::new(str::from_utf8(name)?, DataType::Utf8, true));
        let fields: Result<Vec<_>, std::str::Utf8Error> = self.record.iter().map(field).collect();
        let schema = Arc::new(Schema::new(fields.map_err(|_| error_in_line(self.line, "the header is not UTF-8"))?));
        self.schema = Some(Arc::clone(&schema));
        self.consume(input, length);
        Ok(Some(Rows { batch: RecordBatch::new_empty(schema), lines: Vec::new() }))
    }

    /// Parses the record after any blank lines into `self.record`.
    fn next_record(&mut self, input: &mut &[u8], is_end: bool) -> Parsed {
        let syntax = self.syntax(self.options.escape.unwrap_or(CsvEscape::Quote), is_end);
        self.consume(input, syntax.blank_lines(input));
        let parsed = syntax.parse(input, &mut self.record);
        let has_quotes = self.record.fields.iter().any(|(_, is_quoted)| *is_quoted);
        if self.options.escape.is_some() || parsed == Ok(None) || (parsed.is_ok() && !has_quotes) {
            return parsed;
        }
        let other = self.syntax(CsvEscape::Backslash, is_end).parse(input, &mut self.other);
        if other == parsed && self.other == self.record {
            return parsed;
        }
        self.options.escape = self.find_escape(input, is_end)?;
        if self.options.escape.is_some() { self.next_record(input, is_end) } else { Ok(None) }
    }

    /// The dialect in which more of the input can be read; `None` if only more input can show that.
    fn find_escape(&mut self, input: &[u8], is_end: bool) -> Result<Option<CsvEscape>, String> {
        if input.len() < self.search_at_bytes && !is_end {
            return Ok(None);
        }
        let [quote, backslash] =
            [CsvEscape::Quote, CsvEscape::Backslash].map(|escape| self.syntax(escape, is_end).first_error(input));
        match (quote, backslash) {
            (None, None) if is_end || input.len() >= LOOK_AHEAD_BYTES => Err("the backslashes can be read in two ways: \
                use --csv-escape backslash (csv_escape=\"backslash\" in Python) if Spark wrote the file, or --csv-escape \
                quote if pandas, Polars or DuckDB did"
                .to_owned()),
            (None, None) => {
                self.search_at_bytes = LOOK_AHEAD_BYTES.min(2 * input.len());
                Ok(None)
            }
            _ if quote.unwrap_or(usize::MAX) >= backslash.unwrap_or(usize::MAX) => Ok(Some(CsvEscape::Quote)),
            _ => Ok(Some(CsvEscape::Backslash)),
        }
    }

    fn check_utf8(&self, length: Option<usize>) -> Parsed {
        if length.is_none() || self.record.bytes.is_ascii() {
            return Ok(length);
        }
        let columns = self.schema.iter().flat_map(|schema| schema.fields());
        match columns.zip(self.record.iter()).find(|(_, (bytes, _))| str::from_utf8(bytes).is_err()) {
            Some((column, _)) => Err(format!("column {:?} is not UTF-8", column.name())),
            None => Ok(length),
        }
    }

    fn syntax(&self, escape: CsvEscape, is_end: bool) -> Syntax {
        let columns = self.schema.as_ref().map(|schema| schema.fields().len());
        Syntax { delimiter: self.delimiter, escape, columns, is_end }
    }

    fn consume(&mut self, input: &mut &[u8], length: usize) {
        self.line += input[..length].iter().filter(|byte| **byte == b'\n').count() as u64;
        *input = &input[length..];
    }
}

impl Record {
    /// The bytes of each field, and whether the field was quoted.
    fn iter(&self) -> impl Iterator<Item = (&[u8], bool)> {
        let mut start = 0;
        self.fields
            .iter()
            .map(move |(end, is_quoted)| (&self.bytes[std::mem::replace(&mut start, *end)..*end], *is_quoted))
    }
}

/// One way to read an input.
#[derive(Clone, Copy)]
struct Syntax {
    delimiter: u8,
    escape: CsvEscape,
    /// The number of fields in the header, once it is known.
    columns: Option<usize>,
    /// Whether the file ends with the input.
    is_end: bool,
}

impl Syntax {
    /// The length of the blank lines at the beginning. In a file of one column, a blank line is a row with a null.
    fn blank_lines(self, input: &[u8]) -> usize {
        if self.columns == Some(1) { 0 } else { input.iter().take_while(|byte| b"\r\n".contains(byte)).count() }
    }

    /// The offset of the first malformed record.
    fn first_error(self, input: &[u8]) -> Option<usize> {
        let (mut offset, mut record) = (0, Record::default());
        loop {
            offset += self.blank_lines(&input[offset..]);
            match self.parse(&input[offset..], &mut record) {
                Ok(length) => offset += length?,
                Err(_) => return Some(offset),
            }
        }
    }

    /// Parses the record at the beginning of the input, with its line end.
    fn parse(self, input: &[u8], record: &mut Record) -> Parsed {
        record.bytes.clear();
        record.fields.clear();
        if input.is_empty() {
            return Ok(None);
        }
        let is_cut = input.len() > RECORD_BYTES_MAX;
        let bounded = Self { is_end: self.is_end && !is_cut, ..self };
        match (bounded.fields(&input[..input.len().min(RECORD_BYTES_MAX)], record)?, self.columns) {
            (None, _) if is_cut => {
                Err(format!("a record is longer than {RECORD_BYTES_MAX} bytes, perhaps because a quote is not closed"))
            }
            (Some(_), Some(columns)) if columns != record.fields.len() => {
                Err(format!("expected {columns} fields as in the header, got {}", record.fields.len()))
            }
            (length, _) => Ok(length),
        }
    }

    fn fields(self, input: &[u8], record: &mut Record) -> Parsed {
        let mut offset = 0;
        while record.fields.len() < COLUMNS_MAX {
            let (rest, is_quoted) = (&input[offset..], input.get(offset) == Some(&b'"'));
            if is_quoted {
                let Some(length) = self.quoted_field(rest, &mut record.bytes)? else { return Ok(None) };
                offset += length;
            } else {
                let is_last = |byte: &u8| *byte == self.delimiter || *byte == b'\n' || *byte == b'\r';
                let length = rest.iter().position(is_last).unwrap_or(rest.len());
                record.bytes.extend_from_slice(&rest[..length]);
                offset += length;
            }
            record.fields.push((record.bytes.len(), is_quoted));
            match input[offset..] {
                [] | [b'\r'] if !self.is_end => return Ok(None),
                [] => return Ok(Some(offset)),
                [b'\r', b'\n', ..] => return Ok(Some(offset + 2)),
                [b'\r' | b'\n', ..] => return Ok(Some(offset + 1)),
                [byte, ..] if byte == self.delimiter => offset += 1,
                _ => return Err("a quoted field goes on after its closing quote".to_owned()),
            }
        }
        Err(format!("a record has more than {COLUMNS_MAX} fields"))
    }

    /// Appends the text of the quoted field at the beginning of the input.
    fn quoted_field(self, input: &[u8], text: &mut Vec<u8>) -> Parsed {
        let is_special = |byte: &u8| *byte == b'"' || (*byte == b'\\' && self.escape == CsvEscape::Backslash);
        let mut offset = 1;
        while let Some(length) = input[offset..].iter().position(is_special) {
            text.extend_from_slice(&input[offset..offset + length]);
            offset += length;
            match (&input[offset..], self.escape) {
                ([b'"', b'"', ..], CsvEscape::Quote) | ([b'\\', b'"' | b'\\', ..], _) => text.push(input[offset + 1]),
                ([b'"', ..], _) => return Ok(Some(offset + 1)),
                ([_], _) => break,
                _ => return Err("a backslash in a quoted field escapes neither a quote nor a backslash".to_owned()),
            }
            offset += 2;
        }
        if self.is_end { Err("a quote is not closed".to_owned()) } else { Ok(None) }
    }
}

fn delimiter_of(input: &[u8]) -> u8 {
    let mut is_quoted = false;
    let outside_quotes = input.iter().copied().filter(|byte| {
        is_quoted ^= *byte == b'"';
        !is_quoted
    });
    let header: Vec<u8> = outside_quotes.take_while(|byte| !b"\r\n".contains(byte)).collect();
    DELIMITERS.into_iter().find(|delimiter| header.contains(delimiter)).unwrap_or(b',')
}
