//! Feature groups: their features, stores and settings, with the rules that SageMaker has for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::computed::{ViewVersion, WindowView};
use crate::rejected_messages::RejectedMessages;
use crate::schedule::{PERIOD_END, ScheduledView};
use crate::serving_log::ServingLog;
use crate::{
    CollectionType, Error, ErrorKind, Expectations, FeatureGroupId, FeatureOrdinal, FeatureType, SchemaVersion, Ttl,
    suggest,
};

/// The longest name of a feature group or a feature, in characters.
pub const NAME_LEN_MAX: usize = 64;
/// The most features of a group, including those that were dropped.
pub const FEATURE_COUNT_MAX: usize = 2_500;
/// The most features that can be added to a group at once.
pub const ADDITION_COUNT_MAX: usize = 100;
/// The most parts of a composite key.
pub const KEY_PART_COUNT_MAX: usize = 8;
/// The name of the event time feature of a group that [uses the write time](FeatureGroup::uses_write_time).
pub const WRITTEN_AT: &str = "written_at";
/// The longest description of a group or view, and the longest text in its settings, in characters.
const TEXT_LEN_MAX: usize = 4_096;
/// The most tags of a group.
pub const TAG_COUNT_MAX: usize = 50;
/// The longest key of a tag, in characters.
pub const TAG_KEY_LEN_MAX: usize = 128;
/// The longest value of a tag, in characters.
pub const TAG_VALUE_LEN_MAX: usize = 256;
/// The tag of the groups that a push source of Feast writes to. Its value is the source's name.
pub const PUSH_SOURCE_TAG: &str = "feast_push_source";
/// The most parameters of a feature.
pub const PARAMETER_COUNT_MAX: usize = 25;
/// The longest key or value of a parameter, and the longest description of a feature, in characters.
pub const PARAMETER_LEN_MAX: usize = 255;
/// Columns that the offline store adds to every table. No feature may have these names.
pub const RESERVED_FEATURE_NAMES: [&str; 3] = ["is_deleted", "write_time", "api_invocation_time"];
/// The prefix of other columns that the offline store adds. No feature name may start with it.
pub const RESERVED_FEATURE_PREFIX: &str = "granary_";

/// One feature of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Feature {
    /// Its number in the group, which never changes, and which no other feature ever gets.
    pub ordinal: FeatureOrdinal,
    /// Its name, unique in the group without regard to case.
    pub name: String,
    /// Its type, or the type of its elements.
    pub kind: FeatureType,
    /// Set for collections.
    pub collection: Option<CollectionType>,
    /// A free text.
    pub description: Option<String>,
    /// Free keys and values, which `Search` can find.
    pub parameters: BTreeMap<String, String>,
    /// When the feature was defined, in milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// When description or parameters last changed. Every change increases it.
    pub updated_at_ms: u64,
}

impl Feature {
    /// A scalar feature without description and parameters.
    pub fn new(ordinal: FeatureOrdinal, name: impl Into<String>, kind: FeatureType) -> Self {
        Self {
            ordinal,
            name: name.into(),
            kind,
            collection: None,
            description: None,
            parameters: BTreeMap::new(),
            created_at_ms: 0,
            updated_at_ms: 0,
        }
    }

    /// The [name of its type](crate::feature_type::type_name), such as `List<String>`.
    pub fn type_name(&self) -> String {
        crate::feature_type::type_name(self.kind, self.collection)
    }

    /// The error for a record that lacks this feature, which is a key or the event time.
    pub fn missing_in_record(&self) -> Error {
        Error::invalid(format!("the record lacks feature {:?}, which every record must have", self.name))
    }

