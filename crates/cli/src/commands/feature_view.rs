//! `granary define` and `granary feature-view`.

pub(super) mod runs;

use std::time::Duration;

use clap::{Args, Subcommand};
use futures::future::try_join_all;
use granary_proto::v1::{
    DefineRequest, DeleteFeatureGroupRequest, Feature, FeatureGroup, FeatureViewStatus, GetFeatureViewStatusRequest,
    RepairFeatureViewRequest, VerifyFeatureViewRequest, ViewDifference, ViewVersion,
};
use granary_runtime::Runtime;
use granary_server::config::units::show_duration;
use granary_types::computed::without_version;
use granary_types::schedule::PERIOD_END;
use granary_types::{Error, ErrorKind};
use serde_json::json;

use super::feature_group::{reference, view_sql};
use super::{Context, feature_group, feature_service, statement, time_text};
use crate::client::{JobsClient, StoreClient};
use crate::output;
use crate::progress::Progress;

/// How often the progress of a backfill is shown.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const STATUSES_IN_FLIGHT: usize = 16;

#[derive(Debug, Args)]
#[command(after_help = "\
All statements take effect, or none. A statement that equals the present definition changes nothing. To change a
definition, write CREATE OR REPLACE, or use `granary apply`.

Examples:
  granary define \"CREATE FEATURE VIEW cards AS SELECT card, count(*) OVER last ('1h') AS n FROM payments GROUP BY card\"
  granary define @features.sql")]
