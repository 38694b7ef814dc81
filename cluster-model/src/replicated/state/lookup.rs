//! Looks up nodes, VMs and volumes by ID, and names them in messages.

use std::collections::BTreeMap;

use crate::ids::{Name, NodeId, VmId, VolumeId};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, Node, Vm};
use crate::text::text;

impl ClusterState {
    pub(crate) fn node(&self, node: NodeId) -> Result<&Node, Rejection> {
        self.nodes.get(&node).ok_or_else(|| Rejection::Unknown {
            kind: "node".into(),
            what: node.to_string(),
        })
    }

    pub(crate) fn vm(&self, vm: VmId) -> Result<&Vm, Rejection> {
        self.vms.get(&vm).ok_or_else(|| Rejection::Unknown {
            kind: "vm".into(),
            what: vm.to_string(),
        })
    }

    /// Lists the names that a node had before it was renamed, newest first.
    pub(crate) fn former_names(&self, node: NodeId) -> impl Iterator<Item = &Name> {
        let names = self.scheduling.former_names.get(&node);
        names.into_iter().flatten().rev()
    }

    /// Selects a node's entry from a host's configuration, which may still use a former name.
    pub fn configured_for<'t, T>(
        &self,
        node: &Node,
        table: &'t BTreeMap<String, T>,
    ) -> Option<&'t T> {
        let mut names = std::iter::once(&node.name).chain(self.former_names(node.id));
        names.find_map(|name| table.get(name.as_str()))
    }

    /// Returns the node that had this name before it was renamed.
    pub fn node_formerly_named(&self, name: &str) -> Option<&Node> {
        let had_it = |node: &&Node| self.former_names(node.id).any(|it| it.as_str() == name);
        self.nodes.values().find(had_it)
    }

    /// Returns a node's name, or its ID if it was removed.
    pub fn node_label(&self, node: NodeId) -> String {
        if node == NodeId::REMOTE {
            return text!(AnotherCluster).to_owned();
        }
        self.nodes
            .get(&node)
            .map_or_else(|| node.to_string(), |node| node.name.to_string())
    }

    /// Returns a volume's name, or its ID if it was removed.
    pub fn volume_label(&self, volume: VolumeId) -> String {
        self.volumes
            .get(&volume)
            .map_or_else(|| volume.to_string(), |volume| volume.name.to_string())
    }

    /// Returns a VM's name, or its ID if it was deleted.
    pub fn vm_label(&self, vm: VmId) -> String {
        self.vms
            .get(&vm)
            .map_or_else(|| vm.to_string(), |vm| vm.name.to_string())
    }
}
