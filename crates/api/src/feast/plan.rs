//! Plans a read of features: finds the feature groups, features and lists of record identifiers that a request names.
//!
//! A feature view of Feast is a feature group here, and its join key is the name of the group's record identifier
//! feature, or its join keys are the parts of the group's composite key. A parameter of a record identifier feature
//! ([`JOIN_KEYS`]) can name another join key, or several that identify a record together.
//!
//! A model reads the same features again and again, for other entities. So a [`Plan`] is independent of the entities'
//! values, and is cached (`plan_cache.rs`).

use std::borrow::Cow;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use granary_expressions::ComputedService;
use granary_proto::signature;
use granary_proto::v1::{FeatureOutput, FeatureSelection, ServiceStatement};
use granary_router::{CatalogView, ResolvedSelection, ServedVersion};
use granary_types::composite_key::join_parts;
use granary_types::{Error, FeatureGroup, FeatureOrdinal, FeatureType};

use super::error::FeastError;
use super::request::{Columns, GetOnlineFeatures, Value};
use super::values::FeastType;

/// The parameter of a record identifier feature that names its join keys, as in `driver_id+customer_id`.
const JOIN_KEYS: &str = "feast_join_keys";

/// The most values in a response. This bounds its size, as the message limit does over gRPC.
const VALUE_COUNT_MAX: usize = 1 << 20;

/// A feature as a request names it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct FeatureReference<'a> {
    pub(super) view: &'a str,
    pub(super) feature: &'a str,
    /// The join key by which a feature service reads the group, if it names one.
    pub(super) key: Option<&'a str>,
    /// The look-back of a feature service for the group, if it has one.
    look_back_seconds: Option<u64>,
    /// The role of the group in a feature service; empty for none.
    role: &'a str,
    output: Option<&'a FeatureOutput>,
    /// The index of its selection in a feature service; 0 without a service.
    selection: usize,
}

impl<'a> FeatureReference<'a> {
    /// Parses `feature_group:feature`. `feature_group@latest:feature` means the same.
    ///
    /// # Errors
    /// `Invalid` for anything else.
    pub(super) fn parse(text: &'a str) -> Result<Self, Error> {
        let wrong = |why| Error::invalid(format!("feature reference {text:?}: {why}"));
        let (view, feature) = text.split_once(':').ok_or_else(|| wrong("it is not feature_view:feature"))?;
        let view = match view.split_once('@') {
            None => view,
            Some((view, "latest")) => view,
            Some(_) => return Err(wrong("only the latest version of a feature view is served")),
        };
        Ok(Self { view, feature, key: None, look_back_seconds: None, role: "", output: None, selection: 0 })
    }

    /// The features of a feature service, in the order of their positions.
    pub(super) fn of(selections: &'a [FeatureSelection]) -> Vec<Self> {
        let of_selection = |(place, selection): (usize, &'a FeatureSelection)| {
            let FeatureSelection { feature_group: view, feature_names, keys, look_back_seconds, role, outputs } =
                selection;
            let look_back_seconds = Some(*look_back_seconds).filter(|seconds| *seconds > 0);
            feature_names.iter().enumerate().map(move |(index, feature)| Self {
                view,
                feature,
                key: Some(keys),
                look_back_seconds,
                role,
                output: outputs.get(index),
                selection: place,
            })
        };
        let mut features: Vec<_> = selections.iter().enumerate().flat_map(of_selection).collect();
        features.sort_by_key(|feature| feature.output.map_or(0, |output| output.position));
        features
    }
}

/// The plan for all requests that differ only in the values of their entities.
#[derive(Debug)]
pub(super) struct Plan {
    /// The feature groups, once for each join key by which they are read.
    pub(super) groups: Vec<GroupRead>,
    /// The sources of their record identifiers, without duplicates.
    identifiers: Vec<IdentifierSource>,
    /// The known join keys, with which the response begins.
    pub(super) keys: Vec<EchoedKey>,
    /// The features, in the order of the request.
    pub(super) features: Vec<PlannedFeature>,
    /// The names in the response, in its order: first the keys, then the features.
    pub(super) names: Vec<String>,
    /// The feature service that the request names. Its selections are [`Self::groups`].
    pub(super) service: Option<ServedVersion>,
    /// The version and the statement of a feature service that has a statement.
    pub(super) statement: Option<(u32, Arc<ServiceStatement>)>,
}

