//! The permissions of a caller on the data catalog: ARNs, `glue:` actions, and the tables of feature groups.

use std::sync::Arc;

use granary_auth::{Action, AuditEntry, Caller, Resource};
use granary_query::GroupAccess;
use granary_types::Error;
use serde_json::{Map, Value, json};

use super::{Glue, feature_groups, folded_name};
use crate::object_access::ObjectAccess;

impl Glue {
    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The current feature groups as the caller sees them.
    pub(crate) fn groups(&self) -> Result<GroupAccess, Error> {
        GroupAccess::new(&self.caller, self.query.catalog())
    }

    /// The caller's permissions on objects.
    pub(crate) fn objects(&self) -> ObjectAccess {
        ObjectAccess::new(self.caller.clone(), self.query.catalog(), self.documents.clone(), Arc::clone(&self.paths))
    }

    /// Refuses the table of a feature group that the caller does not see.
    pub(crate) fn check_concealed(&self, database: &str, name: &str) -> Result<(), Error> {
        let table = Some((database.to_owned(), name.to_owned()));
        self.groups()?.check_concealed(Action::DescribeFeatureGroup, |group| feature_groups::name(group) == table)
    }

    /// Checks an action on the catalog (`[]`), a `[database]`, or a `[database, table]`.
    pub(crate) fn authorize(&self, action: Action, names: &[&str]) -> Result<(), Error> {
        self.caller.authorize(action, Resource::Aws(&self.arn(names)))
    }

    /// Like [`Self::authorize`], for a change. The audit log gets the locations in a table's `input`.
    pub(crate) fn authorize_change(
        &self,
        action: Action,
        names: &[&str],
        input: Option<&Map<String, Value>>,
    ) -> Result<AuditEntry, Error> {
        let details = input.map_or(Value::Null, |input| {
            let location = input.get("StorageDescriptor").map(|storage| &storage["Location"]);
            let metadata = input.get("Parameters").map(|parameters| &parameters["metadata_location"]);
            json!({ "location": location, "metadata_location": metadata })
        });
        self.caller.authorize_change(action, Resource::Aws(&self.arn(names)), details)
    }

    pub(super) fn arn(&self, names: &[&str]) -> String {
        let prefix = &self.arn_prefix;
        match names {
            [] => format!("{prefix}catalog"),
            [database] => format!("{prefix}database/{}", folded_name(database)),
            [database, table, ..] => format!("{prefix}table/{}/{}", folded_name(database), folded_name(table)),
        }
    }
}
