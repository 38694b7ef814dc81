//! Tests both sides of the lease with a scripted log and monitors that record their calls.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cluster_model::{
    Boot, ClusterState, Command, Desired, Envelope, FIRST_NODE, Grant, Incarnation, LogIndex, Name,
    NodeFacts, NodeId, Outcome, RequestId, VmId, VmSpec, Why,
};
use proto::peer::{HeartbeatReply, HeartbeatRequest};

use super::deadlines::{Deadline, Deadlines};
use super::leader::{Leader, Quorum, answer};
use super::report::NodeReport;
use crate::base::clock::Clock;
use crate::raft::{Confirmed, ReadError, WaitError};
use crate::resources::host::monitors::MonitorError;
use crate::resources::node_lease::{Lease, LeaseView};

const INCARNATION: Incarnation = Incarnation(7);
const ABSENCE_MS: u32 = 60_000;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn done(state: &mut ClusterState, command: Command) -> Outcome {
    let index = state.applied.0 + 1;
    let envelope = Envelope {
        request: RequestId(index.to_string()),
        actor: "test".into(),
        at_ms: index,
        asked: None,
        command,
    };
    let reply = state.apply(LogIndex(index), &envelope);
    reply.into_result().unwrap().1
}

/// A cluster of one node that is up and has a VM.
fn cluster() -> (ClusterState, VmId) {
    let mut state = ClusterState::default();
    let address = "127.0.0.1:1".to_owned();
    let init = Command::InitCluster {
        id: "c".into(),
        name: name("test"),
        broker_uid: 5_000,
        node_name: name("n1"),
        address: address.clone(),
        level: 1,
    };
    done(&mut state, init);
    let register = Command::RegisterNode {
        node: FIRST_NODE,
        incarnation: INCARNATION,
        replaces: Incarnation(0),
        address,
        facts: NodeFacts {
            cpus: 8,
            memory_mib: 1_024,
            kvm: true,
            ..NodeFacts::default()
        },
    };
    done(&mut state, register);
    let spec = VmSpec::new(
        1,
        64,
        Boot::SelfCheck {
            working_set_mib: 4,
            dirty_mib_s: 0,
        },
    );
    let create = Command::CreateVm {
        name: name("web"),
        spec,
        disks: Vec::new(),
        desired: Desired::Running,
    };
    let Outcome::Vm(vm) = done(&mut state, create) else {
        panic!("no machine was made");
    };
    let start = Command::StartVm {
        vm,
        node: FIRST_NODE,
        expects: state.vms[&vm].ownership.token,
        why: Why::default(),
    };
    done(&mut state, start);
    (state, vm)
}

/// A log with scripted replies.
struct FakeQuorum {
    state: Arc<ClusterState>,
    confirmed: Result<Confirmed, ReadError>,
    applied: Result<(), WaitError>,
}

impl Quorum for FakeQuorum {
    fn me(&self) -> NodeId {
        FIRST_NODE
    }

    fn leader(&self) -> Option<NodeId> {
        Some(NodeId(9))
    }

    fn state(&self) -> Arc<ClusterState> {
        self.state.clone()
    }

    async fn confirm(&self) -> Result<Confirmed, ReadError> {
        self.confirmed.clone()
    }

    async fn applied(&self, _: u64) -> Result<(), WaitError> {
        self.applied.clone()
    }
}

impl FakeQuorum {
    fn led(term: u64) -> FakeQuorum {
        FakeQuorum {
            state: Arc::new(cluster().0),
            confirmed: Ok(Confirmed { term, index: 3 }),
            applied: Ok(()),
        }
    }

    async fn answer(&self, leader: &Leader) -> HeartbeatReply {
        let request = HeartbeatRequest {
            node_id: FIRST_NODE.0,
            incarnation: INCARNATION.0,
            sequence: 1,
            report: serde_json::to_vec(&NodeReport::default()).unwrap(),
            applied: self.state.applied.0,
            heard: 0,
        };
        answer(self, leader, &Clock::default(), request).await
    }
}

