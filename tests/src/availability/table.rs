//! The faults, and the responses that the manual promises. A fault of one host affects n2, and a fault of one volume
//! affects `store`.

use Action::{Cable, Kill, Storage, Suspend};
use Defect::{Down, NoReceive, NoSend, SmallMtu};
use Link::{Management, San, Uplink};

pub struct Fault {
    pub name: &'static str,
    pub actions: &'static [Action],
    pub response: Response,
    pub report: Report,
    pub volumes: &'static [Volume],
    pub guests: &'static [Guest],
}

/// The kind of the expected alert or event, and the words with which it must name the faulty part. `|` separates
/// alternative kinds.
pub type Report = Option<(&'static str, &'static str)>;

/// A row of the manual's table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Response {
    faults: &'static str,
    pub impact: Impact,
    pub recovery: Recovery,
    pub limit_s: u32,
}

/// The worst that may happen to the guest.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Impact {
    DiskWaits,
    Unreachable,
    Restart,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// The guest recovers while the fault lasts.
    Automatic,
    /// No other host would be better, so the time counts from the repair.
    Shared,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Volume {
    Nfs,
    Smb,
    Rbd,
    Lun,
    /// Has rows of its own.
    CephHosts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guest {
    Plain,
    /// Only its image is on `store`.
    Linked,
    /// Its CD is on `vol-a`.
    Cd,
    /// Only its second disk is on `store`.
    Split,
    Migrating,
    Backup,
    /// Sixty plain guests.
    Crowd,
}

#[derive(Clone, Copy)]
pub enum Action {
    /// Kills the processes whose name begins with this.
    Kill(&'static str),
    Suspend(&'static str),
    PowerOff,
    Cable(Link, Defect),
    /// Cuts the host off from the other hosts, but not from the storage.
    Isolate,
    DeleteBridge,
    RecreateBridge,
    Storage(StorageFault),
    /// Cuts the host off from `store` alone.
    CutPath,
    StallCdVolume,
    /// Delays one write for 12 s, and kills the broker during a later one.
    KillBrokerAfterSlowWrite,
    /// Limits a host to a percentage of one CPU.
    LimitCpu(&'static str, u32),
    LimitMemory,
    LimitDescriptors,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    Management,
    /// The storage network, which is also the second cluster network.
    San,
    Uplink,
}

/// Only `Down` takes the carrier away.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    Down,
    NoSend,
    NoReceive,
    SmallMtu,
}

#[derive(Clone, Copy, Debug)]
pub enum StorageFault {
    Stall,
    Restart,
    ReadOnly,
    RefuseSignIns,
    RefuseOneHost,
    NewLogin,
}

const fn automatic(faults: &'static str, impact: Impact, limit_s: u32) -> Response {
    Response {
        faults,
        impact,
        recovery: Recovery::Automatic,
        limit_s,
    }
}

const DAEMON: Response = automatic(
    "`clusterd` exits, or the storage broker exits or hangs",
    Impact::DiskWaits,
    20,
);
const PROCESS: Response = automatic("A VM's monitor or QEMU exits or hangs", Impact::Restart, 45);
const HOST: Response = automatic(
    "A host fails or loses all cluster and storage links, or `clusterd` hangs",
    Impact::Restart,
    40,
);
const LINK: Response = automatic("One cluster link fails", Impact::DiskWaits, 10);
const PATH: Response = automatic(
    "One host cannot read or write a volume",
    Impact::DiskWaits,
    30,
);
const BRIDGE: Response = automatic("A bridge is recreated", Impact::Unreachable, 10);
const UPLINK: Response = automatic(
    "An uplink fails, or its bridge is missing",
    Impact::Unreachable,
    60,
);
const STRANDED: Response = automatic("Redirection or migration fails too", Impact::Restart, 60);
const BUSY: Response = automatic(
    "A host is short of CPU or file descriptors",
    Impact::Unreachable,
    60,
);
const MEMORY: Response = automatic("A host is out of memory", Impact::Restart, 60);
const CROWD: Response = automatic(
    "60 VMs fail over to hosts that are short of CPU",
    Impact::Restart,
    600,
);
const SHARED: Response = Response {
    faults: "Storage stalls, restarts, turns read-only or refuses sign-ins for all hosts",
    impact: Impact::DiskWaits,
    recovery: Recovery::Shared,
    limit_s: 10,
};

const NODE_LOST: Report = Some(("node-lost", "n2"));
const CRASHED: Report = Some(("vm.crashed", "n2"));
const LINK_DOWN: Report = Some(("links-down", "10.78.0.0/24 n2"));
const PATH_LOST: Report = Some(("path-lost", "n2 store"));
const UPLINK_DOWN: Report = Some(("uplink-down", "lan n2"));
const SILENT: Report = Some(("volume-silent", "store"));

const VOLUMES: &[Volume] = &[Volume::Nfs, Volume::Smb, Volume::Rbd, Volume::Lun];
const GUESTS: &[Guest] = &[
    Guest::Linked,
    Guest::Plain,
    Guest::Cd,
    Guest::Split,
    Guest::Migrating,
    Guest::Backup,
];
/// The guests that write to `store`.
const WRITERS: &[Guest] = GUESTS.split_at(1).1;

const fn fault(
    name: &'static str,
    actions: &'static [Action],
    response: Response,
    report: Report,
) -> Fault {
    Fault {
        name,
        actions,
        response,
        report,
        volumes: VOLUMES,
        guests: GUESTS,
    }
}

impl Fault {
    const fn only(self, volumes: &'static [Volume], guests: &'static [Guest]) -> Fault {
        Fault {
            volumes,
            guests,
            ..self
        }
    }
}

/// In the order of the manual's table.
#[rustfmt::skip]
pub const FAULTS: &[Fault] = &[
    fault("clusterd-killed", &[Kill("clusterd")], DAEMON, None),
    fault("broker-killed", &[Kill("storage-broker")], DAEMON, None),
    fault("broker-suspended", &[Suspend("storage-broker")], DAEMON, Some(("part-failing", "broker n2"))),
    fault("slow-write", &[Action::KillBrokerAfterSlowWrite], DAEMON, None).only(&[Volume::Smb], &[Guest::Plain, Guest::Split]),

    fault("monitor-killed", &[Kill("vmm")], PROCESS, CRASHED),
    fault("monitor-suspended", &[Suspend("vmm")], PROCESS, Some(("vm.crashed", "monitor responding n2"))),
    fault("qemu-killed", &[Kill("qemu")], PROCESS, CRASHED),
    fault("qemu-suspended", &[Suspend("qemu")], PROCESS, None),

    fault("power-off", &[Action::PowerOff], HOST, NODE_LOST),
    fault("cd-unreachable", &[Action::StallCdVolume, Action::PowerOff], HOST, NODE_LOST).only(VOLUMES, &[Guest::Cd]),
    fault("clusterd-suspended", &[Suspend("clusterd")], HOST, NODE_LOST),
    fault("all-but-qemu-suspended", &[Suspend("clusterd"), Suspend("storage-broker"), Suspend("vmm")], HOST, NODE_LOST),
    fault("management+san-down", &[Cable(Management, Down), Cable(San, Down)], HOST, NODE_LOST),
    fault("management+san-one-way", &[Cable(Management, NoReceive), Cable(San, NoReceive)], HOST, NODE_LOST),

    fault("management+san-mtu", &[Cable(Management, SmallMtu), Cable(San, SmallMtu)], HOST, NODE_LOST),
    fault("management-down", &[Cable(Management, Down)], LINK, LINK_DOWN),
    fault("management-one-way", &[Cable(Management, NoSend)], LINK, LINK_DOWN),
    fault("management-mtu", &[Cable(Management, SmallMtu)], LINK, LINK_DOWN),

    fault("san-down", &[Cable(San, Down)], PATH, PATH_LOST),
    fault("san-one-way", &[Cable(San, NoReceive)], PATH, PATH_LOST),
    fault("san-mtu", &[Cable(San, SmallMtu)], PATH, PATH_LOST),
    fault("path-cut", &[Action::CutPath], PATH, PATH_LOST),
    fault("writes-refused", &[Storage(StorageFault::RefuseOneHost)], PATH, PATH_LOST).only(&[Volume::Smb, Volume::Lun], WRITERS),
    fault("new-login", &[Storage(StorageFault::NewLogin), Kill("storage-broker")], PATH, None).only(&[Volume::Lun], WRITERS),

    fault("bridge-recreated", &[Action::RecreateBridge], BRIDGE, None),

    fault("bridge-deleted", &[Action::DeleteBridge], UPLINK, UPLINK_DOWN),
    fault("uplink-down", &[Cable(Uplink, Down)], UPLINK, UPLINK_DOWN),
    fault("management+uplink-down", &[Cable(Management, Down), Cable(Uplink, Down)], UPLINK, UPLINK_DOWN),
    fault("san+uplink-down", &[Cable(San, Down), Cable(Uplink, Down)], UPLINK, UPLINK_DOWN),

    fault("uplink-one-way", &[Cable(Uplink, NoSend)], UPLINK, UPLINK_DOWN),
    fault("uplink-mtu", &[Cable(Uplink, SmallMtu)], UPLINK, UPLINK_DOWN),
    fault("management+uplink-one-way", &[Cable(Management, NoSend), Cable(Uplink, NoSend)], UPLINK, UPLINK_DOWN),
    fault("management+uplink-mtu", &[Cable(Management, SmallMtu), Cable(Uplink, SmallMtu)], UPLINK, UPLINK_DOWN),
    fault("san+uplink-one-way", &[Cable(San, NoSend), Cable(Uplink, NoSend)], UPLINK, UPLINK_DOWN),
    fault("san+uplink-mtu", &[Cable(San, SmallMtu), Cable(Uplink, SmallMtu)], UPLINK, UPLINK_DOWN),
    fault("isolated+uplink-down", &[Action::Isolate, Cable(Uplink, Down)], STRANDED, UPLINK_DOWN),

    fault("short-of-cpu", &[Action::LimitCpu("n2", 10)], BUSY, None),
    fault("short-of-descriptors", &[Action::LimitDescriptors], BUSY, Some(("part-failing", "n2 files"))),
    fault("short-of-memory", &[Action::LimitMemory], MEMORY, None),
    fault("mass-failover", &[Action::LimitCpu("n1", 70), Action::LimitCpu("n3", 70), Action::PowerOff], CROWD, NODE_LOST)
        .only(&[Volume::Nfs], &[Guest::Crowd]),

    fault("storage-stalls", &[Storage(StorageFault::Stall)], SHARED, SILENT),
    fault("storage-restarts", &[Storage(StorageFault::Restart)], SHARED, SILENT),
    // The kind depends on whether a write was in flight, which causes a re-key.
    fault("storage-read-only", &[Storage(StorageFault::ReadOnly)], SHARED, Some(("storage-refuses|operation-failing", "export read-write"))).only(&[Volume::Nfs], WRITERS),
    fault("share-read-only", &[Storage(StorageFault::ReadOnly)], SHARED, Some(("operation-failing", "share read-only"))).only(&[Volume::Smb], WRITERS),
    fault("array-read-only", &[Storage(StorageFault::ReadOnly)], SHARED, SILENT).only(&[Volume::Lun], WRITERS),
    fault("sign-ins-refused", &[Storage(StorageFault::RefuseSignIns)], SHARED, Some(("storage-refuses", "store disabled")))
        .only(&[Volume::Smb], GUESTS),

];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the cells of the manual's row, apart from the description of the response.
    fn cells(group: &[Fault]) -> String {
        let Response {
            faults,
            impact,
            recovery,
            limit_s,
        } = group[0].response;
        let impact = match impact {
            Impact::DiskWaits => "Disk waits",
            Impact::Unreachable => "Unreachable",
            Impact::Restart => "Restarts",
        };
        let from = match recovery {
            Recovery::Automatic => "",
            Recovery::Shared => " after the repair",
        };
        let reports = group.iter().filter_map(|fault| fault.report);
        let kinds = reports.flat_map(|(kinds, _)| kinds.split('|'));
        let kinds: BTreeSet<String> = kinds.map(|kind| format!("`{kind}`")).collect();
        let kinds = Vec::from_iter(kinds).join(", ");
        format!("|{faults}|{impact}|{limit_s} s{from}|{kinds}|")
    }

    #[test]
    fn the_manual_has_the_same_table() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/concepts/failover.md");
        let manual = std::fs::read_to_string(path).unwrap();
        let (_, section) = manual.split_once("## Partial host failures").unwrap();
        let lines = section.lines().skip_while(|line| !line.starts_with('|'));
        let rows = lines.take_while(|line| line.starts_with('|')).skip(2);
        let without_response = |row: &str| {
            let mut cells: Vec<&str> = row.split('|').map(str::trim).collect();
            cells.remove(2);
            cells.join("|")
        };
        let groups = FAULTS.chunk_by(|a, b| a.response == b.response);
        assert_eq!(
            Vec::from_iter(rows.map(without_response)),
            Vec::from_iter(groups.map(cells))
        );
    }
}
