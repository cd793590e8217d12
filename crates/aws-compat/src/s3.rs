//! A small S3 server over the warehouse's object store (ADR 12): path style, REST-XML.
//!
//! It supports the calls of AWS's SDKs, awswrangler and common scripts, and names what it does not support in its
//! errors. Bodies are in memory, up to the API's limit; larger objects are uploaded in parts.
//!
//! [`crate::object_paths`] maps keys to files. What S3 stores in addition to an object's bytes (MD5, type, metadata) is
//! in a separate document, see [`attributes`]. Files of feature groups can be read but not changed, see [`protection`].

mod attributes;
mod buckets;
mod encryption;
mod list;
mod multipart;
mod objects;
mod payload;
mod protection;
mod range;
mod restrictions;

use std::sync::Arc;

use axum::body::Body;
use futures::FutureExt;
use futures::future::{self, BoxFuture};
use granary_api::aws::Call;
use granary_auth::{Action, Caller};
use granary_query::GuardedQueryService;
use granary_runtime::{Runtime, TaskKind};
use http::{Method, Response, StatusCode};

pub(crate) use attributes::delete_orphaned_attributes;

use crate::Settings;
use crate::documents::Documents;
use crate::object_access::ObjectAccess;
use crate::object_paths::{ObjectPaths, PathError};
use crate::url_encoding::{parse_form, percent_decoded};
use crate::xml::Xml;
use attributes::WriteLocks;

/// The XML namespace of S3's documents.
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// An error as S3 returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct S3Error {
    status: StatusCode,
    code: &'static str,
    message: String,
}

impl S3Error {
    fn new(status: u16, code: &'static str, message: impl Into<String>) -> Self {
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self { status, code, message: message.into() }
    }

    fn no_such_key() -> Self {
        Self::new(404, "NoSuchKey", "The specified key does not exist.")
    }

    fn no_such_bucket() -> Self {
        Self::new(404, "NoSuchBucket", "The specified bucket does not exist")
    }

    fn not_implemented(what: &str) -> Self {
        Self::new(501, "NotImplemented", format!("Granary's S3 does not serve {what}"))
    }

    fn malformed() -> Self {
        Self::new(
            400,
            "MalformedXML",
            "The XML you provided was not well-formed or did not validate against our published schema",
        )
    }

    fn argument(message: impl Into<String>) -> Self {
        Self::new(400, "InvalidArgument", message)
    }

    fn respond(self, head: bool) -> Response<Body> {
        if head {
            // The response to a HEAD has no body. SDKs derive the error code from the status.
            let mut response = Response::new(Body::empty());
            *response.status_mut() = self.status;
            return response;
        }
        let mut xml = Xml::new();
        xml.element("Error", |xml| {
            xml.text("Code", self.code);
            xml.text("Message", &self.message);
            xml.text("RequestId", "see-x-amzn-requestid");
        });
        xml.respond(self.status)
    }
}

impl From<granary_types::Error> for S3Error {
    /// Converts the error of a permission check.
    fn from(error: granary_types::Error) -> Self {
        match error.kind {
            granary_types::ErrorKind::Forbidden => Self::new(403, "AccessDenied", error.message),
            _ => Self::new(503, "ServiceUnavailable", error.message),
        }
    }
}

/// The response to a call that is refused before it is parsed.
pub(crate) fn refusal(error: granary_types::Error, call: &Call) -> Response<Body> {
    S3Error::from(error).respond(call.method == Method::HEAD)
}

impl From<PathError> for S3Error {
    fn from(error: PathError) -> Self {
        let message = error.to_string();
        match error {
            PathError::InvalidBucket => Self::new(400, "InvalidBucketName", message),
            PathError::KeyTooLong => Self::new(400, "KeyTooLongError", message),
            PathError::EmptySegment(_) | PathError::InvalidUri(_) => Self::argument(message),
            PathError::Private(_) | PathError::OtherBucket(_) => Self::new(403, "AccessDenied", message),
        }
    }
}

