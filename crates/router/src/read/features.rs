//! Reads features of many entities as columns, such as the input of a model.

mod expressions;
mod logged_answer;
mod served_row;
mod view_columns;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use granary_auth::{Action, HiddenFeatures};
use granary_proto::internal::RowResult;
use granary_proto::signature::{self, Output, Selected};
use granary_proto::v1::FeatureOutput;
use granary_row::RowView;
use granary_row::columns::{Column, ColumnBuilder};
use granary_types::{Error, ErrorKind, EventTime, FeatureGroup, FeatureOrdinal};
use tokio::sync::OwnedSemaphorePermit;

pub use self::served_row::{EntityStatus, PatchedRecord};
use self::served_row::{ReadTime, ServedRow, served_row};
use crate::load_shedding::LoadGuard;
use crate::read::computed::ServiceRead;
use crate::read::response_size::ResponseSize;
use crate::read::tensor::{Tensor, TensorBuilder, TensorSelection, TensorType};
use crate::read::views::{CutOff, ViewReader};
use crate::read::{BatchRead, GroupProjection, KeyResult, RequestedKey, resolve_features};
use crate::{Consistency, Router, ServedVersion, Session};

/// Reads features as columns.
#[derive(Debug, Clone, Default)]
pub struct FeaturesCommand {
    /// Lists of record identifiers, where an empty text is a null key. A list that several selections use is hashed once.
    pub keys: Vec<Vec<String>>,
    /// The features to read.
    pub selections: Vec<Selection>,
    /// The consistency level, which holds for each key separately.
    pub consistency: Consistency,
    /// The caller's timeout, if it is shorter than the router's deadline.
    pub timeout: Option<Duration>,
    /// Returns the values as one tensor of this type, and no columns.
    pub tensor: Option<TensorType>,
    /// The version of the feature service whose selections are read.
    pub service: Option<ServedVersion>,
    /// The expressions of the feature service whose selections are read.
    pub computed: Option<ServiceRead>,
    /// The time of the read, in place of the router's clock. An entity fails if its stored record has changed since.
    pub at: Option<EventTime>,
}

/// The parts of a [`FeaturesCommand`] that say how its selections are read.
#[derive(Default)]
struct ReadOptions {
    consistency: Consistency,
    timeout: Option<Duration>,
    tensor: Option<TensorType>,
    at: Option<EventTime>,
    /// The size of the request inputs, when each entity has its copy.
    input_bytes: usize,
    service: Option<ServedVersion>,
    /// Builds the columns in addition to a tensor, because the answer is logged.
    keeps_columns: bool,
}

/// Selects features of one group.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Selection {
    /// The name of the feature group.
    pub group: String,
    /// The features, each at most once; empty for all but the record identifier.
    pub features: Vec<String>,
    /// The index of the list of entities in [`FeaturesCommand::keys`].
    pub keys: usize,
    /// A record whose event time is longer ago than this counts as expired.
    pub look_back_seconds: Option<u64>,
    /// The name of this use of the group, such as `origin` for airports; empty for none.
    pub role: String,
    /// The position, alias and default of each feature; may be empty.
    pub outputs: Vec<FeatureOutput>,
}

/// The response to a read of features.
#[derive(Debug, Clone, PartialEq)]
pub struct Features {
    /// One for each selection, in order, and then one with the computed features of a feature service, if it has any.
    pub selections: Vec<FeatureColumns>,
    /// A session in which later reads see at least what this read has seen.
    pub session: Session,
    /// The values of all selections, if a tensor was requested.
    pub tensor: Option<Tensor>,
}

fn entity_errors(read: &Result<Features, Error>) -> impl Iterator<Item = &Error> {
    read.iter().flat_map(|it| &it.selections).flat_map(|selection| &selection.failures).map(|(_, error)| error)
}

/// The features of one selection. All lists are in the order of the entities.
#[derive(Debug, Clone, PartialEq)]
pub struct FeatureColumns {
    /// The feature group, which has the names of the features.
    pub group: Arc<FeatureGroup>,
    /// The status of each entity.
    pub statuses: Vec<EntityStatus>,
    /// The event time of each record, including expired ones; `None` for an entity without a record.
    pub event_times: Vec<Option<EventTime>>,
    /// The records that have patches, with their indexes.
    pub patched: Vec<(usize, PatchedRecord)>,
    /// One column for each feature, in the order of the request; empty if a tensor was requested.
    pub columns: Vec<Column>,
    /// The name and the place of each feature among those of all selections; empty if no selection has a role or outputs.
    pub outputs: Arc<[Output]>,
    /// The errors of entities that could not be read, with their indexes.
    pub failures: Vec<(usize, Error)>,
}

