//! Translates the views of Feast that store values to feature groups.
//!
//! Feast joins a value that is exactly as old as the view's TTL, while a record here has expired at that moment. That
//! case is common: daily rows, and labels at midnight. So a group's `ttl` is a second longer than in Feast, and services
//! have the exact limit as their look-back. A look-back alone would not limit a training set that lists its features.

use granary_query::{duration_literal, identifier, string_literal};
use granary_types::composite_key::RECORD_KEY;
use granary_types::feature_group::{KEY_PART_COUNT_MAX, check_feature_name, check_name};
use granary_types::names::check_no_other_case;
use granary_types::{Feature, FeatureOrdinal, FeatureType};

use super::registry::{EntitySpec, Field, NO_ENTITY, PUSH_SOURCE, ViewSpec};
use super::repository::{Repository, View};
use super::text::{Document, assignment, list, metadata_options, wrap};
use super::types::feature_of;

/// The key of a group whose view has no entities. Its only value is 0.
pub(super) const GLOBAL_KEY: &str = "global_id";

/// The feature group for a view.
pub(super) struct Group<'a> {
    pub(super) view: &'a ViewSpec,
    /// Empty for a view without entities.
    pub(super) keys: Vec<Feature>,
    /// Without the features that were not translated.
    pub(super) features: Vec<Feature>,
    /// Feast's TTL; 0 for none.
    pub(super) ttl_seconds: u32,
    /// Why the group is not defined.
    pub(super) obstacles: Vec<String>,
    notes: Vec<String>,
}

pub(super) fn translate(repository: &Repository) -> Vec<Group<'_>> {
    repository.views.iter().map(|view| Group::new(view, repository)).collect()
}

