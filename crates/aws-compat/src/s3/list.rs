//! Lists keys in order and in pages.
//!
//! Object stores list in their own order, and a local disk in none. So each page reads every key below the prefix's
//! directory, and keeps the first ones after the page's start. Memory is bounded by the page, and the work by the
//! number of keys below the directory. With the delimiter `/` only that directory itself is read.

use std::collections::BTreeMap;

use chrono::SecondsFormat;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use granary_auth::Action;
use http::StatusCode;
use object_store::ObjectMeta;
use object_store::path::Path;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::objects::quoted;
use super::{NAMESPACE, Request, S3, S3Error, S3Result};
use crate::object_access::{ObjectAccess, arn};
use crate::xml::Xml;

/// The most keys of a page, as on S3.
const KEYS_MAX: usize = 1_000;
/// How many objects' attributes are read at the same time.
const ATTRIBUTES_IN_FLIGHT: usize = 16;
/// Characters that `encoding-type=url` does not encode.
const URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'*');

/// An entry of a list: an object, or a prefix that several keys have in common.
#[derive(Debug)]
enum Entry {
    Object(Box<ObjectMeta>),
    Common,
}

impl Entry {
    fn meta(&self) -> Option<&ObjectMeta> {
        match self {
            Self::Object(meta) => Some(meta),
            Self::Common => None,
        }
    }
}

/// The parameters of a list.
struct ListParameters<'a> {
    access: &'a ObjectAccess,
    prefix: &'a str,
    delimiter: Option<&'a str>,
    /// Only names after this one are listed.
    after: String,
    max: usize,
    encoded: bool,
}

/// The first entries after the page's start, and whether there are more.
struct Page {
    entries: BTreeMap<String, Entry>,
    max: usize,
    more: bool,
}

impl Page {
    fn add(&mut self, name: String, entry: Entry) {
        self.entries.insert(name, entry);
        if self.entries.len() > self.max {
            self.entries.pop_last();
            self.more = true;
        }
    }
}

impl S3 {
    pub(super) async fn list_objects(&self, request: &Request) -> S3Result {
        let is_v2 = request.parameter("list-type") == Some("2");
        let parameters = parse_parameters(request, is_v2)?;
        self.check_bucket(&request.bucket).await?;
        let page = self.page(&request.bucket, &parameters).await?;
        let etags = page.entries.values().map(|entry| self.etag(entry.meta().cloned())).collect::<Vec<_>>();
        let etags: Vec<Option<String>> = futures::stream::iter(etags).buffered(ATTRIBUTES_IN_FLIGHT).collect().await;
        let last = page.entries.last_key_value().map(|(name, _)| name.clone()).filter(|_| page.more);
        let name =
            |name: &str| if parameters.encoded { utf8_percent_encode(name, URL).to_string() } else { name.to_owned() };
        let xml = Xml::new().root("ListBucketResult", NAMESPACE, |xml| {
            xml.text("Name", &request.bucket);
            xml.text("Prefix", name(parameters.prefix));
            xml.optional("Delimiter", parameters.delimiter.map(name));
            xml.text("MaxKeys", parameters.max);
            xml.optional("EncodingType", parameters.encoded.then_some("url"));
            xml.text("IsTruncated", page.more);
            if is_v2 {
                xml.text("KeyCount", page.entries.len());
                xml.optional("ContinuationToken", request.parameter("continuation-token"));
                xml.optional("StartAfter", request.parameter("start-after").map(name));
                xml.optional("NextContinuationToken", last.as_deref().map(to_token));
            } else {
                xml.text("Marker", name(&parameters.after));
                xml.optional("NextMarker", last.as_deref().map(name));
            }
            for ((key, entry), etag) in page.entries.iter().zip(&etags) {
                if let (Entry::Object(meta), Some(etag)) = (entry, etag) {
                    xml.element("Contents", |xml| {
                        xml.text("Key", name(key));
                        xml.text("LastModified", meta.last_modified.to_rfc3339_opts(SecondsFormat::Millis, true));
                        xml.text("ETag", quoted(etag));
                        xml.text("Size", meta.size);
                        xml.text("StorageClass", "STANDARD");
                    });
                }
            }
            for (prefix, entry) in &page.entries {
                if matches!(entry, Entry::Common) {
                    xml.element("CommonPrefixes", |xml| xml.text("Prefix", name(prefix)));
                }
            }
        });
        Ok(xml.respond(StatusCode::OK))
    }

    async fn etag(&self, meta: Option<ObjectMeta>) -> Option<String> {
        Some(self.attributes(&meta?).await.etag)
    }

    async fn page(&self, bucket: &str, parameters: &ListParameters<'_>) -> Result<Page, S3Error> {
        let mut page = Page { entries: BTreeMap::new(), max: parameters.max, more: false };
        let root = self.paths.bucket(bucket)?;
        let Ok(directory) = self.paths.directory(bucket, parameters.prefix) else {
            // No key can have this prefix.
            return Ok(page);
        };
        parameters.access.authorize_path(Action::S3ListBucket, &arn(bucket, parameters.prefix), &directory)?;
        if parameters.max == 0 {
            return Ok(page);
        }
        if parameters.delimiter == Some("/") {
            self.one_directory(&root, &directory, parameters, &mut page).await?;
        } else {
            self.add_all(&root, self.documents.store().list(Some(&directory)), parameters, &mut page).await?;
        }
        Ok(page)
    }

