//! Lists the operations of a migration's actions, in the order in which the two nodes reach them.
//!
//! The destination claims the disks before it proposes the cutover, and runs the guest only after it has applied that
//! entry.

use crate::ids::{MigrationId, Token, VmId};
use crate::node::flow::Flow;
use crate::node::flow::op::{Nonce, Op, propose};
use crate::replicated::command::Command;
use crate::replicated::command::remote::RemoteCommand;
use crate::replicated::state::{MigrationState, Vm};
use crate::safeguards::Safeguard;

impl Flow {
    /// Destination: creates the new files, and starts the receiving monitor or fetches the files of a stopped VM.
    pub(super) fn prepare_incoming(&self, migration: MigrationId) -> Vec<Op> {
        let Some(known) = self.state.migrations.get(&migration) else {
            return Vec::new();
        };
        let MigrationState::Active { reserved, .. } = known.state else {
            return Vec::new();
        };
        let (token, incoming) = (reserved, Some(migration));
        let mut ops = Vec::new();
        if !known.disks.is_empty() || known.is_import() {
            ops.extend([Op::EnsureBroker, Op::PrepareDisks { token, incoming }]);
        }
        if known.is_live() {
            ops.extend([Op::SpawnMonitor { token, incoming }, Op::AwaitMonitor]);
        } else {
            ops.push(Op::FetchFiles { migration });
            ops.push(propose(RemoteCommand::Complete { migration }.into()));
        }
        ops
    }

    /// Source: waits for the destination, and starts the transfer.
    pub(super) fn send_when_ready(&self, migration: MigrationId) -> Vec<Op> {
        let known = self.state.migrations.get(&migration);
        match known.map(|known| &known.state) {
            Some(MigrationState::Active { .. }) => {
                vec![Op::PollDestination { migration }, Op::Send { migration }]
            }
            _ => Vec::new(),
        }
    }

    /// Destination: locks the paused source out of the disks.
    pub(super) fn claim_for_cutover(&self, migration: MigrationId, reserved: Token) -> Vec<Op> {
        if self.safeguards.hold(Safeguard::ClaimBeforeCutover) {
            let claim = Op::Claim {
                token: reserved,
                incoming: Some(migration),
            };
            vec![claim, Op::RecordClaim { token: reserved }]
        } else {
            vec![Op::RecordClaim { token: reserved }]
        }
    }

    /// Destination: proposes the transfer of ownership. For an import, the source cluster's log decides.
    pub(super) fn cut_over(
        &self,
        migration: MigrationId,
        expects: Token,
        claimed: Token,
        post_copy: bool,
    ) -> Vec<Op> {
        if self.state.remotes.imports.contains_key(&migration) {
            return vec![Op::RequestRemoteCutover {
                migration,
                token: claimed,
            }];
        }
        let mut ops = vec![propose(Command::Cutover {
            migration,
            expects,
            claimed,
            post_copy,
        })];
        if !self.safeguards.hold(Safeguard::ClaimBeforeCutover) {
            ops.push(Op::Claim {
                token: claimed,
                incoming: Some(migration),
            });
        }
        ops
    }

    /// Destination: resumes the guest once the cutover is applied.
    pub(super) fn run_after_cutover(&self, vm: VmId, token: Token, nonce: Nonce) -> Vec<Op> {
        let kept = self.vm_record().map(Vm::kept_up).unwrap_or_default();
        vec![
            Op::SelectMonitor { nonce },
            Op::ProveClaimByCutover { token },
            // The token may have been renewed since the monitor started.
            Op::RekeyMonitor { token },
            // Any snapshot taken since then must be active here before the guest writes.
            Op::EnsureSnapshots { kept },
            Op::Run,
            self.activated(vm, token),
        ]
    }

    /// Copies the disks of a VM that stays on its node.
    pub(super) fn copy_disks(&self, migration: MigrationId, nonce: Nonce) -> Vec<Op> {
        // The reserved token changes with each re-key, while the files keep the first one.
        let known = self.state.migrations.get(&migration);
        let copy = known.and_then(|known| known.disks.iter().find(|disk| !disk.made));
        copy.map_or(Vec::new(), |copy| {
            vec![
                Op::EnsureBroker,
                Op::PrepareDisks {
                    token: copy.since,
                    incoming: Some(migration),
                },
                Op::CopyDisks { nonce, migration },
            ]
        })
    }
}