impl FeatureColumns {
    /// The name of the column with this index: its alias, `role__feature`, or the name of its feature.
    pub fn column_name(&self, index: usize) -> &str {
        let of_feature = || Some(self.group.schema.by_ordinal(self.columns.get(index)?.feature)?.name.as_str());
        self.outputs.get(index).and_then(|output| output.name.as_deref()).or_else(of_feature).unwrap_or_default()
    }
}

impl Router {
    /// Reads features of many entities, with one request to each node. Each entity succeeds or fails independently,
    /// and the result is not a consistent snapshot.
    ///
    /// # Errors
    /// `Invalid` for no entities or too many, an unknown feature, a feature named twice, or a group without online
    /// store, and for a response that is too large; `NotFound` for an unknown group; `Overloaded`. For a tensor also `Invalid` for lists of keys with
    /// different lengths, for features that are no numbers, booleans or vectors, and for a value that the tensor's type cannot represent.
    pub async fn get_features(&self, command: FeaturesCommand) -> Result<Features, Error> {
        let timer = self.time_request("get_features", command.timeout);
        let result = self.read_features(command).await;
        timer.observe_keys(&result, entity_errors(&result));
        result
    }

    async fn read_features(&self, command: FeaturesCommand) -> Result<Features, Error> {
        let FeaturesCommand { keys, mut selections, consistency, timeout, tensor, service, computed, at } = command;
        let _permit = self.admit_lists(&keys, selections.iter().map(|selection| selection.keys))?;
        if selections.len() > 1 {
            self.pin_versions(&mut selections, |it| (&mut it.group, it.features.as_slice())).await?;
        }
        let mut selected = Vec::with_capacity(selections.len());
        for Selection { group, features, look_back_seconds, .. } in &selections {
            let resolve = |group, hidden: HiddenFeatures| {
                let mut resolved = ResolvedSelection::of(group, features, *look_back_seconds)?;
                // A tensor is refused instead, because its columns would shift.
                if features.is_empty() && tensor.is_none() {
                    resolved.ordinals.retain(|ordinal| !hidden.contains(*ordinal));
                    resolved.projection.select_visible(&hidden);
                }
                Ok(resolved)
            };
            selected.push(self.resolve(Action::GetRecord, group, resolve).await?);
        }
        if selections.iter().any(|selection| !selection.role.is_empty() || !selection.outputs.is_empty()) {
            apply_signature(&selections, &mut selected)?;
        } else {
            signature::check_versions(selected.iter().map(|resolved| &*resolved.projection.group))?;
        }
        let lists = selections.iter().map(|selection| selection.keys);
        let selected: Vec<_> = selected.iter().zip(lists).collect();
        at.map(CutOff::at).transpose()?;
        let options = ReadOptions { consistency, timeout, tensor, at, service, ..ReadOptions::default() };
        self.read_and_compute(&keys, &selected, options, computed).await
    }

    /// As [`Self::get_features`], for selections that were resolved before, each with the index of its list in `keys`.
    /// Linearizable.
    ///
    /// # Errors
    /// As there, except for those of [`ResolvedSelection::of`].
    pub async fn get_selected(
        &self,
        keys: &[Vec<String>],
        selected: &[(&ResolvedSelection, usize)],
        service: Option<ServedVersion>,
        computed: Option<ServiceRead>,
    ) -> Result<Features, Error> {
        let timer = self.time_request("get_features", None);
        let options = ReadOptions { service, ..ReadOptions::default() };
        let result = match self.admit_lists(keys, selected.iter().map(|(_, list)| *list)) {
            Ok(_permit) => self.read_and_compute(keys, selected, options, computed).await,
            Err(refused) => Err(refused),
        };
        timer.observe_keys(&result, entity_errors(&result));
        result
    }

    /// Admits a read of these lists of `keys`.
    fn admit_lists(
        &self,
        keys: &[Vec<String>],
        lists: impl Iterator<Item = usize>,
    ) -> Result<(OwnedSemaphorePermit, Option<LoadGuard<'_>>), Error> {
        let count = lists.map(|list| keys.get(list).map_or(0, Vec::len)).sum();
        Ok((self.context.admit_keys(count)?, self.admit_reader(count)?))
    }

