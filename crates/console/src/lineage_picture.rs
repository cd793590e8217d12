//! The picture of a lineage graph, as SVG: linked boxes, with arrows from left to right. Its colours come from the style
//! sheet, which also marks the arrows of the box under the pointer or with the focus.

use std::ops::Range;

use granary_proto::v1::{Lineage, LineageNode};
use maud::{Markup, html};

use crate::graph_layout::GraphLayout;
use crate::layout::{group_url, service_url, training_set_url};

/// Sizes in pixels. Names are in a monospaced font.
const BOX_HEIGHT: f64 = 44.0;
const BOX_WIDTH_MIN: usize = 124;
const CHARACTER_WIDTH: usize = 8;
const PADDING: usize = 10;
const COLUMN_GAP_MIN: usize = 76;
const COLUMN_GAP_MAX: usize = 300;
const MARGIN: usize = 4;
/// The gap between two columns grows until no arrow in the gap is steeper than this.
const SLOPE_MAX: f64 = 8.0;
/// The most nodes of a picture, and the most columns that its edges span together.
const NODES_MAX: usize = 1_000;
const SPANS_MAX: usize = 10_000;

/// `None` if the graph is too large. A large picture takes some milliseconds.
pub(crate) fn picture(lineage: &Lineage) -> Option<Markup> {
    let (nodes, inputs) = (&lineage.nodes, lineage.neighbours().upstream);
    let columns = columns(nodes, &inputs);
    let spans = |node: usize| inputs[node].iter().map(|&input| columns[node] - columns[input]).sum::<usize>();
    if nodes.len() > NODES_MAX || (0..nodes.len()).map(spans).sum::<usize>() > SPANS_MAX {
        return None;
    }
    let layout = GraphLayout::new(&columns, &inputs);
    let extents = extents(nodes, &columns, &layout);
    let (mut all_arrows, mut own_arrows) = (String::new(), vec![String::new(); nodes.len()]);
    for route in &layout.routes {
        let arrow = arrow(route, &layout, &extents);
        all_arrows.push_str(&arrow);
        own_arrows[route[0]].push_str(&arrow);
        own_arrows[route[route.len() - 1]].push_str(&arrow);
    }
    let width = extents.last().map_or(0, |last| last.end) + MARGIN;
    Some(html! {
        .scroll role="region" aria-label="Picture of the lineage" tabindex="0" {
            svg.lineage width=(width) height=(layout.height.ceil()) role="group" aria-label="Arrows lead from inputs to their readers" {
                path.arrows d=(all_arrows) {}
                @for ((node, place), arrows) in nodes.iter().zip(&layout.places).zip(&own_arrows) {
                    (linked_box(node, &extents[place.column], place.y))
                    path.marked d=(arrows) {}
                }
            }
        }
    })
}

/// The column of each node: the first that is to the right of its inputs. Services are also to the right of all views, and
/// training sets to the right of all services. A serving log, and each view that follows from a log, stands among the services.
fn columns(nodes: &[LineageNode], inputs: &[Vec<usize>]) -> Vec<usize> {
    let mut stages = Vec::with_capacity(nodes.len());
    for (node, inputs) in nodes.iter().zip(inputs) {
        let of_kind = match node.kind.as_str() {
            LineageNode::SERVICE => 1,
            LineageNode::TRAINING_SET => 2,
            _ => 0,
        };
        stages.push(inputs.iter().map(|&input| stages[input]).fold(of_kind, u8::max));
    }
    let (mut columns, mut count) = (vec![0_usize; nodes.len()], 0_usize);
    for stage in 0..3 {
        let first = count;
        for node in (0..nodes.len()).filter(|&node| stages[node] == stage) {
            columns[node] = inputs[node].iter().map(|&input| columns[input] + 1).fold(first, usize::max);
            count = count.max(columns[node] + 1);
        }
    }
    columns
}

/// The left and right side of each column, which is wide enough for its longest name.
fn extents(nodes: &[LineageNode], columns: &[usize], layout: &GraphLayout) -> Vec<Range<usize>> {
    let mut widths = vec![BOX_WIDTH_MIN; columns.iter().max().map_or(0, |last| last + 1)];
    for (node, &column) in nodes.iter().zip(columns) {
        widths[column] = widths[column].max(node.reference().len() * CHARACTER_WIDTH + 2 * PADDING);
    }
    let mut gaps = vec![COLUMN_GAP_MIN; widths.len()];
    for step in layout.routes.iter().flat_map(|route| route.windows(2)) {
        let (from, to) = (&layout.places[step[0]], &layout.places[step[1]]);
        gaps[from.column] = (((from.y - to.y).abs() / SLOPE_MAX) as usize).clamp(gaps[from.column], COLUMN_GAP_MAX);
    }
    let (mut extents, mut left) = (Vec::new(), MARGIN);
    for (width, gap) in widths.into_iter().zip(gaps) {
        extents.push(left..left + width);
        left += width + gap;
    }
    extents
}

/// The path of an edge: curves between the columns, straight lines through them, and a head.
fn arrow(route: &[usize], layout: &GraphLayout, extents: &[Range<usize>]) -> String {
    let first = &layout.places[route[0]];
    let mut path = format!("M{},{:.0}", extents[first.column].end, first.y);
    for step in route.windows(2) {
        let (from, to) = (&layout.places[step[0]], &layout.places[step[1]]);
        let (start, end) = (extents[from.column].end, extents[to.column].start - PADDING);
        let middle = start.midpoint(end);
        path += &format!("H{start}C{middle},{:.0} {middle},{y:.0} {end},{y:.0}", from.y, y = to.y);
    }
    format!("{path}h{}m-5,-4l5,4l-5,4", PADDING - 2)
}

fn linked_box(node: &LineageNode, extent: &Range<usize>, middle: f64) -> Markup {
    let (top, text_left) = ((middle - BOX_HEIGHT / 2.0).round(), extent.start + PADDING);
    let page = match node.kind.as_str() {
        LineageNode::SERVICE => service_url(&node.name, node.version),
        LineageNode::TRAINING_SET => training_set_url(&node.name),
        _ => group_url(&node.reference()),
    };
    html! {
        a.selected[node.is_selected].dashed[!node.is_current] href=(page) data-kind=(node.kind) {
            title { (node.reference()) ", " (node.summary()) }
            rect x=(extent.start) y=(top) width=(extent.len()) height=(BOX_HEIGHT) rx="6" {}
            text.name x=(text_left) y=(top + 19.0) { (node.reference()) }
            text x=(text_left) y=(top + 35.0) { (node.kind) }
        }
    }
}
