//! The methods that are called for each Raft entry or each read.

use granary_proto::internal::{
    RaftAppendRequest, RaftAppendResponse, ReadShardsRequest, ReadShardsResponse, ShardReadRequest, ShardReadResponse,
    ShardWriteRequest, ShardWriteResponse, VerifyLeaderRequest, VerifyLeaderResponse, ViewRequest, ViewResponse,
};

use crate::Method;

/// `Consensus.AppendEntries`.
pub const APPEND_ENTRIES: Method<RaftAppendRequest, RaftAppendResponse> =
    Method::new("/granary.internal.v1.Consensus/AppendEntries");
/// `Consensus.VerifyLeader`.
pub const VERIFY_LEADER: Method<VerifyLeaderRequest, VerifyLeaderResponse> =
    Method::new("/granary.internal.v1.Consensus/VerifyLeader");
/// `Shard.Write`.
pub const WRITE: Method<ShardWriteRequest, ShardWriteResponse> = Method::new("/granary.internal.v1.Shard/Write");
/// `Shard.Read`.
pub const READ: Method<ShardReadRequest, ShardReadResponse> = Method::new("/granary.internal.v1.Shard/Read");
/// `Shard.ReadShards`.
pub const READ_SHARDS: Method<ReadShardsRequest, ReadShardsResponse> =
    Method::new("/granary.internal.v1.Shard/ReadShards");

/// `Views.Call`.
pub const CALL_VIEWS: Method<ViewRequest, ViewResponse> = Method::new("/granary.internal.v1.Views/Call");
