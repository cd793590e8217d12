//! The commands of `granary training-set` that list and change saved training sets.

use granary_proto::v1::joined_feature_group::AsOf;
use granary_proto::v1::{
    JoinedFeatureGroup, ListTrainingSetsRequest, PinTrainingSetRequest, SavedTrainingSet, TrainingSetName,
};
use serde_json::{Value, json};

use crate::client::QueryClient;
use crate::commands::{Context, time_text};

/// The most characters of the labels in a list. JSON and CSV have all.
const LABELS_SHOWN: usize = 40;

pub(super) async fn list(context: &Context) -> anyhow::Result<()> {
    let sets = context.client.call(QueryClient::list_training_sets, ListTrainingSetsRequest {}).await?.training_sets;
    let text = || {
        let table = context.output.list(
            &["name", "rows", "labels", "table versions", "state", "created", "by"],
            &sets.iter().map(|set| row(set, context.output.is_csv())).collect::<Vec<_>>(),
        );
        let lost = sets.iter().filter(|set| !set.lost_because.is_empty() && !context.output.is_csv());
        lost.fold(table, |text, set| format!("{}\n{} is lost: {}", text.trim_end(), set.name, set.lost_because))
    };
    context.output.write_result(text, || json!({ "training_sets": sets.iter().map(to_json).collect::<Vec<_>>() }))
}

pub(super) async fn pin(context: &Context, name: String) -> anyhow::Result<()> {
    let request = PinTrainingSetRequest { name, pinned: true };
    let set = context.client.call(QueryClient::pin_training_set, request).await?;
    context.output.write_result(|| format!("{} is kept until it is deleted", set.name), || to_json(&set))
}

pub(super) async fn delete(context: &Context, name: String) -> anyhow::Result<()> {
    let set = context.client.call(QueryClient::delete_training_set, TrainingSetName { name }).await?;
    context.output.write_result(|| format!("deleted {}", set.name), || to_json(&set))
}

fn row(set: &SavedTrainingSet, has_whole_labels: bool) -> Vec<String> {
    let mut labels = set.labels.split_whitespace().collect::<Vec<_>>().join(" ");
    if let Some((end, _)) = labels.char_indices().nth(LABELS_SHOWN)
        && !has_whole_labels
    {
        labels.replace_range(end.., "…");
    }
    let state = if set.lost_because.is_empty() { "kept" } else { "lost" };
    let created = time_text(set.created_at_ms / 1_000 * 1_000);
    vec![
        set.name.clone(),
        set.rows.to_string(),
        labels,
        versions(set),
        state.to_owned(),
        created,
        set.created_by.clone(),
    ]
}

fn version(join: &JoinedFeatureGroup) -> u64 {
    if let Some(AsOf::Version(version)) = join.as_of { version } else { 0 }
}

fn versions(set: &SavedTrainingSet) -> String {
    set.joins.iter().map(|join| format!("{}={}", join.feature_group, version(join))).collect::<Vec<_>>().join(" ")
}

fn to_json(set: &SavedTrainingSet) -> Value {
    let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let join = |join: &JoinedFeatureGroup| {
        json!({
            "feature_group": join.feature_group, "version": version(join), "features": join.feature_names,
            "key": join.spine_key_column, "look_back_seconds": (join.look_back_seconds > 0).then_some(join.look_back_seconds),
            "ignore_ttl": join.ignore_ttl,
        })
    };
    json!({
        "name": set.name,
        "rows": set.rows,
        "labels": some(&set.labels),
        "cut_off": set.cut_off_column,
        "known_then": set.only_written_by_cut_off,
        "joins": set.joins.iter().map(join).collect::<Vec<_>>(),
        "feature_service": some(&set.feature_service).map(|name| format!("{name}@{}", set.feature_service_version)),
        "pinned": set.pinned,
        "lost_because": some(&set.lost_because),
        "created_by": some(&set.created_by),
        "created_at_ms": set.created_at_ms,
    })
}
