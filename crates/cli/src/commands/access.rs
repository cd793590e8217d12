//! `granary access`: access keys, policies, and why a request is allowed or denied.

pub(super) mod args;
mod keys;

use std::path::Path;

use anyhow::Context as _;
use granary_auth::{AccessKey, schema_text};
use granary_catalog::Policies;
use granary_policies::iam::{self, Grantee};
use granary_proto::v1;
use granary_runtime::Runtime;
use granary_server::key_file;
use granary_types::Error;
use serde_json::{Value, json};

use super::{Context, print_error, time_text};
use crate::client::AccessClient;
use crate::output;
use args::{AccessCommand, ExplainArgs, GrantArgs, ImportArgs};

pub(super) async fn run(context: &Context, command: AccessCommand, runtime: &Runtime) -> anyhow::Result<()> {
    let Context { client, output } = context;
    match command {
        AccessCommand::Whoami => who_am_i(context).await,
        AccessCommand::CreateKey { principal, roles, file, expires } => {
            let key = AccessKey::generate(&principal, &roles)?.with_expiry(expires.at_ms(runtime))?;
            key_file::add(&file, &key).with_context(|| format!("add the key to {}", file.display()))?;
            output.write_result(|| key_file::exports(&key), || json!({ "id": key.id, "secret": key.secret }))
        }
        AccessCommand::ListKeys => keys::list(context).await,
        AccessCommand::RevokeKey { id } => keys::revoke(context, id).await,
        AccessCommand::ExpireKey { id, expires } => keys::expire(context, id, expires.at_ms(runtime)).await,
        AccessCommand::Grant { grant, allow_unknown } => {
            let request = v1::GrantRequest { allow_unknown, ..grant_request(grant) };
            let granted = client.call(AccessClient::grant, request).await?;
            write_policy_names(*output, &granted.policies, "stored")
        }
        AccessCommand::Revoke(grant) => {
            let revoked = client.call(AccessClient::revoke, grant_request(grant)).await?;
            write_policy_names(*output, &revoked.policies, "deleted")
        }
        AccessCommand::Put { name, file, allow_unknown, dry_run } => {
            put(context, v1::PutPolicyRequest { name: name.clone(), text: read(&file)?, allow_unknown, dry_run })
                .await?;
            let state = if dry_run { "valid; nothing was changed" } else { "stored" };
            output.write_result(|| format!("policy {name} is {state}"), || json!({ "name": name, "stored": !dry_run }))
        }
        AccessCommand::List => {
            let listed = list(context).await?;
            let policies: Vec<_> = listed.policies.iter().map(policy_json).collect();
            output.write_result(
                || list_text(*output, &listed),
                || json!({ "enforced": listed.enforced, "policies": policies }),
            )
        }
        AccessCommand::Show { name } => {
            let policies = Policies::new(0, list(context).await?.policies);
            let policy = policies.get(&name)?;
            output.write_result(|| policy.text.clone(), || policy_json(policy))
        }
        AccessCommand::Delete { name } => {
            client.call(AccessClient::delete_policy, v1::DeletePolicyRequest { name: name.clone() }).await?;
            output.write_result(|| format!("policy {name} is deleted"), || json!({ "deleted": name }))
        }
        AccessCommand::Explain(args) => explain(context, args).await,
        AccessCommand::Import(args) => import(context, args).await,
        AccessCommand::Schema => output.write_result(schema_text, || json!({ "schema": schema_text() })),
    }
}

fn grant_request(GrantArgs { who, role, groups }: GrantArgs) -> v1::GrantRequest {
    v1::GrantRequest { grantee: who, role, feature_groups: groups, allow_unknown: false }
}

fn write_policy_names(output: output::Output, names: &[String], state: &str) -> anyhow::Result<()> {
    let text = || names.iter().map(|name| format!("policy {name} is {state}")).collect::<Vec<_>>().join("\n");
    output.write_result(text, || json!({ state: names }))
}

async fn who_am_i(Context { client, output }: &Context) -> anyhow::Result<()> {
    let v1::WhoAmIResponse { principal, roles, administrator } =
        client.call(AccessClient::who_am_i, v1::WhoAmIRequest {}).await?;
    let text = match (principal.is_empty(), administrator) {
        (true, _) => "anonymous: this server lets everybody do everything".to_owned(),
        (false, true) => format!("{}, an administrator", with_roles(&principal, &roles)),
        (false, false) => with_roles(&principal, &roles),
    };
    output.write_result(|| text, || json!({ "principal": principal, "roles": roles, "administrator": administrator }))
}

