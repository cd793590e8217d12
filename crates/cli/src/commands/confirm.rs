//! The question that a command asks on a terminal before it deletes anything.

use super::access::args::AccessCommand;
use super::args::{Cli, Command};
use super::feature_group::FeatureGroupCommand;
use super::feature_service::FeatureServiceCommand;
use super::feature_view::FeatureViewCommand;
use super::offline::{OfflineCommand, retention_text};
use super::question;
use super::quota::QuotaCommand;
use super::source::SourceCommand;
use super::training_set::args::SavedCommand;
use crate::output::counted;

/// Asks if the command deletes something, and if a person can see and answer the question. `apply` asks by itself,
/// once it has its plan.
///
/// # Errors
/// `Invalid` for any answer but yes.
pub(super) fn ask(Cli { global, command }: &Cli) -> anyhow::Result<()> {
    match deletion(command) {
        Some(deletion) if question::may_ask(global) => question::ask(global, &deletion),
        _ => Ok(()),
    }
}

/// What the command would delete.
fn deletion(command: &Command) -> Option<String> {
    Some(match command {
        Command::Delete(args) => format!("delete the record {:?} of {}", args.record, args.group),
        Command::Purge(args) => {
            let named = (!args.records.is_empty()).then(|| counted(args.records.len(), "record"));
            let listed = args.records_from.as_ref().map(|file| format!("the records in {}", file.display()));
            let records = named.into_iter().chain(listed).collect::<Vec<_>>().join(" and ");
            format!("erase {records} from {}, and all earlier versions of the table, for ever", args.group)
        }
        Command::FeatureGroup(FeatureGroupCommand::Delete { name }) => {
            format!("delete the feature group {name} with its online records")
        }
        Command::FeatureGroup(FeatureGroupCommand::Update(args)) if !args.dropped_features.is_empty() => {
            format!("drop {} from {}, online and in the history", args.dropped_features.join(", "), args.name)
        }
        Command::FeatureGroup(FeatureGroupCommand::Expect(args)) if args.clear => {
            format!("delete all expectations of {}", args.name)
        }
        Command::FeatureView(FeatureViewCommand::Delete(view)) => match view.name.split_once('@') {
            None => format!("delete all versions of the feature view {}", view.name),
            Some((name, version)) => format!("delete version {version} of the feature view {name}"),
        },
        Command::FeatureService(FeatureServiceCommand::Delete { service }) => match service.version {
            0 => format!("delete all versions of the feature service {}", service.name),
            version => format!("delete version {version} of the feature service {}", service.name),
        },
        Command::Source(SourceCommand::Delete(source)) => {
            format!("delete the source {} with its rejected messages", source.name)
        }
        Command::Source(SourceCommand::Reset { source, start }) => {
            format!("make the source {} forget what it has read, and start at {start}", source.name)
        }
        Command::TrainingSet(args) => {
            let Some(SavedCommand::Delete { name }) = &args.saved else { return None };
            format!("delete the saved training set {name} with its labels")
        }
        Command::Access(AccessCommand::RevokeKey { id }) => format!("revoke the access key {id} for ever"),
        Command::Quota(QuotaCommand::Delete(owner)) => format!("delete the quota of {}", owner.describe()),
        Command::Access(AccessCommand::Delete { name }) => format!("delete the policy {name}"),
        Command::Offline(OfflineCommand::Drop { group, id, .. }) => match id {
            Some(id) => format!("erase the history of the deleted group {group} with the id {id} for ever"),
            None => format!("erase the history of all deleted groups named {group} for ever"),
        },
        Command::Offline(OfflineCommand::Vacuum(args)) if !args.dry_run => {
            format!("delete the files that only old table versions of {} need", args.group)
        }
        Command::Offline(OfflineCommand::Retention { group, retention, .. }) if !retention.is_zero() => {
            format!("keep the rows of {group} {}, and delete older rows", retention_text(retention.as_secs()))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn deletion_of(line: &str) -> Option<String> {
        deletion(&Cli::try_parse_from(["granary"].into_iter().chain(line.split(' '))).expect(line).command)
    }

    #[test]
    fn only_commands_that_delete_have_a_question() {
        for line in [
            "delete users 42",
            "purge users --records-from file",
            "feature-group delete users",
            "feature-group update users --drop-feature age",
            "feature-group expect users --clear",
            "feature-view delete users",
            "feature-service delete users@2",
            "training-set delete users",
            "access revoke-key users",
            "access delete users",
            "offline drop users",
            "offline vacuum users",
            "offline retention users 7d",
        ] {
            assert!(deletion_of(line).is_some_and(|text| text.contains("users")), "{line}");
        }
        for line in [
            "feature-group update users --feature age:Integral",
            "feature-group expect users",
            "training-set list",
            "offline vacuum users --dry-run",
            "offline retention users forever",
        ] {
            assert_eq!(deletion_of(line), None);
        }
    }
}
