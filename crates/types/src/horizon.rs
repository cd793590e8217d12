//! The horizon of a feature group: how far ahead of the clock its event times may be.
//!
//! A row from the future is served at once and hides every correct row until its time, so only forecasts should have one.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Error;

/// The tag with the horizon, such as `7d`.
pub const HORIZON_TAG: &str = "granary_horizon";
/// The value that an upgrade gives the tag, until it has looked whether the group has rows from the future.
pub const UNDECIDED: &str = "upgrading";
/// The horizon that every group had before: ten years of 365.25 days.
pub const FIRST_RELEASE_HORIZON: Duration = Duration::from_hours(10 * 8_766);

/// Parses a value of the tag.
///
/// # Errors
/// `Invalid`.
pub fn parse(text: &str) -> Result<Duration, Error> {
    let invalid = |_| Error::invalid(format!("the tag {HORIZON_TAG} must be a time such as 12h or 7d, got {text:?}"));
    if text == UNDECIDED { Ok(FIRST_RELEASE_HORIZON) } else { humantime::parse_duration(text).map_err(invalid) }
}

/// How far ahead the event times of a group with these tags may be, if any group may be `default` ahead.
pub fn ahead_max(tags: &BTreeMap<String, String>, default: Duration) -> Duration {
    tags.get(HORIZON_TAG).and_then(|text| parse(text).ok()).map_or(default, |horizon| horizon.max(default))
}
