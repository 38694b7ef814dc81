//! Two clusters whose nodes do their duties at once.

use crate::ids::{NodeId, SnapshotId, Token};
use crate::remote::protocol::{own_identity, refusal};
use crate::remote::{
    Allowance, PassPlan, RemoteCommand, ReplicaRequest, ReplicaResponse, Response, Target,
};
use crate::replica::sender::{self, Duty};
use crate::replica::*;
use crate::replicated::command::{Command, PreparationStep, ReleaseReason};
use crate::replicated::reply::Outcome;
use crate::replicated::state::{Desired, DiskSpec, MergeChange, SnapshotChange, Vm, VmSpec};
use crate::testing::{World, name};

const IDS: [&str; 2] = ["a", "b"];

pub(super) struct Sites {
    pub(super) worlds: [World; 2],
    /// The role on each site's volume.
    stored: [Option<SiteRole>; 2],
    passes: u64,
}

impl Sites {
    /// The first site runs `db`, and has just created its replica. It allows the second site nothing.
    pub(super) fn new(allows_stop: bool) -> Sites {
        let mut worlds = IDS.map(|id| {
            let mut world = World::new(2, 1_024);
            world.state.cluster.as_mut().unwrap().id = id.into();
            world
        });
        for at in [0, 1] {
            let identity = own_identity(&worlds[1 - at].state).unwrap();
            let volumes = (at == 1).then(|| name("shared")).into_iter().collect();
            let (name, allowance) = (
                name(&identity.id),
                Allowance {
                    volumes,
                    ..Allowance::default()
                },
            );
            worlds[at].done(
                RemoteCommand::Pair {
                    name,
                    identity,
                    allowance,
                }
                .into(),
            );
        }
        let vm = worlds[0].running("db", 64, NodeId(1));
        worlds[0].state.vms.get_mut(&vm).unwrap().disks[0].made = true;
        let create = ReplicaCommand::Create {
            vms: vec![(vm, ReplicaId(7))],
            target: Target {
                cluster: "b".into(),
                ..Target::default()
            },
            options: ReplicaOptions::default(),
            allows_stop,
        };
        worlds[0].done(create.into());
        Sites {
            worlds,
            stored: [None; 2],
            passes: 0,
        }
    }

    /// The second site has its first point.
    pub(super) fn replicating() -> Sites {
        let mut sites = Sites::new(true);
        assert_eq!(sites.pass(0, true), PassMethod::Data);
        sites.exchange(0);
        sites
    }

    pub(super) fn vm(&self, at: usize) -> &Vm {
        self.worlds[at].state.vm_named(&name("db")).unwrap()
    }

    pub(super) fn replica(&self, at: usize) -> &Replica {
        self.vm(at).replica.as_ref().unwrap()
    }

    pub(super) fn advance(&mut self, ms: u64) {
        self.worlds.iter_mut().for_each(|it| it.now_ms += ms);
    }

    pub(super) fn duty(&self, at: usize) -> Option<Duty> {
        sender::duty(&self.worlds[at].state, self.vm(at), self.worlds[at].now_ms)
    }

    pub(super) fn step(&mut self, at: usize, step: ReplicaStep) -> Outcome {
        let (vm, node) = (
            self.vm(at).id,
            self.worlds[at].state.replica_node(self.vm(at)).unwrap(),
        );
        self.worlds[at].done(ReplicaCommand::Step { vm, node, step }.into())
    }

    pub(super) fn set(&mut self, at: usize, change: ReplicaChange) {
        let vms = vec![self.vm(at).id];
        self.worlds[at].done(ReplicaCommand::Set { vms, change }.into());
    }

    pub(super) fn fail_over(&mut self, at: usize, point: Option<SnapshotId>) {
        let vms = vec![(self.vm(at).id, point)];
        self.worlds[at].done(ReplicaCommand::FailOver { vms }.into());
    }

    pub(super) fn specs(&self, at: usize) -> Vec<DiskSpec> {
        let disks = self.vm(at).disks.iter();
        disks
            .map(|it| DiskSpec::new(name("shared"), it.path.clone(), it.size_bytes))
            .collect()
    }

    pub(super) fn define(
        &mut self,
        at: usize,
        change: impl FnOnce(&mut VmSpec),
        disks: Vec<DiskSpec>,
    ) {
        let known = self.vm(at).clone();
        let (vm, expects, name, mut spec) = (known.id, known.defined, known.name, known.spec);
        change(&mut spec);
        self.worlds[at].done(Command::DefineVm {
            vm,
            expects,
            name,
            spec,
            disks,
        });
        self.settle(at);
    }

