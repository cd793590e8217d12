//! Saved training sets, which are in the warehouse, so that every query service has them.
//!
//! A set is a `SavedTrainingSet` message in `_granary/training-sets/<name in lower case>.pb`, so that no two names
//! differ only in case. It names the object with its [rows](super::rows). The labels in them may be the result of a
//! query, so only the creator and administrators get them.
//!
//! The catalog has the time of the last set of each name, so that a backup cannot put an earlier set in the place of one with the same name.

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use granary_auth::{Action, Caller, Resource};
use granary_catalog::{CatalogView, set_warehouse};
use granary_proto::v1::{
    JoinedFeatureGroup, ListTrainingSetsResponse, PinTrainingSetRequest, SaveOptions, SavedTrainingSet,
    TrainingSetOptions,
};
use granary_statistics::StatisticsStore;
use granary_types::names::{check_path_name, other_case_exists};
use granary_types::{ApiError, ErrorKind, FeatureGroup, FeatureGroupId, FeatureGroupStatus};
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutMode};
use prost::Message;

use super::audit::SetAudit;
use super::document;
use super::migration::versions_of;
use crate::Error;
use crate::joins::JoinPlan;
use crate::service::{Inner, QueryFuture, ResponseSender};

const DIRECTORY: &str = "training-sets";
/// The most saved sets.
const SETS_MAX: usize = 1_000;
/// The most saved sets of a principal other than an administrator, so that there is room for others.
const OWN_SETS_MAX: usize = SETS_MAX / 2;
/// The most bytes of one, so that a list of all fits into a message.
const SET_BYTES_MAX: usize = 60 << 10;
/// The longest description of labels that is kept, in bytes.
const LABELS_LEN_MAX: usize = 8 << 10;
/// The number of sets that are read at the same time.
const READS_IN_FLIGHT: usize = 16;
/// Takes the place of a description of labels that named an erased record.
const ERASED_LABELS: &str = "(erased by a purge or a drop)";

/// Whether a set has features or labels from a group.
pub(in crate::service) fn reads_group(set: &SavedTrainingSet, group: u32) -> bool {
    set.feature_group_ids.contains(&group) || set.label_versions.contains_key(&group)
}

impl Inner {
    /// Refuses a set that cannot be saved, before it is computed.
    pub(in crate::service) async fn check_new_set(&self, caller: &Caller, save: &SaveOptions) -> Result<(), Error> {
        check_path_name("the name of a training set", &save.name)?;
        let paths = self.set_paths().await?;
        if let Some(existing) = self.read_document(&self.set_path(&save.name)?).await? {
            return Err(name_in_use(&save.name, &existing));
        }
        if paths.len() >= SETS_MAX {
            let message = format!("there are {SETS_MAX} saved training sets: delete some");
            return Err(ApiError::new(ErrorKind::LimitExceeded, message).into());
        }
        if paths.len() >= OWN_SETS_MAX && !caller.is_unrestricted() {
            let sets = self.all_sets().await?;
            if sets.iter().filter(|set| set.created_by == principal_of(caller)).count() >= OWN_SETS_MAX {
                let message = format!("a principal has at most {OWN_SETS_MAX} saved training sets: delete some");
                return Err(ApiError::new(ErrorKind::LimitExceeded, message).into());
            }
        }
        Ok(())
    }

    /// The set that a join is to be saved as, if it is. `label_tables` are the versions that the labels were read from.
    pub(in crate::service) fn new_set(
        &self,
        caller: &Caller,
        options: &TrainingSetOptions,
        join: &JoinPlan,
        mut label_tables: Vec<(FeatureGroupId, u64)>,
    ) -> Result<Option<SavedTrainingSet>, Error> {
        let Some(save) = &options.save else { return Ok(None) };
        // Of several versions of a table, the last one stays in the map.
        label_tables.sort_unstable_by_key(|(_, version)| std::cmp::Reverse(*version));
        let no_table = || ApiError::invalid("a training set can only be saved if all its feature groups have history");
        let sources = join.sources().collect::<Option<Vec<_>>>().ok_or_else(no_table)?;
        let set = SavedTrainingSet {
            id: format!("{:032x}", self.runtime.random_id()),
            name: save.name.clone(),
            labels: save.labels[..save.labels.floor_char_boundary(LABELS_LEN_MAX)].to_owned(),
            cut_off_column: options.cut_off_column.clone(),
            feature_group_ids: sources.iter().map(|(_, table)| table.group().id.0).collect(),
            joins: sources.into_iter().map(|(join, _)| join).collect(),
            only_written_by_cut_off: options.only_written_by_cut_off,
            feature_service: options.feature_service.clone(),
            feature_service_version: options.feature_service_version,
            created_by: principal_of(caller).to_owned(),
            view_ids: join.view_ids().collect(),
            statement: join.statement().cloned(),
            label_versions: label_tables.into_iter().map(|(group, version)| (group.0, version)).collect(),
            ..SavedTrainingSet::default()
        };
        if set.encoded_len() > SET_BYTES_MAX {
            return Err(ApiError::invalid(format!(
                "the names in a saved training set have at most {SET_BYTES_MAX} bytes"
            ))
            .into());
        }
        Ok(Some(set))
    }

