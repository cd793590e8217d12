//! A client for JSON over HTTP/1.1 with one connection per caller, used for the echo server, Granary and Feast.

use anyhow::{Context, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use crate::closed_loop::{Measurement, measure_calls};
use crate::data;
use crate::options::Load;

/// A connection.
#[derive(Debug)]
pub(crate) struct Http {
    address: String,
    sender: SendRequest<Full<Bytes>>,
}

impl Http {
    /// Connects to `address`, given as host and port.
    pub(crate) async fn connect(address: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await.with_context(|| format!("connect to {address}"))?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Self { address: address.to_owned(), sender })
    }

    /// Returns the body of the response.
    ///
    /// # Errors
    /// When the status is not 200, with the response's text.
    pub(crate) async fn call(&mut self, request: &JsonRequest) -> anyhow::Result<Bytes> {
        let call = Request::builder()
            .method(request.method.clone())
            .uri(&request.path)
            .header(HOST, &self.address)
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(request.body.clone()))?;
        self.sender.ready().await?;
        let response = self.sender.send_request(call).await?;
        let status = response.status();
        let body = response.into_body().collect().await?.to_bytes();
        let text = || String::from_utf8_lossy(&body);
        ensure!(status == StatusCode::OK, "{} {}: {status}: {:.100}", request.method, request.path, text());
        Ok(body)
    }
}

/// A prepared request.
#[derive(Debug, Clone)]
pub(crate) struct JsonRequest {
    method: Method,
    path: String,
    body: Bytes,
}

impl JsonRequest {
    /// SageMaker's `GetRecord`.
    pub(crate) fn get_record(key: u64) -> Self {
        let path = format!("/FeatureGroup/{}?RecordIdentifierValueAsString={}", data::GROUP, data::identifier(key));
        Self { method: Method::GET, path, body: Bytes::new() }
    }

    /// SageMaker's `BatchGetRecord`.
    pub(crate) fn batch_get_record(keys: impl Iterator<Item = u64>) -> Self {
        let identifiers: Vec<_> = keys.map(data::identifier).collect();
        let of_group = serde_json::json!({
            "FeatureGroupName": data::GROUP,
            "RecordIdentifiersValueAsString": identifiers,
        });
        Self::post("/BatchGetRecord", &serde_json::json!({ "Identifiers": [of_group] }))
    }

    /// Feast's `get-online-features` for all features of the entities.
    pub(crate) fn get_online_features(keys: impl Iterator<Item = u64>) -> Self {
        let features: Vec<_> = data::NAMES.iter().map(|name| format!("{}:{name}", data::GROUP)).collect();
        let entities: Vec<_> = keys.map(data::identifier).collect();
        Self::post(
            "/get-online-features",
            &serde_json::json!({
                "features": features,
                "entities": { data::IDENTIFIER: entities },
            }),
        )
    }

    fn post(path: &str, body: &serde_json::Value) -> Self {
        Self { method: Method::POST, path: path.to_owned(), body: body.to_string().into() }
    }
}

/// The kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestCall {
    /// SageMaker's `GetRecord`.
    GetRecord,
    /// SageMaker's `BatchGetRecord`.
    BatchGetRecord,
    /// Feast's `get-online-features`, for one or more entities.
    Feast,
}

impl RestCall {
    fn request(self, keys: impl Iterator<Item = u64>) -> JsonRequest {
        match self {
            Self::GetRecord => JsonRequest::get_record(keys.into_iter().next().unwrap_or(0)),
            Self::BatchGetRecord => JsonRequest::batch_get_record(keys),
            Self::Feast => JsonRequest::get_online_features(keys),
        }
    }
}

/// Succeeds if the readiness probe at `address` does.
pub(crate) async fn check_ready(address: &str) -> anyhow::Result<()> {
    let probe = JsonRequest { method: Method::GET, path: "/readyz".to_owned(), body: Bytes::new() };
    Http::connect(address).await?.call(&probe).await.map(drop)
}

/// Measures requests to `address` for `records` of `keys` each.
pub(crate) async fn measure(
    address: &str,
    shape: RestCall,
    records: u64,
    keys: u64,
    load: Load,
) -> anyhow::Result<Measurement> {
    // Requests are prepared in advance because the client shares the cores with the server.
    const REQUESTS: u64 = 512;
    let requests: Vec<_> = (0..REQUESTS).map(|n| shape.request(data::scattered_keys(n, records, keys))).collect();
    let requests = std::sync::Arc::new(requests);
    let connections = (0..load.in_flight).map(|_| Http::connect(address));
    let connections = futures::future::try_join_all(connections).await?;
    // Only the first response is checked completely. For the others the length shows whether they contain records.
    let first = Http::connect(address).await?.call(&requests[0]).await?;
    let text = String::from_utf8_lossy(&first);
    let values = usize::try_from(records)? * data::FEATURES;
    ensure!(text.matches(',').count() + 1 >= values && !text.contains("null"), "values are missing: {text:.300}");
    let shortest = first.len() * 9 / 10;
    measure_calls(connections, load.duration, move |mut connection, number| {
        let requests = std::sync::Arc::clone(&requests);
        async move {
            let request = &requests[usize::try_from(number % REQUESTS)?];
            let response = connection.call(request).await?;
            ensure!(
                response.len() >= shortest,
                "a response has {} bytes instead of at least {shortest}",
                response.len()
            );
            Ok(connection)
        }
    })
    .await
}
