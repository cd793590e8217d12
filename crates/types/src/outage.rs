//! Recognises an object store that is unavailable, and says so in one sentence.
//!
//! The errors of the crate `object_store` arrive through Delta, Parquet and DataFusion, which turn some of them into text. So the
//! text is examined. A test with a real object store notices if an upgrade changes that text.

const BEGINNING: &str = "the object store is unavailable: ";
/// Part of the error of each request that the object store has refused. The response to a `HEAD` has no code that would say why.
pub const CLIENT_ERROR: &str = "status code: 4";
const STATUS: &str = "Server returned non-2xx status code: ";
/// The error of a response that ends early, which does not name its request.
const BROKEN_BODY: &str = "error: HTTP error: request or response body error";
/// Parts of the addresses from which the client of a store gets its credentials. Their failures are no outage of the store.
const CREDENTIAL_HOSTS: [&str; 5] = ["//169.254.", "//sts.", "//metadata.", "//oauth2.", "//login."];
/// The codes with which S3 refuses every request of a process, although their status is neither 401 nor 403.
const REFUSAL_CODES: [&str; 5] =
    ["ExpiredToken", "InvalidToken", "TokenRefreshRequired", "AuthorizationHeaderMalformed", "NoSuchBucket"];

/// The sentence for an outage, with its cause and address. `None` if the text of an error does not describe a request to an
/// object store that got no response, or a server error.
pub fn shorten(error: &str) -> Option<String> {
    if error.contains(BROKEN_BODY) && FailedRequest::of(error).is_none() {
        return Some(format!("{BEGINNING}a connection broke during a response"));
    }
    let FailedRequest { endpoint, failure, .. } = FailedRequest::of(error)?;
    let cause = match failure.strip_prefix(STATUS) {
        Some(status) => status.split(':').next().filter(|status| status.starts_with('5'))?,
        None => {
            let causes = failure.strip_prefix("HTTP error: error sending request")?;
            let innermost =
                causes.rsplit_once("error: ").or_else(|| causes.rsplit_once("): ")).or_else(|| causes.split_once(": "));
            innermost.map_or("no response", |(_, cause)| cause)
        }
    };
    Some(sentence(cause, endpoint))
}

/// The sentence for a request that the store has refused because of its credentials, its bucket or its KMS key, with the store's
/// error code. `None` for other errors.
pub fn refusal(error: &str) -> Option<String> {
    let FailedRequest { endpoint, failure, .. } = FailedRequest::of(error)?;
    let status = failure.strip_prefix(STATUS)?.split(':').next()?;
    let of_store = error.split_once("<Code>").and_then(|(_, rest)| Some(rest.split_once('<')?.0));
    let of_kms = kms_error_code(error);
    let is_refused = status.starts_with("401")
        || status.starts_with("403")
        || of_kms.is_some()
        || of_store.is_some_and(|code| REFUSAL_CODES.contains(&code));
    let code = of_kms.or(of_store).map_or_else(String::new, |code| format!(" code={code}"));
    is_refused.then(|| format!("the object store refuses access: {status}: address={endpoint}{code}"))
}

/// As [`refusal`], with the path of the request's URL.
pub fn refusal_with_path(error: &str) -> Option<String> {
    Some(format!("{} path={}", refusal(error)?, FailedRequest::of(error)?.path))
}

/// The error code of KMS, or the denied action of KMS, in the response that an error of S3 quotes.
pub fn kms_error_code(error: &str) -> Option<&str> {
    let response = error.split_once(CLIENT_ERROR)?.1;
    let mut words = response.split(|it: char| !it.is_ascii_alphanumeric() && !".:/-_".contains(it));
    words.find(|word| word.starts_with("KMS.") || word.starts_with("kms:"))
}

/// A request to an object store, as the text of its error describes it.
struct FailedRequest<'a> {
    endpoint: &'a str,
    /// Without the query.
    path: &'a str,
    /// The first line of the failure.
    failure: &'a str,
}

impl<'a> FailedRequest<'a> {
    fn of(error: &'a str) -> Option<Self> {
        // The error of a listing has these words twice.
        let request = error.rsplit_once("Error performing ")?.1;
        let url = request.split(' ').nth(1)?.split('?').next()?;
        let (endpoint, path) = url.split_at(url.match_indices('/').nth(2).map_or(url.len(), |(start, _)| start));
        if !endpoint.starts_with("http") || CREDENTIAL_HOSTS.iter().any(|host| endpoint.contains(host)) {
            return None;
        }
        Some(Self { endpoint, path, failure: request.split_once(" - ")?.1.lines().next()? })
    }
}

/// The sentence for an outage with a known cause.
pub fn sentence(cause: &str, address: &str) -> String {
    format!("{BEGINNING}{cause}: address={address}")
}

/// The sentence at the end of a longer message, if that has one.
pub fn find(message: &str) -> Option<&str> {
    message.find(BEGINNING).map(|start| &message[start..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_outage_of_the_store_is_shortened() {
        let of = |host, failure| {
            shorten(&format!(
                "Error performing list request: Error performing GET http://{host}/lake?a=b in 2s  - {failure}"
            ))
        };
        let refused =
            "HTTP error: error sending request: client error (Connect): tcp connect error: Connection refused";
        assert_eq!(of("s3:90", refused), Some(sentence("Connection refused", "http://s3:90")));
        let busy = "Server returned non-2xx status code: 503 Service Unavailable: <xml>";
        assert_eq!(of("s3", busy), Some(sentence("503 Service Unavailable", "http://s3")));
        assert_eq!(of("s3", "Server returned non-2xx status code: 403 Forbidden: <xml>"), None);
        assert_eq!(of("s3", "HTTP error: builder error"), None);
        assert_eq!(of("169.254.169.254", refused), None);
        let broken = shorten("reach table log: Generic S3 error: HTTP error: request or response body error");
        assert_eq!(broken.as_deref(), Some("the object store is unavailable: a connection broke during a response"));
    }

    #[test]
    fn a_refusal_names_its_code() {
        for (status, body, code) in [
            ("403 Forbidden", "AccessDenied</Code>", Some("AccessDenied")),
            ("403 Forbidden", "AccessDenied</Code><Message>may not perform: kms:Decrypt", Some("kms:Decrypt")),
            ("400 Bad Request", "KMS.DisabledException</Code>", Some("KMS.DisabledException")),
            ("400 Bad Request", "ExpiredToken</Code>", Some("ExpiredToken")),
            ("404 Not Found", "NoSuchBucket</Code>", Some("NoSuchBucket")),
            ("404 Not Found", "NoSuchKey</Code>", None),
        ] {
            let error =
                format!("Error performing GET http://s3/lake/a?b=c in 2s - {STATUS}{status}: <xml>\n<Code>{body}");
            let sentence =
                |code| format!("the object store refuses access: {status}: address=http://s3 code={code} path=/lake/a");
            assert_eq!(refusal_with_path(&error), code.map(sentence));
        }
    }
}