pub(crate) struct DefineArgs {
    /// CREATE FEATURE GROUP, VIEW and SERVICE statements, or @FILE to read them from a file (@- for standard input)
    sql: String,
    /// Return before the views have their history
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum FeatureViewCommand {
    /// Show the definition, the versions and the state of a view
    Describe(ViewName),
    /// List feature views
    List,
    /// Wait until the newest version of a view has all writes so far, or all runs that are due
    Wait(ViewName),
    /// Show the state and the last runs of a scheduled view
    Runs(runs::RunsArgs),
    /// Make the runs of a scheduled view for a past period
    Backfill(runs::BackfillArgs),
    /// Compute all entities of a window view again from the history, while the view is served
    Rebuild(ViewName),
    /// Compare the served values of a window view with the history; fails if they differ
    Verify {
        #[command(flatten)]
        view: ViewName,
        /// How many entities to take from the history, and from the online store
        #[arg(long, default_value_t = 1_000, value_name = "COUNT")]
        entities: u32,
    },
    /// Delete a view, or one version that is not current; its inputs stay as they are
    Delete(ViewName),
}

#[derive(Debug, Args)]
pub(crate) struct ViewName {
    /// Name of the feature view
    #[arg(value_name = "NAME[@VERSION]")]
    pub(super) name: String,
}

pub(super) async fn define(context: &Context, args: DefineArgs) -> anyhow::Result<()> {
    let request = DefineRequest { sql: statement::read(&args.sql).await? };
    let defined = context.client.call(StoreClient::define, request).await?;
    for view in defined.feature_views.iter().filter(|_| !args.no_wait) {
        wait_until_ready(context, view).await?;
    }
    let (views, services) = (defined.feature_views.iter(), defined.feature_services.iter());
    let lines =
        views.clone().map(|view| format!("feature view {}: {}", reference(view), computed_names(view).join(", ")));
    let lines = lines.chain(services.clone().map(|it| {
        format!("feature service {}@{}: {}", it.name, it.version, feature_service::ordered_features(it).join(", "))
    }));
    let sources = defined.sources.iter().map(|name| format!("source {name}: see `granary source describe {name}`"));
    let text = lines.chain(sources).collect::<Vec<_>>().join("\n");
    // The response names no groups.
    let text = if text.is_empty() { "the feature groups are defined".to_owned() } else { text };
    let (views, services): (Vec<_>, Vec<_>) =
        (views.map(to_json).collect(), services.map(feature_service::to_json).collect());
    context.output.write_result(
        || text,
        || json!({ "feature_views": views, "feature_services": services, "sources": defined.sources }),
    )
}

/// Waits for the newest version of each view, unless that version is ready.
///
/// # Errors
/// That of the first view whose backfill or run fails.
pub(super) async fn wait_until_all_are_ready(context: &Context) -> Result<(), Error> {
    let mut unready = Vec::new();
    for view in fetch_views(context).await? {
        if let Some(newest) = status(context, &view.name).await?.versions.pop().filter(|newest| !newest.is_ready) {
            unready.push(feature_group::fetch(context, format!("{}@{}", view.name, newest.number)).await?);
        }
    }
    // A view has a higher id than its inputs, so the error is that of the view for which the other views wait.
    unready.sort_unstable_by_key(|view| view.id);
    for view in &unready {
        let step = Progress::new().wait(&format!("filling {}", reference(view)));
        wait_until_ready(context, view).await?;
        step.finish("ready");
    }
    Ok(())
}

async fn wait_until_ready(context: &Context, view: &FeatureGroup) -> Result<(), Error> {
    let unfinished = |error: Error| Error {
        message: format!("feature view {:?} is defined, but not filled yet: {error}", view.name),
        ..error
    };
    repair(context, &reference(view), false).await.map_err(unfinished)
}

pub(super) async fn run(context: &Context, command: FeatureViewCommand, runtime: &Runtime) -> anyhow::Result<()> {
    let rebuild = matches!(command, FeatureViewCommand::Rebuild(_));
    match command {
        FeatureViewCommand::Describe(view) => describe(context, view.name).await,
        FeatureViewCommand::List => list(context).await,
        FeatureViewCommand::Runs(args) => runs::list(context, args).await,
        FeatureViewCommand::Backfill(args) => runs::backfill(context, args, runtime).await,
        FeatureViewCommand::Verify { view, entities } => {
            verify(context, VerifyFeatureViewRequest { name: view.name, entities }).await
        }
        FeatureViewCommand::Wait(ViewName { name }) | FeatureViewCommand::Rebuild(ViewName { name }) => {
            repair(context, &name, rebuild).await?;
            context
                .output
                .write_result(|| format!("feature view {name} is up to date"), || json!({ "up_to_date": name }))
        }
        FeatureViewCommand::Delete(view) => delete(context, view.name).await,
    }
}

async fn delete(context: &Context, name: String) -> anyhow::Result<()> {
    let view = feature_group::fetch(context, name.clone()).await?;
    if view_sql(&view).is_none() {
        let message = format!("feature group {name:?} is no feature view: see `granary feature-group delete`");
        return Err(Error::invalid(message).into());
    }
    let request = DeleteFeatureGroupRequest { name: name.clone() };
    context.client.call(StoreClient::delete_feature_group, request).await?;
    let mut text = format!("deleted feature view {name}");
    if view.schedule.is_some() {
        text += &format!("; its history is kept until `granary offline drop {}`", view.name);
    }
    context.output.write_result(|| text, || json!({ "deleted": name }))
}

async fn status(context: &Context, name: &str) -> Result<FeatureViewStatus, Error> {
    let request = GetFeatureViewStatusRequest { name: name.to_owned() };
    context.client.call(StoreClient::get_feature_view_status, request).await
}

/// Waits for a repair, and shows its progress.
async fn repair(context: &Context, name: &str, rebuild: bool) -> Result<(), Error> {
    let (progress, mut shown) = (Progress::new(), String::new());
    let request = RepairFeatureViewRequest { name: name.to_owned(), rebuild };
    let mut call = Box::pin(context.client.call(JobsClient::repair_feature_view, request));
    loop {
        if let Ok(result) = tokio::time::timeout(PROGRESS_INTERVAL, &mut call).await {
            return result.map(drop);
        }
        if let Some(text) = repair_progress(context, name).await.filter(|text| *text != shown) {
            progress.print(&format!("{name}: {text}"));
            shown = text;
        }
    }
}

/// For a repair, a name without a version means the newest version.
async fn repair_progress(context: &Context, name: &str) -> Option<String> {
    let named = status(context, name).await.ok()?;
    match named.versions.last().filter(|newest| !newest.is_current && without_version(name) == name) {
        Some(newest) => status(context, &format!("{name}@{}", newest.number)).await.ok()?.progress(),
        None => named.progress(),
    }
}

async fn describe(context: &Context, name: String) -> anyhow::Result<()> {
    let view = feature_group::fetch(context, name).await?;
    let status = status(context, &reference(&view)).await?;
    let mut json = to_json(&view);
    json["status"] = json!(status);
    let versions = facts_text([
        ("version", view.view_version.as_ref().map(version_text)),
        (
            "versions",
            (status.versions.len() > 1)
                .then(|| status.versions.iter().map(version_text).collect::<Vec<_>>().join(", ")),
        ),
    ]);
    let state = if view.schedule.is_none() {
        window_state_text(&status)
    } else {
        // Only a query service knows the runs, and its absence must not hide the definition.
        match runs::fetch(context, &reference(&view), 1).await {
            Ok(response) => {
                json["runs"] = json!(response);
                runs::state_text(&response)
            }
            Err(error) => {
                json["runs_error"] = json!(error.message);
                facts_text([("state", Some(format!("unknown: {error}")))])
            }
        }
    };
    context.output.write_result(|| format!("{versions}{state}\n{}", feature_group::to_text(&view)), || json)
}

fn version_text(version: &ViewVersion) -> String {
    let note = match (version.is_current, version.is_ready) {
        (true, true) => " (current)",
        (true, false) => " (current, not ready)",
        (false, true) => "",
        (false, false) => " (not ready)",
    };
    format!("{}{note}", version.number)
}

fn window_state_text(status: &FeatureViewStatus) -> String {
    facts_text([
        ("state", Some(format!("{} ({} of {} shards are ready)", status.state, status.ready_shards, status.shards))),
        ("lag", Some(format!("{} ms", status.lag_ms))),
        ("repaired", (status.repaired_at_ms > 0).then(|| time_text(status.repaired_at_ms))),
        ("repair", status.progress()),
        ("error", Some(status.repair_error.clone()).filter(|error| !error.is_empty())),
    ])
}

/// A line for each name that has a value.
fn facts_text<const COUNT: usize>(facts: [(&str, Option<String>); COUNT]) -> String {
    facts.into_iter().filter_map(|(name, value)| Some(format!("{name:<9} {}\n", value?))).collect()
}

/// The current version of each view.
async fn fetch_views(context: &Context) -> Result<Vec<FeatureGroup>, Error> {
    let groups = feature_group::fetch_all(context, "").await?;
    Ok(groups.into_iter().filter(|group| view_sql(group).is_some()).collect())
}

async fn list(context: &Context) -> anyhow::Result<()> {
    let mut views = fetch_views(context).await?;
    // The catalog only says that a view was ready once. The shards know whether they serve the view now.
    for part in views.chunks_mut(STATUSES_IN_FLIGHT) {
        let statuses = try_join_all(part.iter().map(|view| status(context, &view.name))).await?;
        for (view, status) in part.iter_mut().zip(statuses) {
            view.view_version.get_or_insert_default().is_ready = status.state == "ready";
        }
    }
    let row = |view: &FeatureGroup| {
        let version = view.view_version.unwrap_or_default();
        let period = view.schedule.as_ref().map(|schedule| Duration::from_secs(schedule.period_seconds.into()));
        vec![
            view.name.clone(),
            version.number.to_string(),
            if version.is_ready { "yes" } else { "no" }.to_owned(),
            period.map_or_else(|| "by each put".to_owned(), |period| format!("every {}", show_duration(period))),
            input_names(view).join(", "),
            computed_names(view).join(", "),
        ]
    };
    let header = ["name", "version", "ready", "updated", "inputs", "features"];
    context.output.write_result(
        || context.output.list(&header, &views.iter().map(row).collect::<Vec<_>>()),
        || json!({ "feature_views": views.iter().map(to_json).collect::<Vec<_>>() }),
    )
}

async fn verify(context: &Context, request: VerifyFeatureViewRequest) -> anyhow::Result<()> {
    let name = request.name.clone();
    let found = context.client.call(JobsClient::verify_feature_view, request).await?;
    let (compared, different) = (found.compared_entities, found.different_entities);
    let row = |ViewDifference { entity, feature, cut_off, served, expected }| {
        vec![entity, feature, cut_off, served, expected]
    };
    let text = || match different {
        0 => format!("the served values of {compared} entities equal those of the history"),
        _ => output::table(
            &["entity", "feature", "cut-off", "served", "expected"],
            &found.differences.iter().cloned().map(row).collect::<Vec<_>>(),
        ),
    };
    context.output.write_result(text, || json!(found))?;
    let message = format!(
        "{different} of {compared} entities differ from the history: run `granary feature-view rebuild {name}`"
    );
    if different == 0 { Ok(()) } else { Err(Error::new(ErrorKind::Corrupt, message).into()) }
}

/// The features of a view, without its key and the times that Granary sets.
fn computed_names(view: &FeatureGroup) -> Vec<&str> {
    let is_computed = |feature: &&Feature| {
        let is_key = feature.name == view.record_identifier_feature || view.key_features.contains(&feature.name);
        let is_time =
            feature.name == view.event_time_feature || (view.schedule.is_some() && feature.name == PERIOD_END);
        !is_key && !is_time
    };
    view.features.iter().filter(is_computed).map(|feature| feature.name.as_str()).collect()
}

/// The groups and views that the statement of a view names.
fn input_names(view: &FeatureGroup) -> Vec<&str> {
    let queried = view.schedule.iter().flat_map(|schedule| &schedule.inputs).filter(|input| input.is_direct);
    let source = view.view.iter().map(|windows| windows.source.as_str());
    source.chain(queried.map(|input| input.feature_group.as_str())).collect()
}

fn to_json(view: &FeatureGroup) -> serde_json::Value {
    let version = view.view_version.unwrap_or_default();
    let schedule = view.schedule.as_ref().map(
        |it| json!({ "period_seconds": it.period_seconds, "delay_seconds": it.delay_seconds, "since_s": it.since_s }),
    );
    json!({
        "name": view.name,
        "version": version.number,
        "is_ready": version.is_ready,
        "is_current": version.is_current,
        "source": view.view.as_ref().map(|windows| &windows.source),
        "inputs": input_names(view),
        "schedule": schedule,
        "sql": view_sql(view),
        "features": feature_group::to_json(view)["features"],
    })
}
