//! BatchGetRecord: returns the records that were found, permanent errors, and unprocessed identifiers to retry. An
//! identifier in none of the three lists has no record.

use bytes::Bytes;
use granary_router::{BatchGetCommand, BatchGetResponse, BatchKeys, Consistency};
use serde::{Deserialize, Serialize};

use super::constraints::Violations;
use super::error::{AwsError, ErrorModel};
use super::shapes::{check_expiration, json_len, write_expiry, write_record};
use super::{Call, SageMakerApi, names};
use crate::json::{json, list};

const ERRORS: ErrorModel = ErrorModel::Runtime;
/// The most records in one call, over all its groups.
const RECORDS_MAX: usize = 100;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Request {
    identifiers: Option<Vec<Identifier>>,
    expiration_time_response: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Identifier {
    feature_group_name: Option<String>,
    record_identifiers_value_as_string: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    feature_names: Option<Vec<String>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct BatchError<'a> {
    feature_group_name: &'a str,
    record_identifier_value_as_string: &'a str,
    error_code: &'static str,
    error_message: String,
}

impl SageMakerApi<'_> {
    pub(super) async fn batch_get_record(&self, call: &Call) -> Result<Bytes, AwsError> {
        let request: Request = call.parse_body()?;
        let (command, with_expiry) = request.check()?;
        let response = self.router.batch_get(command).await.map_err(|error| AwsError::from_error(ERRORS, error))?;
        let identifiers = request.identifiers.unwrap_or_default();
        Ok(body(&identifiers, &response, with_expiry)?.into())
    }
}

impl Request {
    /// Returns the command, and whether the response has `ExpiresAt`.
    fn check(&self) -> Result<(BatchGetCommand, bool), AwsError> {
        let mut violations = Violations::default();
        let mut keys = Vec::new();
        if let Some(identifiers) = violations.required("identifiers", &self.identifiers) {
            violations.count("identifiers", identifiers.len(), 1, 100);
            for (index, identifier) in identifiers.iter().enumerate() {
                keys.push(identifier.check(&format!("identifiers.{}.member", index + 1), &mut violations));
            }
        }
        let with_expiry = check_expiration(self.expiration_time_response.as_deref(), &mut violations);
        violations.finish(ERRORS)?;
        let count = keys.iter().map(|entry| entry.identifiers.len()).sum::<usize>();
        if count > RECORDS_MAX {
            let message = format!("a BatchGetRecord call takes at most {RECORDS_MAX} record identifiers, got {count}");
            return Err(AwsError::invalid(ERRORS, message));
        }
        for entry in &mut keys {
            entry.group = names::checked_name(ERRORS, "featureGroupName", &entry.group)?;
        }
        Ok((BatchGetCommand { keys, consistency: Consistency::Linearizable, timeout: None }, with_expiry))
    }
}

impl Identifier {
    fn check(&self, field: &str, violations: &mut Violations) -> BatchKeys {
        violations.required(format_args!("{field}.featureGroupName"), &self.feature_group_name);
        let values = format!("{field}.recordIdentifiersValueAsString");
        if let Some(given) = violations.required(&values, &self.record_identifiers_value_as_string) {
            violations.count(&values, given.len(), 1, 100);
        }
        if let Some(names) = &self.feature_names {
            let field = format!("{field}.featureNames");
            violations.count(&field, names.len(), 1, usize::MAX);
            for (index, name) in names.iter().enumerate() {
                violations.name(format_args!("{field}.{}.member", index + 1), name);
            }
        }
        BatchKeys {
            group: self.feature_group_name.clone().unwrap_or_default(),
            identifiers: self.record_identifiers_value_as_string.clone().unwrap_or_default(),
            features: self.feature_names.clone().unwrap_or_default(),
        }
    }

    /// The group and the record identifier as they were sent.
    fn sent(&self, identifier: usize) -> (&str, &str) {
        let identifiers = self.record_identifiers_value_as_string.as_deref().unwrap_or_default();
        (self.feature_group_name.as_deref().unwrap_or_default(), identifiers.get(identifier).map_or("", String::as_str))
    }
}

