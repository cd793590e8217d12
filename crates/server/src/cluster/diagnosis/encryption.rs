//! Which wrapping keys a cluster needs, and which of its nodes do not encrypt.

use std::collections::BTreeMap;

use super::Problem;
use crate::cluster::ClusterState;

impl ClusterState {
    /// The nodes and the backup, by the wrapping keys that they need. Includes stopped nodes.
    pub fn wrapping_keys(&self) -> BTreeMap<&str, Vec<String>> {
        let mut users = BTreeMap::<&str, Vec<String>>::new();
        for node in self.catalog.nodes.iter().filter(|node| !node.wrapping_key.is_empty()) {
            users.entry(&node.wrapping_key).or_default().push(format!("node {}", node.id));
        }
        let backup = self.catalog.recovery.iter().flat_map(|recovery| &recovery.backup);
        for key in backup.flat_map(|backup| &backup.wrapping_keys) {
            users.entry(key).or_default().push("backup".to_owned());
        }
        users
    }

    /// The nodes that do not encrypt, although other nodes or the backup do.
    pub(super) fn encryption_problem(&self) -> Option<Problem> {
        let plain = self.catalog.nodes.iter().filter(|node| node.wrapping_key.is_empty());
        let names: Vec<_> = plain.map(|node| format!("node {}", node.id)).collect();
        (!names.is_empty() && !self.wrapping_keys().is_empty()).then(|| {
            Problem::new(
                format!("the cluster has a key, but some disks are not encrypted: {}", names.join(", ")),
                "replace these nodes one at a time: see docs/operations/encryption.md",
            )
        })
    }
}
