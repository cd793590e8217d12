//! `granary feature-group expect` and `check`: expectations, statistics and drift.

use std::time::Duration;

use clap::Args;
use granary_ingest::LocalZone;
use granary_proto::v1::update_feature_group_request::Change;
use granary_proto::v1::{
    DescribeFeatureGroupRequest, Distribution, Drift, ExpectationResult, ExpectationState, Expectations,
    FeatureGroupProfile, FeatureProfile, ProfileRequest, UpdateFeatureGroupRequest,
};
use granary_runtime::Runtime;
use granary_server::config::units::parse_duration;
use granary_types::EventTime;
use serde_json::json;

use super::{Context, sql, time_text};
use crate::client::{QueryClient, StoreClient};
use crate::errors::CheckFailed;
use crate::output;

#[derive(Debug, Args)]
#[command(after_help = "\
Rules about one record are counted, or refuse it if they end with `else refuse`:
  amount is not null     amount >= 0     amount <= 9999     amount between 0 and 9999     country in (DE, FR)
Rules about many records are reported:
  nulls(amount) <= 5%     new_categories(country) <= 5%     freshness <= 10m     freshness(95%) <= 1d

Example:
  granary feature-group expect orders 'amount is not null else refuse' 'freshness <= 10m'")]
pub(crate) struct ExpectArgs {
    /// Name of the feature group
    pub(super) name: String,
    /// The rules, which replace all present ones. Without any, those are listed
    #[arg(value_name = "RULE")]
    rules: Vec<String>,
    /// Remove all rules
    #[arg(long, conflicts_with = "rules")]
    pub(super) clear: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
It first waits until the offline store has all acknowledged writes. The exit code is 9 if an expectation has failed or a
feature has drifted.

Examples:
  granary feature-group check orders
  granary feature-group check orders --written-since 15m --training-set fraud-q1")]
pub(crate) struct CheckArgs {
    /// Name of the feature group
    name: String,
    /// Compare with this saved training set [default: the baselines of all feature services]
    #[arg(long, value_name = "NAME")]
    training_set: Option<String>,
    /// Judge the rows written since a time such as 2026-01-31T08:30:00Z, or 15m for so long ago [default: those of the 24
    /// hours up to the last write, after the oldest training set]
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    written_since: Option<TimeArg>,
}

/// A point in time on the command line.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TimeArg {
    At(EventTime),
    Ago(Duration),
}

impl TimeArg {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let ago = if text == "now" { Ok(Duration::ZERO) } else { parse_duration(text) };
        let at = || LocalZone::default().parse_time("time", text).ok().flatten().map(Self::At);
        ago.ok().map(Self::Ago).or_else(at).ok_or_else(|| {
            "expected a time with its zone such as 2026-01-31T08:30:00Z, `now`, or 15m for so long ago".to_owned()
        })
    }

    /// In microseconds since the Unix epoch.
    pub(super) fn micros(self, runtime: &Runtime) -> i64 {
        match self {
            Self::At(time) => time.micros(),
            Self::Ago(age) => {
                runtime.now_micros().saturating_sub(age.as_micros().try_into().unwrap_or(i64::MAX)).max(0)
            }
        }
    }
}

pub(super) async fn expect(context: &Context, ExpectArgs { name, rules, clear }: ExpectArgs) -> anyhow::Result<()> {
    let response = if rules.is_empty() && !clear {
        context.client.call(StoreClient::describe_feature_group, DescribeFeatureGroupRequest { name }).await
    } else {
        let change = Some(Change::Expectations(Expectations { rules }));
        context.client.call(StoreClient::update_feature_group, UpdateFeatureGroupRequest { name, change }).await
    };
    let rules = response?.expectations;
    let text = || if rules.is_empty() { "no expectations".to_owned() } else { rules.join("\n") };
    context.output.write_result(text, || json!({ "expectations": rules }))
}

pub(super) async fn check(
    context: &Context,
    args: CheckArgs,
    runtime: &Runtime,
    timeout: Duration,
) -> anyhow::Result<()> {
    let request = ProfileRequest {
        feature_group: args.name,
        training_set: args.training_set.unwrap_or_default(),
        written_since_us: args.written_since.map(|time| time.micros(runtime)),
    };
    sql::wait_for_offline(context, &request.feature_group, timeout).await?;
    let profile = context.client.call(QueryClient::profile, request).await?;
    context.output.write_result(|| to_text(&profile), || to_json(&profile))?;
    let drifted = profile.features.iter().filter(|feature| feature.has_drifted());
    let failed = profile.expectations.iter().filter(|result| result.state() == ExpectationState::Failed);
    let problems: Vec<String> = failed
        .map(|result| format!("`{}` has failed", result.expectation))
        .chain(drifted.map(|feature| format!("{} has drifted", feature.name)))
        .chain(profile.lost_baselines.iter().map(|set| format!("the warehouse has lost the baseline {set}")))
        .collect();
    if problems.is_empty() { Ok(()) } else { Err(CheckFailed(problems).into()) }
}

