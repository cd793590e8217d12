//! `CREATE SOURCE name [(field Type, ...)] INTO group FROM KAFKA (option 'value', ...) [AS SELECT ... [WHERE ...]]`.

use std::collections::BTreeMap;

use granary_ingest::LocalZone;
use granary_proto::SourceStart;
use granary_proto::convert::expression_to_wire;
use granary_proto::v1::{ExpressionVariable, SourceDefinition, SourceOutput};
use granary_types::computed::Variable;
use granary_types::feature_group::check_name;
use granary_types::{Error, Feature, FeatureGroup, FeatureOrdinal, FeatureType};
use xxhash_rust::xxh3::xxh3_64;

use super::scope::{self, FindGroup, find_feature};
use super::statement::Statement;
use super::text::{Phrase, canonical};
use crate::expressions::Planner;

const KAFKA_OPTIONS: [&str; 5] = ["connection", "topic", "format", "start", "time_zone"];
const MAX_REJECTED: u32 = SourceDefinition::RECENT_MESSAGES / 2;
/// The variables that are no fields of a message's value.
const METADATA: [(&str, &str, FeatureType); 5] = [
    ("kafka", "key", FeatureType::String),
    ("kafka", "timestamp", FeatureType::Timestamp),
    ("kafka", "partition", FeatureType::Integral),
    ("kafka", "offset", FeatureType::Integral),
    ("debezium", "changed_at", FeatureType::Timestamp),
];

/// The definition without its group and its `SELECT`, so that the permission for the connection can be checked first.
pub(super) fn parse_options(statement: &Statement<'_>) -> Result<SourceDefinition, Error> {
    let list =
        statement.clause("FROM KAFKA").ok_or_else(|| statement.named.error("a source needs FROM KAFKA (...)"))?;
    let mut given = BTreeMap::new();
    for item in list.items() {
        let mut value = item;
        let name = value.name()?.to_lowercase();
        value.eat("=");
        let text = value.string()?;
        check_option(&name, &text).map_err(|error| item.locate(error))?;
        if given.insert(name.clone(), text).is_some() {
            return Err(item.error(format!("the option {name} is given twice")));
        }
    }
    let needed =
        |name: &str| given.get(name).cloned().ok_or_else(|| list.error(format!("a source needs the option {name}")));
    Ok(SourceDefinition {
        sql: format!("CREATE SOURCE {}", statement.named.sql()),
        description: statement.options.description.clone().unwrap_or_default(),
        connection: needed("connection")?,
        topic: needed("topic")?,
        format: needed("format")?,
        start: needed("start").unwrap_or_else(|_| "beginning".to_owned()),
        time_zone: needed("time_zone").unwrap_or_default(),
        max_rejected: statement.options.max_rejected.unwrap_or(MAX_REJECTED),
        ..SourceDefinition::default()
    })
}

fn check_option(name: &str, value: &str) -> Result<(), Error> {
    let is_topic = || {
        (1..=249).contains(&value.len()) && value.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it))
    };
    match name {
        "connection" => check_name("connection", value),
        "topic" if is_topic() => Ok(()),
        "topic" => Err(Error::invalid("the name of a topic has 1 to 249 letters, digits, '.', '_' and '-'")),
        "format" if SourceDefinition::FORMATS.contains(&value) => Ok(()),
        "format" => Err(Error::invalid(format!("expected one of '{}'", SourceDefinition::FORMATS.join("', '")))),
        "start" => SourceStart::parse(value).map(drop),
        "time_zone" => LocalZone::parse(value).map(drop),
        _ => Err(Error::invalid(format!(
            "expected one of the options {}; addresses and secrets are in the configuration of the consumers",
            KAFKA_OPTIONS.join(", ")
        ))),
    }
}

