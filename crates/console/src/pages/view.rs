//! The page of a window view: its state and lag, its definition, what it is computed from, and its values for a key.

use granary_proto::v1::FeatureViewStatus;
use granary_router::{GetCommand, OnlineRecord};
use granary_types::computed::WindowView;
use granary_types::{Error, FeatureGroup};
use maud::{Markup, html};

use super::{heading, lineage, usage};
use crate::Visit;
use crate::format::{age, duration};
use crate::layout::{Page, Section, badge, facts, feature_link, muted, table, with_commas};

pub(super) async fn show(visit: &Visit, group: &FeatureGroup) -> Result<Page, Error> {
    let (view, router, key) = (group.as_view()?, visit.router(), visit.parameter("id"));
    let status = router.feature_view_status(&group.reference()).await?;
    let command = GetCommand { group: group.reference(), identifier: key.to_owned(), ..GetCommand::default() };
    let record = if key.is_empty() { Ok(None) } else { router.get(command).await };
    let (lineage, usage) = tokio::join!(lineage::group_section(visit, group), usage::group_section(visit, group));
    let key_names: Vec<_> = group.key_features().map(|feature| feature.name.as_str()).collect();
    let body = html! {
        (heading(visit, group))
        (state(visit, &status))
        form { label { (key_names.join("|")) input name="id" value=(key); } button { "Show the present values" } }
        @if let Err(error) = &record { section.bad { p { "The values cannot be read: " (error) "." } } }
        section { h2 { "Features" } (features(group, view, record.ok().flatten().as_ref())) }
        section { h2 { "Definition" } pre tabindex="0" { (view.sql) } }
        (usage)
        (lineage)
    };
    Ok(Page::new(Section::Groups, &group.short_reference(), body))
}

fn state(visit: &Visit, status: &FeatureViewStatus) -> Markup {
    let repaired = match status.repaired_at_ms {
        0 => muted("not known"),
        time => age(time.cast_signed() * 1_000, visit.now_us()),
    };
    let figures = facts([
        ("State", badge(status.ready_shards == status.shards, &status.state)),
        ("Ready shards", html! { (status.ready_shards) " of " (status.shards) }),
        ("Lag", html! { (status.lag_ms) " ms" }),
        ("Last repair", repaired),
    ]);
    html! {
        (figures)
        @if let Some(progress) = status.progress() { p { "A repair is running: " (progress) "." } }
        @if !status.repair_error.is_empty() { section.bad { p { "The last repair has failed: " (status.repair_error) "." } } }
    }
}

fn features(group: &FeatureGroup, view: &WindowView, record: Option<&OnlineRecord>) -> Markup {
    let rows = html! {
        @for (feature, aggregate) in group.value_features().zip(&view.aggregates) {
            tr {
                th scope="row" { (feature.name) }
                td.muted { (feature.type_name()) }
                td { (aggregate.function.name()) }
                td { (duration(aggregate.window_seconds.into())) }
                td { (with_commas(view.arguments[aggregate.argument].variables.iter().map(|it| feature_link(&view.source_name, &it.name)))) }
                @if let Some(record) = record {
                    td { @match record.get(&feature.name) { Some(value) => (value.text()), None => (muted("none")) } }
                }
            }
        }
    };
    let header = ["Feature", "Type", "Function", "Window", "Computed from", "Value"];
    table("Features", &header[..header.len() - usize::from(record.is_none())], rows)
}