    /// Checks the limits of description and parameters.
    ///
    /// # Errors
    /// `Invalid`, with the feature's name and the limit.
    pub fn check_metadata(&self) -> Result<(), Error> {
        let name = &self.name;
        let length = |text: &String| text.chars().count();
        if self.description.as_ref().is_some_and(|text| length(text) > PARAMETER_LEN_MAX) {
            return Err(Error::invalid(format!(
                "the description of feature {name:?} has more than {PARAMETER_LEN_MAX} characters"
            )));
        }
        let fits = |text: &String| (1..=PARAMETER_LEN_MAX).contains(&length(text));
        if let Some((key, _)) = self.parameters.iter().find(|(key, value)| !fits(key) || !fits(value)) {
            return Err(Error::invalid(format!(
                "parameter {key:?} of feature {name:?}: key and value have 1 to {PARAMETER_LEN_MAX} characters"
            )));
        }
        if self.parameters.len() > PARAMETER_COUNT_MAX {
            return Err(Error::invalid(format!("feature {name:?} has more than {PARAMETER_COUNT_MAX} parameters")));
        }
        crate::names::check_one_case("parameters", self.parameters.keys().map(String::as_str))
    }
}

/// The online store's settings.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OnlineConfig {
    /// The default time to live of records that are put from now on.
    pub ttl: Option<Ttl>,
    /// `Standard`, `Standard_V2` or `InMemory`. Only returned by `DescribeFeatureGroup`.
    pub storage_type: Option<String>,
    /// Asks for encrypted disks. The nodes use the key of their own configuration.
    pub kms_key_id: Option<String>,
}

/// The partitioning of the offline store: how much event time one directory covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Granularity {
    /// `year=/month=/day=/hour=`, as in SageMaker.
    Hour,
    /// `year=/month=/day=`.
    Day,
    /// `year=/month=`. Sparse groups and long backfills have few files, where hours would create a file for nearly
    /// every row.
    #[default]
    Month,
}

/// The offline store's settings.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OfflineConfig {
    /// The location given by the caller: `s3://bucket/prefix`.
    pub s3_uri: String,
    /// The directory of the Delta table, below `s3_uri`. SageMaker calls it `ResolvedOutputS3Uri`.
    pub resolved_uri: String,
    /// How directories partition event time. Iceberg tables are always partitioned by day.
    pub granularity: Granularity,
    /// The key with which S3 encrypts the files of the table (SSE-KMS).
    pub kms_key_id: Option<String>,
    /// Whether the data catalog has no table for the group.
    pub disable_glue_table_creation: bool,
    /// The table's name in the data catalog, for SQL clients.
    pub data_catalog: Option<DataCatalog>,
    /// `Default`, `Glue` or `Iceberg`.
    pub table_format: Option<String>,
}

/// The name under which SQL clients find a group's history (SageMaker's `DataCatalogConfig`).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DataCatalog {
    /// By default `AwsDataCatalog`.
    pub catalog: String,
    /// By default `sagemaker_featurestore`.
    pub database: String,
    /// The table's name.
    pub table: String,
}

/// SageMaker's throughput settings. They are only returned by `DescribeFeatureGroup`, since Granary does not limit
/// capacity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ThroughputConfig {
    /// `OnDemand` or `Provisioned`.
    pub mode: String,
    /// Read capacity units.
    pub read_units: Option<u32>,
    /// Write capacity units.
    pub write_units: Option<u32>,
}

impl ThroughputConfig {
    /// Checks that on-demand groups have no capacity units and provisioned ones have both.
    ///
    /// # Errors
    /// `Invalid`, with the rule that is violated.
    pub fn check(&self) -> Result<(), Error> {
        let units = [self.read_units, self.write_units];
        match self.mode.as_str() {
            "OnDemand" if units.iter().any(Option::is_some) => {
                Err(Error::invalid("ThroughputMode OnDemand takes no capacity units"))
            }
            "Provisioned" if units.iter().any(Option::is_none) => {
                Err(Error::invalid("ThroughputMode Provisioned needs read and write capacity units"))
            }
            "OnDemand" | "Provisioned" => Ok(()),
            mode => Err(Error::invalid(format!("ThroughputMode {mode:?} is neither OnDemand nor Provisioned"))),
        }
    }
}

/// The status of a feature group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FeatureGroupStatus {
    /// Accepts reads and writes.
    Created,
    /// Refuses reads and writes. Its name may be used again. The nodes free its rows, and its table is kept.
    Deleted,
    /// Is deleted, and its table is being dropped. The group then leaves the catalog.
    Dropping,
}

