//! Parses the storage descriptor of a `TableInput`: the location and format of a table's files.

use granary_query::trino::UserFormat;
use serde_json::{Map, Value};

/// The location and format of a table's files.
pub(super) struct StorageDescriptor {
    pub(super) columns: Vec<(String, String)>,
    pub(super) location: String,
    pub(super) partitioned: bool,
    serde: String,
    serde_parameters: Map<String, Value>,
    parameters: Map<String, Value>,
}

fn object(value: Option<&Value>) -> Map<String, Value> {
    value.and_then(Value::as_object).cloned().unwrap_or_default()
}

impl StorageDescriptor {
    pub(super) fn of(input: &Map<String, Value>) -> Result<Self, String> {
        let descriptor = object(input.get("StorageDescriptor"));
        let serde = object(descriptor.get("SerdeInfo"));
        let text = |members: &Map<String, Value>, name: &str| {
            members.get(name).and_then(Value::as_str).unwrap_or_default().to_owned()
        };
        let columns = descriptor.get("Columns").and_then(Value::as_array).cloned().unwrap_or_default();
        let columns: Vec<(String, String)> = columns
            .iter()
            .filter_map(Value::as_object)
            .map(|column| (text(column, "Name"), text(column, "Type")))
            .collect();
        let location = text(&descriptor, "Location");
        if columns.is_empty() || location.is_empty() {
            return Err("it has no columns or no location".to_owned());
        }
        Ok(Self {
            columns,
            location,
            partitioned: input.get("PartitionKeys").and_then(Value::as_array).is_some_and(|keys| !keys.is_empty()),
            serde: text(&serde, "SerializationLibrary"),
            serde_parameters: object(serde.get("Parameters")),
            parameters: object(input.get("Parameters")),
        })
    }

    /// The format of the files, determined by the library that reads and writes them in Hive.
    pub(super) fn format(&self) -> Result<UserFormat, String> {
        self.check_properties()?;
        let header = self.property("skip.header.line.count") == Some("1");
        let byte = |name: &str| self.property(name).and_then(one_byte);
        match self.serde.rsplit('.').next().unwrap_or_default() {
            "ParquetHiveSerDe" => Ok(UserFormat::Parquet),
            "JsonSerDe" => Ok(UserFormat::Json),
            "OpenCSVSerde" => Ok(UserFormat::Csv {
                separator: byte("separatorChar").unwrap_or(b','),
                quote: Some(byte("quoteChar").unwrap_or(b'"')),
                escape: Some(byte("escapeChar").unwrap_or(b'\\')),
                null: None,
                header,
            }),
            "LazySimpleSerDe" => {
                // Some clients send a newline character, others the text `\n`.
                if let Some(end) = self.property("line.delim").filter(|end| !["\n", "\\n"].contains(end)) {
                    return Err(format!("lines that end with {end:?} are not read; those that end with \\n are"));
                }
                // Hive reads a number as the code of a character. Glue's usual `serialization.format` is 1, for Ctrl-A.
                let byte =
                    |name: &str| self.property(name).and_then(|text| ascii_code(text).or_else(|| one_byte(text)));
                Ok(UserFormat::Csv {
                    separator: byte("field.delim").or_else(|| byte("serialization.format")).unwrap_or(1),
                    quote: None,
                    escape: byte("escape.delim"),
                    null: Some(self.property("serialization.null.format").unwrap_or("\\N").to_owned()),
                    header,
                })
            }
            other => Err(format!("SerDe {other:?} is not read; Parquet, JSON, OpenCSV and LazySimple are")),
        }
    }

    /// As in Hive, a property of the table overrides that of its SerDe.
    fn property(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).or_else(|| self.serde_parameters.get(name)).and_then(Value::as_str)
    }

    /// Refuses the properties that would change the rows, and are not supported.
    fn check_properties(&self) -> Result<(), String> {
        let is_json = self.serde.ends_with("JsonSerDe");
        let is_supported = |name: &str, value: &str| match name {
            "skip.header.line.count" => value == "0" || (value == "1" && !is_json),
            "skip.footer.line.count" => value == "0",
            "dots.in.keys" => value.eq_ignore_ascii_case("false"),
            "field.delim" if ascii_code(value).is_some() => true,
            "separatorChar" | "quoteChar" | "escapeChar" | "field.delim" => {
                value.is_empty() || one_byte(value).is_some()
            }
            _ => !name.starts_with("mapping."),
        };
        let names = self.parameters.keys().chain(self.serde_parameters.keys());
        match names
            .filter_map(|name| Some((name, self.property(name)?)))
            .find(|(name, value)| !is_supported(name, value))
        {
            Some((name, value)) => Err(format!("the property {name} = {value:?} is not supported")),
            None => Ok(()),
        }
    }
}

fn ascii_code(text: &str) -> Option<u8> {
    text.parse().ok().filter(u8::is_ascii)
}

fn one_byte(text: &str) -> Option<u8> {
    match text.as_bytes() {
        [byte] => Some(*byte),
        b"\\t" => Some(b'\t'),
        b"\\001" => Some(1),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lazy(parameters: Value) -> Result<UserFormat, String> {
        let library = "org.apache.hadoop.hive.serde2.lazy.LazySimpleSerDe";
        let input = json!({ "StorageDescriptor": {
            "Columns": [{ "Name": "a", "Type": "string" }],
            "Location": "s3://bucket/t/",
            "SerdeInfo": { "SerializationLibrary": library, "Parameters": parameters },
        } });
        StorageDescriptor::of(&object(Some(&input)))?.format()
    }

    #[test]
    fn lazy_simple_serde_has_the_defaults_of_hive() {
        let csv = |null: &str, escape| UserFormat::Csv {
            separator: b',',
            quote: None,
            escape,
            null: Some(null.to_owned()),
            header: false,
        };
        assert_eq!(lazy(json!({ "field.delim": "," })), Ok(csv("\\N", None)));
        let said =
            json!({ "field.delim": ",", "escape.delim": "\\", "line.delim": "\n", "serialization.null.format": "-" });
        assert_eq!(lazy(said), Ok(csv("-", Some(b'\\'))));
        assert_eq!(lazy(json!({ "field.delim": "44" })), Ok(csv("\\N", None)));
        assert_eq!(lazy(json!({ "serialization.format": "1" })), lazy(json!({})));
        assert!(lazy(json!({ "line.delim": "|" })).is_err());
    }
}
