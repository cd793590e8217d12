//! A decoder of CSV and JSON lines that does no I/O, so that it serves files, pipes and gRPC streams alike.

use granary_types::Error;

use super::csv::{CsvOptions, CsvParser};
use super::json::JsonParser;
use super::{Format, HEAD_BYTES, Rows, UTF8_BOM};

/// Turns the bytes of one file into rows. After each [`Self::push`], and after [`Self::finish`], call
/// [`Self::next_rows`] until it returns `None`. It then holds less than 40 MiB.
#[derive(Debug)]
pub struct TextDecoder {
    name: String,
    requested: Option<Format>,
    options: CsvOptions,
    /// `None` until the first bytes have shown the format.
    parser: Option<Parser>,
    buffer: Vec<u8>,
    /// The bytes at the beginning of `buffer` that are parsed.
    consumed: usize,
    is_finished: bool,
}

#[derive(Debug)]
enum Parser {
    Csv(Box<CsvParser>),
    JsonLines(JsonParser),
}

impl TextDecoder {
    /// A decoder for decompressed content. Without a `format`, the file's name and its first bytes decide.
    pub fn new(name: &str, format: Option<Format>, options: CsvOptions) -> Self {
        let name = name.to_owned();
        Self { name, requested: format, options, parser: None, buffer: Vec::new(), consumed: 0, is_finished: false }
    }

