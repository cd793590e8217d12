//! The command that registers nodes.

use granary_proto::convert::u128_from_wire;
use granary_proto::internal::RegisterNode;
use granary_types::{Error, ErrorKind, FeatureGroup, NodeId};

use crate::{CatalogState, NodeEntry};

/// The most nodes in a cluster, including lost ones. Without this limit, a node that loses its disk at every start
/// would make the catalog grow forever.
pub const NODE_COUNT_MAX: usize = 4_096;
/// The highest id that a founding node may have. Founding nodes have ids before there is a meta group to assign them,
/// and register when they start. The meta group only assigns higher ids, so no other node can get the id of a founding
/// node.
pub const FOUNDING_NODE_MAX: u64 = 99;
/// Enough for a DNS name of 253 characters, a scheme and a port.
const ADDRESS_LEN_MAX: usize = 300;

impl CatalogState {
    /// Registers a node or changes its address. Id 0 requests a new id.
    pub(super) fn register_node(&mut self, command: &RegisterNode) -> Result<NodeId, Error> {
        let uuid = u128_from_wire("node uuid", &command.uuid)?;
        check_address(&command.address)?;
        let id = match (self.nodes.values().find(|node| node.uuid == uuid), command.node) {
            (Some(known), 0) => known.id,
            (Some(known), requested) if known.id.0 == requested => known.id,
            (Some(known), requested) => {
                return Err(Error::invalid(format!(
                    "the node is registered with another id: id={} requested={requested}",
                    known.id
                )));
            }
            (None, _)
                if command.wrapping_key.is_empty() && self.membership.is_formed() && self.view().is_encrypted() =>
            {
                return Err(Error::invalid(
                    "the cluster is encrypted, so a new node needs encryption.key_file or encryption.kms_key_id",
                ));
            }
            (None, requested) => self.new_node(requested)?,
        };
        if self.recovery.banned_nodes.contains(&id.0) {
            return Err(Error::invalid(format!("a restore has replaced the shards of this node: id={id}")));
        }
        if !self.nodes.contains_key(&id) && self.is_being_emptied(&command.address) {
            self.membership.draining.insert(id);
        }
        self.nodes.insert(
            id,
            NodeEntry { id, uuid, address: command.address.clone(), wrapping_key: command.wrapping_key.clone() },
        );
        Ok(id)
    }

    /// Refuses a group that asks for an encrypted online store, unless all nodes encrypt.
    pub(super) fn check_online_key(&self, group: &FeatureGroup) -> Result<(), Error> {
        let has_key = group.online.as_ref().is_some_and(|online| online.kms_key_id.is_some());
        if has_key && !self.view().is_encrypted() {
            return Err(Error::invalid(
                "the cluster does not encrypt the disks of all its nodes: set encryption.kms_key_id or \
                 encryption.key_file for them, or leave out the online store's KmsKeyId",
            ));
        }
        Ok(())
    }

    /// Whether a draining node with this address still has replicas. If it loses its disk, its successor must not get
    /// them, because the machine is about to be removed.
    fn is_being_emptied(&self, address: &str) -> bool {
        let mut draining = self.membership.draining.iter().filter_map(|id| self.nodes.get(id));
        draining.any(|node| node.address == address && self.view().replicas_on(node.id).next().is_some())
    }

    /// The id of a node that is not registered: its own if it is a founding node or was forgotten, otherwise a new one.
    fn new_node(&mut self, requested: u64) -> Result<NodeId, Error> {
        if self.nodes.len() >= NODE_COUNT_MAX {
            return Err(Error::new(
                ErrorKind::Overloaded,
                format!("a cluster can have at most {NODE_COUNT_MAX} nodes"),
            ));
        }
        if requested == 0 {
            let id = NodeId(self.next_node);
            self.next_node += 1;
            return Ok(id);
        }
        if self.nodes.contains_key(&NodeId(requested)) {
            return Err(Error::invalid(format!("the node id belongs to a node with another uuid: id={requested}")));
        }
        let was_forgotten = self.membership.is_formed() && requested < self.next_node;
        if requested > FOUNDING_NODE_MAX && !was_forgotten {
            return Err(Error::invalid(format!("the node id was not assigned to this node: id={requested}")));
        }
        Ok(NodeId(requested))
    }
}

fn check_address(address: &str) -> Result<(), Error> {
    if address.is_empty() || address.len() > ADDRESS_LEN_MAX || !address.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Error::invalid(format!(
            "node address must be 1 to {ADDRESS_LEN_MAX} printable characters without spaces: address={address:?}"
        )));
    }
    Ok(())
}