/// Completes the result of [`parse_options`].
pub(super) fn parse(
    planner: &Planner,
    statement: &Statement<'_>,
    options: SourceDefinition,
    find: FindGroup<'_>,
) -> Result<SourceDefinition, Error> {
    let into =
        statement.clause("INTO").ok_or_else(|| statement.named.error("a source needs INTO and a feature group"))?;
    let group = find(&into.only_name()?)
        .and_then(|it| it.check_not_view("written to").map(|()| it))
        .map_err(|error| into.locate(error))?;
    let definition = SourceDefinition { feature_group: group.name.clone(), feature_group_id: group.id.0, ..options };
    let declared: Vec<_> = statement.declarations()?.0.into_iter().map(|it| it.feature).collect();
    if statement.body.is_empty() {
        if !declared.is_empty() {
            return Err(statement.list.error("only the expressions after AS SELECT need the types of fields"));
        }
        return Ok(with_key_hash(
            SourceDefinition { has_wildcard: true, rejects_unknown_fields: true, ..definition },
            &group,
        ));
    }
    let mut select = Select { planner, group: &group, declared, definition };
    let mut body = statement.body;
    body.expect("SELECT")?;
    if let (_, Some(from)) = body.split_once("FROM") {
        return Err(from.error("the SELECT of a source has no FROM: it reads the messages of the topic"));
    }
    let (items, filter) = body.split_once("WHERE");
    items.split(",").into_iter().try_for_each(|item| select.add_item(item))?;
    filter.map_or(Ok(()), |filter| select.set_filter(filter))?;
    select.check_complete().map_err(|error| items.locate(error))?;
    Ok(with_key_hash(select.definition, &group))
}

/// The catalog stores the hash, and takes another hash for a change of the key. So the hashed text should stay as it is.
fn with_key_hash(definition: SourceDefinition, group: &FeatureGroup) -> SourceDefinition {
    let variable = |it: &ExpressionVariable| {
        let zone = if it.type_name.contains("Timestamp") { definition.time_zone.as_str() } else { "" };
        format!("\0{}.{} {} {zone}", it.table, it.name, it.type_name)
    };
    let origin = |feature: &Feature| match definition.outputs.iter().find(|it| it.feature == feature.name) {
        Some(SourceOutput { expression: Some(it), .. }) => {
            format!("{}{}\n", canonical(&it.sql), String::from_iter(it.variables.iter().map(variable)))
        }
        Some(SourceOutput { field: Some(it), .. }) => format!("{}.{}\n", it.table, it.name),
        _ => format!(".{}\n", feature.name),
    };
    let joined = (!group.key_parts.is_empty()).then(|| group.record_identifier_feature());
    let key_hash = xxh3_64(String::from_iter(group.key_features().chain(joined).map(origin)).as_bytes());
    SourceDefinition { key_hash, ..definition }
}

/// A definition while its `SELECT` is read.
struct Select<'a> {
    planner: &'a Planner,
    group: &'a FeatureGroup,
    declared: Vec<Feature>,
    definition: SourceDefinition,
}

