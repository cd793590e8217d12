//! GetRecord: a missing, deleted or expired record is a response without `Record`, not an error.

use bytes::Bytes;
use granary_router::{Consistency, GetCommand, OnlineRecord};

use super::constraints::Violations;
use super::error::{AwsError, ErrorModel};
use super::query::Query;
use super::shapes::{check_expiration, json_len, write_expiry, write_record};
use super::{Call, SageMakerApi, names};

const ERRORS: ErrorModel = ErrorModel::Runtime;

impl SageMakerApi<'_> {
    pub(super) async fn get_record(&self, segment: &str, call: &Call) -> Result<Bytes, AwsError> {
        let (command, with_expiry) = command(segment, call)?;
        let found = self.router.get(command).await.map_err(|error| AwsError::from_error(ERRORS, error))?;
        Ok(found.map_or(Bytes::from_static(b"{}"), |record| body(&record, with_expiry)))
    }
}

fn body(record: &OnlineRecord, with_expiry: bool) -> Bytes {
    let mut out = Vec::with_capacity(json_len(record));
    out.extend_from_slice(br#"{"Record":"#);
    write_record(&mut out, record);
    if with_expiry {
        write_expiry(&mut out, record);
    }
    out.push(b'}');
    out.into()
}

/// Returns the command, and whether the response has `ExpiresAt`.
fn command(segment: &str, call: &Call) -> Result<(GetCommand, bool), AwsError> {
    let group = names::name_in_segment(ERRORS, segment)?;
    let query = Query::parse(ERRORS, call.uri.query())?;
    let mut violations = Violations::default();
    let identifier = query.first("RecordIdentifierValueAsString");
    if let Some(text) = violations.required("recordIdentifierValueAsString", &identifier) {
        violations.length("recordIdentifierValueAsString", text, 1, 358_400);
    }
    // The member is called FeatureNames, and its key in the query FeatureName.
    let features = query.all("FeatureName");
    for (index, name) in features.iter().enumerate() {
        violations.name(format_args!("featureNames.{}.member", index + 1), name);
    }
    let with_expiry = check_expiration(query.first("ExpirationTimeResponse").as_deref(), &mut violations);
    violations.finish(ERRORS)?;
    let identifier = identifier.unwrap_or_default();
    let command = GetCommand { group, identifier, features, consistency: Consistency::Linearizable, timeout: None };
    Ok((command, with_expiry))
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, Method};

    use super::*;

    fn parse(uri: &str) -> Result<(GetCommand, bool), AwsError> {
        let uri = uri.parse().expect("a URI");
        command("orders", &Call { method: Method::GET, uri, headers: HeaderMap::new(), body: Bytes::new() })
    }

    #[test]
    fn a_get_is_parsed() {
        let uri =
            "/x?RecordIdentifierValueAsString=a%2Fb%20c&FeatureName=x&FeatureName=y&ExpirationTimeResponse=Enabled";
        let (get, with_expiry) = parse(uri).expect("valid");
        assert_eq!((get.identifier.as_str(), get.features.as_slice()), ("a/b c", &["x".into(), "y".into()][..]));
        assert!(with_expiry);
        let (all, with_expiry) = parse("/x?RecordIdentifierValueAsString=1").expect("valid");
        assert!(all.features.is_empty() && !with_expiry);
    }

    #[test]
    fn invalid_requests_are_validation_errors() {
        for uri in [
            "/x",
            "/x?RecordIdentifierValueAsString=",
            "/x?RecordIdentifierValueAsString=1&FeatureName=-",
            "/x?RecordIdentifierValueAsString=1&ExpirationTimeResponse=Yes",
        ] {
            assert_eq!(parse(uri).expect_err(uri).code, "ValidationError");
        }
    }
}
