//! Decides by the load history which files of a call are loaded, and which are skipped. Pure computation.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use granary_ingest::PartitionValues;
use granary_offline_store::{LoadHistory, LoadState, LoadedFile, PastLoad, RowHashes};
use granary_proto::v1::{KnownFile, KnownFileState, LoadFile, LoadOptions};
use granary_types::{ApiError, ErrorKind, EventTime, FeatureGroup};
use ring::digest::{SHA256, digest};
use serde_json::json;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// The longest path of a file, in bytes.
const PATH_LEN_MAX: usize = 4_096;

/// A file that a call lists.
#[derive(Debug)]
pub(super) struct ListedFile {
    pub(super) path: String,
    /// The values that the path gives to features. With a select list, the path gives none.
    pub(super) partition: PartitionValues,
    /// The values that SQL sees in the path.
    pub(super) sql_partition: PartitionValues,
    /// Those that the path gives to features, or gave to features that were dropped, and perhaps others.
    known_partition: PartitionValues,
    /// How the history will remember the file. The rows are counted when they arrive.
    pub(super) entry: LoadedFile,
    modified_at_ms: u64,
}

/// What a call does.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// For each listed file, whether its rows are taken.
    pub(super) is_loaded: Vec<bool>,
    /// For each listed file, the rows that are not new.
    pub(super) last_versions: Vec<Option<RowHashes>>,
    /// For each listed file of a group without event times, the time that a purge is compared with.
    pub(super) known_since: Vec<Option<EventTime>>,
    /// The [`PastLoad::call`] of the last load that this plan knows.
    pub(super) last_load: Option<u64>,
    pub(super) known_files: Vec<KnownFile>,
    /// The load with the call's id, if its files are committed.
    pub(super) earlier: Option<PastLoad>,
}

impl ListedFile {
    /// # Errors
    /// `Invalid` for a malformed entry, and for partition values that do not fit the group.
    pub(super) fn parse(file: &LoadFile, group: &FeatureGroup, options: &LoadOptions) -> Result<Self, ApiError> {
        let LoadFile { path, directory, sha256, modified_at_ms } = file;
        if sha256.len() != 32 || path.len() > PATH_LEN_MAX {
            let message = format!("a file of a load has a SHA-256 of 32 bytes, and a path of at most {PATH_LEN_MAX}");
            return Err(ApiError::invalid(message));
        }
        let (partition, sql_partition) = match (options.select.as_str(), options.filter.as_str()) {
            ("", "") => (PartitionValues::of_features(path, directory, group), Ok(PartitionValues::default())),
            ("", _) => (PartitionValues::of_features(path, directory, group), PartitionValues::all(path)),
            _ => (Ok(PartitionValues::default()), PartitionValues::all(path)),
        };
        let named = |error| in_file(path, error);
        let (partition, sql_partition) = (partition.map_err(named)?, sql_partition.map_err(named)?);
        let (recipe, values) = (recipe_of(options, group), json!(sql_partition.iter().collect::<Vec<_>>()).to_string());
        let with_recipe =
            || content_of(digest(&SHA256, &[&sha256[..], recipe.as_bytes(), values.as_bytes()].concat()).as_ref());
        let entry = LoadedFile {
            content: if recipe.is_empty() { content_of(sha256) } else { with_recipe() },
            partition: partition_hash(&partition, group, (usize::MAX, group.schema.dropped().len())),
            path: xxh3_64(format!("{path}{recipe}").as_bytes()),
            ..LoadedFile::default()
        };
        let all = PartitionValues::all(path).ok().filter(|_| options.select.is_empty());
        let known_partition = all.unwrap_or_else(|| partition.clone());
        Ok(Self {
            path: path.clone(),
            partition,
            sql_partition,
            known_partition,
            entry,
            modified_at_ms: *modified_at_ms,
        })
    }

    fn identity(&self) -> (u128, u64) {
        (self.entry.content, self.entry.partition)
    }
}

/// A text of the options that make other rows of the same bytes; empty if a load has none of them.
/// A merged feature gets a prime for each dropped feature that had its name.
pub(super) fn recipe_of(
    LoadOptions { select, filter, merged_features, .. }: &LoadOptions,
    group: &FeatureGroup,
) -> String {
    if select.is_empty() && filter.is_empty() && merged_features.is_empty() {
        return String::new();
    }
    let drops = |name: &str| group.schema.dropped().iter().filter(|dropped| dropped.feature.name == name).count();
    let merged = merged_features.iter().map(|name| format!("{name}{}", "'".repeat(drops(name))));
    json!([select, filter, merged.collect::<BTreeSet<_>>()]).to_string()
}