    /// Stores a set whose rows are stored, and returns it.
    pub(super) async fn save_set(&self, set: SavedTrainingSet) -> Result<SavedTrainingSet, Error> {
        let set = self.with_creation_time(set).await?;
        let path = self.set_path(&set.name)?;
        match self.warehouse.object_store().put_opts(&path, document::encode(&set).into(), PutMode::Create.into()).await
        {
            Ok(_) => {}
            Err(object_store::Error::AlreadyExists { .. }) => {
                let existing = self.read_document(&path).await?.ok_or_else(|| no_such_set(&set.name))?;
                // The store's client may have repeated this very request.
                if existing.id != set.id {
                    self.delete_rows(&set).await?;
                    return Err(name_in_use(&set.name, &existing));
                }
            }
            Err(error) => return Err(error.into()),
        }
        self.record_in_catalog(&set).await?;
        Ok(set)
    }

    /// Stores a set with other rows than before, unless it was deleted meanwhile, and deletes the earlier rows.
    pub(super) async fn replace_set(
        &self,
        before: &SavedTrainingSet,
        set: SavedTrainingSet,
    ) -> Result<SavedTrainingSet, Error> {
        let path = self.set_path(&set.name)?;
        if self.read_document(&path).await?.is_some_and(|present| present.id == set.id) {
            self.warehouse.object_store().put(&path, document::encode(&set).into()).await?;
            self.delete_rows(before).await?;
        } else {
            self.delete_object(&self.rows_path(&set, set.rows_object)?).await?;
        }
        Ok(set)
    }

    /// Takes all rows from a set, which stays listed.
    pub(super) async fn lose_set(
        &self,
        set: &SavedTrainingSet,
        lost_because: String,
    ) -> Result<SavedTrainingSet, Error> {
        self.replace_set(set, SavedTrainingSet { rows_object: 0, lost_because, ..set.clone() }).await
    }

    async fn delete_rows(&self, set: &SavedTrainingSet) -> Result<(), Error> {
        match set.rows_object {
            0 => self.delete_labels_and_pins(set).await,
            object => self.delete_object(&self.rows_path(set, object)?).await,
        }
    }

    async fn with_creation_time(&self, set: SavedTrainingSet) -> Result<SavedTrainingSet, Error> {
        self.catalog_sync.run(self.settings.node_call_timeout).await?;
        let (catalog, now_ms) = (self.catalog.borrow(), self.runtime.now_millis());
        let created_at_ms = catalog.warehouse.as_ref().map_or(now_ms, |it| it.time_for_new_set(&set.name, now_ms));
        Ok(SavedTrainingSet { created_at_ms, ..set })
    }

    async fn record_in_catalog(&self, set: &SavedTrainingSet) -> Result<(), Error> {
        let catalog = Arc::clone(&self.catalog.borrow());
        let Some(mut change) = catalog.warehouse.as_ref().map(|recorded| recorded.change()) else { return Ok(()) };
        change.training_sets.insert(set.name.to_ascii_lowercase(), set.created_at_ms);
        let nodes = catalog.nodes().iter().filter_map(|node| self.trim_points.replicas.channel(&node.address).ok());
        Ok(set_warehouse(&self.runtime, &nodes.collect::<Vec<_>>(), change).await?)
    }

    /// Whether another set was saved under the name later, which the warehouse has lost.
    async fn is_superseded(&self, set: &SavedTrainingSet) -> Result<bool, Error> {
        let has_later_set = || {
            let catalog = self.catalog.borrow();
            catalog.warehouse.as_ref().is_some_and(|it| it.has_later_set(&set.name, set.created_at_ms))
        };
        if has_later_set() {
            self.catalog_sync.run(self.settings.node_call_timeout).await?;
        }
        Ok(has_later_set())
    }