/// A feature that a group no longer has. Rows and files that were written before may still hold its values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DroppedFeature {
    /// As it was when it was dropped.
    pub feature: Feature,
    /// The first version of the schema without the feature.
    pub version: SchemaVersion,
    /// Whether no file of the group's table has its column any more, so that a new feature may have its name.
    pub is_name_free: bool,
}

/// The features of a group at one schema version, with look-up by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schema {
    /// Increases when features are added or dropped.
    pub version: SchemaVersion,
    /// In order of their ordinals.
    features: Vec<Feature>,
    /// In the order in which they were dropped.
    dropped: Vec<DroppedFeature>,
    /// By ordinal, the index in `features`; [`DROPPED`] if there is none.
    indexes: Vec<u16>,
    /// The index in `features`.
    by_name: BTreeMap<String, u16>,
}

/// The index of a dropped feature, which no list of features has.
const DROPPED: u16 = u16::MAX;

impl Schema {
    /// A schema of features in definition order, whose ordinals are their indexes.
    ///
    /// # Errors
    /// `Invalid` for no features, too many features, and names that are malformed or used twice.
    pub fn new(version: SchemaVersion, features: Vec<Feature>) -> Result<Self, Error> {
        Self::with_dropped(version, features, Vec::new())
    }

    /// A schema of features in definition order. These get the ordinals that no dropped feature has.
    ///
    /// # Errors
    /// Those of [`Self::new`]; `Invalid` if the ordinals of the dropped features are not possible.
    pub fn with_dropped(
        version: SchemaVersion,
        mut features: Vec<Feature>,
        dropped: Vec<DroppedFeature>,
    ) -> Result<Self, Error> {
        let count = features.len() + dropped.len();
        if features.is_empty() || count > FEATURE_COUNT_MAX {
            return Err(Error::invalid(format!("a feature group has 1 to {FEATURE_COUNT_MAX} features, got {count}")));
        }
        let taken: BTreeSet<usize> = dropped.iter().map(|it| usize::from(it.feature.ordinal.0)).collect();
        if taken.range(..count).count() != dropped.len() {
            return Err(Error::invalid("the ordinals of the dropped features are repeated or too high"));
        }
        let (mut indexes, mut by_name, mut folded) = (vec![DROPPED; count], BTreeMap::new(), BTreeSet::new());
        let ordinals = (0_u16..).filter(|ordinal| !taken.contains(&usize::from(*ordinal)));
        for ((feature, ordinal), index) in features.iter_mut().zip(ordinals).zip(0..) {
            check_feature_name(&feature.name)?;
            if !folded.insert(feature.name.to_ascii_lowercase()) {
                return Err(Error::invalid(format!("feature {:?} is defined twice", feature.name)));
            }
            (feature.ordinal, indexes[usize::from(ordinal)]) = (FeatureOrdinal(ordinal), index);
            by_name.insert(feature.name.clone(), index);
        }
        Ok(Self { version, features, dropped, indexes, by_name })
    }

    /// The next version of this schema, with more features at the end. The ordinals of the existing ones do not change.
    ///
    /// # Errors
    /// The same as [`Schema::new`], and `LimitExceeded` when the group would have too many features.
    pub fn with_added(&self, added: Vec<Feature>) -> Result<Self, Error> {
        if self.ordinal_count() + added.len() > FEATURE_COUNT_MAX {
            let dropped = if self.dropped.is_empty() { "" } else { " with those that were dropped," };
            return Err(Error::new(
                ErrorKind::LimitExceeded,
                format!(
                    "a feature group has at most {FEATURE_COUNT_MAX} features, it has {}{dropped} and {} more were given",
                    self.ordinal_count(),
                    added.len()
                ),
            ));
        }
        let features = self.features.iter().cloned().chain(added).collect();
        Self::with_dropped(self.next_version()?, features, self.dropped.clone())
    }

    /// The next version of this schema, without some features. `are_names_free` says that no table has their columns.
    ///
    /// # Errors
    /// `Invalid` if no feature would be left.
    pub fn without(&self, ordinals: &[FeatureOrdinal], are_names_free: bool) -> Result<Self, Error> {
        let version = self.next_version()?;
        let (gone, features): (Vec<_>, _) =
            self.features.iter().cloned().partition(|it| ordinals.contains(&it.ordinal));
        let gone = gone.into_iter().map(|feature| DroppedFeature { feature, version, is_name_free: are_names_free });
        Self::with_dropped(version, features, self.dropped.iter().cloned().chain(gone).collect())
    }

