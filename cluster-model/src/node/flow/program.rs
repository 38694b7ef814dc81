//! Lists the operations that carry out each action of the node agent. [`Flow::next`] runs them in order.
//!
//! The order ensures that two hosts never run a VM or write to its disks at the same time:
//!
//! 1. *Claim*: set the new fencing token on every disk file, so that the storage rejects older tokens.
//! 2. *Settle*: after a takeover, wait for writes that the storage had already accepted, then flush them.
//! 3. *Confirm*: check with a quorum that the token is still current, because ownership may have changed meanwhile.
//! 4. *Run*: give the VM's monitor process a run permit.
//!
//! In a live migration, the destination claims the disks before it proposes the *cutover*, the log entry that transfers
//! ownership. The applied entry then serves as the confirmation. A *re-key* gives the same owner a new token.
//!
//! Each operation takes earlier results (the claim, the confirmation, the selected monitor) from the flow's proofs.
//! Branches for disabled safeguards run only in tests and the simulation.

mod migration;
mod snapshots;

use super::Flow;
use super::op::{
    Nonce, Op, propose, propose_abort, propose_hotplug, propose_merge, propose_snapshot,
};
use crate::ids::{Token, VmId};
use crate::node::agent::Act;
use crate::replicated::command::Command;
use crate::replicated::state::{HotplugStep, QemuConfig, SnapshotChange, Vm};
use crate::safeguards::Safeguard;

impl Flow {
    /// Returns the operations of an action.
    pub(super) fn program(&self, act: &Act) -> Vec<Op> {
        let node = self.me;
        match act.clone() {
            // Ownership.
            Act::Start { vm, token, settle } => self.start(vm, token, settle),
            Act::TakeUpToken {
                vm,
                token,
                settle,
                nonce,
            } => self.adopt_token(vm, token, settle, Nonce(nonce)),
            Act::Thaw { nonce, .. } => self.thaw(Nonce(nonce)),
            Act::Rekey {
                vm,
                expects,
                settle,
                reason,
            } => self.request_token(vm, expects, settle, reason),
            Act::Activated { vm, token } => vec![self.activated(vm, token)],
            Act::Release {
                vm,
                expects,
                reason,
            } => vec![propose(Command::Release {
                vm,
                node,
                expects,
                reason,
            })],

            // Monitors.
            Act::TellWishes { nonce, .. } => vec![Op::SendPowerRequests {
                nonce: Nonce(nonce),
            }],
            Act::SetDevices { nonce, .. } => vec![Op::SetDevices {
                nonce: Nonce(nonce),
            }],
            Act::Hotplug { vm, token, step } => self.hotplug(vm, token, step),
            Act::Rebooted { vm, token, reboots } => vec![propose(Command::Rebooted {
                vm,
                node,
                token,
                reboots,
            })],
            Act::StopGuest { token, forced, .. } => {
                vec![Op::StopGuest { token, forced }, Op::AwaitStop { token }]
            }
            Act::Kill { nonce, why, .. } => {
                let nonce = Nonce(nonce);
                vec![
                    Op::RefreshIfUnstarted { nonce },
                    Op::Terminate { nonce, why },
                ]
            }

            // Snapshots.
            Act::Revert { vm, token, settle } => self.revert(vm, token, settle),
            Act::KeepSnapshots { vm, token, nonce } => self.keep_snapshots(vm, token, Nonce(nonce)),
            Act::ReleaseSnapshots {
                vm,
                token,
                nonce,
                before,
            } => self.release_snapshots(vm, token, Nonce(nonce), before),
            Act::SealSnapshots { vm, token } => self.seal_snapshots(vm, token),
            Act::MergeSnapshot { .. } => self.merge_snapshot(),
            Act::AdvanceMerge { vm, change } => vec![propose_merge(vm, change)],

            // Migration.
            Act::PrepareIncoming { migration, .. } => self.prepare_incoming(migration),
            Act::Send { migration, .. } => self.send_when_ready(migration),
            Act::ClaimForCutover {
                reserved,
                migration,
                ..
            } => self.claim_for_cutover(migration, reserved),
            Act::RenewToken {
                migration, burnt, ..
            } => vec![propose(Command::RenewMigrationToken { migration, burnt })],
            Act::ProposeCutover {
                migration,
                expects,
                claimed,
                post_copy,
                ..
            } => self.cut_over(migration, expects, claimed, post_copy),
            Act::RunAfterCutover {
                vm, token, nonce, ..
            } => self.run_after_cutover(vm, token, Nonce(nonce)),
            Act::EndPostCopy {
                migration, lost, ..
            } => vec![propose(Command::EndPostCopy { migration, lost })],
            Act::ReportMigration { migration, .. } => vec![Op::ReportMigration { migration }],
            Act::CopyDisks {
                migration, nonce, ..
            } => self.copy_disks(migration, Nonce(nonce)),
            Act::SwitchDisks {
                migration, expects, ..
            } => {
                vec![propose(Command::SwitchDisks { migration, expects })]
            }
            Act::ProposeAbort {
                migration, reason, ..
            } => vec![propose_abort(migration, &reason)],
            Act::CancelSend { migration, .. } => vec![Op::CancelSend { migration }],
            Act::DiscardIncoming { nonce, .. } => {
                vec![Op::Terminate {
                    nonce: Nonce(nonce),
                    why: "its migration was aborted".to_owned(),
                }]
            }
            Act::LeaveCopies { migration, .. } => {
                vec![propose(Command::LeaveCopies { migration })]
            }
        }
    }

