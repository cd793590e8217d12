//! Locations and names: a group's table in the warehouse, a row's directory in the table, a file's name.
//!
//! Directories and names are public: SageMaker users read the prefix directly, and filter by directory.

use chrono::{Datelike, Timelike};
use granary_types::{EventTime, FeatureGroup, Granularity};
use object_store::path::Path;
use url::Url;

use crate::Error;

/// The directory of an event time below the table: `year=2024/month=01/day=31/hour=08`, or the first parts of it.
pub(crate) fn time_directory(granularity: Granularity, event_time: EventTime) -> String {
    let utc = event_time.to_utc();
    let month = format!("year={:04}/month={:02}", utc.year(), utc.month());
    match granularity {
        Granularity::Hour => format!("{month}/day={:02}/hour={:02}", utc.day(), utc.hour()),
        Granularity::Day => format!("{month}/day={:02}", utc.day()),
        Granularity::Month => month,
    }
}

/// The name of a file whose latest event time is `latest`: `20240131T083000Z_0123456789abcdef.parquet`. `random` must
/// be new random bits for each file. Then no two files ever have the same name, not even those of two compactors that
/// write the same rows.
pub(crate) fn file_name(latest: EventTime, random: u128) -> String {
    format!("{}_{}.parquet", latest.to_utc().format("%Y%m%dT%H%M%SZ"), alphanumeric(random))
}

/// The last part of a path.
pub(crate) fn name_of(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Whether a file name has the form that Granary gives its own files: `20240131T083000Z_0123456789abcdef.parquet`.
pub fn is_granary_file_name(name: &str) -> bool {
    let Some((time, random)) = name.strip_suffix(".parquet").and_then(|stem| stem.split_once('_')) else {
        return false;
    };
    let shape = b"ddddddddTddddddZ";
    let fits = |(want, got): (&u8, u8)| if *want == b'd' { got.is_ascii_digit() } else { *want == got };
    time.len() == shape.len()
        && shape.iter().zip(time.bytes()).all(fits)
        && random.len() == 16
        && random.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// The path below the table of the file called `name`, whose name has these `random` bits, in a time directory. In an
/// Iceberg table, 8 random letters and digits come before it, so that a bucket spreads its load.
pub(crate) fn file_path(group: &FeatureGroup, directory: &str, name: &str, random: u128) -> String {
    match group.is_iceberg() {
        // The name uses the lower bits.
        true => format!("{}/{directory}/{name}", &alphanumeric(random >> 80)[..8]),
        false => format!("{directory}/{name}"),
    }
}

/// Whether a path has the form of those from [`file_path`]. A copy in a directory below the table does not.
pub(crate) fn is_granary_file_path(group: &FeatureGroup, path: &str) -> bool {
    let Some((directory, name)) = path.rsplit_once('/') else { return false };
    let is_time = |(part, key): (&str, &str)| part.starts_with(key);
    let is_in_layout = match directory.split_once('/') {
        Some((random, day)) if group.is_iceberg() => random.len() == 8 && day.contains("_trunc=") && !day.contains('/'),
        _ => directory.split('/').zip(["year=", "month=", "day=", "hour="]).all(is_time),
    };
    is_in_layout && directory.split('/').count() <= 4 && is_granary_file_name(name)
}

/// The time directory in a path from [`file_path`].
pub(crate) fn time_directory_of<'a>(group: &FeatureGroup, path: &'a str) -> &'a str {
    let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
    if group.is_iceberg() { name_of(directory) } else { directory }
}

/// Converts 128 bits to 16 letters and digits, which keep 95 of the bits.
pub(crate) fn alphanumeric(mut bits: u128) -> String {
    const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let mut text = String::with_capacity(16);
    for _ in 0..16 {
        let digit = usize::try_from(bits % 62).expect("below 62");
        text.push(char::from(DIGITS[digit]));
        bits /= 62;
    }
    text
}