/// A read of one group.
#[derive(Debug)]
pub(super) struct GroupRead {
    pub(super) group: Arc<FeatureGroup>,
    features: ResolvedSelection,
    /// Index in [`Plan::identifiers`].
    identifiers: usize,
}

/// The source of a group's record identifiers.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum IdentifierSource {
    /// One list of the request, parsed as this type.
    One(usize, FeatureType),
    /// Several lists with their types, in the order in which they form the identifier.
    Joined(Vec<(usize, FeatureType)>),
}

/// A join key that the response repeats.
#[derive(Debug)]
pub(super) struct EchoedKey {
    /// Index of its list in the request.
    pub(super) list: usize,
    /// `None` if no group is identified by this key alone: its values are returned as they were sent.
    pub(super) kind: Option<FeatureType>,
}

/// The column of a feature in the read, and its type in the response.
#[derive(Debug)]
pub(super) struct PlannedFeature {
    /// Index in [`Plan::groups`], or their number for a computed feature.
    pub(super) group: usize,
    feature: FeatureOrdinal,
    /// Index among the group's columns.
    pub(super) column: usize,
    pub(super) kind: FeastType,
}

/// A group whose features are still being added.
struct GroupBuilder {
    group: Arc<FeatureGroup>,
    identifiers: IdentifierSource,
    features: Vec<String>,
    look_back_seconds: Option<u64>,
    role: String,
    /// Empty, or one for each feature.
    outputs: Vec<FeatureOutput>,
}

