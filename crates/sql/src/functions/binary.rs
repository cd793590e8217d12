//! Functions of binary values: encodings, hashes and checksums.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryArray, Int64Array, StringArray};
use arrow::datatypes::DataType;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use datafusion::error::Result;
use datafusion::logical_expr::ScalarUDF;

use super::udf::{for_text, function, invalid_argument, strict_cast, texts, unsupported_types};

pub(super) fn bytes(array: &ArrayRef) -> Result<BinaryArray> {
    Ok(strict_cast(array, &DataType::Binary)?.as_binary::<i32>().clone())
}

type OfBytes = fn(&[u8]) -> Vec<u8>;

/// The functions of this module.
pub(super) fn all() -> Vec<Arc<ScalarUDF>> {
    fn for_binary(function: &str, types: &[DataType], result: DataType) -> Result<DataType> {
        let is_binary = types[0].is_binary() || types[0].is_null();
        if is_binary { Ok(result) } else { Err(unsupported_types(function, types)) }
    }
    fn each(arguments: &[ArrayRef], of: OfBytes) -> Result<ArrayRef> {
        Ok(Arc::new(bytes(&arguments[0])?.iter().map(|bytes| bytes.map(of)).collect::<BinaryArray>()))
    }
    fn text(arguments: &[ArrayRef], of: fn(&[u8]) -> String) -> Result<ArrayRef> {
        Ok(Arc::new(bytes(&arguments[0])?.iter().map(|bytes| bytes.map(of)).collect::<StringArray>()))
    }
    vec![
        function(
            "to_utf8",
            &[1],
            |name, types| for_text(name, types, DataType::Binary),
            |a| strict_cast(&a[0], &DataType::Binary),
        ),
        function(
            "from_utf8",
            &[1],
            |name, types| for_binary(name, types, DataType::Utf8),
            |a| text(a, |bytes| String::from_utf8_lossy(bytes).into_owned()),
        ),
        function(
            "to_hex",
            &[1],
            |name, types| for_binary(name, types, DataType::Utf8),
            |a| text(a, |bytes| bytes.iter().map(|byte| format!("{byte:02X}")).collect()),
        ),
        function("from_hex", &[1], |name, types| for_text(name, types, DataType::Binary), from_hex),
        function(
            "to_base64",
            &[1],
            |name, types| for_binary(name, types, DataType::Utf8),
            |a| text(a, |bytes| BASE64_STANDARD.encode(bytes)),
        ),
        function(
            "from_base64",
            &[1],
            |name, types| for_text(name, types, DataType::Binary),
            |a| {
                let values = texts(&a[0])?;
                let read = values.iter().map(|text| text.map(|text| BASE64_STANDARD.decode(text)).transpose());
                Ok(Arc::new(read.collect::<std::result::Result<BinaryArray, _>>().map_err(invalid_argument)?))
            },
        ),
        function(
            "md5",
            &[1],
            |name, types| for_binary(name, types, DataType::Binary),
            |a| each(a, |bytes| <md5::Md5 as md5::Digest>::digest(bytes).to_vec()),
        ),
        function(
            "crc32",
            &[1],
            |name, types| for_binary(name, types, DataType::Int64),
            |a| {
                let sums = bytes(&a[0])?;
                let sums = sums.iter().map(|bytes| bytes.map(|bytes| i64::from(crc32fast::hash(bytes))));
                Ok(Arc::new(sums.collect::<Int64Array>()))
            },
        ),
    ]
}

fn from_hex(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let values = texts(&arguments[0])?;
    let byte = |text: &str, at: usize| text.get(at..at + 2).and_then(|pair| u8::from_str_radix(pair, 16).ok());
    let read = values.iter().map(|text| match text {
        Some(text) => {
            let bytes: Option<Vec<u8>> = (0..text.len()).step_by(2).map(|at| byte(text, at)).collect();
            bytes.map(Some).ok_or_else(|| invalid_argument(format!("{text:?} is not hexadecimal")))
        }
        None => Ok(None),
    });
    Ok(Arc::new(read.collect::<Result<BinaryArray>>()?))
}
