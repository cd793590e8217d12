//! `granary feature-service`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use granary_proto::convert::value_from_wire;
use granary_proto::signature::given_name;
use granary_proto::v1::value::Kind;
use granary_proto::v1::{
    CreateFeatureServiceRequest, DeleteFeatureServiceRequest, DescribeFeatureServiceRequest, FeatureOutput,
    FeatureSelection, FeatureService, ListFeatureServicesRequest, MeasureSkewRequest, SetBaselineRequest,
    SetServingLogRequest, UpdateFeatureServiceRequest,
};
use granary_runtime::Runtime;
use granary_server::config::units::show_duration;
use serde_json::json;

use super::quality::TimeArg;
use super::selection::{SELECTION, SelectionArg, SelectionOptions, ServiceArg};
use super::{Context, time_text};
use crate::client::{QueryClient, StoreClient};
use crate::errors::CheckFailed;
use crate::output;

#[derive(Debug, Subcommand)]
pub(crate) enum FeatureServiceCommand {
    /// Create a feature service
    #[command(after_help = "\
The model gets the features in the order in which they are named. A group can be named again, also in a role.

Examples:
  granary feature-service create fraud --with users:trips,country --with merchants
  granary feature-service create delay --with airports/origin:wind --with airports/destination:wind \\
    --with planes:age/plane_age --default origin:wind=0")]
    Create {
        /// Name of the feature service
        name: String,
        /// A feature group and the features to read (default: all that it has now but the identifier). KEYS names the list of record
        /// identifiers to read them for (default: the role, or the name of the record identifier feature); can be repeated
        #[arg(long, required = true, value_name = SELECTION)]
        with: Vec<SelectionArg>,
        #[command(flatten)]
        options: SelectionOptions,
        /// Description
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        description: String,
    },
    /// Create the next version of a feature service; older versions can still be read
    #[command(
        after_help = "Example:\n  granary feature-service update fraud --with users:trips,country,age --with merchants"
    )]
    Update {
        /// Name of the feature service
        name: String,
        /// The full new list of features, as for create
        #[arg(long, required_unless_present = "description", value_name = SELECTION)]
        with: Vec<SelectionArg>,
        #[command(flatten)]
        options: SelectionOptions,
        /// Description
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
    },
    /// Make a saved training set the baseline of a version, against which drift is measured
    #[command(
        after_help = "Example:\n  granary feature-service set-baseline fraud@1 fraud-q1 --ignore users:days_since_signup"
    )]
    SetBaseline {
        /// Name of the feature service
        #[arg(value_name = "NAME[@VERSION]")]
        service: ServiceArg,
        /// Name of a training set with the features of that version
        #[arg(required_unless_present = "clear", value_parser = NonEmptyStringValueParser::new())]
        training_set: Option<String>,
        /// A feature that may drift; can be repeated
        #[arg(long, value_name = "GROUP:FEATURE")]
        ignore: Vec<String>,
        /// Remove the baseline
        #[arg(long, conflicts_with_all = ["training_set", "ignore"])]
        clear: bool,
    },
    /// Log a share of a version's answers to a table of the offline store
    #[command(after_help = "\
