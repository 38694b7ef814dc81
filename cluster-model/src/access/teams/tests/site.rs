//! A cluster with the teams `shop` and `hr`, whose requests pass the leader's checks.

use super::names;
use crate::access::{AuditContext, CallerIdentity, Role};
use crate::ids::{LogIndex, NodeId, NodeRole, RequestId, VmId};
use crate::operations::{OperationCommand, Task};
use crate::testing::{World, disk, hash, name, qemu, spec};
use crate::{Command, Desired, DiskSpec, Envelope, Outcome, ReleaseReason, VmSpec};

pub(super) struct Site {
    pub(super) world: World,
    learner: NodeId,
}

pub(super) fn spec_of(team: &str) -> VmSpec {
    VmSpec {
        tags: names(team),
        ..spec(64)
    }
}

pub(super) fn start(task: Task) -> Command {
    Command::Operation(Box::new(OperationCommand::Start {
        task: Box::new(task),
        client_key: None,
        resume: false,
    }))
}

impl Site {
    pub(super) fn new() -> Site {
        let mut world = World::with_qemus(&[Some(qemu(10)), Some(qemu(10)), Some(qemu(10))]);
        let learner = world.let_in("l1", NodeRole::Learner);
        for (user, tags) in [("shop", "shop"), ("hr", "hr"), ("admin", "")] {
            world.done(Command::CreateAccessToken {
                id: user.into(),
                user: name(user),
                role: Role::Admin,
                tags: names(tags),
                secret_hash: hash(user),
                expires_at_ms: u64::MAX,
            });
        }
        Site { world, learner }
    }

    pub(super) fn caller(&self, user: &str) -> CallerIdentity {
        self.world.state.bearer(user, &hash(user), 0).unwrap()
    }

    /// Applies a command if the user may request it.
    pub(super) fn request(&mut self, user: &str, command: Command) -> Result<Outcome, String> {
        self.world.now_ms += 1;
        let index = LogIndex(self.world.state.applied.0 + 1);
        let envelope = Envelope {
            request: RequestId(format!("api/{}", index.0)),
            actor: user.into(),
            asked: Some(AuditContext {
                token: user.into(),
                ..AuditContext::default()
            }),
            ..self.world.envelope(command)
        };
        let (who, state) = (self.caller(user), &mut self.world.state);
        let verdict = state.may_propose(self.learner, Some(&who), &envelope);
        verdict.map_err(|denied| denied.to_string())?;
        let result = state.apply(index, &envelope).into_result();
        result.map(|it| it.1).map_err(|it| it.to_string())
    }

    /// Creates a running VM whose disk exists.
    pub(super) fn running(&mut self, label: &str, spec: VmSpec, node: u64) -> VmId {
        let vm = self.world.running_with(label, spec, NodeId(node));
        let token = self.world.token(vm);
        self.world.done(Command::DisksMade { vm, token });
        vm
    }

    /// Creates a stopped VM whose disk exists.
    pub(super) fn stopped(&mut self, label: &str, spec: VmSpec) -> VmId {
        let vm = self.running(label, spec, 1);
        self.world.desire(vm, Desired::Stopped);
        let expects = self.world.token(vm);
        self.world.done(Command::Release {
            vm,
            node: NodeId(1),
            expects,
            reason: ReleaseReason::Stopped,
        });
        vm
    }

    /// Returns the command that changes a VM and its disk.
    pub(super) fn change(
        &self,
        vm: VmId,
        edit: impl FnOnce(&mut VmSpec, &mut DiskSpec),
    ) -> Command {
        let known = self.world.vm(vm);
        let (mut wanted, mut disk) = (known.wanted(), disk(known.name.as_str()));
        disk.limits = wanted.disks[0].limits;
        edit(&mut wanted.spec, &mut disk);
        Command::DefineVm {
            vm,
            expects: known.defined,
            name: known.name.clone(),
            spec: wanted.spec,
            disks: vec![disk],
        }
    }
}
