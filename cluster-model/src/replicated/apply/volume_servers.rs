//! Applies the changes of the nodes that serve a volume, and of Baton's `noout` flags.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::specs::bad;
use super::{Applied, Entry};
use crate::ids::NodeId;
use crate::replicated::event::{Object, Severity};
use crate::replicated::reply::Outcome;
use crate::replicated::state::{
    ClusterState, HostDaemons, NooutFlag, Volume, VolumeKind, VolumeServers,
};
use crate::text::text;

impl ClusterState {
    pub(super) fn set_servers(
        &mut self,
        entry: &mut Entry<'_>,
        volume: &Volume,
        nodes: &BTreeSet<NodeId>,
    ) -> Applied {
        if volume.kind() == VolumeKind::Rbd {
            return bad("served_by", text!(CephReportsServers, name = volume.name));
        }
        let nodes = nodes
            .iter()
            .map(|it| (*it, HostDaemons::default()))
            .collect();
        self.replace_servers(entry, volume, VolumeServers { fsid: None, nodes })
    }

    pub(super) fn record_ceph(
        &mut self,
        entry: &mut Entry<'_>,
        volume: &Volume,
        servers: &VolumeServers,
    ) -> Applied {
        if volume.kind() != VolumeKind::Rbd || servers.fsid.is_none() {
            return bad("fsid", text!(NotInThatCeph, name = volume.name));
        }
        self.replace_servers(entry, volume, servers.clone())
    }

    fn replace_servers(
        &mut self,
        entry: &mut Entry<'_>,
        volume: &Volume,
        servers: VolumeServers,
    ) -> Applied {
        let mut names = Vec::new();
        for node in servers.nodes.keys() {
            names.push(self.node(*node)?.name.to_string());
        }
        let before = self.volume_servers.remove(&volume.id).unwrap_or_default();
        if !before.nodes.keys().eq(servers.nodes.keys()) {
            let detail = if names.is_empty() {
                text!(VolumeServedByNone, name = volume.name)
            } else {
                text!(VolumeServedBy, name = volume.name, nodes = names.join(", "))
            };
            let objects = vec![Object::Volume(volume.id)];
            self.note(
                entry,
                Severity::Info,
                objects,
                "volume.servers",
                detail,
                None,
            );
        }
        if servers != VolumeServers::default() {
            self.volume_servers.insert(volume.id, Arc::new(servers));
        }
        self.abandon_noout_flags(entry);
        Ok(Outcome::Volume(volume.id))
    }

    pub(super) fn record_noout(
        &mut self,
        entry: &mut Entry<'_>,
        volume: &Volume,
        flag: &NooutFlag,
        set: bool,
    ) -> Applied {
        let (is_changed, detail) = if set {
            self.node(flag.node)?;
            if !self.volumes_of_ceph(&flag.fsid).any(|it| it == volume.id) {
                return bad("fsid", text!(NotInThatCeph, name = volume.name));
            }
            let detail = text!(NooutSet, host = flag.crush_host);
            (self.noout_flags.insert(flag.clone()), detail)
        } else {
            let detail = text!(NooutEnded, host = flag.crush_host);
            (self.noout_flags.remove(flag), detail)
        };
        if is_changed {
            let objects = vec![Object::Volume(volume.id), Object::Node(flag.node)];
            self.note(entry, Severity::Info, objects, "volume.noout", detail, None);
        }
        Ok(Outcome::Nothing)
    }

    /// A host rejoins a recovered cluster as a new node, and only Ceph reports its servers again.
    pub(super) fn warn_of_forgotten_server(&mut self, entry: &mut Entry<'_>, node: NodeId) {
        for (volume, servers) in self.volume_servers.clone() {
            if servers.fsid.is_none() && servers.nodes.contains_key(&node) {
                let detail = text!(
                    VolumeServerForgotten,
                    name = self.volume_label(volume),
                    host = self.node_label(node)
                );
                let objects = vec![Object::Volume(volume)];
                self.note(
                    entry,
                    Severity::Warn,
                    objects,
                    "volume.servers",
                    detail,
                    None,
                );
            }
        }
    }

