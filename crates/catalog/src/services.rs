//! Feature services: named, versioned lists of features from several feature groups.
//!
//! A version refers to groups and features by id and ordinal, which are never reused, and a group cannot be deleted
//! while a version reads it. A version therefore always selects the same features.

use std::collections::BTreeMap;
use std::sync::Arc;

use granary_proto::internal::{ServiceInfo, ServiceSelection as WireSelection, ServiceVersion as WireVersion};
use granary_proto::signature::Selected;
use granary_proto::v1;
use granary_types::{Error, ErrorKind, FeatureGroup, FeatureGroupId, FeatureOrdinal, suggest};

/// A feature service and all of its versions.
#[derive(Debug, Clone, PartialEq)]
pub struct FeatureService {
    /// Unique among feature services.
    pub name: String,
    /// A description for people. May be empty.
    pub description: String,
    /// Milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// Sorted and never empty; the last one is the newest.
    pub versions: Vec<ServiceVersion>,
    /// The version that a read without a version gets: the newest whose views are all ready.
    pub current: u32,
    /// Free keys and values, for people. Policies do not see them.
    pub tags: BTreeMap<String, String>,
}

/// One version of a feature service's list. Only its baseline and its logging can change.
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceVersion {
    /// 1 for the first version, then one more for each.
    pub version: u32,
    /// Milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// The features to read, in the order of the response.
    pub selections: Vec<ServiceSelection>,
    /// The request inputs and the computed features, if a statement has defined the version.
    pub statement: Option<Arc<v1::ServiceStatement>>,
    /// What drift is measured against.
    pub baseline: Option<Arc<v1::Baseline>>,
    /// Set while a share of its answers is logged.
    pub logging: Option<Arc<v1::Logging>>,
}

/// Features of one group.
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceSelection {
    /// The group.
    pub group: FeatureGroupId,
    /// Its features, in column order.
    pub features: Vec<FeatureOrdinal>,
    /// The name of the list of keys that a read must provide for this group.
    pub keys: String,
    /// Records that are older than this are neither served nor joined; 0 for no limit.
    pub look_back_seconds: u64,
    /// The name of this use of the group; empty for none.
    pub role: String,
    /// The position, alias and default of each feature; empty if no feature has any of these.
    pub outputs: Vec<v1::FeatureOutput>,
}

impl ServiceSelection {
    /// The selection as [`granary_proto::signature::resolve`] takes it. `group` must be its group.
    pub fn selected<'a>(&'a self, group: &'a FeatureGroup) -> Selected<'a> {
        Selected { group, features: &self.features, role: &self.role, outputs: &self.outputs }
    }
}

impl FeatureService {
    /// The newest version.
    pub fn newest(&self) -> &ServiceVersion {
        self.versions.last().expect("a service has a version")
    }

    /// The version with this number, or the current version for 0.
    ///
    /// # Errors
    /// `NotFound`, listing the versions that exist.
    pub fn version(&self, number: u32) -> Result<&ServiceVersion, Error> {
        let number = if number == 0 { self.current } else { number };
        let place = self.versions.binary_search_by_key(&number, |version| version.version);
        place.map(|place| &self.versions[place]).map_err(|_| {
            let (name, there) = (&self.name, numbers(&self.versions));
            Error::new(ErrorKind::NotFound, format!("feature service {name:?} has no version {number}, only {there}"))
        })
    }

    /// A number other than 0 for a selection of a version. Nodes keep their samples of served records by that number.
    pub fn reader_id(&self, version: &ServiceVersion, selection: usize) -> u32 {
        let seed = version.created_at_ms ^ (u64::from(version.version) << 42) ^ (selection as u64).reverse_bits();
        (xxhash_rust::xxh3::xxh3_64_with_seed(self.name.as_bytes(), seed) as u32).max(1)
    }

    /// Whether a group is the serving log of a version.
    pub fn is_logged_in(&self, version: &ServiceVersion, group: &FeatureGroup) -> bool {
        let own = (&self.name, version.version, version.created_at_ms);
        group.serving_log.as_ref().is_some_and(|log| (&log.service, log.version, log.version_created_at_ms) == own)
    }

