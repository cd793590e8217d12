//! The page of a record: its values as a model gets them, how usual they are, and who wrote them.

use granary_auth::Action;
use granary_proto::v1::{FeatureGroupProfile, FeatureProfile};
use granary_router::{GetCommand, OnlineRecord, ValueRef};
use granary_types::expectation::Observed;
use granary_types::{Error, Feature, FeatureGroup, FeatureValue, Value};
use maud::{Markup, html};

use super::sql::{Rows, run};
use super::{drift_badge, find_feature};
use crate::Visit;
use crate::charts::share_below;
use crate::format::{MAX, MIN, age, null_share, percent, quantile, shortened, time, typical_values};
use crate::layout::{Page, Section, badge, facts, feature_link, group_link, muted, paginate, sql_url, table, url};

/// The most events that are shown.
const EVENTS_MAX: usize = 30;
/// The range of fewer rows is too narrow to judge a value by.
const RANGE_ROWS_MIN: u64 = 1_000;
/// The columns of an event before its features.
const PROVENANCE: &str = "granary_event_time, granary_principal, \
    CASE WHEN granary_sequence IS NULL THEN granary_operation || ', from a file' ELSE granary_operation END AS granary_how, \
    write_time";
const PRINCIPAL: usize = 1;
const OPERATION: usize = 2;
const WRITE_TIME: usize = 3;
const FIRST_FEATURE: usize = 4;
/// The last columns: for the marker of a restore the stamp of the restore; the stamp of the row; and for the marker of a revert the stamp
/// of the events that it takes back.
const STAMPS: &str = "granary_effective_stamp, granary_write_stamp, granary_reverted_stamp";
/// A marker has the event time of the events that it takes back, so it comes before them.
const ORDER: &str = "ORDER BY granary_event_time DESC, granary_event_nanos DESC, granary_write_stamp DESC, \
    granary_effective_stamp DESC NULLS LAST";

pub(super) fn form(group: &FeatureGroup, identifier: &str) -> Markup {
    html! {
        form action=(url(&format!("groups/{}/record", group.short_reference()))) {
            label { "Look up a record by " (group.record_identifier_feature().name) input name="id" value=(identifier) required; }
            button { "Show the record" }
            @if group.online.is_some() { a.beside href=(url(&format!("groups/{}/records", group.short_reference()))) { "Browse the records" } }
        }
    }
}

pub(crate) async fn show(visit: &Visit, group: &str) -> Result<Page, Error> {
    let group = visit.group(Action::DescribeFeatureGroup, group).await?;
    let identifier = visit.parameter("id");
    let is_value = |feature: &&Feature| !group.is_key_or_event_time(feature.ordinal);
    let mut features: Vec<&Feature> = group.schema.features().iter().filter(is_value).collect();
    for action in [Action::GetRecord, Action::ReadHistory] {
        let hidden = visit.caller.may_read(action, &group)?.unwrap_or_default();
        features.retain(|feature| !hidden.contains(feature.ordinal));
    }
    let (features, pages) = paginate(visit, &features);
    let command = GetCommand { group: group.reference(), identifier: identifier.to_owned(), ..GetCommand::default() };
    let router = visit.router();
    let (online, history, profile) =
        tokio::join!(router.get(command), history(visit, &group, identifier, features), visit.profile(&group));
    let body = html! {
        h1 { (group_link(&group.short_reference())) " / " (shortened(identifier)) }
        (form(&group, identifier))
        @if let Ok(Some(record)) = &online { (online_facts(visit, record, history.as_ref().ok().map(|(rows, _)| rows))) }
        section {
            h2 { "What a model gets now" }
            @match &online {
                Ok(Some(record)) => (values(&group, features, Some(record), profile.as_ref().ok())),
                Ok(None) => p { "Nothing: the record does not exist, is deleted or has expired." },
                Err(error) => p { "It cannot be read: " (error) "." },
            }
            (pages)
        }
        section {
            h2 { "History, the newest event first" }
            @match &history {
                Ok((rows, _)) if rows.cells.is_empty() => p { "The offline store has no event of this record. A write takes some seconds to get there." },
                Ok((rows, sql)) => { (events(rows, features)) p.muted { "Values that differ from the event before are bold. " a href=(sql_url(sql)) { "All events in SQL" } } },
                Err(error) => p { "It cannot be read: " (error) "." },
            }
        }
    };
    Ok(Page::new(Section::Groups, &format!("{} / {}", group.short_reference(), shortened(identifier)), body))
}