Examples:
  granary feature-service log fraud@1 1%
  granary feature-service log fraud@2 100% --id-input payment_id
  granary feature-service log fraud@1 0%")]
    Log {
        /// Name of the feature service
        #[arg(value_name = "NAME[@VERSION]")]
        service: ServiceArg,
        /// Share of the reads, such as 1%. 0% stops the logging, and keeps the table
        #[arg(value_parser = parse_percent)]
        share: f64,
        /// Name of a new log [default: NAME_vVERSION_log]
        #[arg(long, value_name = "GROUP")]
        to: Option<String>,
        /// A request input that identifies a prediction, by which labels are joined with a new log
        #[arg(long, value_name = "INPUT")]
        id_input: Option<String>,
    },
    /// Compare the logged answers of a version with a training set for the same keys and moments
    Skew(SkewArgs),
    /// Describe a version of a feature service, by default the current version
    Describe {
        /// Name of the feature service
        #[arg(value_name = "NAME[@VERSION]")]
        service: ServiceArg,
    },
    /// List feature services
    List {
        /// Only names that contain this text
        #[arg(long, value_name = "TEXT")]
        contains: Option<String>,
    },
    /// Delete a feature service, or one of its older versions
    Delete {
        /// Name of the feature service
        #[arg(value_name = "NAME[@VERSION]")]
        service: ServiceArg,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  granary feature-service skew fraud@1 --since 6h --fail-above 1%")]
pub(crate) struct SkewArgs {
    /// Name of the feature service
    #[arg(value_name = "NAME[@VERSION]")]
    service: ServiceArg,
    /// Compare the reads since a time such as 2026-01-31T08:30:00Z, or 15m for so long ago [default: 24 hours before --until]
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    since: Option<TimeArg>,
    /// Compare the reads before this time [default: now]
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    until: Option<TimeArg>,
    /// Exit with the code 9 if more than this share of the answers differ, or if no answer is logged
    #[arg(long, value_name = "SHARE", value_parser = parse_percent)]
    fail_above: Option<f64>,
}

/// Returns a share from 0 to 1.
fn parse_percent(text: &str) -> Result<f64, String> {
    let percent = text.strip_suffix('%').and_then(|number| number.parse::<f64>().ok());
    let share = percent.filter(|percent| (0.0..=100.0).contains(percent)).map(|percent| percent / 100.0);
    share.ok_or_else(|| "expected a share from 0% to 100%".to_owned())
}

pub(super) async fn run(context: &Context, command: FeatureServiceCommand, runtime: &Runtime) -> anyhow::Result<()> {
    let response = match command {
        FeatureServiceCommand::Create { name, with, options, description } => {
            let selections = options.apply(with)?;
            let request = CreateFeatureServiceRequest { name, selections, description };
            context.client.call(StoreClient::create_feature_service, request).await
        }
        FeatureServiceCommand::Update { name, with, options, description } => {
            let selections = options.apply(with)?;
            let request = UpdateFeatureServiceRequest { name, selections, description };
            context.client.call(StoreClient::update_feature_service, request).await
        }
        FeatureServiceCommand::Describe { service: ServiceArg { name, version } } => {
            let request = DescribeFeatureServiceRequest { name, version };
            context.client.call(StoreClient::describe_feature_service, request).await
        }
        FeatureServiceCommand::SetBaseline { service: ServiceArg { name, version }, training_set, ignore, .. } => {
            let training_set = training_set.unwrap_or_default();
            let request = SetBaselineRequest { feature_service: name, version, training_set, ignored_features: ignore };
            context.client.call(QueryClient::set_baseline, request).await
        }
        FeatureServiceCommand::Log { service: ServiceArg { name, version }, share, to, id_input } => {
            let [feature_group, id_input] = [to, id_input].map(Option::unwrap_or_default);
            let request = SetServingLogRequest { feature_service: name, version, share, feature_group, id_input };
            context.client.call(StoreClient::set_serving_log, request).await
        }
        FeatureServiceCommand::Skew(args) => return skew(context, args, runtime).await,
        FeatureServiceCommand::List { contains } => return list(context, contains.unwrap_or_default()).await,
        FeatureServiceCommand::Delete { service } => return delete(context, service).await,
    };
    let service = response?;
    context.output.write_result(|| to_text(&service), || to_json(&service))
}

async fn skew(context: &Context, args: SkewArgs, runtime: &Runtime) -> anyhow::Result<()> {
    let [since_us, until_us] = [args.since, args.until].map(|time| time.map(|time| time.micros(runtime)));
    let ServiceArg { name: feature_service, version } = args.service;
    let request = MeasureSkewRequest { feature_service, version, since_us, until_us };
    let report = context.client.call(QueryClient::measure_skew, request).await?;
    let (summary, rows) = (granary_console::skew_summary(&report), granary_console::skew_rows(&report));
    let table = if rows.is_empty() { String::new() } else { output::table(&granary_console::SKEW_COLUMNS, &rows) };
    context.output.write_result(|| format!("{}: {summary}\n\n{table}", report.feature_service), || json!(report))?;
    let total = report.total.unwrap_or_default();
    let is_too_much =
        |most| total.compared_rows == 0 || total.differing_rows as f64 / total.compared_rows as f64 > most;
    if args.fail_above.is_some_and(is_too_much) { Err(CheckFailed(vec![summary]).into()) } else { Ok(()) }
}

async fn list(context: &Context, name_contains: String) -> anyhow::Result<()> {
    let mut services = Vec::new();
    let mut page_token = String::new();
    loop {
        let request = ListFeatureServicesRequest { name_contains: name_contains.clone(), limit: 0, page_token };
        let page = context.client.call(StoreClient::list_feature_services, request).await?;
        services.extend(page.feature_services);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }
    let row = |service: &FeatureService| {
        let features = ordered_features(service).len();
        let mut groups: Vec<_> = service.selections.iter().map(|selection| selection.feature_group.as_str()).collect();
        // A group that is read for different keys is listed once.
        groups.sort_unstable();
        groups.dedup();
        vec![service.name.clone(), service.version.to_string(), features.to_string(), groups.join(", ")]
    };
    context.output.write_result(
        || {
            let rows: Vec<_> = services.iter().map(row).collect();
            context.output.list(&["name", "version", "features", "feature groups"], &rows)
        },
        || json!({ "feature_services": services.iter().map(to_json).collect::<Vec<_>>() }),
    )
}

async fn delete(context: &Context, ServiceArg { name, version }: ServiceArg) -> anyhow::Result<()> {
    let request = DeleteFeatureServiceRequest { name: name.clone(), version };
    context.client.call(StoreClient::delete_feature_service, request).await?;
    let text = || match version {
        0 => format!("deleted feature service {name}"),
        version => format!("deleted version {version} of feature service {name}"),
    };
    context.output.write_result(text, || json!({ "deleted": name, "version": (version > 0).then_some(version) }))
}

fn look_back_seconds(selection: &FeatureSelection) -> Option<u64> {
    (selection.look_back_seconds > 0).then_some(selection.look_back_seconds)
}

fn to_text(service: &FeatureService) -> String {
    let versions: Vec<String> = service.versions.iter().map(ToString::to_string).collect();
    let mut about = format!(
        "name         {}\nversion      {} (current: {}; all versions: {})\ncreated      {}\n",
        service.name,
        service.version,
        service.current_version,
        versions.join(", "),
        time_text(service.version_created_at_ms)
    );
    if !service.description.is_empty() {
        about.push_str(&format!("description  {}\n", service.description));
    }
    if let Some(baseline) = &service.baseline {
        about.push_str(&format!("baseline     {} (set {})\n", baseline.training_set, time_text(baseline.set_at_ms)));
        about.extend(baseline.ignored_features.iter().map(|feature| format!("may drift    {feature}\n")));
    }
    if let Some(logging) = &service.logging {
        let percent = (100.0 * logging.share) as f32;
        about.push_str(&format!("logging      {percent}% of the reads, to {}\n", logging.feature_group));
    }
    for (key, value) in service.tags.iter().collect::<BTreeMap<_, _>>() {
        about.push_str(&format!("tag          {key}={value}\n"));
    }
    if let Some(statement) = &service.statement {
        return format!("{about}features     {}\n\n{}", ordered_features(service).join(", "), statement.sql);
    }
    let row = |selection: &FeatureSelection| {
        let look_back = look_back_seconds(selection).map(|seconds| show_duration(Duration::from_secs(seconds)));
        let source = [selection.feature_group.as_str(), &selection.role].join("/");
        let features: Vec<_> = (0..selection.feature_names.len()).map(|index| feature_text(selection, index)).collect();
        let source = source.trim_end_matches('/').to_owned();
        vec![source, selection.keys.clone(), look_back.unwrap_or_default(), features.join(", ")]
    };
    let rows: Vec<_> = service.selections.iter().map(row).collect();
    let table = output::table(&["feature group", "keys", "look-back", "features"], &rows);
    match service.selections.iter().flat_map(|selection| &selection.outputs).any(|output| output.position > 0) {
        true => format!("{about}order        {}\n\n{table}", ordered_features(service).join(", ")),
        false => format!("{about}\n{table}"),
    }
}

/// A feature of a selection with its alias and its default: `age/plane_age=0`.
fn feature_text(selection: &FeatureSelection, index: usize) -> String {
    let output = selection.outputs.get(index).cloned().unwrap_or_default();
    let default = default_json(&output).map(|value| format!("={value}")).unwrap_or_default();
    let separator = if output.alias.is_empty() { "" } else { "/" };
    format!("{}{separator}{}{default}", selection.feature_names[index], output.alias)
}

/// The text of a default, or the texts of its elements.
fn default_json(output: &FeatureOutput) -> Option<serde_json::Value> {
    let kind = output.default_value.clone()?.kind?;
    let is_list = matches!(kind, Kind::List(_) | Kind::Floats(_));
    let texts = value_from_wire(kind).ok()?.into_texts();
    Some(if is_list { json!(texts) } else { json!(texts.concat()) })
}

/// The features in the order in which a model gets them, each as its alias, `role__feature` or `group:feature`.
pub(super) fn ordered_features(service: &FeatureService) -> Vec<String> {
    let mut features = Vec::new();
    for FeatureSelection { feature_group, feature_names, role, outputs, .. } in &service.selections {
        for (index, feature) in feature_names.iter().enumerate() {
            let name = given_name(feature, role, outputs.get(index));
            let position = outputs.get(index).map_or(0, |output| output.position);
            features.push((position, name.unwrap_or_else(|| format!("{feature_group}:{feature}"))));
        }
    }
    if let Some(statement) = &service.statement {
        features.retain(|(position, _)| *position < statement.output_count);
        features.extend(statement.computed_features.iter().map(|it| (it.position, it.name.clone())));
    }
    features.sort_by_key(|(position, _)| *position);
    features.into_iter().map(|(_, name)| name).collect()
}

pub(super) fn to_json(service: &FeatureService) -> serde_json::Value {
    let selection = |selection: &FeatureSelection| {
        let outputs = || selection.feature_names.iter().zip(&selection.outputs);
        let aliases =
            outputs().filter(|(_, it)| !it.alias.is_empty()).map(|(name, it)| (name.clone(), json!(it.alias)));
        let defaults = outputs().filter_map(|(name, output)| Some((name.clone(), default_json(output)?)));
        json!({
            "feature_group": selection.feature_group,
            "role": (!selection.role.is_empty()).then_some(&selection.role),
            "keys": selection.keys,
            "look_back_seconds": look_back_seconds(selection),
            "feature_names": selection.feature_names,
            "aliases": aliases.collect::<serde_json::Map<_, _>>(),
            "defaults": defaults.collect::<serde_json::Map<_, _>>(),
        })
    };
    json!({
        "name": service.name,
        "version": service.version,
        "current_version": service.current_version,
        "versions": service.versions,
        "description": service.description,
        "baseline": service.baseline,
        "logging": service.logging,
        "tags": service.tags,
        "features": ordered_features(service),
        "sql": service.statement.as_ref().map(|statement| &statement.sql),
        "selections": service.selections.iter().map(selection).collect::<Vec<_>>(),
        "created_at_ms": service.created_at_ms,
        "version_created_at_ms": service.version_created_at_ms,
    })
}
