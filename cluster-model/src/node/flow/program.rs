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

use super::{DiskPosition, Flow};
use crate::feature_levels::{GUEST_TIMEOUTS, SNAPSHOT_MERGES};
use crate::ids::{MigrationId, SnapshotId, Token, VmId};
use crate::node::agent::{Act, MonitorView};
use crate::replicated::apply::disk_resize::Growth;
use crate::replicated::command::Command;
use crate::replicated::command::remote::RemoteCommand;
use crate::replicated::state::{
    Device, HotplugStep, MergeChange, MigrationState, QemuConfig, SnapshotChange, Vm,
};
use crate::safeguards::Safeguard;

/// One operation of an action. Most become the [`super::Step`] of the same name. A `u64` is the nonce that identifies a
/// monitor process.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Op {
    EnsureBroker,
    MakeDisks(Token, Option<MigrationId>),
    Propose(Box<Command>),
    /// Claims the VM's disks or, on a migration's destination, the disks that the VM will have there.
    Claim(Token, Option<MigrationId>),
    Settle,
    VerifyAndCommit(Token),
    LookAtDisks,
    /// Runs `LookAtDisks` if the storage has refused the VM's monitor.
    LookIfRefused,
    /// Stops and holds the VM if the confirmed state did not issue this token, which one of its files carries.
    HoldIfForeign(Token),
    /// Reverts the next part of the disks to the requested snapshot.
    Revert(Token, DiskPosition),
    /// Ends the action unless the confirmed state still assigns this merge to this node.
    StillMerging(SnapshotId),
    Merge(SnapshotId),
    /// Proposes an attempt to prepare the disks of a VM that has this token.
    BeginPreparation(Token),
    /// Ends the action unless the confirmed state still lets this node prepare the disks under this token.
    StillPreparing(Token),
    ClaimRetired(Token),
    CommitRetired(Token),
    /// Makes the selected monitor maintain exactly these snapshots as the guest writes.
    KeepSnapshots(Vec<SnapshotId>),
    /// Runs `KeepSnapshots`, unless the monitor already maintains all of these snapshots.
    KeepMore(Vec<SnapshotId>),
    /// Records in the log that the monitor maintains these snapshots, unless it is still saving memory for one.
    SayKept(u64, Token, Vec<SnapshotId>),
    TellWishes(u64),
    MakeNewDisk(Token, Device),
    SetDevices(u64),
    CopyDisks(u64, MigrationId),
    FetchFiles(MigrationId),
    AskCommit(MigrationId, Token),
    Build(Token, Option<MigrationId>),
    Built,
    Confirm,
    /// Replaces `Confirm` with the possibly stale state of the decision. Used only with a disabled safeguard.
    ConfirmByDecision,
    /// Checks that the confirmed state assigns the VM to this node under this token.
    Allowed(Token),
    /// Selects the action's monitor, with its last reported status.
    FindMonitor(u64),
    ClaimOfOneThatRan,
    ClaimByCutover(Token),
    /// Passes the token to the selected monitor.
    Rekey(Token),
    /// Builds the run permit and sends it to the monitor.
    Run,
    /// Refreshes the status of a monitor that seems never to have run, because its permit may have arrived late.
    LookAgain(u64),
    /// Ends the action if the monitor is now running under this node's current token.
    UnlessItRuns(u64),
    End(u64, String),
    /// Terminates the monitor that this action started.
    EndBuilt(&'static str),
    Stop(Token, bool),
    AwaitStop(Token),
    Refresh(Token),
    RefreshOne(u64),
    /// Proposes the command, unless the monitor with this token is now running.
    UnlessRunning(Token, Box<Command>),
    AskReady(MigrationId),
    /// Waits briefly before polling the destination again.
    Pause,
    Send(MigrationId),
    CancelSend(MigrationId),
    LearnClaimed(Token),
    Report(MigrationId),
    /// Consumes the answer to a wait that another operation issued.
    Waited,
}

