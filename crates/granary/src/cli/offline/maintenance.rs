//! `granary offline rewrite` and `granary offline vacuum`, which work on the object store directly.

use std::time::Duration;

use granary_offline_store::{OfflineTable, RewriteScope, RewriteSummary};
use granary_types::{Error, with_causes};
use indicatif::HumanBytes;
use serde_json::json;

use crate::output::Output;
use crate::progress::Progress;

pub(super) async fn rewrite(mut table: OfflineTable, dry_run: bool, output: Output) -> anyhow::Result<()> {
    let before = table.plan_rewrite(RewriteScope::SmallFiles).map_err(typed)?;
    let (mut removed_files, mut added_files) = (0, 0);
    // The files that replace imported ones may be small.
    for scope in [RewriteScope::ImportedFiles, RewriteScope::SmallFiles] {
        let plan = table.plan_rewrite(scope).map_err(typed)?;
        let mut summary = RewriteSummary { removed_files: plan.small_files(), added_files: plan.new_files() };
        if !dry_run && plan.small_files() > 0 {
            let step = Progress::new().count("rewrite", plan.small_files(), "files");
            summary = table.rewrite(&plan, &|files| step.add(files)).await.map_err(typed)?;
            step.finish("done");
        }
        (removed_files, added_files) = (removed_files + summary.removed_files, added_files + summary.added_files);
    }
    if !dry_run {
        table.publish_iceberg().await.map_err(typed)?;
    }
    let (name, plan) = (&table.group().name, before);
    let text = || {
        let (files, bytes) = (plan.table_files, HumanBytes(plan.table_bytes));
        let verb = if dry_run { "would rewrite" } else { "rewrote" };
        format!("{name}: {verb} {removed_files} of {files} files ({bytes} in all) into {added_files}")
    };
    output.write_result(text, || {
        json!({
            "feature_group": name, "dry_run": dry_run, "files": plan.table_files, "bytes": plan.table_bytes,
            "removed_files": removed_files, "added_files": added_files,
        })
    })
}

pub(super) async fn vacuum(
    mut table: OfflineTable,
    grace: Option<Duration>,
    dry_run: bool,
    output: Output,
) -> anyhow::Result<()> {
    let plan = table.plan_vacuum(grace).await.map_err(typed)?;
    let (files, bytes, recent, pinned) = (plan.file_count(), plan.bytes(), plan.recent_files, plan.pinned_files);
    if !dry_run {
        table.vacuum(plan).await.map_err(typed)?;
    }
    let (name, verb) = (&table.group().name, if dry_run { "would delete" } else { "deleted" });
    output.write_result(
        || format!("{name}: {verb} {files} files ({}); {recent} more are too recent, {pinned} are pinned", HumanBytes(bytes)),
        || json!({"feature_group": name, "dry_run": dry_run, "files": files, "bytes": bytes, "recent_files": recent, "pinned_files": pinned}),
    )
}

/// An error whose kind decides the exit code.
pub(super) fn typed(error: granary_offline_store::Error) -> Error {
    Error::new(error.kind(), with_causes(&error))
}
