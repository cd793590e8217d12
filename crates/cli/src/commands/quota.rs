//! `granary quota`: the quotas of principals and feature groups, and their use.

use clap::{Args, Subcommand};
use granary_proto::v1::{self, Quota, QuotaScope, Usage};
use granary_server::config::units::ByteCount;
use serde_json::{Value, json};

use super::Context;
use crate::client::QuotasClient;

const COLUMNS: [&str; 8] = ["scope", "name", "reads/s", "writes/s", "bytes/s", "queries", "jobs", "throttled/s"];

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// Create or replace a quota for the whole cluster; what you leave out is not limited
    #[command(
        after_help = "Example:\n  granary quota set --principal alice --reads-per-second 1000 --running-queries 2"
    )]
    Set(SetArgs),
    /// List the quotas
    List,
    /// Delete a quota
    Delete(Owner),
    /// Show what each principal has used in the last ten seconds, beside its limits
    Usage,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Owner {
    /// A principal, or '*' for each principal without a quota of its own
    #[arg(long, value_name = "NAME")]
    principal: Option<String>,
    /// A feature group or a view, for all of its callers together
    #[arg(long, value_name = "NAME")]
    feature_group: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    owner: Owner,
    /// Records that may be read per second
    #[arg(long, value_name = "N")]
    reads_per_second: Option<u64>,
    /// Records that may be put, updated or deleted per second
    #[arg(long, value_name = "N")]
    writes_per_second: Option<u64>,
    /// Size of the rows that may be read and written per second, such as 10MiB
    #[arg(long, value_name = "SIZE", value_parser = ByteCount::parse)]
    bytes_per_second: Option<ByteCount>,
    /// Queries that may run at the same time
    #[arg(long, value_name = "N")]
    running_queries: Option<u64>,
    /// Jobs that may run at the same time
    #[arg(long, value_name = "N")]
    running_jobs: Option<u64>,
}

impl Owner {
    fn scope(&self) -> QuotaScope {
        if self.principal.is_some() { QuotaScope::Principal } else { QuotaScope::FeatureGroup }
    }

    fn name(&self) -> String {
        self.principal.as_ref().or(self.feature_group.as_ref()).cloned().unwrap_or_default()
    }

    pub(super) fn describe(&self) -> String {
        self.scope().describe(&self.name())
    }
}

pub(super) async fn run(Context { client, output }: &Context, command: QuotaCommand) -> anyhow::Result<()> {
    let table = |quotas: &[Quota]| output.list(&COLUMNS[..7], &quotas.iter().map(quota_row).collect::<Vec<_>>());
    match command {
        QuotaCommand::Set(args) => {
            let quota = Quota {
                scope: args.owner.scope().into(),
                name: args.owner.name(),
                reads_per_second: args.reads_per_second,
                writes_per_second: args.writes_per_second,
                bytes_per_second: args.bytes_per_second.map(|bytes| bytes.0),
                running_queries: args.running_queries,
                running_jobs: args.running_jobs,
            };
            client.call(QuotasClient::set_quota, quota.clone()).await?;
            output.write_result(|| table(std::slice::from_ref(&quota)), || quota_json(&quota))
        }
        QuotaCommand::List => {
            let quotas = client.call(QuotasClient::list_quotas, v1::ListQuotasRequest {}).await?.quotas;
            output.write_result(
                || table(&quotas),
                || json!({ "quotas": Value::from_iter(quotas.iter().map(quota_json)) }),
            )
        }
        QuotaCommand::Delete(owner) => {
            let request = v1::DeleteQuotaRequest { scope: owner.scope().into(), name: owner.name() };
            client.call(QuotasClient::delete_quota, request).await?;
            output.write_result(
                || format!("the quota of {} is deleted", owner.describe()),
                || json!({ "deleted": owner.name() }),
            )
        }
        QuotaCommand::Usage => {
            let usage = client.call(QuotasClient::get_usage, v1::GetUsageRequest {}).await?.usage;
            let rows: Vec<_> = usage.iter().map(|usage| usage_row(usage, !output.is_csv())).collect();
            output.write_result(
                || output.list(&COLUMNS, &rows),
                || json!({ "usage": Value::from_iter(usage.iter().map(usage_json)) }),
            )
        }
    }
}

fn quota_row(quota: &Quota) -> Vec<String> {
    let limits = quota.limits().map(|limit| limit.map(|limit| limit.to_string()).unwrap_or_default());
    [quota.scope().word().to_owned(), quota.name.clone()].into_iter().chain(limits).collect()
}

fn quota_json(quota: &Quota) -> Value {
    let mut object = json!({ "scope": quota.scope().word(), "name": quota.name });
    for (name, limit) in Quota::LIMIT_NAMES.into_iter().zip(quota.limits()) {
        object[name] = json!(limit);
    }
    object
}

fn usage_row(usage: &Usage, with_limits: bool) -> Vec<String> {
    let rates = [usage.reads_per_second, usage.writes_per_second, usage.bytes_per_second].map(|it| format!("{it:.1}"));
    let running = [usage.running_queries, usage.running_jobs].map(|count| count.to_string());
    let limits = usage.quota.as_ref().filter(|_| with_limits).map(Quota::limits).unwrap_or_default();
    let mut row = vec![usage.scope().word().to_owned(), usage.name.clone()];
    for (used, limit) in rates.into_iter().chain(running).zip(limits) {
        row.push(limit.map(|limit| format!("{used} of {limit}")).unwrap_or(used));
    }
    row.push(format!("{:.1}", usage.throttled_per_second));
    row
}

fn usage_json(usage: &Usage) -> Value {
    json!({
        "scope": usage.scope().word(),
        "name": usage.name,
        "reads_per_second": usage.reads_per_second,
        "writes_per_second": usage.writes_per_second,
        "bytes_per_second": usage.bytes_per_second,
        "running_queries": usage.running_queries,
        "running_jobs": usage.running_jobs,
        "throttled_per_second": usage.throttled_per_second,
        "quota": usage.quota.as_ref().map(quota_json),
    })
}