    fn next_version(&self) -> Result<SchemaVersion, Error> {
        let version = self.version.0.checked_add(1).map(SchemaVersion);
        version.ok_or_else(|| Error::new(ErrorKind::LimitExceeded, "schema versions are used up"))
    }

    /// Sets [`DroppedFeature::is_name_free`] of the features that were dropped up to a version.
    pub fn free_names(&mut self, until: SchemaVersion) {
        self.dropped.iter_mut().filter(|it| it.version <= until).for_each(|it| it.is_name_free = true);
    }

    /// The same schema with the description and parameters of `feature`.
    ///
    /// # Errors
    /// `Invalid` when the schema has no feature with this name, ordinal and type.
    pub fn with_feature_metadata(&self, feature: Feature) -> Result<Self, Error> {
        let mut changed = self.clone();
        let existing = self.find_index(feature.ordinal).map(|index| &mut changed.features[index]).filter(|existing| {
            (&existing.name, existing.kind, existing.collection) == (&feature.name, feature.kind, feature.collection)
        });
        match existing {
            Some(existing) => *existing = feature,
            None => return Err(Error::invalid(format!("feature {:?} is not in the schema", feature.name))),
        }
        Ok(changed)
    }

    /// The features in definition order. After a drop, the index of a feature is not its ordinal: see [`Self::index_of`].
    pub fn features(&self) -> &[Feature] {
        &self.features
    }

    /// The features that were dropped, the earliest drop first.
    pub fn dropped(&self) -> &[DroppedFeature] {
        &self.dropped
    }

    /// The version of the last drop; 0 if there was none.
    pub fn last_drop(&self) -> SchemaVersion {
        self.dropped.last().map_or(SchemaVersion(0), |dropped| dropped.version)
    }

    /// The features, and then the dropped features.
    pub fn all_features_ever(&self) -> impl Iterator<Item = &Feature> {
        self.features.iter().chain(self.dropped.iter().map(|dropped| &dropped.feature))
    }

    /// The number of the features and the dropped features. All ordinals are lower.
    pub fn ordinal_count(&self) -> usize {
        self.indexes.len()
    }

    /// The index of a feature in [`Self::features`], and of its column in the group's table.
    ///
    /// # Panics
    /// If the schema has no such feature.
    #[inline]
    pub fn index_of(&self, ordinal: FeatureOrdinal) -> usize {
        self.find_index(ordinal).expect("the schema has the feature")
    }

    /// As [`Self::index_of`]; `None` for a feature that was dropped, or that is newer than this version.
    #[inline]
    pub fn find_index(&self, ordinal: FeatureOrdinal) -> Option<usize> {
        self.indexes.get(usize::from(ordinal.0)).filter(|index| **index != DROPPED).map(|index| usize::from(*index))
    }

    /// The feature called `name`. Case matters.
    pub fn by_name(&self, name: &str) -> Option<&Feature> {
        self.by_name.get(name).map(|index| &self.features[usize::from(*index)])
    }

    /// [`Self::by_name`] for names that are mostly in the order of the schema: first tries the feature after `last`,
    /// which was the previous one.
    #[inline]
    pub fn by_name_after(&self, last: Option<FeatureOrdinal>, name: &str) -> Option<&Feature> {
        let next = last.map_or(0, |last| last.0.saturating_add(1));
        self.by_ordinal(FeatureOrdinal(next)).filter(|feature| feature.name == name).or_else(|| self.by_name(name))
    }

    /// The feature with this ordinal, if this version has it.
    #[inline]
    pub fn by_ordinal(&self, ordinal: FeatureOrdinal) -> Option<&Feature> {
        self.features.get(usize::from(*self.indexes.get(usize::from(ordinal.0))?))
    }
}

