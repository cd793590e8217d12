//! `granary feature-service`.

use std::time::Duration;

use clap::Subcommand;
use granary_proto::v1::{
    CreateFeatureServiceRequest, DeleteFeatureServiceRequest, DescribeFeatureServiceRequest, FeatureSelection,
    FeatureService, ListFeatureServicesRequest, UpdateFeatureServiceRequest,
};
use serde_json::json;

use super::selection::{LookBackArgs, SelectionArg, ServiceArg};
use super::{Context, time_text};
use crate::config::units::show_duration;
use crate::output;

#[derive(Debug, Subcommand)]
pub(crate) enum FeatureServiceCommand {
    /// Create a feature service
    #[command(
        after_help = "Example:\n  granary feature-service create fraud --with users:trips,country --with merchants"
    )]
    Create {
        /// Name of the feature service
        name: String,
        /// A feature group and the features to read (default: all that it has now but the identifier). KEYS names the list of record
        /// identifiers to read them for (default: the name of the record identifier feature); can be repeated
        #[arg(long, required = true, value_name = "[KEYS=]GROUP[:FEATURE,…]")]
        with: Vec<SelectionArg>,
        #[command(flatten)]
        look_back: LookBackArgs,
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
        #[arg(long, required_unless_present = "description", value_name = "[KEYS=]GROUP[:FEATURE,…]")]
        with: Vec<SelectionArg>,
        #[command(flatten)]
        look_back: LookBackArgs,
        /// Description
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
    },
    /// Describe a version of a feature service, by default the newest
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

pub(super) async fn run(context: &Context, command: FeatureServiceCommand) -> anyhow::Result<()> {
    let mut store = context.client.store.clone();
    let response = match command {
        FeatureServiceCommand::Create { name, with, look_back, description } => {
            let selections = look_back.apply(with)?;
            store.create_feature_service(CreateFeatureServiceRequest { name, selections, description }).await
        }
        FeatureServiceCommand::Update { name, with, look_back, description } => {
            let selections = look_back.apply(with)?;
            store.update_feature_service(UpdateFeatureServiceRequest { name, selections, description }).await
        }
        FeatureServiceCommand::Describe { service: ServiceArg { name, version } } => {
            store.describe_feature_service(DescribeFeatureServiceRequest { name, version }).await
        }
        FeatureServiceCommand::List { contains } => return list(context, contains.unwrap_or_default()).await,
        FeatureServiceCommand::Delete { service } => return delete(context, service).await,
    };
    let service = response.map_err(|status| context.client.error(&status))?.into_inner();
    context.output.write_result(|| to_text(&service), || to_json(&service))
}

async fn list(context: &Context, name_contains: String) -> anyhow::Result<()> {
    let mut services = Vec::new();
    let mut page_token = String::new();
    loop {
        let request = ListFeatureServicesRequest { name_contains: name_contains.clone(), limit: 0, page_token };
        let response = context.client.store.clone().list_feature_services(request).await;
        let page = response.map_err(|status| context.client.error(&status))?.into_inner();
        services.extend(page.feature_services);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }
    let row = |service: &FeatureService| {
        let features: usize = service.selections.iter().map(|selection| selection.feature_names.len()).sum();
        let mut groups: Vec<_> = service.selections.iter().map(|selection| selection.feature_group.as_str()).collect();
        // A group that is read for different keys is listed once.
        groups.sort_unstable();
        groups.dedup();
        vec![service.name.clone(), service.version.to_string(), features.to_string(), groups.join(", ")]
    };
    context.output.write_result(
        || {
            let rows: Vec<_> = services.iter().map(row).collect();
            output::table(&["name", "version", "features", "feature groups"], &rows)
        },
        || json!({ "feature_services": services.iter().map(to_json).collect::<Vec<_>>() }),
    )
}

async fn delete(context: &Context, ServiceArg { name, version }: ServiceArg) -> anyhow::Result<()> {
    let request = DeleteFeatureServiceRequest { name: name.clone(), version };
    let response = context.client.store.clone().delete_feature_service(request).await;
    response.map_err(|status| context.client.error(&status))?;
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
        "name         {}\nversion      {} (all versions: {})\ncreated      {}\n",
        service.name,
        service.version,
        versions.join(", "),
        time_text(service.version_created_at_ms)
    );
    if !service.description.is_empty() {
        about.push_str(&format!("description  {}\n", service.description));
    }
    let row = |selection: &FeatureSelection| {
        let look_back = look_back_seconds(selection).map(|seconds| show_duration(Duration::from_secs(seconds)));
        vec![
            selection.feature_group.clone(),
            selection.keys.clone(),
            look_back.unwrap_or_default(),
            selection.feature_names.join(", "),
        ]
    };
    let rows: Vec<_> = service.selections.iter().map(row).collect();
    format!("{about}\n{}", output::table(&["feature group", "keys", "look-back", "features"], &rows))
}

pub(super) fn to_json(service: &FeatureService) -> serde_json::Value {
    let selection = |selection: &FeatureSelection| {
        json!({
            "feature_group": selection.feature_group,
            "keys": selection.keys,
            "look_back_seconds": look_back_seconds(selection),
            "feature_names": selection.feature_names,
        })
    };
    json!({
        "name": service.name,
        "version": service.version,
        "versions": service.versions,
        "description": service.description,
        "selections": service.selections.iter().map(selection).collect::<Vec<_>>(),
        "created_at_ms": service.created_at_ms,
        "version_created_at_ms": service.version_created_at_ms,
    })
}
