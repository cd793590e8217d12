//! Writes the definitions of a catalog as statements.
//!
//! A view keeps the query that its author wrote. So does a service, unless that text would mean something else today.
//! Everything before `AS` is written from the catalog, because calls may have changed it.

use datafusion::sql::sqlparser::keywords::ALL_KEYWORDS;
use granary_catalog::{FeatureService, ServiceSelection};
use granary_expressions::{Named, Scope, Store};
use granary_proto::convert::{feature_group_to_wire, features_from_wire, value_from_wire};
use granary_proto::signature::key_name;
use granary_proto::v1::{self, DefinitionFile, ExportDefinitionsResponse};
use granary_types::{Error, Feature, FeatureGroup, FeatureType};

use super::options::{Entries, GRANULARITIES, OWNER};
use super::plan::{is_newest_version, plan};
use super::statement::{Statement, expectation_text};
use super::text::{Text, duration_literal, string_literal};
use crate::expressions::Planner;

pub(super) fn export(planner: &Planner, store: &Store<'_>) -> Result<ExportDefinitionsResponse, Error> {
    let (mut files, mut warnings) = (Vec::new(), Vec::new());
    let mut add = |directory, name: &str, sql| {
        files.push(DefinitionFile { path: format!("{directory}/{name}.sql"), sql: format!("{sql};\n") })
    };
    for group in store.catalog.groups().filter_map(|group| store.catalog.versions_of(&group.name).pop()) {
        match group.view_sql() {
            _ if group.is_generated() => {}
            _ if !store.access.may_describe(Named::Group(&group.name))? => {}
            Some(sql) => add("views", &group.name, view_statement(store, group, sql)?),
            None => add("groups", &group.name, group_statement(store, group)),
        }
    }
    for source in store.catalog.sources() {
        if store.access.may_describe(Named::Group(&source.definition().feature_group))? {
            add("sources", &source.name, source.definition().sql.clone());
        }
    }
    let is_newest = is_newest_version(planner, store)?;
    for service in store.catalog.services() {
        if store.access.may_describe(Named::Service(&service.name))? {
            add("services", &service.name, service_statement(store, service, &is_newest)?);
            let groups = service.newest().selections.iter().filter_map(|it| store.catalog.group_by_id(it.group));
            let old = groups.filter(|group| !is_newest_of_view(store, group));
            warnings.extend(old.map(|it| {
                format!("{} reads the old version {}, which no other store has", service.name, it.reference())
            }));
        }
    }
    let differences = match plan(planner, store, &files, Scope::Store { prune: false }) {
        _ if files.is_empty() => Vec::new(),
        Err(error) => vec![error.message],
        Ok(plan) => {
            let changes = plan.summary.changes.into_iter().filter(|change| !change.place.is_empty());
            changes.map(|it| format!("{}: differs from the store: {}", it.place, it.details.join(", "))).collect()
        }
    };
    Ok(ExportDefinitionsResponse { files, warnings: [warnings, differences].concat() })
}

fn group_statement(store: &Store<'_>, group: &FeatureGroup) -> String {
    let is_generated = |it: &Feature| {
        (group.uses_write_time && it.ordinal == group.event_time)
            || (!group.key_parts.is_empty() && it.ordinal == group.record_identifier)
    };
    let declare = |it: &Feature| {
        let key = if group.is_key(it.ordinal) && group.key_parts.is_sorted() { " KEY" } else { "" };
        let time = if it.ordinal == group.event_time { " EVENT TIME" } else { "" };
        format!("{} {}{key}{time}{}", word(&it.name), it.type_name(), comment(it))
    };
    let mut list: Vec<_> = group.schema.features().iter().filter(|it| !is_generated(it)).map(declare).collect();
    list.extend((!group.key_parts.is_sorted()).then(|| key_clause(&key_name(group, "", ""))));
    let mut own = Vec::new();
    own.extend(group.online.is_none().then(|| "online = false".to_owned()));
    match feature_group_to_wire(group).offline {
        None => own.push("offline = false".to_owned()),
        Some(it) => {
            let granularity =
                GRANULARITIES.iter().find(|(_, own)| *own == it.granularity()).map_or("", |(name, _)| name);
            let settings = [
                // An Iceberg table has days, whatever the setting is.
                ("granularity", granularity, if group.is_iceberg() { granularity } else { "month" }),
                ("location", &it.s3_uri, &store.offline.s3_uri),
                ("table_format", &it.table_format, ""),
                ("kms_key", &it.kms_key_id, ""),
            ];
            let given = settings.into_iter().filter(|(_, value, default)| value != default);
            own.extend(given.map(|(name, value, _)| format!("{name} = {}", string_literal(value))));
        }
    }
    format!("CREATE FEATURE GROUP {}{}{}", word(&group.name), block("", &list), properties(store, group, own))
}