    pub(super) fn stop(&mut self, at: usize) {
        let vm = self.vm(at).id;
        self.worlds[at].desire(vm, Desired::Stopped);
        self.settle(at);
    }

    /// Does everything that the agent, the scheduler and the replica's node have to do, except for passes.
    pub(super) fn settle(&mut self, at: usize) {
        for _ in 0..100 {
            let Some(command) = self.next_command(at) else {
                match self.worlds[at]
                    .state
                    .vm_named(&name("db"))
                    .and_then(|_| self.duty(at))
                {
                    Some(Duty::WriteRole(volume, role)) => {
                        self.stored[at] = Some(role);
                        self.step(
                            at,
                            ReplicaStep::Recorded {
                                revision: role.revision,
                                volume,
                            },
                        );
                    }
                    Some(Duty::ReadRole(_)) => drop(self.step(
                        at,
                        ReplicaStep::Restored {
                            role: self.stored[at],
                        },
                    )),
                    Some(Duty::Settle) => drop(self.claim(at)),
                    _ => return,
                }
                continue;
            };
            self.worlds[at].done(command);
        }
        panic!("the site does not come to rest: {:?}", self.vm(at));
    }

    fn next_command(&self, at: usize) -> Option<Command> {
        let state = &self.worlds[at].state;
        if let Some(file) = state.leftovers.values().find(|it| !it.keep) {
            return Some(Command::FileGone {
                volume: file.volume,
                path: file.path.clone(),
                token: file.token,
            });
        }
        let known = state
            .vm_named(&name("db"))
            .filter(|it| it.replica.is_some())?;
        let (vm, token) = (known.id, known.ownership.token);
        let snapshot = |change| Some(Command::Snapshot { vm, change });
        let merge = |change| snapshot(SnapshotChange::Merge(change));
        if let Some(node) = state.preparing_node(known) {
            let disks = known
                .disks
                .iter()
                .map(|it| (it.id, it.grows_to.unwrap_or(it.size_bytes)))
                .collect();
            let step = match known.preparation.runner {
                None => PreparationStep::Begin {
                    node,
                    expects: token,
                    above: None,
                },
                Some(_) => PreparationStep::Finish {
                    node,
                    expects: token,
                    disks,
                },
            };
            return Some(Command::Prepare { vm, step });
        }
        if let Some(copy) = known.merge() {
            return merge(MergeChange::Copied {
                snapshot: copy.source.id,
                remaining: vec![0; copy.remaining.len()],
            });
        }
        let Some(node) = known.ownership.owner else {
            let may_start = known.desired == Desired::Running
                && state.replica_wait(known).is_none()
                && !known.is_held();
            let start = Command::StartVm {
                vm,
                node: NodeId(1),
                expects: token,
                why: crate::Why::rule("test"),
            };
            return may_start
                .then_some(start)
                .or_else(|| protocol::switch_steps(state).pop());
        };
        let (sealed, closed) = (
            known.unsealed(),
            [known.unneeded(), known.deleted_without_files()].concat(),
        );
        let retired = known.retirable(true);
        if known.desired == Desired::Stopped {
            Some(Command::Release {
                vm,
                node,
                expects: token,
                reason: ReleaseReason::Stopped,
            })
        } else if known.reverts_to.is_some() {
            snapshot(SnapshotChange::Reverted { token })
        } else if !known.ownership.activated {
            Some(Command::Activated { vm, node, token })
        } else if !sealed.is_empty() || !closed.is_empty() {
            merge(MergeChange::Release {
                token,
                sealed,
                closed,
            })
        } else if !retired.is_empty() {
            merge(MergeChange::Retire {
                token,
                snapshots: retired,
            })
        } else if !known.snapshots_made() {
            snapshot(SnapshotChange::Made {
                token,
                until: state.applied,
            })
        } else if known.first_pending_snapshot().is_some() {
            snapshot(SnapshotChange::Kept {
                token,
                snapshots: known.kept_up(),
                saved: None,
                quiesce: None,
            })
        } else if let Some(growth) = known.growth() {
            Some(Command::DisksGrown {
                vm,
                token,
                sizes: growth.sizes,
                told: growth.is_made,
            })
        } else {
            protocol::switch_steps(state).pop()
        }
    }

    /// Takes a token unless a node has one, and creates the missing snapshot files.
    pub(super) fn claim(&mut self, at: usize) -> Token {
        if self.replica(at).receiving.writer.is_none() {
            let expects = self.vm(at).ownership.token;
            self.step(
                at,
                ReplicaStep::Claim {
                    expects,
                    above: None,
                },
            );
        }
        let (token, until) = (self.vm(at).ownership.token, self.worlds[at].state.applied);
        self.step(at, ReplicaStep::Ready { token, until });
        token
    }

