//! `granary get-features`.

use anyhow::Context as _;
use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Schema};
use arrow::util::pretty::pretty_format_batches;
use clap::Args;
use granary_proto::convert::kind_of_code;
use granary_proto::v1::feature_column::Values;
use granary_proto::v1::lists::Elements;
use granary_proto::v1::{EntityKeys, FeatureColumn, FeatureColumns, FeaturesFormat, GetFeaturesRequest, Lists, Texts};
use granary_types::composite_key::join_lists;
use granary_types::{Error, EventTime};
use serde_json::{Value as Json, json};

use super::assignment::{AssignedValue, Assignment, KeysArg};
use super::consistency::ConsistencyArg;
use super::selection::{SELECTION, SelectionArg, SelectionOptions, ServiceArg};
use super::{Context, hex, rows};
use crate::client::{StoreClient, arrow_batches};
use crate::output::preview::Preview;

#[derive(Debug, Args)]
#[command(after_help = "\
Keys with the same name form one list, in their order. Several can be written as JSON after `:=`. A
key that is empty or null has no record.

Examples:
  granary get-features --service fraud user_id=u1 user_id=u2 merchant_id=m7
  granary get-features --service fraud@3 'user_id:=[\"u1\",\"u2\"]' merchant_id=m7
  granary get-features --with buyer=users:trips --with seller=users:country buyer=u1 seller=u2")]
pub(crate) struct GetFeaturesArgs {
    /// Record identifiers, each with the name of its list
    #[arg(required = true, value_name = "KEYS=RECORD")]
    pub(crate) keys: Vec<KeysArg>,
    /// Read the features of this feature service [default: its current version]
    #[arg(long, conflicts_with_all = ["look_back", "default"], value_name = "NAME[@VERSION]")]
    pub(crate) service: Option<ServiceArg>,
    /// Read these features (default: all but the identifier) of a feature group for the list KEYS (default: the name of
    /// the record identifier feature); can be repeated
    #[arg(
        long,
        required_unless_present = "service",
        conflicts_with = "service",
        value_name = SELECTION
    )]
    pub(crate) with: Vec<SelectionArg>,
    #[command(flatten)]
    pub(crate) options: SelectionOptions,
    /// A request input of the feature service: once for all entities, or once for each entity; a collection as JSON
    /// after `:=`
    #[arg(long, requires = "service", value_name = "NAME=VALUE")]
    pub(crate) input: Vec<Assignment>,
    /// The cut-off of views and the value of request.time, in ISO-8601, for replays [default: now]
    #[arg(long, value_name = "TIME", value_parser = EventTime::parse_iso)]
    pub(crate) at: Option<EventTime>,
    /// Consistency of the read: linearizable, session:TOKEN, bounded:TIME or eventual
    #[arg(long, default_value = "linearizable")]
    pub(crate) consistency: ConsistencyArg,
}

pub(super) async fn run(context: &Context, args: GetFeaturesArgs) -> anyhow::Result<()> {
    let keys = group_keys(args.keys.into_iter().map(|KeysArg(keys)| keys).collect());
    let request = GetFeaturesRequest {
        keys: keys.clone(),
        selections: args.options.apply(args.with)?,
        consistency: Some(args.consistency.to_wire()),
        feature_service: args.service.as_ref().map(|service| service.name.clone()).unwrap_or_default(),
        feature_service_version: args.service.as_ref().map_or(0, |service| service.version),
        format: FeaturesFormat::Arrow.into(),
        request_inputs: input_columns(args.input),
        at_us: args.at.map(EventTime::micros),
    };
    let response = context.client.call(StoreClient::get_features, request).await?;
    let mut results = Vec::with_capacity(response.selections.len());
    for selection in &response.selections {
        // Computed features have no keys of their own.
        let named = if selection.keys.is_empty() { &response.selections[0] } else { selection };
        let records = &records_of(&keys, &named.keys).context("the response has keys that were not requested")?;
        let batches = arrow_batches(&selection.arrow)?;
        let [batch] = batches.as_slice() else {
            anyhow::bail!("the response has {} batches, expected 1", batches.len())
        };
        results.push((selection, with_records(records, &rows::for_text(batch)?)?));
    }
    if context.output.is_json() {
        let selections = results.iter().map(|(selection, batch)| to_json(selection, batch));
        let version = response.feature_service_version;
        let json = json!({
            "feature_service": args.service.map(|service| json!({ "name": service.name, "version": version })),
            "selections": selections.collect::<anyhow::Result<Vec<_>>>()?,
            "session": hex::encode(&response.session),
        });
        context.output.line(&json.to_string())?;
    } else {
        for (selection, batch) in &results {
            let table = match context.output.screen() {
                Some(screen) => {
                    let mut preview = Preview::new(screen, None);
                    preview.add(batch)?;
                    preview.hide_system_columns(STATUS);
                    preview.render("redirect the output to get everything")
                }
                None => pretty_format_batches(std::slice::from_ref(batch)).context("format rows")?.to_string(),
            };
            context.output.line(&format!("{}\n{table}", selection.feature_group))?;
        }
    }
    let failures = || response.selections.iter().flat_map(|selection| &selection.failures);
    match failures().next() {
        None => Ok(()),
        Some(first) => {
            let message = format!("{} entities could not be read: {}", failures().count(), first.message);
            Err(Error::new(kind_of_code(&first.code), message).into())
        }
    }
}

