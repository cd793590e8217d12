//! `granary access list-keys`, `revoke-key` and `expire-key`.

use std::time::Duration;

use granary_proto::v1;
use granary_runtime::Runtime;
use serde_json::{Value, json};

use crate::client::AccessClient;
use crate::commands::quality::TimeArg;
use crate::commands::{Context, time_text};

/// The end of a key on the command line.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Expiry {
    Never,
    /// In milliseconds since the Unix epoch.
    At(u64),
    After(Duration),
}

impl Expiry {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        match TimeArg::parse(text) {
            // In a request, 0 means never.
            Ok(TimeArg::At(time)) => Ok(Self::At((time.micros() / 1_000).max(1).cast_unsigned())),
            Ok(TimeArg::Ago(duration)) => Ok(Self::After(duration)),
            Err(_) if text == "never" => Ok(Self::Never),
            Err(_) => Err("expected 90d for so long from now, a time such as 2030-01-31T00:00:00Z, `now` or `never`"),
        }
    }

    pub(super) fn at_ms(self, runtime: &Runtime) -> Option<u64> {
        match self {
            Self::Never => None,
            Self::At(at_ms) => Some(at_ms),
            Self::After(time) => {
                Some(runtime.now_millis().saturating_add(time.as_millis().try_into().unwrap_or(u64::MAX)))
            }
        }
    }
}

pub(super) async fn list(Context { client, output }: &Context) -> anyhow::Result<()> {
    let keys = client.call(AccessClient::list_access_keys, v1::ListAccessKeysRequest {}).await?.keys;
    let header = ["id", "principal", "roles", "state", "expires", "last used"];
    output.write_result(
        || output.list(&header, &keys.iter().map(key_row).collect::<Vec<_>>()),
        || json!({ "keys": keys.iter().map(key_json).collect::<Vec<_>>() }),
    )
}

pub(super) async fn revoke(Context { client, output }: &Context, id: String) -> anyhow::Result<()> {
    client.call(AccessClient::revoke_access_key, v1::RevokeAccessKeyRequest { id: id.clone() }).await?;
    let text = || format!("access key {id} is revoked; remove its line from the key file too");
    output.write_result(text, || json!({ "revoked": id }))
}

pub(super) async fn expire(Context { client, output }: &Context, id: String, at_ms: Option<u64>) -> anyhow::Result<()> {
    let request = v1::ExpireAccessKeyRequest { id: id.clone(), expires_at_ms: at_ms.unwrap_or(0) };
    client.call(AccessClient::expire_access_key, request).await?;
    let time = at_ms.map(time_text);
    let text = || match &time {
        Some(time) => format!("access key {id} expires at {time}"),
        None => format!("access key {id} never expires"),
    };
    output.write_result(text, || json!({ "id": id, "expires_at": time }))
}

fn key_row(key: &v1::AccessKeyDescription) -> Vec<String> {
    let [expires, used] = [key.expires_at_ms, key.last_used_at_ms]
        .map(|at_ms| optional_time(at_ms).unwrap_or_else(|| "never".to_owned()));
    vec![key.id.clone(), key.principal.clone(), key.roles.join(","), key.state.clone(), expires, used]
}

fn key_json(key: &v1::AccessKeyDescription) -> Value {
    json!({
        "id": key.id,
        "principal": key.principal,
        "roles": key.roles,
        "state": key.state,
        "expires_at": optional_time(key.expires_at_ms),
        "revoked_at": optional_time(key.revoked_at_ms),
        "last_used_at": optional_time(key.last_used_at_ms),
    })
}

fn optional_time(at_ms: u64) -> Option<String> {
    (at_ms > 0).then(|| time_text(at_ms))
}