/// A feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeatureGroup {
    /// Assigned by the meta group, never reused.
    pub id: FeatureGroupId,
    /// Unique among the groups that are not deleted, without regard to case. Only the versions of a view share a name.
    pub name: String,
    /// The features.
    pub schema: Schema,
    /// The feature that identifies a record.
    pub record_identifier: FeatureOrdinal,
    /// The parts of a [composite key](crate::composite_key), from which the record identifier is computed; empty for a simple key.
    pub key_parts: Vec<FeatureOrdinal>,
    /// The feature that holds the event time. It may be the same one.
    pub event_time: FeatureOrdinal,
    /// Whether the event time of each write is the stamp that its shard gives it, so that the last write always wins.
    pub uses_write_time: bool,
    /// Set if the features are computed from the events of another group. A view has no offline store, and takes no
    /// writes.
    pub view: Option<Arc<WindowView>>,
    /// Set if the features are the results of a query that runs on a schedule. Only its runs write to such a group.
    pub schedule: Option<Arc<ScheduledView>>,
    /// Set for both kinds of views.
    pub view_version: Option<ViewVersion>,
    /// Set if the rows are the answers of a feature service. Only routers write to such a group.
    pub serving_log: Option<Arc<ServingLog>>,
    /// Set if the records are the messages that a source has rejected.
    pub rejected_messages: Option<Arc<RejectedMessages>>,
    /// The retention that a definition has set, where 0 is forever. A query service gives it to the table.
    pub declared_retention_seconds: Option<u64>,
    /// Set if the group has an online store, which keeps the latest values.
    pub online: Option<OnlineConfig>,
    /// Set if the group has an offline store, which keeps the history.
    pub offline: Option<OfflineConfig>,
    /// Only returned by `DescribeFeatureGroup`.
    pub throughput: Option<ThroughputConfig>,
    /// Only returned by `DescribeFeatureGroup`. SageMaker requires it for an offline store.
    pub role_arn: Option<String>,
    /// A free text.
    pub description: Option<String>,
    /// Free keys and values.
    pub tags: BTreeMap<String, String>,
    /// The rules that its data should satisfy.
    pub expectations: Expectations,
    /// When the group was created, in milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// When the group was last created, updated or deleted, in milliseconds since the Unix epoch. Every update
    /// increases it. Changes of tags and of the descriptions of features do not count as updates.
    pub updated_at_ms: u64,
    /// Whether the group exists or was deleted.
    pub status: FeatureGroupStatus,
}

impl FeatureGroup {
    /// The features that a read or a join of the whole group returns: all but those of its key, and the times that
    /// Granary sets.
    pub fn value_features(&self) -> impl Iterator<Item = &Feature> {
        let is_own_time = |feature: &Feature| match self.schedule {
            Some(_) => feature.ordinal == self.event_time || feature.name == PERIOD_END,
            None => self.uses_write_time && feature.ordinal == self.event_time,
        };
        self.schema.features().iter().filter(move |feature| !self.is_key(feature.ordinal) && !is_own_time(feature))
    }

    /// The error for a write that has an event time, although the group uses the write time.
    pub fn needless_event_time(&self) -> Error {
        let (name, feature) = (&self.name, &self.event_time_feature().name);
        Error::invalid(format!(
            "feature group {name:?} takes the moment of each write as its event time: leave out {feature:?}"
        ))
    }

    /// The features by which callers identify a record: the parts of a composite key, or else the record identifier.
    pub fn key_features(&self) -> impl Iterator<Item = &Feature> + Clone {
        let ordinals =
            if self.key_parts.is_empty() { std::slice::from_ref(&self.record_identifier) } else { &self.key_parts };
        ordinals.iter().filter_map(|ordinal| self.schema.by_ordinal(*ordinal))
    }

    /// Whether a feature is the record identifier or a part of the key.
    #[inline]
    pub fn is_key(&self, feature: FeatureOrdinal) -> bool {
        feature == self.record_identifier || self.key_parts.contains(&feature)
    }

    /// Whether every event has a value of this feature, even a delete.
    pub fn is_key_or_event_time(&self, feature: FeatureOrdinal) -> bool {
        self.is_key(feature) || feature == self.event_time
    }

