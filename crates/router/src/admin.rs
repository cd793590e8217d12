//! The control plane: feature groups and feature services are created, changed and deleted by the meta group, and
//! described from the catalog as this router knows it.

mod access_keys;
pub(crate) mod catalog_changes;
mod definition_access;
mod definitions;
pub(crate) mod feature_groups;
pub(crate) mod feature_services;
mod feature_views;
mod grants;
mod horizons;
mod indirect_access;
pub(crate) mod policies;
mod quotas;
mod reserved_tags;
mod serving_logs;
mod sources;
