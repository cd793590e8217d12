//! Starts a compactor and a query service while their object store is away.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Bytes;
use axum::http::header::{ETAG, IF_NONE_MATCH};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use granary_chaos::{TIMEOUT, eventually};
use parking_lot::Mutex;
use tokio::net::TcpListener;

use crate::processes::{Process, free_address, get, wait_until_ready};

/// Serves as much of S3 as the start of a process needs: conditional puts, gets, heads and listings in the bucket `lake`.
async fn serve_s3(address: &str) {
    let objects: Arc<Mutex<BTreeMap<String, Bytes>>> = Arc::default();
    let handle = move |request: Parts, body: Bytes| {
        let objects = Arc::clone(&objects);
        async move { respond(&mut objects.lock(), &request, body) }
    };
    let listener = TcpListener::bind(address).await.expect("the address is free");
    tokio::spawn(async move { axum::serve(listener, axum::Router::new().fallback(handle)).await });
}

fn respond(objects: &mut BTreeMap<String, Bytes>, request: &Parts, body: Bytes) -> Response {
    let prefix = request.uri.query().and_then(|query| query.split('&').find_map(|pair| pair.strip_prefix("prefix=")));
    if let Some(prefix) = prefix.map(|prefix| prefix.replace("%2F", "/")) {
        let rest = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
        let keys = objects.keys().filter(|key| key.starts_with(&prefix));
        let entries: Vec<_> = keys.map(|key| format!("<Contents><Key>{key}</Key>{rest}</Contents>")).collect();
        return format!("<ListBucketResult>{}</ListBucketResult>", entries.concat()).into_response();
    }
    let (key, tag) = (request.uri.path().trim_start_matches("/lake/"), [(ETAG, "\"1\"")]);
    match (&request.method, objects.get(key)) {
        (&Method::GET | &Method::HEAD, Some(object)) => (tag, object.clone()).into_response(),
        (&Method::PUT, Some(_)) if request.headers.contains_key(IF_NONE_MATCH) => {
            StatusCode::PRECONDITION_FAILED.into_response()
        }
        (&Method::PUT, _) => {
            objects.insert(key.to_owned(), body);
            tag.into_response()
        }
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}

#[tokio::test]
async fn services_that_start_while_the_object_store_is_away_must_wait_for_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (node, node_metrics) = (free_address(), free_address());
    let _node = Process::start_single_node(dir.path(), &node, &node_metrics);
    let (store, query) = (free_address(), free_address());
    let endpoint = format!("object_store.s3_endpoint=http://{store}");
    let start = |role: &[&str], metrics: &str| {
        let common = ["--seeds", &node, "--metrics", metrics, "--object-store", "s3://lake/granary"];
        let settings = ["--set", &endpoint, "--set", "object_store.s3_allow_http=true"];
        Process::start(&[role, &common, &settings].concat())
    };
    let metrics = [free_address(), free_address()];
    let mut services = [start(&["compactor"], &metrics[0]), start(&["query", "--listen", &query], &metrics[1])];
    for address in &metrics {
        let is_waiting = async || {
            let response = get(address, "/readyz").await;
            response.is_some_and(|(status, reason)| status == 503 && reason.contains("waiting for the object store"))
        };
        eventually(TIMEOUT, "the service waits for the object store", is_waiting).await.expect("it waits");
        assert_eq!(get(address, "/livez").await.expect("/livez answers").0, 200);
    }

    serve_s3(&store).await;
    for address in &metrics {
        wait_until_ready(address).await;
    }
    for service in &mut services {
        assert_eq!(service.exit_status(), None, "the service runs since its start");
    }
}