    /// What a patch of some features sets, in ascending order: these, the key and the event time.
    pub fn patched_features(&self, features: impl IntoIterator<Item = FeatureOrdinal>) -> Vec<FeatureOrdinal> {
        let always = self.key_parts.iter().copied().chain([self.record_identifier, self.event_time]);
        let mut features: Vec<_> = features.into_iter().chain(always).collect();
        features.sort_unstable();
        features.dedup();
        features
    }

    /// The time to live of records that are written without their own, in seconds.
    pub fn ttl_seconds(&self) -> Option<u64> {
        Some(self.online.as_ref()?.ttl?.seconds())
    }

    /// The feature that identifies a record.
    pub fn record_identifier_feature(&self) -> &Feature {
        &self.schema.features()[self.schema.index_of(self.record_identifier)]
    }

    /// Whether the offline table is also an Iceberg table (`TableFormat` Iceberg). That requires event times of type
    /// Timestamp or String, by which it is partitioned.
    pub fn is_iceberg(&self) -> bool {
        self.wants_iceberg() && self.event_time_feature().kind != FeatureType::Fractional
    }

    fn wants_iceberg(&self) -> bool {
        self.offline.as_ref().is_some_and(|offline| offline.table_format.as_deref() == Some("Iceberg"))
    }

    /// The feature that holds the event time.
    pub fn event_time_feature(&self) -> &Feature {
        &self.schema.features()[self.schema.index_of(self.event_time)]
    }

    /// The error for a feature that the group does not have. Its message lists similar names.
    pub fn unknown_feature(&self, name: &str) -> Error {
        if self.schema.dropped().iter().any(|dropped| dropped.feature.name == name) {
            return Error::invalid(format!("feature group {:?} has no feature {name:?}: it was dropped", self.name));
        }
        let instead = suggest::existing_names(name, self.schema.features().iter().map(|feature| feature.name.as_str()));
        Error::invalid(format!("feature group {:?} has no feature {name:?}; {instead}", self.name))
    }

    /// When the group was last updated; `None` before the first update.
    pub fn last_update_ms(&self) -> Option<u64> {
        (self.updated_at_ms > self.created_at_ms).then_some(self.updated_at_ms)
    }

    /// Checks the rules that concern several fields.
    ///
    /// # Errors
    /// `Invalid`, with the field's name.
    pub fn check(&self) -> Result<(), Error> {
        check_name("feature group", &self.name)?;
        if self.online.is_none() && self.offline.is_none() {
            return Err(Error::invalid("a feature group needs an online store, an offline store or both"));
        }
        let event_time = self.event_time_feature();
        let time_types = [FeatureType::Timestamp, FeatureType::String, FeatureType::Fractional];
        if !time_types.contains(&event_time.kind) || event_time.collection.is_some() {
            return Err(Error::invalid(format!(
                "event time feature {:?} must be of type String or Fractional, or a Timestamp",
                event_time.name
            )));
        }
        let Feature { name, kind, collection, .. } = self.record_identifier_feature();
        if collection.is_some() {
            return Err(Error::invalid("a record identifier feature is not a collection"));
        }
        if kind.in_sagemaker() != *kind {
            let message = format!("record identifier feature {name:?} must be of type String, Integral or Fractional");
            return Err(Error::invalid(message));
        }
        if self.key_parts.is_empty() { Ok(()) } else { self.check_key_parts() }
    }

    /// Checks the lengths of the texts that callers choose freely. All groups share the space in the catalog.
    ///
    /// # Errors
    /// `Invalid`, with the field's name.
    pub fn check_text_lengths(&self) -> Result<(), Error> {
        let (online, offline) = (self.online.as_ref(), self.offline.as_ref());
        let table = offline.and_then(|it| it.data_catalog.as_ref());
        let settings = [
            ("description", self.description.as_ref()),
            ("role", self.role_arn.as_ref()),
            ("storage type", online.and_then(|it| it.storage_type.as_ref())),
            ("online KMS key", online.and_then(|it| it.kms_key_id.as_ref())),
            ("offline KMS key", offline.and_then(|it| it.kms_key_id.as_ref())),
            ("table format", offline.and_then(|it| it.table_format.as_ref())),
            ("data catalog", table.map(|it| &it.catalog)),
            ("database", table.map(|it| &it.database)),
            ("table name", table.map(|it| &it.table)),
            ("throughput mode", self.throughput.as_ref().map(|it| &it.mode)),
        ];
        let tags = self.tags.iter().flat_map(|(key, value)| [("tag", Some(key)), ("tag", Some(value))]);
        for (field, text) in settings.into_iter().chain(tags) {
            if text.is_some_and(|text| text.chars().count() > TEXT_LEN_MAX) {
                return Err(Error::invalid(format!(
                    "the {field} of a group or view has at most {TEXT_LEN_MAX} characters"
                )));
            }
        }
        Ok(())
    }

