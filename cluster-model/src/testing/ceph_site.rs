//! A cluster for tests whose three nodes each carry a Ceph monitor and an OSD.

use std::sync::Arc;

use super::World;
use crate::ceph::{CephDaemon, CephObservation, CephOsd, CephReport};
use crate::ids::{NodeId, VolumeId};
use crate::replicated::state::{HostedOsd, VolumeServers};
use crate::scheduling::observed::Observed;
use crate::scheduling::osd_memory::osd_reserve_mib;

/// Node `nN` is the host `hN`, with `mon.hN` and `osd.N`. It offers 1,000 of its 2,000 MiB, and its OSD needs 400.
pub(crate) struct CephSite {
    pub(crate) world: World,
    pub(crate) report: CephReport,
    pub(crate) age_ms: u64,
}

fn running() -> CephDaemon {
    CephDaemon {
        is_up: true,
        ..CephDaemon::default()
    }
}

impl CephSite {
    pub(crate) fn new() -> CephSite {
        let mut site = CephSite {
            world: World::new(3, 1_000),
            report: CephReport::default(),
            age_ms: 0,
        };
        site.world.state.voters = (1..=3).map(NodeId).collect();
        site.report.fsid = "f".into();
        site.servers().fsid = Some("f".into());
        site.report.recovery = Some(Default::default());
        site.set_copies(3, 2);
        for id in 1..=3_u32 {
            let node = NodeId(id.into());
            site.add_osd(id, node);
            let monitors = site.report.monitors.get_or_insert_default();
            monitors.insert(format!("h{id}"), running());
            let daemons = site.servers().nodes.entry(node).or_default();
            daemons.monitors.insert(format!("h{id}"));
        }
        site
    }

    pub(crate) fn servers(&mut self) -> &mut VolumeServers {
        let volume = self.world.volume();
        Arc::make_mut(self.world.state.volume_servers.entry(volume).or_default())
    }

    pub(crate) fn osd(&mut self, id: u32) -> &mut CephOsd {
        let osds = self.report.osds.get_or_insert_default();
        osds.entry(id).or_default()
    }

    pub(crate) fn add_osd(&mut self, id: u32, node: NodeId) {
        let crush_host = Some(format!("h{}", node.0));
        let osd = self.osd(id);
        (osd.daemon, osd.is_in, osd.crush_host) = (running(), true, crush_host.clone());
        let hosted = HostedOsd {
            crush_host,
            memory_target_mib: Some(400),
        };
        let daemons = self.servers().nodes.entry(node).or_default();
        daemons.osds.insert(id, hosted);
    }

    pub(crate) fn set_copies(&mut self, size: u32, min_size: u32) {
        let pool = self.report.pool.get_or_insert_default();
        (pool.size, pool.min_size) = (size, min_size);
    }

    /// Records the same daemons for another volume, which has no report.
    pub(crate) fn add_second_pool(&mut self) {
        let servers = Arc::new(self.servers().clone());
        self.world.state.volume_servers.insert(VolumeId(0), servers);
    }

    pub(crate) fn observed(&self) -> Observed {
        let (state, mut observed) = (&self.world.state, Observed::default());
        observed.at_ms = self.world.now_ms;
        for &node in state.nodes.keys() {
            let load = observed.nodes.entry(node).or_default();
            load.osd_reserve_mib = osd_reserve_mib(state, node, 2_000);
        }
        let observation = CephObservation {
            report: Arc::new(self.report.clone()),
            age_ms: self.age_ms,
        };
        observed.ceph.insert(self.world.volume(), observation);
        observed
    }
}