    fn start(&self, vm: VmId, token: Token, settle: bool) -> Vec<Op> {
        let Some(record) = self.vm_record() else {
            return vec![Op::CheckOwnership { token }];
        };
        let mut ops = vec![Op::EnsureBroker];
        let asks = self.safeguards.hold(Safeguard::RecoveryAsksForDisks);
        if (record.unheard.is_some() && asks) || self.state.has_shared_disk(record) {
            ops.push(Op::ReadDiskTokens);
        }
        ops.extend(self.create_files(record, token));
        // Before its first permit a monitor only looks up its disks, so it can start in parallel with the
        // claim. A monitor that loads NVRAM or saved memory, or checks a disk's contents, must wait until the
        // disks are claimed and settled, because the previous owner could still change that data.
        let resumes = record.resumes_from.is_some();
        let reads = resumes
            || record.pc().is_some_and(QemuConfig::has_nvram)
            || record.needs_blank_disk(self.state.level);
        let spawn = || Op::SpawnMonitor {
            token,
            incoming: None,
        };
        let claims = self.safeguards.hold(Safeguard::ClaimBeforeRun);
        ops.extend((!reads || !claims).then(spawn));
        if claims {
            ops.push(Op::claim(token));
            ops.extend(self.settle(token, settle));
            ops.extend(reads.then(spawn));
            ops.push(Op::AwaitMonitor);
            ops.extend(resumes.then(|| propose_snapshot(vm, SnapshotChange::Resumed { token })));
            ops.push(self.confirm());
            ops.push(Op::Run);
        } else {
            ops.extend([Op::AwaitMonitor, self.confirm(), Op::Run, Op::claim(token)]);
        }
        ops.push(self.activated(vm, token));
        ops
    }

    /// Resumes an existing monitor under a new token.
    fn adopt_token(&self, vm: VmId, token: Token, settle: bool, nonce: Nonce) -> Vec<Op> {
        let mut ops = vec![
            Op::EnsureBroker,
            Op::SelectMonitor { nonce },
            Op::claim(token),
        ];
        ops.extend(self.settle(token, settle));
        ops.extend([
            self.confirm(),
            Op::CheckOwnership { token },
            Op::RekeyMonitor { token },
            Op::Run,
            self.activated(vm, token),
        ]);
        ops
    }

    /// Resumes a frozen monitor whose token has not changed.
    fn thaw(&self, nonce: Nonce) -> Vec<Op> {
        vec![
            Op::SelectMonitor { nonce },
            Op::ProveClaimByMonitor,
            self.confirm(),
            Op::Run,
        ]
    }

    /// Asks the log for a new token.
    fn request_token(&self, vm: VmId, expects: Token, settle: bool, reason: String) -> Vec<Op> {
        let command = Command::Rekey {
            vm,
            node: self.me,
            expects,
            above: None,
            settle,
            reason,
        };
        let mut ops = vec![
            Op::RefreshByToken { token: expects },
            Op::ProposeUnlessRunning {
                token: expects,
                command: Box::new(command),
            },
        ];
        // Check that the storage responds first. An unanswered claim would make the new token unusable.
        let made = self.vm_record().is_some_and(Vm::disks_made);
        if made && (settle || self.work.failures > 0) {
            ops.insert(0, Op::ReadDiskTokens);
        } else if made {
            ops.insert(0, Op::ReadDiskTokensIfRefused);
        }
        ops
    }

    fn hotplug(&self, vm: VmId, token: Token, step: HotplugStep) -> Vec<Op> {
        let mut ops = Vec::new();
        if let (HotplugStep::Attach { device, .. }, Some(record)) = (&step, self.vm_record()) {
            let changes = self.state.device_changes(record);
            if changes.new_disk(*device).is_some_and(|disk| !disk.made) {
                ops = vec![
                    Op::EnsureBroker,
                    Op::CreateDisk {
                        token,
                        device: *device,
                    },
                ];
            }
        }
        ops.push(propose_hotplug(vm, token, step));
        ops
    }

    /// Returns the operations that create missing disk and snapshot files and record them in the log.
    fn create_files(&self, record: &Vm, token: Token) -> Vec<Op> {
        let vm = record.id;
        let mut ops = Vec::new();
        if !record.disks_made() || !record.snapshots_made() {
            ops.push(Op::prepare_disks(token));
        }
        if !record.disks_made() {
            ops.push(propose(Command::DisksMade { vm, token }));
        }
        if !record.snapshots_made() {
            let until = self.state.applied;
            ops.push(propose_snapshot(vm, SnapshotChange::Made { token, until }));
        }
        ops
    }

    /// Returns the operations that, after a takeover, wait for the previous owner's in-flight writes and flush them to
    /// stable storage.
    pub(super) fn settle(&self, token: Token, settle: bool) -> Vec<Op> {
        let has_disks = self.vm_record().is_some_and(|vm| !vm.disks.is_empty());
        if !settle {
            return Vec::new();
        }
        if !has_disks {
            return Vec::from_iter(
                self.state
                    .scheduling
                    .had_storage_leases
                    .then_some(Op::Settle),
            );
        }
        let mut ops = Vec::new();
        if self.safeguards.hold(Safeguard::SettleOnTakeover) {
            ops.push(Op::Settle);
        }
        if self.safeguards.hold(Safeguard::CommitOnTakeover) {
            ops.push(Op::VerifyAndCommit { token });
        }
        ops
    }

    fn confirm(&self) -> Op {
        if self.safeguards.hold(Safeguard::ConfirmAfterClaim) {
            Op::Confirm
        } else {
            Op::AssumeConfirmed
        }
    }

    fn activated(&self, vm: VmId, token: Token) -> Op {
        let node = self.me;
        propose(Command::Activated { vm, node, token })
    }
}