/// Groups record identifiers by the name of their list, in the order in which the names first occur.
fn group_keys(keys: Vec<Assignment>) -> Vec<EntityKeys> {
    let mut lists: Vec<EntityKeys> = Vec::new();
    for Assignment { name, value } in keys {
        let records = match value {
            AssignedValue::Text(record) => vec![record],
            AssignedValue::List(records) => records,
        };
        match lists.iter_mut().find(|list| list.name == name) {
            Some(list) => list.record_identifiers.extend(records),
            None => lists.push(EntityKeys { name, record_identifiers: records }),
        }
    }
    lists
}

/// One column of texts for each name. The server converts the texts to the input's type.
fn input_columns(mut inputs: Vec<Assignment>) -> Vec<FeatureColumn> {
    inputs.sort_by(|one, other| one.name.cmp(&other.name));
    let column = |given: &[Assignment]| {
        let values = given.iter().map(|input| match &input.value {
            AssignedValue::Text(text) => std::slice::from_ref(text),
            AssignedValue::List(texts) => texts,
        });
        let all = values.clone().flatten();
        let texts = Texts {
            data: all.clone().map(String::as_str).collect(),
            lengths: all.map(|text| text.len() as u32).collect(),
        };
        let values = match given.iter().any(|input| matches!(input.value, AssignedValue::List(_))) {
            true => Values::Lists(Lists {
                counts: values.map(|it| it.len() as u32).collect(),
                elements: Some(Elements::Texts(texts)),
            }),
            false => Values::Texts(texts),
        };
        FeatureColumn { name: given[0].name.clone(), values: Some(values), ..FeatureColumn::default() }
    };
    inputs.chunk_by(|one, other| one.name == other.name).map(column).collect()
}

/// The record identifiers in the list with this name, or those of a composite key such as `user+merchant`.
fn records_of(keys: &[EntityKeys], name: &str) -> Option<Vec<String>> {
    let list = |name: &str| {
        let similar = || keys.iter().find(|list| list.name.eq_ignore_ascii_case(name));
        Some(keys.iter().find(|list| list.name == name).or_else(similar)?.record_identifiers.as_slice())
    };
    list(name).map(<[_]>::to_vec).or_else(|| Some(join_lists(&name.split('+').map(list).collect::<Option<Vec<_>>>()?)))
}

const RECORD: &str = "record identifier";
const STATUS: &str = "granary_status";

/// Adds the requested record identifiers as the first column.
fn with_records(records: &[String], batch: &RecordBatch) -> anyhow::Result<RecordBatch> {
    let schema = batch.schema();
    let fields = schema.fields().iter().cloned();
    let first = Field::new(RECORD, DataType::Utf8, false);
    let schema = Schema::new(std::iter::once(first.into()).chain(fields).collect::<Vec<_>>());
    let first: ArrayRef = std::sync::Arc::new(StringArray::from_iter_values(records));
    let columns = std::iter::once(first).chain(batch.columns().iter().cloned()).collect();
    RecordBatch::try_new(schema.into(), columns).context("the response has a different number of rows than requested")
}

fn to_json(selection: &FeatureColumns, batch: &RecordBatch) -> anyhow::Result<Json> {
    let builder = arrow::json::WriterBuilder::new().with_explicit_nulls(true);
    let mut writer = builder.build::<_, arrow::json::writer::JsonArray>(Vec::new());
    writer.write(batch).and_then(|()| writer.finish()).context("write rows as JSON")?;
    let mut rows: Vec<serde_json::Map<String, Json>> = serde_json::from_slice(&writer.into_inner())?;
    let entity = |row: &mut serde_json::Map<String, Json>| {
        let [record, status, event_time] =
            [RECORD, STATUS, "granary_event_time"].map(|name| row.shift_remove(name).unwrap_or_default());
        json!({ "record_identifier": record, "status": status, "event_time": event_time, "features": row })
    };
    let entities: Vec<_> = rows.iter_mut().map(entity).collect();
    Ok(json!({ "feature_group": selection.feature_group, "keys": selection.keys, "entities": entities }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_the_same_name_are_one_list() {
        let arguments = ["user=u1", "item=a=b", "user:=[\"u2\", 3]"].map(|text| text.parse().expect(text));
        let list = |name: &str, records: &[&str]| EntityKeys {
            name: name.to_owned(),
            record_identifiers: records.iter().map(|record| (*record).to_owned()).collect(),
        };
        assert_eq!(group_keys(arguments.to_vec()), [list("user", &["u1", "u2", "3"]), list("item", &["a=b"])]);
    }
}
