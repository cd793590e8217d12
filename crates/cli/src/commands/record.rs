//! Formats records as JSON, CSV and text, for `get`, `batch-get` and `scan`.

use std::collections::HashMap;

use granary_proto::convert::{kind_of_code, value_from_wire};
use granary_proto::v1::{self, BatchError, FeatureValue, Value, value};
use granary_types::Error;
use serde_json::{Map, Value as Json, json};

use super::Context;
use crate::client::StoreClient;
use crate::output;

/// The columns of a group's records in CSV. A record names only the features that have values.
pub(super) struct CsvColumns(Vec<String>);

impl CsvColumns {
    /// The key, and the `named` features or else all features that are not hidden from the caller. Replaces `named` by these
    /// columns. `None` if the output is not CSV.
    pub(super) async fn choose(
        Context { client, output }: &Context,
        group: &str,
        named: &mut Vec<String>,
    ) -> Result<Option<Self>, Error> {
        if !output.is_csv() {
            return Ok(None);
        }
        let selection = v1::FeatureSelection {
            feature_group: group.to_owned(),
            feature_names: named.clone(),
            ..Default::default()
        };
        // A read of the null key returns only the columns.
        let keys = vec![v1::EntityKeys { record_identifiers: vec![String::new()], ..Default::default() }];
        let request = v1::GetFeaturesRequest { keys, selections: vec![selection], ..Default::default() };
        let read = client.call(StoreClient::get_features, request).await?.selections;
        let features: Vec<_> = read.into_iter().flat_map(|it| it.columns).map(|column| column.name).collect();
        let v1::FeatureGroup { key_features, record_identifier_feature, .. } = client
            .call(StoreClient::describe_feature_group, v1::DescribeFeatureGroupRequest { name: group.to_owned() })
            .await?;
        let mut names = if key_features.is_empty() { vec![record_identifier_feature] } else { key_features };
        names.retain(|key| !features.contains(key));
        *named = [names, features].concat();
        Ok(Some(Self(named.clone())))
    }

    pub(super) fn header(&self) -> String {
        output::csv(std::slice::from_ref(&self.0))
    }

    pub(super) fn line(&self, record: &[FeatureValue]) -> String {
        let values: HashMap<_, _> = record.iter().filter_map(|it| Some((&it.name, it.value.as_ref()?))).collect();
        output::csv(&[self.0.iter().map(|name| text(values.get(name).copied())).collect()])
    }
}

/// The text of a value. A collection is a JSON array.
pub(super) fn text(value: Option<&Value>) -> String {
    match value_to_json(value) {
        Json::String(text) => text,
        array => array.to_string(),
    }
}

/// A record as a JSON object. Values are texts, which a put takes again; collections are arrays of texts.
pub(super) fn to_json(record: &[FeatureValue]) -> Json {
    let fields = record.iter().map(|feature| (feature.name.clone(), value_to_json(feature.value.as_ref())));
    Json::Object(fields.collect::<Map<_, _>>())
}

fn value_to_json(value: Option<&Value>) -> Json {
    let Some(kind) = value.and_then(|value| value.kind.clone()) else { return json!("") };
    let is_collection = matches!(kind, value::Kind::List(_) | value::Kind::Floats(_));
    match value_from_wire(kind) {
        Ok(value) if is_collection => json!(value.into_texts()),
        Ok(value) => json!(value.into_texts().concat()),
        Err(error) => json!(error.message),
    }
}

/// A record as lines with name and value.
pub(super) fn to_text(record: &[FeatureValue]) -> String {
    let width = record.iter().map(|feature| feature.name.chars().count()).max().unwrap_or(0);
    let lines = record.iter().map(|feature| format!("{:<width$}  {}\n", feature.name, text(feature.value.as_ref())));
    lines.collect()
}

/// One of several records: a line with `GROUP/RECORD`, and the indented values.
pub(super) fn to_titled_text(group: &str, identifier: &str, record: &[FeatureValue]) -> String {
    let values: String = to_text(record).lines().map(|line| format!("  {line}\n")).collect();
    format!("{group}/{identifier}\n{values}")
}

/// The error of one record of a batch.
pub(super) fn error_of(error: &BatchError) -> Error {
    let message = format!("{}/{}: {}", error.feature_group, error.record_identifier, error.message);
    Error::new(kind_of_code(&error.code), message)
}

/// A feature value of text.
#[cfg(test)]
fn feature(name: &str, text: &str) -> FeatureValue {
    let value = Value { kind: Some(value::Kind::Text(text.to_owned())) };
    FeatureValue { name: name.to_owned(), value: Some(value) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_printed_as_they_were_put() {
        let record = [feature("id", "007"), feature("rate", "15.20")];
        assert_eq!(to_json(&record), json!({"id": "007", "rate": "15.20"}));
        assert_eq!(to_text(&record), "id    007\nrate  15.20\n");
    }
}