impl From<object_store::Error> for S3Error {
    fn from(error: object_store::Error) -> Self {
        use object_store::Error;
        match error {
            Error::NotFound { .. } => Self::no_such_key(),
            Error::AlreadyExists { .. } | Error::Precondition { .. } => Self::precondition(),
            Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
                Self::new(403, "AccessDenied", "the object store under Granary refuses it")
            }
            error if is_taken_by_directory(&error) => Self::argument(
                "on a local disk a key cannot also be the folder of another key: a file or directory of that name is there",
            ),
            error => {
                tracing::warn!(error = %error, "object store failed for an s3 request");
                Self::new(500, "InternalError", granary_types::with_causes(&error))
            }
        }
    }
}

impl S3Error {
    fn precondition() -> Self {
        Self::new(412, "PreconditionFailed", "At least one of the pre-conditions you specified did not hold")
    }
}

/// Whether a local disk has a directory where a file should be, or the reverse.
fn is_taken_by_directory(error: &object_store::Error) -> bool {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(error) = cause {
        if let Some(io) = error.downcast_ref::<std::io::Error>() {
            use std::io::ErrorKind;
            return matches!(io.kind(), ErrorKind::IsADirectory | ErrorKind::NotADirectory | ErrorKind::AlreadyExists);
        }
        cause = error.source();
    }
    false
}

/// The result of an operation.
type S3Result = Result<Response<Body>, S3Error>;

/// The action that an operation needs, and the operation, which does nothing until it is awaited.
type Operation<'a> = (Action, BoxFuture<'a, S3Result>);

/// S3 over a warehouse. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct S3 {
    runtime: Runtime,
    documents: Documents,
    query: GuardedQueryService,
    paths: Arc<ObjectPaths>,
    settings: Settings,
    write_locks: WriteLocks,
}

/// A parsed call.
struct Request {
    access: ObjectAccess,
    call: Call,
    bucket: String,
    key: String,
    /// Decoded parameters in order. A flag such as `?uploads` has an empty value.
    parameters: Vec<(String, String)>,
}

impl Request {
    fn of(access: ObjectAccess, call: Call) -> Result<Self, S3Error> {
        let path = call.uri.path().trim_start_matches('/');
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        let text =
            |part| percent_decoded(part).ok_or_else(|| S3Error::argument("the path is not UTF-8 in percent-encoding"));
        let (bucket, key) = (text(bucket)?, text(key)?);
        let parameters = parse_form(call.uri.query().unwrap_or_default()).collect();
        Ok(Self { access, call, bucket, key, parameters })
    }

    fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    fn has(&self, name: &str) -> bool {
        self.parameter(name).is_some()
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.call.headers.get(name)?.to_str().ok()
    }

    /// Refuses other parameters than these. S3 names operations by parameters, so one that is added later would otherwise
    /// be taken for a plain put or delete.
    fn check_parameters(&self, known: &[&str]) -> Result<(), S3Error> {
        // Parts of signed URLs, and hints.
        let is_neutral = |name: &str| {
            ["x-", "X-", "response-", "content-"].iter().any(|prefix| name.starts_with(prefix))
                || ["", "AWSAccessKeyId", "Expires", "Signature"].contains(&name)
        };
        let unknown = self.parameters.iter().find(|(name, _)| !known.contains(&name.as_str()) && !is_neutral(name));
        unknown.map_or(Ok(()), |(name, _)| Err(S3Error::not_implemented(&format!("?{name}"))))
    }