fn view_statement(store: &Store<'_>, view: &FeatureGroup, sql: &str) -> Result<String, Error> {
    let text = Text::new("", sql)?;
    let written = Statement::parse(text.all())?;
    let described = view.schema.features().iter().filter(|it| !comment(it).is_empty());
    let mut head =
        word(&view.name) + &block("", &described.map(|it| word(&it.name) + &comment(it)).collect::<Vec<_>>());
    head.extend(
        ["EVERY", "DELAY", "SINCE"].iter().filter_map(|it| Some(format!(" {it} {}", written.clause(it)?.sql()))),
    );
    head.extend(written.clause("KEY").map(|list| format!(" KEY ({})", list.sql())));
    Ok(format!("CREATE FEATURE VIEW {head}{} AS\n{}", properties(store, view, Vec::new()), written.body.sql()))
}

/// `WITH` and `EXPECT`.
fn properties(store: &Store<'_>, group: &FeatureGroup, own_options: Vec<String>) -> String {
    let mut options = common_options(group.description.as_deref().unwrap_or_default(), &group.tags);
    let durations = [("ttl", group.ttl_seconds().unwrap_or(0)), ("retention", store.catalog.retention_seconds(group))];
    options.extend(
        durations
            .iter()
            .filter(|(_, seconds)| *seconds > 0)
            .map(|(name, it)| format!("{name} = {}", duration_literal(*it))),
    );
    options.extend(own_options);
    let expectation = |text: String| {
        let twice = format!("{text},{text}");
        let is_plain = Text::new("", &twice)
            .is_ok_and(|it| it.all().items().into_iter().map(expectation_text).eq([text.as_str(); 2]));
        if is_plain { text } else { string_literal(&text) }
    };
    block(" WITH", &options)
        + &block(" EXPECT", &group.expectations.texts().into_iter().map(expectation).collect::<Vec<_>>())
}

fn common_options(description: &str, tags: &Entries) -> Vec<String> {
    let mut tags = tags.clone();
    let description = (!description.is_empty()).then(|| format!("description = {}", string_literal(description)));
    let owner = tags.remove(OWNER).map(|owner| format!("{OWNER} = {}", string_literal(&owner)));
    [description, owner, (!tags.is_empty()).then(|| format!("tags = {}", entries(&tags)))]
        .into_iter()
        .flatten()
        .collect()
}

