//! `granary feature-group usage`: who reads and writes the groups, and which features nobody reads.

use clap::Args;
use granary_proto::v1::{FeatureUsage, GetGroupUsageRequest, GroupUsage, PrincipalUsage};
use serde_json::json;

use super::{Context, time_text};
use crate::client::QueryClient;

/// A cell of a table has at most so many names.
const NAMES_MAX: usize = 8;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  granary feature-group usage
  granary feature-group usage users --days 7")]
pub(crate) struct UsageArgs {
    /// Name of a feature group or view; without it, one line for each
    name: Option<String>,
    /// Count today in UTC and the days before it, so many in all
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=90))]
    days: u32,
}

pub(super) async fn run(context: &Context, UsageArgs { name, days }: UsageArgs) -> anyhow::Result<()> {
    let request = GetGroupUsageRequest { feature_group: name.clone().unwrap_or_default(), days };
    let groups = context.client.call(QueryClient::get_group_usage, request).await?.groups;
    match (name, groups.as_slice()) {
        (Some(_), [group]) => context.output.write_result(|| of_group(context, group), || json!(group)),
        _ => context.output.write_result(|| of_all(context, &groups), || json!(groups)),
    }
}

fn of_all(context: &Context, groups: &[GroupUsage]) -> String {
    let titles = PrincipalUsage::TITLES.map(str::to_lowercase);
    let mut header = vec!["feature group"];
    header.extend(titles.iter().map(String::as_str).chain(["direct readers", "unused features", "counted since"]));
    let row = |group: &GroupUsage| {
        let mut row = vec![group.feature_group.clone()];
        row.extend(group.totals().map(|count| count.to_string()));
        row.push(names(context, group.direct_readers()));
        row.extend([names(context, group.features_in(FeatureUsage::UNUSED)), seconds_text(group.counted_since_ms)]);
        row
    };
    context.output.list(&header, &groups.iter().map(row).collect::<Vec<_>>())
}

fn of_group(context: &Context, group: &GroupUsage) -> String {
    let row = |usage: &PrincipalUsage| {
        let features =
            usage.has_read_all.then_some("(all)").into_iter().chain(usage.features.iter().map(String::as_str));
        vec![
            usage.kind.clone(),
            usage.principal.clone(),
            usage.feature_service.clone(),
            usage.count.to_string(),
            seconds_text(usage.last_at_ms),
            names(context, features),
        ]
    };
    let header = ["kind", "principal", "service", "count", "last", "features"];
    let mut text = context.output.list(&header, &group.principals.iter().map(row).collect::<Vec<_>>());
    if context.output.is_csv() {
        return text;
    }
    text = format!("{}\n\ncounted since {}\n", text.trim_end(), seconds_text(group.counted_since_ms));
    for state in [FeatureUsage::IN_A_VIEW, FeatureUsage::NOT_NAMED, FeatureUsage::UNUSED] {
        let features: Vec<_> = group.features_in(state).collect();
        if !features.is_empty() {
            text += &format!("{state}: {}\n", features.join(", "));
        }
    }
    text
}

fn names<'a>(context: &Context, names: impl Iterator<Item = &'a str>) -> String {
    match names.collect::<Vec<_>>() {
        names if names.len() <= NAMES_MAX || context.output.is_csv() => names.join(", "),
        names => format!("{} and {} more", names[..NAMES_MAX].join(", "), names.len() - NAMES_MAX),
    }
}

fn seconds_text(time_ms: u64) -> String {
    time_text(time_ms / 1_000 * 1_000)
}
