//! Generated protobuf messages and gRPC services, and their conversions to and from `granary-types`.
//!
//! [`v1`] is the public API, [`feast`] serves clients made for Feast, and [`internal`] connects the nodes, routers and
//! compactors of one cluster. Conversions from the wire can fail and say what is wrong. Nothing else in Granary parses
//! protobuf.

mod codec;
pub mod convert;
mod encoded_message;
mod job;
mod lineage;
mod packed_fixed64;
mod profile;
mod quota;
mod raw_message;
mod row_result;
pub mod signature;
mod source;
mod usage;
pub mod v12;
mod view_status;

pub use codec::{codec, decoder};
pub use encoded_message::{EncodedMessage, MessageWriter};
pub use lineage::Neighbours;
pub use packed_fixed64::{Fixed64, PackedFixed64};
pub use raw_message::{Put, RawMessage};
pub use source::SourceStart;

/// Includes the server traits of a package.
macro_rules! include_servers {
    ($package:literal) => {
        include!(concat!(env!("OUT_DIR"), "/servers/", $package, ".rs"));
    };
}

// The modules are nested like the protobuf packages, because the generated code refers to itself by these paths.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::unwrap_used,
    clippy::large_futures,
    reason = "generated code"
)]
mod packages {
    pub mod granary {
        pub mod v1 {
            tonic::include_proto!("granary.v1");
            include_servers!("granary.v1");

            pub type Doubles = crate::PackedFixed64<f64>;
            pub type Integers = crate::PackedFixed64<i64>;
        }
        pub mod internal {
            pub mod v1 {
                tonic::include_proto!("granary.internal.v1");
                include_servers!("granary.internal.v1");

                pub use crate::row_result::RowResult;
            }
        }
    }
    pub mod feast {
        pub use prost_types::Timestamp;

        pub mod serving {
            tonic::include_proto!("feast.serving");
            include_servers!("feast.serving");
        }
        pub mod types {
            tonic::include_proto!("feast.types");
        }
    }
}

/// `feast.serving` and `feast.types`, which clients made for Feast call.
pub use packages::feast;
/// Messages between nodes, routers and compactors of one cluster, and the contents of Raft entries.
pub use packages::granary::internal::v1 as internal;
/// The public API.
pub use packages::granary::v1;

/// The file descriptors of all services, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

pub use granary_types::MESSAGE_LEN_MAX;

/// The longest request or response in a stream of calls, which leaves room for the rest of its message.
pub const CALL_LEN_MAX: usize = MESSAGE_LEN_MAX - 64;

impl v1::Reply {
    /// The reply to the call with this id.
    pub fn new(id: u64, result: Result<bytes::Bytes, granary_types::Error>) -> Self {
        match result {
            Ok(response) => Self { id, response, ..Self::default() },
            Err(error) => Self {
                id,
                error_code: convert::kind_code(error.kind).to_owned(),
                error_message: error.message,
                retry_after_ms: error.retry_after_ms,
                ..Self::default()
            },
        }
    }

    /// The serialized response.
    ///
    /// # Errors
    /// The error of the call.
    pub fn into_result(self) -> Result<bytes::Bytes, granary_types::Error> {
        if self.error_code.is_empty() {
            return Ok(self.response);
        }
        let error = granary_types::Error::new(convert::kind_of_code(&self.error_code), self.error_message);
        Err(granary_types::Error { retry_after_ms: self.retry_after_ms, ..error })
    }
}

impl internal::FlushRequest {
    /// Merges this request into the feature groups of earlier requests, where an empty set stands for all groups.
    pub fn add_to(&self, wanted: &mut Option<std::collections::BTreeSet<u32>>) {
        let is_all = self.feature_groups.is_empty() || wanted.as_ref().is_some_and(|groups| groups.is_empty());
        let groups = wanted.get_or_insert_default();
        if is_all { groups.clear() } else { groups.extend(&self.feature_groups) }
    }
}

impl internal::ReadSegmentsResponse {
    /// The sequence number up to which all events of these feature groups are trimmed. No groups stands for all groups.
    pub fn trimmed_for(&self, groups: &[u32]) -> u64 {
        match &self.held {
            Some(held) if !groups.is_empty() && !groups.iter().any(|group| held.groups.contains(group)) => held.until,
            _ => self.trimmed_sequence,
        }
    }
}