/// The URL of a group's table in the warehouse at `root`.
pub(crate) fn table_url(root: &Url, group: &FeatureGroup) -> Result<Url, Error> {
    let offline = group.offline.as_ref().ok_or_else(|| Error::NoOfflineStore { group: group.name.clone() })?;
    let wrong = |reason: &str| Error::Location { location: offline.resolved_uri.clone(), reason: reason.to_owned() };
    let (scheme, rest) = offline.resolved_uri.split_once("://").ok_or_else(|| wrong("has no scheme"))?;
    let (bucket, key) = rest.split_once('/').ok_or_else(|| wrong("has no key"))?;
    let key: Vec<&str> = key.split('/').filter(|segment| !segment.is_empty()).collect();
    if bucket.is_empty() || key.is_empty() {
        return Err(wrong("needs a bucket and a key"));
    }
    // After this check, no segment can lead out of the warehouse.
    if key.iter().chain([&bucket]).any(|segment| !is_plain(segment)) {
        return Err(wrong("has a part that is . or .., a backslash or a control character"));
    }
    let mut url = bucket_url(root, scheme, bucket).ok_or_else(|| wrong("cannot be put below the warehouse"))?;
    let mut segments = url.path_segments_mut().map_err(|()| wrong("cannot be put below the warehouse"))?;
    segments.pop_if_empty().extend(key).push("");
    drop(segments);
    Ok(url)
}

/// The URL of the bucket `scheme://bucket`, whose name must be plain.
///
/// If the warehouse is that bucket, it is the bucket itself. Otherwise it is `<root>/bucket`, so that a warehouse on a
/// local disk looks like a tree of buckets.
pub(crate) fn bucket_url(root: &Url, scheme: &str, bucket: &str) -> Option<Url> {
    let mut url = root.clone();
    if root.scheme() == scheme && root.host_str() == Some(bucket) {
        url.set_path("/");
    } else {
        url.path_segments_mut().ok()?.pop_if_empty().push(bucket);
    }
    Some(url)
}

/// The path of a URL in its bucket or file system.
pub(crate) fn store_path(url: &Url) -> Result<Path, Error> {
    Path::from_url_path(url.path())
        .map_err(|error| Error::Location { location: url.to_string(), reason: error.to_string() })
}

/// Whether a path has `sagemaker/<region>/offline-store/<name>`, as the catalog places groups.
pub(crate) fn has_group_directory(path: &str) -> bool {
    path.split('/').collect::<Vec<_>>().windows(4).any(|parts| matches!(parts, ["sagemaker", _, "offline-store", _]))
}

fn is_plain(segment: &str) -> bool {
    !matches!(segment, "." | "..") && segment.chars().all(|c| !c.is_control() && c != '\\')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> EventTime {
        EventTime::parse_iso(text).expect("an instant")
    }

    #[test]
    fn directories_are_hive_paths_of_the_event_time_in_utc() {
        let time = at("2024-01-31T08:30:00Z");
        assert_eq!(time_directory(Granularity::Hour, time), "year=2024/month=01/day=31/hour=08");
        assert_eq!(time_directory(Granularity::Day, time), "year=2024/month=01/day=31");
        assert_eq!(time_directory(Granularity::Month, time), "year=2024/month=01");
        assert_eq!(time_directory(Granularity::Hour, EventTime::MIN), "year=0000/month=01/day=01/hour=00");
    }

    #[test]
    fn file_names_have_the_latest_event_time_and_a_random_part() {
        let name = file_name(at("2024-01-31T08:30:59.9Z"), u128::MAX);
        let (time, rest) = name.split_once('_').expect("two parts");
        assert_eq!(time, "20240131T083059Z");
        let random = rest.strip_suffix(".parquet").expect("parquet");
        assert_eq!(random.len(), 16);
        assert!(random.bytes().all(|byte| byte.is_ascii_alphanumeric()));
        assert!(is_granary_file_name(&name));
        for other in ["part-00000-aa.c000.snappy.parquet", "20240131T083059Z_short.parquet", "x.parquet", &name[1..]] {
            assert!(!is_granary_file_name(other), "{other}");
        }
        assert_ne!(file_name(at("2024-01-31T08:30:59.9Z"), 1), file_name(at("2024-01-31T08:30:59.9Z"), 2));
    }
}
