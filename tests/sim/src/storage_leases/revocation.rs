//! Nodes claim the disks of VMs that were taken from their owner and are not restarted, which stops the old copy.
//! `cluster_model::ownership::storage_lease` decides whose turn it is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_model::ownership::storage_lease::is_turn_to_revoke;
use cluster_model::replicated::state::FormerOwner;
use cluster_model::{Command, Envelope, RequestId, SchedulingCommand, Token, Vm, VmId};

use crate::mutants::Mutant;
use crate::storage::{Answer, Call};
use crate::world::{Endpoint, MS, Message, S, World, node_id};

/// The timeout of a stage, and the interval between a node's attempts.
const RETRY_INTERVAL: u64 = 2 * S;

/// A node's attempts to revoke one storage lease. Times are on the host's clock.
#[derive(Debug)]
pub struct Revocation {
    /// The former owner's token.
    token: Token,
    seen_at: u64,
    stage: Stage,
    /// The end of the stage.
    until: u64,
    /// The calls of this stage that have not succeeded yet.
    open: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Idle,
    /// Finding the newest token on the files.
    Looking {
        newest: Token,
    },
    Claiming,
    /// Waiting for the storage lease to expire.
    Waiting,
}

impl World {
    pub(super) fn revoke_former_owners(&mut self, node: usize) {
        let (clock, mutant) = (self.clock(node), self.mutant);
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        let (state, mut known) = (
            daemon.state.clone(),
            std::mem::take(&mut daemon.revocations),
        );
        let mut revocations = BTreeMap::new();
        for vm in state.vms.records() {
            let Some(FormerOwner { token, .. }) = state.former_owner(vm) else {
                continue;
            };
            let known = known.remove(&vm.id).filter(|it| it.token == token);
            let mut it = known.unwrap_or(Revocation {
                token,
                seen_at: clock,
                stage: Stage::Idle,
                until: 0,
                open: BTreeSet::new(),
            });
            let is_turn = is_turn_to_revoke(&state, vm, node_id(node), (clock - it.seen_at) / MS);
            // The committed state stands in for a linearizable read.
            let is_current =
                self.has_a_leader(node) && self.truth.state.vms.get(&vm.id) == Some(vm);
            let next = match it.stage {
                Stage::Looking { newest } if it.open.is_empty() => {
                    let claims = newest <= token && mutant != Some(Mutant::RevokedWithoutClaim);
                    Some(if claims {
                        Stage::Claiming
                    } else {
                        Stage::Waiting
                    })
                }
                Stage::Claiming if it.open.is_empty() => Some(Stage::Waiting),
                _ if clock < it.until => None,
                Stage::Waiting => {
                    self.report_revocation(node, vm.id, token);
                    Some(Stage::Idle)
                }
                _ if is_turn && is_current && mutant != Some(Mutant::NoRevocation) => {
                    Some(Stage::Looking { newest: Token(0) })
                }
                _ => None,
            };
            if let Some(stage) = next {
                let wait = match stage {
                    Stage::Waiting => state.settle_to_start(vm, 0).ms * MS,
                    _ => RETRY_INTERVAL,
                };
                (it.stage, it.until) = (stage, clock + wait);
                it.open = self.call_for_revocation(node, vm, stage);
            }
            revocations.insert(vm.id, it);
        }
        if let Some(daemon) = self.daemon(node) {
            daemon.revocations = revocations;
        }
    }

    /// Sends the storage calls of a stage, and returns their RPC numbers.
    fn call_for_revocation(&mut self, node: usize, vm: &Vm, stage: Stage) -> BTreeSet<u64> {
        self.trace(|| format!("n{} revokes the lease of {}: {stage:?}", node + 1, vm.id));
        let mut open = BTreeSet::new();
        for disk in vm.disks.iter().filter(|disk| disk.made) {
            let (file, token) = (self.file(disk), vm.ownership.token);
            let call = match stage {
                Stage::Looking { .. } => Call::Look { file },
                Stage::Claiming => Call::Claim { file, token },
                Stage::Idle | Stage::Waiting => break,
            };
            let rpc = self.number();
            open.insert(rpc);
            let (from, to) = (Endpoint::Daemon(node), Endpoint::Server(file.server));
            self.send(from, to, Message::Call { rpc, call });
        }
        open
    }

    /// Handles a reply from the storage. Returns false if `rpc` belongs to no revocation.
    pub(crate) fn revocation_answered(&mut self, node: usize, rpc: u64, answer: &Answer) -> bool {
        let Some(daemon) = self.daemon(node) else {
            return false;
        };
        let Some(it) = (daemon.revocations.values_mut()).find(|it| it.open.contains(&rpc)) else {
            return false;
        };
        if let (Stage::Looking { newest }, Answer::Found { token, .. }) = (&mut it.stage, answer) {
            *newest = (*newest).max(*token);
        }
        if matches!(answer, Answer::Done { .. } | Answer::Found { .. }) {
            it.open.remove(&rpc);
        }
        true
    }

    fn report_revocation(&mut self, node: usize, vm: VmId, token: Token) {
        let Some(leader) = self.hosts[node].raft.leader else {
            return;
        };
        let rpc = self.number();
        let envelope = Arc::new(Envelope {
            request: RequestId(format!("n{}/{rpc}", node + 1)),
            actor: format!("node/n{}", node + 1),
            at_ms: self.wall_ms(node),
            asked: None,
            command: Command::Scheduling(SchedulingCommand::LeaseRevoked {
                vm,
                node: node_id(node),
                token,
            }),
        });
        let (from, to) = (Endpoint::Daemon(node), Endpoint::Daemon(leader));
        self.send(from, to, Message::Propose { rpc, envelope });
    }
}
