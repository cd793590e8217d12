//! Maps `s3://bucket/key` to paths in the warehouse's object store.
//!
//! A bucket is mapped as in the offline store: to the warehouse's own bucket, or to a directory in the warehouse. The
//! segments of a key become directories and a file. Segments with a special meaning in a file system are escaped with
//! percent signs, so that every key is one file below its bucket and can be converted back:
//!
//! | segment | escaped as |
//! |---|---|
//! | `.` and `..` | `%2E`, `%2E%2E` |
//! | a control character, a backslash | `%` and two hexadecimal digits |
//! | a `#` followed only by digits, which marks unfinished files | `%23` |
//! | a `%` before two digits that would be read as one of these escapes | `%25` |
//! | the empty segment after a final slash | `%` |

use std::sync::Arc;

use granary_offline_store::Warehouse;
use granary_types::names::fold_case;
use object_store::path::Path;
use thiserror::Error as ThisError;

/// The longest key, in bytes, as on S3.
const KEY_BYTES_MAX: usize = 1_024;
/// The longest file name on common file systems, in bytes.
const SEGMENT_BYTES_MAX: usize = 255;
/// On a local disk, file names can temporarily be longer: `~note` is appended for an object's attributes, and `#` with
/// up to 39 digits until the file is complete.
const LOCAL_SEGMENT_BYTES_MAX: usize = SEGMENT_BYTES_MAX - "~note".len() - 40;

/// Why a bucket or key cannot be mapped to a path.
#[derive(Debug, Clone, PartialEq, Eq, ThisError)]
pub(crate) enum PathError {
    #[error("The specified bucket is not valid.")]
    InvalidBucket,
    #[error("Your key is too long")]
    KeyTooLong,
    #[error("a key has no empty parts: {0:?} begins with a slash or has two in a row")]
    EmptySegment(String),
    #[error("{0:?} is not s3://bucket/key")]
    InvalidUri(String),
    #[error("{0:?} is one of Granary's own objects, or holds them")]
    Private(String),
    #[error("tables and results are in the object store of the warehouse, which is bucket {0:?}")]
    OtherBucket(String),
}

/// Maps the buckets and keys of one warehouse.
#[derive(Debug)]
pub(crate) struct ObjectPaths {
    warehouse: Arc<Warehouse>,
    /// Directories of Granary's own objects, which no key may name when the warehouse is itself a bucket.
    private: [Path; 2],
    /// The longest segment of a path, in bytes.
    segment_bytes_max: usize,
}

/// A bucket and a key or prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct S3Uri {
    pub(crate) bucket: String,
    pub(crate) key: String,
}

impl S3Uri {
    pub(crate) fn parse(text: &str) -> Result<Self, PathError> {
        let invalid = || PathError::InvalidUri(text.to_owned());
        let rest =
            ["s3://", "s3a://", "s3n://"].iter().find_map(|scheme| text.strip_prefix(scheme)).ok_or_else(invalid)?;
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.is_empty() { Err(invalid()) } else { Ok(Self { bucket: bucket.to_owned(), key: key.to_owned() }) }
    }
}

impl ObjectPaths {
    pub(crate) fn new(warehouse: Arc<Warehouse>) -> Result<Self, granary_offline_store::Error> {
        let documents = warehouse.private_directory()?;
        // Objects that test the warehouse are next to the documents.
        let probes = Path::from(format!("{documents}_probe"));
        let segment_bytes_max = if warehouse.is_local() { LOCAL_SEGMENT_BYTES_MAX } else { SEGMENT_BYTES_MAX };
        Ok(Self { private: [documents, probes], segment_bytes_max, warehouse })
    }

    pub(crate) fn warehouse(&self) -> &Warehouse {
        &self.warehouse
    }

    /// The directory of a bucket.
    pub(crate) fn bucket(&self, bucket: &str) -> Result<Path, PathError> {
        if !is_bucket_name(bucket) {
            return Err(PathError::InvalidBucket);
        }
        self.warehouse.bucket(bucket).map_err(|_| PathError::InvalidBucket)
    }

