//! The Rust client for Granary's online store. It connects to the nodes that have the records, without a separate
//! router.
//!
//! A [`Client`] contains a router. It follows the slot table, knows the leader of each shard, keeps a connection to
//! every node, sends concurrent writes to one shard together and splits reads by shard. This is the same code as in the
//! `router` role (`granary-router`), with the same guarantees. It saves one hop and one encoding of every response. The
//! client must be able to reach the internal port of the nodes, which has no authentication. Other clients use a
//! router, over gRPC.
//!
//! ```no_run
//! use granary_client::{Client, Consistency, Put, ValueRef};
//! use std::time::Duration;
//!
//! # async fn run() -> Result<(), granary_client::Error> {
//! let client = Client::connect(["10.0.0.1:7461", "10.0.0.2:7461"]).await?;
//!
//! let put = Put::new("users").value("user_id", "42").value("trips", 7).value("event_time", "2026-01-01T00:00:00Z");
//! let written = client.put(put).await?;
//!
//! // Reads are linearizable by default, so this one sees the put.
//! let user = client.get("users", "42", &["trips"]).await?.expect("it was put");
//! assert!(matches!(user.get("trips"), Some(ValueRef::Integral { value: 7, .. })));
//!
//! // Reads from any replica that has this write, with a timeout of 20 ms.
//! let session = Consistency::Session(written.session());
//! let nearby = client.with_consistency(session).with_timeout(Duration::from_millis(20));
//! assert!(nearby.get("users", "42", &[]).await?.is_some());
//! # Ok(())
//! # }
//! ```
//!
//! **Errors** have a [`kind`](ErrorKind) that says what to do. After `Unavailable` and `Overloaded`, nothing was
//! changed. `Unknown` means that a write may have been applied, and that it can be repeated with the same
//! [write id](Put::write_id).
//!
//! **Dropping** the last clone of a client closes its connections and ends its tasks.

mod client;
mod ingest;
mod open_writes;
mod outcomes;
mod settings;
mod wire;
mod writes;

pub use client::Client;
pub use granary_proto::v1;
pub use granary_router::{
    BatchFailure, BatchGetResponse, BatchKeys, BatchRecord, Blobs, Column, Consistency, EntityStatus, FeatureColumns,
    Features, Hedging, ListedRecord, OnlineRecord, PutColumn, ReplicaSettings, Selection, Session, Texts, Validity,
    ValueRef, Values, WriteAck,
};
pub use granary_tls as tls;
pub use granary_transport::{Authorization, Credentials};
pub use granary_types::record::RawValue;
pub use granary_types::{Error, ErrorKind, EventTime, FeatureGroup, Targets, Ttl, TtlUnit, WriteId};
pub use ingest::Ingest;
pub use outcomes::Outcomes;
pub use settings::Settings;
pub use writes::{Delete, Put, Records, Update, Write};

/// Compiles the examples of the reference page.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/rust.md")]
struct ReferencePage;