    /// Refuses conditions that are not evaluated, because a conditional request must not run unconditionally.
    fn check_conditions(&self, unsupported: &[&'static str]) -> Result<(), S3Error> {
        match unsupported.iter().find(|name| self.header(name).is_some()) {
            Some(name) => Err(S3Error::not_implemented(&format!("{name} on this call"))),
            None => Ok(()),
        }
    }

    /// Refuses every version of an object except the current one, which S3 calls `null`.
    fn check_version(&self) -> Result<(), S3Error> {
        check_version(self.parameter("versionId"))
    }
}

fn check_version(version: Option<&str>) -> Result<(), S3Error> {
    match version {
        None | Some("null") => Ok(()),
        Some(_) => Err(S3Error::not_implemented("versions of objects")),
    }
}

const BUCKET_PARAMETERS: [&str; 16] = [
    "continuation-token",
    "delete",
    "delimiter",
    "encoding-type",
    "encryption",
    "fetch-owner",
    "list-type",
    "location",
    "marker",
    "max-keys",
    "policy",
    "prefix",
    "start-after",
    "tagging",
    "versioning",
    "versions",
];
const OBJECT_PARAMETERS: [&str; 5] = ["partNumber", "tagging", "uploadId", "uploads", "versionId"];

/// The headers with S3's conditions of a write.
const WRITE_CONDITIONS: [&str; 5] = [
    "if-match",
    "if-none-match",
    "x-amz-if-match-last-modified-time",
    "x-amz-if-match-size",
    "x-amz-write-offset-bytes",
];

impl S3 {
    pub(crate) fn new(
        runtime: Runtime,
        documents: Documents,
        query: GuardedQueryService,
        paths: Arc<ObjectPaths>,
        settings: Settings,
    ) -> Self {
        let s3 = Self { runtime, documents, query, paths, settings, write_locks: WriteLocks::default() };
        if s3.settings.s3_enabled {
            let sweeping = s3.clone();
            s3.runtime.spawn(TaskKind::Service, "s3 uploads", async move { sweeping.sweep_uploads().await });
        }
        s3
    }

    pub(crate) async fn handle(&self, caller: Caller, call: Call) -> Response<Body> {
        let head = call.method == Method::HEAD;
        let access = ObjectAccess::new(caller, self.query.catalog(), self.documents.clone(), Arc::clone(&self.paths));
        let answered = match self.settings.s3_enabled {
            true => match Request::of(access, call) {
                Ok(request) => self.run(request).await,
                Err(error) => Err(error),
            },
            false => Err(S3Error::not_implemented(
                "anything here: s3.enabled is off. Point AWS_ENDPOINT_URL_S3 at the object store itself",
            )),
        };
        answered.unwrap_or_else(|error| {
            tracing::debug!(code = error.code, message = error.message, "s3 request refused");
            error.respond(head)
        })
    }

    async fn run(&self, request: Request) -> S3Result {
        let (action, operation) = match (request.bucket.is_empty(), request.key.is_empty()) {
            (true, true) if request.call.method == Method::GET => {
                (Action::S3ListAllMyBuckets, self.list_buckets().boxed())
            }
            (true, _) => return Err(S3Error::new(405, "MethodNotAllowed", "only GET is for no bucket at all")),
            (false, true) => self.bucket_operation(&request)?,
            (false, false) => self.object_operation(&request)?,
        };
        if action == Action::S3DeleteObject && request.key.is_empty() {
            objects::authorize_any_key(&request)?;
        } else {
            request.access.authorize(action, &request.bucket, &request.key)?;
        }
        let path = self.paths.object(&request.bucket, &request.key).ok();
        let group = path.and_then(|path| self.encrypting_group(&path));
        let kms_key = group.as_ref().and_then(|group| self.paths.warehouse().kms_key_in_effect(group));
        request.check_restrictions(&self.settings.account_id, kms_key)?;
        operation.await
    }

