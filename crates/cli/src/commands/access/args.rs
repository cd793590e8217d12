//! The flags and help texts of `granary access`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::keys::Expiry;

#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    /// Show who the server takes you for
    Whoami,
    /// Add an access key to the file that the processes read; they pick it up without a restart
    #[command(after_help = "Example:\n  granary access create-key alice --role analysts --file keys")]
    CreateKey {
        /// Who gets the key; `admin` is the administrator
        principal: String,
        /// A role of the principal; can be repeated
        #[arg(long = "role", value_name = "ROLE")]
        roles: Vec<String>,
        /// The file of auth.access_keys, which is created if necessary
        #[arg(long)]
        file: PathBuf,
        /// When the key ends: 90d for so long from now, or a time such as 2030-01-31T00:00:00Z
        #[arg(long, value_name = "TIME", default_value = "never", value_parser = Expiry::parse)]
        expires: Expiry,
    },
    /// List the access keys with their states, expiries and last uses, and without their secrets
    ListKeys,
    /// End an access key for ever, in all processes, with its open streams and running jobs
    RevokeKey {
        /// Id of the key
        id: String,
    },
    /// Set or remove the time at which an access key ends
    #[command(after_help = "Example:\n  granary access expire-key GK0123456789ABCDEF01 7d")]
    ExpireKey {
        /// Id of the key
        id: String,
        /// 7d for so long from now, a time such as 2030-01-31T00:00:00Z, `now` or `never`
        #[arg(value_name = "TIME", value_parser = Expiry::parse)]
        expires: Expiry,
    },
    /// Give a ready-made role on feature groups
    #[command(after_help = "Examples:\n  granary access grant alice reader users orders\n  \
        granary access grant role:growth owner 'growth_*'")]
    Grant {
        #[command(flatten)]
        grant: GrantArgs,
        /// Accept a principal without a key, and feature groups that do not exist yet
        #[arg(long)]
        allow_unknown: bool,
    },
    /// Take back what `grant` has given
    Revoke(GrantArgs),
    /// Validate a Cedar policy, and create or replace it
    #[command(after_help = "Example:\n  \
        echo 'permit (principal, action in Action::\"Read\", resource);' | granary access put readers -")]
    Put {
        /// Name of the policy
        name: String,
        /// File with its statements, or - for standard input
        file: PathBuf,
        /// Accept names of feature groups and features that do not exist yet
        #[arg(long)]
        allow_unknown: bool,
        /// Only validate
        #[arg(long)]
        dry_run: bool,
    },
    /// List the policies
    List,
    /// Print the text of a policy
    Show {
        /// Name of the policy
        name: String,
    },
    /// Delete a policy
    Delete {
        /// Name of the policy
        name: String,
    },
    /// Say whether a principal may do something, and which statement decides
    #[command(after_help = "Example:\n  granary access explain alice GetRecord users")]
    Explain(ExplainArgs),
    /// Translate an IAM policy document into Cedar, and print the result
    #[command(after_help = "Example:\n  granary access import policy.json --role analysts --put analysts")]
    Import(ImportArgs),
    /// Print the Cedar schema, with all actions
    Schema,
}

#[derive(Debug, Args)]
pub(crate) struct GrantArgs {
    /// A principal, the id of one of its keys, or role:NAME
    pub(crate) who: String,
    /// A reader reads records and history, a writer also writes them, and an owner also manages the group
    #[arg(value_parser = ["reader", "writer", "owner"])]
    pub(crate) role: String,
    /// Names of feature groups, in which * stands for any text
    #[arg(required = true)]
    pub(crate) groups: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// A principal, or the id of one of its keys
    pub(crate) who: String,
    /// An action, such as GetRecord, or one of Sql, Load, Merge, Revert, Optimize and Vacuum
    pub(crate) action: String,
    /// A feature group, a feature service or an ARN; none for actions on the cluster
    pub(crate) resource: Option<String>,
    /// A role from the principal's token; those of an access key are known. Can be repeated
    #[arg(long = "role", value_name = "ROLE")]
    pub(crate) roles: Vec<String>,
    /// The address that the request would come from; needed if a statement reads it
    #[arg(long, value_name = "IP")]
    pub(crate) source_ip: Option<IpAddr>,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// File with the document, or - for standard input
    pub(crate) file: PathBuf,
    /// The role that the document applies to [default: the file's name without its extension]
    #[arg(long, group = "grantee", value_name = "NAME")]
    pub(crate) role: Option<String>,
    /// The principal that it applies to
    #[arg(long, group = "grantee", value_name = "NAME")]
    pub(crate) principal: Option<String>,
    /// Apply it to every authenticated caller
    #[arg(long, group = "grantee")]
    pub(crate) everyone: bool,
    /// Leave out actions that Granary does not have, instead of refusing the document
    #[arg(long)]
    pub(crate) skip_unknown_actions: bool,
    /// Also put the result, as the policy with this name
    #[arg(long, value_name = "NAME")]
    pub(crate) put: Option<String>,
}
