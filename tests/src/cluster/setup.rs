//! The options of a test cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster_model::Settings;

/// The default is the cheapest cluster that a busy host cannot disturb: one node with long leases.
#[derive(Clone, Debug)]
pub struct Setup {
    pub nodes: u8,
    pub leases: Leases,
    /// The memory that each node offers.
    pub memory_mib: u64,
    /// Whether every link goes through a relay and can be cut.
    pub relay: bool,
    /// A bridge name for VMs; `lan` maps to the bridge `lan-n1` on n1.
    pub bridge: Option<String>,
    /// Additional environment variables for every node.
    pub environment: BTreeMap<String, String>,
    /// Whether the NFS server requires TLS.
    pub nfs_tls: bool,
    /// Program directories by node name. Other nodes run this build.
    pub programs: BTreeMap<String, PathBuf>,
    /// Whether the file `clock` in a node's directory shifts its clocks.
    pub clocks: bool,
    /// Whether deleted disks stay in the trash as long as in a new cluster, instead of for one second.
    pub trash: bool,
}

impl Setup {
    pub fn new(nodes: u8, leases: Leases) -> Setup {
        Setup {
            nodes,
            leases,
            memory_mib: 2048,
            relay: false,
            bridge: None,
            environment: BTreeMap::new(),
            nfs_tls: false,
            programs: BTreeMap::new(),
            clocks: false,
            trash: false,
        }
    }

    /// Returns a setup with long leases.
    pub fn nodes(nodes: u8) -> Setup {
        Setup::new(nodes, Leases::Long)
    }
}

impl Default for Setup {
    fn default() -> Setup {
        Setup::nodes(1)
    }
}

/// The length of the nodes' leases. A test chooses it at the start and cannot shorten it just before a fault, because
/// the leader declares no node lost until every earlier, longer lease has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leases {
    /// 60 s, which no stall of the host outlasts.
    Long,
    /// 5 s, for tests that wait for a lease to expire or a node to be lost.
    Short,
    /// Those of `cluster init`, for benchmarks and tests of the product's own timing.
    Standard,
    /// Those of `cluster init --fast`.
    Fast,
}

impl Leases {
    /// Returns the settings of a new cluster with these leases.
    pub fn settings(self) -> Settings {
        // Heartbeats also carry the reports that tests wait for, so they stay frequent.
        let lasting = |freeze_ms, lost_ms| Settings {
            freeze_ms,
            lost_ms,
            ..Settings::fast()
        };
        let settings = match self {
            // A cutover is aborted two seconds after its allowed downtime, which a busy host could exceed.
            Leases::Long => Settings {
                downtime_max_ms: 10_000,
                ..lasting(60_000, 72_000)
            },
            Leases::Short => lasting(5_000, 6_500),
            Leases::Standard => Settings::default(),
            Leases::Fast => Settings::fast(),
        };
        settings.for_new_cluster()
    }
}