    /// The file of an object.
    pub(crate) fn object(&self, bucket: &str, key: &str) -> Result<Path, PathError> {
        let bucket = self.bucket(bucket)?;
        if key.is_empty() {
            return Err(PathError::EmptySegment(String::new()));
        }
        if key.len() > KEY_BYTES_MAX {
            return Err(PathError::KeyTooLong);
        }
        let folder = key.ends_with('/');
        let path = self.path_below(&bucket, key.strip_suffix('/').unwrap_or(key))?;
        if self.is_private(&path) {
            return Err(PathError::Private(key.to_owned()));
        }
        Ok(if folder { join(&path, "%") } else { path })
    }

    /// Whether a path is among the private objects of this warehouse, or of another one in the same bucket or
    /// directory. A table has a directory of that name too, which is part of the table.
    fn is_private(&self, path: &Path) -> bool {
        let folded = fold_case(&format!("/{path}/"));
        let is_in_table = |at: usize| folded[..at].strip_suffix("/data").is_some_and(is_group_directory);
        self.private.iter().any(|private| path.prefix_matches(private))
            || folded.match_indices("/_granary/").any(|(at, _)| !is_in_table(at))
    }

    /// The directory that contains all keys with `prefix`: the prefix up to its last slash.
    pub(crate) fn directory(&self, bucket: &str, prefix: &str) -> Result<Path, PathError> {
        let bucket = self.bucket(bucket)?;
        match prefix.rsplit_once('/') {
            Some((directory, _)) => self.path_below(&bucket, directory),
            None => Ok(bucket),
        }
    }

    fn path_below(&self, bucket: &Path, key: &str) -> Result<Path, PathError> {
        if key.len() > KEY_BYTES_MAX {
            return Err(PathError::KeyTooLong);
        }
        key.split('/').try_fold(bucket.clone(), |path, segment| {
            let encoded = encode(segment);
            match encoded.len() {
                0 => Err(PathError::EmptySegment(key.to_owned())),
                len if len <= self.segment_bytes_max => Ok(join(&path, &encoded)),
                _ => Err(PathError::KeyTooLong),
            }
        })
    }

    /// The key of a file in a bucket; `None` for a file that is not a user's object.
    pub(crate) fn key_of(&self, bucket: &Path, path: &Path) -> Option<String> {
        // The store hides most unfinished files, except those with another `#` in the name.
        if self.is_private(path) || path.filename().is_some_and(is_unfinished) {
            return None;
        }
        let segments: Vec<String> = path.prefix_match(bucket)?.map(|part| decode(part.as_ref())).collect();
        match segments.split_last() {
            Some((last, folder)) if last == "%" => Some(format!("{}/", folder.join("/"))),
            Some(_) => Some(segments.join("/")),
            None => None,
        }
    }

    /// The directory of a table's location, for the query service. The table reads all files below it, so it must not
    /// contain Granary's own objects.
    pub(crate) fn table_directory(&self, location: &str) -> Result<String, PathError> {
        let uri = S3Uri::parse(location)?;
        let key = if uri.key.is_empty() || uri.key.ends_with('/') { uri.key } else { format!("{}/", uri.key) };
        let directory = self.directory(&uri.bucket, &key)?;
        if self.is_private(&directory) || self.private.iter().any(|private| private.prefix_matches(&directory)) {
            return Err(PathError::Private(location.to_owned()));
        }
        Ok(directory.to_string())
    }

    /// Refuses a bucket that the caller cannot read through S3. If Granary's S3 is disabled, callers read objects from
    /// the object store itself, where only the warehouse's bucket has its own name.
    pub(crate) fn check_reachable(&self, bucket: &str, s3_enabled: bool) -> Result<(), PathError> {
        let root = self.warehouse.root();
        let own = root.host_str().filter(|_| !s3_enabled && root.scheme() == "s3");
        match own {
            Some(own) if own != bucket => Err(PathError::OtherBucket(own.to_owned())),
            _ => Ok(()),
        }
    }
}

/// Allows letters, digits, `.`, `-` and `_`, as S3 once did, but never the name of one of Granary's own directories.
pub(crate) fn is_bucket_name(name: &str) -> bool {
    let bytes = name.as_bytes();
    (3..=255).contains(&bytes.len())
        && bytes[0].is_ascii_alphanumeric()
        && bytes[bytes.len() - 1].is_ascii_alphanumeric()
        && bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(byte))
        && !name.contains("..")
}