    /// Adds bytes, which may end anywhere in a row. An incomplete row is parsed again after each call, so input that is
    /// not trusted must come in large parts.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..std::mem::take(&mut self.consumed));
        self.buffer.extend_from_slice(bytes);
    }

    /// Says that the file has no more bytes.
    pub fn finish(&mut self) {
        self.is_finished = true;
    }

    /// The next rows, or `None` if all complete rows were returned. The first batch of CSV has no rows.
    ///
    /// # Errors
    /// `Invalid` for another format, and with the line of a row that cannot be parsed. The rows before that line were
    /// returned.
    pub fn next_rows(&mut self) -> Result<Option<Rows>, Error> {
        if self.parser.is_none() && (self.is_finished || self.buffer.len() >= HEAD_BYTES) {
            self.parser = Some(self.choose_parser()?);
            self.consumed = if self.buffer.starts_with(UTF8_BOM) { UTF8_BOM.len() } else { 0 };
        }
        let mut input = &self.buffer[self.consumed..];
        let rows = match &mut self.parser {
            Some(Parser::Csv(parser)) => parser.next_rows(&mut input, self.is_finished),
            Some(Parser::JsonLines(parser)) => parser.next_rows(&mut input, self.is_finished),
            None => Ok(None),
        };
        self.consumed = self.buffer.len() - input.len();
        rows
    }

    fn choose_parser(&self) -> Result<Parser, Error> {
        match Format::detect(&self.buffer[..self.buffer.len().min(HEAD_BYTES)], &self.name, self.requested)? {
            Format::Csv => Ok(Parser::Csv(Box::new(CsvParser::new(self.options.clone())))),
            Format::JsonLines => Ok(Parser::JsonLines(JsonParser::default())),
            Format::Parquet | Format::Arrow => Err(Error::invalid("is neither CSV nor JSON lines")),
        }
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::AsArray;
    use arrow::util::display::array_value_to_string;
    use proptest::prelude::*;

    use super::*;
    use crate::CsvEscape;

    /// The line of a row, and its values.
    type Row = (u64, Vec<Option<String>>);

    /// The rows that can be read, and the error at which reading stopped. The bytes are pushed in parts of `step`.
    fn decode(text: &[u8], options: &CsvOptions, step: usize) -> (Vec<Row>, Option<String>) {
        let (mut decoder, mut found) = (TextDecoder::new("-", None, options.clone()), Vec::new());
        for part in text.chunks(step).map(Some).chain([None]) {
            match part {
                Some(bytes) => decoder.push(bytes),
                None => decoder.finish(),
            }
            while let Some(rows) = decoder.next_rows().transpose() {
                let Rows { batch, lines } = match rows {
                    Ok(rows) => rows,
                    Err(error) => return (found, Some(error.message)),
                };
                for (row, line) in lines.into_iter().enumerate() {
                    let values = batch.columns().iter().map(|column| match column.as_string_opt::<i32>() {
                        _ if column.is_null(row) => None,
                        Some(texts) => Some(texts.value(row).to_owned()),
                        None => array_value_to_string(column, row).ok(),
                    });
                    found.push((line, values.collect()));
                }
            }
        }
        (found, None)
    }

    fn read(text: &str) -> (Vec<Row>, Option<String>) {
        decode(text.as_bytes(), &CsvOptions::default(), 1 << 20)
    }

    fn row<const N: usize>(line: u64, values: [Option<&str>; N]) -> Row {
        (line, values.map(|value| value.map(str::to_owned)).to_vec())
    }

    #[test]
    fn each_csv_record_is_a_row_with_its_first_line() {
        for (separator, end) in [(",", "\n"), (",", "\r\n"), (";", "\n"), ("\t", "\r\n"), ("|", "\n")] {
            let text = ["id,x", "a,", "", "\"b \"\"q\"\"", "c\",\"\"", "5\" disk,2"].join(end).replace(',', separator);
            let long = format!("b \"q\"{end}c");
            let expected =
                vec![row(2, [Some("a"), None]), row(4, [Some(&long), Some("")]), row(6, [Some("5\" disk"), Some("2")])];
            for text in [text.clone(), format!("{text}{end}"), format!("\u{feff}{text}")] {
                assert_eq!(read(&text), (expected.clone(), None), "{separator:?} {end:?}");
            }
        }
        assert_eq!(read("only\na\n\nb\n").0, [row(2, [Some("a")]), row(3, [None]), row(4, [Some("b")])]);
        let options = CsvOptions { null: "\\N".to_owned(), ..CsvOptions::default() };
        assert_eq!(decode(b"a,b\n\\N,\"\\N\"\n", &options, 1).0, [row(2, [None, Some("\\N")])]);
    }

    #[test]
    fn reading_stops_at_a_malformed_row() {
        let long = format!("id,at\na,1\nb,\"1\n{}", "c,1\n".repeat(RECORD_REPEATS));
        for (text, word) in [
            (&b"id,at\na,1\nb\nc,1\n"[..], "line 3: expected 2 fields as in the header, got 1"),
            (b"id,at\na,1\nb,1,2\n", "line 3: expected 2 fields as in the header, got 3"),
            (b"id,at\r\na,1\r\nb\r\n", "line 3: expected 2"),
            (b"id,at\na,1\nb,\"1\nc,1\nd,1\n", "line 3: a quote is not closed"),
            (b"id,at\na,1\nb,\"1\nc,\"1\"\n", "line 3: a quoted field goes on"),
            (long.as_bytes(), "line 3: a record is longer"),
            (b"id,at\na,1\nb,caf\xe9\n", "line 3: column \"at\" is not UTF-8"),
            (b"id,at\na,1\nb,\"x\\\\y,z\"\n", "line 3: the backslashes can be read in two ways"),
            (b"{\"a\": 1}\n\n{]\n", "line 3: expected one JSON object per line"),
            (b"{\"a\": 1}\n{\"a\": 1, \"a\": 2}", "line 2: \"a\" occurs twice"),
            (b"{\"a\": 1}\n{\"a\": [1, {}]}", "line 2: \"a\" cannot take [1, {}]"),
            (b"{\"a\": 1}\n{\"a\": [null]}", "line 2: \"a\" cannot take [null]"),
        ] {
            let (rows, error) = decode(text, &CsvOptions::default(), 1 << 20);
            assert!(rows.len() == 1 && error.as_ref().is_some_and(|error| error.contains(word)), "{word}: {error:?}");
        }
    }

    /// Of a row of four bytes, for more than the longest record.
    const RECORD_REPEATS: usize = crate::RECORD_BYTES_MAX / 3;

    #[test]
    fn a_later_record_decides_how_backslashes_are_read() {
        for (later, expected) in [(r#""q\"""#, r"x\y,"), (r#""q""""#, r"x\\y,"), (r#""C:\dir""#, r"x\\y,")] {
            let (rows, error) = read(&format!("id,text\na,\"x\\\\y,\"\nb,plain\nc,{later}\n"));
            assert_eq!((rows.len(), error), (3, None), "{later}");
            assert_eq!(rows[0], row(2, [Some("a"), Some(expected)]));
        }
    }

    #[test]
    fn json_values_keep_all_their_digits() {
        let line = r#"{"a": 7.0, "b": -1e3, "c": 12.50, "d": 1700000000.123456789, "e": 123456789012345678901234,
            "f": "\u00e9", "g": true, "h": ["a", 1.0], "i": null, "j": {"k": 1.50}}"#;
        let expected = [
            "7.0",
            "-1e3",
            "12.50",
            "1700000000.123456789",
            "123456789012345678901234",
            "é",
            "true",
            "[a, 1.0]",
            "{\"k\": 1.50}",
        ];
        let (rows, error) = read(&line.replace('\n', ""));
        assert_eq!(
            (rows[0].1.iter().flatten().collect::<Vec<_>>(), error),
            (expected.map(str::to_owned).iter().collect(), None)
        );
        assert_eq!(read("{\"a\": 1}\n{\"a\": [1]}\n").0, [row(1, [Some("1")]), row(2, [Some("[1]")])]);
    }

    /// Writes a field as pandas or Spark do.
    fn field(value: Option<&str>, escape: CsvEscape) -> String {
        match (value, escape) {
            (None, _) => String::new(),
            (Some(text), _) if !text.is_empty() && !text.contains([',', '"', '\n', '\r']) => text.to_owned(),
            (Some(text), CsvEscape::Quote) => format!("\"{}\"", text.replace('"', "\"\"")),
            (Some(text), CsvEscape::Backslash) => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
        }
    }

    proptest! {
        #[test]
        fn csv_of_either_dialect_must_be_read_correctly_or_be_called_ambiguous(
            rows in prop::collection::vec(prop::collection::vec(prop::option::of("[a,\"\\\\\n\r]{0,4}"), 2), 0..6),
            escape in prop::sample::select(vec![CsvEscape::Quote, CsvEscape::Backslash]),
            step in 1_usize..40,
        ) {
            let line = |row: &Vec<Option<String>>| format!("{},{}\n", field(row[0].as_deref(), escape), field(row[1].as_deref(), escape));
            let text = format!("x,y\n{}", rows.iter().map(line).collect::<String>());
            for told in [Some(escape), None] {
                let (found, error) = decode(text.as_bytes(), &CsvOptions { escape: told, ..CsvOptions::default() }, step);
                let found: Vec<_> = found.into_iter().map(|(_, values)| values).collect();
                match error {
                    None => prop_assert_eq!(&found, &rows),
                    Some(error) => prop_assert!(told.is_none() && error.contains("two ways") && rows.starts_with(&found)),
                }
            }
        }
    }
}
