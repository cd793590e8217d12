//! Chooses the features and the settings of a new serving log.
//!
//! The columns have the names that a training set gives them, so the same code can train a model on either.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use granary_proto::convert::{expression_from_wire, features_from_wire, type_to_wire};
use granary_proto::signature::{given_name, split_key_name};
use granary_proto::v1;
use granary_types::computed::REQUEST;
use granary_types::feature_group::{PUSH_SOURCE_TAG, check_feature_name};
use granary_types::schedule::ViewInput;
use granary_types::serving_log::{LOG_ID, LoggedSelection, SERVED_AT, ServingLog};
use granary_types::{CollectionType, Error, Feature, FeatureGroup, FeatureOrdinal, FeatureType};

use crate::{CatalogView, FeatureService, ServiceSelection, ServiceVersion};

/// The retention of a new log, unless a group that it reads has a shorter retention.
const RETENTION_SECONDS: u64 = 30 * 86_400;

/// The first features of every log, in the order of their ordinals in [`granary_types::serving_log`].
const COMMON_FEATURES: [(&str, FeatureType); 5] = [
    ("log_id", FeatureType::String),
    ("served_at", FeatureType::Timestamp),
    ("cut_off", FeatureType::Timestamp),
    ("service_version", FeatureType::Integral),
    ("consistency", FeatureType::String),
];

/// A serving log that can be created.
#[derive(Debug)]
pub struct NewServingLog {
    /// Its feature group.
    pub request: v1::CreateFeatureGroupRequest,
    /// What the features of that group mean.
    pub layout: ServingLog,
    /// How long its rows are kept.
    pub retention_seconds: u64,
}

/// A selection with its group.
type Selected<'a> = (&'a ServiceSelection, &'a Arc<FeatureGroup>);

impl NewServingLog {
    /// Plans the log of a version, with the name and the record identifier that `request` asks for.
    ///
    /// # Errors
    /// `Invalid` for a request input that cannot identify records, and for groups with different KMS keys.
    pub fn plan(
        catalog: &CatalogView,
        (service, version): (&FeatureService, &ServiceVersion),
        request: &v1::SetServingLogRequest,
    ) -> Result<Self, Error> {
        let selected: Vec<Selected<'_>> =
            version.selections.iter().filter_map(|it| Some((it, catalog.group_by_id(it.group)?))).collect();
        let (columns, layout) = lay_out(catalog, (service, version), &selected)?;
        let sources: Vec<_> = layout.inputs.iter().filter_map(|input| catalog.group_by_id(input.group)).collect();
        let retentions = sources.iter().map(|group| catalog.retention_seconds(group)).filter(|seconds| *seconds > 0);
        let tags = service.tags.iter().filter(|(key, _)| *key != PUSH_SOURCE_TAG);
        let request = v1::CreateFeatureGroupRequest {
            name: match request.feature_group.as_str() {
                "" => format!("{}_v{}_log", service.name, version.version),
                name => name.to_owned(),
            },
            record_identifier_feature: columns.name_of(identifier(version, &layout, &request.id_input)?),
            event_time_feature: columns.name_of(SERVED_AT),
            features: columns.features,
            offline: Some(v1::OfflineConfig {
                granularity: v1::Granularity::Day.into(),
                kms_key_id: kms_key(&sources)?,
                ..v1::OfflineConfig::default()
            }),
            description: format!("The answers of {}.", layout.reference()),
            tags: tags.map(|(key, value)| (key.clone(), value.clone())).collect(),
            ..v1::CreateFeatureGroupRequest::default()
        };
        Ok(Self { request, retention_seconds: retentions.fold(RETENTION_SECONDS, u64::min), layout })
    }
}

impl CatalogView {
    /// The serving log of a version, also while nothing is logged. `None` if it was never created, or is deleted.
    pub fn serving_log(&self, service: &FeatureService, version: &ServiceVersion) -> Option<&Arc<FeatureGroup>> {
        self.groups().find(|group| service.is_logged_in(version, group))
    }
}

/// The features of a log so far.
#[derive(Default)]
struct Columns {
    features: Vec<v1::Feature>,
    /// In lower case.
    names: HashSet<String>,
    /// The features of keys, by the name and the type of the key.
    keys: Vec<((String, FeatureType), FeatureOrdinal)>,
}

