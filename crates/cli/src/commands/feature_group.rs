//! `granary feature-group`.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use granary_proto::v1::update_feature_group_request::Change;
use granary_proto::v1::{
    CreateFeatureGroupRequest, DeleteFeatureGroupRequest, DescribeFeatureGroupRequest, Feature, FeatureAdditions,
    FeatureDrops, FeatureGroup, FeatureGroupStatus, FeatureType, Granularity, ListFeatureGroupsRequest, OfflineConfig,
    OnlineChange, OnlineConfig, TtlChange, UpdateFeatureGroupRequest, UpdateFeatureMetadataRequest, UpdateTagsRequest,
};
use granary_types::Error;
use granary_types::computed::without_version;
use serde_json::json;

use super::assignment::Assignment;
use super::feature::{FeatureArg, type_name};
use super::quality::{CheckArgs, ExpectArgs};
use super::revert::RevertArgs;
use super::usage::UsageArgs;
use super::{Context, time_text};
use crate::client::StoreClient;
use crate::output;

#[derive(Debug, Subcommand)]
pub(crate) enum FeatureGroupCommand {
    /// Create a feature group
    Create(CreateArgs),
    /// Describe a feature group
    Describe {
        /// Name of the feature group
        name: String,
    },
    /// List feature groups
    List {
        /// Only names that contain this text
        #[arg(long, value_name = "TEXT")]
        contains: Option<String>,
    },
    /// Add or drop features of a feature group, or change its time to live
    Update(UpdateArgs),
    /// Set and remove tags
    Tag(TagArgs),
    /// Set the description and the parameters of a feature, which `granary search` shows
    Annotate(AnnotateArgs),
    /// Set or list the expectations: rules that the data should satisfy
    Expect(ExpectArgs),
    /// Show the statistics of the features, and fail if one has drifted or an expectation has failed
    Check(CheckArgs),
    /// Show who reads and writes the groups, and which features nobody reads
    Usage(UsageArgs),
    /// Take back a bad batch of writes, online and in the history
    Revert(RevertArgs),
    /// Delete a feature group. The nodes free its records; its table is kept until `granary offline drop`
    Delete {
        /// Name of the feature group
        name: String,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "\
Types: String, Integral, Fractional, Float32, Boolean, Timestamp, Bytes, Json, and the collections List<T>,
Set<T>, Vector<N> (N floats of 32 bits) and Vector<T,N>. Without a --feature, the record identifier is a
String, and the event time a Timestamp.

Example:
  granary feature-group create users --record-identifier user_id --event-time event_time \\
    --feature avg_trip_duration:Fractional --feature 'embedding:Vector<384>' --ttl 7d")]
pub(crate) struct CreateArgs {
    /// Name of the feature group
    pub(crate) name: String,
    /// Feature that identifies a record, or the parts of a composite key, such as user+merchant
    #[arg(long, value_name = "FEATURE[+FEATURE…]")]
    pub(crate) record_identifier: String,
    /// Feature that holds a record's event time
    #[arg(long, required_unless_present = "write_time", value_name = "FEATURE")]
    pub(crate) event_time: Option<String>,
    /// Records have no event time: the moment of each write takes its place, as the feature written_at
    #[arg(long, conflicts_with = "event_time")]
    pub(crate) write_time: bool,
    /// A feature with its type; can be repeated, in the order of the columns
    #[arg(long = "feature", value_name = "NAME:TYPE")]
    pub(crate) features: Vec<FeatureArg>,
    /// Store the latest values in the online store (the default)
    #[arg(long, overrides_with = "no_online")]
    pub(crate) online: bool,
    /// Do not use the online store
    #[arg(long, overrides_with = "online")]
    pub(crate) no_online: bool,
    /// Store the history in the offline store (the default)
    #[arg(long, overrides_with = "no_offline")]
    pub(crate) offline: bool,
    /// Do not use the offline store
    #[arg(long, overrides_with = "offline")]
    pub(crate) no_offline: bool,
    /// Range of event time per directory of the history; cannot be changed later
    #[arg(long, value_enum, default_value_t)]
    pub(crate) granularity: GranularityArg,
    /// Location of the history, s3://bucket/prefix [default: sagemaker.default_s3_uri]
    #[arg(long, value_name = "URI")]
    pub(crate) s3_uri: Option<String>,
    /// Time to live of a record after its event time, such as 30s, 12h, 7d, 2w
    #[arg(long, value_name = "TIME")]
    pub(crate) ttl: Option<super::ttl::TtlArg>,
    /// Description
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(crate) description: String,
    /// A tag; can be repeated
    #[arg(long = "tag", value_name = "KEY=VALUE")]
    pub(crate) tags: Vec<Assignment>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum GranularityArg {
    /// year=/month=/day=/hour=, as SageMaker does: at least one file for each hour that has records
    Hour,
    /// year=/month=/day=
    Day,
    /// year=/month=: the fewest files, and the fastest queries
    #[default]
    Month,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  granary feature-group update users --feature city:String --feature last_score:Fractional"
)]
pub(crate) struct UpdateArgs {
    /// Name of the feature group
    pub(crate) name: String,
    /// A feature to add, with its type; can be repeated
    #[arg(long = "feature", value_name = "NAME:TYPE", required_unless_present_any = ["dropped_features", "ttl", "no_ttl"])]
    pub(crate) features: Vec<FeatureArg>,
    /// A feature to drop, online and in the history, which cannot be undone; can be repeated
    #[arg(long = "drop-feature", value_name = "NAME", conflicts_with_all = ["features", "ttl", "no_ttl"])]
    pub(crate) dropped_features: Vec<String>,
    /// Time to live after the event time, for records that are put from now on
    #[arg(long, value_name = "TIME", conflicts_with = "features")]
    pub(crate) ttl: Option<super::ttl::TtlArg>,
    /// Let records that are put from now on never expire
    #[arg(long, conflicts_with_all = ["features", "ttl"])]
    pub(crate) no_ttl: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  granary feature-group tag users team=growth --remove owner")]
pub(crate) struct TagArgs {
    /// Name of the feature group
    pub(crate) name: String,
    /// The tags to set
    #[arg(value_name = "KEY=VALUE")]
    pub(crate) tags: Vec<Assignment>,
    /// The key of a tag to remove; can be repeated
    #[arg(long, value_name = "KEY", required_unless_present = "tags")]
    pub(crate) remove: Vec<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  granary feature-group annotate users avg_trip_duration unit=minutes --description 'Mean of the last 30 days'")]
pub(crate) struct AnnotateArgs {
    /// Name of the feature group
    name: String,
    /// Name of the feature
    feature: String,
    /// The parameters to set
    #[arg(value_name = "KEY=VALUE")]
    parameters: Vec<Assignment>,
    /// The new description; an empty text removes the description
    #[arg(long, value_name = "TEXT", required_unless_present_any = ["parameters", "remove"])]
    description: Option<String>,
    /// The key of a parameter to remove; can be repeated
    #[arg(long, value_name = "KEY")]
    remove: Vec<String>,
}

pub(super) async fn run(context: &Context, command: FeatureGroupCommand) -> anyhow::Result<()> {
    match command {
        FeatureGroupCommand::Create(args) => create(context, args).await,
        FeatureGroupCommand::Describe { name } => describe(context, name).await,
        FeatureGroupCommand::List { contains } => list(context, contains.unwrap_or_default()).await,
        FeatureGroupCommand::Update(args) => update(context, args).await,
        FeatureGroupCommand::Tag(args) => tag(context, args).await,
        FeatureGroupCommand::Annotate(args) => annotate(context, args).await,
        FeatureGroupCommand::Expect(args) => super::quality::expect(context, args).await,
        FeatureGroupCommand::Usage(args) => super::usage::run(context, args).await,
        FeatureGroupCommand::Delete { name } => delete(context, name).await,
        FeatureGroupCommand::Check(_) | FeatureGroupCommand::Revert(_) => unreachable!("they run as long calls"),
    }
}

async fn create(context: &Context, args: CreateArgs) -> anyhow::Result<()> {
    let request = to_request(args)?;
    let group = context.client.call(StoreClient::create_feature_group, request).await?;
    context.output.write_result(|| format!("created feature group {}", group.name), || to_json(&group))
}

pub(super) async fn fetch(context: &Context, name: String) -> Result<FeatureGroup, Error> {
    context.client.call(StoreClient::describe_feature_group, DescribeFeatureGroupRequest { name }).await
}

async fn describe(context: &Context, name: String) -> anyhow::Result<()> {
    let group = fetch(context, name).await?;
    context.output.write_result(|| to_text(&group), || to_json(&group))
}

/// The groups whose names contain a text, with the current version of each such view.
pub(super) async fn fetch_all(context: &Context, name_contains: &str) -> Result<Vec<FeatureGroup>, Error> {
    let mut groups = Vec::new();
    let mut page_token = String::new();
    loop {
        let request = ListFeatureGroupsRequest { name_contains: name_contains.to_owned(), limit: 0, page_token };
        let page = context.client.call(StoreClient::list_feature_groups, request).await?;
        groups.extend(page.feature_groups);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(groups);
        }
    }
}

async fn list(context: &Context, name_contains: String) -> anyhow::Result<()> {
    let groups = fetch_all(context, &name_contains).await?;
    let rows = || {
        let row = |group: &FeatureGroup| {
            vec![
                group.name.clone(),
                group.features.len().to_string(),
                if group.online.is_some() { "yes" } else { "no" }.to_owned(),
                if group.offline.is_some() { "yes" } else { "no" }.to_owned(),
                time_text(group.created_at_ms),
            ]
        };
        groups.iter().map(row).collect::<Vec<_>>()
    };
    context.output.write_result(
        || context.output.list(&["name", "features", "online", "offline", "created"], &rows()),
        || json!({ "feature_groups": groups.iter().map(to_json).collect::<Vec<_>>() }),
    )
}

async fn update(context: &Context, args: UpdateArgs) -> anyhow::Result<()> {
    let group = context.client.call(StoreClient::update_feature_group, to_update(args)).await?;
    context.output.write_result(|| to_text(&group), || to_json(&group))
}

fn to_update(args: UpdateArgs) -> UpdateFeatureGroupRequest {
    let change = if !args.features.is_empty() {
        Change::Additions(FeatureAdditions { features: args.features.into_iter().map(|feature| feature.0).collect() })
    } else if !args.dropped_features.is_empty() {
        Change::Drops(FeatureDrops { names: args.dropped_features })
    } else {
        let ttl = TtlChange { ttl: args.ttl.map(super::ttl::TtlArg::to_wire) };
        Change::Online(OnlineChange { ttl: Some(ttl), ..OnlineChange::default() })
    };
    UpdateFeatureGroupRequest { name: args.name, change: Some(change) }
}

async fn tag(context: &Context, args: TagArgs) -> anyhow::Result<()> {
    let request = UpdateTagsRequest { feature_group: args.name, set: tags_of(&args.tags)?, remove: args.remove };
    let group = context.client.call(StoreClient::update_tags, request).await?;
    let shown = || group.tags.iter().collect::<BTreeMap<_, _>>();
    let rows = || shown().into_iter().map(|(key, value)| vec![key.clone(), value.clone()]).collect::<Vec<_>>();
    context.output.write_result(|| output::table(&["tag", "value"], &rows()), || json!({ "tags": shown() }))
}

async fn annotate(context: &Context, args: AnnotateArgs) -> anyhow::Result<()> {
    let request = UpdateFeatureMetadataRequest {
        feature_group: args.name,
        feature: args.feature.clone(),
        description: args.description,
        set_parameters: tags_of(&args.parameters)?,
        remove_parameters: args.remove,
    };
    let group = context.client.call(StoreClient::update_feature_metadata, request).await?;
    let feature = group.features.iter().find(|feature| feature.name.eq_ignore_ascii_case(&args.feature));
    super::search::write_features(context.output, feature.map(|feature| (&group, feature)).as_slice())
}

fn tags_of(tags: &[Assignment]) -> Result<HashMap<String, String>, Error> {
    let tag = |tag: &Assignment| tag.text().map(|text| (tag.name.clone(), text.to_owned())).map_err(Error::invalid);
    tags.iter().map(tag).collect()
}

async fn delete(context: &Context, name: String) -> anyhow::Result<()> {
    let request = DeleteFeatureGroupRequest { name: name.clone() };
    context.client.call(StoreClient::delete_feature_group, request).await?;
    let table = without_version(&name);
    context.output.write_result(
        || format!("deleted feature group {name}; its history is kept until `granary offline drop {table}`"),
        || json!({ "deleted": name }),
    )
}

fn to_request(args: CreateArgs) -> Result<CreateFeatureGroupRequest, Error> {
    let mut features: Vec<Feature> = args.features.into_iter().map(|feature| feature.0).collect();
    let mut key_features: Vec<String> = args.record_identifier.split('+').map(str::to_owned).collect();
    // The features of the key and the event time may be left out.
    let keys = key_features.iter().map(|name| (name, FeatureType::String));
    for (position, (name, kind)) in
        keys.chain(args.event_time.iter().map(|name| (name, FeatureType::Timestamp))).enumerate()
    {
        if !features.iter().any(|feature| feature.name == *name) {
            let feature = Feature { name: name.clone(), r#type: kind.into(), ..Feature::default() };
            features.insert(position.min(features.len()), feature);
        }
    }
    let mut offline = OfflineConfig { s3_uri: args.s3_uri.unwrap_or_default(), ..OfflineConfig::default() };
    offline.set_granularity(match args.granularity {
        GranularityArg::Hour => Granularity::Hour,
        GranularityArg::Day => Granularity::Day,
        GranularityArg::Month => Granularity::Month,
    });
    let online = OnlineConfig { ttl: args.ttl.map(super::ttl::TtlArg::to_wire), ..OnlineConfig::default() };
    Ok(CreateFeatureGroupRequest {
        name: args.name,
        features,
        record_identifier_feature: if key_features.len() == 1 { key_features.remove(0) } else { String::new() },
        key_features,
        event_time_feature: args.event_time.unwrap_or_default(),
        uses_write_time: args.write_time,
        online: (!args.no_online).then_some(online),
        offline: (!args.no_offline).then_some(offline),
        description: args.description,
        tags: tags_of(&args.tags)?,
        ..CreateFeatureGroupRequest::default()
    })
}

pub(super) fn to_text(group: &FeatureGroup) -> String {
    let features: Vec<_> =
        group.features.iter().map(|feature| vec![feature.name.clone(), type_name(feature)]).collect();
    let features = output::table(&["feature", "type"], &features);
    if let Some(view) = &group.view {
        return format!("{}\n\n{features}", view.sql);
    }
    let mut rows = vec![
        vec!["name".to_owned(), reference(group)],
        vec!["record identifier".to_owned(), group.record_identifier_feature.clone()],
        vec![
            "event time".to_owned(),
            group.event_time_feature.clone() + if group.uses_write_time { " (the moment of the write)" } else { "" },
        ],
        vec!["created".to_owned(), time_text(group.created_at_ms)],
        vec!["online store".to_owned(), online_text(group)],
        vec!["offline store".to_owned(), offline_text(group)],
    ];
    if !group.key_features.is_empty() {
        rows.insert(1, vec!["key".to_owned(), group.key_features.join("+")]);
    }
    if !group.description.is_empty() {
        rows.push(vec!["description".to_owned(), group.description.clone()]);
    }
    rows.extend(group.expectations.iter().map(|rule| vec!["expectation".to_owned(), rule.clone()]));
    let about: String = rows.iter().map(|row| format!("{:<18} {}\n", row[0], row[1])).collect();
    let statement = view_sql(group).map(|sql| format!("{sql}\n\n")).unwrap_or_default();
    format!("{statement}{about}\n{features}")
}

/// The name of a group, or `name@version` for a view.
pub(super) fn reference(group: &FeatureGroup) -> String {
    group.view_version.map_or_else(|| group.name.clone(), |version| format!("{}@{}", group.name, version.number))
}

/// The statement that has created a view of either kind.
pub(super) fn view_sql(group: &FeatureGroup) -> Option<&str> {
    group.view.as_ref().map(|view| view.sql.as_str()).or(group.schedule.as_ref().map(|view| view.sql.as_str()))
}

fn online_text(group: &FeatureGroup) -> String {
    let Some(online) = &group.online else { return "no".to_owned() };
    let ttl = online.ttl.as_ref().and_then(|ttl| granary_proto::convert::ttl_from_wire(ttl).ok());
    match ttl {
        Some(ttl) => {
            let shown = granary_server::config::units::show_duration(Duration::from_secs(ttl.seconds()));
            format!("yes, records expire {shown} after their event time")
        }
        None => "yes".to_owned(),
    }
}

fn offline_text(group: &FeatureGroup) -> String {
    let Some(offline) = &group.offline else { return "no".to_owned() };
    format!("yes, one directory per {}, at {}", granularity_name(group), offline.resolved_uri)
}

/// The range of event time per directory of the table. Iceberg tables always use days.
fn granularity_name(group: &FeatureGroup) -> &'static str {
    if granary_proto::convert::feature_group_from_wire(group).is_ok_and(|group| group.is_iceberg()) {
        return "day";
    }
    match group.offline.as_ref().map(OfflineConfig::granularity).unwrap_or_default() {
        Granularity::Unspecified | Granularity::Hour => "hour",
        Granularity::Day => "day",
        Granularity::Month => "month",
    }
}

pub(super) fn to_json(group: &FeatureGroup) -> serde_json::Value {
    let features = group
        .features
        .iter()
        .map(|feature| json!({ "name": feature.name, "type": type_name(feature), "description": feature.description }));
    let ttl = |online: &OnlineConfig| {
        let ttl = online.ttl.as_ref().and_then(|ttl| granary_proto::convert::ttl_from_wire(ttl).ok());
        ttl.map(granary_types::Ttl::seconds)
    };
    json!({
        "id": group.id,
        "name": group.name,
        "status": if group.status() == FeatureGroupStatus::Deleted { "deleted" } else { "created" },
        "record_identifier_feature": group.record_identifier_feature,
        "key_features": group.key_features,
        "uses_write_time": group.uses_write_time,
        "event_time_feature": group.event_time_feature,
        "features": features.collect::<Vec<_>>(),
        "online": group.online.as_ref().map(|online| json!({ "ttl_seconds": ttl(online) })),
        "offline": group.offline.as_ref().map(|offline| json!({
            "uri": offline.resolved_uri,
            "granularity": granularity_name(group),
        })),
        "description": group.description,
        "tags": group.tags,
        "expectations": group.expectations,
        "created_at_ms": group.created_at_ms,
        "schema_version": group.schema_version,
        "sql": view_sql(group),
        "view_version": group.view_version,
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::super::args::{Cli, Command};
    use super::*;

    fn request(arguments: &[&str]) -> CreateFeatureGroupRequest {
        let all = ["granary", "feature-group", "create", "users", "--record-identifier", "id", "--event-time", "at"];
        let cli = Cli::try_parse_from(all.iter().chain(arguments)).expect("well-formed");
        let Command::FeatureGroup(FeatureGroupCommand::Create(args)) = cli.command else { unreachable!("create") };
        to_request(args).expect("valid")
    }

    #[test]
    fn an_update_adds_features_or_changes_the_time_to_live() {
        let update = |arguments: &[&str]| {
            let all = ["granary", "feature-group", "update", "users"];
            let cli = Cli::try_parse_from(all.iter().chain(arguments)).ok()?;
            let Command::FeatureGroup(FeatureGroupCommand::Update(args)) = cli.command else { unreachable!("update") };
            to_update(args).change
        };
        let Some(Change::Additions(additions)) = update(&["--feature", "x:Fractional", "--feature", "y:String"]) else {
            panic!("features are added");
        };
        assert_eq!(additions.features.len(), 2);
        let ttl = |arguments: &[&str]| match update(arguments) {
            Some(Change::Online(online)) => online.ttl.map(|change| change.ttl.map(|ttl| ttl.value)),
            other => panic!("another change: {other:?}"),
        };
        assert_eq!(ttl(&["--ttl", "7d"]), Some(Some(7)));
        assert_eq!(ttl(&["--no-ttl"]), Some(None));
        assert_eq!(update(&[]), None);
        assert_eq!(update(&["--ttl", "7d", "--no-ttl"]), None);
        assert_eq!(update(&["--ttl", "7d", "--feature", "x:String"]), None);
    }

    #[test]
    fn a_group_has_both_stores_and_its_two_features_by_default() {
        let plain = request(&["--feature", "x:Fractional"]);
        let names: Vec<_> = plain.features.iter().map(|feature| feature.name.as_str()).collect();
        assert_eq!(names, ["id", "at", "x"]);
        assert!(plain.online.is_some() && plain.offline.is_some());
        let online_only =
            request(&["--feature", "x:Integral", "--feature", "id:Integral", "--no-offline", "--ttl", "7d"]);
        let names: Vec<_> = online_only.features.iter().map(|feature| feature.name.as_str()).collect();
        assert_eq!(names, ["x", "at", "id"]);
        assert!(online_only.offline.is_none());
        assert_eq!(online_only.online.and_then(|online| online.ttl).map(|ttl| ttl.value), Some(7));
        assert_eq!(plain.offline.map(|offline| offline.granularity()), Some(Granularity::Month));
        let by_day = request(&["--granularity", "day", "--tag", "team=growth"]);
        assert_eq!(by_day.offline.map(|offline| offline.granularity()), Some(Granularity::Day));
        assert_eq!(by_day.tags["team"], "growth");
    }
}
