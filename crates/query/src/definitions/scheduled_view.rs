//! `CREATE FEATURE VIEW name EVERY period [DELAY duration] [SINCE time] [KEY (columns)] AS query`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::datatypes::FieldRef;
use datafusion::common::SchemaError;
use datafusion::error::DataFusionError;
use datafusion::sql::sqlparser::tokenizer::Location;
use granary_ingest::columns::arrow_type;
use granary_proto::convert::type_to_wire;
use granary_proto::v1;
use granary_sql::type_names::type_name;
use granary_types::computed::COMPUTED_AT;
use granary_types::feature_group::check_feature_name;
use granary_types::feature_type::parse_type_name;
use granary_types::schedule::{PERIOD_END, ScheduledView, ViewInput};
use granary_types::{Error, EventTime, Feature, FeatureGroup, FeatureOrdinal, FeatureType};

use super::group::{key_names, request};
use super::scope::FindGroup;
use super::statement::Statement;
use super::text::Phrase;
use crate::expressions::feature_type;
use crate::sql::scheduled_query::{FEATURE_TYPE, QueryChecker, QueryShape};

/// The most groups and views that a view reads, also through other views. Each read checks the permission for all.
const INPUTS_MAX: usize = 100;

/// The names of the groups and views that the query of a statement reads, as it writes them.
pub(super) fn input_names(checker: &QueryChecker, statement: &Statement<'_>) -> Result<BTreeSet<String>, Error> {
    checker.input_names(statement.body.sql()).map_err(|error| locate(statement.body, error))
}

