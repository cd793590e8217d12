//! Tags of the `add` actions in a table's log: the latest write stamp and the markers in each file, and the import stamp
//! of files that other programs wrote.
//!
//! Rows of other programs have no write stamp. They count as written when their file was imported, so the `add` action
//! of an imported file has that time as a tag, the import stamp. Delta keeps tags in checkpoints, and readers that do
//! not know them ignore them. The import stamp is later than every write stamp that the table holds at that commit,
//! whatever the clocks say, so that a file that corrects rows wins over them. To know that without reading the files,
//! each `add` also has the latest write stamp in its file.

use std::collections::HashMap;

use arrow::array::AsArray;
use arrow::compute::{cast, max};
use arrow::datatypes::{DataType, Int64Type};
use deltalake_core::kernel::{Action, LogicalFileView};
use granary_types::{FeatureGroup, WriteStamp};
use parquet::arrow::arrow_reader::ArrowReaderMetadata;
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;

use crate::Error;
use crate::markers::Markers;
use crate::schema::{WRITE_STAMP, WRITE_TIME, timestamp};

/// The import stamp of an external file.
const IMPORTED_AT: &str = "granary.importedAt";
/// The latest write stamp of a file's rows, including the import stamp.
const LATEST_WRITE_STAMP: &str = "granary.latestWriteStamp";
/// The table version whose commit has added the file.
const ADDED_IN: &str = "granary.addedIn";
/// The latest import stamp among the files that another program rewrote into this one, in a table of 0.1.0.
const LATEST_IMPORT: &str = "granary.latestImport";
/// The time to live of the group when an external file became part of the table, in seconds; 0 for none.
const TTL_SECONDS: &str = "granary.ttlSeconds";
/// The checksums of an external file's content, and of the ETag that the file had when it was last read.
const CONTENT_CRC32: &str = "granary.contentCrc32";
const E_TAG_CRC32: &str = "granary.eTagCrc32";
/// The parts of [`Markers`]. The first is 0 or 1, and is missing if the markers are not known.
const HAS_EXPIRIES: &str = "granary.hasExpiries";
const HAS_RESTORES: &str = "granary.hasRestores";
const HAS_PATCHES: &str = "granary.hasPatches";
const HAS_UNORDERED: &str = "granary.hasUnordered";
const FIRST_REVERTED_STAMP: &str = "granary.firstRevertedStamp";
const LAST_REVERTED_STAMP: &str = "granary.lastRevertedStamp";

/// Granary's tags of a file. Files that other programs committed have none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FileTags {
    pub(crate) imported_at: Option<WriteStamp>,
    pub(crate) latest_stamp: Option<WriteStamp>,
    pub(crate) added_in: Option<u64>,
    /// Only for files that another program committed: the write stamp of their rows that have none.
    pub(crate) latest_import: Option<WriteStamp>,
    /// For external files: the time to live of their rows, where 0 is none.
    pub(crate) ttl_seconds: Option<u64>,
    /// For files of other programs: the checksums that tell whether the file was overwritten or damaged.
    pub(crate) content_crc32: Option<u32>,
    pub(crate) e_tag_crc32: Option<u32>,
    /// Not for imported files, which have no markers.
    pub(crate) markers: Option<Markers>,
}

impl FileTags {
    pub(crate) fn to_map(self) -> HashMap<String, Option<String>> {
        let (first_reverted, last_reverted) = self.markers.and_then(|markers| markers.reverted_stamps).unzip();
        let stamps = [
            (FIRST_REVERTED_STAMP, first_reverted),
            (LAST_REVERTED_STAMP, last_reverted),
            (IMPORTED_AT, self.imported_at),
            (LATEST_WRITE_STAMP, self.latest_stamp),
            (LATEST_IMPORT, self.latest_import),
        ];
        let tags = stamps.map(|(name, stamp)| (name, stamp.map(|stamp| stamp.0)));
        let checksums = [(CONTENT_CRC32, self.content_crc32), (E_TAG_CRC32, self.e_tag_crc32)];
        let checksums = checksums.map(|(name, checksum)| (name, checksum.map(u64::from)));
        let has_expiries = self.markers.map(|markers| markers.has_expiries.into());
        let has_restores = self.markers.and_then(|markers| markers.has_restores.then_some(1));
        let has_unordered = self.markers.and_then(|markers| markers.has_unordered.then_some(1));
        let numbers = [
            (ADDED_IN, self.added_in),
            (TTL_SECONDS, self.ttl_seconds),
            (HAS_EXPIRIES, has_expiries),
            (HAS_RESTORES, has_restores),
            (HAS_PATCHES, self.markers.and_then(|markers| markers.has_patches.then_some(1))),
            (HAS_UNORDERED, has_unordered),
        ];
        let tags = tags.into_iter().chain(numbers).chain(checksums);
        tags.filter_map(|(name, number)| Some((name.to_owned(), Some(number?.to_string())))).collect()
    }

