//! Converts the statuses of calls to errors, and errors to exit codes and messages.

use granary_proto::convert::{kind_of_status, retry_after_of};
use granary_types::{Error, ErrorKind, outage, with_causes};
use tonic::{Code, Status, TimeoutExpired};

use crate::config::Mistakes;

/// The exit code of an error kind. Users rely on these codes, which `granary --help` lists.
pub fn exit_code(kind: ErrorKind) -> u8 {
    match kind {
        ErrorKind::Internal | ErrorKind::Corrupt => 1,
        ErrorKind::Invalid => 2,
        ErrorKind::NotFound => 3,
        ErrorKind::Overloaded | ErrorKind::Unavailable | ErrorKind::Unknown => 4,
        ErrorKind::InUse => 5,
        ErrorKind::Forbidden => 6,
        ErrorKind::LimitExceeded => 7,
        ErrorKind::Conflict => 8,
    }
}

/// Converts the status of a call to `endpoint` to an error.
pub fn of_status(endpoint: &str, status: &Status) -> Error {
    // Nothing was sent, so the outcome is not unknown.
    let connect = std::error::Error::source(status).is_some_and(is_connect);
    if connect {
        return Error::new(
            ErrorKind::Unavailable,
            format!(
                "no connection to {endpoint}: start a cluster with `granary dev`, or set --endpoint or --query-endpoint"
            ),
        );
    }
    if causes(status).any(|cause| cause.is::<TimeoutExpired>()) {
        return timed_out(endpoint);
    }
    if causes(status).any(|cause| cause.to_string().contains("keep-alive timed out")) {
        return Error::new(
            ErrorKind::Unknown,
            format!("{endpoint} has stopped responding: try again, or see `granary status`"),
        );
    }
    if let Some(error) = causes(status).find_map(tls_error) {
        let advice = "check the scheme of the endpoint, GRANARY_CA_FILE and GRANARY_CERT_FILE";
        return Error::new(ErrorKind::Forbidden, format!("TLS with {endpoint} failed: {error}; {advice}"));
    }
    let message = match status.code() {
        Code::Unauthenticated => format!("{}; `granary --help` lists the variables for credentials", status.message()),
        Code::Unimplemented => {
            format!(
                "{endpoint} does not serve this command: use a router as --endpoint, and a query service as \
                 --query-endpoint; a build without the feature `offline` has none"
            )
        }
        _ if std::error::Error::source(status).is_some() => {
            format!(
                "the connection to {endpoint} failed, or it needs TLS, or it is not a gRPC server: {}",
                status.message()
            )
        }
        _ => status.message().to_owned(),
    };
    match retry_after_of(status) {
        Some(wait) => Error::throttled(message, wait),
        None => Error::new(kind_of_status(status), message),
    }
}

/// Like [`of_status`], for a response that has begun, so that the endpoint and its scheme are right.
pub fn of_stream_status(endpoint: &str, status: &Status) -> Error {
    let error = of_status(endpoint, status);
    if std::error::Error::source(status).is_none() || causes(status).any(|cause| cause.is::<TimeoutExpired>()) {
        return error;
    }
    let message = format!(
        "the connection to {endpoint} broke during the response: the server has stopped, or the network has failed"
    );
    Error::new(kind_of_status(status), message)
}

/// Like [`of_status`], for a call that only nodes serve.
pub fn of_node_status(address: &str, status: &Status) -> Error {
    let error = of_status(address, status);
    let message = if status.code() == Code::Unimplemented {
        format!("{address} is not a node, or the cluster runs an older build: check --seeds, or finish the upgrade")
    } else if std::error::Error::source(status).is_some_and(is_connect) {
        format!("no connection to {address}: start the node, or set --seeds to the HOST:PORT of running nodes")
    } else {
        return error;
    };
    Error::new(error.kind, message)
}

/// The error of a call that timed out.
pub fn timed_out(endpoint: &str) -> Error {
    Error::new(ErrorKind::Unknown, format!("{endpoint} did not respond in time: set a longer --timeout"))
}

/// The causes of a status, the outermost first.
fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |cause| cause.source())
}

fn tls_error<'a>(cause: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    cause.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref()
}

fn is_connect(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut next = Some(error);
    while let Some(cause) = next {
        if let Some(io) = cause.downcast_ref::<std::io::Error>() {
            use std::io::ErrorKind as Io;
            return matches!(io.kind(), Io::ConnectionRefused | Io::NotFound | Io::HostUnreachable)
                || io.to_string().contains("lookup address");
        }
        next = cause.source();
    }
    false
}

/// The kind of an error: that of the first cause that has one.
pub fn kind_of(error: &anyhow::Error) -> ErrorKind {
    for cause in error.chain() {
        if let Some(typed) = cause.downcast_ref::<Error>() {
            return typed.kind;
        }
        if cause.is::<Mistakes>() {
            return ErrorKind::Invalid;
        }
        if let Some(status) = cause.downcast_ref::<Status>() {
            return kind_of_status(status);
        }
    }
    if outage::shorten(&format!("{error:#}")).is_some() { ErrorKind::Unavailable } else { ErrorKind::Internal }
}

/// An error with its causes, as one line of text.
pub fn message_of(error: &anyhow::Error) -> String {
    let message = format!("{error:#}");
    if outage::shorten(&message).is_some() {
        with_causes(&**error)
    } else {
        outage::refusal_with_path(&message).unwrap_or(message)
    }
}

#[cfg(test)]
mod tests {
    use granary_proto::convert::kind_code;

    use super::*;

    #[test]
    fn every_kind_has_an_exit_code() {
        let codes: Vec<_> = ErrorKind::ALL.into_iter().map(|kind| (kind_code(kind), exit_code(kind))).collect();
        assert_eq!(
            codes,
            [
                ("invalid", 2),
                ("not_found", 3),
                ("in_use", 5),
                ("conflict", 8),
                ("forbidden", 6),
                ("limit_exceeded", 7),
                ("overloaded", 4),
                ("unavailable", 4),
                ("unknown", 4),
                ("corrupt", 1),
                ("internal", 1),
            ]
        );
    }

    #[test]
    fn the_kind_is_found_below_added_context() {
        let failure = anyhow::Error::new(Error::new(ErrorKind::NotFound, "no such group")).context("describe");
        assert_eq!(kind_of(&failure), ErrorKind::NotFound);
        assert_eq!(kind_of(&Mistakes(vec![]).into()), ErrorKind::Invalid);
        assert_eq!(kind_of(&anyhow::anyhow!("odd")), ErrorKind::Internal);
    }
}
