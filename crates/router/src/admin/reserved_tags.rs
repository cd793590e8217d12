//! Validates the tags that change how Granary treats a group. The meta group cannot, because apply has no clock.

use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{CreateGroup, MetaCommand, UpdateTags};
use granary_types::feature_group::TRUST_ONLINE_TAG;
use granary_types::{Error, EventTime};

/// Checks the commands of a plan, before they become a batch.
pub(super) fn check_all(commands: &[MetaCommand], now_us: i64) -> Result<(), Error> {
    commands.iter().filter_map(|it| it.command.as_ref()).try_for_each(|command| check(command, now_us))
}

/// Refuses a time in the future, which would vouch for writes that nobody has seen yet.
pub(super) fn check(command: &Command, now_us: i64) -> Result<(), Error> {
    let tags = match command {
        Command::CreateFeatureGroup(CreateGroup { request: Some(it), .. }) => &it.tags,
        Command::UpdateTags(UpdateTags { request: Some(it) }) => &it.set,
        _ => return Ok(()),
    };
    match tags.get(TRUST_ONLINE_TAG) {
        Some(text) if !EventTime::parse_iso(text).is_ok_and(|time| time.micros() <= now_us) => {
            Err(Error::invalid(format!(
                "the tag {TRUST_ONLINE_TAG} must be a time in ISO-8601 that is not in the future: now={}",
                EventTime::from_micros(now_us)?
            )))
        }
        _ => Ok(()),
    }
}