    fn check_key_parts(&self) -> Result<(), Error> {
        let count = self.key_parts.len();
        if !(2..=KEY_PART_COUNT_MAX).contains(&count) {
            return Err(Error::invalid(format!("a composite key has 2 to {KEY_PART_COUNT_MAX} parts: count={count}")));
        }
        for (index, Feature { ordinal, name, kind, collection, .. }) in self.key_features().enumerate() {
            let problem = match kind {
                _ if self.key_parts[..index].contains(ordinal) => "is named twice",
                _ if [self.record_identifier, self.event_time].contains(ordinal) => {
                    "is the record identifier or the event time"
                }
                FeatureType::String | FeatureType::Integral if collection.is_none() => continue,
                _ => "must be of type String or Integral",
            };
            return Err(Error::invalid(format!("part {name:?} of the composite key {problem}")));
        }
        Ok(())
    }

    /// Checks the rules that only new groups must satisfy, in addition to [`Self::check`]. Existing groups may be older
    /// than these rules and stay valid.
    ///
    /// # Errors
    /// `Invalid`, with the field's name.
    pub fn check_new(&self) -> Result<(), Error> {
        let event_time = self.event_time_feature();
        if self.wants_iceberg() && !self.is_iceberg() {
            return Err(Error::invalid(format!(
                "TableFormat Iceberg requires an event time of type String or Timestamp, which it is partitioned by: feature {:?}",
                event_time.name
            )));
        }
        if self.tags.len() > TAG_COUNT_MAX {
            return Err(Error::invalid(format!("a feature group has at most {TAG_COUNT_MAX} tags")));
        }
        self.throughput.as_ref().map_or(Ok(()), ThroughputConfig::check)
    }
}

/// Checks a name against `[a-zA-Z0-9]([_-]*[a-zA-Z0-9]){0,63}` and at most 64 characters. `what` is what has the name,
/// for the error message.
///
/// # Errors
/// `Invalid`, with `what` and the name.
pub fn check_name(what: &str, name: &str) -> Result<(), Error> {
    let inner = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b'-';
    let bytes = name.as_bytes();
    let fits = matches!(bytes, [first, .., last] if first.is_ascii_alphanumeric() && last.is_ascii_alphanumeric())
        || matches!(bytes, [only] if only.is_ascii_alphanumeric());
    if !fits || bytes.len() > NAME_LEN_MAX || !bytes.iter().copied().all(inner) {
        return Err(Error::invalid(format!(
            "{what} name {name:?} must be 1 to {NAME_LEN_MAX} letters, digits, hyphens and underscores, with a letter or digit at both ends"
        )));
    }
    Ok(())
}

/// Checks that a feature may have this name.
///
/// # Errors
/// `Invalid` for a malformed or a reserved name.
pub fn check_feature_name(name: &str) -> Result<(), Error> {
    check_name("feature", name)?;
    let folded = name.to_ascii_lowercase();
    if RESERVED_FEATURE_NAMES.contains(&folded.as_str()) || folded.starts_with(RESERVED_FEATURE_PREFIX) {
        return Err(Error::invalid(format!("feature name {name:?} is reserved for the offline store")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_must_match_sagemakers_pattern() {
        for name in ["a", "A9", "a-b_c", &"x".repeat(64), "0--__1"] {
            assert!(check_name("feature", name).is_ok(), "{name:?}");
        }
        for name in ["", "-a", "a-", "_", "a b", "ä", &"x".repeat(65), "a.b"] {
            assert!(check_name("feature", name).is_err(), "{name:?}");
        }
        assert!(check_feature_name("Is_Deleted").is_err());
        assert!(check_feature_name("granary_stream").is_err());
    }
}
