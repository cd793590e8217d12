//! The page of the lineage, and the section about lineage on the pages of groups, views and services.

use granary_proto::v1::query_server::Query;
use granary_proto::v1::{GetLineageRequest, Lineage, LineageNode};
use granary_types::{Error, ErrorKind, FeatureGroup};
use maud::{Markup, html};

use crate::layout::{Page, Section, lineage_url, paginate, table, url, with_commas};
use crate::lineage_picture::picture;
use crate::{Visit, of_status};

/// The most nodes of a picture on another page.
const EMBEDDED_NODES_MAX: usize = 40;
/// The most neighbours that a cell of the table names.
const NEIGHBOURS_MAX: usize = 12;
const LEGEND: &str = "Arrows lead from inputs to their readers. A dashed box is a version that is not current. \
    Clients that read directly are not shown, nor is anything that you may not describe.";

pub(crate) async fn show(visit: &Visit) -> Result<Page, Error> {
    let name = visit.parameter("name").trim();
    let lineage = read(visit, name, visit.parameter("kind")).await?;
    let (list, has_edges) = (list(visit, &lineage), !lineage.edges.is_empty());
    let drawn = visit.console.access.runtime().blocking(move || picture(&without_lone_nodes(lineage))).await;
    let drawn = drawn.map_err(|error| Error::new(ErrorKind::Internal, format!("draw the lineage: {error}")))?;
    let title = if name.is_empty() { "Lineage".to_owned() } else { format!("Lineage of {name}") };
    let body = html! {
        h1 { (title) }
        @if !name.is_empty() { p { a href=(url("lineage")) { "Show the whole store" } } }
        form { label { "Name of a group, view, service or training set" input name="name" value=(name); } button { "Show its lineage" } }
        section {
            @if !has_edges {
                p { "There is nothing to draw. The picture shows what views, feature services and saved training sets read." }
            } @else if let Some(drawn) = drawn {
                p.muted { (LEGEND) }
                (drawn)
            } @else {
                p { "There is too much for one picture. Choose a name in the list." }
            }
        }
        (list)
    };
    Ok(Page::new(Section::Lineage, &title, body))
}

/// The [`section`] for a group or a version of a view.
pub(super) async fn group_section(visit: &Visit, group: &FeatureGroup) -> Markup {
    section(visit, &group.reference(), LineageNode::kind_of(group)).await
}

/// What is upstream and downstream of one node, or why that cannot be read.
pub(super) async fn section(visit: &Visit, reference: &str, kind: &str) -> Markup {
    let content = match read(visit, reference, kind).await {
        Err(error) => html! { p { "The lineage cannot be read: " (error) "." } },
        Ok(lineage) if lineage.edges.is_empty() => {
            html! { p { "Nothing that you may see is connected with this " (kind) ". Clients that read directly are not known." } }
        }
        Ok(lineage) => html! {
            @if lineage.nodes.len() <= EMBEDDED_NODES_MAX { (picture(&lineage).unwrap_or_default()) p.muted { (LEGEND) } }
            @else { p { "The picture has " (lineage.nodes.len()) " boxes, which are too many for this page." } }
            p { a href=(lineage_url(reference, kind)) { "Open the lineage" } }
        },
    };
    html! { section { h2 { "Lineage" } (content) } }
}

async fn read(visit: &Visit, name: &str, kind: &str) -> Result<Lineage, Error> {
    let request = visit.request(GetLineageRequest { name: name.to_owned(), kind: kind.to_owned() });
    Ok(visit.console.query.get_lineage(request).await.map_err(of_status)?.into_inner())
}

/// Nodes without edges would only make the picture longer. The list has them.
fn without_lone_nodes(lineage: Lineage) -> Lineage {
    let neighbours = lineage.neighbours();
    let has_edges = |node: usize| !neighbours.upstream[node].is_empty() || !neighbours.downstream[node].is_empty();
    let nodes = lineage.nodes.into_iter().enumerate().filter(|(index, _)| has_edges(*index)).map(|(_, node)| node);
    Lineage { nodes: nodes.collect(), edges: lineage.edges }
}

/// The graph as a table, which a screen reader can read too. Each name leads to its own lineage.
fn list(visit: &Visit, lineage: &Lineage) -> Markup {
    let (nodes, neighbours) = (&lineage.nodes, lineage.neighbours());
    let link =
        |node: &LineageNode| html! { a href=(lineage_url(&node.reference(), &node.kind)) { (node.reference()) } };
    let links = |others: &[usize]| {
        html! {
            (with_commas(others.iter().take(NEIGHBOURS_MAX).map(|&other| link(&nodes[other]))))
            @if others.len() > NEIGHBOURS_MAX { " and " (others.len() - NEIGHBOURS_MAX) " more" }
        }
    };
    let all: Vec<_> = nodes.iter().enumerate().collect();
    let (shown, pages) = paginate(visit, &all);
    let rows = html! {
        @for (index, node) in shown.iter().copied() {
            tr {
                th scope="row" { (link(node)) }
                td.nowrap { (node.kind) @if !node.is_current { ", not current" } }
                td { (node.owner) }
                td { (links(&neighbours.upstream[index])) }
                td { (links(&neighbours.downstream[index])) }
            }
        }
    };
    let header = ["Name", "Kind", "Owner", "Reads", "Is read by"];
    html! { @if !shown.is_empty() { section { h2 { "As a list" } (table("Lineage", &header, rows)) (pages) } } }
}
