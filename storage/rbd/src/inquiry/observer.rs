//! Turns a request into Ceph's commands. It remembers their answers, so a report on an unchanged cluster costs one command.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::ceph::{CephAnswer, CephOsd, CephReport, CephRequest, CephTopic};
use serde_json::{Value, json};

use super::monitors::{COMMAND_TIMEOUT, CommandError, Monitors, Result};
use super::status::{Status, Version};
use super::topology::Topology;
use crate::ffi::Errno;

/// Each OSD's memory target takes a command, so a large cluster's are spread over several reports.
const MEMORY_QUERIES_MAX: usize = 32;
/// A silent manager is not asked for this long, so that it cannot crowd out the other requests.
const MANAGER_PAUSE: Duration = Duration::from_secs(5);

const SET_FLAG: &str = "osd set-group";
const CLEAR_FLAG: &str = "osd unset-group";

/// The knowledge of one client.
#[derive(Default)]
pub(super) struct Observer {
    pool: String,
    topology: Option<(Version, Arc<Topology>)>,
    memory_targets_mib: BTreeMap<u32, Option<u64>>,
    /// Denied commands are not repeated, because each appears in Ceph's audit log.
    denied: BTreeSet<CephTopic>,
    has_probed_noout: bool,
    manager_timed_out: Option<Instant>,
}

impl Observer {
    pub(super) fn new(pool: &str) -> Observer {
        Observer {
            pool: pool.to_owned(),
            ..Observer::default()
        }
    }

    pub(super) fn answer(
        &mut self,
        ceph: &Monitors<'_>,
        request: &CephRequest,
    ) -> Result<CephAnswer> {
        let status = Status::read(ceph)?;
        let topology = match &self.topology {
            Some((version, known)) if *version == status.version() => known.clone(),
            _ => Arc::new(Topology::read(ceph, &self.pool)?),
        };
        self.topology = Some((status.version(), topology.clone()));
        if !self.has_probed_noout && !may_change_noout(ceph)? {
            self.denied.insert(CephTopic::Noout);
        }
        self.has_probed_noout = true;
        let answer = match request {
            CephRequest::Report => {
                let report = self.report(ceph, &status, &topology);
                return Ok(CephAnswer::Report(Box::new(report)));
            }
            CephRequest::MayStop { monitors, osds } => check_monitors(ceph, &topology, monitors)
                .and_then(|()| self.check_osds(ceph, &status, &topology, osds))
                .map(|()| CephAnswer::Yes),
            // The key might be able to set the flag, but not to clear it.
            CephRequest::Noout { set: true, .. } if self.denied.contains(&CephTopic::Noout) => {
                Ok(CephAnswer::NotPermitted)
            }
            CephRequest::Noout { crush_host, set } => {
                change_noout(ceph, &topology, crush_host, *set)
            }
        };
        match answer {
            Err(CommandError::Denied(_)) => Ok(CephAnswer::NotPermitted),
            Err(CommandError::Busy(why)) => Ok(CephAnswer::No(why)),
            other => other,
        }
    }

    fn report(&mut self, ceph: &Monitors<'_>, status: &Status, topology: &Topology) -> CephReport {
        let mut report = topology.report.clone();
        if let Some(osds) = &mut report.osds
            && !self.denied.contains(&CephTopic::OsdMemory)
        {
            self.add_memory_targets(ceph, status, osds);
        }
        report.health = Some(status.health());
        report.recovery = status.recovery();
        report.denied.extend(self.denied.iter().copied());
        report
    }