impl Columns {
    /// Adds a feature with the first of `names` that is valid and free, or else with a numbered name.
    fn add(&mut self, names: &[String], kind: FeatureType, collection: Option<CollectionType>) -> FeatureOrdinal {
        let numbered = (self.features.len()..).map(|number| format!("column_{number}"));
        let mut names = names.iter().cloned().chain(numbered);
        let name = names.find(|it| check_feature_name(it).is_ok() && self.names.insert(it.to_ascii_lowercase()));
        self.features.push(v1::Feature { name: name.expect("a number is free"), ..type_to_wire(kind, collection) });
        FeatureOrdinal((self.features.len() - 1) as u16)
    }

    fn add_key(&mut self, name: &str, kind: FeatureType) -> FeatureOrdinal {
        let key = (name.to_owned(), kind);
        if let Some((_, known)) = self.keys.iter().find(|(other, _)| *other == key) {
            return *known;
        }
        let ordinal = self.add(&[name.to_owned(), format!("key__{name}")], kind, None);
        self.keys.push((key, ordinal));
        ordinal
    }

    /// Adds the identifier, the status and the event time of a selection's record, and returns the first of the three.
    fn add_record(&mut self, (selection, group): Selected<'_>) -> FeatureOrdinal {
        let table = if selection.role.is_empty() { &group.name } else { &selection.role };
        let parts =
            [("record", FeatureType::String), ("status", FeatureType::String), ("event_time", FeatureType::Timestamp)];
        parts.map(|(part, kind)| {
            self.add(&[format!("{table}__{part}"), format!("{table}__{}__{part}", selection.keys)], kind, None)
        })[0]
    }

    fn name_of(&self, feature: FeatureOrdinal) -> String {
        self.features[usize::from(feature.0)].name.clone()
    }
}

/// A feature that the model gets.
struct Output {
    position: u32,
    names: Vec<String>,
    feature: Feature,
    /// The index of its selection; `None` for a computed feature, whose ordinal is its index.
    selection: Option<usize>,
}

