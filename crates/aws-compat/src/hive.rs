//! Hive's types and classes, with which users declare tables, and the conversion between these types and Arrow's.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, TimeUnit};

pub(crate) const PARQUET_INPUT: &str = "org.apache.hadoop.hive.ql.io.parquet.MapredParquetInputFormat";
pub(crate) const PARQUET_OUTPUT: &str = "org.apache.hadoop.hive.ql.io.parquet.MapredParquetOutputFormat";
pub(crate) const PARQUET_SERDE: &str = "org.apache.hadoop.hive.ql.io.parquet.serde.ParquetHiveSerDe";

/// The deepest nesting of lists. All code that handles a type recurses to this depth.
const DEPTH_MAX: usize = 16;

/// The Arrow type for a Hive type such as `bigint`, `decimal(10,2)` or `array<string>`; `None` if it is not supported.
pub(crate) fn parse_hive_type(text: &str) -> Option<DataType> {
    of_nested(text, DEPTH_MAX)
}

fn of_nested(text: &str, depth: usize) -> Option<DataType> {
    let text = text.trim().to_ascii_lowercase();
    let (name, arguments) = match text.find(['(', '<']) {
        Some(at) => (text[..at].trim(), text[at + 1..].strip_suffix([')', '>'])?),
        None => (text.as_str(), ""),
    };
    Some(match name {
        "boolean" => DataType::Boolean,
        "tinyint" => DataType::Int8,
        "smallint" => DataType::Int16,
        "int" | "integer" => DataType::Int32,
        "bigint" | "long" => DataType::Int64,
        "float" | "real" => DataType::Float32,
        "double" => DataType::Float64,
        "string" | "varchar" | "char" => DataType::Utf8,
        "binary" => DataType::Binary,
        "date" => DataType::Date32,
        "timestamp" => DataType::Timestamp(TimeUnit::Microsecond, None),
        "decimal" => {
            let (precision, scale) =
                arguments.split_once(',').unwrap_or((if arguments.is_empty() { "10" } else { arguments }, "0"));
            let (precision, scale) = (precision.trim().parse().ok()?, scale.trim().parse().ok()?);
            ((1..=38).contains(&precision) && (0..=38).contains(&scale)).then_some(())?;
            DataType::Decimal128(precision, scale)
        }
        "array" => {
            let element = of_nested(arguments, depth.checked_sub(1)?)?;
            DataType::List(Arc::new(Field::new("element", element, true)))
        }
        _ => return None,
    })
}

/// The Hive type for a column of an Arrow type.
pub(crate) fn hive_type_name(kind: &DataType) -> String {
    match kind {
        DataType::Boolean => "boolean".to_owned(),
        DataType::Int8 | DataType::UInt8 => "tinyint".to_owned(),
        DataType::Int16 | DataType::UInt16 => "smallint".to_owned(),
        DataType::Int32 | DataType::UInt32 => "int".to_owned(),
        DataType::Int64 | DataType::UInt64 => "bigint".to_owned(),
        DataType::Float32 => "float".to_owned(),
        DataType::Float64 => "double".to_owned(),
        DataType::Date32 | DataType::Date64 => "date".to_owned(),
        DataType::Timestamp(..) => "timestamp".to_owned(),
        DataType::Decimal128(precision, scale) => format!("decimal({precision},{scale})"),
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => "binary".to_owned(),
        DataType::List(element) => format!("array<{}>", hive_type_name(element.data_type())),
        _ => "string".to_owned(),
    }
}

/// Whether a table of [`hive_type_name`] gives back the values of a column.
pub(crate) fn has_hive_type(kind: &DataType) -> bool {
    match kind {
        DataType::List(element) => has_hive_type(element.data_type()),
        DataType::Dictionary(_, values) => values.is_string(),
        _ => kind.is_string() || kind.is_null() || hive_type_name(kind) != "string",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_converted_in_both_directions() {
        for text in
            ["boolean", "int", "bigint", "double", "string", "date", "timestamp", "decimal(10,2)", "array<bigint>"]
        {
            assert_eq!(hive_type_name(&parse_hive_type(text).expect(text)), text);
        }
        let lists = |depth: usize| "array<".repeat(depth) + "int" + &">".repeat(depth);
        assert_eq!(hive_type_name(&parse_hive_type(&lists(DEPTH_MAX)).expect("lists")), lists(DEPTH_MAX));
        for deep in [DEPTH_MAX + 1, 40_000] {
            assert_eq!(parse_hive_type(&lists(deep)), None, "{deep}");
        }
        assert_eq!(parse_hive_type("VARCHAR(20)"), Some(DataType::Utf8));
        assert_eq!(parse_hive_type("INTEGER"), Some(DataType::Int32));
        for wrong in ["", "struct<a:int>", "decimal(x)", "decimal(99,1)", "array<string", "map<string,string>"] {
            assert_eq!(parse_hive_type(wrong), None, "{wrong:?}");
        }
    }
}
