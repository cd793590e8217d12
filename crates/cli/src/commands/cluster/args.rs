//! The flags and help texts of `granary cluster`.

use clap::{Args, Subcommand, ValueEnum};

#[derive(Debug, Args)]
#[command(after_help = "\
To add a node, start it with the same seeds: it gets replicas and leaders by itself. To remove one:
  granary cluster nodes --seeds 127.0.0.1:7461
  granary cluster drain 3 --seeds 127.0.0.1:7461 --dry-run
  granary cluster drain 3 --seeds 127.0.0.1:7461")]
pub(crate) struct ClusterArgs {
    /// Addresses of nodes, separated by commas [default: cluster.seeds if it is configured, otherwise the endpoint]
    #[arg(long, global = true, value_delimiter = ',', value_name = "HOST:PORT,…")]
    pub(crate) seeds: Vec<String>,
    /// Check a change and show the moves that would follow, but change nothing
    #[arg(long, global = true)]
    pub(crate) dry_run: bool,
    #[command(subcommand)]
    pub(crate) command: ClusterCommand,
}

#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum ClusterCommand {
    /// List the nodes with their zones and their numbers of replicas and leaders
    Nodes,
    /// List the shards with their leaders and replicas
    Shards,
    /// List the moves of replicas that are in progress or planned
    Moves,
    /// Move all leaders and replicas away from a node, and wait until it can be removed
    Drain {
        /// The node, as `granary cluster nodes` lists it
        node_id: u64,
        /// Return at once. The drain goes on, as it does after Ctrl-C
        #[arg(long)]
        no_wait: bool,
    },
    /// Take back a drain, so that the node gets replicas again
    Undrain {
        /// The node, as `granary cluster nodes` lists it
        node_id: u64,
    },
    /// Start no more automatic moves of replicas or leaders, and no repairs, for maintenance
    Pause,
    /// End a pause
    Resume,
    /// Refuse all writes, and wait until the backup has every acknowledged write. Needs the credentials of Granary's processes
    Freeze,
    /// Accept writes again
    Unfreeze,
    /// Move one replica. Unless the cluster is paused, other moves may follow to restore the balance
    Move {
        /// The shard, or `meta`
        #[arg(value_parser = parse_shard)]
        shard: u32,
        /// The node that has the replica
        #[arg(long, value_name = "NODE_ID")]
        from: u64,
        /// The node that gets it
        #[arg(long, value_name = "NODE_ID")]
        to: u64,
    },
    /// Stop a move that is still copying. Unless the cluster is paused, an automatic move starts again
    CancelMove {
        /// The move, as `granary cluster moves` lists it
        move_id: u64,
    },
    /// Tell the nodes that all processes of a role were removed on purpose, so that `granary status` does not miss them
    ForgetRole {
        /// The role. It is expected again as soon as one of its processes runs
        role: Role,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Role {
    Router,
    Query,
    Compactor,
    Controller,
}

fn parse_shard(text: &str) -> Result<u32, &'static str> {
    if text == "meta" { Ok(0) } else { text.parse().map_err(|_| "must be the number of a shard, or `meta`") }
}
