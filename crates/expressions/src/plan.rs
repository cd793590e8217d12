//! What a plan of definitions is made from, and what it contains.

use std::collections::BTreeMap;
use std::fmt::Debug;

use granary_catalog::{CatalogView, OfflineDefaults};
use granary_proto::internal::MetaCommand;
use granary_proto::v1::DefinitionPlan;
use granary_types::Error;

/// The store that definitions are compared with.
#[derive(Debug)]
pub struct Store<'a> {
    /// The present definitions.
    pub catalog: &'a CatalogView,
    /// What the caller may know of them.
    pub access: &'a dyn Access,
    /// Where new tables are located.
    pub offline: OfflineDefaults,
    /// The most feature groups and views; 0 for no limit.
    pub feature_groups_max: u32,
    /// The memory limit of the process, in bytes; 0 for no limit. It limits the length of the definitions of one call.
    pub memory_limit_bytes: u64,
    /// The time of the changes, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// A definition by its name, whether or not the store has it.
#[derive(Debug, Clone, Copy)]
pub enum Named<'a> {
    /// A feature group or a view.
    Group(&'a str),
    /// A feature service.
    Service(&'a str),
    /// The connection of a source.
    Connection(&'a str),
}

/// The permissions that a plan needs. Those for its commands are checked afterwards. All methods return `Unavailable`
/// before the policies are loaded, and the checks return `Forbidden`.
pub trait Access: Debug + Sync {
    /// Whether the caller may describe a definition.
    fn may_describe(&self, named: Named<'_>) -> Result<bool, Error>;

    /// Refuses a caller who may not describe a definition.
    fn check_describe(&self, named: Named<'_>) -> Result<(), Error>;

    /// Refuses a caller who may not create a definition with these tags.
    fn check_create(&self, named: Named<'_>, tags: &BTreeMap<String, String>) -> Result<(), Error>;
}

/// How much of a store some files describe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Only what their statements mention. A change of an existing definition needs `OR REPLACE`.
    Statements,
    /// The whole store.
    Store {
        /// Whether everything else is dropped.
        prune: bool,
    },
}

/// The changes that give a store some definitions.
#[derive(Debug, Default)]
pub struct Plan {
    /// For people.
    pub summary: DefinitionPlan,
    /// The commands of one batch; none if nothing changes.
    pub commands: Vec<MetaCommand>,
    /// The reference of the version of each view in the files.
    pub views: Vec<String>,
    /// The name and the version of each feature service in the files.
    pub services: Vec<(String, u32)>,
    /// The name of each source in the files.
    pub sources: Vec<String>,
}
