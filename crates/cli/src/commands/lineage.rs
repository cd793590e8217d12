//! `granary lineage`: what reads what, as trees, as JSON, or for Graphviz.

use std::collections::HashSet;

use clap::Args;
use granary_proto::v1::{GetLineageRequest, Lineage, LineageNode};
use granary_types::Error;
use serde_json::json;

use super::Context;
use crate::client::QueryClient;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  granary lineage payments
  granary lineage fraud@2 --kind 'feature service'
  granary lineage --dot | dot -Tsvg >lineage.svg")]
pub(crate) struct LineageArgs {
    /// Show only what this group, view, service or training set reads, and what reads it; `NAME@2` is one version
    name: Option<String>,
    /// What the name means, if several things have that name
    #[arg(long, requires = "name", value_parser = LineageNode::KINDS)]
    kind: Option<String>,
    /// Print the graph in the language of Graphviz
    #[arg(long)]
    dot: bool,
}

pub(super) async fn run(context: &Context, args: LineageArgs) -> anyhow::Result<()> {
    if args.dot && context.output.is_json() {
        return Err(Error::invalid("give either --dot or --output json").into());
    }
    let request = GetLineageRequest { name: args.name.unwrap_or_default(), kind: args.kind.unwrap_or_default() };
    let lineage = context.client.call(QueryClient::get_lineage, request).await?;
    context.output.write_result(|| if args.dot { dot(&lineage) } else { trees(&lineage) }, || json!(lineage))
}

/// Two trees for each selected node. Without a selection, a tree of readers for each node that reads nothing.
fn trees(lineage: &Lineage) -> String {
    let (nodes, neighbours) = (&lineage.nodes, lineage.neighbours());
    if nodes.is_empty() {
        return "there is nothing that you may describe".to_owned();
    }
    let (has_selection, mut text) = (nodes.iter().any(|node| node.is_selected), String::new());
    let mut inputs = Tree { nodes, children: &neighbours.upstream, expanded: HashSet::new() };
    let mut readers = Tree { nodes, children: &neighbours.downstream, expanded: HashSet::new() };
    for (index, node) in nodes.iter().enumerate() {
        if node.is_selected {
            text += &format!("{}\n", label(node));
            for (heading, tree) in [("reads", &mut inputs), ("is read by", &mut readers)] {
                text += &format!("  {heading}{}\n", if tree.children[index].is_empty() { " nothing" } else { "" });
                tree.write_children(index, "  ", &mut text);
            }
            text.push('\n');
        } else if !has_selection && neighbours.upstream[index].is_empty() {
            text += &format!("{}\n", label(node));
            readers.write_children(index, "", &mut text);
        }
    }
    text
}

/// One direction of the graph, as a tree.
struct Tree<'a> {
    nodes: &'a [LineageNode],
    children: &'a [Vec<usize>],
    /// The nodes whose children were written. Writing them again could make the text exponentially long.
    expanded: HashSet<usize>,
}

impl Tree<'_> {
    fn write_children(&mut self, parent: usize, indent: &str, text: &mut String) {
        let (nodes, mut children) = (self.nodes, self.children[parent].clone());
        children.sort_by_key(|child| (&nodes[*child].name, nodes[*child].version));
        for (place, &child) in children.iter().enumerate() {
            let (branch, below) = if place + 1 == children.len() { ("└─ ", "   ") } else { ("├─ ", "│  ") };
            let is_repeated = !self.children[child].is_empty() && !self.expanded.insert(child);
            let note = if is_repeated { ", see above" } else { "" };
            text.push_str(&format!("{indent}{branch}{}{note}\n", label(&nodes[child])));
            if !is_repeated {
                self.write_children(child, &format!("{indent}{below}"), text);
            }
        }
    }
}

fn label(node: &LineageNode) -> String {
    format!("{} ({})", node.reference(), node.summary())
}

/// Names have no character that needs escaping.
fn dot(lineage: &Lineage) -> String {
    let mut text = "digraph lineage {\n  rankdir=LR;\n  node [shape=box];\n".to_owned();
    for node in &lineage.nodes {
        let style = if node.is_current { "" } else { ", style=dashed" };
        let width = if node.is_selected { ", penwidth=2" } else { "" };
        text += &format!("  \"{}\" [label=\"{}\\n{}\"{style}{width}];\n", node.id, node.reference(), node.kind);
    }
    for edge in &lineage.edges {
        text += &format!("  \"{}\" -> \"{}\";\n", edge.upstream, edge.downstream);
    }
    text + "}"
}
