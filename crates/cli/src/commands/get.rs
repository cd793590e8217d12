//! `granary get`.

use clap::Args;
use granary_proto::v1::GetRecordRequest;
use granary_types::{Error, ErrorKind};
use serde_json::json;

use super::consistency::ConsistencyArg;
use super::{Context, record};
use crate::client::StoreClient;

#[derive(Debug, Args)]
#[command(after_help = super::consistency::HELP)]
pub(crate) struct GetArgs {
    /// Name of the feature group
    pub(crate) group: String,
    /// Record identifier
    pub(crate) record: String,
    /// Only these features, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "FEATURE,…")]
    pub(crate) features: Vec<String>,
    /// Consistency of the read: linearizable, session:TOKEN, bounded:TIME or eventual
    #[arg(long, default_value = "linearizable")]
    pub(crate) consistency: ConsistencyArg,
}

pub(super) async fn run(context: &Context, mut args: GetArgs) -> anyhow::Result<()> {
    let csv = record::CsvColumns::choose(context, &args.group, &mut args.features).await?;
    let request = GetRecordRequest {
        feature_group: args.group.clone(),
        record_identifier: args.record.clone(),
        feature_names: args.features,
        consistency: Some(args.consistency.to_wire()),
    };
    let response = context.client.call(StoreClient::get_record, request).await?;
    if !response.found {
        let message = format!("no record {:?} in feature group {:?}", args.record, args.group);
        return Err(Error::new(ErrorKind::NotFound, message).into());
    }
    if let Some(columns) = csv {
        return context.output.line(&(columns.header() + &columns.line(&response.record)));
    }
    context.output.write_result(
        || {
            let mut text = record::to_text(&response.record);
            if !response.expires_at.is_empty() {
                text.push_str(&format!("(expires at {})\n", response.expires_at));
            }
            text
        },
        || {
            let mut json = json!({ "record": record::to_json(&response.record) });
            if !response.expires_at.is_empty() {
                json["expires_at"] = json!(response.expires_at);
            }
            json
        },
    )
}