    fn bucket_operation<'a>(&'a self, request: &'a Request) -> Result<Operation<'a>, S3Error> {
        request.check_parameters(&BUCKET_PARAMETERS)?;
        let bucket = request.bucket.as_str();
        let absent = |code, message: &str| future::err(S3Error::new(404, code, message)).boxed();
        Ok(match request.call.method {
            Method::GET if request.has("location") => {
                (Action::S3GetBucketLocation, self.bucket_location(bucket).boxed())
            }
            Method::GET if request.has("policy") => {
                (Action::S3GetBucketPolicy, absent("NoSuchBucketPolicy", "The bucket policy does not exist"))
            }
            Method::GET if request.has("versioning") => {
                (Action::S3GetBucketVersioning, self.bucket_versioning(bucket).boxed())
            }
            Method::GET if request.has("encryption") => {
                let code = "ServerSideEncryptionConfigurationNotFoundError";
                let message = "The server side encryption configuration was not found";
                (Action::S3GetEncryptionConfiguration, absent(code, message))
            }
            Method::GET if request.has("tagging") => {
                (Action::S3GetBucketTagging, absent("NoSuchTagSet", "The TagSet does not exist"))
            }
            Method::GET if request.has("versions") => return Err(S3Error::not_implemented("versions of objects")),
            Method::GET => (Action::S3ListBucket, self.list_objects(request).boxed()),
            Method::HEAD => (Action::S3ListBucket, self.head_bucket(bucket).boxed()),
            Method::PUT if request.has("policy") => {
                (Action::S3PutBucketPolicy, self.put_bucket_policy(request).boxed())
            }
            Method::PUT if request.parameters.is_empty() => {
                (Action::S3CreateBucket, self.create_bucket(bucket).boxed())
            }
            Method::DELETE if request.has("policy") => {
                (Action::S3DeleteBucketPolicy, self.delete_bucket_policy(bucket).boxed())
            }
            Method::DELETE if request.parameters.is_empty() => {
                (Action::S3DeleteBucket, self.delete_bucket(bucket).boxed())
            }
            Method::POST if request.has("delete") => (Action::S3DeleteObject, self.delete_objects(request).boxed()),
            ref method => return Err(S3Error::not_implemented(&format!("{method} on a bucket with these parameters"))),
        })
    }

