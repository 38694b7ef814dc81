//! Reads the counters of the host, its VMs and their disks, and turns two readings into measurements.
//!
//! | Subject | Values |
//! |---|---|
//! | VM | CPU use, CPU wait, resident memory; bytes per second read, written, received and sent |
//! | Node | CPU use, CPU wait, used and total memory; bytes per second received and sent |
//! | Volume | Size, used space; for reads and then writes: bytes, requests and microseconds of their duration, per second |

use std::collections::BTreeMap;

use cluster_model::{ClusterState, NodeId, NodeRole, Vm, VmId, VolumeId};
use proto::monitor::{DiskIo, MonitorStatus, Usage};

use super::track::{Subject, Values};
use crate::member::Member;
use crate::resources::host::pressure::{self, Pressure};
use crate::resources::host::taps::{self, Interfaces, Traffic};
use crate::resources::host::uplinks;

/// A disk's counters, in the order of a volume's values.
type DiskCounters = [u64; 6];

/// All counters at one moment.
pub(super) struct Reading {
    scheduler: pressure::Counters,
    counters: Counters,
}

#[derive(Clone, Debug, Default)]
struct Counters {
    node: NodeId,
    monotonic_ns: u64,
    /// Used and total bytes.
    memory: (u64, u64),
    uplinks: Interfaces,
    vms: BTreeMap<VmId, VmCounters>,
    /// The size and the used space of the volumes that the node reaches.
    space: BTreeMap<VolumeId, (u64, u64)>,
}

#[derive(Clone, Debug, Default)]
struct VmCounters {
    /// The monitor's nonce. Each monitor counts from zero.
    monitor: u64,
    vcpus: u32,
    usage: Usage,
    taps: Interfaces,
    /// By volume and file name.
    disks: BTreeMap<(VolumeId, String), DiskCounters>,
}

impl Reading {
    /// Blocks while it reads `/proc`.
    pub(super) fn take(member: &Member) -> Reading {
        let (state, traffic) = (member.state(), taps::traffic());
        let monitors = member.host.monitors.by_vm();
        let running = state.owned_by(member.me.node);
        let running = running.filter(|vm| vm.ownership.activated);
        let vms = running.filter_map(|vm| {
            let monitor = monitors.get(&vm.id)?;
            let counters = VmCounters {
                monitor: monitor.nonce(),
                vcpus: vm.spec.vcpus,
                usage: monitor.status.usage?,
                taps: taps::of_vm(vm, monitor.pid, &traffic),
                disks: disks(&state, vm, &monitor.status),
            };
            Some((vm.id, counters))
        });
        let uplinks = uplinks::physical().into_iter();
        let uplinks = uplinks.filter_map(|name| Some((name.clone(), *traffic.get(&name)?)));
        let counters = Counters {
            node: member.me.node,
            monotonic_ns: member.host.clock.monotonic_ns(),
            memory: memory(&std::fs::read_to_string("/proc/meminfo").unwrap_or_default()),
            uplinks: uplinks.collect(),
            vms: vms.collect(),
            space: space(member, &state),
        };
        let processes: Vec<_> = monitors.values().map(|it| (it.nonce(), it.pid)).collect();
        Reading {
            scheduler: pressure::read(&processes),
            counters,
        }
    }

    /// Returns the measurements for the time since an earlier reading.
    pub(super) fn since(&self, old: &Reading) -> Vec<(Subject, Values)> {
        let pressure = pressure::between(&old.scheduler, &self.scheduler);
        measure(&old.counters, &self.counters, &pressure)
    }
}

fn disks(
    state: &ClusterState,
    vm: &Vm,
    status: &MonitorStatus,
) -> BTreeMap<(VolumeId, String), DiskCounters> {
    let locate = |io: &DiskIo| {
        // A volume's address can change while the VM runs, so it only tells files of the same name apart.
        let has_address =
            |id: &VolumeId| (state.volumes.get(id)).is_some_and(|it| it.url == io.volume);
        let named = vm.disks.iter().filter(|disk| disk.path == io.path);
        let disk = named.max_by_key(|disk| has_address(&disk.volume))?;
        let counters = [
            io.read_bytes,
            io.reads,
            io.read_us,
            io.written_bytes,
            io.writes,
            io.write_us,
        ];
        Some(((disk.volume, disk.path.clone()), counters))
    };
    status.disk_io.iter().filter_map(locate).collect()
}

