//! Why a session ends.

use granary_types::Error;

#[derive(Debug)]
pub(crate) enum Halt {
    /// The definitions or the assignment have changed.
    Changed,
    /// The next session may succeed.
    Failed(Error),
    /// The source must not go on before a person has looked at this reason.
    Stop(String),
    /// As `Stop`, because the warehouse lacks the list of the purge at this time, in milliseconds since the Unix epoch.
    LostPurge(u64),
}

impl From<Error> for Halt {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}