fn to_text(profile: &FeatureGroupProfile) -> String {
    let mut text = format!("{}: {} events", profile.feature_group, profile.rows);
    if let Some(newest_us) = profile.newest_event_us {
        text += &format!("; the newest event time is {}", time_text((newest_us / 1_000).max(0).cast_unsigned()));
    }
    let features: Vec<_> = profile.features.iter().map(feature_row).collect();
    text += &format!("\n{}\n\n", granary_console::period(profile));
    text += &output::table(
        &["feature", "nulls", "values (5%, median, 95%)", "training set", "written", "served"],
        &features,
    );
    if profile.features.iter().filter_map(|feature| feature.written.as_ref()).any(|written| written.is_estimate) {
        text += &format!("{}\n", granary_console::ESTIMATE_LEGEND);
    }
    if profile.reverted_rows > 0 {
        text += &format!("{} rows that were reverted, or written by a revert, are left out.\n", profile.reverted_rows);
    }
    for feature in &profile.features {
        let line =
            |it: &Drift| format!("\n{}, {}, for {}: {}\n", feature.name, it.source(), it.baseline_name(), it.sentence);
        text.extend(feature.findings().map(line));
    }
    let ages = granary_console::age_rows(profile, profile.computed_at_us);
    if !ages.is_empty() {
        text += &format!("\n{}", output::table(&granary_console::AGE_COLUMNS, &ages));
    }
    let row = |result: &ExpectationResult| {
        vec![result.expectation.clone(), state_name(result).to_owned(), result.observed.clone()]
    };
    if !profile.expectations.is_empty() {
        text += "\n";
        text += &output::table(
            &["expectation", "result", "observed"],
            &profile.expectations.iter().map(row).collect::<Vec<_>>(),
        );
    }
    for set in &profile.lost_baselines {
        text += &format!(
            "\nDrift from the baseline {set} was not checked: the warehouse has lost its sample, so set another baseline.\n"
        );
    }
    let has_baseline = profile.features.iter().any(|feature| !feature.training_set.is_empty());
    if !has_baseline && profile.lost_baselines.is_empty() {
        text += "\nDrift was not checked: no service of this group has a baseline (`granary feature-service set-baseline`).\n";
    } else if has_baseline && profile.features.iter().all(|feature| feature.drifts.is_empty()) {
        text += "\nDrift was not checked: it takes 100 rows in the training set, and 100 that were written or served since.\n";
    }
    if !profile.unreachable_nodes.is_empty() {
        text += &format!("\nThe served values of nodes {:?} are missing.\n", profile.unreachable_nodes);
    }
    text
}

fn feature_row(feature: &FeatureProfile) -> Vec<String> {
    let [written, served] = feature.worst_drifts().map(|drift| match drift {
        Some(drift) => if drift.drifted { "DRIFTED" } else { drift.verdict() }.to_owned(),
        None if feature.training_set.is_empty() => String::new(),
        None => "not compared".to_owned(),
    });
    let nulls = feature.written.as_ref().map(granary_console::null_share);
    let values = feature.written.as_ref().map(granary_console::typical_values);
    let (name, set) = (feature.name.clone(), feature.training_set.clone());
    vec![name, nulls.unwrap_or_default(), values.unwrap_or_default(), set, written, served]
}

fn state_name(result: &ExpectationResult) -> &'static str {
    match result.state() {
        ExpectationState::Unknown => "unknown",
        ExpectationState::Passed => "passed",
        ExpectationState::Failed => "failed",
    }
}

fn to_json(profile: &FeatureGroupProfile) -> serde_json::Value {
    let distribution = |it: &Distribution| {
        let frequent = it.frequent_values.iter().map(|value| json!({ "value": value.value, "share": value.share }));
        json!({
            "rows": it.rows,
            "sampled_rows": it.sampled_rows,
            "null_share": it.null_share,
            "distinct_values": it.distinct_values,
            "is_sample": it.is_sample,
            "is_estimate": it.is_estimate,
            "omitted_values": it.omitted_values,
            "quantiles": if it.integer_quantiles.is_empty() { json!(it.quantiles) } else { json!(it.integer_quantiles) },
            "frequent_values": frequent.collect::<Vec<_>>(),
        })
    };
    let feature = |it: &FeatureProfile| {
        json!({
            "name": it.name,
            "written": it.written.as_ref().map(distribution),
            "served": it.served.as_ref().map(distribution),
            "training": it.training.as_ref().map(distribution),
            "training_set": it.training_set,
            "written_for_training": it.written_for_training.as_ref().map(distribution),
            "written_drift": it.worst_drifts()[0],
            "served_drift": it.worst_drifts()[1],
            "drifts": it.drifts,
        })
    };
    let expectation = |it: &ExpectationResult| json!({ "expectation": it.expectation, "state": state_name(it), "observed": it.observed });
    json!({
        "feature_group": profile.feature_group,
        "passed": profile.drifted_count() + profile.failed_count() + profile.lost_baselines.len() == 0,
        "table_version": profile.table_version,
        "rows": profile.rows,
        "recent_rows": profile.recent_rows,
        "written_since_us": profile.written_since_us,
        "lost_baselines": profile.lost_baselines,
        "records": profile.records,
        "served": profile.served,
        "reverted_rows": profile.reverted_rows,
        "newest_event_us": profile.newest_event_us,
        "last_write_us": profile.last_write_us,
        "features": profile.features.iter().map(feature).collect::<Vec<_>>(),
        "expectations": profile.expectations.iter().map(expectation).collect::<Vec<_>>(),
        "unreachable_nodes": profile.unreachable_nodes,
    })
}
