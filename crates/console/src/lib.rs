//! The console: web pages about feature groups, views, records, lineage, training sets, jobs, the cluster and permissions
//! (`docs/guides/console.md`).
//!
//! Pages are rendered on the server, charts included, and change nothing. They call the router and the query service
//! with the visitor's identity, so the permissions are those of every other API.
//!
//! * `session` finds out who the visitor is, and `token_seal` encrypts a token for the cookie.
//! * `pages` has a function for each page, which `layout` puts into the frame of all pages.
//! * `profiles` caches the stored statistics, and `charts` draws them.
//! * `lineage_picture` draws the lineage, with the positions that `graph_layout` computes.

mod charts;
mod format;
mod graph_layout;
mod layout;
mod lineage_picture;
mod pages;
mod profile_text;
mod profiles;
mod session;
mod skew_text;
mod token_seal;

use std::collections::HashMap;
use std::sync::Arc;

use axum::extract::{Query, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{Extensions, Method};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::any;
use futures::future::BoxFuture;
use granary_api::CONSOLE_PATH;
use granary_auth::{AccessControl, Caller, may_be_foreign_link};
use granary_jobs::JobService;
use granary_query::{GuardedQueryService, QueryService};
use granary_router::{GuardedRouter, Router};
use granary_types::{Error, ErrorKind};

pub use format::{ESTIMATE_LEGEND, null_share, typical_values};
pub use pages::cluster::{ClusterReport, NodeSummary};
pub use profile_text::{AGE_COLUMNS, age_rows, period};
pub use skew_text::{SKEW_COLUMNS, skew_rows, skew_summary};

use layout::Page;
use profiles::Profiles;
use token_seal::TokenSeal;

/// Asks the nodes for their state. The error says why none has responded.
pub type ClusterReporter = Arc<dyn Fn() -> BoxFuture<'static, Result<ClusterReport, String>> + Send + Sync>;

/// What all pages use.
pub struct Console {
    query: GuardedQueryService,
    router: GuardedRouter,
    jobs: JobService,
    access: AccessControl,
    cluster: ClusterReporter,
    profiles: Profiles,
    seal: TokenSeal,
}

impl std::fmt::Debug for Console {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Console").finish_non_exhaustive()
    }
}

/// A request for a page by a known visitor.
struct Visit {
    console: Arc<Console>,
    caller: Caller,
    parameters: HashMap<String, String>,
    /// Whether a page of another site may have caused it.
    is_cross_site: bool,
}

impl Console {
    /// The routes below [`CONSOLE_PATH`]. They authenticate their requests themselves.
    pub fn routes(
        query: GuardedQueryService,
        router: GuardedRouter,
        jobs: JobService,
        access: AccessControl,
        cluster: ClusterReporter,
    ) -> axum::Router {
        let profiles = Profiles::new(query.clone(), access.runtime().clone());
        let paths = ["", "/", "/{*page}"].map(|rest| format!("{CONSOLE_PATH}{rest}"));
        let routes = paths.iter().fold(axum::Router::new(), |routes, path| routes.route(path, any(handle)));
        let seal = TokenSeal::new(query.clone());
        routes.with_state(Arc::new(Self { query, router, jobs, access, cluster, profiles, seal }))
    }
}

async fn handle(State(console): State<Arc<Console>>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let path = parts.uri.path().strip_prefix(CONSOLE_PATH).unwrap_or_default().trim_matches('/');
    let asset = |kind: &'static str, content: &'static str| ([(CONTENT_TYPE, kind)], content).into_response();
    let response = match (&parts.method, path) {
        (&Method::GET, "console.css") => asset("text/css", include_str!("../assets/console.css")),
        (&Method::GET, "console.js") => asset("text/javascript", layout::SCRIPT),
        (&Method::GET, "icon.svg") => asset("image/svg+xml", include_str!("../assets/icon.svg")),
        (&Method::POST, "sign-in") => session::sign_in(&console, &parts, body).await,
        (&Method::POST, "sign-out") => session::sign_out(),
        (&Method::GET, "sign-in" | "sign-out") => Redirect::to(CONSOLE_PATH).into_response(),
        _ => match session::authenticate(&console, &parts).await {
            Ok(caller) => show(console, caller.for_inspection(), &parts, path).await,
            Err(error) => session::sign_in_page(&error, &parts),
        },
    };
    layout::with_security_headers(response)
}

async fn show(console: Arc<Console>, caller: Caller, parts: &Parts, path: &str) -> Response {
    let parameters = Query::try_from_uri(&parts.uri).map(|Query(parameters)| parameters).unwrap_or_default();
    let visit = Visit { console, caller, parameters, is_cross_site: may_be_foreign_link(parts) };
    // Some programs escape the `@` before a version when they pass a link on.
    let path = path.replace("%40", "@");
    let page = match parts.method {
        Method::GET | Method::HEAD => page(&visit, &path.split('/').collect::<Vec<_>>()).await,
        _ => Err(Error::invalid("the console only shows pages")),
    };
    page.unwrap_or_else(|error| Page::of_error(&error)).into_response(Some(&visit.caller))
}

fn page<'a>(visit: &'a Visit, path: &'a [&'a str]) -> BoxFuture<'a, Result<Page, Error>> {
    match path {
        [""] => Box::pin(pages::groups::list(visit)),
        ["groups", group] => Box::pin(pages::group::show(visit, group)),
        ["groups", group, "features", feature] => Box::pin(pages::feature::show(visit, group, feature)),
        ["groups", group, "record"] => Box::pin(pages::record::show(visit, group)),
        ["groups", group, "records"] => Box::pin(pages::records::list(visit, group)),
        ["groups", group, "runs"] => Box::pin(pages::runs::show(visit, group)),
        ["search"] => Box::pin(async { pages::search::show(visit) }),
        ["services"] => Box::pin(pages::services::list(visit)),
        ["services", service] => Box::pin(pages::services::show(visit, service)),
        ["training-sets"] => Box::pin(pages::training_sets::list(visit)),
        ["lineage"] => Box::pin(pages::lineage::show(visit)),
        ["usage"] => Box::pin(pages::usage::list(visit)),
        ["sources"] => Box::pin(pages::sources::list(visit)),
        ["jobs"] => Box::pin(pages::jobs::list(visit)),
        ["cluster"] => Box::pin(pages::cluster::show(visit)),
        ["sql"] => Box::pin(pages::sql::show(visit)),
        ["access"] => Box::pin(async { pages::access::show(visit) }),
        _ => Box::pin(async { Err(Error::new(ErrorKind::NotFound, "there is no such page")) }),
    }
}

impl Visit {
    /// A parameter of the URL; empty if it is missing.
    fn parameter(&self, name: &str) -> &str {
        self.parameters.get(name).map_or("", String::as_str)
    }

    /// A router with the visitor's permissions.
    fn router(&self) -> Router {
        self.console.router.for_caller(self.caller.clone())
    }

    /// The query service with the visitor's permissions.
    fn query(&self) -> QueryService {
        self.console.query.for_caller(self.caller.clone())
    }

    fn now_us(&self) -> i64 {
        self.console.access.runtime().now_micros()
    }

    /// A call to the query service in the visitor's name.
    fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut extensions = Extensions::new();
        extensions.insert(self.caller.clone());
        tonic::Request::from_parts(tonic::metadata::MetadataMap::new(), extensions, message)
    }
}

fn of_status(status: tonic::Status) -> Error {
    Error::new(granary_proto::convert::kind_of_status(&status), status.message())
}