    /// Forgets the flags that no volume's key can clear any more, and tells the administrator.
    pub(super) fn abandon_noout_flags(&mut self, entry: &mut Entry<'_>) {
        for flag in self.noout_flags.clone() {
            if self.volumes_of_ceph(&flag.fsid).next().is_none() {
                self.noout_flags.remove(&flag);
                let detail = text!(NooutAbandoned, host = flag.crush_host);
                let objects = vec![Object::Node(flag.node)];
                self.note(entry, Severity::Warn, objects, "volume.noout", detail, None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{NodeRole, VolumeId};
    use crate::replicated::command::{Command, VolumeChange};
    use crate::testing::World;

    fn named(volume: VolumeId, nodes: &[NodeId]) -> Command {
        let nodes = nodes.iter().copied().collect();
        let change = VolumeChange::SetServers { nodes };
        Command::Volume { volume, change }
    }

    #[test]
    fn named_servers_are_checked_and_leave_with_their_node() {
        let mut world = World::new(1, 1_024);
        let (volume, node) = (world.volume(), world.let_in("nas", NodeRole::Learner));
        let pool = world.add_rbd_volume("pool");
        world.refused(named(pool, &[node]));
        world.refused(named(volume, &[NodeId(999)]));
        assert_eq!(named(volume, &[node]).level(), 5);

        world.done(named(volume, &[NodeId(1), node]));
        assert_eq!(world.state.volumes_served_by(node).count(), 1);
        world.done(Command::RemoveNode { node });
        assert!(
            world.state.volume_servers[&volume]
                .nodes
                .keys()
                .eq([&NodeId(1)])
        );
        world.done(named(volume, &[]));
        assert!(world.state.volume_servers.is_empty());
    }

    #[test]
    fn a_recovery_names_the_servers_that_it_forgets() {
        let mut world = World::new(2, 1_024);
        let volume = world.volume();
        world.done(named(volume, &[NodeId(2)]));
        world.done(Command::Recover {
            gone: [NodeId(2)].into(),
            heir: None,
            leaves_out: 0,
            says: String::new(),
        });
        let mut events = world.state.events.iter();
        assert!(events.any(|it| crate::worded(&it.detail).contains("was served by n2")));
    }

    #[test]
    fn a_flag_is_kept_while_a_volume_can_clear_it() {
        let mut world = World::new(1, 1_024);
        let node = world.let_in("n2", NodeRole::Learner);
        let pools = ["a", "b"].map(|it| world.add_rbd_volume(it));
        let noout = |set| {
            let (fsid, crush_host) = ("f".into(), "n2".into());
            let flag = NooutFlag {
                fsid,
                crush_host,
                node,
            };
            Command::Volume {
                volume: pools[0],
                change: VolumeChange::Noout { flag, set },
            }
        };
        world.refused(noout(true));
        for volume in pools {
            let servers = VolumeServers {
                fsid: Some("f".into()),
                nodes: [(node, HostDaemons::default())].into(),
            };
            let change = VolumeChange::CephFound { servers };
            world.done(Command::Volume { volume, change });
        }
        for set in [true, true, false, false, true] {
            world.done(noout(set));
            assert_eq!(world.state.noout_flags.len(), usize::from(set));
        }
        world.done(Command::RemoveNode { node });
        for volume in pools {
            assert_eq!(world.state.noout_flags.len(), 1);
            world.done(Command::RemoveVolume { volume });
        }
        assert!(world.state.noout_flags.is_empty() && world.state.volume_servers.is_empty());
        let mut events = world.state.events.iter();
        assert!(events.any(|it| crate::worded(&it.detail).contains("unset-group noout n2")));
    }
}