impl Select<'_> {
    fn add_item(&mut self, item: Phrase<'_>) -> Result<(), Error> {
        if item.sql() == "*" {
            self.definition.has_wildcard = true;
            return Ok(());
        }
        let (value, alias) = item.split_once("AS");
        let path = path_of(value);
        let name = match (alias, &path) {
            (Some(alias), _) => alias.only_name()?,
            (None, Some(path)) => path[path.len() - 1].clone(),
            (None, None) => return Err(item.error("an expression needs AS and the name of a feature")),
        };
        let place = alias.unwrap_or(item);
        let feature = find_feature(self.group, &name).map_err(|error| place.locate(error))?;
        if self.group.uses_write_time && feature.ordinal == self.group.event_time {
            return Err(place.locate(self.group.needless_event_time()));
        }
        if self.definition.outputs.iter().any(|output| output.feature == feature.name) {
            return Err(place.error(format!("feature {:?} is given twice", feature.name)));
        }
        let mut output = SourceOutput { feature: feature.name.clone(), ..SourceOutput::default() };
        match path {
            Some(path) => output.field = Some(self.field(&path).map_err(|error| value.locate(error))?),
            None => {
                let expression = scope::check(self.planner, value, &mut |table, name| self.variable(table, name))?;
                if expression.collection.is_some() != feature.collection.is_some() {
                    let given = expression.as_feature(FeatureOrdinal(0), "").type_name();
                    return Err(value.error(format!(
                        "the result has the type {given}, but the feature has {}",
                        feature.type_name()
                    )));
                }
                output.expression = Some(expression_to_wire(&expression));
            }
        }
        self.definition.outputs.push(output);
        Ok(())
    }

    fn set_filter(&mut self, filter: Phrase<'_>) -> Result<(), Error> {
        if self.definition.is_debezium() {
            return Err(filter
                .error("Debezium's changes cannot be filtered: a row that no longer fits would keep its old values"));
        }
        let expression = scope::check(self.planner, filter, &mut |table, name| self.variable(table, name))?;
        if (expression.kind, expression.collection) != (FeatureType::Boolean, None) {
            return Err(filter.error("expected a condition"));
        }
        self.definition.filter = Some(expression_to_wire(&expression));
        Ok(())
    }

    fn check_complete(&self) -> Result<(), Error> {
        let (group, definition) = (self.group, &self.definition);
        let mut needed = group.key_features().chain((!group.uses_write_time).then(|| group.event_time_feature()));
        match needed
            .find(|it| !definition.has_wildcard && definition.outputs.iter().all(|output| output.feature != it.name))
        {
            Some(missing) => {
                Err(Error::invalid(format!("every record needs the feature {:?}: select it, or add *", missing.name)))
            }
            None => Ok(()),
        }
    }

    /// A field that a feature takes as it is, and that therefore needs no type.
    fn field(&self, path: &[String]) -> Result<ExpressionVariable, Error> {
        let metadata = if let [table, name] = path { self.metadata(table, name)? } else { None };
        let (table, name) = metadata.map_or_else(|| (String::new(), path.join(".")), |it| (it.table, it.name));
        Ok(ExpressionVariable { table, name, ..ExpressionVariable::default() })
    }

    /// A field has the type that the list gives it, or else the type of the feature with its name.
    fn variable(&self, table: Option<&str>, name: &str) -> Result<Variable, Error> {
        if let Some(metadata) = table.map_or(Ok(None), |table| self.metadata(table, name))? {
            return Ok(metadata);
        }
        let path = table.map_or_else(|| name.to_owned(), |table| format!("{table}.{name}"));
        let typed =
            self.declared.iter().chain(self.group.schema.features()).find(|it| it.name.eq_ignore_ascii_case(&path));
        let typed = typed.ok_or_else(|| {
            Error::invalid(format!(
                "the type of the field {path} is not known: list it after the source's name, as in ({path} Integral)"
            ))
        })?;
        let (table, name) = match table {
            Some(table) => (&typed.name[..table.len()], &typed.name[table.len() + 1..]),
            None => ("", typed.name.as_str()),
        };
        Ok(variable(table, name, typed))
    }

    fn metadata(&self, table: &str, name: &str) -> Result<Option<Variable>, Error> {
        if !SourceDefinition::METADATA_TABLES.iter().any(|it| it.eq_ignore_ascii_case(table)) {
            return Ok(None);
        }
        let known = || METADATA.iter().filter(|(table, ..)| *table == "kafka" || self.definition.is_debezium());
        let found = known().find(|it| it.0.eq_ignore_ascii_case(table) && it.1.eq_ignore_ascii_case(name));
        let (table, name, kind) = found.ok_or_else(|| {
            let names: Vec<_> = known().map(|(table, name, _)| format!("{table}.{name}")).collect();
            Error::invalid(format!(
                "expected one of {}, or \"{table}.{name}\" for a field of the value",
                names.join(", ")
            ))
        })?;
        Ok(Some(variable(table, name, &Feature::new(FeatureOrdinal(0), *name, *kind))))
    }
}

/// No feature has the ordinal of a field.
fn variable(table: &str, name: &str, typed: &Feature) -> Variable {
    Variable {
        table: table.to_owned(),
        name: name.to_owned(),
        ordinal: FeatureOrdinal(u16::MAX),
        kind: typed.kind,
        collection: typed.collection,
    }
}

/// The names in a phrase such as `card.number`; `None` for any other expression.
fn path_of(phrase: Phrase<'_>) -> Option<Vec<String>> {
    let is_literal = ["true", "false", "null", "current_timestamp", "current_date", "current_time"]
        .iter()
        .any(|it| phrase.sql().eq_ignore_ascii_case(it));
    phrase.split(".").into_iter().map(|part| part.only_name().ok().filter(|_| !is_literal)).collect()
}
