//! The page of the sources, with their states, their lags and their partitions.

use granary_proto::v1::{Source, SourcePartition, SourceStatus};
use granary_types::Error;
use maud::{Markup, html};

use crate::Visit;
use crate::format::{count, duration};
use crate::layout::{Page, Section, badge, facts, group_link, muted, table, url};

pub(crate) async fn list(visit: &Visit) -> Result<Page, Error> {
    let sources = visit.router().list_sources().await?;
    let body = html! {
        h1 { "Sources" }
        @if sources.is_empty() {
            section { p { "There is none to show. " code { "CREATE SOURCE" } " writes the messages of a Kafka topic to a feature group." } }
        }
        @for status in &sources {
            @if let Some(source) = &status.source { (section(source, status)) }
        }
    };
    Ok(Page::new(Section::Sources, "Sources", body))
}

fn section(source: &Source, status: &SourceStatus) -> Markup {
    let (definition, unknown) = (source.definition(), || muted("unknown"));
    let is_bad = [SourceStatus::STOPPED, SourceStatus::WAITING].contains(&status.state.as_str());
    let header = ["Partition", "Consumer", "Next offset", "Lag in messages", "Lag in time"];
    html! {
        section.bad[is_bad] id=(source.name) {
            h2 {
                (source.name) " "
                @if status.state == SourceStatus::PAUSED { span.badge { (status.state) } } @else { (badge(!is_bad, &status.state)) }
            }
            @if !status.problem.is_empty() { p { (status.problem) } }
            (facts([
                ("Topic", html! { (definition.topic) " " (muted(format!("of {}", definition.connection))) }),
                ("Feature group", group_link(&definition.feature_group)),
                ("Lag in messages", status.lag_messages.map_or_else(unknown, |lag| html! { (count(lag)) })),
                ("Lag in time", status.lag_ms.map_or_else(unknown, lag_time)),
                ("Recently rejected", html! {
                    a href=(url(&format!("groups/{}/records", source.rejected_group))) { (count(status.recently_rejected.into())) }
                }),
            ]))
            @if !status.absent_fields.is_empty() { p { "No recent message had these fields: " (status.absent_fields.join(", ")) } }
            details {
                summary { "Partitions and statement" }
                (table(&format!("Partitions of {}", source.name), &header, html! { @for partition in &status.partitions { (row(partition)) } }))
                pre { code { (definition.sql) } }
            }
        }
    }
}

fn row(partition: &SourcePartition) -> Markup {
    html! {
        tr {
            th scope="row" { (partition.partition) }
            td data-label="Consumer" { (partition.consumer) }
            td data-label="Next offset" { (partition.next_offset) }
            td data-label="Lag in messages" { @if let Some(end) = partition.end_offset { (count(end - partition.next_offset)) } }
            td data-label="Lag in time" { (lag_time(partition.lag_ms)) }
        }
    }
}

fn lag_time(ms: u64) -> Markup {
    html! { (duration(ms.div_ceil(1_000))) }
}
