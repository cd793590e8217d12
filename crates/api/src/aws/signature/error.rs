//! Signature errors, with the codes and the response format of the service that the request is for.

use std::fmt;

use axum::body::Body;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};

use crate::aws::Service;
use crate::aws::error::AwsError;

/// Why a signature was refused. The errors contain nothing that would help to guess a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SignatureError {
    /// The request has no signature.
    NotSigned,
    /// A part is missing or ill-formed.
    Incomplete(&'static str),
    /// A header that must be signed is not. Contains its name.
    UnsignedHeader(String),
    /// The signature is for another service or another day.
    WrongScope(String),
    /// The access key is not known.
    UnknownKey,
    /// The access key was revoked or has expired. Says which.
    EndedKey(&'static str),
    /// The signature does not match the request.
    WrongSignature,
    /// The hash in `X-Amz-Content-Sha256` is not the hash of the body.
    WrongBodyHash,
    /// The request was signed too long ago.
    TooOld {
        /// Its age.
        seconds: i64,
    },
    /// The request was signed in the future.
    InFuture {
        /// The difference to our clock.
        seconds: i64,
    },
    /// The lifetime of a signed URL is over.
    Expired,
    /// The signing method is not supported.
    Unsupported(&'static str),
}

impl SignatureError {
    /// The error's code. S3 has its own codes.
    pub fn code(&self, service: Service) -> &'static str {
        let s3 = service == Service::S3;
        match self {
            Self::NotSigned if s3 => "AccessDenied",
            Self::NotSigned => "MissingAuthenticationTokenException",
            Self::Incomplete(_) if s3 => "AuthorizationHeaderMalformed",
            Self::Incomplete(_) => "IncompleteSignatureException",
            Self::WrongScope(_) if s3 => "AuthorizationHeaderMalformed",
            Self::UnsignedHeader(_) | Self::Expired if s3 => "AccessDenied",
            Self::UnknownKey | Self::EndedKey(_) if s3 => "InvalidAccessKeyId",
            Self::UnknownKey | Self::EndedKey(_) => "UnrecognizedClientException",
            Self::WrongSignature if s3 => "SignatureDoesNotMatch",
            Self::WrongBodyHash if s3 => "XAmzContentSHA256Mismatch",
            Self::TooOld { .. } | Self::InFuture { .. } if s3 => "RequestTimeTooSkewed",
            Self::Unsupported(_) => "NotImplemented",
            _ => "InvalidSignatureException",
        }
    }

    /// The HTTP status: 400 for an ill-formed request, 403 for a request that is not allowed.
    pub fn status(&self, service: Service) -> StatusCode {
        match self {
            Self::Incomplete(_) | Self::WrongBodyHash => StatusCode::BAD_REQUEST,
            Self::WrongScope(_) if service == Service::S3 => StatusCode::BAD_REQUEST,
            Self::Unsupported(_) => StatusCode::NOT_IMPLEMENTED,
            _ => StatusCode::FORBIDDEN,
        }
    }

    /// The message to the caller, in AWS's words where they are known.
    pub fn message(&self) -> String {
        match self {
            Self::NotSigned => "Missing Authentication Token".to_owned(),
            Self::Incomplete(what) | Self::Unsupported(what) | Self::EndedKey(what) => (*what).to_owned(),
            Self::UnsignedHeader(name) => {
                format!("There were headers present in the request which were not signed: {name}")
            }
            Self::WrongScope(what) => what.clone(),
            Self::UnknownKey => "The security token included in the request is invalid.".to_owned(),
            Self::WrongSignature => "The request signature we calculated does not match the signature you provided. \
                                     Check your AWS Secret Access Key and signing method."
                .to_owned(),
            Self::WrongBodyHash => "X-Amz-Content-Sha256 is not the hash of the body that came".to_owned(),
            Self::TooOld { seconds } => format!("Signature expired: the request was signed {seconds} seconds ago"),
            Self::InFuture { seconds } => format!("Signature not yet current: signed {seconds} seconds in the future"),
            Self::Expired => "Request has expired".to_owned(),
        }
    }

    /// The response in the service's format.
    pub fn into_response(self, service: Service) -> Response<Body> {
        let (status, code, message) = (self.status(service), self.code(service), self.message());
        // The message may contain text of the request.
        let in_xml = || message.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        match service {
            Service::S3 => xml(status, &format!("<Error><Code>{code}</Code><Message>{}</Message></Error>", in_xml())),
            Service::Sts | Service::Iam => xml(
                status,
                &format!(
                    "<ErrorResponse><Error><Type>Sender</Type><Code>{code}</Code><Message>{}</Message></Error></ErrorResponse>",
                    in_xml()
                ),
            ),
            _ => axum::response::IntoResponse::into_response(AwsError::new(status, code, message)),
        }
    }
}

impl fmt::Display for SignatureError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message())
    }
}

fn xml(status: StatusCode, element: &str) -> Response<Body> {
    let mut response = Response::new(Body::from(format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n{element}")));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    response
}
