//! Runs a fill: has a VM's monitor copy the rest of each image, and records the disks that are complete.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_model::operations::Report;
use cluster_model::{ClusterState, Disk, NodeId, Token, VmId};
use host_util::failpoint;

use super::{Attempt, Fault};

/// The pause while the VM cannot be filled, for example during a migration.
const PAUSE: Duration = Duration::from_millis(250);

/// Returns the disk to fill next and the VM's token, if this node can fill it now.
fn next_disk(state: &ClusterState, vm: VmId, me: NodeId) -> Option<(Disk, Token)> {
    let vm = state.vms.get(&vm)?;
    let runs_here = vm.ownership.owner == Some(me) && vm.ownership.activated;
    let (disk, _) = vm.unfilled_disks().next()?;
    let may_fill = runs_here && !state.migration_pauses_fill(vm.id);
    may_fill.then(|| (disk.clone(), vm.ownership.token))
}

/// Works until the leader ends the operation or assigns it to the VM's next node.
pub(super) async fn fill(attempt: &Attempt, vm: VmId) -> Result<Report, Fault> {
    let member = &attempt.member;
    // The size and the progress of each disk that this attempt has seen.
    let mut disks: BTreeMap<cluster_model::DiskId, (u64, u64)> = BTreeMap::new();
    loop {
        let state = member.state();
        for (disk, backing) in state
            .vms
            .get(&vm)
            .into_iter()
            .flat_map(|it| it.unfilled_disks())
        {
            disks.entry(disk.id).or_insert((backing.image_bytes, 0));
        }
        attempt.set_total(disks.values().map(|(size, _)| size).sum());
        let next = next_disk(&state, vm, member.me.node);
        drop(state);
        let monitor = member.host.monitors.by_vm().remove(&vm);
        let (Some((disk, token)), Some(monitor)) = (next, monitor) else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        failpoint::reach("fill.before_step").await?;
        if let Some(why) = member.state().fill_source_fault(vm, &disk) {
            let why = cluster_model::worded(&why);
            return Err(Fault::Transient(format!("the fill is paused: {why}")));
        }
        let space = member.host.check_space(&member.state(), disk.volume, false);
        space.map_err(|shortage| Fault::Transient(format!("the fill is paused: {shortage}")))?;
        let map = disk.map_file().ok_or_else(Fault::superseded)?;
        let reply = monitor.fill_disk(token, map.path).await;
        let reply = reply.map_err(|error| Fault::Transient(error.to_string()))?;
        let (size, done) = disks.entry(disk.id).or_default();
        let reached = if reply.complete {
            *size
        } else {
            reply.done_bytes
        };
        let has_advanced = std::mem::replace(done, reached) != reached;
        attempt.set_progress(disks.values().map(|(_, done)| done).sum());
        if reply.complete {
            failpoint::reach("fill.before_report").await?;
            let disk = disk.id;
            attempt.report(Report::Filled { disk, token }).await?;
        } else if !has_advanced {
            tokio::time::sleep(PAUSE).await;
        }
    }
}
