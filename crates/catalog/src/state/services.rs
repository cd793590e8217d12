//! Commands that create, update and delete feature services.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use granary_proto::convert::{expression_from_wire, serving_log_from_wire};
use granary_proto::internal::{
    CreateService, DefineService, DeleteService, ServiceInfo, SetBaseline, SetServingLog, UpdateService,
};
use granary_proto::{signature, v1};
use granary_types::computed::REQUEST;
use granary_types::feature_group::check_name;
use granary_types::names::check_no_other_case;
use granary_types::{Error, ErrorKind, Feature, FeatureGroup, FeatureGroupStatus, FeatureOrdinal};
use prost::Message;

use super::feature_groups::new_group;
use super::tags::change_tags;
use crate::services::{numbers, unknown_service};
use crate::{CatalogState, Error as CatalogError, FeatureService, ServiceSelection, ServiceVersion};

/// The most versions of a service. Versions are never deleted automatically, because a model may still use them.
pub const SERVICE_VERSION_COUNT_MAX: usize = 100;
/// The most selections in a version.
pub const SERVICE_SELECTION_COUNT_MAX: usize = 100;
/// The most features in a version: twice the limit of a group.
pub const SERVICE_FEATURE_COUNT_MAX: usize = 5_000;
/// The longest description of a service, in characters.
const DESCRIPTION_LEN_MAX: usize = 1_024;
/// The most bytes that services may take in the catalog, in addition to [`CATALOG_BYTES_MAX`](crate::CATALOG_BYTES_MAX)
/// for groups.
const SERVICES_BYTES_MAX: usize = granary_proto::MESSAGE_LEN_MAX / 8;
/// The most services that are listed when a group cannot be deleted.
const NAMED_SERVICES_MAX: usize = 5;

impl CatalogState {
    /// Creates a feature service with version 1.
    pub(super) fn create_service(&mut self, command: &CreateService) -> Result<v1::FeatureService, Error> {
        let request =
            command.request.as_ref().ok_or_else(|| Error::invalid("a feature service needs a description"))?;
        let selections = self.resolve_selections(&request.selections)?;
        let first = ServiceVersion::new(1, command.now_ms, selections, None);
        self.add_service(&request.name, &request.description, first)
    }

    /// Creates the service of a statement, or its next version.
    pub(super) fn define_service(&mut self, command: &DefineService, now_ms: u64) -> Result<(), Error> {
        let (name, selections) = (&command.name, self.resolve_selections(&command.selections)?);
        let statement = command.statement.clone().unwrap_or_default();
        self.check_variables(&statement, &selections)?;
        let Some(mut service) = self.services.get(name).map(|service| FeatureService::clone(service)) else {
            let version = self.definitions.pruned_services.get(name).map_or(1, |last| last.saturating_add(1));
            let first = ServiceVersion::new(version, now_ms, selections, Some(Arc::new(statement)));
            return self.add_service(name, "", first).map(drop);
        };
        add_version(&mut service, selections, Some(Arc::new(statement)), now_ms)?;
        self.change_service(service).map(drop)
    }

    /// Checks that the features are still those with which the expressions were typed.
    fn check_variables(&self, statement: &v1::ServiceStatement, selections: &[ServiceSelection]) -> Result<(), Error> {
        for expression in statement.computed_features.iter().filter_map(|feature| feature.expression.as_ref()) {
            for variable in expression_from_wire(expression)?.variables.iter().filter(|it| it.table != REQUEST) {
                if !selections.iter().any(|it| it.selected(&self.groups[&it.group]).column_of(variable).is_some()) {
                    return Err(Error::new(
                        ErrorKind::Conflict,
                        format!("{:?} has changed meanwhile, try again", variable.table),
                    ));
                }
            }
        }
        Ok(())
    }

    fn add_service(
        &mut self,
        name: &str,
        description: &str,
        first: ServiceVersion,
    ) -> Result<v1::FeatureService, Error> {
        check_name("feature service", name)?;
        if self.services.contains_key(name) {
            return Err(Error::new(ErrorKind::InUse, format!("feature service {name:?} already exists")));
        }
        check_no_other_case("feature service", name, self.services.keys())?;
        self.change_service(FeatureService {
            name: name.to_owned(),
            description: checked_description(description)?,
            created_at_ms: first.created_at_ms,
            versions: vec![first],
            current: 1,
            tags: BTreeMap::new(),
        })
    }