    async fn read_selected(
        &self,
        keys: &[Vec<String>],
        selected: &[(&ResolvedSelection, usize)],
        ReadOptions { consistency, timeout, tensor, at, input_bytes, service, keeps_columns }: ReadOptions,
    ) -> Result<(Features, CutOff), Error> {
        service.iter().try_for_each(|service| check_groups(service, selected))?;
        for (ResolvedSelection { projection, ordinals, .. }, _) in selected {
            // Reads of a view at several cut-offs reveal its single events.
            let history = (at.is_some() && projection.group.view.is_some()).then_some(Action::ReadHistory);
            for action in [Action::GetRecord].into_iter().chain(history) {
                let hidden = self.caller.authorize_read(action, &projection.group)?;
                self.caller.authorize_features(&projection.group, &hidden, ordinals.iter().copied())?;
            }
        }
        let mut tensor = tensor.map(|number_type| new_tensor(number_type, keys, selected)).transpose()?;
        consistency.check_cluster(self)?;
        let size = response_size(keys, selected, tensor.as_ref(), input_bytes);
        self.reserve_response(size, 0)?;
        let mut batch = BatchRead { response_size: Some(size), ..BatchRead::new(self, consistency) };
        add_keys(&mut batch, keys, selected, service.as_ref())?;
        batch.run_metered(self, timeout).await?;
        batch.count_uses(self, service.as_ref());
        let (now_nanos, session) = (self.context.runtime.now_nanos(), std::mem::take(&mut batch.session));
        let time = at.map_or(ReadTime::Now(now_nanos), ReadTime::At);
        let cut_off = at.map_or(Ok(CutOff::now(now_nanos)), CutOff::at)?;
        let (mut results, mut selections) = (batch.results(), Vec::with_capacity(selected.len()));
        for (index, (selection, list)) in selected.iter().enumerate() {
            let count = keys[*list].len();
            let results = results.by_ref().take(count);
            if let Some(reader) =
                ViewReader::of(&selection.projection.group, &selection.ordinals, cut_off, &self.context.metrics)
            {
                let mut read = view_columns::compute(selection, reader, count, results.map(|it| (it.2, it.3)));
                if let Some(tensor) = &mut tensor {
                    read.columns.iter().try_for_each(|column| tensor.push_column(index, column))?;
                    read.columns.retain(|_| keeps_columns);
                }
                selections.push(read);
            } else {
                let mut builder =
                    FeatureColumnsBuilder::new(index, selection, tensor.is_none() || keeps_columns, count);
                results.for_each(|(_, entity, _, result)| builder.add(entity, result, time, tensor.as_mut()));
                selections.push(builder.into_columns());
            }
        }
        let tensor = tensor.map(TensorBuilder::finish).transpose()?;
        Ok((Features { selections, session, tensor }, cut_off))
    }
}

/// The groups were looked up by name after the service, and so perhaps in a later catalog.
fn check_groups(service: &ServedVersion, selected: &[(&ResolvedSelection, usize)]) -> Result<(), Error> {
    let groups = selected.iter().map(|(selection, _)| selection.projection.group.id);
    if groups.eq(service.version().selections.iter().map(|selection| selection.group)) {
        return Ok(());
    }
    let name = &service.service().name;
    Err(Error::new(ErrorKind::Conflict, format!("feature service {name:?} has changed meanwhile, try again")))
}

/// Counts eight bytes for each value of a column, and assumes that each entity needs all defaults.
fn response_size(
    keys: &[Vec<String>],
    selected: &[(&ResolvedSelection, usize)],
    tensor: Option<&TensorBuilder>,
    input_bytes: usize,
) -> ResponseSize {
    let (mut values, mut copies) = (0, input_bytes);
    for (selection, list) in selected {
        let entities = keys.get(*list).map_or(0, Vec::len);
        values += entities * selection.ordinals.len();
        copies += entities * selection.defaults.as_ref().map_or(0, |defaults| defaults.row.len());
    }
    ResponseSize { empty_columns: tensor.map_or(8 * values, TensorBuilder::byte_len), copies }
}

/// Adds the entities of one selection after the other.
fn add_keys(
    batch: &mut BatchRead,
    keys: &[Vec<String>],
    selected: &[(&ResolvedSelection, usize)],
    service: Option<&ServedVersion>,
) -> Result<(), Error> {
    let mut converted: Vec<((usize, &FeatureGroup), Vec<_>)> = Vec::new();
    for (index, (selection, list)) in selected.iter().enumerate() {
        let ResolvedSelection { projection, look_back_seconds, .. } = selection;
        let missing = || Error::invalid("a selection refers to a list of keys that does not exist");
        let (texts, group) = (keys.get(*list).ok_or_else(missing)?, &*projection.group);
        let is_known = |((of, other), _): &((usize, &FeatureGroup), _)| of == list && have_same_key_types(group, other);
        let known = converted.iter().position(is_known).unwrap_or_else(|| {
            converted.push(((*list, group), RequestedKey::all(texts, Some(group)).collect()));
            converted.len() - 1
        });
        let list = &converted[known].1;
        batch.add_entry(Some(projection.clone()));
        let reader = service.map_or(0, |it| it.service().reader_id(it.version(), index));
        batch.readers.push((reader, look_back_seconds.unwrap_or(0)));
        batch.reserve(list.len());
        for (entity, (key, text)) in list.iter().zip(texts).enumerate() {
            if text.is_empty() { batch.add_null(index, entity) } else { batch.add(index, entity, key.clone()) }
        }
    }
    Ok(())
}

