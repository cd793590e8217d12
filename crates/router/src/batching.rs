//! Batching: small requests to the same node or shard are sent together ([`granary_runtime::Batcher`]).

pub(crate) mod merged_reads;
pub(crate) mod read_batcher;
pub(crate) mod response_times;
pub(crate) mod write_batcher;

use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::internal::shard_client::ShardClient;
use granary_transport::Channel;

/// The node's service for reads and writes, over the stream that small calls share.
pub(crate) fn shard_service(channel: &Channel) -> ShardClient<Channel> {
    let client = ShardClient::new(channel.multiplexed());
    client.max_decoding_message_size(MESSAGE_LEN_MAX).max_encoding_message_size(MESSAGE_LEN_MAX)
}
