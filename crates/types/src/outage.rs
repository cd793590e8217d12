//! Recognises an object store that is unavailable, and says so in one sentence.
//!
//! The errors of the crate `object_store` arrive through Delta, Parquet and DataFusion, which turn some of them into text. So the
//! text is examined. A test with a real object store notices if an upgrade changes that text.

const BEGINNING: &str = "the object store is unavailable: ";
const STATUS: &str = "Server returned non-2xx status code: ";
/// Parts of the addresses from which the client of a store gets its credentials. Their failures are no outage of the store.
const CREDENTIAL_HOSTS: [&str; 5] = ["//169.254.", "//sts.", "//metadata.", "//oauth2.", "//login."];

/// The sentence for an outage, with its cause and address. `None` if the text of an error does not describe a request to an
/// object store that got no response, or a server error.
pub fn shorten(error: &str) -> Option<String> {
    let (endpoint, failure) = failed_request(error)?;
    let cause = match failure.strip_prefix(STATUS) {
        Some(status) => status.split(':').next().filter(|status| status.starts_with('5'))?,
        None => {
            let causes = failure.strip_prefix("HTTP error: error sending request")?;
            let innermost =
                causes.rsplit_once("error: ").or_else(|| causes.rsplit_once("): ")).or_else(|| causes.split_once(": "));
            innermost.map_or("no response", |(_, cause)| cause)
        }
    };
    Some(sentence(cause, &endpoint))
}

/// The sentence for a request whose credentials the store has refused, with the store's error code. `None` for other errors.
pub fn refusal(error: &str) -> Option<String> {
    let (endpoint, failure) = failed_request(error)?;
    let status =
        failure.strip_prefix(STATUS)?.split(':').next().filter(|it| it.starts_with("401") || it.starts_with("403"))?;
    let code = error.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<'));
    let code = code.map_or_else(String::new, |(code, _)| format!(" code={code}"));
    Some(format!("the object store refuses access: {status}: address={endpoint}{code}"))
}

/// The endpoint of a request to an object store, and the first line of its failure.
fn failed_request(error: &str) -> Option<(String, &str)> {
    // The error of a listing has these words twice.
    let request = error.rsplit_once("Error performing ")?.1;
    let endpoint = request.split(' ').nth(1)?.split(['/', '?']).take(3).collect::<Vec<_>>().join("/");
    if !endpoint.starts_with("http") || CREDENTIAL_HOSTS.iter().any(|host| endpoint.contains(host)) {
        return None;
    }
    Some((endpoint, request.split_once(" - ")?.1.lines().next()?))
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
    }
}
