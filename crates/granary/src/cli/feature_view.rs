//! `granary define` and `granary feature-view`.

use std::time::Duration;

use clap::{Args, Subcommand};
use granary_proto::v1::{
    DefineRequest, DeleteFeatureGroupRequest, DescribeFeatureGroupRequest, FeatureGroup, FeatureViewStatus,
    GetFeatureViewStatusRequest, ListFeatureGroupsRequest, RepairFeatureViewRequest, VerifyFeatureViewRequest,
    ViewDifference,
};
use granary_types::{Error, ErrorKind};
use serde_json::json;

use super::{Context, feature_group, feature_service, statement, time_text};
use crate::output;
use crate::progress::Progress;

/// How often the progress of a backfill is shown.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[command(after_help = "\
All statements take effect, or none. A statement that equals the present definition changes nothing.

Examples:
  granary define \"CREATE FEATURE VIEW cards AS SELECT card, count(*) OVER last ('1h') AS n FROM payments GROUP BY card\"
  granary define @features.sql")]
pub(crate) struct DefineArgs {
    /// CREATE FEATURE VIEW and CREATE FEATURE SERVICE statements, or @FILE to read them from a file (@- for standard
    /// input)
    sql: String,
    /// Return before the views have their history
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum FeatureViewCommand {
    /// Show the definition, the state and the lag of a view
    Describe(ViewName),
    /// List feature views
    List,
    /// Wait until a view has its history, and all puts, corrections, deletes, loads and reverts so far
    Wait(ViewName),
    /// Compute all entities of a view again from the history, while the view is served
    Rebuild(ViewName),
    /// Compare served values with the history; fails if they differ
    Verify {
        #[command(flatten)]
        view: ViewName,
        /// How many entities to take from the history, and from the online store
        #[arg(long, default_value_t = 1_000, value_name = "COUNT")]
        entities: u32,
    },
    /// Delete a view; its source stays as it is
    Delete(ViewName),
}

#[derive(Debug, Args)]
pub(crate) struct ViewName {
    /// Name of the feature view
    name: String,
}

pub(super) async fn define(context: &Context, args: DefineArgs) -> anyhow::Result<()> {
    let request = DefineRequest { sql: statement::read(&args.sql).await? };
    let defined =
        context.client.store.clone().define(request).await.map_err(|it| context.client.error(&it))?.into_inner();
    for view in defined.feature_views.iter().filter(|_| !args.no_wait) {
        let unfinished = |error: Error| Error {
            message: format!("feature view {:?} is defined, but not filled yet: {error}", view.name),
            ..error
        };
        repair(context, &view.name, false).await.map_err(unfinished)?;
    }
    let (views, services) = (defined.feature_views.iter(), defined.feature_services.iter());
    let lines = views.clone().map(|view| format!("feature view {}: {}", view.name, aggregate_names(view).join(", ")));
    let lines = lines.chain(services.clone().map(|it| {
        format!("feature service {}@{}: {}", it.name, it.version, feature_service::ordered_features(it).join(", "))
    }));
    let (views, services): (Vec<_>, Vec<_>) =
        (views.map(to_json).collect(), services.map(feature_service::to_json).collect());
    context.output.write_result(
        || lines.collect::<Vec<_>>().join("\n"),
        || json!({ "feature_views": views, "feature_services": services }),
    )
}

pub(super) async fn run(context: &Context, command: FeatureViewCommand) -> anyhow::Result<()> {
    let rebuild = matches!(command, FeatureViewCommand::Rebuild(_));
    match command {
        FeatureViewCommand::Describe(view) => describe(context, view.name).await,
        FeatureViewCommand::List => list(context).await,
        FeatureViewCommand::Verify { view, entities } => {
            verify(context, VerifyFeatureViewRequest { name: view.name, entities }).await
        }
        FeatureViewCommand::Wait(ViewName { name }) | FeatureViewCommand::Rebuild(ViewName { name }) => {
            repair(context, &name, rebuild).await?;
            context
                .output
                .write_result(|| format!("feature view {name} is up to date"), || json!({ "up_to_date": name }))
        }
        FeatureViewCommand::Delete(ViewName { name }) => {
            // Refuses a group with stored features.
            status(context, &name).await?;
            let request = DeleteFeatureGroupRequest { name: name.clone() };
            context.client.store.clone().delete_feature_group(request).await.map_err(|it| context.client.error(&it))?;
            context.output.write_result(|| format!("deleted feature view {name}"), || json!({ "deleted": name }))
        }
    }
}

async fn status(context: &Context, name: &str) -> Result<FeatureViewStatus, Error> {
    let request = GetFeatureViewStatusRequest { name: name.to_owned() };
    Ok(context
        .client
        .store
        .clone()
        .get_feature_view_status(request)
        .await
        .map_err(|it| context.client.error(&it))?
        .into_inner())
}

/// Waits for a repair, and shows its progress.
async fn repair(context: &Context, name: &str, rebuild: bool) -> Result<(), Error> {
    let (mut jobs, progress, mut shown) = (context.client.jobs.clone(), Progress::new(), String::new());
    let mut call = Box::pin(jobs.repair_feature_view(RepairFeatureViewRequest { name: name.to_owned(), rebuild }));
    loop {
        if let Ok(result) = tokio::time::timeout(PROGRESS_INTERVAL, &mut call).await {
            return result.map(drop).map_err(|status| context.client.error(&status));
        }
        if let Some(text) = status(context, name).await.ok().and_then(|it| it.progress()).filter(|text| *text != shown)
        {
            progress.print(&format!("{name}: {text}"));
            shown = text;
        }
    }
}

async fn describe(context: &Context, name: String) -> anyhow::Result<()> {
    let status = status(context, &name).await?;
    let response = context.client.store.clone().describe_feature_group(DescribeFeatureGroupRequest { name }).await;
    let view = response.map_err(|status| context.client.error(&status))?.into_inner();
    let facts = [
        ("state", Some(format!("{} ({} of {} shards are ready)", status.state, status.ready_shards, status.shards))),
        ("lag", Some(format!("{} ms", status.lag_ms))),
        ("repaired", (status.repaired_at_ms > 0).then(|| time_text(status.repaired_at_ms))),
        ("repair", status.progress()),
        ("error", Some(status.repair_error.clone()).filter(|error| !error.is_empty())),
    ];
    let facts: String = facts.into_iter().filter_map(|(name, value)| Some(format!("{name:<9} {}\n", value?))).collect();
    let mut json = to_json(&view);
    json["status"] = json!(status);
    context.output.write_result(|| format!("{facts}\n{}", feature_group::to_text(&view)), || json)
}

async fn list(context: &Context) -> anyhow::Result<()> {
    let (mut views, mut request) = (Vec::new(), ListFeatureGroupsRequest::default());
    loop {
        let page = context
            .client
            .store
            .clone()
            .list_feature_groups(request.clone())
            .await
            .map_err(|it| context.client.error(&it))?
            .into_inner();
        views.extend(page.feature_groups.into_iter().filter(|group| group.view.is_some()));
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    let row = |it: &FeatureGroup| {
        Some(vec![it.name.clone(), it.view.as_ref()?.source.clone(), aggregate_names(it).join(", ")])
    };
    context.output.write_result(
        || context.output.list(&["name", "source", "features"], &views.iter().filter_map(row).collect::<Vec<_>>()),
        || json!({ "feature_views": views.iter().map(to_json).collect::<Vec<_>>() }),
    )
}

async fn verify(context: &Context, request: VerifyFeatureViewRequest) -> anyhow::Result<()> {
    let name = request.name.clone();
    let found = context
        .client
        .jobs
        .clone()
        .verify_feature_view(request)
        .await
        .map_err(|it| context.client.error(&it))?
        .into_inner();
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

fn aggregate_names(group: &FeatureGroup) -> Vec<&str> {
    let (keys, aggregates) = group.view.as_ref().map_or((0, 0), |view| (view.keys.len(), view.aggregates.len()));
    group.features.iter().skip(keys).take(aggregates).map(|feature| feature.name.as_str()).collect()
}

fn to_json(group: &FeatureGroup) -> serde_json::Value {
    let (source, sql) = group.view.as_ref().map(|view| (&view.source, &view.sql)).unzip();
    json!({ "name": group.name, "source": source, "sql": sql, "features": feature_group::to_json(group)["features"] })
}
