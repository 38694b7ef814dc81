//! Computes the metrics that describe this node, its volumes and its VMs.

use cluster_model::cluster::links::LinkState;
use cluster_model::{ClusterState, NodeRole};

use super::catalogue::*;
use super::page::Page;
use crate::member::Member;
use crate::resources::backup::{Backups, newest_at_ms};
use crate::resources::host::taps;

/// Adds the local metrics. Reads files, so it must not run on the async runtime.
pub fn measure(page: &mut Page, member: &Member, state: &ClusterState, quorum: bool) {
    raft(page, member, quorum);
    lease(page, member, state);
    links(page, member, state);
    certificates(page, member, state);
    backups(page, member, state);
    volumes(page, member, state);
    vms(page, member, state);
}

fn raft(page: &mut Page, member: &Member, quorum: bool) {
    let status = member.log.raft.metrics();
    page.set(RAFT_TERM, &[], status.leadership.term as f64);
    // An isolated leader does not learn that it was replaced.
    let leads = status.leadership.is_me && quorum;
    page.flag(RAFT_IS_LEADER, &[], leads);
    page.set(RAFT_LEADER_CHANGES, &[], status.leadership.changes as f64);
    for (family, index) in [
        (RAFT_LAST_LOG, status.last_log),
        (RAFT_COMMIT, status.committed),
        (RAFT_APPLIED, status.applied),
        (RAFT_SNAPSHOT, status.snapshot),
    ] {
        page.set(family, &[], index.unwrap_or(0) as f64);
    }
    for peer in status.members.values().filter(|_| leads) {
        if let Some(lag) = peer.lag {
            page.set(RAFT_FOLLOWER_LAG, &[&peer.name], lag as f64);
        }
    }
}

fn lease(page: &mut Page, member: &Member, state: &ClusterState) {
    let owned = state.owned_by(member.me.node).count();
    page.set(LEASE_HELD, &[], owned as f64);
    page.set(LEASE_EPOCH, &[], state.token_last.0.into());
    let (lease, now_ns) = (member.lease.view(), member.host.clock.boottime_ns());
    let left_ns = lease.deadline_ns.saturating_sub(now_ns);
    page.set(LEASE_LEFT, &[], left_ns as f64 / 1e9);
    if let Some(slack_ms) = lease.slack_ms {
        page.set(LEASE_SLACK, &[], slack_ms as f64 / 1e3);
    }
}

fn links(page: &mut Page, member: &Member, state: &ClusterState) {
    for link in member.dialer.paths().report() {
        let peer = state.node_label(link.peer);
        let labels = &[peer.as_str(), link.network.as_str()];
        page.flag(LINK_UP, labels, link.state == LinkState::Up);
        page.flag(LINK_ACTIVE, labels, link.is_active);
    }
}

fn certificates(page: &mut Page, member: &Member, state: &ClusterState) {
    let now_ms = member.host.clock.wall_ms();
    let authority = state.trust.authority.as_ref();
    let root = authority.and_then(|authority| authority.roots.last());
    for (kind, expiry_ms) in [
        ("node", member.keeper.papers().map(|it| it.ends_at_ms)),
        ("issuing", authority.map(|it| it.issuing.ends_at_ms)),
        ("root", root.map(|it| it.ends_at_ms)),
    ] {
        if let Some(expiry_ms) = expiry_ms {
            let left_ms = expiry_ms as f64 - now_ms as f64;
            page.set(CERTIFICATE_EXPIRY, &[kind], left_ms / 1e3);
        }
    }
}

fn backups(page: &mut Page, member: &Member, state: &ClusterState) {
    let backups = Backups::of(&member.me.config.data_dir).list();
    let now_ms = member.host.clock.wall_ms();
    let newest_ms = newest_at_ms(&backups.unwrap_or_default(), now_ms).unwrap_or(0);
    page.set(CLUSTER_BACKUP_TIME, &[], newest_ms as f64 / 1e3);
    let interval_s = f64::from(state.settings.backup_every_h) * 3_600.0;
    page.set(CLUSTER_BACKUP_INTERVAL, &[], interval_s);
}

fn volumes(page: &mut Page, member: &Member, state: &ClusterState) {
    let me = member.me.node;
    // A witness needs no storage.
    if (state.nodes.get(&me)).is_none_or(|node| node.role == NodeRole::Witness) {
        return;
    }
    let down = member.host.volumes_down.borrow().clone();
    let probes = member.host.volume_probes.borrow().clone();
    for volume in state.volumes.values().filter(|volume| volume.reaches(me)) {
        let name = &[volume.name.as_str()];
        if down.contains(&volume.id) {
            page.flag(VOLUME_UP, name, false);
        } else if let Some(probe) = probes.get(&volume.id) {
            page.flag(VOLUME_UP, name, true);
            page.set(VOLUME_PROBE, name, probe.took.as_secs_f64());
            // A block device is always fully allocated.
            if !volume.is_device() {
                page.set(VOLUME_SIZE, name, probe.size_bytes as f64);
                page.set(VOLUME_FREE, name, probe.free_bytes as f64);
            }
        }
    }
}

fn vms(page: &mut Page, member: &Member, state: &ClusterState) {
    let traffic = taps::traffic();
    for (id, monitor) in member.host.monitors.by_vm() {
        let Some(vm) = state.vms.get(&id) else {
            continue;
        };
        let (name, status) = (vm.name.as_str(), &monitor.status);
        page.set(VM_INFO, &[name, status.phase().as_str_name()], 1.0);
        page.set(VM_VCPUS, &[name], vm.spec.vcpus.into());
        let configured = vm.spec.memory_mib as f64 * 1_048_576.0;
        page.set(VM_MEMORY_CONFIGURED, &[name], configured);
        page.set(
            VM_LEASE_EXPIRATIONS,
            &[name],
            status.lease_expirations.into(),
        );
        page.flag(VM_STORAGE_WAITING, &[name], status.storage_waits);
        if let Some(usage) = &status.usage {
            page.set(VM_CPU, &[name], usage.cpu_ns as f64 / 1e9);
            page.set(VM_MEMORY, &[name], usage.memory_resident_bytes as f64);
            page.set(VM_DISK_READ, &[name], usage.disk_read_bytes as f64);
            page.set(VM_DISK_WRITTEN, &[name], usage.disk_written_bytes as f64);
        }
        // Each NIC has its own series, because a sum would look like a counter reset when one is removed.
        for (tap, bytes) in taps::of_vm(vm, monitor.pid, &traffic) {
            page.set(VM_NETWORK_RECEIVED, &[name, &tap], bytes.received as f64);
            page.set(VM_NETWORK_SENT, &[name, &tap], bytes.sent as f64);
        }
        if let Some(progress) = &status.migration
            && let Some(migration) = monitor.migration().and_then(|it| state.migrations.get(&it))
            && migration.is_active()
            && migration.from == member.me.node
        {
            let remaining = progress.remaining_bytes as f64;
            page.set(MIGRATION_REMAINING, &[name], remaining);
            page.set(MIGRATION_SENT, &[name], progress.sent_bytes as f64);
            page.set(MIGRATION_DIRTY, &[name], progress.dirty_bytes_s as f64);
        }
    }
}
