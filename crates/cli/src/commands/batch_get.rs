//! `granary batch-get`.

use clap::Args;
use granary_proto::v1::{BatchGetRecordRequest, BatchGetRecordResponse, RecordKeys};
use granary_types::{Error, ErrorKind};
use serde_json::json;

use super::consistency::ConsistencyArg;
use super::{Context, record};
use crate::client::StoreClient;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  granary batch-get users 1 2 3 --features avg_trip_duration
  granary batch-get users/1 users/2 drivers/77")]
pub(crate) struct BatchGetArgs {
    /// A feature group and record identifiers, or any number of GROUP/RECORD
    #[arg(required = true, value_name = "GROUP RECORD… | GROUP/RECORD…")]
    pub(crate) keys: Vec<String>,
    /// Only these features, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "FEATURE,…")]
    pub(crate) features: Vec<String>,
    /// Consistency of the read: linearizable, session:TOKEN, bounded:TIME or eventual
    #[arg(long, default_value = "linearizable")]
    pub(crate) consistency: ConsistencyArg,
}

pub(super) async fn run(context: &Context, args: BatchGetArgs) -> anyhow::Result<()> {
    let mut keys = parse_keys(&args.keys, &args.features)?;
    let columns = match &mut keys[..] {
        [only] => record::CsvColumns::choose(context, &only.feature_group, &mut only.feature_names).await?,
        _ if context.output.is_csv() => {
            return Err(Error::invalid("--output csv takes the records of one feature group").into());
        }
        _ => None,
    };
    let request = BatchGetRecordRequest { keys, consistency: Some(args.consistency.to_wire()) };
    let response = context.client.call(StoreClient::batch_get_record, request).await?;
    if let Some(columns) = columns {
        let lines: String = response.records.iter().map(|found| columns.line(&found.record)).collect();
        context.output.line(&(columns.header() + &lines))?;
    } else {
        context.output.write_result(|| text(&response), || json(&response))?;
    }
    if let Some(error) = response.errors.first() {
        return Err(record::error_of(error).into());
    }
    if !response.unprocessed.is_empty() {
        return Err(Error::new(ErrorKind::Overloaded, "some records were not processed, retry them").into());
    }
    Ok(())
}

/// Parses `GROUP RECORD…` or any number of `GROUP/RECORD`.
fn parse_keys(keys: &[String], features: &[String]) -> Result<Vec<RecordKeys>, Error> {
    let group_of = |group: &str, records: Vec<String>| RecordKeys {
        feature_group: group.to_owned(),
        record_identifiers: records,
        feature_names: features.to_vec(),
    };
    // Names of groups contain no slash, so the first argument determines the form.
    if !keys[0].contains('/') {
        if keys.len() == 1 {
            return Err(Error::invalid(format!("no record identifiers of feature group {:?} were given", keys[0])));
        }
        return Ok(vec![group_of(&keys[0], keys[1..].to_vec())]);
    }
    let mut parsed: Vec<RecordKeys> = Vec::new();
    for key in keys {
        let (group, record) =
            key.split_once('/').ok_or_else(|| Error::invalid(format!("{key:?} is not GROUP/RECORD")))?;
        match parsed.iter_mut().find(|keys| keys.feature_group == group) {
            Some(keys) => keys.record_identifiers.push(record.to_owned()),
            None => parsed.push(group_of(group, vec![record.to_owned()])),
        }
    }
    Ok(parsed)
}

fn text(response: &BatchGetRecordResponse) -> String {
    let mut text = String::new();
    for found in &response.records {
        text.push_str(&record::to_titled_text(&found.feature_group, &found.record_identifier, &found.record));
    }
    text.push_str(&format!("{} found\n", response.records.len()));
    text
}

fn json(response: &BatchGetRecordResponse) -> serde_json::Value {
    let records = response.records.iter().map(|found| {
        json!({
            "feature_group": found.feature_group,
            "record_identifier": found.record_identifier,
            "record": record::to_json(&found.record),
            "expires_at": (!found.expires_at.is_empty()).then_some(&found.expires_at),
        })
    });
    let errors = response.errors.iter().map(|error| {
        json!({
            "feature_group": error.feature_group,
            "record_identifier": error.record_identifier,
            "kind": error.code,
            "message": error.message,
        })
    });
    let unprocessed = response
        .unprocessed
        .iter()
        .map(|keys| json!({ "feature_group": keys.feature_group, "record_identifiers": keys.record_identifiers }));
    json!({
        "records": records.collect::<Vec<_>>(),
        "errors": errors.collect::<Vec<_>>(),
        "unprocessed": unprocessed.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(arguments: &[&str]) -> Result<Vec<(String, Vec<String>)>, Error> {
        let arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();
        let keys = parse_keys(&arguments, &[])?;
        Ok(keys.into_iter().map(|keys| (keys.feature_group, keys.record_identifiers)).collect())
    }

    #[test]
    fn both_forms_are_parsed() {
        let users = |records: &[&str]| ("users".to_owned(), records.iter().map(|&id| id.to_owned()).collect());
        assert_eq!(keys(&["users", "1", "a/b"]), Ok(vec![users(&["1", "a/b"])]));
        let both = vec![users(&["1", "2/x"]), ("cars".to_owned(), vec!["7".to_owned()])];
        assert_eq!(keys(&["users/1", "cars/7", "users/2/x"]), Ok(both));
        assert!(keys(&["users"]).is_err());
        assert!(keys(&["users/1", "2"]).is_err());
    }
}