/// Writes the response. Identifiers with temporary errors are unprocessed, so that SDKs retry them. If all identifiers
/// failed temporarily, the whole call fails: a response with only unprocessed identifiers would look like success to
/// callers that ignore them.
fn body(sent: &[Identifier], response: &BatchGetResponse, with_expiry: bool) -> Result<Vec<u8>, AwsError> {
    let count = |entry: &Identifier| entry.record_identifiers_value_as_string.as_ref().map_or(0, Vec::len);
    let requested = sent.iter().map(count).sum::<usize>();
    let (to_retry, failed): (Vec<_>, Vec<_>) =
        response.failures.iter().partition(|failure| failure.error.kind.is_temporary());
    if to_retry.len() == requested
        && let Some(first) = to_retry.first()
    {
        return Err(AwsError::from_error(ERRORS, first.error.clone()));
    }
    let errors = failed.into_iter().map(|failure| {
        let (feature_group_name, record_identifier_value_as_string) = sent[failure.entry].sent(failure.identifier);
        let AwsError { code, message, .. } = AwsError::from_error(ERRORS, failure.error.clone());
        BatchError { feature_group_name, record_identifier_value_as_string, error_code: code, error_message: message }
    });
    let mut unprocessed: Vec<(usize, Identifier)> = Vec::new();
    for failure in to_retry {
        let (name, text) = sent[failure.entry].sent(failure.identifier);
        if unprocessed.last().is_none_or(|(entry, _)| *entry != failure.entry) {
            let feature_names = sent[failure.entry].feature_names.clone();
            let identifier =
                Identifier { feature_group_name: Some(name.to_owned()), feature_names, ..Identifier::default() };
            unprocessed.push((failure.entry, identifier));
        }
        if let Some((_, last)) = unprocessed.last_mut() {
            last.record_identifiers_value_as_string.get_or_insert_default().push(text.to_owned());
        }
    }
    let mut out = Vec::with_capacity(response.records.iter().map(|found| json_len(&found.record)).sum());
    out.extend_from_slice(br#"{"Records":"#);
    list(&mut out, &response.records, |out, found| {
        let (name, text) = sent[found.entry].sent(found.identifier);
        out.extend_from_slice(br#"{"FeatureGroupName":"#);
        json(out, name);
        out.extend_from_slice(br#","RecordIdentifierValueAsString":"#);
        json(out, text);
        out.extend_from_slice(br#","Record":"#);
        write_record(out, &found.record);
        if with_expiry {
            write_expiry(out, &found.record);
        }
        out.push(b'}');
    });
    out.extend_from_slice(br#","Errors":"#);
    json(&mut out, &errors.collect::<Vec<_>>());
    out.extend_from_slice(br#","UnprocessedIdentifiers":"#);
    json(&mut out, &unprocessed.into_iter().map(|(_, identifier)| identifier).collect::<Vec<_>>());
    out.push(b'}');
    Ok(out)
}

#[cfg(test)]
mod tests {
    use granary_router::BatchFailure;
    use granary_types::Error;
    use granary_types::ErrorKind;
    use serde_json::{Value, json};

    use super::*;

    fn request(body: Value) -> Request {
        serde_json::from_value(body).expect("the shape")
    }

    fn identifiers(count: usize) -> Value {
        (0..count).map(|index| index.to_string()).collect::<Vec<_>>().into()
    }

    #[test]
    fn a_batch_is_parsed() {
        let arn = "arn:aws:sagemaker:us-east-1:123456789012:feature-group/a";
        let request = request(json!({
            "Identifiers": [
                {"FeatureGroupName": arn, "RecordIdentifiersValueAsString": ["1", "2"], "FeatureNames": ["x"]},
                {"FeatureGroupName": "b", "RecordIdentifiersValueAsString": ["1"]},
            ],
            "ExpirationTimeResponse": "Enabled",
        }));
        let (command, with_expiry) = request.check().expect("valid");
        assert!(with_expiry);
        assert_eq!((command.keys[0].group.as_str(), command.keys[1].group.as_str()), ("a", "b"));
        assert_eq!((command.keys[0].identifiers.len(), command.keys[0].features.len()), (2, 1));
    }

    #[test]
    fn invalid_batches_are_validation_errors() {
        let entry = |count| json!({"FeatureGroupName": "a", "RecordIdentifiersValueAsString": identifiers(count)});
        let cases = [
            json!({}),
            json!({"Identifiers": []}),
            json!({"Identifiers": [entry(0)]}),
            json!({"Identifiers": [entry(101)]}),
            json!({"Identifiers": [entry(60), entry(41)]}),
            json!({"Identifiers": [{"FeatureGroupName": "-", "RecordIdentifiersValueAsString": ["1"]}]}),
            json!({"Identifiers": [entry(1)], "ExpirationTimeResponse": "No"}),
        ];
        for case in cases {
            assert_eq!(request(case.clone()).check().expect_err(&case.to_string()).code, "ValidationError");
        }
        assert!(request(json!({"Identifiers": [entry(60), entry(40)]})).check().is_ok());
    }

    #[test]
    fn temporary_errors_are_unprocessed_and_others_are_errors() {
        let sent = request(json!({"Identifiers": [
            {"FeatureGroupName": "a", "RecordIdentifiersValueAsString": ["1", "2", "3"], "FeatureNames": ["x"]},
        ]}));
        let sent = sent.identifiers.expect("given");
        let failure = |identifier, kind| BatchFailure { entry: 0, identifier, error: Error::new(kind, "why") };
        let failures = vec![failure(0, ErrorKind::NotFound), failure(2, ErrorKind::Unavailable)];
        let response = BatchGetResponse { records: Vec::new(), failures };
        let body: Value =
            serde_json::from_slice(&body(&sent, &response, false).expect("partly answered")).expect("JSON");
        let expected = json!({
            "Records": [],
            "Errors": [{
                "FeatureGroupName": "a",
                "RecordIdentifierValueAsString": "1",
                "ErrorCode": "ResourceNotFound",
                "ErrorMessage": "why",
            }],
            "UnprocessedIdentifiers":
                [{"FeatureGroupName": "a", "RecordIdentifiersValueAsString": ["3"], "FeatureNames": ["x"]}],
        });
        assert_eq!(body, expected);
        let failures = (0..3).map(|index| failure(index, ErrorKind::Unavailable)).collect();
        let error =
            super::body(&sent, &BatchGetResponse { records: Vec::new(), failures }, false).expect_err("nothing read");
        assert_eq!(error.code, "ServiceUnavailable");
    }
}
