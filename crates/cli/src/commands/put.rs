//! `granary put` and `granary update`.

use clap::{Args, ValueEnum};
use granary_proto::v1::{
    FeatureValue, PutRecordRequest, TargetStore, UpdateRecordRequest, WaitForViewsRequest, WriteResponse,
};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind};
use serde_json::json;

use super::assignment::Assignment;
use super::{Context, hex};
use crate::client::StoreClient;

#[derive(Debug, Args)]
#[command(after_help = "\
Values are texts: times in ISO-8601 and UTC, bytes in Base64. Write a collection as JSON after `:=`.

Examples:
  granary put users user_id=42 avg_trip_duration=12.5 event_time=2026-01-01T00:00:00Z
  granary put users user_id=42 event_time=2026-01-01T00:00:00Z 'tags:=[\"a\",\"b\"]'")]
pub(crate) struct PutArgs {
    /// Name of the feature group
    pub(crate) group: String,
    /// The record's values; other features will have no value
    #[arg(required = true, value_name = "FEATURE=VALUE")]
    pub(crate) values: Vec<Assignment>,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Values are written as for `granary put`. The history gets the whole record. --ttl needs a new event time, and --target
cannot be offline. The exit code is 3 if the record does not exist, and 8 if the record has a newer event time.

Example:
  granary update users 42 avg_trip_duration=13.1 event_time=2026-01-02T00:00:00Z --null city")]
pub(crate) struct UpdateRecordArgs {
    /// Name of the feature group
    group: String,
    /// Record identifier
    record: String,
    /// The new values; other features keep their values
    #[arg(required_unless_present = "null", value_name = "FEATURE=VALUE")]
    values: Vec<Assignment>,
    /// A feature that loses its value; can be repeated
    #[arg(long, value_name = "FEATURE")]
    null: Vec<String>,
    #[command(flatten)]
    write: WriteArgs,
}

// The flags of both commands. A doc comment would replace the command's help.
#[derive(Debug, Args)]
struct WriteArgs {
    /// Time to live of this record after its event time
    #[arg(long, value_name = "TIME")]
    ttl: Option<super::ttl::TtlArg>,
    /// Write to this store only [default: all stores of the group]
    #[arg(long, value_enum, value_name = "STORE")]
    target: Option<TargetArg>,
    /// Id of the write, 32 hex digits; retries with the same id are applied once
    #[arg(long, value_name = "HEX", value_parser = super::hex::parse_write_id)]
    write_id: Option<[u8; 16]>,
    /// Return only when the group's views count the write
    #[arg(long)]
    wait_for_views: bool,
}

impl WriteArgs {
    async fn wait(&self, context: &Context, written: WriteResponse) -> anyhow::Result<()> {
        if self.wait_for_views {
            let request = WaitForViewsRequest { sessions: vec![written.session], timeout_ms: 0 };
            if context.client.call(StoreClient::wait_for_views, request).await?.views_pending {
                return Err(
                    Error::new(ErrorKind::Unknown, "the record is written, but the views do not count it yet").into()
                );
            }
        }
        Ok(())
    }

    /// The id is part of the output, so that the user can retry a write whose outcome is unknown.
    fn given_or_new_id(&self) -> [u8; 16] {
        self.write_id.unwrap_or_else(|| Runtime::system().random_id().to_be_bytes())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TargetArg {
    /// Only the online store
    Online,
    /// Only the offline store
    Offline,
}

pub(super) async fn run(context: &Context, PutArgs { group, values, write }: PutArgs) -> anyhow::Result<()> {
    let write_id = write.given_or_new_id();
    let request = PutRecordRequest {
        feature_group: group.clone(),
        record: to_wire(&values),
        target_stores: target_stores(write.target),
        ttl: write.ttl.map(super::ttl::TtlArg::to_wire),
        write_id: write_id.to_vec().into(),
    };
    let written = context.client.call(StoreClient::put_record, request).await?;
    report(context, &group, write_id, &written)?;
    write.wait(context, written).await
}

pub(super) async fn update(context: &Context, args: UpdateRecordArgs) -> anyhow::Result<()> {
    let write_id = args.write.given_or_new_id();
    let request = UpdateRecordRequest {
        feature_group: args.group.clone(),
        record_identifier: args.record,
        features: to_wire(&args.values),
        null_features: args.null,
        target_stores: target_stores(args.write.target),
        ttl: args.write.ttl.map(super::ttl::TtlArg::to_wire),
        write_id: write_id.to_vec().into(),
    };
    let written = context.client.call(StoreClient::update_record, request).await?;
    report(context, &args.group, write_id, &written)?;
    args.write.wait(context, written).await
}

fn to_wire(values: &[Assignment]) -> Vec<FeatureValue> {
    values.iter().map(|value| FeatureValue { name: value.name.clone(), value: Some(value.to_wire()) }).collect()
}

fn report(context: &Context, group: &str, write_id: [u8; 16], written: &WriteResponse) -> anyhow::Result<()> {
    let session = hex::encode(&written.session);
    context.output.write_result(
        || {
            let online = if written.became_online { "is the online value" } else { "did not become the online value" };
            let why = newer_event_time(group, &written.newer_event_time);
            format!("acknowledged: {online}{why} (shard {}, session {session})", written.shard)
        },
        || {
            json!({
                "session": session,
                "shard": written.shard,
                "raft_index": written.raft_index,
                "became_online": written.became_online,
                "newer_event_time": (!written.newer_event_time.is_empty()).then_some(&written.newer_event_time),
                "write_id": hex::encode(&write_id),
            })
        },
    )
}

/// Explains why an acknowledged write did not become the online value, and how to correct that.
pub(super) fn newer_event_time(group: &str, newer: &str) -> String {
    if newer.is_empty() {
        return String::new();
    }
    format!(
        ", because the record has the newer event time {newer}; if that time is wrong, run \
         `granary delete {group} RECORD --event-time {newer} --hard` and put the record again"
    )
}

/// The target stores of a write. If there are none, it goes to all stores of the group.
pub(super) fn target_stores(target: Option<TargetArg>) -> Vec<i32> {
    let store = target.map(|target| match target {
        TargetArg::Online => TargetStore::Online,
        TargetArg::Offline => TargetStore::Offline,
    });
    store.into_iter().map(i32::from).collect()
}