/// The request for the group that stores the results of a statement's view, and its schedule.
pub(super) fn parse(
    checker: &QueryChecker,
    statement: &Statement<'_>,
    find_group: FindGroup<'_>,
) -> Result<(v1::CreateFeatureGroupRequest, ScheduledView), Error> {
    let (body, mut groups) = (statement.body, Vec::new());
    for name in input_names(checker, statement)? {
        let added = find_group(&name).and_then(|group| add_input(&mut groups, group));
        added.map_err(|error| body.at_name(&name).locate(error))?;
    }
    let QueryShape { columns, grouped_by, features: read } =
        checker.shape(body.sql(), &groups).map_err(|error| locate(body, error))?;
    let mut features = columns.iter().map(|column| feature_of(body, column)).collect::<Result<Vec<_>, _>>()?;
    let keys = match (statement.clause("KEY"), grouped_by) {
        (Some(list), _) => key_names(list, &features)?,
        (None, Some(indexes)) => indexes.into_iter().map(|index| features[index].name.clone()).collect(),
        (None, None) => {
            return Err(statement
                .named
                .error("name the columns that identify an entity before AS, as in KEY (user_id)"));
        }
    };
    let is_key_type = |it: &v1::Feature| {
        matches!(it.r#type(), v1::FeatureType::String | v1::FeatureType::Integral) && it.collection == 0
    };
    if let Some(key) = features.iter().find(|it| keys.contains(&it.name) && !is_key_type(it)) {
        return Err(body.at_name(&key.name).error("a key is a String or an Integral: convert it with CAST"));
    }
    if features.len() == keys.len() {
        return Err(body.error("a view needs a column besides its key"));
    }
    features.extend(
        [PERIOD_END, COMPUTED_AT]
            .map(|name| v1::Feature { name: name.to_owned(), ..type_to_wire(FeatureType::Timestamp, None) }),
    );
    let inputs = all_inputs(&groups, read);
    if inputs.len() > INPUTS_MAX {
        return Err(body.error(format!("a view reads at most {INPUTS_MAX} groups and views, also through other views")));
    }
    Ok((request(statement, features, keys, Some(COMPUTED_AT.to_owned())), schedule(statement, &groups, inputs)?))
}

fn add_input(groups: &mut Vec<Arc<FeatureGroup>>, group: Arc<FeatureGroup>) -> Result<(), Error> {
    let problem = match groups.iter().find(|other| other.name == group.name) {
        Some(other) if other.id == group.id => return Ok(()),
        Some(_) => "is read in two versions: choose one",
        None if group.view.is_some() => "is a window view, which a scheduled view cannot read: read its source",
        None if group.offline.is_none() => "has no offline store to query",
        None => {
            groups.push(group);
            return Ok(());
        }
    };
    Err(Error::invalid(format!("{:?} {problem}", group.name)))
}

fn feature_of(body: Phrase<'_>, column: &FieldRef) -> Result<v1::Feature, Error> {
    // SQL has turned a name after AS to lower case.
    let aliases = body.tails().filter_map(|mut tail| tail.eat("AS").then(|| tail.name().ok())?);
    let name =
        aliases.filter(|alias| alias.to_lowercase() == *column.name()).last().unwrap_or_else(|| column.name().clone());
    let place = body.at_name(name.split('(').next().unwrap_or_default());
    if check_feature_name(&name).is_err() || [PERIOD_END, COMPUTED_AT].iter().any(|own| own.eq_ignore_ascii_case(&name))
    {
        return Err(
            place.error(format!("no feature can be called {name:?}: give the column a name with AS, or leave it out"))
        );
    }
    let no_feature = || {
        place.error(format!("no feature can be of type {}: convert {name:?} with CAST", type_name(column.data_type())))
    };
    let fits = |&(kind, collection): &_| {
        let feature = Feature { collection, ..Feature::new(FeatureOrdinal(0), "", kind) };
        feature_type(&arrow_type(&feature)) == feature_type(column.data_type())
    };
    let declared = column.metadata().get(FEATURE_TYPE).and_then(|name| parse_type_name(name)).filter(fits);
    let (kind, collection) = declared.or_else(|| feature_type(column.data_type())).ok_or_else(no_feature)?;
    Ok(v1::Feature { name, ..type_to_wire(kind, collection) })
}

/// The direct inputs with the features in `read`, and then the inputs of the views among them.
fn all_inputs(groups: &[Arc<FeatureGroup>], read: Vec<Vec<FeatureOrdinal>>) -> Vec<ViewInput> {
    let mut indirect = BTreeMap::<_, BTreeSet<_>>::new();
    for input in groups.iter().flat_map(|group| group.inputs()) {
        indirect.entry((input.group, &input.name)).or_default().extend(input.features.iter().copied());
    }
    let direct = groups.iter().zip(read).map(|(it, features)| ViewInput {
        group: it.id,
        name: it.name.clone(),
        features,
        is_direct: true,
    });
    let indirect = indirect.into_iter().map(|((group, name), features)| ViewInput {
        group,
        name: name.clone(),
        features: features.into_iter().collect(),
        is_direct: false,
    });
    direct.chain(indirect).collect()
}

fn schedule(
    statement: &Statement<'_>,
    groups: &[Arc<FeatureGroup>],
    inputs: Vec<ViewInput>,
) -> Result<ScheduledView, Error> {
    let own_delay =
        statement.clause("DELAY").filter(|it| it.seconds().ok() != Some(0)).map(Phrase::duration).transpose()?;
    let delays = groups.iter().filter_map(|group| Some(group.schedule.as_ref()?.delay_seconds));
    let mut view = ScheduledView {
        sql: statement.whole.sql().to_owned(),
        query: statement.body.sql().to_owned(),
        period_seconds: statement.clause("EVERY").expect("the view is scheduled").duration()?,
        delay_seconds: delays.chain(own_delay).max().unwrap_or(0),
        since: None,
        inputs,
        created_by: String::new(),
    };
    if let Some(since) = statement.clause("SINCE") {
        let text = since.string()?.replace(' ', "T").replace("+00:00", "Z");
        let time = ["", "Z", "T00:00:00Z"].iter().find_map(|rest| EventTime::parse_iso(&format!("{text}{rest}")).ok());
        let time = time.ok_or_else(|| {
            since.error("expected a date or a UTC time, such as '2026-01-01' or '2026-01-01T06:00:00Z'")
        })?;
        view.since = Some(view.end_from(time.seconds() + i64::from(time.subsec_nanos() > 0)));
    }
    if statement.options.retention_seconds.is_some_and(|seconds| seconds < 2 * u64::from(view.period_seconds)) {
        return Err(statement.whole.at_name("retention").error("the retention of a view is at least two periods"));
    }
    Ok(view)
}

/// Adds the place in the file to an error about the query `body`. Most errors have no place, but quote a name.
fn locate(body: Phrase<'_>, error: crate::Error) -> Error {
    let column = match &error {
        crate::Error::Query(cause) => match cause.find_root() {
            DataFusionError::SchemaError(cause, _) => match cause.as_ref() {
                SchemaError::FieldNotFound { field, .. } | SchemaError::AmbiguousReference { field } => {
                    Some(field.name.clone())
                }
                _ => None,
            },
            _ => None,
        },
        _ => None,
    };
    let error = Error::from(error);
    if let Some((message, Location { line, column })) = split_location(&error.message) {
        let start = body.start();
        let place = Location::new(start.line + line - 1, if line == 1 { start.column + column - 1 } else { column });
        return body.locate_at(place, Error::new(error.kind, message.trim_start_matches("ParserError(\"")));
    }
    let name = column.unwrap_or_else(|| error.message.split(['\'', '"']).nth(1).unwrap_or_default().to_owned());
    body.at_name(&name).locate(error)
}

/// Splits `message at Line: 1, Column: 2`.
fn split_location(message: &str) -> Option<(&str, Location)> {
    let at = message.to_ascii_lowercase().rfind(" at line")?;
    let mut numbers = message[at..].split(|it: char| !it.is_ascii_digit()).filter_map(|it| it.parse().ok());
    Some((&message[..at], Location::new(numbers.next()?, numbers.next()?)))
}
