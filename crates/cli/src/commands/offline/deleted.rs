//! The deleted feature groups in `granary offline status`, and `granary offline drop`.

use granary_proto::v1::job::Outcome;
use granary_proto::v1::{DeletedFeatureGroup, DropFeatureGroupRequest, DropFeatureGroupResponse};
use indicatif::HumanBytes;
use serde_json::{Value, json};

use crate::client::JobsClient;
use crate::commands::job_wait::{DetachArgs, outcome_of};
use crate::commands::purge::backup_line;
use crate::commands::{Context, time_text};
use crate::output;

pub(super) async fn drop_groups(
    context: &Context,
    feature_group: String,
    id: Option<u32>,
    backups: bool,
    job: DetachArgs,
) -> anyhow::Result<()> {
    let request = DropFeatureGroupRequest { feature_group, id: id.unwrap_or(0), backups };
    let started = context.client.call(JobsClient::drop_feature_group, request).await?;
    let Some(Outcome::Drop(response)) = outcome_of(context, started, job).await? else { return Ok(()) };
    let (text, json) = describe_drop(&response);
    context.output.write_result(|| text, || json)
}

pub(in crate::commands) fn describe_drop(response: &DropFeatureGroupResponse) -> (String, Value) {
    let (groups, deleted_files) = (&response.dropped, response.deleted_files);
    let line = |group: &DeletedFeatureGroup| format!("dropped {} with the id {}\n", group.name, group.id);
    let named = |group: &DeletedFeatureGroup| json!({ "feature_group": group.name, "id": group.id });
    let mut lines: Vec<_> = groups.iter().map(line).collect();
    lines.push(backup_line(response.in_backup_until_ms));
    lines.extend(response.not_reached.iter().map(|place| format!("not reached: {place}\n")));
    (
        format!("{}{deleted_files} files deleted", lines.concat()),
        json!({
            "dropped": groups.iter().map(named).collect::<Vec<_>>(),
            "deleted_files": deleted_files,
            "in_backup_until_ms": response.in_backup_until_ms,
            "not_reached": response.not_reached,
        }),
    )
}

pub(super) fn to_text(groups: &[DeletedFeatureGroup]) -> String {
    if groups.is_empty() {
        return "no deleted feature group is kept".to_owned();
    }
    let row = |group: &DeletedFeatureGroup| {
        let kept = match &group.table {
            _ if group.is_dropping => "repeat its drop".to_owned(),
            None => "no offline store".to_owned(),
            Some(table) if !table.error.is_empty() => format!("cannot be read: {}", table.error),
            Some(table) => format!("{} rows in {} files ({})", table.rows, table.files, HumanBytes(table.bytes)),
        };
        let location = group.table.as_ref().map(|table| table.location.clone()).unwrap_or_default();
        vec![group.name.clone(), group.id.to_string(), time_text(group.deleted_at_ms), kept, location]
    };
    let table = output::table(
        &["deleted group", "id", "deleted", "table", "location"],
        &groups.iter().map(row).collect::<Vec<_>>(),
    );
    format!("{table}`granary offline drop NAME` erases what is left of a deleted group.")
}

pub(super) fn to_json(groups: &[DeletedFeatureGroup]) -> Value {
    let described = |group: &DeletedFeatureGroup| {
        let table = group.table.as_ref();
        json!({
            "feature_group": group.name,
            "id": group.id,
            "created_at_ms": group.created_at_ms,
            "deleted_at_ms": group.deleted_at_ms,
            "is_dropping": group.is_dropping,
            "location": table.map(|table| &table.location),
            "error": table.map(|table| &table.error).filter(|error| !error.is_empty()),
            "rows": table.map_or(0, |table| table.rows),
            "files": table.map_or(0, |table| table.files),
            "bytes": table.map_or(0, |table| table.bytes),
        })
    };
    groups.iter().map(described).collect()
}
