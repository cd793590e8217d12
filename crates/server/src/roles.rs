//! Starts the roles: creates the services of each one from the configuration, and serves them until the process stops.
//!
//! | role | serves | needs |
//! |---|---|---|
//! | `node` | the internal port: Raft, shards, change log, meta group | a disk, the seeds |
//! | `router` | the public API on one port | the seeds |
//! | `compactor` | metrics | the seeds, the object store |
//! | `query` | SQL, joins, Athena, Glue, S3 and the console on one port | the seeds, the object store |
//! | `consumer` | metrics | the seeds, Kafka |
//! | `dev` | all of these in one process | a disk |
//! | `controller` | metrics | the seeds, Kubernetes |

mod advertise;
#[cfg(feature = "kafka")]
mod consumer;
mod controller;
mod corked;
pub mod dev;
mod flood_threads;
mod inherited_policies;
#[cfg(feature = "kafka")]
mod kafka;
mod key_uses;
#[cfg(feature = "offline")]
mod kms;
mod node;
#[cfg(feature = "offline")]
pub mod offline;
mod ports;
mod process;
mod reporter;
mod router;
mod security;
pub mod service_settings;
pub mod shutdown;

use granary_runtime::Runtime;
pub use reporter::SOURCE_REPORTS;

use crate::args::Role;
use crate::config::Config;

/// Runs a role until the process is asked to stop.
pub(crate) async fn run(role: Role, config: Config, runtime: Runtime) -> anyhow::Result<()> {
    crate::private_files::create_privately();
    match role {
        Role::Dev(args) => Box::pin(dev::serve_until_stopped(config, args.size.nodes, runtime)).await,
        Role::Node(_) => Box::pin(node::run(config, runtime)).await,
        Role::Router(_) => Box::pin(router::run(config, runtime)).await,
        Role::Controller { stateful_set } => Box::pin(controller::run(config, stateful_set, runtime)).await,
        #[cfg(feature = "offline")]
        Role::Compactor(_) => Box::pin(offline::compactor::run(config, runtime)).await,
        #[cfg(feature = "offline")]
        Role::Query(_) => Box::pin(offline::query::run(config, runtime)).await,
        #[cfg(not(feature = "offline"))]
        Role::Compactor(_) | Role::Query(_) => {
            Err(granary_types::Error::invalid(crate::features::lacks("offline")).into())
        }
        #[cfg(feature = "kafka")]
        Role::Consumer(_) => Box::pin(consumer::run(config, runtime)).await,
        #[cfg(not(feature = "kafka"))]
        Role::Consumer(_) => Err(granary_types::Error::invalid(crate::features::lacks("kafka")).into()),
    }
}
