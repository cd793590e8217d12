//! Distinguishes requests for records from other HTTP requests, by the route tables of the APIs.

use http::header::CONTENT_TYPE;
use http::{HeaderMap, Request};

use crate::{feast, sagemaker};

/// Whether a request reads or writes records, as nearly all requests do.
pub(crate) fn is_record_request<B>(request: &Request<B>) -> bool {
    sagemaker::is_record_operation(request.method(), request.uri().path())
        || feast::Operation::of(request).is_some_and(feast::Operation::is_on_records)
}

/// Whether a request is a gRPC call.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

#[cfg(test)]
mod tests {
    use http::header::AUTHORIZATION;

    use super::*;

    fn is_for_records(method: &str, path: &str, authorization: &str) -> bool {
        let request = Request::builder().method(method).uri(path).header(AUTHORIZATION, authorization);
        is_record_request(&request.body(()).expect("a request"))
    }

    #[test]
    fn only_operations_on_records_are_record_requests() {
        for (method, path) in [
            ("PUT", "/FeatureGroup/orders"),
            ("GET", "/FeatureGroup/orders?RecordIdentifierValueAsString=1"),
            ("POST", "/FeatureGroup/orders/Record"),
            ("POST", "/BatchGetRecord"),
            ("POST", "/BatchWriteRecord"),
            ("POST", "/get-online-features"),
            ("POST", "/push"),
        ] {
            assert!(is_for_records(method, path, ""), "{method} {path}");
        }
        for (method, path) in [("POST", "/"), ("GET", "/health"), ("GET", "/metrics"), ("GET", "/bucket/key")] {
            assert!(!is_for_records(method, path, ""), "{method} {path}");
        }
        // This one is for a bucket called `push`.
        assert!(!is_for_records("POST", "/push", "AWS4-HMAC-SHA256 Credential=a"));
    }
}
