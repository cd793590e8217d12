//! Conversions between wire messages and `granary-types`. Those from the wire can fail, with an error that names the
//! field.

mod computed;
mod error;
mod feature_group;
mod rejected_messages;
mod schedule;
mod serving_log;
mod value;
mod write;

pub use computed::{expression_from_wire, expression_to_wire, view_from_wire, view_to_wire};
pub use error::{
    RETRY_PUSHBACK, authentication_status, error_of_status, is_connection_refused, kind_code, kind_of_code,
    kind_of_status, never_connected, outcome_code, retry_after_of, status_of,
};
pub use feature_group::{
    feature_group_from_wire, feature_group_to_wire, features_from_wire, ttl_from_wire, ttl_to_wire, type_from_wire,
    type_to_wire,
};
pub use schedule::{schedule_to_wire, view_version_to_wire};
pub use serving_log::{serving_log_from_wire, serving_log_to_wire};
pub use value::{floats_from_wire, packed_to_wire, value_from_wire, value_to_wire};
pub use write::{
    cluster_from_wire, cluster_to_wire, idempotency_from_wire, ordinals_from_wire, ordinals_to_wire, patch_from_wire,
    patch_to_wire, stream_from_wire, stream_to_wire, u128_from_wire, u128_to_wire, write_from_wire, write_to_wire,
};
