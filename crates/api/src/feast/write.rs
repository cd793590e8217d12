//! Feast's writes: each row of a data frame, which is sent by column, is a record.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chrono::{DateTime, NaiveDateTime};
use granary_auth::{Action, Resource};
use granary_router::{CatalogView, PutColumn, PutCommand, Router, Values};
use granary_types::composite_key::join_parts;
use granary_types::feature_group::PUSH_SOURCE_TAG;
use granary_types::record::RawValue;
use granary_types::{Error, EventTime, Feature, FeatureGroup, FeatureOrdinal, FeatureType, Record, Targets};

use super::error::FeastError;
use super::plan;
use super::request::{Columns, Push, PushTo, Value, WriteToOnlineStore};

/// The column of event times, if no column has the name of the event time feature.
const EVENT_TIMESTAMP: &str = "event_timestamp";
/// The most records in one write to the router.
const BATCH_RECORDS_MAX: usize = 1_000;
/// How long the batches of one request may wait for quotas.
const QUOTA_WAIT_MAX: Duration = Duration::from_secs(60);

pub(super) async fn to_online_store(router: &Router, request: WriteToOnlineStore<'_>) -> Result<Bytes, FeastError> {
    let name = &*request.feature_view_name.0;
    let group =
        router.look_up(|catalog| catalog.group(name).cloned().ok_or_else(|| FeastError::no_feature_view(name))).await?;
    router.caller().authorize(Action::PutRecord, Resource::Group(&group))?;
    let targets = Some(Targets { online: true, offline: false });
    put(router, records(router, &group, &request.df, targets)?).await?;
    Ok(Bytes::from_static(b"null"))
}

pub(super) async fn push(router: &Router, request: Push<'_>) -> Result<Bytes, FeastError> {
    let targets = request.to.map(|to| match to {
        PushTo::Online => Targets { online: true, offline: false },
        PushTo::Offline => Targets { online: false, offline: true },
        PushTo::OnlineAndOffline => Targets { online: true, offline: true },
    });
    let name = &*request.push_source_name.0;
    let mut commands = Vec::new();
    for group in router.look_up(|catalog| groups_of_push_source(catalog, name)).await? {
        // Before anything is written.
        router.caller().authorize(Action::PutRecord, Resource::Group(&group))?;
        commands.extend(records(router, &group, &request.df, targets)?);
    }
    put(router, commands).await?;
    Ok(Bytes::new())
}

/// The groups that a push source writes to; at least one.
fn groups_of_push_source(catalog: &CatalogView, source: &str) -> Result<Vec<Arc<FeatureGroup>>, FeastError> {
    let is_fed = |group: &&Arc<FeatureGroup>| group.tags.get(PUSH_SOURCE_TAG).is_some_and(|named| named == source);
    let groups: Vec<_> = catalog.groups().filter(is_fed).cloned().collect();
    if groups.is_empty() { Err(FeastError::no_push_source(PUSH_SOURCE_TAG, source)) } else { Ok(groups) }
}

/// Writes the records in batches. Only the first batch is refused by a quota. Later batches wait, because the client would
/// start again from the first record.
async fn put(router: &Router, mut commands: Vec<PutCommand>) -> Result<(), Error> {
    let (count, mut written, mut waited) = (commands.len(), 0, Duration::ZERO);
    while !commands.is_empty() {
        // A batch has one group, so a quota refuses either all of its records or none.
        let len = commands.iter().take(BATCH_RECORDS_MAX).take_while(|put| put.group == commands[0].group).count();
        let (batch, own): (Vec<_>, _) = (commands.drain(..len).collect(), router.clone());
        let copy = (written > 0).then(|| batch.clone());
        let results = router.runtime().background().run(async move { own.put_each(batch).await }).await;
        written += results.iter().filter(|result| result.is_ok()).count();
        let Some(first) = results.into_iter().find_map(Result::err) else { continue };
        match (first.retry_after(), copy) {
            (Some(_), None) => return Err(first),
            (Some(wait), Some(mut batch)) if waited + wait <= QUOTA_WAIT_MAX => {
                batch.append(&mut commands);
                (commands, waited) = (batch, waited + wait);
                router.runtime().sleep(wait).await;
            }
            _ => {
                let message = format!("{written} of {count} records were written, the others not: {}", first.message);
                return Err(Error::new(first.kind, message));
            }
        }
    }
    Ok(())
}