/// [`LoadedFile::content`] for a SHA-256.
pub(super) fn content_of(sha256: &[u8]) -> u128 {
    u128::from_be_bytes(*sha256.first_chunk().expect("a hash has 32 bytes"))
}

/// The features that a group had at some time: [`PastLoad::features`] and [`PastLoad::dropped_features`].
type FeaturesThen = (usize, usize);

/// A hash of the values for the features that the group had then.
fn partition_hash(partition: &PartitionValues, group: &FeatureGroup, (defined, dropped): FeaturesThen) -> u64 {
    let ordinal_of = |column: &str| {
        let dropped_later = group.schema.dropped().iter().skip(dropped).map(|dropped| &dropped.feature);
        let feature = dropped_later.filter(|it| it.name == column).chain(group.schema.by_name(column)).next()?;
        (usize::from(feature.ordinal.0) < defined).then_some(feature.ordinal)
    };
    let values: BTreeMap<_, _> = partition.iter().filter_map(|(column, it)| Some((ordinal_of(column)?, it))).collect();
    let mut hash = Xxh3::new();
    for (ordinal, value) in values {
        hash.update(&ordinal.0.to_le_bytes());
        hash.update(&value.map_or(u64::MAX, |value| value.len() as u64).to_le_bytes());
        hash.update(value.unwrap_or_default().as_bytes());
    }
    hash.digest()
}

/// Puts the path of a file before an error's message.
pub(super) fn in_file(path: &str, error: ApiError) -> ApiError {
    if path.is_empty() { error } else { ApiError { message: format!("{path}: {}", error.message), ..error } }
}

/// Plans a call. A preview reports the files of interrupted loads, which a call that loads is refused for.
///
/// # Errors
/// `InUse` if the call would seem to succeed without doing what it says, or might load a file for the second time.
pub(super) fn plan(
    history: &LoadHistory,
    group: &FeatureGroup,
    options: &LoadOptions,
    files: &[ListedFile],
    is_preview: bool,
) -> Result<Plan, ApiError> {
    let planner = Planner::new(history, group, options);
    let (earlier, last_load) = (history.find(&options.load_id).cloned(), history.loads.last().map(|load| load.call));
    let mut plan = Plan { earlier, last_load, ..Plan::default() };
    // Of equal files the last is loaded, because its rows would win.
    let last: HashMap<_, _> = files.iter().map(ListedFile::identity).zip(0_u32..).collect();
    if let Some(earlier) = &plan.earlier {
        planner.check_repetition(earlier, &last.values().map(|index| &files[*index as usize]).collect::<Vec<_>>())?;
    }
    for (index, file) in (0..).zip(files) {
        let known = match last[&file.identity()] == index {
            true => {
                planner.judge(file, plan.earlier.is_some(), is_preview).map_err(|error| in_file(&file.path, error))?
            }
            false => Some(KnownFile { state: KnownFileState::Duplicate.into(), ..KnownFile::default() }),
        };
        plan.is_loaded.push(known.as_ref().is_none_or(|known| known.state() == KnownFileState::Changed));
        plan.last_versions.push(planner.rows_to_compare(file));
        plan.known_since.push(planner.known_since(file));
        plan.known_files.extend(known.map(|known| KnownFile { file: index, ..known }));
    }
    Ok(plan)
}

