//! A cluster state with as many VMs as docs/reference/limits.md allows.

use cluster_model::{
    Boot, ClusterState, Command, Desired, DiskSpec, Envelope, FenceClass, LEVELS, LogIndex, Name,
    Outcome, Rejection, RequestId, VmId, VmSpec,
};

const VMS: u64 = 100_000;
/// The limit of a Raft snapshot and of a cluster backup.
const STATE_BYTES_MAX: usize = 1 << 30;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn apply(state: &mut ClusterState, command: Command) -> Result<Outcome, Box<Rejection>> {
    let index = state.applied.0 + 1;
    let envelope = Envelope {
        request: RequestId(index.to_string()),
        actor: "test".into(),
        at_ms: index,
        asked: None,
        command,
    };
    Ok(state.apply(LogIndex(index), &envelope).into_result()?.1)
}

fn create(label: &str) -> Command {
    let boot = Boot::SelfCheck {
        working_set_mib: 4,
        dirty_mib_s: 0,
    };
    Command::CreateVm {
        name: name(label),
        spec: VmSpec::new(1, 64, boot),
        disks: vec![DiskSpec::new(
            name("shared"),
            format!("{label}.raw"),
            16 << 20,
        )],
        desired: Desired::Running,
    }
}

#[test]
fn the_most_vms_fit_a_snapshot_and_load_again() {
    let mut state = ClusterState::default();
    let init = Command::InitCluster {
        id: "c".into(),
        name: name("test"),
        broker_uid: 60_000,
        node_name: name("n1"),
        address: "127.0.0.1:1".into(),
        level: LEVELS.newest,
    };
    let volume = Command::AddVolume {
        name: name("shared"),
        url: "nfs://127.0.0.1/shared".into(),
        uuid: "v".into(),
        fence: FenceClass::GidToken,
        settle_ms: 0,
        size_bytes: 1 << 50,
        nodes: Default::default(),
        tls_ca: None,
    };
    for command in [init, volume, create("first")] {
        apply(&mut state, command).unwrap();
    }
    let first = state.vms.named(&name("first")).unwrap().clone();
    for number in 2..VMS {
        let mut vm = first.clone();
        (vm.id, vm.name) = (VmId(VMS + number), name(&format!("vm{number}")));
        vm.disks[0].path = format!("vm{number}.raw");
        state.vms.insert(vm.id, vm);
    }
    apply(&mut state, create("last")).unwrap();

    let mut encoded = Vec::new();
    cluster_model::json::append(&mut encoded, &state).unwrap();
    assert!(encoded.len() < STATE_BYTES_MAX, "{}", encoded.len());
    drop(state);
    let mut state: ClusterState = cluster_model::json::decode(&encoded).unwrap();
    let refusal = apply(&mut state, create("surplus")).unwrap_err();
    assert!(
        matches!(*refusal, Rejection::TooLarge { max: VMS, .. }),
        "{refusal}"
    );
}
