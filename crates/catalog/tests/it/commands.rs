//! Helpers that build commands and apply them.

use bytes::Bytes;
use granary_catalog::{CatalogState, OfflineDefaults, resolve_offline};
use granary_proto::convert::kind_of_code;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::meta_reply::Result as Outcome;
use granary_proto::internal::{
    Catalog, CreateGroup, CreateService, CreateShards, DeleteGroup, DeleteService, MetaCommand, RegisterNode,
    UpdateGroup, UpdateService,
};
use granary_proto::v1;
use granary_proto::v1::update_feature_group_request::Change;
use granary_types::{ClusterId, ErrorKind};

pub(crate) const CLUSTER: ClusterId = ClusterId(0x0067_7261_6e61_7279);
/// 2024-05-06T07:08:09.123Z.
pub(crate) const NOW_MS: u64 = 1_714_979_289_123;

/// A state and the index of its next command.
#[derive(Debug)]
pub(crate) struct Meta {
    pub(crate) state: CatalogState,
    index: u64,
}

impl Meta {
    pub(crate) fn new() -> Self {
        Self { state: CatalogState::new(CLUSTER), index: 0 }
    }

    /// A catalog with three nodes, at `n1:1` to `n3:3`.
    pub(crate) fn of_three_nodes() -> Self {
        let mut meta = Self::new();
        for node in 1..=3 {
            assert_eq!(
                meta.apply(register(node, u128::from(node), &format!("n{node}:{node}"))),
                Ok(Outcome::Node(node))
            );
        }
        meta
    }

    /// Applies a command and returns its outcome, or the kind and message of its error.
    pub(crate) fn apply(&mut self, command: Command) -> Result<Outcome, (String, String)> {
        // Indexes rise, but with gaps.
        self.index += 3;
        let command = MetaCommand { command: Some(command) };
        let reply = self.state.apply(self.index, &command).expect("the command is known");
        assert_eq!(self.state.version(), self.index);
        match reply.result.expect("every reply has a result") {
            Outcome::Error(error) => Err((error.kind, error.message)),
            outcome => Ok(outcome),
        }
    }

    /// Like `apply`, but returns only the kind of an error.
    pub(crate) fn kind(&mut self, command: Command) -> Result<Outcome, String> {
        self.apply(command).map_err(|(kind, _)| kind)
    }

    /// Replaces the state by what its snapshot has, which must be the same.
    pub(crate) fn restart(&mut self) {
        let restored = CatalogState::from_wire(&self.state.to_wire()).expect("the snapshot is consistent");
        assert_eq!(restored, self.state);
        self.state = restored;
    }

    /// Applies a command that must change nothing, and returns the kind of its error, if it is refused.
    pub(crate) fn apply_without_effect(&mut self, command: Command) -> Option<ErrorKind> {
        let before = self.state.to_wire();
        let outcome = self.kind(command);
        assert_eq!(Catalog { version: before.version, ..self.state.to_wire() }, before);
        outcome.err().map(|code| kind_of_code(&code))
    }

    pub(crate) fn create(&mut self, command: CreateGroup) -> Result<v1::FeatureGroup, (String, String)> {
        self.apply(Command::CreateFeatureGroup(command)).map(group_of)
    }
}

/// The feature group in a command's outcome.
pub(crate) fn group_of(outcome: Outcome) -> v1::FeatureGroup {
    match outcome {
        Outcome::FeatureGroup(group) => group,
        other => panic!("a group is answered with, got {other:?}"),
    }
}

pub(crate) fn register(node: u64, uuid: u128, address: &str) -> Command {
    let uuid = Bytes::copy_from_slice(&uuid.to_be_bytes());
    Command::RegisterNode(RegisterNode { node, uuid, address: address.to_owned(), wrapping_key: String::new() })
}

pub(crate) fn shards(shards: u32, replicas: u32) -> Command {
    Command::CreateShards(CreateShards { shards, replicas, awaits_restore: false })
}

pub(crate) fn delete(name: &str) -> Command {
    Command::DeleteFeatureGroup(DeleteGroup { name: name.to_owned(), now_ms: NOW_MS + 5_000 })
}

/// Selects features of a group; an empty list selects all.
pub(crate) fn select(group: &str, features: &[&str], keys: &str) -> v1::FeatureSelection {
    let feature_names = features.iter().map(|name| (*name).to_owned()).collect();
    v1::FeatureSelection { feature_group: group.to_owned(), feature_names, keys: keys.to_owned(), ..Default::default() }
}

pub(crate) fn create_service(name: &str, selections: &[v1::FeatureSelection], now_ms: u64) -> Command {
    let (name, selections) = (name.to_owned(), selections.to_vec());
    let request = v1::CreateFeatureServiceRequest { name, selections, description: String::new() };
    Command::CreateFeatureService(CreateService { request: Some(request), now_ms })
}

pub(crate) fn update_service(name: &str, selections: &[v1::FeatureSelection], now_ms: u64) -> Command {
    let (name, selections) = (name.to_owned(), selections.to_vec());
    let request = v1::UpdateFeatureServiceRequest { name, selections, description: None };
    Command::UpdateFeatureService(UpdateService { request: Some(request), now_ms, tags: None })
}

/// Version 0 deletes the whole service.
pub(crate) fn delete_service(name: &str, version: u32) -> Command {
    let request = v1::DeleteFeatureServiceRequest { name: name.to_owned(), version };
    Command::DeleteFeatureService(DeleteService { request: Some(request) })
}

pub(crate) fn add_features(name: &str, features: &[v1::Feature], now_ms: u64) -> Command {
    let additions = v1::FeatureAdditions { features: features.to_vec() };
    let request = v1::UpdateFeatureGroupRequest { name: name.to_owned(), change: Some(Change::Additions(additions)) };
    Command::UpdateFeatureGroup(UpdateGroup { request: Some(request), now_ms, free_names: None })
}

pub(crate) fn feature(name: &str, kind: v1::FeatureType) -> v1::Feature {
    v1::Feature { name: name.to_owned(), r#type: kind.into(), ..Default::default() }
}

/// A request for a group with an online store.
pub(crate) fn online(name: &str) -> v1::CreateFeatureGroupRequest {
    v1::CreateFeatureGroupRequest {
        name: name.to_owned(),
        features: vec![
            feature("id", v1::FeatureType::String),
            feature("at", v1::FeatureType::Fractional),
            feature("amount", v1::FeatureType::Integral),
        ],
        record_identifier_feature: "id".to_owned(),
        event_time_feature: "at".to_owned(),
        online: Some(v1::OnlineConfig::default()),
        description: "payments".to_owned(),
        tags: [("team", "risk"), ("tier", "1")].map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        ..Default::default()
    }
}

/// A request for a group with both stores.
pub(crate) fn with_offline(name: &str) -> v1::CreateFeatureGroupRequest {
    v1::CreateFeatureGroupRequest { offline: Some(v1::OfflineConfig::default()), ..online(name) }
}

pub(crate) fn defaults() -> OfflineDefaults {
    OfflineDefaults {
        account: "123456789012".to_owned(),
        region: "eu-central-1".to_owned(),
        s3_uri: "s3://granary/store/".to_owned(),
    }
}

/// The command for a request at `now_ms`, with its offline store resolved.
pub(crate) fn create_at(request: v1::CreateFeatureGroupRequest, now_ms: u64) -> CreateGroup {
    let mut command = CreateGroup { request: Some(request), now_ms, ..Default::default() };
    resolve_offline(&mut command, &defaults()).expect("the request can be resolved");
    command
}