fn space(member: &Member, state: &ClusterState) -> BTreeMap<VolumeId, (u64, u64)> {
    if (state.nodes.get(&member.me.node)).is_none_or(|it| it.role == NodeRole::Witness) {
        return BTreeMap::new();
    }
    let down = member.host.volumes_down.borrow().clone();
    let probes = member.host.volume_probes.borrow().clone();
    let reached = probes.iter().filter(|(id, _)| !down.contains(*id));
    let space = reached.map(|(id, probe)| {
        let used_bytes = probe.size_bytes.saturating_sub(probe.free_bytes);
        (*id, (probe.size_bytes, used_bytes))
    });
    space.collect()
}

/// Parses `/proc/meminfo` into used and total bytes. Caches that the kernel can drop do not count as used.
fn memory(meminfo: &str) -> (u64, u64) {
    let bytes = |name: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(name));
        let kib = line.and_then(|it| it.split_whitespace().next()?.parse::<u64>().ok());
        kib.unwrap_or(0) << 10
    };
    let total = bytes("MemTotal:");
    (total.saturating_sub(bytes("MemAvailable:")), total)
}

fn measure(old: &Counters, new: &Counters, pressure: &Pressure) -> Vec<(Subject, Values)> {
    if new.monotonic_ns <= old.monotonic_ns {
        return Vec::new();
    }
    let seconds = (new.monotonic_ns - old.monotonic_ns) as f32 / 1e9;
    // A counter falls when its device is removed or replaced.
    let rate = |old: u64, new: u64| new.saturating_sub(old) as f32 / seconds;
    let traffic = |old: &Interfaces, new: &Interfaces, bytes: fn(&Traffic) -> u64| {
        let known = new
            .iter()
            .filter_map(|(name, it)| Some((old.get(name)?, it)));
        known.fold(0.0, |sum, (old, new)| sum + rate(bytes(old), bytes(new)))
    };
    let mut volumes: BTreeMap<VolumeId, Values> = BTreeMap::new();
    for (id, (size, used)) in &new.space {
        volumes.insert(*id, values(&[*size as f32, *used as f32]));
    }
    let (mut samples, mut waiting_cpus) = (Vec::new(), 0.0f32);
    for (id, vm) in &new.vms {
        let Some(before) = old.vms.get(id).filter(|it| it.monitor == vm.monitor) else {
            continue;
        };
        // Device emulation also runs and waits, but the guest could use no more than its vCPUs.
        let vcpus = vm.vcpus.max(1) as f32;
        let running = (rate(before.usage.cpu_ns, vm.usage.cpu_ns) / 1e9).min(vcpus);
        let wait_milli = pressure.wait_milli.get(&vm.monitor).copied().unwrap_or(0);
        let waiting = (wait_milli as f32 / 1e3).min(vcpus - running);
        waiting_cpus += waiting;
        let measured = [
            running / vcpus,
            waiting / vcpus,
            vm.usage.memory_resident_bytes as f32,
            rate(before.usage.disk_read_bytes, vm.usage.disk_read_bytes),
            rate(before.usage.disk_written_bytes, vm.usage.disk_written_bytes),
            traffic(&before.taps, &vm.taps, |it| it.received)
                + rate(before.usage.net_received_bytes, vm.usage.net_received_bytes),
            traffic(&before.taps, &vm.taps, |it| it.sent)
                + rate(before.usage.net_sent_bytes, vm.usage.net_sent_bytes),
        ];
        samples.push((Subject::Vm(*id), values(&measured)));
        for (disk, counters) in &vm.disks {
            if let Some(earlier) = before.disks.get(disk) {
                // The I/O of a slow or redirected volume counts even though its space is unknown.
                let sums = volumes.entry(disk.0).or_default();
                for (sum, (old, new)) in sums[2..].iter_mut().zip(earlier.iter().zip(counters)) {
                    *sum += rate(*old, *new);
                }
            }
        }
    }
    let cpus = pressure.cpus.max(1) as f32;
    let host = [
        pressure.busy_milli as f32 / 1e3 / cpus,
        waiting_cpus / cpus,
        new.memory.0 as f32,
        new.memory.1 as f32,
        // `Traffic` names the directions for the far end of an interface.
        traffic(&old.uplinks, &new.uplinks, |it| it.sent),
        traffic(&old.uplinks, &new.uplinks, |it| it.received),
    ];
    samples.push((Subject::Node(new.node), values(&host)));
    let volumes = volumes.into_iter();
    samples.extend(volumes.map(|(id, sums)| (Subject::Volume(id), sums)));
    samples
}