    fn object_operation<'a>(&'a self, request: &'a Request) -> Result<Operation<'a>, S3Error> {
        request.check_parameters(&OBJECT_PARAMETERS)?;
        request.check_version()?;
        Ok(match request.call.method {
            Method::GET | Method::HEAD if request.has("partNumber") => {
                return Err(S3Error::not_implemented("a part of an object by its number"));
            }
            Method::GET if request.has("uploadId") => return Err(S3Error::not_implemented("a list of parts")),
            Method::GET if request.has("tagging") => (Action::S3GetObjectTagging, self.object_tagging(request).boxed()),
            Method::GET => (Action::S3GetObject, self.get_object(request).boxed()),
            Method::HEAD => (Action::S3GetObject, self.head_object(request).boxed()),
            Method::PUT if request.has("tagging") => return Err(S3Error::not_implemented("tags of objects")),
            Method::PUT if request.has("partNumber") => (Action::S3PutObject, self.upload_part(request).boxed()),
            Method::PUT if request.header("x-amz-copy-source").is_some() => {
                (Action::S3PutObject, self.copy_object(request).boxed())
            }
            Method::PUT => (Action::S3PutObject, self.put_object(request).boxed()),
            Method::POST if request.has("uploads") => (Action::S3PutObject, self.create_upload(request).boxed()),
            Method::POST if request.has("uploadId") => (Action::S3PutObject, self.complete_upload(request).boxed()),
            Method::DELETE if request.has("uploadId") => {
                (Action::S3AbortMultipartUpload, self.abort_upload(request).boxed())
            }
            Method::DELETE if request.has("tagging") => return Err(S3Error::not_implemented("tags of objects")),
            Method::DELETE => (Action::S3DeleteObject, self.delete_object(request).boxed()),
            _ => return Err(S3Error::not_implemented(&format!("{} on an object", request.call.method))),
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::{HeaderMap, HeaderName, HeaderValue};

    use super::*;
    use crate::tests::services;

    /// An S3 in memory, without feature groups.
    pub(super) async fn s3() -> S3 {
        services("file:///lake").await.s3.clone()
    }

    /// Sends a call and returns the status, headers and body of the response.
    pub(super) async fn call(
        s3: &S3,
        method: Method,
        uri: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> (u16, HeaderMap, String) {
        let pairs = headers.iter().map(|(name, value)| {
            let name = HeaderName::try_from(*name).expect("a name");
            (name, HeaderValue::try_from(*value).expect("a value"))
        });
        let (uri, body) = (uri.parse().expect("a URI"), Bytes::copy_from_slice(body.as_bytes()));
        let response = s3.handle(Caller::trusted(), Call { method, uri, headers: pairs.collect(), body }).await;
        let (head, body) = response.into_parts();
        let body = axum::body::to_bytes(body, usize::MAX).await.expect("a body");
        (head.status.as_u16(), head.headers, String::from_utf8_lossy(&body).into_owned())
    }

    #[tokio::test]
    async fn conditions_are_evaluated_or_refused() {
        let s3 = s3().await;
        let put = call(&s3, Method::PUT, "/bucket/a", &[], "content").await;
        assert_eq!(put.0, 200);
        let etag = put.1["etag"].to_str().expect("text").to_owned();
        let source = ("x-amz-copy-source", "bucket/a");
        let (get, head, copy) = (Method::GET, Method::HEAD, Method::PUT);
        for (method, uri, headers, status) in [
            (&get, "/bucket/a?versionId=null", vec![], 200),
            (&get, "/bucket/a?versionId=abc", vec![], 501),
            (&get, "/bucket/a?partNumber=1", vec![], 501),
            (&Method::DELETE, "/bucket/a?versionId=abc", vec![], 501),
            (&Method::DELETE, "/bucket/a", vec![("if-match", "\"x\"")], 501),
            (&head, "/bucket/a", vec![("if-none-match", etag.as_str())], 304),
            (&head, "/bucket/a", vec![("if-none-match", etag.as_str()), ("range", "bytes=0-1")], 304),
            (&copy, "/bucket/b", vec![source, ("if-none-match", "*")], 501),
            (&copy, "/bucket/b", vec![source, ("x-amz-copy-source-if-match", "\"x\"")], 412),
            (&copy, "/bucket/b", vec![source, ("x-amz-copy-source-if-none-match", etag.as_str())], 412),
            (&copy, "/bucket/b", vec![("x-amz-copy-source", "bucket/a?versionId=x")], 501),
            (&get, "/bucket/b", vec![], 404),
            (&copy, "/bucket/b", vec![source, ("x-amz-copy-source-if-match", etag.as_str())], 200),
        ] {
            let answered = call(&s3, method.clone(), uri, &headers, "").await;
            assert_eq!(answered.0, status, "{method} {uri} {headers:?}: {}", answered.2);
        }
    }

    #[tokio::test]
    async fn completing_an_upload_refuses_conditions_and_deletes_the_parts() {
        let s3 = s3().await;
        let begun = call(&s3, Method::POST, "/bucket/a?uploads", &[], "").await.2;
        let id = begun.split("UploadId>").nth(1).and_then(|text| text.split('<').next()).expect("an id").to_owned();
        let part = call(&s3, Method::PUT, &format!("/bucket/a?partNumber=1&uploadId={id}"), &[], "content").await;
        let etag = part.1["etag"].to_str().expect("text").to_owned();
        let body = format!(
            "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
        );
        let uri = format!("/bucket/a?uploadId={id}");
        assert_eq!(call(&s3, Method::POST, &uri, &[("if-none-match", "*")], &body).await.0, 501);
        assert_eq!(call(&s3, Method::POST, &uri, &[], &body).await.0, 200);
        assert_eq!(call(&s3, Method::GET, "/bucket/a", &[], "").await.2, "content");
        assert_eq!(s3.documents.list(&s3.documents.path(&["s3", "uploads"])).await.expect("a list"), []);
    }

    #[tokio::test]
    async fn conditional_and_versioned_deletions_are_refused_for_each_key() {
        let s3 = s3().await;
        assert_eq!(call(&s3, Method::PUT, "/bucket/a", &[], "content").await.0, 200);
        let body = "<Delete><Object><Key>a</Key><VersionId>x</VersionId></Object><Object><Key>a</Key><ETag>y</ETag></Object></Delete>";
        let (status, _, text) = call(&s3, Method::POST, "/bucket?delete", &[], body).await;
        assert_eq!((status, text.matches("<Code>NotImplemented</Code>").count()), (200, 2), "{text}");
        assert_eq!(call(&s3, Method::GET, "/bucket/a", &[], "").await.0, 200);
    }
}