fn service_statement(
    store: &Store<'_>,
    service: &FeatureService,
    is_newest: &dyn Fn(&Statement<'_>) -> bool,
) -> Result<String, Error> {
    let stored = service.newest().statement.as_deref();
    let text = stored.map(|it| Text::new("", &it.sql)).transpose()?;
    let written = text.as_ref().map(|text| Statement::parse(text.all())).transpose()?.filter(|it| is_newest(it));
    let body = written.map_or_else(|| select_list(store, service), |written| Ok(written.body.sql().to_owned()))?;
    let inputs = features_from_wire(0, stored.map_or(&[], |it| &it.request_inputs))?;
    let inputs: Vec<_> = inputs.iter().map(|it| format!("{} {}", word(&it.name), it.type_name())).collect();
    let options = block(" WITH", &common_options(&service.description, &service.tags));
    Ok(format!("CREATE FEATURE SERVICE {}{}{options} AS\n{body}", word(&service.name), block("", &inputs)))
}

/// A query that names each feature and each table of the newest version.
fn select_list(store: &Store<'_>, service: &FeatureService) -> Result<String, Error> {
    let (version, mut items, mut tables) = (service.newest(), Vec::new(), Vec::new());
    for selection in &version.selections {
        let group = store.catalog.group_by_id(selection.group).expect("a service keeps its groups");
        let table = name(if selection.role.is_empty() { &group.name } else { &selection.role });
        for (index, feature) in selection.features.iter().filter_map(|it| group.schema.by_ordinal(*it)).enumerate() {
            let v1::FeatureOutput { position, alias, default_value } =
                selection.outputs.get(index).cloned().unwrap_or_default();
            let mut item = format!("{table}.{}", name(&feature.name));
            item.extend(default_value.and_then(|it| it.kind).map(|it| default_clause(feature, it)).transpose()?);
            item.extend((!alias.is_empty()).then(|| format!(" AS {}", name(&alias))));
            items.push((position, item));
        }
        tables.push(table_clause(store, group, selection));
    }
    for it in version.statement.iter().flat_map(|it| &it.computed_features) {
        items.push((it.position, format!("{} AS {}", it.expression.as_ref().map_or("", |it| &it.sql), name(&it.name))));
    }
    items.sort_by_key(|(position, _)| *position);
    let items: Vec<_> = items.into_iter().take(version.feature_count()).map(|(_, item)| item).collect();
    Ok(format!("SELECT\n  {}\nFROM {}", items.join(",\n  "), tables.join(", ")))
}

fn table_clause(
    store: &Store<'_>,
    group: &FeatureGroup,
    ServiceSelection { keys, look_back_seconds, role, .. }: &ServiceSelection,
) -> String {
    let mut clause = if is_newest_of_view(store, group) { name(&group.name) } else { name(&group.reference()) };
    clause.extend((!role.is_empty()).then(|| format!(" AS {}", name(role))));
    clause.extend((*keys != key_name(group, role, "")).then(|| format!(" {}", key_clause(keys))));
    clause.extend((*look_back_seconds > 0).then(|| format!(" LOOK BACK {}", duration_literal(*look_back_seconds))));
    clause
}

fn is_newest_of_view(store: &Store<'_>, group: &FeatureGroup) -> bool {
    store.catalog.versions_of(&group.name).last().is_some_and(|newest| newest.id == group.id)
}

fn default_clause(feature: &Feature, value: v1::value::Kind) -> Result<String, Error> {
    let is_bare = |text: &str| match feature.kind {
        FeatureType::Boolean => text.parse::<bool>().is_ok(),
        kind => kind.is_number() && text != "-0" && text.parse::<f64>().is_ok_and(f64::is_finite),
    };
    let (is_list, texts) =
        (matches!(value, v1::value::Kind::List(_) | v1::value::Kind::Floats(_)), value_from_wire(value)?.into_texts());
    let list =
        texts.into_iter().map(|it| if is_bare(&it) { it } else { string_literal(&it) }).collect::<Vec<_>>().join(", ");
    Ok(if is_list { format!(" DEFAULT [{list}]") } else { format!(" DEFAULT {list}") })
}

/// `keys` is a [`key_name`].
fn key_clause(keys: &str) -> String {
    format!("KEY ({})", keys.split('+').map(name).collect::<Vec<_>>().join(", "))
}

fn comment(feature: &Feature) -> String {
    let description = feature.description.iter().map(|text| format!(" COMMENT {}", string_literal(text)));
    description
        .chain((!feature.parameters.is_empty()).then(|| format!(" PARAMETERS {}", entries(&feature.parameters))))
        .collect()
}

fn entries(entries: &Entries) -> String {
    let pairs: Vec<_> =
        entries.iter().map(|(key, value)| format!("{} = {}", word(key), string_literal(value))).collect();
    format!("({})", pairs.join(", "))
}

/// A keyword and a list with a line for each item; nothing for an empty list.
fn block(keyword: &str, items: &[String]) -> String {
    if items.is_empty() { String::new() } else { format!("{keyword} (\n  {}\n)", items.join(",\n  ")) }
}

/// A name at a place where no keyword can stand.
fn word(text: &str) -> String {
    let is_plain = text.starts_with(|it: char| it.is_ascii_alphabetic())
        && text.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
    if is_plain { text.to_owned() } else { format!("\"{}\"", text.replace('"', "\"\"")) }
}

/// A name in a query.
pub fn name(text: &str) -> String {
    if ALL_KEYWORDS.contains(&text.to_uppercase().as_str()) { format!("\"{text}\"") } else { word(text) }
}
