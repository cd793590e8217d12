//! Who reads and writes the groups, and which features nobody reads: a page for all groups, and sections of other pages.

use granary_proto::v1::query_server::Query;
use granary_proto::v1::{FeatureUsage, GetGroupUsageRequest, GroupUsage, PrincipalUsage};
use granary_types::{Error, Feature, FeatureGroup};
use maud::{Markup, html};

use crate::format::{age, count, time};
use crate::layout::{
    Page, Section, badge, feature_link, group_url, matches, muted, paginate, search_form, service_url, table, url,
    with_commas,
};
use crate::{Visit, of_status};

/// The periods that a visitor can choose, in days.
const PERIODS: [u32; 4] = [1, 7, 30, 90];
const DAYS_DEFAULT: u32 = 30;
/// The most names in a cell, and the most principals in a section.
const NAMES_MAX: usize = 8;
const PRINCIPALS_MAX: usize = 100;

pub(crate) async fn list(visit: &Visit) -> Result<Page, Error> {
    let mut groups = read(visit, String::new()).await?;
    groups.retain(|group| {
        let principals = group.principals.iter().map(|it| it.principal.as_str());
        matches(visit.parameter("q"), principals.chain([group.feature_group.as_str()]))
    });
    let (shown, pages) = paginate(visit, &groups);
    let header = [&["Feature group", "Unused features", "Direct readers"][..], &PrincipalUsage::TITLES].concat();
    let rows = html! {
        @for group in shown {
            tr {
                th scope="row" { a href={ (group_url(&group.feature_group)) "?days=" (days(visit)) "#usage" } { (group.feature_group) } }
                td { (features(group, group.features_in(FeatureUsage::UNUSED), NAMES_MAX)) }
                td { (some_of(group.direct_readers().map(|name| html! { (name) }), NAMES_MAX)) }
                @for total in group.totals() { td { @if total > 0 { (count(total)) } @else { (muted(0)) } } }
            }
        }
    };
    let body = html! {
        h1 { "Usage" }
        (search_form("Name of a group or a principal", visit))
        section {
            (periods(visit, groups.iter().map(|group| group.counted_since_ms).min()))
            @if groups.is_empty() { p { "No feature group matches whose history you may read." } }
            @else { (table("Usage of the feature groups", &header, rows)) (pages) }
            p.muted { "A direct reader reads online records without a feature service, so that no lineage shows it." }
        }
    };
    Ok(Page::new(Section::Usage, "Usage", body))
}

/// The principals of a group, and its features that they have not named.
pub(super) async fn group_section(visit: &Visit, group: &FeatureGroup) -> Markup {
    section(visit, group, |usage| {
        let state = |state, is_good, about| {
            html! {
                @if usage.features_in(state).next().is_some() {
                    p { @if is_good { span.badge { (state) } } @else { (badge(false, state)) } " "
                        (features(usage, usage.features_in(state), usize::MAX)) " " (muted(about)) }
                }
            }
        };
        html! {
            (state(FeatureUsage::UNUSED, false, "No read, query, join or view has used these."))
            (state(FeatureUsage::NOT_NAMED, true, "These came only with reads of all features."))
            (principals(visit, usage, usage.principals.iter(), "Nobody has read or written the group."))
        }
    })
    .await
}

/// The principals that have read a feature.
pub(super) async fn feature_section(visit: &Visit, group: &FeatureGroup, feature: &Feature) -> Markup {
    section(visit, group, |usage| {
        let is_listed = usage.features.iter().any(|it| it.name == feature.name);
        let readers = usage.principals.iter().filter(|it| it.has_read_all || it.features.contains(&feature.name));
        html! {
            @if is_listed { (principals(visit, usage, readers, "Nobody has read this feature.")) }
            @else { p { "Reads of this feature are not counted apart from " a href={ (group_url(&usage.feature_group)) "#usage" } { "those of its group" } "." } }
        }
    })
    .await
}

