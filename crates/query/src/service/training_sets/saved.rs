//! Saved training sets: what is needed to build one again, stored in the warehouse, so that every query service has it.
//!
//! A set is a `SavedTrainingSet` message in `_granary/training-sets/<name in lower case>.pb`, so that no two names
//! differ only in case. Its labels are an Arrow stream in `labels/<id>.arrows` there. The labels may be the result of a
//! query, so only the creator and administrators get them.
//!
//! The catalog has the time of the last set of each name, so that a backup cannot put an earlier set in the place of one with the same name.

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use granary_auth::{Action, Caller, Resource};
use granary_catalog::{CatalogView, set_warehouse};
use granary_offline_store::OfflineTable;
use granary_proto::v1::joined_feature_group::AsOf;
use granary_proto::v1::{
    JoinedFeatureGroup, ListTrainingSetsResponse, PinTrainingSetRequest, SaveOptions, SavedTrainingSet,
    TrainingSetOptions,
};
use granary_sql::cancellation::Cancellation;
use granary_statistics::StatisticsStore;
use granary_types::names::{check_path_name, other_case_exists};
use granary_types::{ApiError, ErrorKind, FeatureGroup, FeatureGroupId, FeatureGroupStatus};
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutMode};
use prost::Message;

use super::audit::SetAudit;
use super::document;
use crate::Error;
use crate::joins::JoinPlan;
use crate::service::{Inner, QueryFuture, ResponseSender};
use crate::spool::SpooledRows;
use crate::sql::Session;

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
pub(in crate::service) fn reads_group(set: &SavedTrainingSet, group: &FeatureGroup) -> bool {
    set.feature_group_ids.contains(&group.id.0) || set.label_versions.contains_key(&group.id.0)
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

    /// A pin keeps files from the vacuum and from the retention of their group.
    fn authorize_pins(&self, caller: &Caller, set: &SavedTrainingSet) -> Result<(), ApiError> {
        let groups = self.groups_of(set);
        groups.iter().flatten().try_for_each(|group| caller.authorize(Action::PinHistory, Resource::Group(group)))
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
            pinned: save.pin,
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
        if set.pinned {
            self.authorize_pins(caller, &set)?;
        }
        Ok(Some(set))
    }

    /// Stores the labels, the set and then its pins. So whatever a failure leaves pinned can be listed and deleted.
    /// Returns the stored set.
    pub(in crate::service) async fn save_set(
        &self,
        set: SavedTrainingSet,
        labels: &SpooledRows,
        rows: u64,
    ) -> Result<SavedTrainingSet, Error> {
        let mut set = self.with_creation_time(self.with_version_times(set).await?).await?;
        let store = self.warehouse.object_store();
        set.labels_crc32 = Some(labels.upload(&*store, &self.labels_path(&set)?).await?);
        let unpinned = SavedTrainingSet { rows, pinned: false, ..set.clone() };
        let path = self.set_path(&set.name)?;
        match store.put_opts(&path, document::encode(&unpinned).into(), PutMode::Create.into()).await {
            Ok(_) => {}
            Err(object_store::Error::AlreadyExists { .. }) => {
                let existing = self.read_document(&path).await?.ok_or_else(|| no_such_set(&set.name))?;
                // The store's client may have repeated this very request.
                if existing.id != set.id {
                    store.delete(&self.labels_path(&set)?).await?;
                    return Err(name_in_use(&set.name, &existing));
                }
            }
            Err(error) => return Err(error.into()),
        }
        self.record_in_catalog(&set).await?;
        if set.pinned {
            self.pin_new_set(unpinned).await?;
        }
        Ok(set)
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

    async fn with_version_times(&self, mut set: SavedTrainingSet) -> Result<SavedTrainingSet, Error> {
        let session = self.session(&Caller::trusted(), Cancellation::default())?;
        for group in self.groups_of(&set).into_iter().flatten() {
            let Some(table) = session.table(&group, None).await?.table else { continue };
            let Some(version) = versions_of(&set, &table).into_iter().max() else { continue };
            if let Some(commit) = table.read_version(version).await? {
                set.version_times_us.insert(group.id.0, commit.committed_at_micros);
            }
        }
        Ok(set)
    }

    /// A purge or a vacuum may have deleted a version since the join has read it.
    async fn pin_new_set(&self, set: SavedTrainingSet) -> Result<(), Error> {
        match self.set_pinned(set.clone(), true).await {
            Err(Error::Table(lost)) if lost.kind() == ErrorKind::NotFound => {
                self.discard(&set, &lost.to_string()).await
            }
            pinned => pinned.map(drop),
        }
    }

    /// The sets of [`Self::visible_sets`], which say whether they can be rebuilt.
    pub(crate) fn list_training_sets(
        self: Arc<Self>,
        caller: Caller,
    ) -> BoxFuture<'static, Result<ListTrainingSetsResponse, Error>> {
        Box::pin(async move {
            let (mut training_sets, session) =
                (self.visible_sets(&caller).await?, self.session(&Caller::trusted(), Cancellation::default())?);
            for set in &mut training_sets {
                set.lost_because = match self.why_lost(&session, set).await.map_err(ApiError::from) {
                    Err(error) if error.kind == ErrorKind::Corrupt => error.message,
                    reason => reason?.unwrap_or_default(),
                };
                set.pinned = set.pinned && set.lost_because.is_empty() && self.has_pins(&session, set).await?;
            }
            Ok(ListTrainingSetsResponse { training_sets })
        })
    }

    /// A table that was restored from a backup lacks the pins since.
    async fn has_pins(&self, session: &Session, set: &SavedTrainingSet) -> Result<bool, Error> {
        for group in self.groups_of(set).into_iter().flatten() {
            if let Some(table) = session.table(&group, None).await?.table
                && !table.has_pin(&set.name).await?
            {
                return Ok(false);
            }
        }
        Ok(true)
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

    /// Deletes the labels of the sets that read a group and cannot be rebuilt. They are of no use, and have
    /// identifiers.
    pub(in crate::service) async fn delete_labels_of_lost_sets(&self, group: &FeatureGroup) -> Result<(), Error> {
        let session = self.session(&Caller::trusted(), Cancellation::default())?;
        for set in self.all_sets().await?.iter().filter(|set| reads_group(set, group)) {
            if self.why_lost(&session, set).await?.is_some() {
                self.delete_object(&self.labels_path(set)?).await?;
            }
        }
        Ok(())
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

    /// Deletes a set that was just saved if a purge has come in between, which has not found it.
    pub(in crate::service) async fn discard_if_lost(&self, set: &SavedTrainingSet) -> Result<(), Error> {
        let session = self.session(&Caller::trusted(), Cancellation::default())?;
        let Some(reason) = self.why_lost(&session, set).await? else { return Ok(()) };
        self.discard(set, &reason).await
    }

    /// Deletes a set that was just saved, and returns the error that says so.
    async fn discard(&self, set: &SavedTrainingSet, reason: &str) -> Result<(), Error> {
        self.delete_set(set.clone()).await?;
        Err(not_saved(reason))
    }

    /// Replaces an error in reading the tables of a new set by its cause, if a purge has deleted the versions of the set.
    pub(in crate::service) async fn blame_loss(&self, set: &SavedTrainingSet, error: Error) -> Error {
        let Ok(session) = self.session(&Caller::trusted(), Cancellation::default()) else { return error };
        self.why_lost(&session, set).await.ok().flatten().map_or(error, |reason| not_saved(&reason))
    }

    /// Joins the stored labels with the stored versions. The caller's present permissions apply.
    pub(crate) fn rebuild(
        self: Arc<Self>,
        caller: Caller,
        name: String,
        cancellation: Cancellation,
        response: ResponseSender,
    ) -> QueryFuture {
        Box::pin(async move {
            let set = self.own_set(&caller, &name).await?;
            self.check_not_lost(&set).await?;
            let joins = pinned_joins(&self.catalog.borrow(), &set)?;
            let options = TrainingSetOptions {
                cut_off_column: set.cut_off_column.clone(),
                joins,
                only_written_by_cut_off: set.only_written_by_cut_off,
                ..TrainingSetOptions::default()
            };
            let mut join = self.prepare_join("rebuild_training_set", &caller, options, cancellation).await?;
            join.statement = set.statement.clone();
            let (store, file) = (self.warehouse.object_store(), join.session.temporary_file()?);
            let labels = SpooledRows::download(file, &*store, &self.labels_path(&set)?, set.labels_crc32).await?;
            self.join_received(join, &labels, response).await
        })
    }

    pub(crate) fn pin_training_set(
        self: Arc<Self>,
        caller: Caller,
        request: PinTrainingSetRequest,
    ) -> BoxFuture<'static, Result<SavedTrainingSet, Error>> {
        Box::pin(async move {
            let set = self.own_set(&caller, &request.name).await?;
            if request.pinned {
                self.authorize_pins(&caller, &set)?;
                self.check_not_lost(&set).await?;
            }
            let audit = SetAudit::begin(&caller, &set, if request.pinned { "pin" } else { "release" }, true);
            audit.finish(self.set_pinned(set, request.pinned).await)
        })
    }

    pub(crate) fn delete_training_set(
        self: Arc<Self>,
        caller: Caller,
        name: String,
    ) -> BoxFuture<'static, Result<SavedTrainingSet, Error>> {
        Box::pin(async move {
            let set = self.own_set(&caller, &name).await?;
            self.check_is_no_baseline(&caller, &set).await?;
            let audit = SetAudit::begin(&caller, &set, "delete", set.pinned);
            audit.finish(self.delete_set(set).await)
        })
    }

    async fn delete_set(&self, set: SavedTrainingSet) -> Result<SavedTrainingSet, Error> {
        let (set, catalog) = (self.set_pinned(set, false).await?, Arc::clone(&self.catalog.borrow()));
        for group in set.feature_group_ids.iter().filter_map(|id| catalog.group_by_id(FeatureGroupId(*id))) {
            StatisticsStore::new(&self.warehouse, group)?.delete_sample(&set.name).await?;
        }
        self.delete_object(&self.labels_path(&set)?).await?;
        self.delete_object(&self.set_path(&set.name)?).await?;
        Ok(set)
    }

    async fn delete_object(&self, path: &Path) -> Result<(), Error> {
        match self.warehouse.object_store().delete(path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn all_sets(&self) -> Result<Vec<SavedTrainingSet>, Error> {
        let paths = self.set_paths().await?;
        let reads: Vec<_> = paths.iter().map(|path| self.read_document(path)).collect();
        let stored: Vec<_> = stream::iter(reads).buffered(READS_IN_FLIGHT).try_collect().await?;
        Ok(stored.into_iter().flatten().collect())
    }

    /// Pins or releases the versions in all tables. The stored set only says that it is pinned while all of them are.
    async fn set_pinned(&self, set: SavedTrainingSet, pinned: bool) -> Result<SavedTrainingSet, Error> {
        let (set, store) = (SavedTrainingSet { pinned, ..set }, self.warehouse.object_store());
        let write =
            async || store.put(&self.set_path(&set.name)?, document::encode(&set).into()).await.map_err(Error::from);
        if !pinned {
            write().await?;
        }
        for group in self.groups_of(&set).into_iter().flatten() {
            let Some(table) = self.warehouse.existing_table(&group).await? else { continue };
            match pinned {
                true => table.pin(&set.name, &versions_of(&set, &table)).await?,
                false => table.unpin(&set.name).await?,
            }
        }
        if pinned {
            write().await?;
        }
        Ok(set)
    }

    /// The feature group of each join; `None` if it was deleted.
    pub(super) fn groups_of(&self, set: &SavedTrainingSet) -> Vec<Option<Arc<FeatureGroup>>> {
        let catalog = self.catalog.borrow();
        set.feature_group_ids.iter().map(|id| live_group(&catalog, *id)).collect()
    }

    async fn check_not_lost(&self, set: &SavedTrainingSet) -> Result<(), Error> {
        let session = self.session(&Caller::trusted(), Cancellation::default())?;
        let Some(reason) = self.why_lost(&session, set).await? else { return Ok(()) };
        Err(ApiError::new(ErrorKind::NotFound, format!("training set {:?} cannot be rebuilt: {reason}", set.name))
            .into())
    }

    /// Does not find versions that a vacuum has made unreadable, because that takes long.
    async fn why_lost(&self, session: &Session, set: &SavedTrainingSet) -> Result<Option<String>, Error> {
        if self.is_superseded(set).await? {
            return Ok(Some("it is from a backup, and a later set had its name".to_owned()));
        }
        for ((group, join), index) in self.groups_of(set).into_iter().zip(&set.joins).zip(0..) {
            let name = &join.feature_group;
            if set.view_ids.get(&index).is_some_and(|id| live_group(&self.catalog.borrow(), *id).is_none()) {
                return Ok(Some(format!("its version of feature view {name:?} was deleted")));
            }
            let Some(group) = group else { return Ok(Some(format!("feature group {name:?} was deleted"))) };
            let Some(table) = session.table(&group, None).await?.table else { continue };
            if has_lost_version(set, &table).await? {
                return Ok(Some(format!("the table of {name:?} has lost the version that the set has read")));
            }
            let erasure = table.last_erasure().await?;
            if versions_of(set, &table).into_iter().any(|version| Some(version) < erasure) {
                return Ok(Some(format!(
                    "a record was erased from {name:?}, which deletes earlier versions, pinned or not"
                )));
            }
        }
        self.why_labels_are_lost(set).await
    }

    /// The labels outlive the deletion of a group that they were read from, but not its drop or a purge.
    async fn why_labels_are_lost(&self, set: &SavedTrainingSet) -> Result<Option<String>, Error> {
        let catalog = Arc::clone(&self.catalog.borrow());
        for (id, version) in set.label_versions.iter().map(|(id, version)| (FeatureGroupId(*id), *version)) {
            if catalog.is_dropped(id) {
                return Ok(Some(format!("its labels are from a feature group that was dropped: id={id}")));
            }
            let Some(group) = catalog.group_by_id(id) else { continue };
            let Some(table) = self.warehouse.existing_table(group).await? else { continue };
            if Some(version) < table.last_erasure().await? {
                return Ok(Some(format!("its labels are from {:?}, from which a record was erased", group.name)));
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

    async fn read_set(&self, name: &str) -> Result<SavedTrainingSet, Error> {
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

    fn sets_directory(&self) -> Result<Path, Error> {
        Ok(self.warehouse.private_directory()?.join(DIRECTORY))
    }

    fn set_path(&self, name: &str) -> Result<Path, Error> {
        Ok(self.sets_directory()?.join(format!("{}.pb", name.to_ascii_lowercase())))
    }

    fn labels_path(&self, set: &SavedTrainingSet) -> Result<Path, Error> {
        Ok(self.sets_directory()?.join("labels").join(format!("{}.arrows", set.id)))
    }
}

/// The joins of a set, which name the versions of views that the set has read.
fn pinned_joins(catalog: &CatalogView, set: &SavedTrainingSet) -> Result<Vec<JoinedFeatureGroup>, ApiError> {
    let mut joins = set.joins.clone();
    for (join, index) in joins.iter_mut().zip(0..) {
        let Some(id) = set.view_ids.get(&index) else { continue };
        let deleted =
            || ApiError::new(ErrorKind::NotFound, format!("feature view {:?} was deleted", join.feature_group));
        join.feature_group = live_group(catalog, *id).ok_or_else(deleted)?.reference();
    }
    Ok(joins)
}

/// The versions of a table that a set reads.
fn versions_of(set: &SavedTrainingSet, table: &OfflineTable) -> Vec<u64> {
    let joins =
        set.joins.iter().zip(&set.feature_group_ids).filter(|(_, id)| **id == table.group().id.0).map(|(join, _)| join);
    joins.filter_map(|join| if let Some(AsOf::Version(version)) = join.as_of { Some(version) } else { None }).collect()
}

/// Whether a table was restored from before the versions that a set reads. Their numbers are then used again.
async fn has_lost_version(set: &SavedTrainingSet, table: &OfflineTable) -> Result<bool, Error> {
    let Some(version) = versions_of(set, table).into_iter().max() else { return Ok(false) };
    let times = table.read_version(version).await?.zip(set.version_times_us.get(&table.group().id.0));
    if version > table.version() || times.is_some_and(|(commit, saved)| commit.committed_at_micros != *saved) {
        return Ok(true);
    }
    // Loading a version takes long, so only a table that has lost history is searched for replaced commits.
    if table.loss_accepted_at_ms()?.is_none() {
        return Ok(false);
    }
    match table.as_of(granary_offline_store::AsOf::Version(version)).await {
        Err(granary_offline_store::Error::VersionReplaced { .. }) => Ok(true),
        // A version that has left the log, or that lacks a file, has reasons of its own.
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(false),
    }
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
