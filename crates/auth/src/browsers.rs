//! Protection against cross-site request forgery and DNS rebinding.
//!
//! Any web page can make its visitor's browser call Granary: with the visitor's client certificate, or on a port that
//! only the visitor's machine reaches. So requests of pages of other origins are refused. A page can also point its own
//! name at Granary's address, and then counts as the same origin. So a port without authentication answers only under
//! known names.

use std::net::IpAddr;

use http::header::{CONTENT_TYPE, HOST, ORIGIN, REFERER, USER_AGENT};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderName, Method, Uri, Version};

/// Browsers send these two only to `https://` and to loopback. A page can neither set nor remove them.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const FETCH_DESTINATION: HeaderName = HeaderName::from_static("sec-fetch-dest");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

/// The names of this machine, on the machine itself and in its containers.
const LOOPBACK_HOSTS: [&str; 4] = ["localhost", "*.localhost", "host.docker.internal", "host.containers.internal"];
/// Domains that no public name server answers for, such as those of Kubernetes and of clouds.
const PRIVATE_DOMAINS: [&str; 4] = ["*.svc", "*.local", "*.internal", "*.home.arpa"];

/// The host names under which a port without authentication answers, in addition to IP addresses and `localhost`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllowedHosts {
    /// Each is a name without a port, `*.` and a domain, or `*` for all names.
    pub patterns: Vec<String>,
    /// Whether to allow the names that only a private network can resolve: those without a dot, and `PRIVATE_DOMAINS`.
    pub private_names: bool,
}

impl AllowedHosts {
    /// Whether a text is one of the three forms of [`Self::patterns`].
    pub fn is_pattern(text: &str) -> bool {
        let name = text.strip_prefix("*.").unwrap_or(text);
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        text == "*" || name.split('.').all(is_label)
    }

    /// Whether a request names an allowed host. A request that DNS rebinding cannot have caused may name any host: with
    /// TLS the browser has checked the name, and no browser speaks HTTP/2 without TLS.
    pub(crate) fn admit(&self, parts: &Parts, is_tls: bool) -> bool {
        let is_grpc = parts.version == Version::HTTP_2
            && header(parts, &CONTENT_TYPE).is_some_and(|kind| kind.starts_with("application/grpc"));
        let contains = |host: &str| host.parse().is_ok_and(|host: Authority| self.contains(host.host()));
        is_tls || is_grpc || host_of(parts).is_none_or(contains)
    }

    fn contains(&self, host: &str) -> bool {
        let name = host.strip_suffix('.').unwrap_or(host);
        let is_match = |pattern: &str| match pattern.strip_prefix('*') {
            Some(domain) => {
                name.get(name.len().saturating_sub(domain.len())..).is_some_and(|end| end.eq_ignore_ascii_case(domain))
            }
            None => name.eq_ignore_ascii_case(pattern),
        };
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || LOOPBACK_HOSTS.into_iter().chain(self.patterns.iter().map(String::as_str)).any(is_match)
            || (self.private_names && (!host.contains('.') || PRIVATE_DOMAINS.into_iter().any(is_match)))
    }
}

/// Whether a page of another origin has made the request. A link that the visitor follows does not count: `GET` changes
/// nothing, and the page cannot read the response.
pub(crate) fn is_cross_origin(parts: &Parts) -> bool {
    let is_link = matches!(parts.method, Method::GET | Method::HEAD)
        && !parts.headers.contains_key(ORIGIN)
        && header(parts, &FETCH_DESTINATION).is_none_or(|destination| destination == "document");
    match header(parts, &FETCH_SITE) {
        Some("same-origin" | "none") => false,
        Some(_) => !is_link,
        None => header(parts, &ORIGIN).is_some_and(|origin| !is_own_url(parts, origin)),
    }
}

