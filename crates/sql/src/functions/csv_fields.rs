//! Reads fields of text files without quotes, as Hive does. Tables that users create can have such files.

use std::sync::Arc;

use arrow::array::{ArrayRef, StringArray};
use arrow::datatypes::DataType;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::ScalarUDF;

use super::udf::{function, texts};

/// The function that converts a field to its text. The other arguments are the text that stands for null, and the
/// escape character or an empty text.
pub const CSV_FIELD: &str = "granary_csv_field";

/// The functions of this module.
pub(super) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![function(CSV_FIELD, &[3], |_, _| Ok(DataType::Utf8), unescape_field)]
}

fn unescape_field(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (fields, nulls, escapes) = (texts(&arguments[0])?, texts(&arguments[1])?, texts(&arguments[2])?);
    let rows = fields.iter().zip(nulls.iter().zip(escapes.iter()));
    let values = rows.map(|(field, (null, escape))| match field {
        Some(field) if Some(field) == null => Ok(None),
        Some(field) => match escape.and_then(|escape| escape.chars().next()) {
            Some(escape) => unescape(field, escape).map(Some),
            None => Ok(Some(field.to_owned())),
        },
        None => Ok(None),
    });
    Ok(Arc::new(values.collect::<Result<StringArray>>()?))
}

/// Removes escape characters as Hive does: `n` and `r` after one are line breaks, other characters have no special
/// meaning.
///
/// The CSV reader does not know escape characters. If one is at the end of a field, it was before a separator or a line
/// break, so the field continues. That is not supported.
fn unescape(field: &str, escape: char) -> Result<String> {
    let mut text = String::with_capacity(field.len());
    let mut chars = field.chars();
    while let Some(c) = chars.next() {
        if c != escape {
            text.push(c);
            continue;
        }
        match chars.next() {
            Some('n') => text.push('\n'),
            Some('r') => text.push('\r'),
            Some(c) => text.push(c),
            None => {
                return Err(DataFusionError::Execution(format!(
                    "NOT_SUPPORTED: escaped separators and line breaks are not supported: field={field:?}"
                )));
            }
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use arrow::array::{Array, AsArray};

    use super::*;

    #[test]
    fn fields_must_be_read_as_hive_does() {
        let of = |text: &str, null: &str, escape: &str| {
            let arguments = [text, null, escape].map(|text| Arc::new(StringArray::from(vec![text])) as ArrayRef);
            let values = unescape_field(&arguments)?;
            let values = values.as_string::<i32>();
            Ok::<_, DataFusionError>(values.is_valid(0).then(|| values.value(0).to_owned()))
        };
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(of("\\N", "\\N", "").expect("read"), None);
        assert_eq!(of("\\N", "\\N", "\\").expect("read"), None);
        assert_eq!(of("", "\\N", "").expect("read"), some(""));
        assert_eq!(of("", "", "").expect("read"), None);
        assert_eq!(of("a\\\\b\\tc\\nd", "\\N", "\\").expect("read"), some("a\\btc\nd"));
        assert_eq!(of("a\\b", "\\N", "").expect("read"), some("a\\b"));
        assert!(of("a\\", "\\N", "\\").is_err());
    }
}
