//! Conversions of what makes a feature group the group of a source's rejected messages.

use granary_types::Error;
use granary_types::rejected_messages::RejectedMessages;

use super::schedule::{input_from_wire, input_to_wire};
use crate::v1 as wire;

pub(super) fn rejected_to_wire(
    RejectedMessages { source, connection, target }: &RejectedMessages,
) -> wire::RejectedMessages {
    wire::RejectedMessages {
        source: source.clone(),
        connection: connection.clone(),
        target: Some(input_to_wire(target)),
    }
}

pub(super) fn rejected_from_wire(wire: &wire::RejectedMessages) -> Result<RejectedMessages, Error> {
    let target = input_from_wire(&wire.target.clone().unwrap_or_default())?;
    Ok(RejectedMessages { source: wire.source.clone(), connection: wire.connection.clone(), target })
}