/// The newest events, and the query for all of them.
async fn history(
    visit: &Visit,
    group: &FeatureGroup,
    identifier: &str,
    features: &[&Feature],
) -> Result<(Rows, String), Error> {
    let key = group.record_identifier_feature();
    let identifier = &group.parse_identifier(identifier.to_owned())?.text();
    let literal = match FeatureValue::parse(key, identifier)?.value {
        Value::Integral(number) => number.to_string(),
        Value::Fractional(number) => format!("{number:e}"),
        _ => format!("'{}'", identifier.replace('\'', "''")),
    };
    let rest = format!("FROM \"{}$raw\" WHERE \"{}\" = {literal} {ORDER}", group.short_reference(), key.name);
    let columns: String = features.iter().map(|feature| format!(", \"{}\"", feature.name)).collect();
    let mut rows =
        run(visit, &format!("SELECT {PROVENANCE}{columns}, {STAMPS} {rest} LIMIT {EVENTS_MAX}"), EVENTS_MAX).await?;
    for cells in &mut rows.cells {
        // The marker of a restore is a copy of an event, also of its write time.
        if let Some(stamp) = cells[FIRST_FEATURE + features.len()].as_deref().and_then(|it| it.parse::<i64>().ok()) {
            cells[WRITE_TIME] = Some(time(stamp / 1_000));
        }
    }
    Ok((rows, format!("SELECT * {rest}")))
}

fn online_facts(visit: &Visit, record: &OnlineRecord, history: Option<&Rows>) -> Markup {
    let (event_us, now_us) = (record.event_time.micros(), visit.now_us());
    let is_online_event = |cells: &&Vec<Option<String>>| {
        let is_put = cells[OPERATION].as_deref().is_some_and(|how| how.starts_with("put"));
        cells[0].as_deref() == Some(&time(event_us)) && is_put && history.is_some_and(|rows| !is_reverted(rows, cells))
    };
    let writer = match history.and_then(|rows| rows.cells.iter().find(is_online_event)) {
        Some(cells) => cells[PRINCIPAL].as_ref().map_or_else(|| muted("anonymous"), |principal| html! { (principal) }),
        None => muted("not in the history"),
    };
    facts([
        ("Event time", html! { (record.event_time) }),
        ("Age", age(event_us, now_us)),
        ("Expires", record.expires_at.map_or_else(|| html! { "never" }, |end| age(end.micros(), now_us))),
        ("Written by", writer),
    ])
}

/// A table of a record's values, each next to what the training set had, or else what is written.
pub(super) fn values(
    group: &FeatureGroup,
    features: &[&Feature],
    record: Option<&OnlineRecord>,
    profile: Option<&FeatureGroupProfile>,
) -> Markup {
    let row = |feature: &Feature| {
        let (value, profile) =
            (record.and_then(|it| it.get(&feature.name)), profile.and_then(|it| find_feature(it, &feature.name)));
        let reference = profile.and_then(|profile| profile.training.as_ref().or(profile.written.as_ref()));
        html! {
            tr {
                th scope="row" { (feature_link(&group.short_reference(), &feature.name)) }
                td.wraps { @match &value { Some(value) => code { (shortened(&value.text())) }, None => (muted("null")) } }
                td.wraps {
                    @if let Some(profile) = profile {
                        (how_usual(value.as_ref().map_or(Observed::Null, ValueRef::observed), profile))
                        @if profile.has_drifted() { " " (drift_badge(profile, profile.findings().next())) }
                    }
                }
                td.nowrap { @if let Some(reference) = reference { (typical_values(reference)) } }
            }
        }
    };
    let header = ["Feature", "Value", "How usual it is", "5% · median · 95%, or most frequent"];
    table(&format!("Values of {}", group.name), &header, html! { @for feature in features { (row(feature)) } })
}

