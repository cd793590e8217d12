//! Loads the configuration for a command.

use super::args::Command;
use super::global::Global;
use super::offline::OfflineCommand;
use super::offline::warehouse::WarehouseArgs;
use super::restore::RestoreArgs;
use super::role_args::SizeArgs;
use crate::config::{self, Config, Mistakes, Sources};

/// The configuration in effect for `command`.
///
/// # Errors
/// All mistakes at once.
pub(super) fn load(global: &Global, command: &Command) -> Result<Config, Mistakes> {
    let mut sources = Sources { file: global.config.clone(), environment: environment(), ..Sources::default() };
    let mut malformed = Vec::new();
    for set in &global.set {
        match set.split_once('=') {
            Some((path, value)) => sources.flag("--set", path, Some(value)),
            None => malformed.push(format!("--set: {set:?} is not section.key=value")),
        }
    }
    sources.flag("--insecure", "auth.insecure", global.insecure.then_some(true));
    role_flags(command, &mut sources);
    match config::load(&sources) {
        Ok(config) if malformed.is_empty() => Ok(config),
        Ok(_) => Err(Mistakes(malformed)),
        Err(Mistakes(mistakes)) => Err(Mistakes(malformed.into_iter().chain(mistakes).collect())),
    }
}

/// The environment. Variables that are not UTF-8 do not belong to Granary.
fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

fn role_flags(command: &Command, sources: &mut Sources) {
    match command {
        Command::Demo(args) => size_flags(&args.size, sources),
        Command::Dev(args) => {
            size_flags(&args.size, sources);
            sources.flag("--data-dir", "node.data_dir", args.data_dir.as_ref().map(|dir| dir.display()));
            sources.flag("--listen", "router.listen", args.listen.as_ref());
        }
        Command::Node(args) => {
            sources.flag("--data-dir", "node.data_dir", args.data_dir.as_ref().map(|dir| dir.display()));
            sources.flag("--listen", "node.listen", args.listen.as_ref());
            sources.flag("--zone", "node.zone", args.zone.as_ref());
            sources.flag("--advertise", "node.advertise", args.advertise.as_ref());
            sources.flag("--shards", "cluster.shards", args.shards);
            sources.flag("--seeds", "cluster.seeds", args.seeds.seeds.as_ref());
            sources.flag("--metrics", "metrics.listen", args.metrics.metrics.as_ref());
        }
        Command::Router(args) => {
            sources.flag("--listen", "router.listen", args.listen.as_ref());
            sources.flag("--seeds", "cluster.seeds", args.seeds.seeds.as_ref());
        }
        Command::Query(args) => {
            sources.flag("--listen", "query.listen", args.listen.as_ref());
            sources.flag("--seeds", "cluster.seeds", args.seeds.seeds.as_ref());
            sources.flag("--object-store", "object_store.url", args.objects.object_store.as_ref());
            sources.flag("--metrics", "metrics.listen", args.metrics.metrics.as_ref());
        }
        Command::Consumer(args) => {
            sources.flag("--connections", "kafka.connections", args.connections.as_ref());
            sources.flag("--seeds", "cluster.seeds", args.seeds.seeds.as_ref());
            sources.flag("--metrics", "metrics.listen", args.metrics.metrics.as_ref());
        }
        Command::Compactor(args) => {
            sources.flag("--seeds", "cluster.seeds", args.seeds.seeds.as_ref());
            sources.flag("--object-store", "object_store.url", args.objects.object_store.as_ref());
            sources.flag("--metrics", "metrics.listen", args.metrics.metrics.as_ref());
        }
        Command::Offline(
            OfflineCommand::Catalog { objects, data_dir, .. }
            | OfflineCommand::MoveWarehouse { args: WarehouseArgs { objects, data_dir, .. }, .. }
            | OfflineCommand::AdoptWarehouse(WarehouseArgs { objects, data_dir, .. }),
        )
        | Command::Restore(RestoreArgs { target: WarehouseArgs { objects, data_dir, .. }, .. }) => {
            sources.flag("--data-dir", "node.data_dir", data_dir.as_ref().map(|dir| dir.display()));
            sources.flag("--object-store", "object_store.url", objects.object_store.as_ref());
        }
        Command::Backup(args) => {
            sources.flag("--data-dir", "node.data_dir", args.data_dir.as_ref().map(|dir| dir.display()));
            sources.flag("--object-store", "object_store.url", args.object_store.as_ref());
        }
        _ => {}
    }
}

fn size_flags(args: &SizeArgs, sources: &mut Sources) {
    sources.flag("--shards", "cluster.shards", args.shards);
}
