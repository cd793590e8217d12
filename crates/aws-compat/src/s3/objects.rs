//! Operations on single objects: put, get, head, copy and delete.

use std::collections::BTreeMap;

use axum::body::Body;
use chrono::SecondsFormat;
use granary_auth::{Action, Resource};
use http::header::{
    ACCEPT_RANGES, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, HeaderName, HeaderValue,
    LAST_MODIFIED,
};
use http::{HeaderMap, Response, StatusCode};
use object_store::path::Path;
use object_store::{GetOptions, ObjectMeta, ObjectStoreExt, PutMode};

use super::attributes::ObjectAttributes;
use super::buckets::no_content;
use super::payload::Payload;
use super::range::{conditions_hold, parse_range};
use super::{NAMESPACE, Request, S3, S3Error, S3Result, WRITE_CONDITIONS, check_version};
use crate::object_access::arn;
use crate::object_paths::S3Uri;
use crate::url_encoding::{parse_form, percent_decoded};
use crate::xml::{Element, Xml};

/// The most keys that one call deletes, as on S3.
const DELETED_MAX: usize = 1_000;
/// The prefix of the headers with conditions on a copy's source.
const COPY_SOURCE: &str = "x-amz-copy-source-";
/// The most bytes of user metadata, as on S3.
const METADATA_BYTES_MAX: usize = 2_048;

