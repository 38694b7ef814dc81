//! Builds the clusters that the parts plan for.

use cluster_model::scheduling::description::{Description, NodeDescription, VmDescription};
use cluster_model::{ClusterState, Command, Envelope, LogIndex, RequestId, Settings};
use serde_json::json;

pub fn node(name: &str, cpus: u32, memory_mib: u64) -> anyhow::Result<NodeDescription> {
    Ok(serde_json::from_value(
        json!({ "name": name, "cpus": cpus, "memory_mib": memory_mib }),
    )?)
}

pub fn vm(name: &str, node: &str, vcpus: u32, memory_mib: u64) -> anyhow::Result<VmDescription> {
    Ok(serde_json::from_value(
        json!({ "name": name, "node": node, "vcpus": vcpus, "memory_mib": memory_mib }),
    )?)
}

/// The size of the VM with this number, in MiB.
pub fn memory_mib(number: u64) -> u64 {
    2_048 + number % 7 * 512
}

/// Nodes that are 70 % full with 100 VMs each. The CPUs of every tenth node are overloaded.
pub fn uniform(nodes: u64) -> anyhow::Result<Description> {
    let mut cluster = Description {
        settings: Settings::default().for_new_cluster(),
        ..Description::default()
    };
    for at in 0..nodes {
        cluster
            .nodes
            .push(node(&format!("n{at}"), 128, 512 * 1_024)?);
        for number in at * 100..(at + 1) * 100 {
            cluster.vms.push(VmDescription {
                cpu_milli: if at % 10 == 0 { 1_150 } else { 300 },
                cpu_deviation_milli: Some(100 + (number % 5 * 50) as u32),
                priority: Some((number % 3 * 250) as u16),
                ..vm(
                    &format!("v{number}"),
                    &format!("n{at}"),
                    2,
                    memory_mib(number),
                )?
            });
        }
    }
    Ok(cluster)
}

/// Applies the next log entry.
pub fn apply(state: &mut ClusterState, command: Command) -> anyhow::Result<()> {
    let index = LogIndex(state.applied.0 + 1);
    let envelope = Envelope {
        request: RequestId(format!("bench/{}", index.0)),
        actor: "bench".into(),
        at_ms: index.0,
        asked: None,
        command,
    };
    state.apply(index, &envelope).into_result()?;
    Ok(())
}

/// The command that creates a VM with one disk and one NIC.
pub fn create(number: u64, volume: &str) -> anyhow::Result<Command> {
    let [.., a, b, c] = number.to_be_bytes();
    let spec = json!({
        "vcpus": 2,
        "memory_mib": memory_mib(number),
        "boot": cluster_model::Boot::SelfCheck { working_set_mib: 1, dirty_mib_s: 0 },
        "nics": [{ "bridge": "lan", "mac": format!("52:54:00:{a:02x}:{b:02x}:{c:02x}") }],
    });
    let disk = cluster_model::DiskSpec::new(
        cluster_model::Name::new(volume)?,
        format!("new-{number}.raw"),
        1 << 20,
    );
    Ok(Command::CreateVm {
        name: cluster_model::Name::new(format!("new-{number}"))?,
        spec: serde_json::from_value(spec)?,
        disks: vec![disk],
        desired: cluster_model::Desired::Running,
    })
}