/// Whether a path ends in `sagemaker/<region>/offline-store/<name>-<seconds>`, as the catalog places groups.
pub(crate) fn is_group_directory(path: &str) -> bool {
    let mut parts = path.rsplit('/');
    let has_time = |name: &str| name.rsplit_once('-').is_some_and(|(_, seconds)| seconds.parse::<u64>().is_ok());
    parts.next().is_some_and(has_time) && parts.next() == Some("offline-store") && parts.nth(1) == Some("sagemaker")
}

fn join(path: &Path, segment: &str) -> Path {
    let text = if path.as_ref().is_empty() { segment.to_owned() } else { format!("{path}/{segment}") };
    Path::parse(text).expect("a segment that was encoded is one of a path")
}

/// Whether a byte is escaped in some segments.
fn is_special(byte: u8) -> bool {
    byte.is_ascii_control() || matches!(byte, b'%' | b'.' | b'\\' | b'#')
}

/// The byte for the escape `%XY` at the start of `text`, if it is one.
fn escape_at(text: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = text else { return None };
    let digits = [*high, *low];
    let digit = |digit: u8| digit.is_ascii_digit() || (b'A'..=b'F').contains(&digit);
    if !digits.iter().all(|byte| digit(*byte)) {
        return None;
    }
    let byte = u8::from_str_radix(std::str::from_utf8(&digits).ok()?, 16).ok()?;
    is_special(byte).then_some(byte)
}

/// Whether a file name marks an unfinished file. No key is mapped to such a name.
fn is_unfinished(name: &str) -> bool {
    name.rsplit_once('#').is_some_and(|(_, id)| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_digit()))
}

fn encode(segment: &str) -> String {
    let bytes = segment.as_bytes();
    let dots = matches!(segment, "." | "..");
    let unfinished = segment.rfind('#').filter(|at| bytes[at + 1..].iter().all(u8::is_ascii_digit));
    let mut out = String::with_capacity(segment.len());
    for (at, c) in segment.char_indices() {
        let escaped = dots
            || c.is_ascii_control()
            || c == '\\'
            || unfinished == Some(at)
            || (c == '%' && (escape_at(&bytes[at..]).is_some() || segment == "%"));
        if escaped {
            out.push_str(&format!("%{:02X}", u32::from(c)));
        } else {
            out.push(c);
        }
    }
    out
}

