//! Why a session ends.

use granary_types::Error;

use crate::purges::Gap;

#[derive(Debug)]
pub(crate) enum Halt {
    /// The definitions or the assignment have changed.
    Changed,
    /// The next session may succeed.
    Failed(Error),
    /// The source must not go on before a person has looked at this reason.
    Stop(String),
    /// As `Stop`, because a message may belong to a purged record.
    Unchecked(Gap),
}

impl From<Error> for Halt {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}