impl Plan {
    /// Plans a read of `features` for the entities of `request`.
    ///
    /// # Errors
    /// `NotFound` for an unknown group; `Invalid` for no features, an unknown feature, two features with one name in
    /// the response, and a missing join key.
    pub(super) fn of(
        catalog: &CatalogView,
        request: &GetOnlineFeatures<'_>,
        features: &[FeatureReference<'_>],
    ) -> Result<Self, FeastError> {
        if features.is_empty() {
            return Err(Error::invalid("no features are asked for").into());
        }
        check_count(features.len(), 1)?;
        let (mut found, mut planned) = (Vec::new(), Vec::with_capacity(features.len()));
        let mut index_of = HashMap::new();
        let mut by_selection = features.to_vec();
        by_selection.sort_by_key(|feature| feature.selection);
        for FeatureReference { view, key, look_back_seconds, role, .. } in by_selection {
            if let Entry::Vacant(entry) = index_of.entry((view, key, role)) {
                entry.insert(found.len());
                let group = GroupBuilder::of(catalog, &request.entities, view, key)?;
                found.push(GroupBuilder { look_back_seconds, role: role.to_owned(), ..group });
            }
        }
        for &FeatureReference { view, feature, key, role, output, .. } in features {
            let group = index_of[&(view, key, role)];
            let last = planned.last().filter(|last: &&PlannedFeature| last.group == group).map(|last| last.feature);
            planned.push(found[group].add(group, last, feature)?);
            found[group].outputs.extend(output.cloned());
        }
        let lists = 0..request.entities.0.len();
        let keys: Vec<_> = lists.filter_map(|list| echoed_key(catalog, &found, &request.entities, list)).collect();
        let names = names(request, &keys, &found, &planned)?;
        let mut plan = Self {
            groups: Vec::new(),
            identifiers: Vec::new(),
            keys,
            features: planned,
            names,
            service: None,
            statement: None,
        };
        found.into_iter().try_for_each(|found| plan.add_group(found))?;
        Ok(plan)
    }

    /// Adds the computed features of a service to the response, and leaves out the features that only expressions read.
    pub(super) fn with_statement(
        mut self,
        version: u32,
        statement: &Arc<ServiceStatement>,
    ) -> Result<Self, FeastError> {
        let service = ComputedService::of(statement)?;
        for (column, (feature, position)) in service.features.iter().zip(service.positions).enumerate() {
            if self.names.contains(&feature.name) {
                return Err(FeastError::name_collision(&feature.name));
            }
            self.features.insert(
                position,
                PlannedFeature {
                    group: self.groups.len(),
                    feature: feature.ordinal,
                    column,
                    kind: FeastType::of(feature),
                },
            );
            self.names.insert(self.keys.len() + position, feature.name.clone());
        }
        self.features.truncate(service.output_count);
        self.names.truncate(self.keys.len() + service.output_count);
        Ok(Self { statement: Some((version, Arc::clone(statement))), ..self })
    }

    fn add_group(&mut self, found: GroupBuilder) -> Result<(), Error> {
        let GroupBuilder { group, identifiers, features, look_back_seconds, role, outputs } = found;
        let known = self.identifiers.iter().position(|known| *known == identifiers);
        let identifiers = known.unwrap_or_else(|| {
            self.identifiers.push(identifiers);
            self.identifiers.len() - 1
        });
        let mut features = ResolvedSelection::of(Arc::clone(&group), &features, look_back_seconds)?;
        let outputs = signature::resolve(&[features.selected(&role, &outputs)])?;
        features.set_outputs(&role, outputs.concat());
        self.groups.push(GroupRead { group, features, identifiers });
        Ok(())
    }

    /// The lists of record identifiers in the request's entities.
    ///
    /// # Errors
    /// `Invalid` for a value that cannot identify a record, lists of different lengths, and more values than a response
    /// may have.
    pub(super) fn identifiers(&self, entities: &Columns<'_>) -> Result<Vec<Vec<String>>, Error> {
        let count = entities.rows().ok_or_else(|| Error::invalid("all entities need equally many values"))?;
        check_count(self.features.len(), count)?;
        self.identifiers.iter().map(|identifiers| identifiers.texts(entities, count)).collect()
    }

    /// The features to read of each group, with the index of its list of record identifiers.
    pub(super) fn selected(&self) -> Vec<(&ResolvedSelection, usize)> {
        self.groups.iter().map(|read| (&read.features, read.identifiers)).collect()
    }
}

fn check_count(features: usize, entities: usize) -> Result<(), Error> {
    if features.saturating_mul(entities) <= VALUE_COUNT_MAX {
        return Ok(());
    }
    Err(Error::invalid(format!("{features} features of {entities} entities are more than {VALUE_COUNT_MAX} values")))
}

impl GroupBuilder {
    fn of(catalog: &CatalogView, entities: &Columns<'_>, view: &str, key: Option<&str>) -> Result<Self, FeastError> {
        let group = catalog.group(view).ok_or_else(|| FeastError::no_feature_view(view))?;
        let index_of = |key: &str| {
            let list = entities.0.iter().position(|(name, _)| name == key);
            list.ok_or_else(|| {
                Error::invalid(format!("feature view {:?} needs values of the join key {key:?}", group.name))
            })
        };
        // A service that was created without a join key names the record identifier feature.
        let lists = match key.filter(|key| *key != group.record_identifier_feature().name) {
            Some(key) => key.split('+').map(index_of).collect::<Result<Vec<_>, _>>()?,
            None => join_keys(group).map(index_of).collect::<Result<_, _>>()?,
        };
        let identifiers = match lists[..] {
            [list] => IdentifierSource::One(list, group.record_identifier_feature().kind),
            _ => IdentifierSource::Joined(lists.into_iter().zip(part_types(group)).collect()),
        };
        let (group, features, role, outputs) = (Arc::clone(group), Vec::new(), String::new(), Vec::new());
        Ok(Self { group, identifiers, features, look_back_seconds: None, role, outputs })
    }