struct Planner<'a> {
    history: &'a LoadHistory,
    group: &'a FeatureGroup,
    options: &'a LoadOptions,
    /// The files with this content and these partition values, each with the index of its load.
    by_identity: HashMap<(u128, u64), Vec<(usize, &'a LoadedFile)>>,
    /// The features that the loads have known.
    schemas: BTreeSet<FeaturesThen>,
    /// The last version of each path before this call's load, with the index of its load.
    by_path: HashMap<u64, (usize, &'a LoadedFile)>,
}

impl<'a> Planner<'a> {
    fn new(history: &'a LoadHistory, group: &'a FeatureGroup, options: &'a LoadOptions) -> Self {
        let (mut by_identity, mut by_path) = (HashMap::<_, Vec<_>>::new(), HashMap::new());
        let mut is_earlier = true;
        for (index, load) in history.loads.iter().enumerate() {
            is_earlier &= load.id != options.load_id;
            for file in &load.files {
                by_identity.entry((file.content, file.partition)).or_default().push((index, file));
                by_path.extend(is_earlier.then_some((file.path, (index, file))));
            }
        }
        let schemas = history.loads.iter().map(|load| (load.features, load.dropped_features)).collect();
        Self { history, group, options, by_identity, schemas, by_path }
    }

    /// The loads that have had a file, each with its entry, the newest first. A directory for a feature that was added
    /// or dropped after a load makes it no other file.
    fn loads_of(&self, file: &ListedFile) -> Vec<(usize, &'a LoadedFile)> {
        let mut found = Vec::new();
        for then in &self.schemas {
            let identity = (file.entry.content, partition_hash(&file.known_partition, self.group, *then));
            let is_of_then = |(load, _): &&(usize, _)| {
                (self.history.loads[*load].features, self.history.loads[*load].dropped_features) == *then
            };
            found.extend(self.by_identity.get(&identity).into_iter().flatten().filter(is_of_then));
        }
        found.sort_by_key(|(load, _)| Reverse(*load));
        found
    }

    fn last_version(&self, file: &ListedFile) -> Option<(usize, &'a LoadedFile)> {
        self.by_path.get(&file.entry.path).copied().filter(|_| !file.path.is_empty())
    }

    /// The load that a file repeats. Rows with event times are the same rows at any path, so a file of such rows may have
    /// been moved. Other rows are new events at a new path.
    fn repeated_load(&self, file: &ListedFile) -> Option<(usize, &'a LoadedFile)> {
        let loads = self.loads_of(file);
        let own = loads.iter().find(|(load, _)| self.history.loads[*load].id == self.options.load_id);
        let other = match self.last_version(file) {
            Some((_, last)) => loads.iter().find(|(_, past)| std::ptr::eq(*past, last)),
            None => loads.first().filter(|_| !file.path.is_empty() && !self.group.uses_write_time),
        };
        own.or(other).copied()
    }

    /// Rows without event times are as old as their file, or as the first load of the same bytes.
    fn known_since(&self, file: &ListedFile) -> Option<EventTime> {
        let first_load_ms = self.loads_of(file).last().map(|(index, _)| self.history.loads[*index].loaded_at_ms);
        let times = first_load_ms.into_iter().chain(Some(file.modified_at_ms).filter(|ms| *ms > 0));
        times.min().filter(|_| self.group.uses_write_time && !file.path.is_empty()).map(time_of)
    }

    /// All rows count as new if the online store may lack those of the last version, and must have them.
    fn rows_to_compare(&self, file: &ListedFile) -> Option<RowHashes> {
        let (index, last) = self.last_version(file).filter(|_| !self.options.again)?;
        let load = &self.history.loads[index];
        let is_missing_online = match load.state {
            LoadState::OnlinePending => !load.is_reverted,
            LoadState::CompleteOffline => self.options.online(),
            LoadState::CompleteOnline => false,
        };
        last.row_hashes.filter(|_| !is_missing_online)
    }

    /// Refuses a call that has the id of an earlier load, and another `online` or other files.
    fn check_repetition(&self, earlier: &PastLoad, files: &[&ListedFile]) -> Result<(), ApiError> {
        let id = &earlier.id;
        let was_online = earlier.state != LoadState::CompleteOffline;
        if self.options.online.is_some_and(|online| online != was_online) {
            let how = if was_online { "with" } else { "without" };
            return Err(in_use(format!(
                "load {id} was made {how} the online store: repeat it in the same way, or use another id"
            )));
        }
        let own =
            files.iter().flat_map(|file| self.loads_of(file)).filter(|(load, _)| self.history.loads[*load].id == *id);
        let own: HashSet<_> = own.map(|(_, past)| (past.content, past.partition)).collect();
        let has_new = files.iter().any(|file| self.repeated_load(file).is_none());
        if files.is_empty() || (own.len() == earlier.files.len() && !has_new) {
            return Ok(());
        }
        Err(in_use(match earlier.state {
            LoadState::OnlinePending => {
                let count = earlier.files.len();
                format!("load {id} was interrupted: repeat it with the same {count} files, or start anew with `again`")
            }
            _ => format!("load {id} was made with other files: use another id, or none"),
        }))
    }

    /// What is to be said about a file; `None` if it is simply loaded.
    fn judge(&self, file: &ListedFile, is_repetition: bool, is_preview: bool) -> Result<Option<KnownFile>, ApiError> {
        if self.options.again && !is_repetition {
            return Ok(None);
        }
        let Some((index, past)) = self.repeated_load(file) else { return self.judge_unknown(file) };
        let PastLoad { id, state, loaded_at_ms, .. } = &self.history.loads[index];
        let state = match state {
            LoadState::OnlinePending if *id == self.options.load_id => return Ok(None),
            LoadState::OnlinePending if self.options.online != Some(false) && is_preview => KnownFileState::Unfinished,
            LoadState::OnlinePending if past.rows > 0 => {
                return Err(in_use(format!(
                    "its load {id} is running, or was interrupted: repeat that load into both stores"
                )));
            }
            LoadState::CompleteOffline if self.options.online() && past.rows > 0 => {
                return Err(in_use(format!(
                    "was loaded into the history alone at {}: leave the file out, load it with `again`, or use `ingest`",
                    time_of(*loaded_at_ms)
                )));
            }
            _ => KnownFileState::Loaded,
        };
        Ok(Some(self.known(index, state)))
    }

    fn judge_unknown(&self, file: &ListedFile) -> Result<Option<KnownFile>, ApiError> {
        if (1..=self.history.forgotten_until_ms).contains(&file.modified_at_ms) {
            return Err(in_use(format!(
                "may have been loaded before, because the group no longer remembers its loads up to {}: leave the file \
                 out, or load it with `again`",
                time_of(self.history.forgotten_until_ms)
            )));
        }
        Ok(self.last_version(file).map(|(index, _)| self.known(index, KnownFileState::Changed)))
    }

    fn known(&self, index: usize, state: KnownFileState) -> KnownFile {
        let (load, later_loads) = (&self.history.loads[index], (self.history.loads.len() - index - 1) as u32);
        KnownFile {
            file: 0,
            state: state.into(),
            load_id: load.id.clone(),
            loaded_at_ms: load.loaded_at_ms,
            later_loads,
        }
    }
}

fn in_use(message: String) -> ApiError {
    ApiError::new(ErrorKind::InUse, message)
}

fn time_of(ms: u64) -> EventTime {
    EventTime::from_nanos(i128::from(ms) * 1_000_000).unwrap_or(EventTime::MAX)
}

#[cfg(test)]
mod tests {
    use granary_proto::convert::feature_group_from_wire;
    use granary_proto::v1;

    use super::*;

    fn group(features: &[&str]) -> FeatureGroup {
        let feature = |name: &&str| v1::Feature {
            name: (*name).to_owned(),
            r#type: v1::FeatureType::String.into(),
            ..v1::Feature::default()
        };
        let group = v1::FeatureGroup {
            name: "users".to_owned(),
            features: features.iter().map(feature).collect(),
            record_identifier_feature: "id".to_owned(),
            event_time_feature: "at".to_owned(),
            online: Some(v1::OnlineConfig::default()),
            ..v1::FeatureGroup::default()
        };
        feature_group_from_wire(&group).expect("a group")
    }

    #[test]
    fn file_stays_known_when_its_directories_are_added_or_dropped_as_features() {
        let (before, after) = (group(&["id", "at", "country"]), group(&["id", "at", "country", "month"]));
        let listed = |path: &str, group| {
            let file = LoadFile { path: path.to_owned(), sha256: vec![7; 32].into(), ..LoadFile::default() };
            ListedFile::parse(&file, group, &LoadOptions::default()).expect("a file")
        };
        let mut history = LoadHistory::default();
        history.loads.push(PastLoad {
            id: "first".to_owned(),
            loaded_at_ms: 1,
            write_times_us: 0..1,
            is_merge: false,
            rows: 1,
            newest_event_us: None,
            stages: Vec::new(),
            state: LoadState::CompleteOffline,
            is_reverted: false,
            principal: None,
            features: 3,
            dropped_features: 0,
            files: vec![listed("/month=3/country=DE/0.csv", &before).entry],
            fingerprint: None,
            last_erasure: None,
            call: 0,
            document: 0,
        });
        let mut dropped = after.clone();
        dropped.schema = after.schema.without(&[granary_types::FeatureOrdinal(2)], true).expect("a schema");
        for group in [&after, &dropped] {
            let files =
                ["/moved/month=3/country=DE/0.csv", "/month=4/country=FR/0.csv"].map(|path| listed(path, group));
            let planned = plan(&history, group, &LoadOptions::default(), &files, false).expect("a plan");
            assert_eq!(planned.is_loaded, [false, true]);
        }
    }
}
