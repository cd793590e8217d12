//! Converts Avro's binary encoding to JSON (Avro 1.12, "Binary Encoding").
//!
//! A union is its value, a time is ISO 8601, a decimal is a number with all its digits, and other bytes are Base64. Nothing is
//! allocated for a length that the input only claims.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use granary_types::{Error, EventTime};
use num_bigint::{BigInt, Sign};

use super::avro_schema::{BytesMeaning, Schema, Type, TypeId};
use super::{JSON_BYTES_MAX, Json, too_long};

const DEPTH_MAX: usize = 64;
/// About 150 digits.
const DECIMAL_BYTES_MAX: usize = 64;
const NANOS_PER_DAY: i128 = 86_400_000_000_000;

pub(super) fn to_json(schema: &Schema, input: &[u8]) -> Result<Json<'static>, Error> {
    let json = String::with_capacity(4 * input.len().min(4_096));
    let mut reader = Reader { schema, input, json, bytes_at: Vec::new() };
    reader.value(schema.root, 0)?;
    match reader.input.len() {
        0 => Ok(Json { text: reader.json.into(), bytes_at: reader.bytes_at }),
        left => Err(malformed(format!("{left} bytes follow its end"))),
    }
}

struct Reader<'a> {
    schema: &'a Schema,
    input: &'a [u8],
    json: String,
    bytes_at: Vec<usize>,
}

impl<'a> Reader<'a> {
    fn value(&mut self, id: TypeId, depth: usize) -> Result<(), Error> {
        if self.json.len() > JSON_BYTES_MAX {
            return Err(too_long());
        }
        if depth > DEPTH_MAX {
            return Err(malformed(format!("it has more than {DEPTH_MAX} levels")));
        }
        match &self.schema.types[id] {
            Type::Null => self.write("null"),
            Type::Boolean => {
                self.pick(&["false", "true"], |it| it.take(1).map(|byte| byte[0].into())).map(|it| self.write(it))?
            }
            Type::Long => self.long().map(|number| self.write(number))?,
            Type::Float => self.array().map(|bytes| self.write_float(f32::from_le_bytes(bytes).into()))?,
            Type::Double => self.array().map(|bytes| self.write_float(f64::from_le_bytes(bytes)))?,
            Type::String => self.string()?,
            Type::Date => self.time(NANOS_PER_DAY).map(|text| self.write_text(&text[.."2026-01-31".len()]))?,
            Type::Timestamp { nanos_per_tick, is_local } => {
                self.time(*nanos_per_tick)
                    .map(|text| self.write_text(if *is_local { text.trim_end_matches('Z') } else { &text }))?;
            }
            Type::Bytes { size, meaning } => self.bytes(*size).and_then(|bytes| self.write_bytes(bytes, *meaning))?,
            Type::Enum(symbols) => self.pick(symbols, Self::long).map(|symbol| self.write_text(symbol))?,
            Type::Union(branches) => {
                self.pick(branches, Self::long).and_then(|branch| self.value(*branch, depth + 1))?
            }
            Type::Array(item) => self.blocks(['[', ']'], |it| it.value(*item, depth + 1))?,
            Type::Map(item) => self.blocks(['{', '}'], |it| {
                it.string().map(|()| it.write(':')).and_then(|()| it.value(*item, depth + 1))
            })?,
            Type::Record(fields) => self.record(fields, depth + 1)?,
        }
        Ok(())
    }

    fn record(&mut self, fields: &[(String, TypeId)], depth: usize) -> Result<(), Error> {
        self.write('{');
        for (index, (name, kind)) in fields.iter().enumerate() {
            self.json.extend((index > 0).then_some(','));
            self.write_text(name);
            self.write(':');
            self.value(*kind, depth)?;
        }
        self.write('}');
        Ok(())
    }

    fn blocks(&mut self, [open, close]: [char; 2], item: impl Fn(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        self.write(open);
        let empty_len = self.json.len();
        while let count = self.long()?
            && count != 0
        {
            if count < 0 {
                // The length of the block in bytes.
                self.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                self.json.extend((self.json.len() > empty_len).then_some(','));
                item(self)?;
            }
        }
        self.write(close);
        Ok(())
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], Error> {
        self.input.split_off(..len).ok_or_else(|| malformed("it ends too early"))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        Ok(self.take(N)?.try_into().expect("N bytes were taken"))
    }

    /// A variable-length zigzag number.
    fn long(&mut self) -> Result<i64, Error> {
        let mut bits = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            bits |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 && (shift < 63 || byte <= 1) {
                return Ok((bits >> 1).cast_signed() ^ -(bits & 1).cast_signed());
            }
        }
        Err(malformed("a number has more than 64 bits"))
    }