fn have_same_key_types(one: &FeatureGroup, other: &FeatureGroup) -> bool {
    one.key_features().map(|feature| feature.kind).eq(other.key_features().map(|feature| feature.kind))
}

/// Gives the features of all selections their positions, names and defaults.
fn apply_signature(selections: &[Selection], resolved: &mut [ResolvedSelection]) -> Result<(), Error> {
    let for_each = |(selection, resolved): (&Selection, &ResolvedSelection)| {
        let (group, count) = (&resolved.projection.group, resolved.ordinals.len());
        signature::outputs_for_each(group, &selection.features, count, &selection.outputs)
    };
    let given = selections.iter().zip(&*resolved).map(for_each).collect::<Result<Vec<_>, _>>()?;
    let selected = selections.iter().zip(&*resolved).zip(&given);
    let selected: Vec<_> = selected.map(|((it, resolved), outputs)| resolved.selected(&it.role, outputs)).collect();
    for ((outputs, resolved), selection) in signature::resolve(&selected)?.into_iter().zip(resolved).zip(selections) {
        resolved.set_outputs(&selection.role, outputs);
    }
    Ok(())
}

/// Creates a tensor for these selections, each with the index of its list in `keys`.
fn new_tensor(
    number_type: TensorType,
    keys: &[Vec<String>],
    selected: &[(&ResolvedSelection, usize)],
) -> Result<TensorBuilder, Error> {
    let selections =
        selected.iter().map(|(ResolvedSelection { projection, ordinals, outputs, .. }, list)| TensorSelection {
            group: &projection.group,
            features: ordinals,
            outputs,
            entities: keys.get(*list).map_or(0, Vec::len),
        });
    TensorBuilder::new(number_type, &selections.collect::<Vec<_>>())
}

/// A selection whose features were looked up in their group, for callers that read the same features repeatedly. It is
/// valid until the group changes.
#[derive(Debug, Clone)]
pub struct ResolvedSelection {
    /// The features that are requested from the shards.
    projection: GroupProjection,
    /// The ordinals of the columns, in order.
    ordinals: Vec<FeatureOrdinal>,
    look_back_seconds: Option<u64>,
    role: String,
    /// Empty, or one for each column.
    outputs: Arc<[Output]>,
    defaults: Option<Defaults>,
}

/// The default values of a selection.
#[derive(Debug, Clone)]
struct Defaults {
    /// The features that have one.
    features: Vec<FeatureOrdinal>,
    /// A row with the values.
    row: Bytes,
}

impl ResolvedSelection {
    /// Looks up `features`, or all but the record identifier if none is named.
    ///
    /// # Errors
    /// `Invalid` for an unknown feature, a feature named twice, or a group without online store; `Unavailable` for a
    /// scheduled view that is not ready.
    pub fn of(group: Arc<FeatureGroup>, features: &[String], look_back_seconds: Option<u64>) -> Result<Self, Error> {
        // The values of a view have no age.
        let look_back_seconds = look_back_seconds.filter(|_| group.view.is_none());
        let (mut projection, named) = resolve_features(group, features)?;
        let known = projection.group.schema.features();
        if named.is_empty() {
            let ordinals = projection.group.value_features().map(|feature| feature.ordinal).collect();
            return Ok(Self {
                projection,
                ordinals,
                look_back_seconds,
                role: String::new(),
                outputs: Arc::default(),
                defaults: None,
            });
        }
        let mut seen = vec![false; known.len()];
        let mut indexes = named.iter().map(|ordinal| projection.group.schema.index_of(*ordinal));
        if let Some(twice) = indexes.find(|index| std::mem::replace(&mut seen[*index], true)) {
            return Err(Error::invalid(format!("feature {:?} is named twice", known[twice].name)));
        }
        // Models do not read these, which are short.
        let group = &projection.group;
        for ignored in group.key_parts.iter().chain([&group.record_identifier, &group.event_time]) {
            seen[group.schema.index_of(*ignored)] = true;
        }
        if (seen.iter().all(|seen| *seen) && group.schema.dropped().is_empty()) || group.view.is_some() {
            // The nodes can send whole rows, which is cheaper than to project them. Other values have no column and are
            // skipped. The cells of a view are always whole.
            projection.projection = None;
        }
        Ok(Self {
            projection,
            ordinals: named,
            look_back_seconds,
            role: String::new(),
            outputs: Arc::default(),
            defaults: None,
        })
    }

