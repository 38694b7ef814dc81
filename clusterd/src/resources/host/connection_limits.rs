//! Compares the connections that the cluster needs to an NFS server with the default limits, for `volume add` and `volume check`.
//!
//! A client cannot query the server's limit, and probing it would evict the connections of running VMs.

use std::collections::BTreeMap;

use cluster_model::ownership::isolation::heartbeat_volumes;
use cluster_model::{ClusterState, NodeId, VolumeId};
use storage_disk::dialer::reserved;
use storage_disk::volume::VolumeAddress;

/// The default of nfs-utils 2.6.
const DEFAULT_THREADS: usize = 8;
/// Enough for 500 VMs with four open files each.
const RECOMMENDED_THREADS: usize = 128;

/// Returns report lines about the server of the volume at `url`; none for other kinds of volumes.
pub fn report(state: &ClusterState, url: &str) -> String {
    let Some(host) = server(url) else {
        return String::new();
    };
    let volumes = state
        .volumes
        .values()
        .filter(|volume| server(&volume.url).as_ref() == Some(&host));
    let volumes: Vec<VolumeId> = volumes.map(|volume| volume.id).collect();
    // A broker has one connection to each volume, and another for heartbeats.
    let has_heartbeats = state.settings.storage_leases && state.nodes.len() > 1;
    let of_broker = |node: NodeId| {
        let reached = state.volumes.values().filter(|it| it.reaches(node));
        let heartbeats = heartbeat_volumes(state, node).filter(|_| has_heartbeats);
        reached
            .chain(heartbeats)
            .filter(|it| volumes.contains(&it.id))
            .count()
    };
    // Stopped VMs count under `None`, because they may be started.
    let mut by_node: BTreeMap<_, _> = state
        .nodes
        .keys()
        .map(|node| (Some(*node), of_broker(*node)))
        .collect();
    for vm in state.vms.records() {
        let cdroms = vm.pc().into_iter().flat_map(|pc| &pc.cdroms);
        let cdroms = cdroms.filter_map(|name| Some(state.images.get(name)?.volume));
        let backed = vm.disks.iter().filter_map(|disk| {
            let image = state.images.get(&disk.backing.as_ref()?.image)?;
            Some([disk.volume, image.volume])
        });
        let files = vm.written().map(|file| file.volume).chain(cdroms);
        // A slow probe of a storage lease opens a second connection to the disk.
        let probed = vm.disks.iter().filter(|_| state.allows_storage_lease(vm));
        let files = files
            .chain(backed.flatten())
            .chain(probed.map(|disk| disk.volume));
        *by_node.entry(vm.ownership.owner).or_default() +=
            files.filter(|volume| volumes.contains(volume)).count();
    }
    let total = by_node.values().sum();
    by_node.remove(&None);
    advice(total, by_node.into_values().max().unwrap_or(0))
}

fn server(url: &str) -> Option<String> {
    match url.parse().ok()? {
        VolumeAddress::Nfs(url) => Some(url.host),
        VolumeAddress::Session(_)
        | VolumeAddress::Lun(_)
        | VolumeAddress::Device(_)
        | VolumeAddress::Directory(_) => None,
    }
}

/// See `svc_check_conn_limits` in net/sunrpc/svc_xprt.c of Linux 6.1.
fn kernel_limit(threads: usize) -> usize {
    (threads + 3) * 20
}

/// Leaves a fifth of the limit for migrations, copies and other clients.
fn is_near(connections: usize, limit: usize) -> bool {
    connections * 5 > limit * 4
}

fn advice(total: usize, busiest_node: usize) -> String {
    let limit = kernel_limit(DEFAULT_THREADS);
    let mut threads = RECOMMENDED_THREADS;
    while is_near(total, kernel_limit(threads)) {
        threads *= 2;
    }
    let label = if is_near(total, limit) {
        "WARNING:"
    } else {
        "note"
    };
    let mut text = format!(
        "{label} the cluster needs up to {total} connections to this server; a Linux kernel server with default settings may allow only {limit}\n     \
         to allow {}, run on the server: nfsconf --set nfsd threads {threads} && rpc.nfsd {threads}\n",
        kernel_limit(threads)
    );
    let ports = reserved::ports().len();
    if is_near(busiest_node, ports) {
        text += &format!(
            "WARNING: one node needs {busiest_node} connections and has {ports} reserved source ports: add `insecure` to the export's options and run exportfs -ra\n"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use cluster_model::scheduling::description::Description;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_advice_names_the_setting_to_raise() {
        for (total, busiest_node, warnings, setting) in [
            (10, 5, 0, "threads 128"),
            (200, 70, 1, "threads 128"),
            (2_000, 100, 1, "threads 128"),
            (3_000, 100, 1, "threads 256"),
            (900, 450, 2, "`insecure`"),
        ] {
            let text = advice(total, busiest_node);
            assert_eq!(text.matches("WARNING").count(), warnings, "{text}");
            assert!(text.contains(setting), "{text}");
        }
    }

    #[test]
    fn heartbeats_and_probes_are_counted() {
        let node = |name: &str| json!({ "name": name, "cpus": 4, "memory_mib": 4_096 });
        let vm = json!({ "name": "web", "node": "a", "vcpus": 1, "memory_mib": 512 });
        let cluster = json!({ "nodes": [node("a"), node("b")], "vms": [vm] });
        let description: Description = serde_json::from_value(cluster).unwrap();
        let (mut state, _) = description.to_cluster().unwrap();
        for (storage_leases, expected) in [(false, "up to 3 "), (true, "up to 6 ")] {
            state.settings.storage_leases = storage_leases;
            let text = report(&state, &state.volumes.values().next().unwrap().url);
            assert!(text.contains(expected), "{text}");
        }
    }
}
