//! Finds the operation of a call. Older SDKs use JSON 1.1, with the operation in `X-Amz-Target`. Newer ones, such as
//! botocore 1.44.22, use REST-JSON: method and path name the operation, and its members are in the path, the query and
//! the body.

use granary_api::aws::Call;
use http::Method;
use serde_json::{Map, Value};

use crate::json::{AwsError, operation_name, parse_body};
use crate::url_encoding::{parse_form, percent_decoded};

/// Methods, paths and operations. A part of a path in braces is a member.
const ROUTES: [(Method, &str, &str); 14] = [
    (Method::POST, "query-executions", "StartQueryExecution"),
    (Method::GET, "query-executions", "ListQueryExecutions"),
    (Method::GET, "query-executions/{QueryExecutionId}", "GetQueryExecution"),
    (Method::GET, "query-executions/{QueryExecutionId}/results", "GetQueryResults"),
    (Method::POST, "query-executions/{QueryExecutionId}/stop", "StopQueryExecution"),
    (Method::POST, "batch-get-query-executions", "BatchGetQueryExecution"),
    (Method::GET, "workgroups", "ListWorkGroups"),
    (Method::GET, "workgroups/{WorkGroup}", "GetWorkGroup"),
    (Method::GET, "data-catalogs", "ListDataCatalogs"),
    (Method::GET, "data-catalogs/{Name}", "GetDataCatalog"),
    (Method::GET, "data-catalogs/{CatalogName}/databases", "ListDatabases"),
    (Method::GET, "data-catalogs/{CatalogName}/databases/{DatabaseName}", "GetDatabase"),
    (Method::GET, "data-catalogs/{CatalogName}/databases/{DatabaseName}/tables", "ListTableMetadata"),
    (Method::GET, "data-catalogs/{CatalogName}/databases/{DatabaseName}/tables/{TableName}", "GetTableMetadata"),
];

/// Parses the operation and its members.
///
/// # Errors
/// When the body is not an object, or the operation is not supported.
pub(super) fn read(call: &Call) -> Result<(String, Map<String, Value>), AwsError> {
    if call.target().is_some() {
        return Ok((operation_name(call).to_owned(), parse_body(call)?));
    }
    let path = call.uri.path().trim_matches('/');
    let route = |(method, template, name): &(Method, &str, &str)| {
        (*method == call.method)
            .then(|| captured(template, path))
            .flatten()
            .map(|members| ((*name).to_owned(), members))
    };
    let unknown = || AwsError::unknown_operation(&format!("{} /{path} of Athena", call.method));
    let (name, captured) = ROUTES.iter().find_map(route).ok_or_else(unknown)?;
    let mut members: Map<String, Value> = parse_body(call)?;
    for (member, value) in parse_form(call.uri.query().unwrap_or_default()) {
        let number = (member == "MaxResults").then(|| value.parse::<u64>().ok()).flatten();
        members.insert(member, number.map_or(Value::String(value), Value::from));
    }
    members.extend(captured);
    Ok((name, members))
}

/// The members in a path that matches the template; `None` if it does not match.
fn captured(template: &str, path: &str) -> Option<Map<String, Value>> {
    let mut members = Map::new();
    let mut parts = path.split('/');
    for expected in template.split('/') {
        let part = parts.next()?;
        match expected.strip_prefix('{').and_then(|name| name.strip_suffix('}')) {
            Some(name) => {
                members.insert(name.to_owned(), percent_decoded(part)?.into());
            }
            None if expected == part => {}
            None => return None,
        }
    }
    parts.next().is_none().then_some(members)
}

#[cfg(test)]
mod tests {
    use axum::body::Bytes;
    use http::HeaderMap;
    use serde_json::json;

    use super::*;

    fn of(method: Method, uri: &str, body: &'static str) -> Result<(String, Value), AwsError> {
        let uri = uri.parse().expect("a URI");
        let call = Call { method, uri, headers: HeaderMap::new(), body: Bytes::from_static(body.as_bytes()) };
        read(&call).map(|(name, members)| (name, Value::Object(members)))
    }

    #[test]
    fn operations_and_members_are_parsed_from_paths() {
        for (method, uri, body, name, members) in [
            (
                Method::POST,
                "/query-executions",
                r#"{"QueryString":"x"}"#,
                "StartQueryExecution",
                json!({"QueryString": "x"}),
            ),
            (
                Method::GET,
                "/query-executions/a/results?MaxResults=5&NextToken=b%2Fc",
                "",
                "GetQueryResults",
                json!({"QueryExecutionId": "a", "MaxResults": 5, "NextToken": "b/c"}),
            ),
            (
                Method::GET,
                "/data-catalogs/AwsDataCatalog/databases/d%20b/tables/t",
                "",
                "GetTableMetadata",
                json!({"CatalogName": "AwsDataCatalog", "DatabaseName": "d b", "TableName": "t"}),
            ),
        ] {
            assert_eq!(of(method, uri, body), Ok((name.to_owned(), members)), "{uri}");
        }
        assert!(of(Method::DELETE, "/query-executions/a", "").is_err());
        assert!(of(Method::GET, "/query-executions/a/b", "").is_err());
        assert!(of(Method::POST, "/query-executions", "[").is_err());
    }
}