fn decode(segment: &str) -> String {
    let bytes = segment.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        match escape_at(&bytes[at..]) {
            Some(byte) => {
                out.push(byte);
                at += 3;
            }
            None => {
                out.push(bytes[at]);
                at += 1;
            }
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use granary_offline_store::Options;
    use object_store::memory::InMemory;
    use proptest::prelude::*;

    use super::*;

    async fn paths(root: &str) -> ObjectPaths {
        let root = root.parse().expect("a URL");
        let warehouse = Warehouse::with_store(Arc::new(InMemory::new()), root, Options::default()).await;
        ObjectPaths::new(Arc::new(warehouse.expect("a warehouse"))).expect("places")
    }

    #[tokio::test]
    async fn tables_cannot_contain_private_objects() {
        for (root, bucket) in [("s3://lake", "lake"), ("s3://lake/deep/er", "lake")] {
            let paths = paths(root).await;
            let own = root.strip_prefix("s3://lake").expect("below it").trim_start_matches('/');
            let at = |key: &str| paths.table_directory(&format!("s3://{bucket}/{key}"));
            let below = |name: &str| if own.is_empty() { name.to_owned() } else { format!("{own}/{name}") };
            for invalid in
                [String::new(), own.to_owned(), below("_granary"), below("_granary/athena/"), below("_granary_probe")]
            {
                assert!(matches!(at(&invalid), Err(PathError::Private(_))), "{root} {invalid:?}");
            }
            assert_eq!(at("t/x").as_deref(), Ok("t/x"));
            assert_eq!(paths.table_directory("s3://other").as_deref(), Ok(below("other").as_str()));
        }
    }

    #[tokio::test]
    async fn the_private_objects_of_another_warehouse_are_private_too() {
        let paths = paths("s3://lake/new").await;
        for key in ["old/_granary/catalog/1-ab/7", "old/_granary", "_GRANARY/owner/1", "old/data/_granary/owner/1"] {
            assert!(matches!(paths.object("lake", key), Err(PathError::Private(_))), "{key}");
        }
        assert!(paths.object("lake", "x/sagemaker/us-east-1/offline-store/users-17/data/_granary/pins/a").is_ok());
    }

    #[tokio::test]
    async fn only_the_warehouse_bucket_is_reachable_when_s3_is_disabled() {
        let remote = paths("s3://lake/x").await;
        assert_eq!(remote.check_reachable("lake", false), Ok(()));
        assert_eq!(remote.check_reachable("other", false), Err(PathError::OtherBucket("lake".to_owned())));
        assert_eq!(remote.check_reachable("other", true), Ok(()));
        assert_eq!(paths("file:///lake").await.check_reachable("other", false), Ok(()));
    }

    #[tokio::test]
    async fn key_limits_leave_room_for_suffixes() {
        let local = paths("file:///lake").await;
        let of = |len: usize| local.object("bucket", &"a".repeat(len)).map(drop);
        assert_eq!((of(210), of(211)), (Ok(()), Err(PathError::KeyTooLong)));
        let remote = paths("s3://lake").await;
        let of = |key: String| remote.object("bucket", &key).map(drop);
        assert_eq!((of("a".repeat(255)), of("a".repeat(256))), (Ok(()), Err(PathError::KeyTooLong)));
        // 1,024 and 1,025 bytes.
        assert_eq!(of("abc/".repeat(255) + "abcd"), Ok(()));
        assert_eq!(of("abc/".repeat(256)), Ok(()));
        assert_eq!(of("abc/".repeat(256) + "a"), Err(PathError::KeyTooLong));
    }

    #[tokio::test]
    async fn unfinished_files_have_no_key() {
        let paths = paths("file:///lake").await;
        let bucket = paths.bucket("bucket").expect("a bucket");
        for key in ["a#b", "a#b#12", "a#12", "a#", "#7", "a#b#12c"] {
            let path = paths.object("bucket", key).expect("a place");
            assert_eq!(paths.key_of(&bucket, &path).as_deref(), Some(key));
            let staged = Path::parse(format!("{path}#123456")).expect("a path");
            assert_eq!(paths.key_of(&bucket, &staged), None, "{staged}");
        }
    }

    #[test]
    fn special_segments_are_escaped() {
        assert_eq!(encode(".."), "%2E%2E");
        assert_eq!(encode("a\\b\0"), "a%5Cb%00");
        assert_eq!(encode("part#12"), "part%2312");
        assert_eq!(encode("part#12a"), "part#12a");
        assert_eq!(encode("100%"), "100%");
        assert_eq!(encode("x%3Ay"), "x%3Ay");
        assert_eq!(encode("x%2E"), "x%252E");
        assert_eq!(encode("%"), "%25");
    }

    #[test]
    fn bucket_names_cannot_be_paths() {
        for name in ["abc", "my-bucket.1", "Old_Bucket", &"a".repeat(255)] {
            assert!(is_bucket_name(name), "{name}");
        }
        for name in ["", "ab", "..", "a..b", "_granary", "a/b", "-ab", "ab-", "a b", "a\0b", &"a".repeat(256)] {
            assert!(!is_bucket_name(name), "{name:?}");
        }
    }

    proptest! {
        #[test]
        fn escaped_segments_can_be_decoded(segment in "[ -~\u{0}-\u{1f}%.#0-9A-F\\\\é]{1,40}") {
            prop_assume!(!segment.contains('/'));
            let encoded = encode(&segment);
            prop_assert_eq!(decode(&encoded), segment);
            prop_assert!(Path::parse(&encoded).is_ok());
            prop_assert!(encoded != "." && encoded != ".." && encoded != "%");
            prop_assert!(encoded.bytes().all(|byte| !byte.is_ascii_control() && byte != b'\\'));
        }
    }
}
