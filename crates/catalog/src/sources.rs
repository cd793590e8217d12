//! The sources of a catalog, the groups of their rejected messages, and their status from the reports of consumers.

use std::collections::BTreeSet;
use std::sync::Arc;

use granary_proto::convert::type_to_wire;
use granary_proto::internal::{ProcessReport, SourceInheritance, SourceReport};
use granary_proto::v1::{self, Source, SourcePartition, SourceStatus};
use granary_types::feature_group::PUSH_SOURCE_TAG;
use granary_types::rejected_messages::{FEATURES, MESSAGE_ID, REJECTED_AT};
use granary_types::{Error, ErrorKind, Feature, FeatureGroup};

use crate::CatalogView;

/// The most partitions of a source's topic.
pub const SOURCE_PARTITIONS_MAX: usize = 1_024;
/// How long rejected messages are kept, unless the source's group has a shorter retention.
const RETENTION_SECONDS: u64 = 30 * 86_400;
/// A consumer reports every second. An older report is from a consumer that is gone, or hangs.
const REPORT_AGE_MS_MAX: u64 = 5_000;

impl CatalogView {
    /// The sources, sorted by name.
    pub fn sources(&self) -> impl Iterator<Item = &Arc<Source>> {
        self.sources.values()
    }

    /// The source called `name`.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn source(&self, name: &str) -> Result<&Arc<Source>, Error> {
        self.sources.get(name).ok_or_else(|| unknown_source(name))
    }

    /// When the last purge of the groups with this name began, in milliseconds since the Unix epoch. It is 0 if there was no
    /// purge, or if all these groups were dropped since.
    pub fn last_purge_ms(&self, group: &str) -> u64 {
        last_purge_ms(&self.source_inheritance, group)
    }
}

pub(crate) fn last_purge_ms(inheritance: &SourceInheritance, group: &str) -> u64 {
    inheritance.last_purges.get(&group.to_ascii_lowercase()).copied().unwrap_or(0)
}

pub(crate) fn unknown_source(name: &str) -> Error {
    Error::new(ErrorKind::NotFound, format!("source {name:?} does not exist: see `granary source list`"))
}

/// Whether a source writes to a group, or names one `feature` of the group.
pub fn writes_to(source: &Source, group: &FeatureGroup, feature: Option<&Feature>) -> bool {
    let names = |feature: &Feature| source.definition().outputs.iter().any(|output| output.feature == feature.name);
    source.id == group.id.0 || source.definition().feature_group_id == group.id.0 && feature.is_none_or(names)
}

/// The group for the rejected messages of a new source, and its retention in seconds. The group has the tags and the KMS key
/// of the source's `target`, and no offline store if that has none. `target_retention_seconds` is 0 for forever.
pub fn rejected_group(
    source: &str,
    target: &FeatureGroup,
    target_retention_seconds: u64,
) -> (v1::CreateFeatureGroupRequest, u64) {
    let seconds =
        if target_retention_seconds == 0 { RETENTION_SECONDS } else { target_retention_seconds.min(RETENTION_SECONDS) };
    let feature = |(name, kind): &(&str, _)| v1::Feature { name: (*name).to_owned(), ..type_to_wire(*kind, None) };
    let tags = target.tags.iter().filter(|(key, _)| *key != PUSH_SOURCE_TAG);
    let ttl = v1::Ttl { unit: v1::TtlUnit::Seconds.into(), value: seconds as u32 };
    let request = v1::CreateFeatureGroupRequest {
        name: format!("{source}_rejected"),
        features: FEATURES.iter().map(feature).collect(),
        record_identifier_feature: MESSAGE_ID.to_owned(),
        event_time_feature: REJECTED_AT.to_owned(),
        online: Some(v1::OnlineConfig { ttl: Some(ttl), ..Default::default() }),
        offline: target.offline.as_ref().map(|offline| v1::OfflineConfig {
            granularity: v1::Granularity::Day.into(),
            kms_key_id: offline.kms_key_id.clone().unwrap_or_default(),
            ..Default::default()
        }),
        description: format!("The messages that the source {source} has rejected."),
        tags: tags.map(|(key, value)| (key.clone(), value.clone())).collect(),
        ..Default::default()
    };
    (request, seconds)
}

/// Combines what the consumers have reported about a source.
pub fn source_status(source: &Source, processes: &[ProcessReport]) -> SourceStatus {
    let mut reports = Vec::new();
    for process in processes.iter().filter(|it| it.age_ms <= REPORT_AGE_MS_MAX) {
        reports.extend(process.sources.iter().filter(|it| it.source == source.id).map(|it| (process, it)));
    }
    let partitions = partitions_of(source, &reports);
    let count = reports.iter().map(|(_, report)| report.partition_count as usize).max().unwrap_or(0);
    let is_settled = count > 0 && partitions.len() >= count;
    let matters = |report: &SourceReport| !report.problem.is_empty() && (!is_settled || !report.partitions.is_empty());
    let problem = match reports.iter().find(|(_, report)| matters(report)) {
        _ if !source.stop_reason.is_empty() => source.stop_reason.clone(),
        Some((process, report)) => format!("{}: consumer={}", report.problem, process.name),
        None if reports.is_empty() => {
            "no consumer runs: start `granary consumer`, or give `granary dev` the setting kafka.connections".to_owned()
        }
        None if !is_settled => "the consumers are dividing the partitions between them".to_owned(),
        None => String::new(),
    };
    let over_all = |value: fn(&SourcePartition) -> Option<u64>| {
        partitions.iter().map(value).collect::<Option<Vec<_>>>().filter(|_| is_settled)
    };
    let absent_fields: BTreeSet<_> = reports.iter().flat_map(|(_, report)| report.absent_fields.clone()).collect();
    SourceStatus {
        source: Some(source.clone()),
        state: SourceStatus::state_of(source, !problem.is_empty()).to_owned(),
        problem,
        is_settled,
        lag_messages: over_all(|it| Some(it.end_offset?.saturating_sub(it.next_offset))).map(|all| all.iter().sum()),
        lag_ms: over_all(|it| it.end_offset.and(Some(it.lag_ms))).and_then(|all| all.into_iter().max()),
        complete_age_ms: over_all(|it| it.complete_age_ms).and_then(|all| all.into_iter().max()),
        recently_rejected: reports.iter().map(|(_, report)| report.recently_rejected).sum(),
        absent_fields: absent_fields.into_iter().collect(),
        partitions,
    }
}

/// The newest report of each partition for the present revision.
fn partitions_of(source: &Source, reports: &[(&ProcessReport, &SourceReport)]) -> Vec<SourcePartition> {
    let mut all = Vec::new();
    for (process, report) in reports.iter().filter(|(_, report)| report.revision == source.revision) {
        all.extend(report.partitions.iter().map(|it| {
            let complete_age_ms = it.complete_age_ms.map(|age_ms| age_ms + process.age_ms);
            (process.age_ms, SourcePartition { consumer: process.name.clone(), complete_age_ms, ..it.clone() })
        }));
    }
    all.sort_by_key(|(age_ms, it)| (it.partition, *age_ms));
    all.dedup_by_key(|(_, it)| it.partition);
    all.into_iter().map(|(_, it)| it).collect()
}