    pub(super) fn serve(&mut self, at: usize, request: &ReplicaRequest) -> Response {
        let (world, from) = (&mut self.worlds[at], IDS[1 - at]);
        match protocol::effect(&world.state, from, request) {
            Err(response) => return response,
            Ok(None) => {}
            Ok(Some(command)) => {
                if let Err(rejection) = world.ask(command).into_result() {
                    return refusal(&world.state, &rejection);
                }
            }
        }
        protocol::answer(&world.state, from, request)
    }

    /// One site's leader exchanges the reports, and both sites act on them.
    pub(super) fn exchange(&mut self, at: usize) -> Vec<ReplicaReport> {
        let (asked, peer) = (self.worlds[at].state.clone(), IDS[1 - at]);
        let request = ReplicaRequest::Reports(protocol::reports(&asked, peer));
        let Response::Replica(ReplicaResponse::Reports(reports)) = self.serve(1 - at, &request)
        else {
            panic!("no reports");
        };
        if let Some(command) = protocol::news(&asked, peer, &reports, Some(&asked)) {
            self.worlds[at].done(command);
        }
        [0, 1].into_iter().for_each(|at| self.settle(at));
        reports
    }

    /// Takes the tracker and the snapshot of the pass that is due.
    pub(super) fn prepare(&mut self, at: usize) -> PassId {
        loop {
            self.settle(at);
            self.passes += 1;
            match self.duty(at) {
                Some(Duty::Track) => self.step(
                    at,
                    ReplicaStep::Track {
                        pass: PassId(self.passes),
                    },
                ),
                Some(Duty::Capture(pass)) => self.step(at, ReplicaStep::Capture { pass }),
                Some(Duty::Send(pass)) => return pass.id,
                other => panic!("no pass is due: {other:?}"),
            };
        }
    }

    /// Announces the pass until the receiver's answer is final.
    pub(super) fn announce(&mut self, at: usize) -> Response {
        let pass = self.prepare(at);
        let bases: Vec<PassId> = self.vm(at).pass_bases(pass).map(|it| it.0).collect();
        let world = &self.worlds[at];
        let offer =
            sender::announcement(&world.state, self.vm(at), (pass, bases), world.now_ms).unwrap();
        let request = ReplicaRequest::Begin(Box::new(offer));
        for _ in 0..5 {
            match self.serve(1 - at, &request) {
                Response::Replica(ReplicaResponse::Repeat) | Response::Busy(_) => {
                    self.settle(1 - at)
                }
                other => return other,
            }
        }
        self.serve(1 - at, &request)
    }

    pub(super) fn begin(&mut self, at: usize) -> PassPlan {
        match self.announce(at) {
            Response::Replica(ReplicaResponse::Plan(plan)) => plan,
            other => panic!("no plan: {other:?}"),
        }
    }

    /// Completes the pass that is due.
    pub(super) fn pass(&mut self, at: usize, is_exact: bool) -> PassMethod {
        let (plan, pass) = (self.begin(at), self.prepare(at));
        let position = PassPosition {
            disk: plan.sources.len() as u32,
            offset: 0,
        };
        let token = self.claim(1 - at);
        self.step(
            1 - at,
            ReplicaStep::Written {
                token,
                since: plan.since,
                position,
                is_exact,
            },
        );
        assert_eq!(
            self.announce(at),
            Response::Replica(ReplicaResponse::Complete { is_point: is_exact })
        );
        let point_at_ms = is_exact.then_some(self.replica(at).sending.began_at_ms);
        self.step(at, ReplicaStep::Sent { pass, point_at_ms });
        [0, 1].into_iter().for_each(|at| self.settle(at));
        plan.method
    }

    /// Waits for the interval, and makes a point.
    pub(super) fn cycle(&mut self, at: usize) -> PassMethod {
        self.advance(300_000);
        self.pass(at, true)
    }

    /// Replaces a site's log, and lets it find its files unchanged, without their snapshots.
    pub(super) fn restore(&mut self, at: usize, backup: crate::ClusterState) {
        self.worlds[at].state = backup;
        self.worlds[at].recover();
        let vm = self.vm(at).id;
        let known = self.worlds[at].state.vms.get_mut(&vm).unwrap();
        (known.stale, known.unheard) = (None, None);
        self.settle(at);
    }
}
