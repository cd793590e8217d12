//! The messages of Feast's registry (`feast.core.Registry`), with only the fields that an import reads.

use std::collections::BTreeMap;

use prost::Message;

/// The [`Source::kind`] of a push source.
pub(super) const PUSH_SOURCE: i32 = 9;
/// The [`LabelViewSpec::conflict_policy`] by which the newest label counts.
pub(super) const LAST_WRITE_WINS: i32 = 0;
/// The entity of a view without entities.
pub(super) const NO_ENTITY: &str = "__dummy";

#[derive(Clone, PartialEq, Message)]
pub(super) struct Registry {
    #[prost(message, repeated, tag = "1")]
    pub(super) entities: Vec<Entity>,
    #[prost(message, repeated, tag = "6")]
    pub(super) feature_views: Vec<FeatureView>,
    #[prost(message, repeated, tag = "7")]
    pub(super) feature_services: Vec<Service>,
    #[prost(message, repeated, tag = "8")]
    pub(super) on_demand_views: Vec<OnDemandView>,
    #[prost(message, repeated, tag = "11")]
    pub(super) saved_datasets: Vec<Other>,
    #[prost(message, repeated, tag = "14")]
    pub(super) stream_views: Vec<StreamView>,
    #[prost(message, repeated, tag = "16")]
    pub(super) permissions: Vec<Other>,
    #[prost(message, repeated, tag = "19")]
    pub(super) label_views: Vec<LabelView>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Entity {
    #[prost(message, required, tag = "1")]
    pub(super) spec: EntitySpec,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct FeatureView {
    #[prost(message, required, tag = "1")]
    pub(super) spec: ViewSpec,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StreamView {
    #[prost(message, required, tag = "1")]
    pub(super) spec: StreamViewSpec,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct LabelView {
    #[prost(message, required, tag = "1")]
    pub(super) spec: LabelViewSpec,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct OnDemandView {
    #[prost(message, required, tag = "1")]
    pub(super) spec: OnDemandViewSpec,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Service {
    #[prost(message, required, tag = "1")]
    pub(super) spec: ServiceSpec,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Other {
    #[prost(message, required, tag = "1")]
    pub(super) spec: OtherSpec,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct EntitySpec {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(int32, tag = "2")]
    pub(super) value_type: i32,
    #[prost(string, tag = "3")]
    pub(super) description: String,
    #[prost(string, tag = "4")]
    pub(super) join_key: String,
    #[prost(btree_map = "string, string", tag = "8")]
    pub(super) tags: BTreeMap<String, String>,
    #[prost(string, tag = "9")]
    pub(super) project: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Field {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(int32, tag = "2")]
    pub(super) value_type: i32,
    #[prost(btree_map = "string, string", tag = "3")]
    pub(super) tags: BTreeMap<String, String>,
    #[prost(string, tag = "4")]
    pub(super) description: String,
    #[prost(bool, tag = "5")]
    pub(super) vector_index: bool,
    #[prost(int32, tag = "7")]
    pub(super) vector_length: i32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ViewSpec {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) project: String,
    #[prost(string, repeated, tag = "3")]
    pub(super) entities: Vec<String>,
    #[prost(message, repeated, tag = "4")]
    pub(super) features: Vec<Field>,
    #[prost(btree_map = "string, string", tag = "5")]
    pub(super) tags: BTreeMap<String, String>,
    #[prost(message, optional, tag = "6")]
    pub(super) ttl: Option<Duration>,
    #[prost(message, optional, tag = "7")]
    pub(super) batch_source: Option<Source>,
    #[prost(bool, tag = "8")]
    pub(super) online: bool,
    #[prost(message, optional, tag = "9")]
    pub(super) stream_source: Option<Source>,
    #[prost(string, tag = "10")]
    pub(super) description: String,
    #[prost(string, tag = "11")]
    pub(super) owner: String,
    #[prost(message, repeated, tag = "12")]
    pub(super) entity_columns: Vec<Field>,
    #[prost(message, repeated, tag = "14")]
    pub(super) source_views: Vec<Unread>,
    #[prost(message, optional, tag = "15")]
    pub(super) transformation: Option<Unread>,
    #[prost(bool, tag = "20")]
    pub(super) disabled: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StreamViewSpec {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) project: String,
    #[prost(string, repeated, tag = "3")]
    pub(super) entities: Vec<String>,
    #[prost(message, repeated, tag = "4")]
    pub(super) features: Vec<Field>,
    #[prost(message, repeated, tag = "5")]
    pub(super) entity_columns: Vec<Field>,
    #[prost(string, tag = "6")]
    pub(super) description: String,
    #[prost(btree_map = "string, string", tag = "7")]
    pub(super) tags: BTreeMap<String, String>,
    #[prost(string, tag = "8")]
    pub(super) owner: String,
    #[prost(message, optional, tag = "9")]
    pub(super) ttl: Option<Duration>,
    #[prost(message, optional, tag = "10")]
    pub(super) batch_source: Option<Source>,
    #[prost(message, optional, tag = "11")]
    pub(super) stream_source: Option<Source>,
    #[prost(bool, tag = "12")]
    pub(super) online: bool,
    #[prost(message, optional, tag = "13")]
    pub(super) function: Option<Unread>,
    #[prost(message, repeated, tag = "15")]
    pub(super) aggregations: Vec<Unread>,
    #[prost(message, optional, tag = "17")]
    pub(super) transformation: Option<Unread>,
    #[prost(bool, tag = "23")]
    pub(super) disabled: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct LabelViewSpec {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) project: String,
    #[prost(string, repeated, tag = "3")]
    pub(super) entities: Vec<String>,
    #[prost(message, repeated, tag = "4")]
    pub(super) features: Vec<Field>,
    #[prost(btree_map = "string, string", tag = "5")]
    pub(super) tags: BTreeMap<String, String>,
    #[prost(message, optional, tag = "6")]
    pub(super) ttl: Option<Duration>,
    #[prost(message, optional, tag = "7")]
    pub(super) source: Option<Source>,
    #[prost(bool, tag = "8")]
    pub(super) online: bool,
    #[prost(string, tag = "9")]
    pub(super) description: String,
    #[prost(string, tag = "10")]
    pub(super) owner: String,
    #[prost(message, repeated, tag = "11")]
    pub(super) entity_columns: Vec<Field>,
    #[prost(int32, tag = "13")]
    pub(super) conflict_policy: i32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct OnDemandViewSpec {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) project: String,
    #[prost(message, repeated, tag = "3")]
    pub(super) features: Vec<Field>,
    #[prost(btree_map = "string, message", tag = "4")]
    pub(super) sources: BTreeMap<String, OnDemandSource>,
}

/// Has one of its fields.
#[derive(Clone, PartialEq, Message)]
pub(super) struct OnDemandSource {
    #[prost(message, optional, tag = "1")]
    pub(super) view: Option<FeatureView>,
    #[prost(message, optional, tag = "2")]
    pub(super) request: Option<Source>,
    #[prost(message, optional, tag = "3")]
    pub(super) projection: Option<Projection>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ServiceSpec {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) project: String,
    #[prost(message, repeated, tag = "3")]
    pub(super) projections: Vec<Projection>,
    #[prost(btree_map = "string, string", tag = "4")]
    pub(super) tags: BTreeMap<String, String>,
    #[prost(string, tag = "5")]
    pub(super) description: String,
    #[prost(string, tag = "6")]
    pub(super) owner: String,
    #[prost(message, optional, tag = "7")]
    pub(super) logging: Option<Unread>,
}

/// One use of a view.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Projection {
    #[prost(string, tag = "1")]
    pub(super) view: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) features: Vec<Field>,
    #[prost(string, tag = "3")]
    pub(super) alias: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub(super) join_key_map: BTreeMap<String, String>,
    #[prost(int32, optional, tag = "10")]
    pub(super) version: Option<i32>,
}

/// Its `field_mapping` leads from the names of columns to the names of features.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Source {
    #[prost(int32, tag = "1")]
    pub(super) kind: i32,
    #[prost(btree_map = "string, string", tag = "2")]
    pub(super) field_mapping: BTreeMap<String, String>,
    #[prost(string, tag = "3")]
    pub(super) timestamp_field: String,
    #[prost(string, tag = "5")]
    pub(super) created_timestamp_column: String,
    #[prost(message, optional, tag = "11")]
    pub(super) file: Option<FileOptions>,
    #[prost(string, tag = "17")]
    pub(super) class: String,
    #[prost(message, optional, tag = "18")]
    pub(super) request: Option<RequestOptions>,
    #[prost(string, tag = "20")]
    pub(super) name: String,
    #[prost(message, optional, boxed, tag = "26")]
    pub(super) batch_source: Option<Box<Source>>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct FileOptions {
    #[prost(string, tag = "2")]
    pub(super) uri: String,
    #[prost(string, tag = "3")]
    pub(super) s3_endpoint: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RequestOptions {
    #[prost(message, repeated, tag = "3")]
    pub(super) schema: Vec<Field>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Duration {
    #[prost(int64, tag = "1")]
    pub(super) seconds: i64,
    #[prost(int32, tag = "2")]
    pub(super) nanos: i32,
}

/// A saved dataset or a permission.
#[derive(Clone, PartialEq, Message)]
pub(super) struct OtherSpec {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) project: String,
}

/// A message of which only the presence matters.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Unread {}
