//! The program `granary-server` without its features: it serves online-only groups, and refuses what needs a feature.

#![cfg(not(any(feature = "offline", feature = "policies")))]
#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

use std::process::Stdio;

use granary_proto::v1;
use granary_proto::v1::access_client::AccessClient;
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

fn server(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_granary-server"));
    command.args(arguments).env_clear().kill_on_drop(true);
    command
}

#[tokio::test]
async fn a_role_or_a_key_that_needs_a_missing_feature_is_refused() -> anyhow::Result<()> {
    let cases: [(&[&str], &str); 4] = [
        (&["compactor"], "offline"),
        (&["query"], "offline"),
        (&["consumer"], "kafka"),
        (&["--set", "backup.enabled=true", "dev", "--set", "log.filter=warn"], "offline"),
    ];
    for (arguments, feature) in cases {
        let output = server(arguments).output().await?;
        let error = String::from_utf8(output.stderr)?;
        assert!(error.contains(&format!("lacks the feature `{feature}`")), "{arguments:?}: {error}");
        assert!(!arguments.contains(&"--set") || error.contains("backup.enabled"), "{error}");
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
    }
    Ok(())
}

#[tokio::test]
async fn dev_serves_an_online_group_and_refuses_a_policy() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let mut dev = server(&["dev", "--listen", "127.0.0.1:0"]).current_dir(&directory).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(dev.stdout.take().expect("piped")).lines();
    let endpoint = loop {
        let line = lines.next_line().await?.expect("it prints its address");
        if let Some(endpoint) = line.split_whitespace().find(|word| word.starts_with("http://")) {
            break endpoint.to_owned();
        }
    };

    let mut store = FeatureStoreClient::connect(endpoint.clone()).await?;
    let feature =
        |name: &str| v1::Feature { name: name.into(), r#type: v1::FeatureType::String.into(), ..Default::default() };
    let group = v1::CreateFeatureGroupRequest {
        name: "users".into(),
        features: ["id", "at"].map(feature).into(),
        record_identifier_feature: "id".into(),
        event_time_feature: "at".into(),
        online: Some(v1::OnlineConfig::default()),
        ..Default::default()
    };
    let with_history = v1::CreateFeatureGroupRequest { offline: Some(v1::OfflineConfig::default()), ..group.clone() };
    let refusal = store.create_feature_group(with_history).await.expect_err("there is no compactor");
    assert!(refusal.message().contains("lacks the feature `offline`"), "{refusal}");
    store.create_feature_group(group).await?;
    let value = |(name, text): (&str, &str)| v1::FeatureValue {
        name: name.into(),
        value: Some(v1::Value { kind: Some(v1::value::Kind::Text(text.into())) }),
    };
    let record: Vec<_> = [("id", "ana"), ("at", "2026-01-01T00:00:00Z")].map(value).into();
    let feature_group = || "users".to_owned();
    store
        .put_record(v1::PutRecordRequest {
            feature_group: feature_group(),
            record: record.clone(),
            ..Default::default()
        })
        .await?;
    let get =
        v1::GetRecordRequest { feature_group: feature_group(), record_identifier: "ana".into(), ..Default::default() };
    assert_eq!(store.get_record(get).await?.into_inner().record, record);

    let text = "permit (principal, action, resource);".to_owned();
    let policy = v1::PutPolicyRequest { name: "all".into(), text, ..Default::default() };
    let refusal = AccessClient::connect(endpoint).await?.put_policy(policy).await.expect_err("there is no Cedar");
    assert_eq!(refusal.message(), "this build of Granary lacks the feature `policies`");
    Ok(())
}