/// Proposes to abort a migration.
pub(super) fn abort(migration: MigrationId, reason: &str) -> Op {
    propose(Command::AbortMigration {
        migration,
        reason: reason.to_owned(),
    })
}

pub(super) fn propose(command: Command) -> Op {
    Op::Propose(Box::new(command))
}

fn snapshots(vm: VmId, change: SnapshotChange) -> Op {
    propose(Command::Snapshot { vm, change })
}

pub(super) fn hotplug(vm: VmId, token: Token, step: HotplugStep) -> Op {
    propose(Command::Hotplug { vm, token, step })
}

pub(super) fn merge(vm: VmId, change: MergeChange) -> Op {
    snapshots(vm, SnapshotChange::Merge(change))
}

impl Flow {
    pub(super) fn program(&self, act: &Act) -> Vec<Op> {
        let me = self.me;
        let activated = |vm, token| {
            propose(Command::Activated {
                vm,
                node: me,
                token,
            })
        };
        match act.clone() {
            Act::Start { vm, token, settle } => {
                let Some(machine) = self.vm_record() else {
                    return vec![Op::Allowed(token)];
                };
                let mut ops = vec![Op::EnsureBroker];
                let asks = self.safeguards.hold(Safeguard::RecoveryAsksForDisks);
                if (machine.unheard.is_some() && asks) || self.state.has_shared_disk(machine) {
                    ops.push(Op::LookAtDisks);
                }
                ops.extend(self.make_files(machine, token));
                // Before its first permit a monitor only looks up its disks, so it can start in parallel with the
                // claim. A monitor that loads NVRAM or saved memory, or checks a disk's contents, must wait until the
                // disks are claimed and settled, because the previous owner could still change that data.
                let resumes = machine.resumes_from.is_some();
                let reads = resumes
                    || machine.pc().is_some_and(QemuConfig::has_nvram)
                    || machine.needs_blank_disk(self.state.level);
                let claims = self.safeguards.hold(Safeguard::ClaimBeforeRun);
                ops.extend((!reads || !claims).then_some(Op::Build(token, None)));
                if claims {
                    ops.push(Op::Claim(token, None));
                    ops.extend(self.settle(token, settle));
                    ops.extend(reads.then_some(Op::Build(token, None)));
                    ops.push(Op::Built);
                    ops.extend(resumes.then(|| snapshots(vm, SnapshotChange::Resumed { token })));
                    ops.push(self.confirm());
                    ops.push(Op::Run);
                } else {
                    ops.extend([Op::Built, self.confirm(), Op::Run, Op::Claim(token, None)]);
                }
                ops.push(activated(vm, token));
                ops
            }
            Act::Revert { vm, token, settle } => {
                let mut ops = vec![Op::EnsureBroker];
                let is_shared = |vm| self.state.has_shared_disk(vm);
                ops.extend(
                    self.vm_record()
                        .is_some_and(is_shared)
                        .then_some(Op::LookAtDisks),
                );
                // Create the files of pending snapshots first, so that they preserve the current disk contents.
                let machine = self.vm_record().into_iter();
                ops.extend(machine.flat_map(|machine| self.make_files(machine, token)));
                ops.push(Op::Claim(token, None));
                ops.extend(self.settle(token, settle));
                ops.extend(self.revert_from(token, DiskPosition::default()));
                ops.push(snapshots(vm, SnapshotChange::Reverted { token }));
                ops
            }
            Act::KeepSnapshots { vm, token, nonce } => {
                let Some(machine) = self.vm_record() else {
                    return Vec::new();
                };
                if let Some(Growth { sizes, is_made }) = machine.growth() {
                    // Record the new size before the guest sees it, so that the next owner opens disks of that size.
                    let grown = propose(Command::DisksGrown {
                        vm,
                        token,
                        sizes,
                        told: is_made,
                    });
                    return match is_made {
                        false => vec![Op::EnsureBroker, Op::MakeDisks(token, None), grown],
                        true => {
                            let notify = Op::KeepSnapshots(machine.kept_up());
                            vec![Op::FindMonitor(nonce), notify, grown]
                        }
                    };
                }
                if self.creates_files_first(machine) {
                    let mut ops = vec![Op::EnsureBroker];
                    ops.extend(self.make_files(machine, token));
                    return ops;
                }
                let kept = machine.kept_up();
                vec![
                    Op::FindMonitor(nonce),
                    Op::KeepSnapshots(kept.clone()),
                    Op::SayKept(nonce, token, kept),
                ]
            }
            Act::ReleaseSnapshots {
                vm,
                token,
                nonce,
                before,
            } => {
                let Some(machine) = self.vm_record() else {
                    return Vec::new();
                };
                let release = MergeChange::Release {
                    token,
                    sealed: machine.unsealed(),
                    closed: machine.unneeded(),
                };
                vec![
                    Op::FindMonitor(nonce),
                    Op::KeepSnapshots(machine.kept_up_before(before)),
                    merge(vm, release),
                ]
            }
            Act::AdvanceMerge { vm, change } => vec![merge(vm, change)],
            Act::SealSnapshots { vm, token } => {
                let Some(machine) = self.vm_record() else {
                    return Vec::new();
                };
                let claims = !self.state.files_to_seal(machine).is_empty();
                let mut ops = match (machine.ownership.settle, claims) {
                    (false, _) => Vec::new(),
                    (true, false) => vec![Op::Settle],
                    (true, true) => vec![
                        Op::EnsureBroker,
                        Op::ClaimRetired(token),
                        Op::Settle,
                        Op::CommitRetired(token),
                    ],
                };
                let release = MergeChange::Release {
                    token,
                    sealed: machine.unsealed(),
                    closed: Vec::new(),
                };
                ops.push(merge(vm, release));
                ops
            }
            Act::MergeSnapshot { .. } => match self.vm_record().and_then(Vm::merge) {
                Some(merge) => vec![
                    Op::EnsureBroker,
                    self.confirm(),
                    Op::StillMerging(merge.source.id),
                    Op::Merge(merge.source.id),
                ],
                None => Vec::new(),
            },
            Act::TellWishes { nonce, .. } => vec![Op::TellWishes(nonce)],
            Act::SetDevices { nonce, .. } => vec![Op::SetDevices(nonce)],
            Act::Hotplug { vm, token, step } => {
                let mut ops = Vec::new();
                if let (HotplugStep::Attach { device, .. }, Some(machine)) =
                    (&step, self.vm_record())
                {
                    let changes = self.state.device_changes(machine);
                    if changes.new_disk(*device).is_some_and(|disk| !disk.made) {
                        ops = vec![Op::EnsureBroker, Op::MakeNewDisk(token, *device)];
                    }
                }
                ops.push(hotplug(vm, token, step));
                ops
            }
            Act::CopyDisks {
                migration, nonce, ..
            } => {
                // The reserved token changes with each re-key, while the files keep the first one.
                let known = self.state.migrations.get(&migration);
                let copy = known.and_then(|known| known.disks.iter().find(|disk| !disk.made));
                copy.map_or(Vec::new(), |copy| {
                    vec![
                        Op::EnsureBroker,
                        Op::MakeDisks(copy.since, Some(migration)),
                        Op::CopyDisks(nonce, migration),
                    ]
                })
            }
            Act::SwitchDisks {
                migration, expects, ..
            } => {
                vec![propose(Command::SwitchDisks { migration, expects })]
            }
            Act::TakeUpToken {
                vm,
                token,
                settle,
                nonce,
            } => {
                let mut ops = vec![
                    Op::EnsureBroker,
                    Op::FindMonitor(nonce),
                    Op::Claim(token, None),
                ];
                ops.extend(self.settle(token, settle));
                ops.extend([
                    self.confirm(),
                    Op::Allowed(token),
                    Op::Rekey(token),
                    Op::Run,
                    activated(vm, token),
                ]);
                ops
            }
            Act::Thaw { nonce, .. } => vec![
                Op::FindMonitor(nonce),
                Op::ClaimOfOneThatRan,
                self.confirm(),
                Op::Run,
            ],
            Act::Kill { nonce, why, .. } => vec![Op::LookAgain(nonce), Op::End(nonce, why)],
            Act::DiscardIncoming { nonce, .. } => {
                vec![Op::End(nonce, "its migration was aborted".to_owned())]
            }
            Act::StopGuest { token, forced, .. } => {
                vec![Op::Stop(token, forced), Op::AwaitStop(token)]
            }
            Act::Rekey {
                vm,
                expects,
                settle,
                reason,
            } => {
                let command = Command::Rekey {
                    vm,
                    node: me,
                    expects,
                    above: None,
                    settle,
                    reason,
                };
                let mut ops = vec![
                    Op::Refresh(expects),
                    Op::UnlessRunning(expects, Box::new(command)),
                ];
                // Check that the storage responds first. An unanswered claim would make the new token unusable.
                let made = self.vm_record().is_some_and(Vm::disks_made);
                if made && (settle || self.work.failures > 0) {
                    ops.insert(0, Op::LookAtDisks);
                } else if made {
                    ops.insert(0, Op::LookIfRefused);
                }
                ops
            }
            Act::Release {
                vm,
                expects,
                reason,
            } => vec![propose(Command::Release {
                vm,
                node: me,
                expects,
                reason,
            })],
            Act::Activated { vm, token } => vec![activated(vm, token)],
            Act::Rebooted { vm, token, reboots } => vec![propose(Command::Rebooted {
                vm,
                node: me,
                token,
                reboots,
            })],
            Act::PrepareIncoming { migration, .. } => {
                match self
                    .state
                    .migrations
                    .get(&migration)
                    .map(|known| &known.state)
                {
                    Some(MigrationState::Active { reserved, .. }) => {
                        let along = self.state.migrations.get(&migration);
                        let mut ops = Vec::new();
                        if along.is_some_and(|it| !it.disks.is_empty() || it.is_import()) {
                            ops.push(Op::EnsureBroker);
                            ops.push(Op::MakeDisks(*reserved, Some(migration)));
                        }
                        ops.extend(match along.is_none_or(|it| it.is_live()) {
                            true => [Op::Build(*reserved, Some(migration)), Op::Built],
                            false => [
                                Op::FetchFiles(migration),
                                propose(RemoteCommand::Complete { migration }.into()),
                            ],
                        });
                        ops
                    }
                    _ => Vec::new(),
                }
            }
            Act::Send { migration, .. } => {
                match self
                    .state
                    .migrations
                    .get(&migration)
                    .map(|known| &known.state)
                {
                    Some(MigrationState::Active { .. }) => {
                        vec![Op::AskReady(migration), Op::Send(migration)]
                    }
                    _ => Vec::new(),
                }
            }
            Act::CancelSend { migration, .. } => vec![Op::CancelSend(migration)],
            Act::ClaimForCutover {
                reserved,
                migration,
                ..
            } => {
                if self.safeguards.hold(Safeguard::ClaimBeforeCutover) {
                    let claim = Op::Claim(reserved, Some(migration));
                    vec![claim, Op::LearnClaimed(reserved)]
                } else {
                    vec![Op::LearnClaimed(reserved)]
                }
            }
            Act::RenewToken {
                migration, burnt, ..
            } => vec![propose(Command::RenewMigrationToken { migration, burnt })],
            Act::ProposeCutover {
                migration, claimed, ..
            } if self.state.remotes.imports.contains_key(&migration) => {
                vec![Op::AskCommit(migration, claimed)]
            }
            Act::ProposeCutover {
                migration,
                expects,
                claimed,
                post_copy,
                ..
            } => {
                let mut ops = vec![propose(Command::Cutover {
                    migration,
                    expects,
                    claimed,
                    post_copy,
                })];
                if !self.safeguards.hold(Safeguard::ClaimBeforeCutover) {
                    ops.push(Op::Claim(claimed, Some(migration)));
                }
                ops
            }
            Act::EndPostCopy {
                migration, lost, ..
            } => vec![propose(Command::EndPostCopy { migration, lost })],
            Act::LeaveCopies { migration, .. } => {
                vec![propose(Command::LeaveCopies { migration })]
            }
            Act::ProposeAbort {
                migration, reason, ..
            } => vec![abort(migration, &reason)],
            Act::RunAfterCutover {
                vm, token, nonce, ..
            } => {
                let kept = self.vm_record().map(Vm::kept_up).unwrap_or_default();
                vec![
                    Op::FindMonitor(nonce),
                    Op::ClaimByCutover(token),
                    // The token may have been renewed since the monitor started.
                    Op::Rekey(token),
                    // Any snapshot taken since then must be active here before the guest writes.
                    Op::KeepMore(kept),
                    Op::Run,
                    activated(vm, token),
                ]
            }
            Act::ReportMigration { migration, .. } => vec![Op::Report(migration)],
        }
    }

