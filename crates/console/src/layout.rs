//! The frame of all pages, their links, and the parts that many pages have.

use std::sync::LazyLock;

use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{Html, IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use granary_api::CONSOLE_PATH;
use granary_auth::Caller;
use granary_types::{Error, ErrorKind};
use maud::{DOCTYPE, Markup, Render, html};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest::{SHA256, digest};

use crate::Visit;
use crate::format::count;

/// The only script. Pages allow it by its hash, because their origin also serves the objects that users store.
pub(crate) const SCRIPT: &str = include_str!("../assets/console.js");
static SCRIPT_HASH: LazyLock<String> =
    LazyLock::new(|| format!("sha256-{}", STANDARD.encode(digest(&SHA256, SCRIPT.as_bytes()))));
const POLICY: &str = "default-src 'none'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; \
    frame-ancestors 'none'; base-uri 'none'";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
/// The most rows of a list on one page.
const PAGE_ROWS: usize = 100;

/// The entries of the navigation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Groups,
    Services,
    TrainingSets,
    Lineage,
    Usage,
    Sources,
    Jobs,
    Sql,
    Cluster,
    Access,
    None,
}

const SECTIONS: [(Section, &str, &str); 10] = [
    (Section::Groups, "", "Feature groups"),
    (Section::Services, "services", "Services"),
    (Section::TrainingSets, "training-sets", "Training sets"),
    (Section::Lineage, "lineage", "Lineage"),
    (Section::Usage, "usage", "Usage"),
    (Section::Sources, "sources", "Sources"),
    (Section::Jobs, "jobs", "Jobs"),
    (Section::Sql, "sql", "SQL"),
    (Section::Cluster, "cluster", "Cluster"),
    (Section::Access, "access", "Access"),
];

/// The content of a page.
pub(crate) struct Page {
    pub(crate) section: Section,
    pub(crate) title: String,
    pub(crate) body: Markup,
    pub(crate) status: StatusCode,
}

impl Page {
    pub(crate) fn new(section: Section, title: &str, body: Markup) -> Self {
        Self { section, title: title.to_owned(), body, status: StatusCode::OK }
    }

    pub(crate) fn of_error(error: &Error) -> Self {
        let (status, title) = match error.kind {
            ErrorKind::NotFound => (StatusCode::NOT_FOUND, "Not found"),
            ErrorKind::Forbidden => (StatusCode::FORBIDDEN, "Not permitted"),
            ErrorKind::Invalid => (StatusCode::BAD_REQUEST, "Invalid request"),
            ErrorKind::Internal | ErrorKind::Corrupt => (StatusCode::INTERNAL_SERVER_ERROR, "Error"),
            _ => (StatusCode::SERVICE_UNAVAILABLE, "Not available now"),
        };
        Self { status, ..Self::new(Section::None, title, html! { h1 { (title) } section.bad { p { (error) } } }) }
    }

    /// `caller` is `None` before the visitor has signed in.
    pub(crate) fn into_response(self, caller: Option<&Caller>) -> Response {
        let page = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (self.title) " · Granary" }
                    link rel="stylesheet" href=(url("console.css"));
                    link rel="icon" href=(url("icon.svg"));
                    script defer src=(url("console.js")) integrity=(*SCRIPT_HASH) {}
                }
                body {
                    a.skip href="#content" { "Skip to the content" }
                    (header(self.section, caller))
                    main #content {
                        p #stale hidden role="status" { (badge(false, "This page could not be updated, and is out of date.")) }
                        p #age .muted {}
                        (self.body)
                    }
                }
            }
        };
        (self.status, Html(page.into_string())).into_response()
    }
}

fn header(current: Section, caller: Option<&Caller>) -> Markup {
    html! {
        header {
            a.brand href=(url("")) { img src=(url("icon.svg")) width="20" height="20" alt=""; "Granary" }
            @if let Some(caller) = caller {
                nav aria-label="Sections" {
                    @for (section, path, name) in SECTIONS {
                        a href=(url(path)) aria-current=[(section == current).then_some("page")] { (name) }
                    }
                }
                form role="search" aria-label="Everything" action=(url("search")) {
                    input type="search" name="q" aria-label="Search groups, features and services" placeholder="Search";
                }
                @if let Some(principal) = caller.principal() {
                    form method="post" action=(url("sign-out")) { button { "Sign out " (principal.name()) } }
                }
            }
        }
    }
}

pub(crate) fn with_security_headers(mut response: Response) -> Response {
    let policy = HeaderValue::try_from(format!("{POLICY}; script-src '{}'", *SCRIPT_HASH)).expect("it is ASCII");
    response.headers_mut().extend([
        (CONTENT_SECURITY_POLICY, policy),
        // With `no-referrer`, browsers would not say that a form or a link is the console's own.
        (REFERRER_POLICY, HeaderValue::from_static("same-origin")),
        (CACHE_CONTROL, HeaderValue::from_static("no-store")),
    ]);
    response
}

