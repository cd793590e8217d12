//! Validates the tags that change how Granary treats a group. The meta group cannot, because its older replicas do not.

use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{CreateGroup, MetaCommand, UpdateTags};
use granary_types::Error;
use granary_types::horizon::{self, HORIZON_TAG};

/// Checks the commands of a plan, before they become a batch.
pub(super) fn check_all(commands: &[MetaCommand]) -> Result<(), Error> {
    commands.iter().filter_map(|it| it.command.as_ref()).try_for_each(check)
}

pub(super) fn check(command: &Command) -> Result<(), Error> {
    let tags = match command {
        Command::CreateFeatureGroup(CreateGroup { request: Some(it), .. }) => &it.tags,
        Command::UpdateTags(UpdateTags { request: Some(it) }) => &it.set,
        _ => return Ok(()),
    };
    tags.get(HORIZON_TAG).map_or(Ok(()), |text| horizon::parse(text).map(drop))
}
