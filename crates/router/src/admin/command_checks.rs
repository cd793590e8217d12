//! Checks the commands of callers before they enter the log of the meta group, whose apply has no clock.

use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{CreateGroup, MetaCommand, SetProperties, UpdateTags};
use granary_types::feature_group::TRUST_ONLINE_TAG;
use granary_types::{Error, EventTime};

/// The longest description of a group or view, in characters. All groups share the space in the catalog.
const DESCRIPTION_LEN_MAX: usize = 4_096;

/// Checks the commands of a plan, before they become a batch.
pub(super) fn check_all(commands: &[MetaCommand], now_us: i64) -> Result<(), Error> {
    commands.iter().filter_map(|it| it.command.as_ref()).try_for_each(|command| check(command, now_us))
}

pub(super) fn check(command: &Command, now_us: i64) -> Result<(), Error> {
    check_description(command)?;
    check_trust_tag(command, now_us)
}

fn check_description(command: &Command) -> Result<(), Error> {
    let is_long = |description: &str| description.chars().count() > DESCRIPTION_LEN_MAX;
    let has_long = match command {
        Command::CreateFeatureGroup(CreateGroup { request: Some(it), .. }) => is_long(&it.description),
        Command::SetProperties(SetProperties { description: Some(it), .. }) => is_long(it),
        Command::Define(define) => define.views.iter().any(|view| is_long(&view.description)),
        _ => false,
    };
    if has_long {
        return Err(Error::invalid(format!(
            "the description of a group or view has at most {DESCRIPTION_LEN_MAX} characters"
        )));
    }
    Ok(())
}

/// Refuses a time in the future, which would vouch for writes that nobody has seen yet.
fn check_trust_tag(command: &Command, now_us: i64) -> Result<(), Error> {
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