impl S3 {
    pub(super) async fn exists(&self, path: &Path) -> Result<bool, S3Error> {
        match self.documents.store().head(path).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// The object's metadata in the store. A missing bucket is reported before a missing key.
    async fn meta(&self, request: &Request, path: &Path) -> Result<ObjectMeta, S3Error> {
        match self.documents.store().head(path).await {
            Err(object_store::Error::NotFound { .. }) => {
                self.check_bucket(&request.bucket).await?;
                Err(S3Error::no_such_key())
            }
            other => Ok(other?),
        }
    }

    pub(super) async fn put_object(&self, request: &Request) -> S3Result {
        let path = self.paths.object(&request.bucket, &request.key)?;
        let mode = match request.header("if-none-match") {
            None => PutMode::Overwrite,
            Some("*") => PutMode::Create,
            Some(_) => return Err(S3Error::not_implemented("If-None-Match with anything but * on a write")),
        };
        if request.header("if-match").is_some() {
            return Err(S3Error::not_implemented("If-Match on a write"));
        }
        request.check_conditions(&["x-amz-write-offset-bytes"])?;
        let payload = Payload::read(request)?;
        let attributes = requested_attributes(request, &payload.md5, Some(payload.crc32.clone()))?;
        let _lock = self.write_locks.lock(&path).await;
        self.check_writable(&path, false).await?;
        let etag = quoted(&payload.md5);
        let put = self.store_for(&path)?.put_opts(&path, payload.bytes.into(), mode.into()).await?;
        self.save_attributes(&path, attributes, put.e_tag.as_deref()).await;
        let mut response = Response::new(Body::empty());
        set(response.headers_mut(), ETAG, &etag);
        if request.header("x-amz-sdk-checksum-algorithm").is_some_and(|algorithm| algorithm == "CRC32") {
            set(response.headers_mut(), HeaderName::from_static("x-amz-checksum-crc32"), &payload.crc32);
        }
        Ok(response)
    }

    pub(super) async fn head_object(&self, request: &Request) -> S3Result {
        let path = self.paths.object(&request.bucket, &request.key)?;
        let meta = self.meta(request, &path).await?;
        let attributes = self.attributes(&meta).await;
        if !conditions_hold(request, "", &attributes.etag, meta.last_modified)? {
            return Ok(not_modified(&attributes));
        }
        let mut response = Response::new(Body::empty());
        if let Some(range) = parse_range(request.header("range"), meta.size)? {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            describe(response.headers_mut(), request, &meta, &attributes, Some(range));
        } else {
            describe(response.headers_mut(), request, &meta, &attributes, None);
        }
        Ok(response)
    }

    pub(super) async fn get_object(&self, request: &Request) -> S3Result {
        let path = self.paths.object(&request.bucket, &request.key)?;
        let meta = self.meta(request, &path).await?;
        let attributes = self.attributes(&meta).await;
        if !conditions_hold(request, "", &attributes.etag, meta.last_modified)? {
            return Ok(not_modified(&attributes));
        }
        let range = parse_range(request.header("range"), meta.size)?;
        let options = GetOptions { range: range.clone().map(Into::into), ..GetOptions::default() };
        let found = self.documents.store().get_opts(&path, options).await?;
        count_if_rows(request, &path);
        // If the object was replaced in the meantime, the headers must describe the bytes that are sent.
        let (meta, attributes) = if found.meta.size == meta.size && found.meta.last_modified == meta.last_modified {
            (meta, attributes)
        } else {
            let attributes = self.attributes(&found.meta).await;
            (found.meta.clone(), attributes)
        };
        let status = if range.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
        let sent = found.range.clone();
        let mut response = Response::new(Body::from_stream(found.into_stream()));
        *response.status_mut() = status;
        describe(response.headers_mut(), request, &meta, &attributes, range.map(|_| sent));
        Ok(response)
    }

    pub(super) async fn object_tagging(&self, request: &Request) -> S3Result {
        let path = self.paths.object(&request.bucket, &request.key)?;
        self.meta(request, &path).await?;
        Ok(Xml::new().root("Tagging", NAMESPACE, |xml| xml.element("TagSet", |_| {})).respond(StatusCode::OK))
    }

    pub(super) async fn delete_object(&self, request: &Request) -> S3Result {
        request.check_conditions(&WRITE_CONDITIONS)?;
        self.delete_key(&request.bucket, &request.key).await?;
        Ok(no_content())
    }

    /// Deleting a missing key succeeds.
    async fn delete_key(&self, bucket: &str, key: &str) -> Result<(), S3Error> {
        let path = self.paths.object(bucket, key)?;
        let _lock = self.write_locks.lock(&path).await;
        self.check_writable(&path, true).await?;
        match self.documents.store().delete(&path).await {
            Ok(()) => self.delete_attributes(&path).await,
            Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    pub(super) async fn delete_objects(&self, request: &Request) -> S3Result {
        let payload = Payload::read(request)?;
        let body =
            Element::parse(&payload.bytes).filter(|body| body.name == "Delete").ok_or_else(S3Error::malformed)?;
        let keyed = |object| Some((Element::child_text(object, "Key")?, object));
        let objects: Option<Vec<(&str, &Element)>> = body.children("Object").map(keyed).collect();
        let objects = objects.filter(|objects| (1..=DELETED_MAX).contains(&objects.len()));
        let objects = objects.ok_or_else(S3Error::malformed)?;
        self.check_bucket(&request.bucket).await?;
        let quiet = body.child_text("Quiet") == Some("true");
        let mut ends = Vec::with_capacity(objects.len());
        for (key, object) in objects {
            let permitted = request.access.authorize(Action::S3DeleteObject, &request.bucket, key);
            let end = match permitted.map_err(S3Error::from).and_then(|()| check_deletable(object)) {
                Ok(()) => self.delete_key(&request.bucket, key).await,
                Err(error) => Err(error),
            };
            ends.push((key, end));
        }
        let xml = Xml::new().root("DeleteResult", NAMESPACE, |xml| {
            for (key, end) in &ends {
                match end {
                    Ok(()) if quiet => {}
                    Ok(()) => xml.element("Deleted", |xml| xml.text("Key", key)),
                    Err(error) => xml.element("Error", |xml| {
                        xml.text("Key", key);
                        xml.text("Code", error.code);
                        xml.text("Message", &error.message);
                    }),
                }
            }
        });
        Ok(xml.respond(StatusCode::OK))
    }

    pub(super) async fn copy_object(&self, request: &Request) -> S3Result {
        request.check_conditions(&WRITE_CONDITIONS)?;
        let (source, query) = request
            .header("x-amz-copy-source")
            .map_or(("", ""), |source| source.split_once('?').unwrap_or((source, "")));
        check_version(parse_form(query).find(|(name, _)| name == "versionId").map(|(_, version)| version).as_deref())?;
        let source = percent_decoded(source).filter(|source| !source.is_empty());
        let source = source.ok_or_else(|| S3Error::argument("x-amz-copy-source is not bucket/key"))?;
        let source = S3Uri::parse(&format!("s3://{}", source.trim_start_matches('/')))?;
        request.access.authorize(Action::S3GetObject, &source.bucket, &source.key)?;
        let (from, to) =
            (self.paths.object(&source.bucket, &source.key)?, self.paths.object(&request.bucket, &request.key)?);
        let _lock = self.write_locks.lock(&to).await;
        self.check_writable(&to, false).await?;
        let meta = self.documents.store().head(&from).await?;
        let old = self.attributes(&meta).await;
        if !conditions_hold(request, COPY_SOURCE, &old.etag, meta.last_modified)? {
            return Err(S3Error::precondition());
        }
        // Streamed instead of copied by the store, so that it is durable on a local disk.
        let md5 = self.write_all(&to, std::slice::from_ref(&from)).await?;
        count_if_rows(request, &from);
        let replaced = request.header("x-amz-metadata-directive").is_some_and(|directive| directive == "REPLACE");
        let attributes = if replaced {
            requested_attributes(request, &md5, old.crc32)?
        } else {
            ObjectAttributes { etag: md5.clone(), ..old }
        };
        self.save_attributes(&to, attributes, None).await;
        let meta = self.documents.store().head(&to).await?;
        let xml = Xml::new().root("CopyObjectResult", NAMESPACE, |xml| {
            xml.text("ETag", quoted(&md5));
            xml.text("LastModified", meta.last_modified.to_rfc3339_opts(SecondsFormat::Millis, true));
        });
        Ok(xml.respond(StatusCode::OK))
    }
}

/// Counts the read of an object in the usage of its group, unless the object is a part of a table's log or metadata.
fn count_if_rows(request: &Request, path: &Path) {
    if path.extension() == Some("parquet") && path.parts().all(|part| part.as_ref() != "_delta_log") {
        request.access.count_read(path.as_ref());
    }
}

/// Refuses DeleteObjects as a whole if the caller has the action for none of its keys. The operation checks each again.
pub(super) fn authorize_any_key(request: &Request) -> Result<(), S3Error> {
    let body = Payload::read(request).ok().and_then(|payload| Element::parse(&payload.bytes));
    let objects = body.iter().flat_map(|body| body.children("Object")).take(DELETED_MAX);
    let (caller, mut resource) = (request.access.caller(), arn(&request.bucket, "*"));
    for key in objects.filter_map(|object| object.child_text("Key")) {
        resource = arn(&request.bucket, key);
        if caller.may(Action::S3DeleteObject, Resource::Aws(&resource))? {
            break;
        }
    }
    Ok(caller.authorize(Action::S3DeleteObject, Resource::Aws(&resource))?)
}

/// Refuses to delete another version than the current one, or to delete under a condition.
fn check_deletable(object: &Element) -> Result<(), S3Error> {
    check_version(object.child_text("VersionId"))?;
    match ["ETag", "LastModifiedTime", "Size"].iter().find(|name| object.child_text(name).is_some()) {
        Some(name) => Err(S3Error::not_implemented(&format!("{name} as a condition of a deletion"))),
        None => Ok(()),
    }
}

fn not_modified(attributes: &ObjectAttributes) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NOT_MODIFIED;
    set(response.headers_mut(), ETAG, &quoted(&attributes.etag));
    response
}

/// The attributes of an object that a request writes.
pub(super) fn requested_attributes(
    request: &Request,
    etag: &str,
    crc32: Option<String>,
) -> Result<ObjectAttributes, S3Error> {
    let mut metadata = BTreeMap::new();
    for (name, value) in &request.call.headers {
        if let (Some(name), Ok(value)) = (name.as_str().strip_prefix("x-amz-meta-"), value.to_str()) {
            metadata.insert(name.to_owned(), value.to_owned());
        }
    }
    if metadata.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > METADATA_BYTES_MAX {
        return Err(S3Error::new(
            400,
            "MetadataTooLarge",
            "Your metadata headers exceed the maximum allowed metadata size",
        ));
    }
    let content_type = request.header("content-type").map(str::to_owned);
    Ok(ObjectAttributes { etag: etag.to_owned(), crc32, content_type, metadata, ..ObjectAttributes::default() })
}

pub(super) fn quoted(etag: &str) -> String {
    format!("\"{etag}\"")
}

fn set(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(name, value);
    }
}

/// Sets the headers that describe an object, or a part of it.
fn describe(
    headers: &mut HeaderMap,
    request: &Request,
    meta: &ObjectMeta,
    attributes: &ObjectAttributes,
    part: Option<std::ops::Range<u64>>,
) {
    set(headers, ETAG, &quoted(&attributes.etag));
    set(headers, LAST_MODIFIED, &meta.last_modified.format("%a, %d %b %Y %H:%M:%S GMT").to_string());
    set(headers, ACCEPT_RANGES, "bytes");
    set(headers, CONTENT_TYPE, attributes.content_type.as_deref().unwrap_or("binary/octet-stream"));
    // A browser can only open a presigned URL. It must save the object, and not show it as a page of Granary.
    if request.has("X-Amz-Credential") {
        set(headers, CONTENT_DISPOSITION, "attachment");
    }
    for (name, value) in &attributes.metadata {
        if let Ok(name) = HeaderName::try_from(format!("x-amz-meta-{name}")) {
            set(headers, name, value);
        }
    }
    match part {
        Some(part) => {
            set(headers, CONTENT_LENGTH, &(part.end - part.start).to_string());
            let last = part.end.saturating_sub(1);
            set(headers, CONTENT_RANGE, &format!("bytes {}-{last}/{}", part.start, meta.size));
        }
        None => {
            set(headers, CONTENT_LENGTH, &meta.size.to_string());
            let wanted = request.header("x-amz-checksum-mode").is_some_and(|mode| mode.eq_ignore_ascii_case("enabled"));
            if let Some(crc32) = attributes.crc32.as_ref().filter(|_| wanted) {
                set(headers, HeaderName::from_static("x-amz-checksum-crc32"), crc32);
                set(headers, HeaderName::from_static("x-amz-checksum-type"), "FULL_OBJECT");
            }
        }
    }
}