    /// Changes the list or the description of a service. A list that equals the present one does not create a new
    /// version, so that a retry does not create a second one.
    pub(super) fn update_service(&mut self, command: &UpdateService) -> Result<v1::FeatureService, Error> {
        let request = command.request.as_ref().ok_or_else(|| Error::invalid("an update needs a feature service"))?;
        let mut service = FeatureService::clone(self.live_service(&request.name)?);
        if request.selections.is_empty() && request.description.is_none() {
            return Err(Error::invalid("an update of a feature service must change its selections or its description"));
        }
        if let Some(text) = &request.description {
            service.description = checked_description(text)?;
        }
        if let Some(tags) = &command.tags {
            service.tags.clear();
            change_tags(&mut service.tags, tags)?;
        }
        if !request.selections.is_empty() {
            let selections = self.resolve_selections(&request.selections)?;
            if selections != service.newest().selections {
                if service.newest().statement.is_some() {
                    let advice = "is defined by a statement: change it with CREATE OR REPLACE FEATURE SERVICE";
                    return Err(Error::invalid(format!("feature service {:?} {advice}", service.name)));
                }
                add_version(&mut service, selections, None, command.now_ms)?;
            }
        }
        self.change_service(service)
    }

    /// Sets or removes the baseline of a version, and describes that version.
    pub(super) fn set_baseline(&mut self, command: &SetBaseline) -> Result<v1::FeatureService, Error> {
        let (mut service, index) =
            self.find_version(&command.feature_service, command.version, command.version_created_at_ms)?;
        service.versions[index].baseline = command.baseline.clone().map(Arc::new);
        self.change_version(service, index)
    }

    /// Starts, changes or stops the logging of a version, and describes that version. Makes all changes or none.
    pub(super) fn set_serving_log(&mut self, command: &SetServingLog) -> Result<v1::FeatureService, Error> {
        let log = command.log.as_ref().ok_or_else(|| Error::invalid("a serving log needs a feature service"))?;
        let (mut service, index) = self.find_version(&log.feature_service, log.version, log.version_created_at_ms)?;
        let (mut changed, mut logging) = (self.clone(), None);
        if command.share > 0.0 {
            let existing = self.live_groups().find(|it| service.is_logged_in(&service.versions[index], it)).cloned();
            let group = existing.map_or_else(|| changed.create_log(command, log), Ok)?;
            let (feature_group, share) = (group.name.clone(), command.share);
            logging = Some(Arc::new(v1::Logging { feature_group, feature_group_id: group.id.0, share }));
        }
        service.versions[index].logging = logging;
        let described = changed.change_version(service, index)?;
        *self = changed;
        Ok(described)
    }

    fn create_log(&mut self, command: &SetServingLog, log: &v1::ServingLog) -> Result<Arc<FeatureGroup>, Error> {
        let deleted = || Error::new(ErrorKind::Conflict, "the serving log was deleted meanwhile, try again");
        let create = command.group.as_ref().ok_or_else(deleted)?;
        let group = FeatureGroup {
            serving_log: Some(Arc::new(serving_log_from_wire(log)?)),
            declared_retention_seconds: Some(command.retention_seconds),
            ..new_group(self.next_feature_group, create)?
        };
        self.add_group(Arc::new(group), create)
    }

    /// A copy of a service, and the index of one of its versions.
    fn find_version(&self, name: &str, number: u32, created_at_ms: u64) -> Result<(FeatureService, usize), Error> {
        let service = FeatureService::clone(self.live_service(name)?);
        let index = service.versions.iter().position(|it| (it.version, it.created_at_ms) == (number, created_at_ms));
        let deleted = || Error::new(ErrorKind::NotFound, "the version of the feature service was deleted");
        Ok((service, index.ok_or_else(deleted)?))
    }

    /// As [`Self::change_service`], but describes the version with this index.
    fn change_version(&mut self, service: FeatureService, index: usize) -> Result<v1::FeatureService, Error> {
        let described = service.describe(&service.versions[index], |id| self.groups.get(&id));
        self.change_service(service).map(|_| described)
    }

    /// Deletes a service, or one of its older versions.
    pub(super) fn delete_service(&mut self, command: &DeleteService) -> Result<(), Error> {
        let request = command.request.as_ref().ok_or_else(|| Error::invalid("a deletion needs a feature service"))?;
        let mut service = FeatureService::clone(self.live_service(&request.name)?);
        if request.version == 0 {
            self.services_bytes -= message_len(&service);
            self.services.remove(&request.name);
            return Ok(());
        }
        let version = service.version(request.version)?.version;
        if version == service.newest().version {
            let (name, message) = (&service.name, "is the newest: update the service first, or delete it as a whole");
            return Err(Error::invalid(format!("version {version} of feature service {name:?} {message}")));
        }
        if version == service.current {
            let (name, message) = (&service.name, "is served until the views of a newer version are ready");
            return Err(Error::new(
                ErrorKind::InUse,
                format!("version {version} of feature service {name:?} {message}"),
            ));
        }
        service.versions.retain(|known| known.version != version);
        self.change_service(service).map(drop)
    }