    /// Describes the service for users, at one of its versions. `group_of` finds its groups.
    pub(crate) fn describe<'a>(
        &self,
        version: &ServiceVersion,
        group_of: impl Fn(FeatureGroupId) -> Option<&'a Arc<FeatureGroup>>,
    ) -> v1::FeatureService {
        v1::FeatureService {
            name: self.name.clone(),
            description: self.description.clone(),
            version: version.version,
            selections: version.describe(group_of, FeatureGroup::short_reference),
            current_version: self.current,
            tags: self.tags.clone().into_iter().collect(),
            statement: version.statement.as_deref().cloned(),
            baseline: version.baseline.as_deref().cloned(),
            logging: version.logging.as_deref().cloned(),
            created_at_ms: self.created_at_ms,
            version_created_at_ms: version.created_at_ms,
            versions: self.versions.iter().map(|version| version.version).collect(),
        }
    }

    pub(crate) fn to_wire(&self) -> ServiceInfo {
        let selection_to_wire = |selection: &ServiceSelection| WireSelection {
            feature_group: selection.group.0,
            features: selection.features.iter().map(|ordinal| u32::from(ordinal.0)).collect(),
            keys: selection.keys.clone(),
            look_back_seconds: selection.look_back_seconds,
            role: selection.role.clone(),
            outputs: selection.outputs.clone(),
        };
        let version_to_wire = |version: &ServiceVersion| WireVersion {
            version: version.version,
            created_at_ms: version.created_at_ms,
            selections: version.selections.iter().map(selection_to_wire).collect(),
            statement: version.statement.as_deref().cloned(),
            baseline: version.baseline.as_deref().cloned(),
            logging: version.logging.as_deref().cloned(),
        };
        ServiceInfo {
            name: self.name.clone(),
            description: self.description.clone(),
            created_at_ms: self.created_at_ms,
            versions: self.versions.iter().map(version_to_wire).collect(),
            current_version: self.current,
            tags: self.tags.clone().into_iter().collect(),
        }
    }

    /// Reads a service from its message.
    ///
    /// # Errors
    /// `Invalid` for an ordinal out of range, and for versions that are missing or out of order.
    pub(crate) fn from_wire(wire: &ServiceInfo) -> Result<Self, Error> {
        let versions: Vec<_> = wire.versions.iter().map(version_from_wire).collect::<Result<_, _>>()?;
        if versions.is_empty() || !versions.is_sorted_by(|one, next| one.version < next.version) {
            return Err(Error::invalid(format!(
                "feature service {:?} has no versions, or has them out of order",
                wire.name
            )));
        }
        Ok(Self {
            name: wire.name.clone(),
            description: wire.description.clone(),
            created_at_ms: wire.created_at_ms,
            current: versions
                .iter()
                .find(|it| it.version == wire.current_version)
                .unwrap_or(&versions[versions.len() - 1])
                .version,
            tags: wire.tags.clone().into_iter().collect(),
            versions,
        })
    }
}

impl ServiceVersion {
    /// A version without a baseline and without logging.
    pub(crate) fn new(
        version: u32,
        created_at_ms: u64,
        selections: Vec<ServiceSelection>,
        statement: Option<Arc<v1::ServiceStatement>>,
    ) -> Self {
        Self { version, created_at_ms, selections, statement, baseline: None, logging: None }
    }

    /// How many features a model gets.
    pub fn feature_count(&self) -> usize {
        let selected = || self.selections.iter().map(|selection| selection.features.len()).sum();
        self.statement.as_ref().map_or_else(selected, |statement| statement.output_count as usize)
    }

    /// Describes the selections with the names of groups and features. `group_of` finds the groups.
    pub(crate) fn describe<'a>(
        &self,
        group_of: impl Fn(FeatureGroupId) -> Option<&'a Arc<FeatureGroup>>,
        name_of: fn(&FeatureGroup) -> String,
    ) -> Vec<v1::FeatureSelection> {
        let describe = |selection: &ServiceSelection| {
            let group = group_of(selection.group)?;
            let features = selection.features.iter().filter_map(|ordinal| group.schema.by_ordinal(*ordinal));
            Some(v1::FeatureSelection {
                feature_group: name_of(group),
                feature_names: features.map(|feature| feature.name.clone()).collect(),
                keys: selection.keys.clone(),
                look_back_seconds: selection.look_back_seconds,
                role: selection.role.clone(),
                outputs: selection.outputs.clone(),
            })
        };
        self.selections.iter().filter_map(describe).collect()
    }
}

fn version_from_wire(wire: &WireVersion) -> Result<ServiceVersion, Error> {
    let ordinal = |number: &u32| u16::try_from(*number).map(FeatureOrdinal);
    let selection_from_wire = |selection: &WireSelection| {
        let features = selection.features.iter().map(ordinal).collect::<Result<_, _>>();
        let features = features.map_err(|_| Error::invalid("the ordinal of a feature must fit in 16 bits"))?;
        Ok(ServiceSelection {
            group: FeatureGroupId(selection.feature_group),
            features,
            keys: selection.keys.clone(),
            look_back_seconds: selection.look_back_seconds,
            role: selection.role.clone(),
            outputs: selection.outputs.clone(),
        })
    };
    let selections = wire.selections.iter().map(selection_from_wire).collect::<Result<_, Error>>()?;
    let statement = wire.statement.clone().map(Arc::new);
    Ok(ServiceVersion {
        version: wire.version,
        created_at_ms: wire.created_at_ms,
        selections,
        statement,
        baseline: wire.baseline.clone().map(Arc::new),
        logging: wire.logging.clone().map(Arc::new),
    })
}

/// The error for a feature service that does not exist, which names some that do.
pub(crate) fn unknown_service<'a>(name: &str, there: impl ExactSizeIterator<Item = &'a str>) -> Error {
    let instead = suggest::existing_names(name, there);
    Error::new(ErrorKind::NotFound, format!("there is no feature service {name:?}; {instead}"))
}

/// Lists the numbers of versions, for error messages.
pub(crate) fn numbers<'a>(versions: impl IntoIterator<Item = &'a ServiceVersion>) -> String {
    let numbers: Vec<String> = versions.into_iter().map(|version| version.version.to_string()).collect();
    numbers.join(", ")
}
