//! `granary delete`.

use clap::Args;
use granary_proto::v1::{DeleteRecordRequest, DeletionMode};
use granary_runtime::Runtime;
use serde_json::json;

use super::put::{self, TargetArg};
use super::{Context, hex};
use crate::client::StoreClient;

#[derive(Debug, Args)]
#[command(after_help = "\
Without --hard the event time of the deletion is kept: a put with an older event time does not make the record visible
again.

Example:
  granary delete users 42 --event-time 2026-01-02T00:00:00Z")]
pub(crate) struct DeleteArgs {
    /// Name of the feature group
    pub(crate) group: String,
    /// Record identifier
    pub(crate) record: String,
    /// Event time of the deletion; needed unless the group uses the write time
    #[arg(long, value_name = "TIME", default_value = "", hide_default_value = true)]
    pub(crate) event_time: String,
    /// Remove the event time, too, so that a later put may have an older one
    #[arg(long)]
    pub(crate) hard: bool,
    /// Delete from this store only [default: all stores of the group]
    #[arg(long, value_enum, value_name = "STORE")]
    pub(crate) target: Option<TargetArg>,
}

pub(super) async fn run(context: &Context, args: DeleteArgs) -> anyhow::Result<()> {
    let group = args.group;
    let mut request = DeleteRecordRequest {
        feature_group: group.clone(),
        record_identifier: args.record,
        event_time: args.event_time,
        target_stores: put::target_stores(args.target),
        write_id: Runtime::system().random_id().to_be_bytes().to_vec().into(),
        ..DeleteRecordRequest::default()
    };
    request.set_mode(if args.hard { DeletionMode::Hard } else { DeletionMode::Soft });
    let written = context.client.call(StoreClient::delete_record, request).await?;
    let session = hex::encode(&written.session);
    context.output.write_result(
        || {
            let effect = if written.became_online { "deleted" } else { "acknowledged, but the record was not deleted" };
            let why = put::newer_event_time(&group, &written.newer_event_time);
            format!("{effect}{why} (shard {}, session {session})", written.shard)
        },
        || {
            json!({
                "session": session,
                "shard": written.shard,
                "deleted": written.became_online,
                "newer_event_time": (!written.newer_event_time.is_empty()).then_some(&written.newer_event_time),
            })
        },
    )
}