    /// The sets of [`Self::visible_sets`], which say whether they can be rebuilt.
    pub(crate) fn list_training_sets(
        self: Arc<Self>,
        caller: Caller,
    ) -> BoxFuture<'static, Result<ListTrainingSetsResponse, Error>> {
        Box::pin(async move {
            let mut training_sets = Vec::new();
            for set in self.visible_sets(&caller).await? {
                training_sets.push(self.with_state(set).await?);
            }
            Ok(ListTrainingSetsResponse { training_sets })
        })
    }

    /// Adds the reasons for the loss of a set that a backup has brought back.
    async fn with_state(&self, mut set: SavedTrainingSet) -> Result<SavedTrainingSet, Error> {
        if self.is_superseded(&set).await? {
            "it is from a backup, and a later set had its name".clone_into(&mut set.lost_because);
        } else if let Some(reason) = self.why_dropped(&set).filter(|_| set.lost_because.is_empty()) {
            set.lost_because = reason;
        }
        Ok(SavedTrainingSet { pinned: set.lost_because.is_empty(), ..set })
    }

    /// The sets that the caller created, and those of whose groups it may read the history, the newest first.
    pub(crate) async fn visible_sets(&self, caller: &Caller) -> Result<Vec<SavedTrainingSet>, Error> {
        let mut sets = Vec::new();
        for mut set in self.all_sets().await? {
            if !is_owner(caller, &set)? {
                if !self.may_read_groups_of(caller, &set) {
                    continue;
                }
                set.labels.clear();
                set.label_versions.clear();
                set.label_origins.clear();
            }
            sets.push(set);
        }
        sets.sort_by_key(|set| std::cmp::Reverse(set.created_at_ms));
        Ok(sets)
    }

    /// Whether [`Self::visible_sets`] has the set of this name, or would have it if it existed.
    pub(in crate::service) async fn may_name_set(&self, caller: &Caller, name: &str) -> Result<bool, Error> {
        if caller.may(Action::ChangePolicies, Resource::Cluster)? {
            return Ok(true);
        }
        let Some(set) = self.read_document(&self.set_path(name)?).await? else { return Ok(false) };
        Ok(is_owner(caller, &set)? || self.may_read_groups_of(caller, &set))
    }

    fn may_read_groups_of(&self, caller: &Caller, set: &SavedTrainingSet) -> bool {
        let may_read = |group: Arc<FeatureGroup>| crate::may_read_files(caller, &group).unwrap_or(false);
        self.groups_of(set).into_iter().all(|group| group.is_some_and(may_read))
    }

    /// Erases the descriptions of the labels of some sets, which are usually SQL. Returns their number.
    pub(in crate::service) async fn erase_queries_of_sets(
        &self,
        is_affected: impl Fn(&SavedTrainingSet) -> bool + Send,
    ) -> Result<u64, Error> {
        let mut sets = self.all_sets().await?;
        sets.retain(|set| set.labels != ERASED_LABELS && is_affected(set));
        for set in &mut sets {
            ERASED_LABELS.clone_into(&mut set.labels);
            self.warehouse.object_store().put(&self.set_path(&set.name)?, document::encode(set).into()).await?;
        }
        Ok(sets.len() as u64)
    }

    /// Deletes a set that was just saved if a purge has come in between, which may not have found it.
    pub(super) async fn discard_if_outdated(&self, set: &SavedTrainingSet) -> Result<(), Error> {
        let Some(reason) = self.why_outdated(set).await? else { return Ok(()) };
        self.delete_set(set.clone()).await?;
        Err(not_saved(&reason))
    }

    /// Replaces an error in reading the tables of a new set by its cause, if a purge has deleted the versions of the set.
    pub(super) async fn blame_loss(&self, set: &SavedTrainingSet, error: Error) -> Error {
        self.why_outdated(set).await.ok().flatten().map_or(error, |reason| not_saved(&reason))
    }

    /// Sends the stored rows. The caller's present permissions apply.
    pub(crate) fn rebuild(self: Arc<Self>, caller: Caller, name: String, mut response: ResponseSender) -> QueryFuture {
        Box::pin(async move {
            let set = self.whole_set(&caller, &name).await?;
            let (mut rows, mut sent) = (self.read_rows(&set).await?, Ok(()));
            while sent.is_ok()
                && let Some(batch) = rows.next().await?
            {
                sent = response.send(&batch).await?;
            }
            Ok(self.count_response("rebuild_training_set", &response, sent))
        })
    }

    pub(crate) fn pin_training_set(
        self: Arc<Self>,
        caller: Caller,
        request: PinTrainingSetRequest,
    ) -> BoxFuture<'static, Result<SavedTrainingSet, Error>> {
        Box::pin(async move { self.whole_set(&caller, &request.name).await })
    }

    /// A set that has its rows, which the caller may read.
    async fn whole_set(&self, caller: &Caller, name: &str) -> Result<SavedTrainingSet, Error> {
        let set = self.with_state(self.migrated(self.own_set(caller, name).await?).await?).await?;
        if !set.lost_because.is_empty() {
            let message = format!("training set {name:?} cannot be rebuilt: {}", set.lost_because);
            return Err(ApiError::new(ErrorKind::NotFound, message).into());
        }
        let catalog = Arc::clone(&self.catalog.borrow());
        for ((join, table), index) in set.joins.iter().zip(&set.feature_group_ids).zip(0..) {
            let group = |id: &u32| catalog.group_by_id(FeatureGroupId(*id));
            match (group(set.view_ids.get(&index).unwrap_or(table)), group(table)) {
                (Some(joined), _) => {
                    let hidden = caller.authorize_read(Action::ReadHistory, joined)?;
                    let features = join.feature_names.iter().filter_map(|name| joined.schema.by_name(name));
                    caller.authorize_features(joined, &hidden, features.map(|feature| feature.ordinal))?;
                }
                // Nobody can tell any more which features the view has read.
                (None, Some(source)) => crate::authorize_files(caller, source)?,
                (None, None) => return Err(catalog.unknown_group(&join.feature_group).into()),
            }
        }
        Ok(set)
    }

    pub(crate) fn delete_training_set(
        self: Arc<Self>,
        caller: Caller,
        name: String,
    ) -> BoxFuture<'static, Result<SavedTrainingSet, Error>> {
        Box::pin(async move {
            let set = self.own_set(&caller, &name).await?;
            self.check_is_no_baseline(&caller, &set).await?;
            let audit = SetAudit::begin(&caller, &set, "delete");
            audit.finish(self.delete_set(set).await)
        })
    }

    async fn delete_set(&self, set: SavedTrainingSet) -> Result<SavedTrainingSet, Error> {
        let catalog = Arc::clone(&self.catalog.borrow());
        for group in set.feature_group_ids.iter().filter_map(|id| catalog.group_by_id(FeatureGroupId(*id))) {
            StatisticsStore::new(&self.warehouse, group)?.delete_sample(&set.name).await?;
        }
        self.delete_rows(&set).await?;
        self.delete_object(&self.set_path(&set.name)?).await?;
        Ok(set)
    }

    pub(super) async fn delete_object(&self, path: &Path) -> Result<(), Error> {
        match self.warehouse.object_store().delete(path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn all_sets(&self) -> Result<Vec<SavedTrainingSet>, Error> {
        let paths = self.set_paths().await?;
        let reads: Vec<_> = paths.iter().map(|path| self.read_document(path)).collect();
        let stored: Vec<_> = stream::iter(reads).buffered(READS_IN_FLIGHT).try_collect().await?;
        Ok(stored.into_iter().flatten().collect())
    }

    /// The feature group of each join; `None` if it was deleted.
    pub(super) fn groups_of(&self, set: &SavedTrainingSet) -> Vec<Option<Arc<FeatureGroup>>> {
        let catalog = self.catalog.borrow();
        set.feature_group_ids.iter().map(|id| live_group(&catalog, *id)).collect()
    }

    fn why_dropped(&self, set: &SavedTrainingSet) -> Option<String> {
        let (catalog, mut ids) = (self.catalog.borrow(), set.feature_group_ids.iter().chain(set.label_versions.keys()));
        ids.find(|id| catalog.is_dropped(FeatureGroupId(**id)))
            .map(|id| format!("a feature group was dropped: id={id}"))
    }

    /// Why the table versions that a set has read may have rows that are erased now.
    pub(super) async fn why_outdated(&self, set: &SavedTrainingSet) -> Result<Option<String>, Error> {
        let catalog = Arc::clone(&self.catalog.borrow());
        if let Some(reason) = self.why_dropped(set) {
            return Ok(Some(reason));
        }
        for group in catalog.groups_with_deleted().filter(|group| reads_group(set, group.id.0)) {
            let oldest = versions_of(set, group.id).chain(set.label_versions.get(&group.id.0).copied()).min();
            if let Some(table) = self.warehouse.existing_table(group).await?
                && oldest < table.last_erasure().await?
            {
                return Ok(Some(format!("a record was erased from {:?}", group.name)));
            }
        }
        Ok(None)
    }

    /// A set that the caller may rebuild and change.
    async fn own_set(&self, caller: &Caller, name: &str) -> Result<SavedTrainingSet, Error> {
        check_path_name("the name of a training set", name)?;
        let set = self.read_set(name).await?;
        if !is_owner(caller, &set)? {
            let reason = "only its creator and administrators may rebuild or change a training set";
            return Err(caller.refuse(Action::ChangePolicies, Resource::Cluster, reason).into());
        }
        Ok(set)
    }

    pub(super) async fn read_set(&self, name: &str) -> Result<SavedTrainingSet, Error> {
        let set = self.read_document(&self.set_path(name)?).await?;
        set.filter(|set| set.name == name).ok_or_else(|| no_such_set(name))
    }

    async fn read_document(&self, path: &Path) -> Result<Option<SavedTrainingSet>, Error> {
        let bytes = match self.warehouse.object_store().get(path).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            found => found?.bytes().await?,
        };
        let damaged = || {
            ApiError::new(
                ErrorKind::Corrupt,
                format!("a saved training set is damaged: restore or remove it path={path}"),
            )
        };
        Ok(Some(document::decode(&bytes).ok_or_else(damaged)?))
    }

    async fn set_paths(&self) -> Result<Vec<Path>, Error> {
        let listed = self.warehouse.object_store().list_with_delimiter(Some(&self.sets_directory()?)).await?;
        Ok(listed
            .objects
            .into_iter()
            .map(|object| object.location)
            .filter(|path| path.extension() == Some("pb"))
            .collect())
    }

    pub(super) fn sets_directory(&self) -> Result<Path, Error> {
        Ok(self.warehouse.private_directory()?.join(DIRECTORY))
    }

    fn set_path(&self, name: &str) -> Result<Path, Error> {
        Ok(self.sets_directory()?.join(format!("{}.pb", name.to_ascii_lowercase())))
    }
}