/// The order is: the common features, the keys, the request inputs, what the model gets, and the record of each selection.
fn lay_out(
    catalog: &CatalogView,
    (service, version): (&FeatureService, &ServiceVersion),
    selected: &[Selected<'_>],
) -> Result<(Columns, ServingLog), Error> {
    let (mut columns, mut selections) = (Columns::default(), Vec::new());
    for (name, kind) in COMMON_FEATURES {
        columns.add(&[name.to_owned()], kind, None);
    }
    for (selection, group) in selected {
        let parts = split_key_name(group, &selection.keys)?.into_iter().zip(group.key_features());
        let keys = parts.map(|(name, part)| columns.add_key(name, part.kind)).collect();
        selections.push(LoggedSelection { group: group.id, keys, record: LOG_ID, features: Vec::new() });
    }
    let add_input =
        |it: &Feature| columns.add(&[it.name.clone(), format!("{REQUEST}__{}", it.name)], it.kind, it.collection);
    let request_inputs = request_inputs(version)?.iter().map(add_input).collect();
    let mut computed = BTreeMap::new();
    for Output { names, feature, selection, .. } in outputs(version, selected)? {
        let ordinal = columns.add(&names, feature.kind, feature.collection);
        match selection {
            Some(index) => selections[index].features.push((feature.ordinal, ordinal)),
            None => _ = computed.insert(feature.ordinal, ordinal),
        }
    }
    for (logged, selected) in selections.iter_mut().zip(selected) {
        logged.record = columns.add_record(*selected);
    }
    let layout = ServingLog {
        service: service.name.clone(),
        version: version.version,
        version_created_at_ms: version.created_at_ms,
        selections,
        request_inputs,
        computed_features: computed.into_values().collect(),
        inputs: inputs(catalog, selected),
    };
    Ok((columns, layout))
}

fn request_inputs(version: &ServiceVersion) -> Result<Vec<Feature>, Error> {
    version.statement.as_ref().map_or(Ok(Vec::new()), |statement| features_from_wire(0, &statement.request_inputs))
}

/// In the order in which the model gets them.
fn outputs(version: &ServiceVersion, selected: &[Selected<'_>]) -> Result<Vec<Output>, Error> {
    let (mut outputs, mut plain) = (Vec::new(), Vec::new());
    for (index, (selection, group)) in selected.iter().enumerate() {
        for (column, feature) in selection.features.iter().filter_map(|it| group.schema.by_ordinal(*it)).enumerate() {
            let (given, name) = (selection.outputs.get(column), &feature.name);
            let names = given_name(name, &selection.role, given).map(|name| vec![name]).unwrap_or_else(|| {
                plain.push(outputs.len());
                let group = &group.name;
                vec![name.clone(), format!("{group}__{name}"), format!("{group}__{}__{name}", selection.keys)]
            });
            let position = given.map_or(0, |output| output.position);
            outputs.push(Output { position, names, feature: feature.clone(), selection: Some(index) });
        }
    }
    let mut uses = HashMap::<String, usize>::new();
    for name in plain.iter().flat_map(|index| &outputs[*index].names) {
        *uses.entry(name.to_ascii_lowercase()).or_default() += 1;
    }
    plain.iter().for_each(|index| outputs[*index].names.retain(|name| uses[&name.to_ascii_lowercase()] == 1));
    if let Some(statement) = &version.statement {
        outputs.retain(|output| output.position < statement.output_count);
        for (computed, index) in statement.computed_features.iter().zip(0..) {
            let expression = expression_from_wire(&computed.expression.clone().unwrap_or_default())?;
            let names = vec![computed.name.clone(), format!("{REQUEST}__{}", computed.name)];
            let feature = expression.as_feature(FeatureOrdinal(index), &computed.name);
            outputs.push(Output { position: computed.position, names, feature, selection: None });
        }
    }
    outputs.sort_by_key(|output| output.position);
    Ok(outputs)
}

/// The selected features with their keys, and all that these features are computed from.
fn inputs(catalog: &CatalogView, selected: &[Selected<'_>]) -> Vec<ViewInput> {
    let mut features = BTreeMap::<_, BTreeSet<FeatureOrdinal>>::new();
    for (selection, group) in selected {
        let keys = group.key_features().map(|feature| feature.ordinal);
        features.entry(group.id).or_default().extend(selection.features.iter().copied().chain(keys));
        for input in group.inputs() {
            features.entry(input.group).or_default().extend(&input.features);
        }
        if let Some(view) = &group.view {
            let aggregates = selection.features.iter().filter_map(|feature| view.aggregate_of(*feature));
            let arguments = aggregates.map(|index| &view.arguments[view.aggregates[index].argument]);
            let variables = arguments.chain(&view.keys).flat_map(|expression| &expression.variables);
            features.entry(view.source).or_default().extend(variables.map(|variable| variable.ordinal));
        }
    }
    let input = |(group, features): (_, BTreeSet<_>)| ViewInput {
        group,
        name: catalog.group_by_id(group).map(|it| it.name.clone()).unwrap_or_default(),
        features: features.into_iter().collect(),
        is_direct: selected.iter().any(|(selection, _)| selection.group == group),
    };
    features.into_iter().map(input).collect()
}

fn identifier(version: &ServiceVersion, layout: &ServingLog, id_input: &str) -> Result<FeatureOrdinal, Error> {
    if id_input.is_empty() {
        return Ok(LOG_ID);
    }
    let is_it = |input: &Feature| {
        input.name.eq_ignore_ascii_case(id_input)
            && input.collection.is_none()
            && matches!(input.kind, FeatureType::String | FeatureType::Integral)
    };
    let index = request_inputs(version)?.iter().position(is_it).ok_or_else(|| {
        Error::invalid(format!("{} has no request input {id_input:?} of type String or Integral", layout.reference()))
    })?;
    Ok(layout.request_inputs[index])
}

/// The key that protects the tables of the sources also protects the log. Empty for none.
fn kms_key(sources: &[&Arc<FeatureGroup>]) -> Result<String, Error> {
    let mut keys: BTreeSet<_> = sources.iter().filter_map(|it| it.offline.as_ref()?.kms_key_id.clone()).collect();
    if keys.len() > 1 {
        return Err(Error::invalid(
            "a serving log has one KMS key, but the groups that the service reads have several",
        ));
    }
    Ok(keys.pop_first().unwrap_or_default())
}