    /// Rejects the deletion of a group, or the drop of one `feature` of it, that views or feature services read.
    pub(super) fn check_not_in_use(&self, group: &FeatureGroup, feature: Option<&Feature>) -> Result<(), Error> {
        self.check_no_view_reads(group, feature)?;
        self.check_not_logging(group)?;
        self.check_no_source_writes(group, feature)?;
        let selects = |selection: &ServiceSelection| {
            selection.group == group.id && feature.is_none_or(|feature| selection.features.contains(&feature.ordinal))
        };
        let reads = |version: &&ServiceVersion| version.selections.iter().any(selects);
        let mut readers = self.services.values().filter(|service| service.versions.iter().any(|it| reads(&it)));
        let named: Vec<String> = readers
            .by_ref()
            .take(NAMED_SERVICES_MAX)
            .map(|service| format!("{:?} (version {})", service.name, numbers(service.versions.iter().filter(reads))))
            .collect();
        if named.is_empty() {
            return Ok(());
        }
        let more = match readers.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let (name, named) = (&group.name, named.join(", "));
        let part = feature.map(|feature| format!("feature {:?} of ", feature.name)).unwrap_or_default();
        let message =
            format!("{part}feature group {name:?} is used by feature services, delete them first: {named}{more}");
        Err(Error::new(ErrorKind::InUse, message))
    }

    fn check_not_logging(&self, group: &FeatureGroup) -> Result<(), Error> {
        let Some(log) = &group.serving_log else { return Ok(()) };
        let versions = self.services.get(&log.service).into_iter().flat_map(|service| &service.versions);
        if versions.filter_map(|version| version.logging.as_ref()).all(|it| it.feature_group_id != group.id.0) {
            return Ok(());
        }
        let message = format!("{} logs its answers to {:?}: stop the logging first", log.reference(), group.name);
        Err(Error::new(ErrorKind::InUse, message))
    }

    /// Loads services from their messages, after the groups.
    pub(super) fn load_services(&mut self, wire: &[ServiceInfo]) -> Result<(), CatalogError> {
        for service in wire {
            let service = Arc::new(FeatureService::from_wire(service)?);
            let mut selections = service.versions.iter().flat_map(|version| &version.selections);
            let is_valid = selections.all(|selection| self.selects_existing(selection));
            self.services_bytes += message_len(&service);
            if !is_valid || self.services.insert(service.name.clone(), Arc::clone(&service)).is_some() {
                let message = format!("feature service {:?} is listed twice or selects unknown features", service.name);
                return Err(CatalogError::Inconsistent(message));
            }
        }
        Ok(())
    }

    fn selects_existing(&self, selection: &ServiceSelection) -> bool {
        let group = self.groups.get(&selection.group).filter(|group| group.status == FeatureGroupStatus::Created);
        group.is_some_and(|group| selection.features.iter().all(|it| group.schema.by_ordinal(*it).is_some()))
    }

    fn live_service(&self, name: &str) -> Result<&Arc<FeatureService>, Error> {
        self.services.get(name).ok_or_else(|| unknown_service(name, self.services.keys().map(String::as_str)))
    }

    /// Inserts or replaces a service, if the catalog has enough space, and describes its newest version.
    fn change_service(&mut self, mut service: FeatureService) -> Result<v1::FeatureService, Error> {
        service.current = self.current_version_of(&service);
        let before = self.services.get(&service.name).map_or(0, |before| message_len(before));
        let bytes = self.services_bytes - before + message_len(&service);
        // A change that frees space is always accepted.
        if bytes > SERVICES_BYTES_MAX && bytes > self.services_bytes {
            let message =
                format!("the catalog has no space for more feature services: used={bytes} limit={SERVICES_BYTES_MAX}");
            return Err(Error::new(ErrorKind::LimitExceeded, message));
        }
        self.services_bytes = bytes;
        let described = service.describe(service.newest(), |id| self.groups.get(&id));
        self.services.insert(service.name.clone(), Arc::new(service));
        Ok(described)
    }

    /// The newest version whose views are all ready, or the newest while there is none.
    fn current_version_of(&self, service: &FeatureService) -> u32 {
        let is_ready =
            |version: &&ServiceVersion| version.selections.iter().all(|it| self.groups[&it.group].is_ready());
        service.versions.iter().rfind(is_ready).unwrap_or(service.newest()).version
    }

    /// Updates [`FeatureService::current`] after a view has become ready.
    pub(super) fn choose_current_services(&mut self) {
        let chosen: Vec<_> = self.services.values().map(|service| self.current_version_of(service)).collect();
        for (service, current) in self.services.values_mut().zip(chosen).filter(|(it, current)| it.current != *current)
        {
            self.services_bytes -= message_len(service);
            Arc::make_mut(service).current = current;
            self.services_bytes += message_len(service);
        }
    }