/// The joins of a set, which name the very groups and versions of views that the set has read.
pub(super) fn joins_by_id(catalog: &CatalogView, set: &SavedTrainingSet) -> Result<Vec<JoinedFeatureGroup>, ApiError> {
    let mut joins = set.joins.clone();
    for ((join, table), index) in joins.iter_mut().zip(&set.feature_group_ids).zip(0..) {
        let deleted = || ApiError::new(ErrorKind::NotFound, format!("{:?} was deleted", join.feature_group));
        join.feature_group =
            live_group(catalog, *set.view_ids.get(&index).unwrap_or(table)).ok_or_else(deleted)?.reference();
    }
    Ok(joins)
}

fn live_group(catalog: &CatalogView, id: u32) -> Option<Arc<FeatureGroup>> {
    catalog.group_by_id(FeatureGroupId(id)).filter(|group| group.status == FeatureGroupStatus::Created).cloned()
}

pub(super) fn principal_of(caller: &Caller) -> &str {
    caller.principal().map_or("", |principal| principal.name())
}

fn is_owner(caller: &Caller, set: &SavedTrainingSet) -> Result<bool, ApiError> {
    Ok(set.created_by == principal_of(caller) || caller.may(Action::ChangePolicies, Resource::Cluster)?)
}

pub(in crate::service) fn no_such_set(name: &str) -> Error {
    ApiError::new(ErrorKind::NotFound, format!("training set {name:?} does not exist")).into()
}

fn name_in_use(name: &str, existing: &SavedTrainingSet) -> Error {
    if existing.name != name {
        return other_case_exists("training set", name, &existing.name).into();
    }
    ApiError::new(ErrorKind::InUse, format!("training set {name:?} exists: rebuild it, delete it, or use another name"))
        .into()
}

fn not_saved(reason: &str) -> Error {
    ApiError::new(ErrorKind::Conflict, format!("the training set is not saved, because {reason}; repeat it")).into()
}