    pub(crate) fn from_map(tags: &HashMap<String, Option<String>>) -> Self {
        let number = |name: &str| tags.get(name)?.as_deref()?.parse::<u64>().ok();
        let checksum = |name: &str| number(name)?.try_into().ok();
        let reverted_stamps =
            number(FIRST_REVERTED_STAMP).map(WriteStamp).zip(number(LAST_REVERTED_STAMP).map(WriteStamp));
        let [has_restores, has_unordered] = [HAS_RESTORES, HAS_UNORDERED].map(|name| number(name).is_some());
        Self {
            markers: number(HAS_EXPIRIES).map(|flag| Markers {
                has_expiries: flag > 0,
                has_restores,
                has_patches: number(HAS_PATCHES).is_some(),
                has_unordered,
                reverted_stamps,
            }),
            imported_at: number(IMPORTED_AT).map(WriteStamp),
            latest_stamp: number(LATEST_WRITE_STAMP).map(WriteStamp),
            latest_import: number(LATEST_IMPORT).map(WriteStamp),
            added_in: number(ADDED_IN),
            ttl_seconds: number(TTL_SECONDS),
            content_crc32: checksum(CONTENT_CRC32),
            e_tag_crc32: checksum(E_TAG_CRC32),
        }
    }

    /// The tags of a file in the loaded version.
    pub(crate) fn of(file: &LogicalFileView) -> Self {
        // delta-rs has no other way to read a file's tags.
        #[expect(deprecated, reason = "the Arrow arrays it points to are private")]
        let add = file.add_action();
        add.tags.as_ref().map(Self::from_map).unwrap_or_default()
    }
}

/// Gives the new files among the actions of a commit the version of that commit.
pub(crate) fn tag_new_files(actions: &mut [Action], version: u64) {
    let replaces = actions.iter().any(|action| matches!(action, Action::Remove(_)));
    for action in actions {
        if let Action::Add(add) = action
            && (add.data_change || replaces)
        {
            add.tags
                .get_or_insert_default()
                .extend(FileTags { added_in: Some(version), ..FileTags::default() }.to_map());
        }
    }
}

/// The stamp of a file's rows that have none. `None` if Granary wrote the file.
pub(crate) fn import_stamp(file: &LogicalFileView) -> Option<WriteStamp> {
    match FileTags::of(file) {
        FileTags { imported_at: Some(stamp), .. } => Some(stamp),
        FileTags { latest_import: Some(stamp), .. } => Some(stamp),
        FileTags { latest_stamp: Some(_), .. } => None,
        _ => Some(modified_at(file)),
    }
}

/// The time to live of a file's imported rows, given its tag.
pub(crate) fn import_ttl(tag: Option<u64>, group: &FeatureGroup) -> Option<u64> {
    tag.or(group.ttl_seconds()).filter(|seconds| *seconds > 0)
}

/// The modification time in the log, as a write stamp.
pub(crate) fn modified_at(file: &LogicalFileView) -> WriteStamp {
    WriteStamp(u64::try_from(file.modification_time()).unwrap_or(0).saturating_mul(1_000_000))
}

/// The latest write stamp or write time of a file's rows, according to its footer.
///
/// # Errors
/// [`Error::Parquet`], [`Error::Arrow`].
pub(crate) fn latest_stamp_of(file: &ArrowReaderMetadata) -> Result<WriteStamp, Error> {
    let greatest = |column: &str, kind: &DataType| -> Result<i64, Error> {
        if file.schema().field_with_name(column).is_err() {
            return Ok(0);
        }
        let converter = StatisticsConverter::try_new(column, file.schema(), file.parquet_schema())?;
        let by_row_group = converter.row_group_maxes(file.metadata().row_groups())?;
        let numbers = cast(&cast(&by_row_group, kind)?, &DataType::Int64)?;
        Ok(max(numbers.as_primitive::<Int64Type>()).unwrap_or(0))
    };
    let stamp = WriteStamp(u64::try_from(greatest(WRITE_STAMP, &DataType::Int64)?).unwrap_or(0));
    Ok(stamp.max(stamp_of_micros(greatest(WRITE_TIME, &timestamp())?)))
}

/// Converts a `write_time` to a write stamp.
pub(crate) fn stamp_of_micros(micros: i64) -> WriteStamp {
    WriteStamp(u64::try_from(micros).unwrap_or(0).saturating_mul(1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_survive_a_round_trip() {
        for tags in [
            FileTags::default(),
            FileTags { markers: Some(Markers::default()), ..FileTags::default() },
            FileTags { latest_stamp: Some(WriteStamp(1)), ..FileTags::default() },
            FileTags { latest_import: Some(WriteStamp(2)), latest_stamp: Some(WriteStamp(3)), ..FileTags::default() },
            FileTags {
                added_in: Some(9),
                imported_at: Some(WriteStamp(u64::MAX)),
                latest_stamp: Some(WriteStamp(u64::MAX)),
                latest_import: None,
                ttl_seconds: Some(0),
                content_crc32: Some(u32::MAX),
                e_tag_crc32: Some(0),
                markers: Some(Markers::ANY),
            },
        ] {
            assert_eq!(FileTags::from_map(&tags.to_map()), tags);
        }
        let strange =
            HashMap::from([(IMPORTED_AT.to_owned(), None), (LATEST_WRITE_STAMP.to_owned(), Some("x".into()))]);
        assert_eq!(FileTags::from_map(&strange), FileTags::default());
    }
}
