//! SQL names of Arrow types: `varchar`, `bigint`, `array(double)`.
//!
//! They are Trino's names, in both dialects. `information_schema` and errors use them, so that users never see Arrow's
//! names (`Utf8`, `Int64`).

use arrow::datatypes::{DataType, IntervalUnit, TimeUnit};

/// The number of nested types in a name. Deeper ones are replaced by `...`.
const DEPTH_MAX: usize = 32;

/// Trino's name of a type. Trino has no unsigned integers, so they have the name of the signed type that can hold them.
pub fn type_name(kind: &DataType) -> String {
    nested_name(kind, DEPTH_MAX)
}

fn nested_name(kind: &DataType, depth: usize) -> String {
    let Some(depth) = depth.checked_sub(1) else { return "...".to_owned() };
    let name = match kind {
        DataType::Null => "unknown",
        DataType::Boolean => "boolean",
        DataType::Int8 => "tinyint",
        DataType::Int16 | DataType::UInt8 => "smallint",
        DataType::Int32 | DataType::UInt16 => "integer",
        DataType::Int64 | DataType::UInt32 => "bigint",
        DataType::UInt64 => "decimal(20,0)",
        DataType::Float16 | DataType::Float32 => "real",
        DataType::Float64 => "double",
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => "varchar",
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView | DataType::FixedSizeBinary(_) => "varbinary",
        DataType::Date32 | DataType::Date64 => "date",
        DataType::Duration(_) | DataType::Interval(IntervalUnit::DayTime | IntervalUnit::MonthDayNano) => {
            "interval day to second"
        }
        DataType::Interval(IntervalUnit::YearMonth) => "interval year to month",
        DataType::Time32(unit) | DataType::Time64(unit) => return format!("time({})", digits(*unit)),
        DataType::Timestamp(unit, None) => return format!("timestamp({})", digits(*unit)),
        DataType::Timestamp(unit, Some(_)) => return format!("timestamp({}) with time zone", digits(*unit)),
        DataType::Decimal32(precision, scale)
        | DataType::Decimal64(precision, scale)
        | DataType::Decimal128(precision, scale)
        | DataType::Decimal256(precision, scale) => return format!("decimal({precision},{scale})"),
        DataType::List(element)
        | DataType::LargeList(element)
        | DataType::ListView(element)
        | DataType::LargeListView(element)
        | DataType::FixedSizeList(element, _) => return format!("array({})", nested_name(element.data_type(), depth)),
        DataType::Map(entries, _) => return map_name(entries.data_type(), depth),
        DataType::Struct(fields) => {
            let fields =
                fields.iter().map(|field| format!("{} {}", field.name(), nested_name(field.data_type(), depth)));
            return format!("row({})", fields.collect::<Vec<_>>().join(", "));
        }
        DataType::Dictionary(_, value) => return nested_name(value, depth),
        DataType::RunEndEncoded(_, values) => return nested_name(values.data_type(), depth),
        DataType::Union(..) => "union",
    };
    name.to_owned()
}

fn map_name(entries: &DataType, depth: usize) -> String {
    match entries {
        DataType::Struct(fields) if fields.len() == 2 => {
            let [key, value] = [0, 1].map(|at: usize| nested_name(fields[at].data_type(), depth));
            format!("map({key}, {value})")
        }
        _ => "map".to_owned(),
    }
}

/// The number of fractional digits of a second. Tables have microseconds, but Athena and Trino's connector for Delta
/// tables show only three digits.
fn digits(unit: TimeUnit) -> u8 {
    match unit {
        TimeUnit::Second => 0,
        TimeUnit::Millisecond | TimeUnit::Microsecond => 3,
        TimeUnit::Nanosecond => 9,
    }
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::Field;

    use super::*;

    #[test]
    fn nested_types_must_have_trinos_names() {
        let list = |element| DataType::new_list(element, true);
        let row = DataType::Struct(
            vec![Field::new("a", DataType::Utf8, true), Field::new("b", list(DataType::Int64), true)].into(),
        );
        assert_eq!(type_name(&row), "row(a varchar, b array(bigint))");
        assert_eq!(
            type_name(&DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))),
            "timestamp(3) with time zone"
        );
        let deep = (0..1_000).fold(DataType::Int64, |element, _| list(element));
        assert!(type_name(&deep).starts_with("array(array("));
    }
}
