//! Nodes claim the disks of VMs that were taken from their owner and are not restarted, which stops the old copy.
//! `cluster_model::ownership::storage_lease` decides whose turn it is.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_model::ownership::storage_lease::{is_turn_to_revoke, must_claim_to_revoke};
use cluster_model::replicated::state::FormerOwner;
use cluster_model::{
    Command, Disk, DiskId, Envelope, RequestId, SchedulingCommand, Token, Vm, VmId,
};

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
    open: BTreeMap<u64, Disk>,
    /// The disks that this attempt need not claim.
    fenced: Vec<DiskId>,
}

impl Revocation {
    fn unfenced<'a>(&self, vm: &'a Vm) -> impl Iterator<Item = &'a Disk> {
        (vm.disks.iter()).filter(move |disk| disk.made && !self.fenced.contains(&disk.id))
    }
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Idle,
    /// Finding the tokens of the disks.
    Looking,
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
                open: BTreeMap::new(),
                fenced: Vec::new(),
            });
            let is_turn = is_turn_to_revoke(&state, vm, node_id(node), (clock - it.seen_at) / MS);
            // The committed state stands in for a linearizable read.
            let is_current =
                self.has_a_leader(node) && self.truth.state.vms.get(&vm.id) == Some(vm);
            let next = match it.stage {
                Stage::Looking if it.open.is_empty() => {
                    let claims = it.unfenced(vm).next().is_some()
                        && mutant != Some(Mutant::RevokedWithoutClaim);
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
                    it.fenced.clear();
                    Some(Stage::Looking)
                }
                _ => None,
            };
            if let Some(stage) = next {
                let wait = match stage {
                    Stage::Waiting => state.settle_to_start(vm, 0).ms * MS,
                    _ => RETRY_INTERVAL,
                };
                (it.stage, it.until) = (stage, clock + wait);
                it.open = self.call_for_revocation(node, vm, &it);
            }
            revocations.insert(vm.id, it);
        }
        if let Some(daemon) = self.daemon(node) {
            daemon.revocations = revocations;
        }
    }

    /// Sends the storage calls of a stage, and returns their RPC numbers.
    fn call_for_revocation(
        &mut self,
        node: usize,
        vm: &Vm,
        it: &Revocation,
    ) -> BTreeMap<u64, Disk> {
        let stage = it.stage;
        self.trace(|| format!("n{} revokes the lease of {}: {stage:?}", node + 1, vm.id));
        let mut open = BTreeMap::new();
        for disk in it.unfenced(vm) {
            let (file, token) = (self.file(disk), vm.ownership.token);
            let call = match stage {
                Stage::Looking => Call::Look { file },
                Stage::Claiming => Call::Claim { file, token },
                Stage::Idle | Stage::Waiting => break,
            };
            let rpc = self.number();
            open.insert(rpc, disk.clone());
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
        let Some(it) = (daemon.revocations.values_mut()).find(|it| it.open.contains_key(&rpc))
        else {
            return false;
        };
        if let (Stage::Looking, Answer::Found { token, .. }) = (it.stage, answer)
            && !must_claim_to_revoke(&daemon.state, &it.open[&rpc], it.token, *token)
        {
            it.fenced.push(it.open[&rpc].id);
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
