//! The browser of a group's online records, one page at a time.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use granary_auth::Action;
use granary_router::{ListCommand, ListCursor, ListedRecord};
use granary_types::{Error, Feature, FeatureGroup};
use maud::{Markup, html};

use super::record;
use crate::Visit;
use crate::format::{age, count, shortened};
use crate::layout::{Page, Section, group_link, muted, record_url, table};

const PAGE_RECORDS: usize = 50;
/// The page of a record has the other features.
const FEATURES_MAX: usize = 30;

pub(crate) async fn list(visit: &Visit, name: &str) -> Result<Page, Error> {
    let group = visit.group(Action::ListRecords, name).await?;
    // Whoever may only list the records sees no values.
    let hidden = visit.caller.may_read(Action::GetRecord, &group)?;
    let is_shown = |it: &&Feature| {
        !group.is_key_or_event_time(it.ordinal) && hidden.as_ref().is_some_and(|hidden| !hidden.contains(it.ordinal))
    };
    let all: Vec<&Feature> = group.schema.features().iter().filter(is_shown).collect();
    let features = &all[..all.len().min(FEATURES_MAX)];
    let command = ListCommand {
        group: group.reference(),
        after: cursor(visit.parameter("after"))?,
        limit: PAGE_RECORDS,
        features: hidden.as_ref().map(|_| features.iter().map(|feature| feature.name.clone()).collect()),
        ..ListCommand::default()
    };
    let page = visit.router().list_records(command).await?;
    let names = features.iter().map(|feature| feature.name.as_str());
    let header: Vec<&str> =
        [group.record_identifier_feature().name.as_str(), "Event time"].into_iter().chain(names).collect();
    let body = html! {
        h1 { (group_link(&group.short_reference())) " / records" }
        (record::form(&group, ""))
        section.rows {
            @if page.records.is_empty() && page.next.is_none() {
                p { @if visit.parameter("after").is_empty() { "The online store has no record of this group." } @else { "There are no more records." } }
            } @else {
                (table("Records", &header, html! { @for listed in &page.records { (row(visit, &group, features, listed)) } }))
                p.muted {
                    "The records are in the order of a hash of their identifiers."
                    @if features.len() < all.len() { " These are the first " (features.len()) " of " (count(all.len() as u64)) " features." }
                }
            }
            @if let Some(next) = &page.next { p { a href={ "?after=" (URL_SAFE_NO_PAD.encode(next.to_token())) } { "Next" } } }
        }
    };
    Ok(Page::new(Section::Groups, &format!("{} / records", group.short_reference()), body))
}

fn cursor(text: &str) -> Result<Option<ListCursor>, Error> {
    (!text.is_empty()).then(|| ListCursor::from_token(&URL_SAFE_NO_PAD.decode(text).unwrap_or_default())).transpose()
}

fn row(
    visit: &Visit,
    group: &FeatureGroup,
    features: &[&Feature],
    ListedRecord { identifier, record }: &ListedRecord,
) -> Markup {
    html! {
        tr {
            th scope="row" { a href=(record_url(&group.short_reference(), identifier)) { (shortened(identifier)) } }
            td { @if let Some(record) = record { (age(record.event_time.micros(), visit.now_us())) } }
            @for feature in features {
                td { @match record.as_ref().and_then(|it| it.get(&feature.name)) { Some(value) => (shortened(&value.text())), None => (muted("null")) } }
            }
        }
    }
}