    /// The selection as [`signature::resolve`] takes it.
    pub fn selected<'a>(&'a self, role: &'a str, outputs: &'a [FeatureOutput]) -> Selected<'a> {
        Selected { group: &self.projection.group, features: &self.ordinals, role, outputs }
    }

    /// Sets what [`signature::resolve`] has returned for this selection.
    pub fn set_outputs(&mut self, role: &str, outputs: Vec<Output>) {
        role.clone_into(&mut self.role);
        let defaults = self.ordinals.iter().zip(&outputs);
        let mut values: Vec<_> = defaults.filter_map(|(ordinal, it)| Some((*ordinal, it.default.clone()?))).collect();
        values.sort_unstable_by_key(|(ordinal, _)| *ordinal);
        self.defaults = (!values.is_empty()).then(|| Defaults {
            features: values.iter().map(|(ordinal, _)| *ordinal).collect(),
            row: granary_row::encode_values(self.projection.group.schema.version, None, &values),
        });
        self.outputs = outputs.into();
    }
}

/// Builds the columns of one selection from the rows of its entities, in order.
struct FeatureColumnsBuilder<'a> {
    /// The index of the selection.
    index: usize,
    selection: &'a ResolvedSelection,
    statuses: Vec<EntityStatus>,
    event_times: Vec<Option<EventTime>>,
    patched: Vec<(usize, PatchedRecord)>,
    has_columns: bool,
    columns: ColumnBuilder,
    failures: Vec<(usize, Error)>,
}

impl<'a> FeatureColumnsBuilder<'a> {
    fn new(index: usize, selection: &'a ResolvedSelection, has_columns: bool, entities: usize) -> Self {
        let ordinals = if has_columns { selection.ordinals.as_slice() } else { &[] };
        Self {
            index,
            selection,
            has_columns,
            columns: ColumnBuilder::new(&selection.projection.group.schema, ordinals, entities),
            statuses: Vec::with_capacity(entities),
            event_times: Vec::with_capacity(entities),
            patched: Vec::new(),
            failures: Vec::new(),
        }
    }

    /// Adds the next entity. Its values are added to `tensor` and to the columns, as far as they exist.
    fn add(&mut self, entity: usize, result: KeyResult, time: ReadTime, tensor: Option<&mut TensorBuilder>) {
        let added = result.and_then(|found| self.add_row(entity, &found, time, tensor));
        let (status, event_time) = added.unwrap_or_else(|error| {
            self.failures.push((entity, error));
            (EntityStatus::Failed, None)
        });
        self.statuses.push(status);
        self.event_times.push(event_time);
        self.columns.end_entity();
    }

    /// Adds the values of a record if it exists and has not expired, and the defaults of all other values.
    fn add_row(
        &mut self,
        entity: usize,
        found: &RowResult,
        time: ReadTime,
        tensor: Option<&mut TensorBuilder>,
    ) -> Result<(EntityStatus, Option<EventTime>), Error> {
        let record = served_row(found, &self.selection.projection.group, self.selection.look_back_seconds, time)?;
        let (status, ServedRow { event_time, row: served, patched }) = (record.status(), record);
        let merged;
        let row = match (&self.selection.defaults, served.as_deref().map(RowView::open).transpose()?) {
            (Some(defaults), None) => Some(RowView::open(&defaults.row)?),
            (Some(defaults), Some(row)) if defaults.features.iter().any(|it| row.value(*it).is_none()) => {
                merged = granary_row::merge(&defaults.row, served.as_deref().unwrap_or_default())?;
                Some(RowView::open(&merged)?)
            }
            (_, row) => row,
        };
        if let Some((row, tensor)) = row.as_ref().zip(tensor) {
            tensor.push(self.index, entity, row)?;
        }
        if let Some(row) = row.filter(|_| self.has_columns) {
            self.columns.push(&row)?;
        }
        if let Some(record) = patched {
            self.patched.push((entity, *record));
        }
        Ok((status, event_time))
    }

    fn into_columns(self) -> FeatureColumns {
        let Self { selection, statuses, event_times, patched, columns, failures, .. } = self;
        let (group, outputs) = (Arc::clone(&selection.projection.group), Arc::clone(&selection.outputs));
        FeatureColumns { group, statuses, event_times, patched, columns: columns.into_columns(), outputs, failures }
    }
}