    /// `config get` would need no manager, but it misses a value in the OSD's `ceph.conf`.
    fn add_memory_targets(
        &mut self,
        ceph: &Monitors<'_>,
        status: &Status,
        osds: &mut BTreeMap<u32, CephOsd>,
    ) {
        let running = osds
            .iter()
            .filter(|(_, it)| it.daemon.is_up)
            .map(|(id, _)| *id);
        let unknown = running.filter(|id| !self.memory_targets_mib.contains_key(id));
        let unknown: Vec<u32> = unknown.take(MEMORY_QUERIES_MAX).collect();
        for id in unknown {
            let arguments = json!({"who": format!("osd.{id}"), "key": "osd_memory_target"});
            match self.ask_manager(ceph, status, "config show", arguments) {
                Ok(output) => {
                    let bytes = output.trim().parse::<u64>().ok();
                    self.memory_targets_mib
                        .insert(id, bytes.map(|it| it.div_ceil(1 << 20)));
                }
                Err(CommandError::Denied(_)) => {
                    self.denied.insert(CephTopic::OsdMemory);
                    break;
                }
                Err(error) => tracing::debug!(id, %error, "cannot read an OSD's memory target"),
            }
            if ceph.time_left() <= COMMAND_TIMEOUT {
                break;
            }
        }
        for (id, osd) in osds {
            osd.memory_target_mib = self.memory_targets_mib.get(id).copied().flatten();
        }
    }

    /// The manager judges by statistics in which a down OSD still counts for some seconds, and would let a second host
    /// stop in that time. So the question includes every OSD that is down.
    fn check_osds(
        &mut self,
        ceph: &Monitors<'_>,
        status: &Status,
        topology: &Topology,
        stopping: &BTreeSet<u32>,
    ) -> Result<()> {
        let osds = topology.report.osds.iter().flatten();
        let absent =
            Vec::from_iter(osds.filter(|&(id, it)| stopping.contains(id) || !it.daemon.is_up));
        if absent.iter().any(|(_, it)| it.daemon.is_up) {
            let ids = Vec::from_iter(absent.iter().map(|(id, _)| id.to_string()));
            self.ask_manager(ceph, status, "osd ok-to-stop", json!({"ids": ids}))?;
        }
        Ok(())
    }

    /// Without a manager, a monitor queues the command instead of refusing it.
    fn ask_manager(
        &mut self,
        ceph: &Monitors<'_>,
        status: &Status,
        command: &'static str,
        arguments: Value,
    ) -> Result<String> {
        let is_paused = self
            .manager_timed_out
            .is_some_and(|at| at.elapsed() < MANAGER_PAUSE);
        if is_paused || !status.has_manager() {
            return Err(CommandError::NoManager);
        }
        match ceph.run(command, arguments) {
            Err(CommandError::Timeout) => {
                self.manager_timed_out = Some(Instant::now());
                Err(CommandError::NoManager)
            }
            other => other,
        }
    }
}

/// Ceph 18 reports success for a name that it does not know, so only those of existing monitors are sent.
fn check_monitors(
    ceph: &Monitors<'_>,
    topology: &Topology,
    stopping: &BTreeSet<String>,
) -> Result<()> {
    let existing = topology.report.monitors.iter().flat_map(|it| it.keys());
    let ids = Vec::from_iter(existing.filter(|it| stopping.contains(it.as_str())));
    if !ids.is_empty() {
        ceph.run("mon ok-to-stop", json!({"ids": ids}))?;
    }
    Ok(())
}

fn change_noout(
    ceph: &Monitors<'_>,
    topology: &Topology,
    host: &str,
    set: bool,
) -> Result<CephAnswer> {
    // Ceph would also accept an OSD, a device class or the whole tree.
    let command = match (topology.tree.has_host(host), set) {
        (true, true) => SET_FLAG,
        (true, false) => CLEAR_FLAG,
        (false, true) => return Ok(CephAnswer::No(format!("the CRUSH map has no host {host}"))),
        (false, false) => return Ok(CephAnswer::Yes),
    };
    // A caller that has given up may since have requested the opposite through another node.
    if ceph.time_left().is_zero() {
        return Err(CommandError::Timeout);
    }
    ceph.run(command, json!({"flags": "noout", "who": [host]}))?;
    Ok(CephAnswer::Yes)
}

/// Changes nothing: the monitor checks the capabilities before it finds that no host is named.
fn may_change_noout(ceph: &Monitors<'_>) -> Result<bool> {
    for command in [SET_FLAG, CLEAR_FLAG] {
        match ceph.run(command, json!({"flags": "noout", "who": []})) {
            Ok(_)
            | Err(CommandError::Failed {
                code: Errno(libc::EINVAL),
                ..
            }) => {}
            Err(CommandError::Denied(_)) => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}