    /// Resolves names to ids. The result lists all features and the name of every list of keys explicitly.
    ///
    /// # Errors
    /// `NotFound` for an unknown group; `Invalid` for selections that no feature service can have.
    pub fn resolve_selections(&self, selections: &[v1::FeatureSelection]) -> Result<Vec<ServiceSelection>, Error> {
        if selections.is_empty() || selections.len() > SERVICE_SELECTION_COUNT_MAX {
            let (max, got) = (SERVICE_SELECTION_COUNT_MAX, selections.len());
            return Err(Error::invalid(format!("a feature service must have 1 to {max} selections: count={got}")));
        }
        let mut resolved = Vec::with_capacity(selections.len());
        let (mut seen, mut features) = (BTreeSet::new(), 0);
        for selection in selections {
            let selection = self.resolve_selection(selection)?;
            features += selection.features.len();
            if !seen.insert((selection.group, selection.keys.clone(), selection.role.clone())) {
                let (group, keys) = (&self.groups[&selection.group].name, &selection.keys);
                return Err(Error::invalid(format!("feature group {group:?} is selected twice for keys {keys:?}")));
            }
            resolved.push(selection);
        }
        if features > SERVICE_FEATURE_COUNT_MAX {
            let max = SERVICE_FEATURE_COUNT_MAX;
            return Err(Error::invalid(format!("a feature service can have at most {max} features: count={features}")));
        }
        signature::resolve(&resolved.iter().map(|it| it.selected(&self.groups[&it.group])).collect::<Vec<_>>())?;
        Ok(resolved)
    }

    fn resolve_selection(&self, selection: &v1::FeatureSelection) -> Result<ServiceSelection, Error> {
        let group = self.live_group(&selection.feature_group)?;
        if group.online.is_none() {
            let name = &group.name;
            return Err(Error::invalid(format!("feature group {name:?} has no online store to read features from")));
        }
        let v1::FeatureSelection { feature_names, look_back_seconds, role, .. } = selection;
        let keys = signature::key_name(group, role, &selection.keys);
        signature::split_key_name(group, &keys)?.into_iter().try_for_each(|name| check_name("keys", name))?;
        let features = ordinals(group, feature_names)?;
        let outputs = signature::outputs_for_each(group, feature_names, features.len(), &selection.outputs)?;
        let (look_back_seconds, role) = (*look_back_seconds, role.clone());
        Ok(ServiceSelection { group: group.id, features, keys, look_back_seconds, role, outputs })
    }
}

/// The ordinals of the features with these names, or of the whole group if there are no names.
fn ordinals(group: &FeatureGroup, names: &[String]) -> Result<Vec<FeatureOrdinal>, Error> {
    if names.is_empty() {
        return Ok(group.value_features().map(|feature| feature.ordinal).collect());
    }
    let mut seen = BTreeSet::new();
    let ordinal = |name: &String| {
        let fail = |what: &str| Error::invalid(format!("feature {name:?} {what} feature group {:?}", group.name));
        let ordinal = group.schema.by_name(name).ok_or_else(|| fail("is not in"))?.ordinal;
        if seen.insert(ordinal) { Ok(ordinal) } else { Err(fail("is selected twice from")) }
    };
    names.iter().map(ordinal).collect()
}

fn add_version(
    service: &mut FeatureService,
    selections: Vec<ServiceSelection>,
    statement: Option<Arc<v1::ServiceStatement>>,
    now_ms: u64,
) -> Result<(), Error> {
    let (name, newest) = (&service.name, service.newest());
    if service.versions.len() >= SERVICE_VERSION_COUNT_MAX {
        let message = format!(
            "feature service {name:?} has {SERVICE_VERSION_COUNT_MAX} versions, which is the limit: delete some that are no longer used"
        );
        return Err(Error::new(ErrorKind::LimitExceeded, message));
    }
    let version = newest.version.checked_add(1);
    let version = version.ok_or_else(|| Error::new(ErrorKind::LimitExceeded, "service versions are used up"))?;
    let created_at_ms = now_ms.max(newest.created_at_ms);
    service.versions.push(ServiceVersion::new(version, created_at_ms, selections, statement));
    Ok(())
}

fn checked_description(text: &str) -> Result<String, Error> {
    if text.chars().count() > DESCRIPTION_LEN_MAX {
        let message = format!("the description of a feature service can have at most {DESCRIPTION_LEN_MAX} characters");
        return Err(Error::invalid(message));
    }
    Ok(text.to_owned())
}

fn message_len(service: &FeatureService) -> usize {
    service.to_wire().encoded_len()
}
