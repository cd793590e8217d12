//! The `--consistency` flag of commands that read.

use std::str::FromStr;
use std::time::Duration;

use granary_proto::v1::{Consistency, ConsistencyLevel};
use granary_server::config::units::parse_duration;

use super::hex;

/// Help text of the commands that read.
pub(super) const HELP: &str = "\
Consistency levels, the most expensive first:
  linearizable   includes all writes that were acknowledged before the read began
  session:TOKEN  includes the write or read that returned the token; any replica may answer
                 (`put` and `get-features --output json` print the token)
  bounded:5s     includes all writes that were acknowledged 5 s before; any replica may answer
  eventual       whatever any replica has

Example:
  granary get users 42 --features avg_trip_duration --consistency bounded:5s";

/// A consistency level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ConsistencyArg {
    /// Includes all acknowledged writes.
    Linearizable,
    /// Includes the write or read that returned this token.
    Session(Vec<u8>),
    /// Includes all writes that were acknowledged this long before.
    Bounded(Duration),
    /// Whatever a replica has.
    Eventual,
}

impl ConsistencyArg {
    /// The protobuf message.
    pub(crate) fn to_wire(&self) -> Consistency {
        let mut wire = Consistency::default();
        wire.set_level(match self {
            Self::Linearizable => ConsistencyLevel::Linearizable,
            Self::Session(_) => ConsistencyLevel::Session,
            Self::Bounded(_) => ConsistencyLevel::BoundedStaleness,
            Self::Eventual => ConsistencyLevel::Eventual,
        });
        match self {
            Self::Session(token) => wire.sessions = vec![token.clone().into()],
            Self::Bounded(bound) => wire.max_staleness_ms = u32::try_from(bound.as_millis()).unwrap_or(u32::MAX),
            Self::Linearizable | Self::Eventual => {}
        }
        wire
    }
}

impl FromStr for ConsistencyArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            None if text == "linearizable" => Ok(Self::Linearizable),
            None if text == "eventual" => Ok(Self::Eventual),
            Some(("session", token)) if !token.is_empty() => hex::decode(token).map(Self::Session),
            Some(("bounded", bound)) => parse_duration(bound).map(Self::Bounded),
            _ => Err("expected linearizable, session:TOKEN, bounded:TIME or eventual".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_level_is_parsed() {
        assert_eq!("linearizable".parse(), Ok(ConsistencyArg::Linearizable));
        assert_eq!("eventual".parse(), Ok(ConsistencyArg::Eventual));
        assert_eq!("bounded:5s".parse(), Ok(ConsistencyArg::Bounded(Duration::from_secs(5))));
        assert_eq!("session:0aff".parse(), Ok(ConsistencyArg::Session(vec![0x0a, 0xff])));
        for text in ["", "strong", "bounded", "bounded:", "bounded:5", "session:", "session:x", "eventual:1s"] {
            assert!(text.parse::<ConsistencyArg>().is_err(), "{text:?} was accepted");
        }
        let wire = ConsistencyArg::Bounded(Duration::from_millis(1500)).to_wire();
        assert_eq!((wire.level(), wire.max_staleness_ms), (ConsistencyLevel::BoundedStaleness, 1500));
    }
}
