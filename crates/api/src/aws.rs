//! AWS's services on the public port: finds the service that a request is for, and its handler.
//!
//! `crate::sagemaker` handles SageMaker. Services that are built on this crate (Athena, Glue, S3) implement
//! [`AwsHandler`]. Every request has passed [`crate::Authenticated`] before.

pub(crate) mod error;
pub mod signature;

use axum::body::Body;
use axum::response::IntoResponse;
use bytes::Bytes;
use futures::future::BoxFuture;
use granary_auth::Caller;
use http::header::AUTHORIZATION;
use http::{HeaderMap, Method, Request, Response, Uri};

use error::AwsError;
use signature::SignatureError;

/// The largest body of a signed request, in bytes.
pub const BODY_BYTES_MAX: usize = 16 << 20;

/// The header with the operation of a JSON 1.1 request, `<Prefix>.<Operation>`.
pub const TARGET: &str = "x-amz-target";

/// A request to an AWS service, with its whole body.
#[derive(Debug, Clone)]
pub struct Call {
    /// The method.
    pub method: Method,
    /// The path, not decoded, and the query.
    pub uri: Uri,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl Call {
    /// The value of `X-Amz-Target`.
    pub fn target(&self) -> Option<&str> {
        self.headers.get(TARGET)?.to_str().ok()
    }
}

/// The AWS services that requests can be for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Service {
    /// Feature groups and their records.
    SageMaker,
    /// SQL.
    Athena,
    /// Databases and tables.
    Glue,
    /// Objects.
    S3,
    /// Identity of the caller.
    Sts,
    /// Roles.
    Iam,
    /// Permissions on a data lake.
    LakeFormation,
}

impl Service {
    /// The service that a request is for: by `X-Amz-Target`, then by the service it was signed for. A request for none
    /// of them goes to SageMaker's handler, whose error names the operation.
    pub fn of(call: &Call) -> Self {
        let by_target = call.target().and_then(|target| match target.split_once('.')?.0 {
            "SageMaker" => Some(Self::SageMaker),
            "AmazonAthena" => Some(Self::Athena),
            "AWSGlue" => Some(Self::Glue),
            _ => None,
        });
        let by_scope = || match signed_for(call)? {
            "athena" => Some(Self::Athena),
            "glue" => Some(Self::Glue),
            "s3" => Some(Self::S3),
            "sts" => Some(Self::Sts),
            "iam" => Some(Self::Iam),
            "lakeformation" => Some(Self::LakeFormation),
            _ => None,
        };
        by_target.or_else(by_scope).unwrap_or(Self::SageMaker)
    }

    /// The suffix of the environment variable that configures the service's endpoint for SDKs,
    /// `AWS_ENDPOINT_URL_<name>`.
    pub fn environment_name(self) -> String {
        self.signing_name().to_uppercase()
    }

    /// The service's name in signatures.
    pub fn signing_name(self) -> &'static str {
        match self {
            Self::SageMaker => "sagemaker",
            Self::Athena => "athena",
            Self::Glue => "glue",
            Self::S3 => "s3",
            Self::Sts => "sts",
            Self::Iam => "iam",
            Self::LakeFormation => "lakeformation",
        }
    }
}

/// The service in the scope of the credential, `<key>/<date>/<region>/<service>/aws4_request`, which is in
/// `Authorization` or in a signed URL.
fn signed_for(call: &Call) -> Option<&str> {
    if let Some(header) = call.headers.get(AUTHORIZATION) {
        let credential = header.to_str().ok()?.split_once("Credential=")?.1.split(',').next()?;
        return service_in(credential.trim(), "/");
    }
    let credential = call.uri.query()?.split('&').find_map(|pair| pair.strip_prefix("X-Amz-Credential="))?;
    service_in(credential, "%2F").or_else(|| service_in(credential, "/"))
}

fn service_in<'a>(credential: &'a str, slash: &str) -> Option<&'a str> {
    let mut parts = credential.rsplit(slash);
    (parts.next()? == "aws4_request").then_some(())?;
    parts.next()
}

/// Reads the whole request, and finds its service and its caller.
///
/// # Errors
/// The response to a request that was not authenticated, is too large or cannot be read.
pub async fn read(
    request: Request<Body>,
    body_bytes_max: usize,
) -> Result<(Service, Caller, Call), Box<Response<Body>>> {
    let (parts, body) = request.into_parts();
    let caller =
        Caller::of(&parts.extensions).map_err(|_| SignatureError::NotSigned.into_response(Service::SageMaker))?;
    let body = read_body(body, body_bytes_max).await?;
    let call = Call { method: parts.method, uri: parts.uri, headers: parts.headers, body };
    Ok((Service::of(&call), caller, call))
}

pub(crate) async fn read_body(body: Body, bytes_max: usize) -> Result<Bytes, Box<Response<Body>>> {
    axum::body::to_bytes(body, bytes_max)
        .await
        .map_err(|_| Box::new(AwsError::body_too_large(bytes_max).into_response()))
}

/// Handles requests to AWS services that are built on this crate.
pub trait AwsHandler: Send + Sync + 'static {
    /// Handles a request. An unknown operation gets an error in the service's own format.
    fn handle(&self, service: Service, caller: Caller, call: Call) -> BoxFuture<'_, Response<Body>>;
}

#[cfg(test)]
mod tests {
    use http::header::HeaderValue;

    use super::*;

    fn call(target: Option<&'static str>, scope: Option<&str>) -> Call {
        let mut headers = HeaderMap::new();
        if let Some(target) = target {
            headers.insert(TARGET, HeaderValue::from_static(target));
        }
        if let Some(service) = scope {
            let text = format!(
                "AWS4-HMAC-SHA256 Credential=AK/20261127/us-east-1/{service}/aws4_request, SignedHeaders=host, Signature=0"
            );
            headers.insert(AUTHORIZATION, HeaderValue::from_str(&text).expect("ASCII"));
        }
        Call { method: Method::POST, uri: Uri::from_static("/"), headers, body: Bytes::new() }
    }

    #[test]
    fn the_service_is_found_by_target_then_by_signature() {
        assert_eq!(Service::of(&call(Some("SageMaker.Search"), Some("sagemaker"))), Service::SageMaker);
        assert_eq!(Service::of(&call(Some("AmazonAthena.StartQueryExecution"), None)), Service::Athena);
        assert_eq!(Service::of(&call(Some("AWSGlue.GetTable"), Some("glue"))), Service::Glue);
        assert_eq!(Service::of(&call(None, Some("s3"))), Service::S3);
        assert_eq!(Service::of(&call(None, Some("sts"))), Service::Sts);
        assert_eq!(Service::of(&call(None, Some("sagemaker"))), Service::SageMaker);
        assert_eq!(Service::of(&call(None, None)), Service::SageMaker);
        assert_eq!(Service::of(&call(Some("nonsense"), None)), Service::SageMaker);
    }
}
