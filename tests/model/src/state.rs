//! The global state: the log, three nodes and the storage server.

use crate::host::{Guest, Host, Hypervisor, Node};
use crate::log::{Log, Phase, Token};
use crate::storage::{Group, Storage};

/// Everything that a step may depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub log: Log,
    /// The nodes, by [`Node`].
    pub hosts: [Host; 3],
    pub storage: Storage,
    /// The newest token that a guest began to run under.
    pub newest_run: Token,
    /// A WRITE landed after a guest had begun to run under a newer token.
    pub landed_late: bool,
    /// Whether a frame from a stale copy reached the network.
    pub stray_frame: bool,
    /// Whether only a gate blocked a guest's effect, although its hypervisor was not faulty.
    pub gates_alone: bool,
    /// Faults so far.
    pub faults: u8,
}

impl State {
    /// Creates a state in which the source runs the VM and has claimed its file under token 1.
    pub fn new(group: Group) -> State {
        let mut hosts = [Host::IDLE; 3];
        hosts[Node::Source as usize] = Host {
            guest: Guest::Running,
            token: 1,
            image: 1,
            begun: 1,
            ..Host::IDLE
        };
        State {
            log: Log::new(),
            hosts,
            storage: Storage::new(group),
            newest_run: 1,
            landed_late: false,
            stray_frame: false,
            gates_alone: false,
            faults: 0,
        }
    }

    pub fn host(&self, node: Node) -> &Host {
        &self.hosts[node as usize]
    }

    pub fn host_mut(&mut self, node: Node) -> &mut Host {
        &mut self.hosts[node as usize]
    }

    /// Whether the guest on `node` executes under a permit.
    pub fn runs(&self, node: Node) -> bool {
        self.host(node).guest == Guest::Running
    }

    /// Whether it executes without one.
    pub fn runs_by_itself(&self, node: Node) -> bool {
        matches!(
            self.host(node).hypervisor,
            Hypervisor::Faulty | Hypervisor::Provoked
        )
    }

    /// Counts the copies that execute under a permit.
    pub fn running(&self) -> usize {
        Node::ALL
            .into_iter()
            .filter(|&node| self.runs(node))
            .count()
    }

    /// Whether `node` owns the VM, and its monitor has the current memory image.
    pub fn is_live(&self, node: Node) -> bool {
        let host = self.host(node);
        let ours = self.log.owner == Some(node);
        match host.guest {
            Guest::None => false,
            Guest::Receiving => {
                ours && self.log.migration.phase == Phase::CutOver
                    && self.log.image == self.log.migration.reserved
            }
            Guest::Running | Guest::Frozen | Guest::Held | Guest::Quiet => {
                ours && self.log.image == host.image
            }
        }
    }

    /// Whether the log forbids the monitor on `node` ever to run again.
    pub fn is_void(&self, node: Node) -> bool {
        let receives = self.host(node).guest == Guest::Receiving && self.log.migrating();
        self.host(node).guest != Guest::None && !receives && !self.is_live(node)
    }

    /// Whether a WRITE of the guest on `node`, under its present token, has no answer.
    pub fn unanswered(&self, node: Node) -> bool {
        let token = self.host(node).token;
        self.storage
            .writes()
            .any(|write| write.node == node && write.token == token)
    }

    /// Whether `node` is involved with the VM. Faults on other nodes change nothing.
    pub fn has_part(&self, node: Node) -> bool {
        let host = self.host(node);
        host.guest != Guest::None || host.claim != 0 || self.log.owner == Some(node)
    }
}
