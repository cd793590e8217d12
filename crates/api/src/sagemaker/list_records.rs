//! ListRecords: lists the identifiers of a feature group's records in pages.

use bytes::Bytes;
use granary_router::{ListCommand, ListCursor, ListResponse};
use serde::{Deserialize, Serialize};

use super::constraints::Violations;
use super::error::{AwsError, ErrorModel};
use super::{Call, SageMakerApi, names, to_body};

const ERRORS: ErrorModel = ErrorModel::Runtime;
const RESULTS_MAX: u32 = 100;
const TOKEN_LEN_MAX: usize = 8_192;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Request {
    max_results: Option<i64>,
    next_token: Option<String>,
    include_soft_deleted_records: Option<bool>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Response {
    record_identifiers: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_token: Option<String>,
}

impl SageMakerApi<'_> {
    pub(super) async fn list_records(&self, segment: &str, call: &Call) -> Result<Bytes, AwsError> {
        let command = command(segment, call)?;
        let listed = self.router.list_records(command).await.map_err(|error| AwsError::from_error(ERRORS, error))?;
        to_body(&response(listed))
    }
}

fn response(listed: ListResponse) -> Response {
    Response {
        record_identifiers: listed.records.into_iter().map(|record| record.identifier).collect(),
        next_token: listed.next.map(|cursor| to_hex(&cursor.to_token())),
    }
}

fn command(segment: &str, call: &Call) -> Result<ListCommand, AwsError> {
    let group = names::name_in_segment(ERRORS, segment)?;
    let request: Request = call.parse_body()?;
    let mut violations = Violations::default();
    if let Some(results) = request.max_results {
        violations.range("maxResults", results, 1, i64::from(RESULTS_MAX));
    }
    if let Some(token) = &request.next_token {
        violations.length("nextToken", token, 1, TOKEN_LEN_MAX);
    }
    violations.finish(ERRORS)?;
    let after = request.next_token.map(|token| {
        let bytes =
            from_hex(&token).ok_or_else(|| AwsError::invalid(ERRORS, "a NextToken is given as it was returned"));
        ListCursor::from_token(&bytes?).map_err(|error| AwsError::from_error(ERRORS, error))
    });
    let limit = request.max_results.and_then(|results| u32::try_from(results).ok()).unwrap_or(RESULTS_MAX);
    Ok(ListCommand {
        group,
        after: after.transpose()?,
        limit: limit as usize,
        soft_deleted: request.include_soft_deleted_records.unwrap_or(false),
        features: None,
        timeout: None,
    })
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let pairs = text.as_bytes().chunks(2).map(|pair| match pair {
        [high, low] => Some(digit(*high)? << 4 | digit(*low)?),
        _ => None,
    });
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use granary_types::{FeatureGroupId, Slot};
    use http::{HeaderMap, Method, Uri};
    use serde_json::{Value, json};

    use super::*;

    fn parse(body: &Value) -> Result<ListCommand, AwsError> {
        let body = Bytes::from(body.to_string());
        let call = Call { method: Method::POST, uri: Uri::from_static("/"), headers: HeaderMap::new(), body };
        command("orders", &call)
    }

    #[test]
    fn a_listing_continues_at_its_token() {
        let first = parse(&json!({})).expect("valid");
        assert_eq!((first.limit, first.after, first.soft_deleted), (100, None, false));
        let record = Bytes::from("x".repeat(granary_types::identifier::RECORD_IDENTIFIER_LEN_MAX));
        let cursor = ListCursor { group: FeatureGroupId(7), slot: Slot(4_095), record };
        let token = response(ListResponse { records: vec![], next: Some(cursor.clone()) }).next_token.expect("more");
        assert!(token.len() <= TOKEN_LEN_MAX);
        let next = json!({"NextToken": token, "MaxResults": 5, "IncludeSoftDeletedRecords": true});
        let next = parse(&next).expect("valid");
        assert_eq!((next.limit, next.after, next.soft_deleted), (5, Some(cursor), true));
    }

    #[test]
    fn invalid_requests_are_validation_errors() {
        for case in [
            json!({"MaxResults": 0}),
            json!({"MaxResults": 101}),
            json!({"NextToken": ""}),
            json!({"NextToken": "x".repeat(8_193)}),
            json!({"NextToken": "no token"}),
            json!({"NextToken": "é"}),
            json!({"NextToken": "012"}),
            json!({"NextToken": "0123"}),
        ] {
            let error = parse(&case).expect_err(&case.to_string());
            assert_eq!((error.status.as_u16(), error.code), (400, "ValidationError"), "{case}");
        }
    }
}