/// Places a value in the distribution of its feature. One outside of its range, or a rare null, is marked.
fn how_usual(value: Observed<'_>, profile: &FeatureProfile) -> Markup {
    let (reference, place) = match (&profile.training, &profile.written) {
        (Some(training), _) => (training, "in training"),
        (None, Some(written)) => (written, "in recent writes"),
        (None, None) => return html! {},
    };
    let place = if reference.is_sample { format!("{place} (a sample)") } else { place.to_owned() };
    let placed = |number: f64, is_outside: bool| match quantile(reference, MIN).zip(quantile(reference, MAX)) {
        Some((least, most)) if is_outside => badge(false, &format!("outside of {least} to {most} {place}")),
        Some(_) => muted(format!("above about {:.0}% {place}", 100.0 * share_below(&reference.quantiles, number))),
        None => html! {},
    };
    match (value, reference.sampled_rows >= RANGE_ROWS_MIN) {
        (Observed::Null, _) if reference.null_share < 0.01 => {
            badge(false, &format!("{} null {place}", null_share(reference)))
        }
        (Observed::Null, _) => muted(format!("{} null {place}", null_share(reference))),
        (Observed::Number(value), true) => placed(value, is_outside(&reference.quantiles, &value)),
        (Observed::Integer(value), true) => placed(value as f64, is_outside(&reference.integer_quantiles, &value)),
        (Observed::Text(text), _) if !reference.frequent_values.is_empty() => {
            let others = 1.0 - reference.frequent_values.iter().map(|it| it.share).sum::<f64>();
            match reference.frequent_values.iter().find(|it| it.value == text) {
                Some(frequent) => muted(format!("{} {place}", percent(frequent.share))),
                None if others < 0.01 => badge(false, &format!("rare or new {place}")),
                None => muted(format!("not among the most frequent {place}")),
            }
        }
        _ => html! {},
    }
}

fn is_outside<T: PartialOrd>(sorted: &[T], value: &T) -> bool {
    sorted.first().zip(sorted.last()).is_some_and(|(least, most)| value < least || value > most)
}

fn events(rows: &Rows, features: &[&Feature]) -> Markup {
    let header: Vec<&str> = ["Event time", "Written by", "Operation", "Write time"]
        .into_iter()
        .chain(features.iter().map(|it| it.name.as_str()))
        .collect();
    let counts = |cells: &&Vec<Option<String>>| !is_reverted(rows, cells) && cells[cells.len() - 1].is_none();
    let body = html! {
        @for (index, cells) in rows.cells.iter().enumerate() {
            @let before = rows.cells[index + 1..].iter().find(counts).filter(|_| counts(&cells));
            tr.reverted[is_reverted(rows, cells)] {
                @for (column, cell) in cells[..header.len()].iter().enumerate() {
                    td.changed[column >= FIRST_FEATURE && before.is_some_and(|before| before[column] != *cell)] {
                        @match cell { Some(text) => (text), None => (muted(if column == PRINCIPAL { "anonymous" } else { "null" })) }
                        @if column == 0 && is_reverted(rows, cells) { " " (badge(false, "reverted")) }
                    }
                }
            }
        }
    };
    html! { .rows { (table("Events", &header, body)) } }
}

/// Whether a marker among the rows takes back an event.
fn is_reverted(rows: &Rows, event: &[Option<String>]) -> bool {
    let [.., stamp @ Some(_), None] = event else { return false };
    rows.cells.iter().any(|marker| marker.last() == Some(stamp))
}