    /// Adds a feature. `group_index` is the index of this group, and `last` the feature added before it.
    fn add(&mut self, group_index: usize, last: Option<FeatureOrdinal>, name: &str) -> Result<PlannedFeature, Error> {
        let unknown = || Error::invalid(format!("feature view {:?} has no feature {name:?}", self.group.name));
        let feature = self.group.schema.by_name_after(last, name).ok_or_else(unknown)?;
        self.features.push(name.to_owned());
        let (column, kind) = (self.features.len() - 1, FeastType::of(feature));
        Ok(PlannedFeature { group: group_index, feature: feature.ordinal, column, kind })
    }
}

/// The join key at `list` of the request, if some group is identified by it, even a group that the request does not
/// read.
fn echoed_key(catalog: &CatalogView, found: &[GroupBuilder], entities: &Columns<'_>, list: usize) -> Option<EchoedKey> {
    let name = &entities.0[list].0;
    let read_as = |found: &GroupBuilder| match found.identifiers {
        IdentifierSource::One(of, kind) if of == list => Some(kind),
        _ => None,
    };
    let mut kind = found.iter().find_map(read_as);
    if kind.is_none() {
        let mut groups =
            catalog.groups_with_versions().filter(|group| join_keys(group).any(|key| key == name)).peekable();
        groups.peek()?;
        let alone = groups.find(|group| join_keys(group).count() == 1);
        kind = alone.map(|group| group.record_identifier_feature().kind);
    }
    Some(EchoedKey { list, kind })
}

/// The names in the response, which must be unique.
fn names(
    request: &GetOnlineFeatures<'_>,
    keys: &[EchoedKey],
    found: &[GroupBuilder],
    features: &[PlannedFeature],
) -> Result<Vec<String>, FeastError> {
    let name_of = |feature: &PlannedFeature| {
        let GroupBuilder { group, features, role, outputs, .. } = &found[feature.group];
        let name = &features[feature.column];
        let own = || if request.full_feature_names { format!("{}__{name}", group.name) } else { name.clone() };
        signature::given_name(name, role, outputs.get(feature.column)).unwrap_or_else(own)
    };
    let keys = keys.iter().map(|key| request.entities.0[key.list].0.clone().into_owned());
    let names: Vec<String> = keys.chain(features.iter().map(name_of)).collect();
    let mut seen = HashSet::with_capacity(names.len());
    match names.iter().find(|name| !seen.insert(name.as_str())) {
        Some(twice) => Err(FeastError::name_collision(twice)),
        None => Ok(names),
    }
}

impl IdentifierSource {
    /// The identifier of each entity. It is empty, and so finds no record, if a join key is null.
    fn texts(&self, entities: &Columns<'_>, count: usize) -> Result<Vec<String>, Error> {
        let lists = &entities.0;
        match self {
            Self::One(index, kind) => {
                let (name, values) = &lists[*index];
                let text = |value: &Value<'_>| match value {
                    Value::Null => Ok(String::new()),
                    value => key_text(name, value, *kind).map(Cow::into_owned),
                };
                values.iter().map(text).collect()
            }
            Self::Joined(indexes) => {
                let part = |(index, kind): &(usize, FeatureType), entity: usize| {
                    let (name, values) = &lists[*index];
                    key_text(name, &values[entity], *kind)
                };
                let text = |entity: usize| match indexes.iter().any(|(index, _)| lists[*index].1[entity] == Value::Null)
                {
                    true => Ok(String::new()),
                    false => indexes.iter().map(|it| part(it, entity)).collect::<Result<Vec<_>, _>>().map(join_parts),
                };
                (0..count).map(text).collect()
            }
        }
    }
}

/// The names of the join keys that identify the records of `group` together.
pub(super) fn join_keys(group: &FeatureGroup) -> impl Iterator<Item = &str> {
    group.key_features().flat_map(|key| {
        let parameter = key.parameters.get(JOIN_KEYS).filter(|_| group.key_parts.is_empty());
        parameter.unwrap_or(&key.name).split('+')
    })
}

/// The types of several join keys. Those that a parameter names are texts.
pub(super) fn part_types(group: &FeatureGroup) -> impl Iterator<Item = FeatureType> {
    let parts = group.key_features().filter(|_| !group.key_parts.is_empty());
    parts.map(|part| part.kind).chain(std::iter::repeat(FeatureType::String))
}

/// The record identifier for a value of a join key: 7, 7.0 and "7" are the same integer.
///
/// # Errors
/// `Invalid`, naming the key.
pub(super) fn key_text<'a>(name: &str, value: &'a Value<'_>, kind: FeatureType) -> Result<Cow<'a, str>, Error> {
    let text = match (kind, value) {
        (FeatureType::Integral, value) => value.integer().map(|number| number.to_string().into()),
        (FeatureType::Fractional, Value::Number(..)) => Some(value.to_string().into()),
        (_, Value::Integer(number)) => Some(number.to_string().into()),
        (_, Value::Text(text)) => Some(Cow::Borrowed(&**text)),
        _ => None,
    };
    text.ok_or_else(|| Error::invalid(format!("{value} is no value of the join key {name:?}, which is {kind:?}")))
}