    fn pick<'b, T>(&mut self, choices: &'b [T], index: fn(&mut Self) -> Result<i64, Error>) -> Result<&'b T, Error> {
        usize::try_from(index(self)?)
            .ok()
            .and_then(|it| choices.get(it))
            .ok_or_else(|| malformed("an index is out of range"))
    }

    fn bytes(&mut self, size: Option<usize>) -> Result<&'a [u8], Error> {
        let len =
            size.map_or_else(|| usize::try_from(self.long()?).map_err(|_| malformed("a length is negative")), Ok)?;
        self.take(len)
    }

    fn string(&mut self) -> Result<(), Error> {
        let text = str::from_utf8(self.bytes(None)?).map_err(|_| malformed("a string is not UTF-8"))?;
        self.write_text(text);
        Ok(())
    }

    fn time(&mut self, nanos_per_tick: i128) -> Result<String, Error> {
        Ok(EventTime::from_nanos(i128::from(self.long()?) * nanos_per_tick)?.to_string())
    }

    fn write(&mut self, text: impl std::fmt::Display) {
        write!(self.json, "{text}").expect("a string takes any text");
    }

    fn write_text(&mut self, text: &str) {
        self.json += &serde_json::to_string(text).expect("every text is JSON");
    }

    /// JSON has no numbers for NaN and infinity. The shortest text of a large whole number would be another Integral.
    fn write_float(&mut self, number: f64) {
        if (9e15..1e19).contains(&number.abs()) {
            self.write(format_args!("{number:.0}"))
        } else if number.is_finite() {
            self.write(format_args!("{number:?}"))
        } else {
            self.write(format_args!("\"{number}\""))
        }
    }

    fn write_bytes(&mut self, bytes: &[u8], meaning: BytesMeaning) -> Result<(), Error> {
        match meaning {
            BytesMeaning::Plain => {
                self.bytes_at.push(self.json.len());
                self.write_text(&STANDARD.encode(bytes));
            }
            BytesMeaning::Uuid => {
                let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
                self.write_text(&[&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"));
            }
            BytesMeaning::Decimal { .. } if !(1..=DECIMAL_BYTES_MAX).contains(&bytes.len()) => {
                return Err(malformed(format!("a decimal has {} bytes", bytes.len())));
            }
            BytesMeaning::Decimal { scale } => {
                let number = BigInt::from_signed_bytes_be(bytes);
                let digits = format!("{:0>width$}", number.magnitude().to_string(), width = scale + 1);
                let (whole, fraction) = digits.split_at(digits.len() - scale);
                let (sign, point) =
                    (if number.sign() == Sign::Minus { "-" } else { "" }, if scale > 0 { "." } else { "" });
                self.write(format_args!("{sign}{whole}{point}{fraction}"));
            }
        }
        Ok(())
    }
}

fn malformed(reason: impl std::fmt::Display) -> Error {
    Error::invalid(format!("the value does not fit its Avro schema: {reason}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The end-to-end tests compare all types with fastavro. These tests are about input that no writer makes.
    fn convert(schema: &str, input: &[u8]) -> Result<String, String> {
        let mut parsed = Schema::default();
        parsed
            .add(schema)
            .and_then(|()| to_json(&parsed, input))
            .map(|json| json.text.into_owned())
            .map_err(|error| error.message)
    }

    const TREE: &str = r#"{"type": "record", "name": "a.Tree", "fields": [
        {"name": "on", "type": "boolean"}, {"name": "text", "type": ["null", "string"]},
        {"name": "price", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
        {"name": "children", "type": {"type": "map", "values": "Tree"}}]}"#;

    #[test]
    fn a_value_that_is_cut_off_or_goes_on_is_refused() {
        let whole = [1, 2, 4, b'h', b'i', 2, 0xfb, 0];
        assert_eq!(convert(TREE, &whole).as_deref(), Ok(r#"{"on":true,"text":"hi","price":-0.05,"children":{}}"#));
        for len in 0..whole.len() {
            assert!(convert(TREE, &whole[..len]).is_err_and(|message| message.ends_with("it ends too early")), "{len}");
        }
        assert!(
            convert(TREE, &[&whole[..], &[0]].concat())
                .is_err_and(|message| message.ends_with("1 bytes follow its end"))
        );
    }

    #[test]
    fn blocks_may_have_their_lengths_and_numbers_have_64_bits() {
        assert_eq!(convert(r#"{"type": "array", "items": "int"}"#, &[3, 4, 2, 4, 2, 5, 0]).as_deref(), Ok("[1,2,-3]"));
        assert_eq!(convert(r#""long""#, &[&[0xff; 9][..], &[1]].concat()), Ok(i64::MIN.to_string()));
        assert!(convert(r#""long""#, &[&[0xff; 9][..], &[2]].concat()).is_err());
        assert_eq!(convert(r#""double""#, &2_f64.powi(62).to_le_bytes()), Ok((1_i64 << 62).to_string()));
    }

    proptest! {
        #[test]
        fn any_bytes_give_json_or_an_error(input in prop::collection::vec(0_u8..6, 0..24)) {
            if let Ok(json) = convert(TREE, &input) {
                prop_assert!(serde_json::from_str::<serde_json::Value>(&json).is_ok(), "{json}");
            }
        }
    }
}