/// The URL of a page. Names of groups, features and services need no escaping.
pub(crate) fn url(path: &str) -> String {
    format!("{CONSOLE_PATH}/{path}")
}

pub(crate) fn escape(parameter: &str) -> String {
    utf8_percent_encode(parameter, ESCAPED).to_string()
}

pub(crate) fn sql_url(sql: &str) -> String {
    url(&format!("sql?q={}", escape(sql)))
}

pub(crate) fn group_url(group: &str) -> String {
    url(&format!("groups/{group}"))
}

pub(crate) fn record_url(group: &str, identifier: &str) -> String {
    url(&format!("groups/{group}/record?id={}", escape(identifier)))
}

pub(crate) fn service_url(service: &str, version: u32) -> String {
    url(&format!("services/{service}?version={version}"))
}

pub(crate) fn training_set_url(name: &str) -> String {
    url(&format!("training-sets?q={}", escape(name)))
}

pub(crate) fn lineage_url(name: &str, kind: &str) -> String {
    url(&format!("lineage?name={}&kind={}", escape(name), escape(kind)))
}

pub(crate) fn group_link(group: &str) -> Markup {
    html! { a href=(group_url(group)) { (group) } }
}

pub(crate) fn feature_link(group: &str, feature: &str) -> Markup {
    html! { a href=(url(&format!("groups/{group}/features/{feature}"))) { (feature) } }
}

pub(crate) fn training_set_link(name: &str) -> Markup {
    html! { @if name == granary_query::ANOTHER_SET { (name) } @else { a href=(training_set_url(name)) { (name) } } }
}

pub(crate) fn badge(is_good: bool, text: &str) -> Markup {
    html! { span.badge.good[is_good].bad[!is_good] { (text) } }
}

pub(crate) fn tag_badges<'a>(tags: impl IntoIterator<Item = (&'a String, &'a String)>) -> Markup {
    html! { @for (key, value) in tags { " " span.badge { (key) "=" (value) } } }
}

pub(crate) fn with_commas(items: impl Iterator<Item = Markup>) -> Markup {
    html! { @for (index, item) in items.enumerate() { @if index > 0 { ", " } (item) } }
}

pub(crate) fn muted(text: impl Render) -> Markup {
    html! { span.muted { (text) } }
}

/// Figures with their names, side by side.
pub(crate) fn facts<const N: usize>(facts: [(&str, Markup); N]) -> Markup {
    html! { dl.facts { @for (name, value) in facts { div { dt { (name) } dd { (value) } } } } }
}

/// A table that scrolls on a small screen, also by keyboard.
pub(crate) fn table(name: &str, header: &[&str], rows: Markup) -> Markup {
    html! {
        .scroll role="region" aria-label=(name) tabindex="0" {
            table { thead { tr { @for title in header { th scope="col" { (title) } } } } tbody { (rows) } }
        }
    }
}

pub(crate) fn search_form(label: &str, visit: &Visit) -> Markup {
    html! { form role="search" { label { (label) input type="search" name="q" value=(visit.parameter("q")); } button { "Search" } } }
}

/// Whether each word of the visitor's search is in one of the texts, without regard to case.
pub(crate) fn matches<'a>(search: &str, texts: impl Iterator<Item = &'a str> + Clone) -> bool {
    let has = |text: &str, word: &str| {
        text.as_bytes().windows(word.len()).any(|part| part.eq_ignore_ascii_case(word.as_bytes()))
    };
    search.split([' ', '=', ':']).filter(|word| !word.is_empty()).all(|word| texts.clone().any(|text| has(text, word)))
}

/// The requested page of a list, and the links to the others, which keep all other parameters.
pub(crate) fn paginate<'a, T>(visit: &Visit, all: &'a [T]) -> (&'a [T], Markup) {
    let pages = all.len().div_ceil(PAGE_ROWS).max(1);
    let page = visit.parameter("page").parse().unwrap_or(1_usize).clamp(1, pages);
    let (first, end) = ((page - 1) * PAGE_ROWS, all.len().min(page * PAGE_ROWS));
    let others = visit.parameters.iter().filter(|(name, _)| *name != "page");
    let others: String = others.map(|(name, value)| format!("{}={}&", escape(name), escape(value))).collect();
    let links = html! {
        @if pages > 1 {
            p {
                (first + 1) " to " (end) " of " (count(all.len() as u64))
                @if page > 1 { " · " a href={ "?" (others) "page=" (page - 1) } { "Previous" } }
                @if page < pages { " · " a href={ "?" (others) "page=" (page + 1) } { "Next" } }
            }
        }
    };
    (&all[first..end], links)
}