    /// Returns one part of a revert. Each part confirms the token again, which sets its write deadline.
    pub(super) fn revert_from(&self, token: Token, from: DiskPosition) -> [Op; 3] {
        [self.confirm(), Op::Allowed(token), Op::Revert(token, from)]
    }

    /// Whether to create a running VM's missing snapshot files before updating its monitor.
    fn creates_files_first(&self, machine: &Vm) -> bool {
        // Creating files fails on a full volume, so steps that free space go first.
        let must_wait = match self.state.level >= SNAPSHOT_MERGES {
            true => machine.first_pending_snapshot().is_some() || machine.must_merge_first(),
            false => !machine.unneeded().is_empty() && machine.saving().is_none(),
        };
        !machine.snapshots_made() && !must_wait
    }

    /// Returns the operations that create missing disk and snapshot files and record them in the log.
    fn make_files(&self, machine: &Vm, token: Token) -> Vec<Op> {
        let vm = machine.id;
        let mut ops = Vec::new();
        if !machine.disks_made() || !machine.snapshots_made() {
            ops.push(Op::MakeDisks(token, None));
        }
        if !machine.disks_made() {
            ops.push(propose(Command::DisksMade { vm, token }));
        }
        if !machine.snapshots_made() {
            let until = self.state.applied;
            ops.push(snapshots(vm, SnapshotChange::Made { token, until }));
        }
        ops
    }

    /// See [`Op::SayKept`].
    pub(super) fn report_kept_snapshots(
        &self,
        monitor: Option<&MonitorView>,
        token: Token,
        kept: &[SnapshotId],
    ) -> Option<Op> {
        let machine = self.vm_record()?;
        let saved = match machine.saving() {
            None => None,
            Some(snapshot) => {
                let is_done =
                    |it: &&MonitorView| !it.attends.saving && it.snapshots.contains(&snapshot.id);
                monitor.filter(is_done)?.attends.saved
            }
        };
        let quiesce = monitor.and_then(|monitor| monitor.attends.quiesce);
        let change = SnapshotChange::Kept {
            token,
            snapshots: kept.to_vec(),
            saved,
            quiesce: quiesce.filter(|_| self.state.level >= GUEST_TIMEOUTS),
        };
        Some(snapshots(machine.id, change))
    }

    fn confirm(&self) -> Op {
        if self.safeguards.hold(Safeguard::ConfirmAfterClaim) {
            Op::Confirm
        } else {
            Op::ConfirmByDecision
        }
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
            ops.push(Op::VerifyAndCommit(token));
        }
        ops
    }
}