fn with_roles(principal: &str, roles: &[String]) -> String {
    if roles.is_empty() { principal.to_owned() } else { format!("{principal} (roles: {})", roles.join(", ")) }
}

async fn put(Context { client, .. }: &Context, request: v1::PutPolicyRequest) -> Result<(), Error> {
    let response = client.call(AccessClient::put_policy, request).await?;
    for warning in response.warnings {
        print_error(&format!("warning: {warning}"));
    }
    Ok(())
}

async fn list(Context { client, .. }: &Context) -> Result<v1::ListPoliciesResponse, Error> {
    client.call(AccessClient::list_policies, v1::ListPoliciesRequest {}).await
}

fn list_text(output: output::Output, listed: &v1::ListPoliciesResponse) -> String {
    let row = |it: &v1::Policy| vec![it.name.clone(), time_text(it.updated_at_ms), it.updated_by.clone()];
    match (&listed.policies[..], listed.enforced) {
        ([], false) if !output.is_csv() => {
            "there are no policies, and this server lets everybody do everything".to_owned()
        }
        ([], true) if !output.is_csv() => "there are no policies: only administrators may do anything".to_owned(),
        (policies, _) => output.list(&["name", "updated", "by"], &policies.iter().map(row).collect::<Vec<_>>()),
    }
}

pub(super) fn policy_json(policy: &v1::Policy) -> Value {
    let v1::Policy { name, text, updated_by, updated_at_ms } = policy;
    json!({ "name": name, "text": text, "updated_by": updated_by, "updated_at": time_text(*updated_at_ms) })
}

async fn explain(Context { client, output }: &Context, args: ExplainArgs) -> anyhow::Result<()> {
    let ExplainArgs { who, action, resource, roles, source_ip } = args;
    let (resource, source_ip) = (resource.unwrap_or_default(), source_ip.map(|ip| ip.to_string()).unwrap_or_default());
    let request = v1::ExplainRequest { principal: who.clone(), roles, action, resource, source_ip };
    let response = client.call(AccessClient::explain, request).await?;
    let v1::ExplainResponse { allowed, reason, statement_id, statement, roles, hidden_features, unwritable_features } =
        response;
    let text = || {
        let decision =
            format!("{} for {}: {reason}", if allowed { "allowed" } else { "denied" }, with_roles(&who, &roles));
        let (title, features) = match unwritable_features.is_empty() {
            true => ("hidden feature", &hidden_features),
            false => ("unwritable feature", &unwritable_features),
        };
        let rows: Vec<_> = features.iter().map(|it| vec![it.name.clone(), it.statement_id.clone()]).collect();
        let hidden = if rows.is_empty() { String::new() } else { output::table(&[title, "statement"], &rows) };
        format!("{decision}\n\n{statement}\n\n{hidden}")
    };
    let to_json = |it: &v1::HiddenFeature| json!({ "name": it.name, "statement_id": it.statement_id });
    let json = json!({
        "allowed": allowed,
        "reason": reason,
        "statement_id": statement_id,
        "statement": statement,
        "roles": roles,
        "hidden_features": hidden_features.iter().map(to_json).collect::<Vec<_>>(),
        "unwritable_features": unwritable_features.iter().map(to_json).collect::<Vec<_>>(),
    });
    output.write_result(text, || json)
}

async fn import(context: &Context, args: ImportArgs) -> anyhow::Result<()> {
    let file_name = args.file.file_stem().map(|name| name.to_string_lossy().into_owned()).filter(|name| name != "-");
    let grantee = match (args.everyone, args.principal, args.role.or(file_name)) {
        (true, ..) => Grantee::Everyone,
        (_, Some(principal), _) => Grantee::User(principal),
        (.., Some(role)) => Grantee::Role(role),
        _ => return Err(Error::invalid("say whom the document applies to: --role, --principal or --everyone").into()),
    };
    let options = iam::Options { grantee, skip_unknown_actions: args.skip_unknown_actions };
    let iam::Translation { cedar, notes } = iam::translate(&read(&args.file)?, &options)?;
    for note in &notes {
        print_error(&format!("note: {note}"));
    }
    match args.put {
        Some(name) => put(context, v1::PutPolicyRequest { name, text: cedar.clone(), ..Default::default() }).await?,
        None => print_error("note: nothing was stored; add --put NAME to store it"),
    }
    context.output.write_result(|| cedar.clone(), || json!({ "cedar": cedar, "notes": notes }))
}

fn read(file: &Path) -> Result<String, Error> {
    let text = if file == "-" { std::io::read_to_string(std::io::stdin()) } else { std::fs::read_to_string(file) };
    text.map_err(|error| Error::invalid(format!("read {}: {error}", file.display())))
}
