//! The public API in this process, with one access key and one feature group. It has no nodes, so a valid request is
//! parsed and checked, and then fails as unavailable.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use granary_api::aws::Call;
use granary_api::{Api, Authenticated, PublicServer};
use granary_auth::{ADMIN, AccessControl, AccessKey, Caller, Issuer, KeySource};
use granary_catalog::{CatalogState, CatalogView};
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{CreateGroup, MetaCommand};
use granary_proto::v1::{CollectionType, CreateFeatureGroupRequest, Feature, FeatureType, OnlineConfig};
use granary_router::Router;
use granary_runtime::{Clock, Rng, Runtime};
use granary_types::ClusterId;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Response, StatusCode};
use prometheus::Registry;
use tokio::sync::watch;
use tower::{ServiceExt, service_fn};

use crate::NOW_SECONDS;
use crate::request::{self, GROUP};

/// The inputs know the id of the access key, but not its secret.
const KEY_ID: &str = "KEY";

#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) access: AccessControl,
    service: Authenticated<PublicServer>,
    administrator: HeaderValue,
}

impl Server {
    pub(crate) async fn start(issuers: Vec<Issuer>) -> Self {
        let runtime = Runtime::new(Arc::new(FixedClock), Arc::new(Counter::default()));
        let secret = AccessKey::generate(ADMIN, &[]).expect("a key").secret;
        let access_keys = Some(KeySource::Text(format!("{KEY_ID} {secret} {ADMIN}")));
        let settings = granary_auth::Settings { access_keys, issuers, ..Default::default() };
        let access = AccessControl::start(&runtime, settings).await.expect("access control");

        let (registry, (_, catalog)) = (Registry::new(), watch::channel(Arc::new(catalog())));
        let settings = granary_router::Settings { request_timeout: Duration::ZERO, ..Default::default() };
        let router = Router::new(runtime, catalog, settings, &registry);
        let api = Api::new(router, granary_api::Settings::default(), registry, Arc::new(|| Ok(())));
        let service = Authenticated::new(access.clone(), api.into_service().await.expect("a service"));
        let administrator = format!("Basic {}", STANDARD.encode(format!("{KEY_ID}:{secret}")));
        let server = Self { access, service, administrator: administrator.try_into().expect("a header") };

        // Otherwise no input would get past authentication and the name of the group.
        let describe = request::http(include_bytes!("../corpus/http/describe-group")).expect("a request");
        assert_eq!(server.send_as_administrator(describe).await, StatusCode::OK);
        server
    }

    /// Sends a request as it is, and again with credentials, which takes it to the parser of its body.
    pub(crate) async fn check(&self, call: Call) {
        self.check_refused(call.clone()).await;
        self.send_as_administrator(call).await;
    }

    /// Checks that a request gets no caller, and passes authentication only if it is a probe or for the console. This
    /// server has no console, so such a request must fail later.
    pub(crate) async fn check_refused(&self, call: Call) {
        let is_for_console = call.uri.path().split('/').take(3).eq(["", "-", "console"]);
        if is_for_console {
            let Ok(response) = self.service.clone().oneshot(to_request(call.clone())).await;
            let is_grpc_error = response.headers().get("grpc-status").is_some_and(|status| status != "0");
            assert!(!response.status().is_success() || is_grpc_error, "answered without credentials: {response:?}");
        }
        let behind = service_fn(move |request: Request<Body>| async move {
            assert!(request.extensions().get::<Caller>().is_none(), "authenticated without a secret");
            let path = request.uri().path();
            let is_probe = matches!(path, "/livez" | "/readyz" | "/health") || path.starts_with("/grpc.health.v1.");
            assert!(is_probe || is_for_console, "passed without credentials: path={path}");
            Ok::<_, Infallible>(Response::new(Body::empty()))
        });
        let Ok(_) = Authenticated::new(self.access.clone(), behind).oneshot(to_request(call)).await;
    }

    async fn send_as_administrator(&self, mut call: Call) -> StatusCode {
        call.headers.insert(AUTHORIZATION, self.administrator.clone());
        let is_endless = call.uri.path() == "/grpc.health.v1.Health/Watch";
        let Ok(response) = self.service.clone().oneshot(to_request(call)).await;
        let status = response.status();
        if !is_endless {
            // Streams parse their requests while the response is read.
            to_bytes(response.into_body(), MESSAGE_LEN_MAX).await.expect("a complete response");
        }
        status
    }
}

fn to_request(call: Call) -> Request<Body> {
    let mut request = Request::new(Body::from(call.body));
    *request.method_mut() = call.method;
    *request.uri_mut() = call.uri;
    *request.headers_mut() = call.headers;
    request
}

fn catalog() -> CatalogView {
    let feature =
        |name: &str, kind: FeatureType| Feature { name: name.into(), r#type: kind.into(), ..Feature::default() };
    let request = CreateFeatureGroupRequest {
        name: GROUP.into(),
        features: vec![
            feature("id", FeatureType::String),
            feature("at", FeatureType::String),
            feature("n", FeatureType::Integral),
            feature("x", FeatureType::Fractional),
            Feature { collection: CollectionType::List.into(), ..feature("tags", FeatureType::String) },
        ],
        record_identifier_feature: "id".into(),
        event_time_feature: "at".into(),
        online: Some(OnlineConfig { storage_type: "InMemory".into(), ..OnlineConfig::default() }),
        ..CreateFeatureGroupRequest::default()
    };
    let create = CreateGroup { request: Some(request), now_ms: 1_000, ..CreateGroup::default() };
    let mut catalog = CatalogState::new(ClusterId(1));
    catalog.apply(1, &MetaCommand { command: Some(Command::CreateFeatureGroup(create)) }).expect("a known command");
    catalog.view()
}

#[derive(Debug)]
struct FixedClock;

impl Clock for FixedClock {
    fn now_nanos(&self) -> u64 {
        u64::from(NOW_SECONDS) * 1_000_000_000
    }
}

/// Counts instead of drawing random numbers, so that a failure can be repeated.
#[derive(Debug, Default)]
struct Counter(AtomicU64);

impl Rng for Counter {
    fn next_u128(&self) -> u128 {
        self.0.fetch_add(1, Ordering::Relaxed).into()
    }
}