#[tokio::test]
async fn grant_requires_a_quorum_confirmation() {
    let leader = Leader::default();
    let granted = FakeQuorum::led(2).answer(&leader).await;
    let freeze_ms = cluster().0.settings.freeze_ms;
    assert_eq!((granted.lease_ms, granted.read_index), (freeze_ms, 3));
    let unconfirmed = FakeQuorum {
        confirmed: Err(ReadError::NoQuorum {
            why: "two of three are silent".into(),
        }),
        ..FakeQuorum::led(2)
    };
    let behind = FakeQuorum {
        applied: Err(WaitError::Stopped),
        ..FakeQuorum::led(2)
    };
    // A confirmation from term 1 arrives after the grant in term 2.
    let earlier = FakeQuorum::led(1);
    for (log, why) in [
        (unconfirmed, "two of three"),
        (behind, "stopped"),
        (earlier, "newer term"),
    ] {
        let refused = log.answer(&leader).await;
        assert_eq!(refused.lease_ms, 0, "{why}");
        assert!(refused.refused.contains(why), "{}", refused.refused);
        assert_eq!(refused.leader_id, 9, "where to ask instead");
    }
    assert!(leader.reports().borrow().contains_key(&FIRST_NODE));
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Call {
    Extended { deadline_ns: u64, session: u64 },
    Shortened { deadline_ns: u64, session: u64 },
}

#[derive(Clone)]
struct FakeMonitor {
    vm: VmId,
    done: Arc<Mutex<Vec<Call>>>,
    obeys: bool,
}

impl FakeMonitor {
    fn of(vm: VmId) -> FakeMonitor {
        FakeMonitor {
            vm,
            done: Arc::default(),
            obeys: true,
        }
    }

    fn write(&self, done: Call) -> Result<(), MonitorError> {
        if !self.obeys {
            return Err(MonitorError::Gone { nonce: 0 });
        }
        self.done.lock().unwrap().push(done);
        Ok(())
    }

    fn take(&self) -> Vec<Call> {
        std::mem::take(&mut self.done.lock().unwrap())
    }
}

impl Deadline for FakeMonitor {
    fn vm(&self) -> VmId {
        self.vm
    }

    fn token(&self) -> cluster_model::Token {
        cluster_model::Token(u32::MAX)
    }

    async fn extend(&self, deadline_ns: u64, session: u64) -> Result<(), MonitorError> {
        self.write(Call::Extended {
            deadline_ns,
            session,
        })
    }

    async fn shorten(&self, deadline_ns: u64, session: u64) -> Result<(), MonitorError> {
        self.write(Call::Shortened {
            deadline_ns,
            session,
        })
    }
}

const SENT_NS: u64 = 1_000_000_000;
const GRANT: Grant = Grant { lease_ms: 5_000 };
const DEADLINE_NS: u64 = SENT_NS + 5_000_000_000;

#[tokio::test]
async fn grant_extends_only_this_nodes_vms() {
    let (state, vm) = cluster();
    let lease = Lease::default();
    lease.registered(LogIndex(4));
    lease.registered(LogIndex(5));
    let (ours, taken) = (FakeMonitor::of(vm), FakeMonitor::of(VmId(vm.0 + 100)));
    let monitors = BTreeMap::from([(1, ours.clone()), (2, taken.clone())]);
    let mut deadlines = Deadlines::new(lease.clone());
    let sequence = lease.held().sending(SENT_NS);
    let now_ns = SENT_NS + 1;
    assert!(deadlines.granted(FIRST_NODE, &state, &monitors, sequence, GRANT, now_ns));
    let shown = LeaseView {
        deadline_ns: DEADLINE_NS,
        slack_ms: None,
    };
    assert_eq!(lease.view(), shown);
    assert!(!deadlines.next().await, "no deadline was moved back");
    let moved = Call::Extended {
        deadline_ns: DEADLINE_NS,
        session: 4,
    };
    assert_eq!(ours.take(), [moved]);
    assert_eq!(taken.take(), []);
    // The same reply a second time grants nothing.
    assert!(!deadlines.granted(FIRST_NODE, &state, &monitors, sequence, GRANT, now_ns));
    assert_eq!(lease.view(), shown);
}

#[tokio::test]
async fn absence_ends_after_every_shortening() {
    let (mut state, vm) = cluster();
    let absent = Command::Absent {
        node: FIRST_NODE,
        incarnation: INCARNATION,
        duration_ms: ABSENCE_MS,
    };
    done(&mut state, absent);
    let me = &state.nodes[&FIRST_NODE];
    let lease = Lease::default();
    let mut deadlines = Deadlines::new(lease.clone());
    // A lost VM's monitor is shortened too. An unresponsive monitor keeps the absence open.
    let (ours, taken) = (FakeMonitor::of(vm), FakeMonitor::of(VmId(vm.0 + 100)));
    let deaf = FakeMonitor {
        obeys: false,
        ..FakeMonitor::of(vm)
    };
    let mut monitors = BTreeMap::from([(1, ours.clone()), (2, taken.clone()), (3, deaf)]);
    let now_ns = SENT_NS + 1;
    assert_eq!(deadlines.end_absence(me, &monitors, now_ns), None);
    assert_eq!(ours.take(), [], "this life is not registered");
    lease.registered(LogIndex(6));
    let sequence = lease.held().sending(SENT_NS);
    assert!(deadlines.granted(NodeId(2), &state, &monitors, sequence, GRANT, now_ns));
    assert_eq!(deadlines.end_absence(me, &monitors, now_ns), None);
    let moved = [
        deadlines.next().await,
        deadlines.next().await,
        deadlines.next().await,
    ];
    assert_eq!(moved.iter().filter(|moved| **moved).count(), 2);
    let back = Call::Shortened {
        deadline_ns: DEADLINE_NS,
        session: 6,
    };
    assert_eq!((ours.take(), taken.take()), (vec![back], vec![back]));
    assert_eq!(
        deadlines.end_absence(me, &monitors, now_ns),
        None,
        "one monitor still goes by the absence"
    );
    monitors.remove(&3);
    let end = deadlines.end_absence(me, &monitors, now_ns);
    assert!(matches!(end, Some(Command::Returned { .. })), "{end:?}");
}

#[test]
fn a_volume_that_refuses_only_this_node_is_a_lost_path() {
    let (mut state, volume) = (cluster().0, cluster_model::VolumeId(9));
    state.level = cluster_model::LEVELS.newest;
    let report = |is_refused: bool| super::report::NodeReport {
        volumes_reached: Some([volume].into()),
        unwritable: is_refused.then_some(volume).into_iter().collect(),
        ..Default::default()
    };
    for is_shared in [false, true] {
        let reports = [(FIRST_NODE, report(true)), (NodeId(99), report(is_shared))];
        let observed = super::report::observed(&state, &Arc::new(reports.into()));
        assert_eq!(
            observed.nodes[&FIRST_NODE].volumes_down.is_empty(),
            is_shared
        );
    }
}
