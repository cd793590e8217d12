//! Loads the configuration for a command.

use granary_server::config::{Config, Mistakes, Sources};

use super::args::Command;
use super::global::Global;
use super::offline::OfflineCommand;
use super::offline::warehouse::WarehouseArgs;
use super::restore::RestoreArgs;

/// The configuration in effect for `command`.
///
/// # Errors
/// All mistakes at once.
pub(super) fn load(global: &Global, command: &Command) -> Result<Config, Mistakes> {
    global.settings.load(|sources| add_flags(command, sources))
}

fn add_flags(command: &Command, sources: &mut Sources) {
    match command {
        Command::Demo(args) => args.size.add_flags(sources),
        Command::Role(role) => role.add_flags(sources),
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
