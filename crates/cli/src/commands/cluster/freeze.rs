//! `granary cluster freeze` and `unfreeze`: make all shards refuse writes, so that a restore elsewhere misses none.

use granary_runtime::Runtime;
use granary_server::cluster::{ClusterState, connect};
use granary_types::{Error, ErrorKind};
use serde_json::json;

use crate::commands::global::Global;
use crate::output::Output;

pub(super) async fn run(
    is_frozen: bool,
    dry_run: bool,
    seeds: &[String],
    runtime: &Runtime,
    global: &Global,
) -> anyhow::Result<()> {
    let client = connect(seeds, runtime, &global.nodes, global.timeout).await?;
    if !client.catalog().recovery().restoring_shards.is_empty() {
        return Err(Error::new(ErrorKind::InUse, "a restore has not ended: repeat `granary restore`").into());
    }
    if !is_frozen && ClusterState::fetch(seeds, &global.nodes).await?.is_fenced() {
        return Err(
            Error::new(ErrorKind::InUse, "a restore has replaced this cluster, so its writes would be lost").into()
        );
    }
    if !dry_run {
        client.set_read_only(client.streams(), is_frozen).await?;
        let done = |error: Error| Error::new(error.kind, format!("the shards are frozen, but {error}"));
        match client.wait_for_backup(global.timeout).await {
            Err(error) if is_frozen => return Err(done(error).into()),
            Err(error) => tracing::warn!(%error, "the backup still says that the cluster is frozen"),
            Ok(()) => {}
        }
    }
    let text = match (is_frozen, client.catalog().has_backup()) {
        _ if dry_run => "dry run, nothing was changed",
        (true, true) => "all shards refuse writes, and the backup has every acknowledged write",
        (true, false) => "all shards refuse writes; the cluster has NO backup",
        (false, _) => "all shards accept writes",
    };
    Output::new(global.output).write_result(|| text.to_owned(), || json!({ "frozen": is_frozen, "dry_run": dry_run }))
}