/// Converts the rows of a data frame to records of `group`, after checking all of them. Columns that are not features
/// are ignored, as by Feast, whose clients also send `created`.
fn records(
    router: &Router,
    group: &Arc<FeatureGroup>,
    frame: &Columns<'_>,
    targets: Option<Targets>,
) -> Result<Vec<PutCommand>, Error> {
    let rows = frame.rows().ok_or_else(|| Error::invalid("all columns need equally many values"))?;
    if rows == 0 {
        return Ok(Vec::new());
    }
    let frame = Frame::of(group, frame, &router.caller().protected_features(group)?.ordinals())?;
    let record = |row| {
        let values = frame.record(row)?;
        Record::parse(group, values.iter().cloned(), None)
            .map_err(|error| Error::new(error.kind, format!("row {row}: {}", error.message)))?;
        let group = group.name.clone();
        Ok(PutCommand { group, values, targets, ttl: None, write_id: None, timeout: None })
    };
    (0..rows).map(record).collect()
}

/// The columns of a data frame, by their role.
struct Frame<'a> {
    group: &'a FeatureGroup,
    keys: Vec<(&'a str, &'a [Value<'a>])>,
    /// `None` if the group uses the write time. Feast's clients send an event time all the same.
    event_times: Option<&'a [Value<'a>]>,
    features: Vec<(&'a Feature, &'a [Value<'a>])>,
}

impl<'a> Frame<'a> {
    /// Finds the columns. All must be there: a put replaces the whole record, so a missing column would lose its value.
    /// Only the `protected` features may be missing, which keep their values.
    fn of(group: &'a FeatureGroup, frame: &'a Columns<'a>, protected: &[FeatureOrdinal]) -> Result<Self, Error> {
        let by_name: HashMap<&str, &[Value<'_>]> = frame.0.iter().map(|(name, values)| (&**name, &**values)).collect();
        let column = |name: &str| {
            let found = by_name.get(name).copied();
            found.ok_or_else(|| Error::invalid(format!("feature view {:?} needs a column {name:?}", group.name)))
        };
        let event_time = group.event_time_feature();
        let key = |name: &'a str| Ok((name, column(name)?));
        let keys = plan::join_keys(group).map(key).collect::<Result<_, Error>>()?;
        let event_times = (!group.uses_write_time)
            .then(|| column(&event_time.name).or_else(|_| column(EVENT_TIMESTAMP)))
            .transpose()?;
        let features = group.schema.features().iter();
        let features = features.filter(|feature| !group.is_key_or_event_time(feature.ordinal));
        let features = features.filter(|it| !protected.contains(&it.ordinal) || by_name.contains_key(it.name.as_str()));
        let features = features.map(|feature| Ok((feature, column(&feature.name)?))).collect::<Result<_, Error>>()?;
        Ok(Self { group, keys, event_times, features })
    }

    fn record(&self, row: usize) -> Result<Vec<(String, RawValue)>, Error> {
        let (identifier, event_time) = (self.group.record_identifier_feature(), self.group.event_time_feature());
        let key = match &self.keys[..] {
            [(name, values)] => plan::key_text(name, &values[row], identifier.kind)?.into_owned(),
            keys => {
                let parts = keys.iter().zip(plan::part_types(self.group));
                let parts = parts.map(|((name, values), kind)| plan::key_text(name, &values[row], kind));
                join_parts(parts.collect::<Result<Vec<_>, _>>()?)
            }
        };
        let mut record = Vec::with_capacity(self.features.len() + 2);
        record.push((identifier.name.clone(), RawValue::Text(key)));
        if let Some(times) = self.event_times {
            record.push((event_time.name.clone(), RawValue::Text(event_time_of(&times[row])?.text(event_time.kind))));
        }
        for (feature, values) in &self.features {
            let value = match &values[row] {
                Value::Null => continue,
                Value::List(elements) => {
                    RawValue::List(elements.iter().map(|element| text(feature, element)).collect::<Result<_, _>>()?)
                }
                scalar => RawValue::Text(text(feature, scalar)?),
            };
            record.push((feature.name.clone(), value));
        }
        Ok(record)
    }
}

/// The request inputs of a read, which Feast's clients send among the entities. They are converted as the values of a
/// write are.
pub(super) fn request_inputs(inputs: &[Feature], lists: &Columns<'_>) -> Result<Vec<PutColumn>, Error> {
    let column = |input: &Feature, values: &[Value<'_>]| {
        let (mut counts, mut texts) = (Vec::new(), Vec::new());
        for value in values {
            let elements = match (value, input.collection) {
                (Value::List(elements), Some(_)) => &elements[..],
                (Value::Null, Some(_)) => &[],
                (Value::List(_), None) | (_, Some(_)) => {
                    return Err(Error::invalid(format!(
                        "request input {:?} is of type {}",
                        input.name,
                        input.type_name()
                    )));
                }
                (scalar, None) => std::slice::from_ref(scalar),
            };
            counts.push(elements.len() as u32);
            for element in elements {
                texts.push(if *value == Value::Null { String::new() } else { text(input, element)? });
            }
        }
        let texts = Values::Texts(texts.into());
        let all = if input.collection.is_some() { Values::Lists(counts, Box::new(texts)) } else { texts };
        Ok(PutColumn::new(&input.name, all).present(values.iter().map(|value| *value != Value::Null)))
    };
    inputs
        .iter()
        .filter_map(|input| Some(column(input, &lists.0.iter().find(|(name, _)| *name == input.name)?.1)))
        .collect()
}

/// The text of a value, which is checked later against the feature's type. pandas converts a column of integers that
/// has a null to doubles.
fn text(feature: &Feature, value: &Value<'_>) -> Result<String, Error> {
    Ok(match (feature.kind, value) {
        (FeatureType::Timestamp, Value::Integer(seconds)) => EventTime::from_parts(*seconds, 0)?.to_string(),
        (FeatureType::Timestamp, Value::Text(text)) => {
            event_time_of(value).map_or_else(|_| text.to_string(), |time| time.to_string())
        }
        (_, Value::Text(text)) => text.clone().into_owned(),
        (_, Value::Null | Value::List(_)) => {
            return Err(Error::invalid(format!("an element of feature {:?} cannot be {value}", feature.name)));
        }
        (FeatureType::String, Value::Number(_, Some(digits))) => (*digits).to_owned(),
        (FeatureType::Integral, Value::Number(_, Some(digits))) if value.integer().is_none() => (*digits).to_owned(),
        (FeatureType::Bytes, _) => {
            return Err(Error::invalid(format!("feature {:?} takes bytes in Base64, got {value}", feature.name)));
        }
        (FeatureType::Integral, Value::Bool(value)) => u8::from(*value).to_string(),
        (FeatureType::Integral, _) => value.integer().map_or_else(|| value.to_string(), |number| number.to_string()),
        _ => value.to_string(),
    })
}

/// Parses a time as Python writes it, `2024-01-31 08:30:00[.f][+00:00]`, with a `T` or a space. It is in UTC unless it
/// has an offset.
fn event_time_of(value: &Value<'_>) -> Result<EventTime, Error> {
    let wrong = || Error::invalid(format!("{value} is no event time such as \"2024-01-31T08:30:00+00:00\""));
    let Value::Text(text) = value else { return Err(wrong()) };
    let text = text.replacen('T', " ", 1);
    let utc = text.strip_suffix('Z').unwrap_or(&text);
    let time = NaiveDateTime::parse_from_str(utc, "%Y-%m-%d %H:%M:%S%.f")
        .map(|time| time.and_utc())
        .or_else(|_| DateTime::parse_from_str(&text, "%Y-%m-%d %H:%M:%S%.f%:z").map(|time| time.to_utc()))
        .map_err(|_| wrong())?;
    EventTime::from_parts(time.timestamp(), time.timestamp_subsec_nanos())
}