fn values(first: &[f32]) -> Values {
    std::array::from_fn(|index| first.get(index).copied().unwrap_or(0.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOLUME: VolumeId = VolumeId(3);

    /// A host whose VM has two vCPUs, uses one CPU, and writes and receives at constant rates.
    fn counters(at_s: u64, monitor: u64) -> Counters {
        let (received, sent) = (at_s * 30, at_s);
        let interfaces = Interfaces::from([("eth".to_owned(), Traffic { received, sent })]);
        let disk = [0, 0, 0, at_s * 100, at_s * 2, at_s * 600];
        let vm = VmCounters {
            monitor,
            vcpus: 2,
            usage: Usage {
                cpu_ns: at_s * 1_000_000_000,
                memory_resident_bytes: 64,
                disk_written_bytes: at_s * 100,
                ..Usage::default()
            },
            taps: interfaces.clone(),
            disks: [((VOLUME, "0.raw".to_owned()), disk)].into(),
        };
        Counters {
            node: NodeId(1),
            monotonic_ns: at_s * 1_000_000_000,
            memory: memory("MemTotal:  8 kB\nMemFree: 1 kB\nMemAvailable:  6 kB\n"),
            uplinks: interfaces,
            vms: [(VmId(2), vm)].into(),
            space: [(VOLUME, (50, 20))].into(),
        }
    }

    fn pressure(wait_milli: u32) -> Pressure {
        Pressure {
            wait_milli: [(7, wait_milli)].into(),
            busy_milli: 3_000,
            cpus: 4,
            memory_permille: 0,
        }
    }

    #[test]
    fn cpu_use_and_cpu_wait_are_measured_apart() {
        let samples = measure(&counters(10, 7), &counters(12, 7), &pressure(500));
        let vm = values(&[0.5, 0.25, 64.0, 0.0, 100.0, 30.0, 1.0]);
        let node = values(&[0.75, 0.125, 2_048.0, 8_192.0, 1.0, 30.0]);
        let volume = [50.0, 20.0, 0.0, 0.0, 0.0, 100.0, 2.0, 600.0];
        let expected = [
            (Subject::Vm(VmId(2)), vm),
            (Subject::Node(NodeId(1)), node),
            (Subject::Volume(VOLUME), volume),
        ];
        assert_eq!(samples, expected);
        let starved = measure(&counters(10, 7), &counters(12, 7), &pressure(9_000));
        assert_eq!(starved[0].1[..2], [0.5, 0.5]);
    }

    #[test]
    fn relayed_traffic_adds_to_that_of_the_taps() {
        let mut new = counters(12, 7);
        let usage = &mut new.vms.get_mut(&VmId(2)).unwrap().usage;
        (usage.net_received_bytes, usage.net_sent_bytes) = (200, 20);
        let samples = measure(&counters(10, 7), &new, &pressure(0));
        assert_eq!(samples[0].1[5..7], [130.0, 11.0]);
    }

    #[test]
    fn a_new_monitor_causes_no_spike() {
        let samples = measure(&counters(0, 6), &counters(12, 7), &pressure(0));
        assert_eq!(
            samples[1..],
            [(Subject::Volume(VOLUME), values(&[50.0, 20.0]))]
        );
    }
}