    /// Adds the objects that the caller may see. That can take a request to the store, so it is checked last.
    async fn add_all(
        &self,
        root: &Path,
        found: BoxStream<'static, object_store::Result<ObjectMeta>>,
        parameters: &ListParameters<'_>,
        page: &mut Page,
    ) -> Result<(), S3Error> {
        let is_wanted = |meta: &ObjectMeta| {
            let key = self.paths.key_of(root, &meta.location);
            std::future::ready(key.is_some_and(|key| key.starts_with(parameters.prefix) && key > parameters.after))
        };
        let mut found = parameters.access.listed(found.try_filter(is_wanted).err_into::<S3Error>().boxed());
        while let Some(meta) = found.try_next().await? {
            self.add(root, meta, parameters, page);
        }
        Ok(())
    }

    /// Adds an object, or the part of its key up to the delimiter.
    fn add(&self, root: &Path, meta: ObjectMeta, parameters: &ListParameters<'_>, page: &mut Page) {
        let Some(key) = self.paths.key_of(root, &meta.location).filter(|key| key.starts_with(parameters.prefix)) else {
            return;
        };
        let rest = &key[parameters.prefix.len()..];
        let common = parameters.delimiter.and_then(|delimiter| Some(rest.find(delimiter)? + delimiter.len()));
        match common {
            Some(end) => {
                let common = key[..parameters.prefix.len() + end].to_owned();
                if common.as_str() > parameters.after.as_str() {
                    page.add(common, Entry::Common);
                }
            }
            None if key.as_str() > parameters.after.as_str() => page.add(key, Entry::Object(Box::new(meta))),
            None => {}
        }
    }

    async fn one_directory(
        &self,
        root: &Path,
        directory: &Path,
        parameters: &ListParameters<'_>,
        page: &mut Page,
    ) -> Result<(), S3Error> {
        let found = self.documents.store().list_with_delimiter(Some(directory)).await?;
        let objects = futures::stream::iter(found.objects).map(Ok).boxed();
        self.add_all(root, objects, parameters, page).await?;
        for path in found.common_prefixes {
            let Some(key) = self.paths.key_of(root, &path) else { continue };
            let common = format!("{key}/");
            if !common.starts_with(parameters.prefix)
                || common <= parameters.after
                || !parameters.access.may_list(&path)?
            {
                continue;
            }
            // A local disk keeps empty directories.
            if self.documents.store().list(Some(&path)).next().await.transpose()?.is_some() {
                page.add(common, Entry::Common);
            }
        }
        Ok(())
    }
}

fn parse_parameters(request: &Request, is_v2: bool) -> Result<ListParameters<'_>, S3Error> {
    let max = match request.parameter("max-keys") {
        None | Some("") => KEYS_MAX,
        Some(text) => {
            let max: usize = text
                .parse()
                .map_err(|_| S3Error::argument("Provided max-keys not an integer or within integer range"))?;
            max.min(KEYS_MAX)
        }
    };
    let after = if is_v2 {
        match request.parameter("continuation-token") {
            Some(token) => {
                parse_token(token).ok_or_else(|| S3Error::argument("The continuation token provided is incorrect"))?
            }
            None => request.parameter("start-after").unwrap_or_default().to_owned(),
        }
    } else {
        request.parameter("marker").unwrap_or_default().to_owned()
    };
    Ok(ListParameters {
        access: &request.access,
        prefix: request.parameter("prefix").unwrap_or_default(),
        delimiter: request.parameter("delimiter").filter(|delimiter| !delimiter.is_empty()),
        after,
        max,
        encoded: request.parameter("encoding-type") == Some("url"),
    })
}

/// The token of a page that ended with `name`, encoded so that no client mistakes it for a key.
fn to_token(name: &str) -> String {
    super::payload::hex(name.as_bytes())
}

fn parse_token(token: &str) -> Option<String> {
    let digit = |at: usize| token.get(at..at + 2).and_then(|pair| u8::from_str_radix(pair, 16).ok());
    let bytes: Option<Vec<u8>> = (0..token.len()).step_by(2).map(digit).collect();
    String::from_utf8(bytes?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_can_be_decoded() {
        for name in ["", "a/b", "é \u{1}"] {
            assert_eq!(parse_token(&to_token(name)).as_deref(), Some(name));
        }
        assert!(parse_token("abc").is_none() && parse_token("zz").is_none() && parse_token("ff").is_none());
    }

    #[test]
    fn a_page_contains_the_first_names_in_any_input_order() {
        let mut page = Page { entries: BTreeMap::new(), max: 2, more: false };
        for name in ["c", "a", "a", "d", "b"] {
            page.add(name.to_owned(), Entry::Common);
        }
        assert_eq!(page.entries.keys().collect::<Vec<_>>(), ["a", "b"]);
        assert!(page.more);
    }
}