/// Whether a browser may have got the URL of a request from a page of another origin. Over plain HTTP to another
/// machine, such a link cannot be distinguished from a URL that the visitor has typed.
pub fn may_be_foreign_link(parts: &Parts) -> bool {
    let is_browser = || header(parts, &USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/"));
    match header(parts, &FETCH_SITE) {
        Some(site) => !matches!(site, "same-origin" | "none"),
        None => is_browser() && !header(parts, &REFERER).is_some_and(|page| is_own_url(parts, page)),
    }
}

/// The host and port that a request names. Only HTTP/1.0 may name none.
pub(crate) fn host_of(parts: &Parts) -> Option<&str> {
    parts.uri.authority().map(Authority::as_str).or_else(|| header(parts, &HOST))
}

/// Whether a URL has the host and port of the request, as the client or a proxy names them.
fn is_own_url(parts: &Parts, url: &str) -> bool {
    let forwarded = header(parts, &FORWARDED_HOST).and_then(|hosts| hosts.split(',').next());
    let authority =
        url.parse::<Uri>().ok().filter(|url| url.scheme().is_some()).and_then(|url| url.into_parts().authority);
    authority.is_some_and(|authority| host_of(parts).into_iter().chain(forwarded).any(|own| authority == own))
}

/// A header that is not ASCII is empty, and so matches nothing.
fn header<'a>(parts: &'a Parts, name: &HeaderName) -> Option<&'a str> {
    parts.headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(method: &str, headers: &[(&str, &str)]) -> Parts {
        let request = headers
            .iter()
            .fold(http::Request::builder().method(method), |all, (name, value)| all.header(*name, value.as_bytes()));
        request.body(()).expect("a request").into_parts().0
    }

    #[test]
    fn only_names_that_no_stranger_can_point_here_are_allowed() {
        let admits = |hosts: &AllowedHosts, host: &str| hosts.admit(&request("GET", &[("host", host)]), false);
        let laptop = AllowedHosts::default();
        let patterns = vec!["features.example.com".to_owned(), "*.corp.example".to_owned()];
        let network = AllowedHosts { patterns, private_names: true };
        for host in
            ["127.0.0.1:7460", "[::1]:7460", "10.0.0.7", "LocalHost.:1", "a.localhost", "host.docker.internal:7460"]
        {
            assert!(admits(&laptop, host) && admits(&network, host), "{host}");
        }
        for host in [
            "granary:7460",
            "granary.ml.svc",
            "granary.ml.svc.cluster.local.",
            "Features.example.com",
            "a.b.corp.example",
        ] {
            assert!(!admits(&laptop, host) && admits(&network, host), "{host}");
        }
        for host in
            ["example.com", "127.0.0.1.example.com", "localhost.example.com", "notlocalhost.", "acorp.example", "é", ""]
        {
            assert!(!admits(&laptop, host) && !admits(&network, host), "{host}");
        }
        assert!(admits(&AllowedHosts { patterns: vec!["*".to_owned()], private_names: false }, "example.com"));
    }

    #[test]
    fn grpc_may_name_any_host_unless_a_browser_can_have_sent_it() {
        let mut call = request("POST", &[("host", "example.com"), ("content-type", "application/grpc")]);
        assert!(!AllowedHosts::default().admit(&call, false));
        call.version = Version::HTTP_2;
        assert!(AllowedHosts::default().admit(&call, false));
    }

    #[test]
    fn requests_of_other_origins_are_recognised_with_and_without_fetch_metadata() {
        let is_foreign =
            |method, headers: &[_]| is_cross_origin(&request(method, &[&[("host", "granary:7460")], headers].concat()));
        for origin in ["http://example.com", "http://granary:8888", "http://granary", "null", "granary:7460"] {
            assert!(is_foreign("POST", &[("origin", origin)]) && is_foreign("GET", &[("origin", origin)]), "{origin}");
        }
        assert!(is_foreign("POST", &[("sec-fetch-site", "same-site"), ("sec-fetch-dest", "document")]));
        assert!(is_foreign("GET", &[("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "script")]));
        assert!(!is_foreign("GET", &[("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "document")]), "a link");
        assert!(!is_foreign("POST", &[]) && !is_foreign("POST", &[("origin", "http://granary:7460")]));
        let behind_proxy = ("origin", "https://features.example.com");
        assert!(!is_foreign("POST", &[behind_proxy, ("sec-fetch-site", "same-origin")]));
        assert!(!is_foreign("POST", &[behind_proxy, ("x-forwarded-host", "features.example.com")]));
    }
}
