//! Errors of calls to a single replica, and whether the call may have been applied there.

use std::error::Error as _;

use granary_proto::convert::{kind_of_status, never_connected};
use granary_types::{Error, ErrorKind, NodeId};
use tonic::{Code, Status};

/// The reason of a call that timed out, which is how an overloaded node shows.
pub const TIMED_OUT: &str = "timed_out";

/// Why a replica did not answer a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaCallError {
    /// The replica does not lead. It names the leader if it knows it. Nothing was changed.
    NotLeader(Option<NodeId>),
    /// The call was refused or never sent. Nothing was changed.
    Refused(Error),
    /// No connection to the node could be opened. Nothing was sent.
    Unreachable(Error),
    /// The response was lost. The call may have been applied.
    Lost(Error),
    /// The call timed out. It may have been applied, or the node may still be executing it.
    TimedOut,
    /// The response was larger than a message may be.
    TooLarge,
    /// Most replicas of the shard are silent, so the caller should go elsewhere. Nothing was sent.
    CutOff,
}

impl ReplicaCallError {
    /// Whether no other replica, nor the same one later, could answer the call.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Refused(error) if matches!(
            error.kind,
            ErrorKind::Invalid | ErrorKind::Forbidden | ErrorKind::LimitExceeded | ErrorKind::Overloaded
        )) || matches!(self, Self::TooLarge | Self::CutOff)
    }

    /// Whether the call may have been applied.
    pub fn may_have_run(&self) -> bool {
        matches!(self, Self::Lost(_) | Self::TimedOut)
    }

    /// Whether the error suggests that the node is unhealthy, so that other replicas are called first until a probe succeeds.
    pub fn is_node_unhealthy(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::TimedOut)
    }

    /// Converts it into the error of the whole request.
    pub fn into_error(self) -> Error {
        match self {
            Self::NotLeader(None) => Error::new(ErrorKind::Unavailable, "the shard has no leader"),
            Self::NotLeader(Some(leader)) => Error::new(
                ErrorKind::Unavailable,
                format!(
                    "the shard has no leader, or its leader cannot be reached from here: last_known_leader={leader}"
                ),
            ),
            Self::Refused(error) | Self::Unreachable(error) | Self::Lost(error) => error,
            Self::TimedOut => Error::new(ErrorKind::Unknown, "the node did not respond in time"),
            Self::CutOff => Error::new(ErrorKind::Unavailable, "no majority of the shard can be reached from here"),
            Self::TooLarge => Error::new(ErrorKind::Invalid, "the response is larger than a message may be"),
        }
    }

    /// The label in metrics.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NotLeader(_) => "not_leader",
            Self::Refused(_) => "refused",
            Self::Unreachable(_) => "unreachable",
            Self::Lost(_) => "response_lost",
            Self::TimedOut => TIMED_OUT,
            Self::TooLarge => "too_large",
            Self::CutOff => "cut_off",
        }
    }
}

impl From<Status> for ReplicaCallError {
    /// A status that the node has sent says what happened there. A status that the transport has made says only that no
    /// response arrived, unless there was no connection.
    fn from(status: Status) -> Self {
        if status.code() == Code::OutOfRange {
            return Self::TooLarge;
        }
        let kind = kind_of_status(&status);
        let message = status.message().to_owned();
        let from_transport = status.source().is_some();
        if never_connected(&status) {
            let message = format!("cannot connect to the node: {message}");
            return Self::Unreachable(Error::new(ErrorKind::Unavailable, message));
        }
        if from_transport || matches!(kind, ErrorKind::Unknown | ErrorKind::Internal) {
            return Self::Lost(Error::new(ErrorKind::Unknown, format!("the node did not respond: {message}")));
        }
        Self::Refused(Error::new(kind, message))
    }
}

/// The error for a `NotLeader` response, in which 0 stands for an unknown leader.
pub fn not_leader(leader: u64) -> ReplicaCallError {
    ReplicaCallError::NotLeader((leader != 0).then_some(NodeId(leader)))
}

#[cfg(test)]
mod tests {
    use tonic::ConnectError;

    use super::*;

    #[test]
    fn a_refusal_by_the_node_has_changed_nothing() {
        let refused = ReplicaCallError::from(Status::unavailable("stopping"));
        assert_eq!(refused, ReplicaCallError::Refused(Error::new(ErrorKind::Unavailable, "stopping")));
        assert!(!refused.is_final());
        assert!(ReplicaCallError::from(Status::resource_exhausted("full")).is_final());
    }

    #[test]
    fn an_error_of_the_transport_is_a_lost_response_unless_nothing_was_sent() {
        let broken = Status::from_error(Box::new(std::io::Error::from(std::io::ErrorKind::ConnectionReset)));
        assert!(matches!(ReplicaCallError::from(broken), ReplicaCallError::Lost(_)));
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let unconnected = Status::from_error(Box::new(ConnectError(Box::new(refused))));
        assert!(matches!(ReplicaCallError::from(unconnected), ReplicaCallError::Unreachable(_)));
        assert!(matches!(ReplicaCallError::from(Status::deadline_exceeded("slow")), ReplicaCallError::Lost(_)));
    }
}