async fn section(visit: &Visit, group: &FeatureGroup, content: impl Fn(&GroupUsage) -> Markup) -> Markup {
    let usage = read(visit, group.short_reference()).await;
    html! {
        section #usage {
            h2 { "Usage" }
            @match &usage {
                Ok(groups) => {
                    (periods(visit, groups.iter().map(|usage| usage.counted_since_ms).min()))
                    @for usage in groups { @if groups.len() > 1 { h3 { (usage.feature_group) } } (content(usage)) }
                },
                Err(error) => p { "The usage cannot be shown: " (error) "." },
            }
        }
    }
}

async fn read(visit: &Visit, feature_group: String) -> Result<Vec<GroupUsage>, Error> {
    let request = visit.request(GetGroupUsageRequest { feature_group, days: days(visit) });
    Ok(visit.console.query.get_group_usage(request).await.map_err(of_status)?.into_inner().groups)
}

fn days(visit: &Visit) -> u32 {
    visit.parameter("days").parse().ok().filter(|days| *days > 0).unwrap_or(DAYS_DEFAULT)
}

fn periods(visit: &Visit, counted_since_ms: Option<u64>) -> Markup {
    let choice = |period: u32| {
        let text = if period == 1 { "today".to_owned() } else { format!("{period} days") };
        html! { @if period == days(visit) { strong { (text) } } @else { a href={ "?days=" (period) "#usage" } { (text) } } }
    };
    html! {
        p.muted {
            (with_commas(PERIODS.into_iter().map(choice)))
            @if let Some(since_ms) = counted_since_ms { " · counted since " (time(since_ms.cast_signed() / 1_000 * 1_000_000)) }
        }
    }
}

fn principals<'a>(
    visit: &Visit,
    group: &GroupUsage,
    principals: impl Iterator<Item = &'a PrincipalUsage>,
    if_none: &str,
) -> Markup {
    let all: Vec<_> = principals.collect();
    let rows = html! {
        @for usage in all.iter().take(PRINCIPALS_MAX) {
            tr {
                th scope="row" { a href={ (url("usage?q=")) (crate::layout::escape(&usage.principal)) } { (usage.principal) } }
                td.nowrap { (usage.kind) (through(usage)) }
                td { (count(usage.count)) }
                td { (age(usage.last_at_ms.cast_signed() * 1_000, visit.now_us())) }
                td {
                    @if usage.has_read_all { "all" @if !usage.features.is_empty() { "; by name: " } }
                    (features(group, usage.features.iter().map(String::as_str), NAMES_MAX))
                }
            }
        }
    };
    html! {
        @if all.is_empty() { p { (if_none) } } @else { (table("Principals", &["Principal", "Use", "Count", "Last", "Features"], rows)) }
        @if all.len() > PRINCIPALS_MAX { p.muted { code { "granary feature-group usage " (group.feature_group) } " lists all." } }
    }
}

fn through(usage: &PrincipalUsage) -> Markup {
    let service = usage.feature_service.split_once('@').and_then(|(name, version)| Some((name, version.parse().ok()?)));
    html! {
        @if let Some((name, version)) = service { " through " a href=(service_url(name, version)) { (usage.feature_service) } }
        @else if !usage.feature_service.is_empty() { " through " (usage.feature_service) }
        @else if usage.kind == PrincipalUsage::READ { " " span.badge { "direct" } }
    }
}

fn features<'a>(group: &GroupUsage, names: impl Iterator<Item = &'a str>, most: usize) -> Markup {
    some_of(names.map(|name| feature_link(&group.feature_group, name)), most)
}

fn some_of(mut items: impl Iterator<Item = Markup>, most: usize) -> Markup {
    let shown = with_commas(items.by_ref().take(most));
    html! { (shown) @match items.count() { 0 => {}, more => { " and " (more) " more" } } }
}