pub(super) fn document(groups: &[Group<'_>]) -> Document {
    let header =
        "-- Each ttl is a second longer than in Feast, which still joins a value that is exactly as old as its TTL.\n";
    let has_ttl = groups.iter().any(|group| group.ttl_seconds > 0);
    let mut document = Document::new("groups.sql", "--", if has_ttl { header } else { "" }.to_owned());
    for group in groups {
        let mut notes = group.notes.clone();
        let mut parts = vec![format!("CREATE FEATURE GROUP {}", identifier(&group.view.name))];
        parts.extend(list("(", &group.columns(), ")"));
        let options = list("  WITH (", &group.options(&mut notes), ")");
        let statement = format!("{}\n{}", wrap(&parts), wrap(&options)).trim_end().to_owned() + ";";
        document.add(&format!("view {}", group.view.name), &statement, &group.obstacles, &notes);
    }
    document
}

impl<'a> Group<'a> {
    fn new(View { spec: view, obstacle }: &'a View, repository: &Repository) -> Self {
        let obstacles = Vec::from_iter(obstacle.map(str::to_owned));
        let mut group =
            Self { view, keys: Vec::new(), features: Vec::new(), ttl_seconds: 0, obstacles, notes: Vec::new() };
        let names = repository.views.iter().map(|other| &other.spec.name);
        if let Err(error) = check_name("feature group", &view.name).and(check_no_other_case("view", &view.name, names))
        {
            group.obstacles.push(format!("needs another name: {error}"));
        }
        for name in view.entities.iter().filter(|name| *name != NO_ENTITY) {
            match repository.entities.iter().find(|entity| entity.name == *name) {
                Some(entity) => group.add_key(entity),
                None => group.obstacles.push(format!("has the entity {name:?}, which is not in the registry")),
            }
        }
        if group.keys.is_empty() {
            group.notes.push(format!("has no entities: pass the key {GLOBAL_KEY} = 0 in reads, writes and labels"));
        }
        view.features.iter().for_each(|field| group.add_feature(field));
        group.set_ttl();
        group
    }

    fn add_key(&mut self, entity: &EntitySpec) {
        let column = self.view.entity_columns.iter().find(|column| column.name == entity.join_key);
        let field = Field {
            name: entity.join_key.clone(),
            value_type: column.map_or(entity.value_type, |column| column.value_type),
            description: entity.description.clone(),
            tags: entity.tags.clone(),
            ..Field::default()
        };
        let key = feature_of(&field, &mut self.notes).unwrap_or_else(|error| {
            self.obstacles.push(format!("needs another key: {error}"));
            Feature::new(FeatureOrdinal(0), &field.name, FeatureType::String)
        });
        let has_key_type = matches!((key.kind, key.collection), (FeatureType::String | FeatureType::Integral, None));
        if !has_key_type || self.keys.len() == KEY_PART_COUNT_MAX {
            let rule = format!("a key has up to {KEY_PART_COUNT_MAX} parts of type String or Integral");
            self.obstacles.push(format!("cannot have the key {:?}: {rule}", key.name));
        }
        self.keys.push(key);
    }

    fn add_feature(&mut self, field: &Field) {
        match feature_of(field, &mut self.notes) {
            Ok(feature) if !self.has_name(&feature.name) => self.features.push(feature),
            Ok(_) => self.notes.push(format!("lacks a feature: the name {:?} is taken", field.name)),
            Err(error) => self.notes.push(format!("lacks a feature: {error}")),
        }
    }

    fn set_ttl(&mut self) {
        let Some(ttl) = &self.view.ttl else { return };
        match u32::try_from(ttl.seconds) {
            _ if ttl.seconds < 0 || ttl.nanos != 0 => self.obstacles.push("needs a ttl in whole seconds".to_owned()),
            Ok(seconds) if seconds < u32::MAX => self.ttl_seconds = seconds,
            _ => self.notes.push("has a TTL of more than 136 years, so the group has none".to_owned()),
        }
    }

    pub(super) fn key_names(&self) -> Vec<&str> {
        if self.keys.is_empty() { vec![GLOBAL_KEY] } else { self.keys.iter().map(|key| key.name.as_str()).collect() }
    }

    fn has_name(&self, name: &str) -> bool {
        let features = self.features.iter().map(|feature| feature.name.as_str());
        let mut names = features.chain(self.key_names()).chain((self.keys.len() > 1).then_some(RECORD_KEY));
        names.any(|other| other.eq_ignore_ascii_case(name))
    }

    /// The name of the event time, which is that in the source if the group can have such a feature.
    pub(super) fn event_time(&self) -> &str {
        let in_source = self.view.batch_source.iter().map(|source| source.timestamp_field.as_str());
        let is_free = |name: &&str| check_feature_name(name).is_ok() && !self.has_name(name);
        in_source.chain(["event_timestamp"]).find(is_free).unwrap_or("feast_event_timestamp")
    }

    fn columns(&self) -> Vec<String> {
        let mut columns: Vec<String> = self.keys.iter().map(|key| column(key, " KEY")).collect();
        columns.extend(self.keys.is_empty().then(|| format!("{GLOBAL_KEY} Integral KEY")));
        columns.push(format!("{} Timestamp EVENT TIME", identifier(self.event_time())));
        columns.extend(self.features.iter().map(|feature| column(feature, "")));
        columns
    }

    /// A view with `online=False` gets an online store too, because a `ttl` and a feature service need that store.
    fn options(&self, notes: &mut Vec<String>) -> Vec<String> {
        let mut tags = self.view.tags.clone();
        match &self.view.stream_source {
            Some(source) if source.kind == PUSH_SOURCE => {
                tags.insert("feast_push_source".to_owned(), source.name.clone());
            }
            Some(source) => notes.push(format!("reads the stream {:?}: let a consumer put its rows", source.name)),
            None => {}
        }
        let ttl =
            (self.ttl_seconds > 0).then(|| format!("ttl = {}", duration_literal(u64::from(self.ttl_seconds) + 1)));
        ttl.into_iter().chain(metadata_options(&self.view.description, &self.view.owner, &tags, notes)).collect()
    }
}

fn column(feature: &Feature, constraint: &str) -> String {
    let mut parts = vec![format!("{} {}{constraint}", identifier(&feature.name), feature.type_name())];
    parts.extend(feature.description.iter().map(|text| format!("COMMENT {}", string_literal(text))));
    let parameters: Vec<_> = feature.parameters.iter().map(|(key, value)| assignment(key, value)).collect();
    parts.extend(list("PARAMETERS (", &parameters, ")"));
    parts.join(" ")
}
