//! Builds the status that the control service reports.

use cluster_model::MonitorPhase;
use cluster_model::node::phase::Phase;
use cluster_model::replicated::state::Device;
use host_util::file_fault::FileFault;
use migration_core::{
    CopyStage, CopyStatus, PostCopyStatus, ReceiveStage, ReceiveStatus, SendStage, SendStatus,
};
use proto::monitor as wire;

use super::Monitor;
use super::migration::{Migration, Side};
use super::shutdown::Shutdown;
use crate::hypervisor::{Disk, DiskState, GuestReport, Hotplug, PlugState};

pub fn wire_phase(phase: Phase) -> wire::Phase {
    match phase.seen() {
        MonitorPhase::Ready => wire::Phase::Ready,
        MonitorPhase::Running => wire::Phase::Running,
        MonitorPhase::Frozen => wire::Phase::Frozen,
        MonitorPhase::Refused => wire::Phase::Refused,
        MonitorPhase::Quiet => wire::Phase::Quiet,
        MonitorPhase::Incoming => wire::Phase::Incoming,
        MonitorPhase::Complete => wire::Phase::Complete,
        MonitorPhase::Stopped => wire::Phase::Stopped,
        MonitorPhase::Failed => wire::Phase::Failed,
    }
}

/// Saving a VM's memory pauses it too, but it resumes by itself, and the hypervisor's last report may be from before that.
fn migration_blocker(reported: Option<String>, is_paused: bool) -> String {
    let applies = |why: &String| is_paused || why != crate::hypervisor::SENT_WHILE_PAUSED;
    reported.filter(applies).unwrap_or_default()
}

impl Monitor {
    pub fn status(&self) -> wire::MonitorStatus {
        let machine = &self.machine;
        let usage = self.usage();
        let disk_io = self.disk_io();
        let guest = machine.guest_report().map_or_else(Default::default, guest);
        let measures = machine.measures();
        let tidings = machine.tidings();
        let warnings = machine.warnings();
        let taps = machine.taps().map(|names| wire::Taps { names });
        let state = self.lock();
        wire::MonitorStatus {
            vm_id: self.config.vm.0,
            vm_name: self.config.vm_name.clone(),
            token: state.disk_token.0,
            nonce: self.nonce,
            phase: wire_phase(state.phase).into(),
            failure: state.failure.clone(),
            pid: std::process::id(),
            lease_deadline_ns: machine.gate().deadline_ns(),
            migration: state.migration.as_ref().map(progress),
            guest: Some(guest),
            usage: Some(usage),
            disk_io,
            version: env!("CARGO_PKG_VERSION").into(),
            incoming_addresses: state.incoming_addresses.clone(),
            said_quiet: state.said_quiet,
            writes_unanswered: machine
                .current_disks()
                .iter()
                .any(|disk| disk.writes_unanswered()),
            storage_waits: machine
                .current_disks()
                .iter()
                .any(|disk| disk.watch().borrow().state != DiskState::Ready),
            storage_says: self.storage_says().unwrap_or_default(),
            stop_asked: state.stop_asked,
            undrained: state.undrained,
            shutdown_timeout_s: state.shutdown.timeout_s(),
            shutdown_timed_out: state.shutdown == Shutdown::TimedOut,
            quiesce: state.quiesce.map(|quiesce| wire::Quiesce {
                first: quiesce.first.0,
                last: quiesce.last.0,
                frozen: quiesce.frozen,
            }),
            snapshots: self.snapshots(),
            resumes_snapshots: true,
            follows_snapshot_layouts: true,
            watches_agent: true,
            taps,
            warnings,
            reboots: state.reboots,
            wishes: Some(state.actions_applied.0),
            could_not: state.could_not.clone(),
            saving: state.saving.is_some(),
            saved: state.saved.map(|id| id.0),
            agent: tidings.addresses.is_some(),
            addresses: tidings
                .addresses
                .iter()
                .flatten()
                .map(ToString::to_string)
                .collect(),
            move_blocked: migration_blocker(tidings.move_blocked, machine.gate().is_paused()),
            devices: machine.hotplug().map(devices),
            copies_disks: machine.disk_files().is_some(),
            storage_lease: Some(state.has_storage_lease),
            runs_without_disks: machine.gate().awaits_token(),
            lease_expirations: machine.gate().expirations(),
            to_restart: state.to_restart,
            channel_fingerprint: self.identity.fingerprint().0.to_vec(),
            measures: measures.into_iter().map(Into::into).collect(),
        }
    }

    /// Returns the IDs of the active snapshots, which are the same for all disks.
    pub(super) fn snapshots(&self) -> Vec<u64> {
        let disks = self.machine.current_disks();
        // A disk that is newer than a snapshot lacks it.
        let all = disks.iter().map(|disk| disk.cow_disk().ids());
        let longest = all.min_by_key(|ids| std::cmp::Reverse(ids.len()));
        longest.into_iter().flatten().map(|id| id.0).collect()
    }

    /// Returns the reason if a disk's storage server has stalled.
    pub(super) fn storage_says(&self) -> Option<String> {
        let disks = self.machine.current_disks().into_iter();
        disks
            .map(|disk| disk.watch().borrow().state.clone())
            .find_map(|state| match state {
                DiskState::Stalled { reason, .. } => Some(reason),
                DiskState::NeedsRekey { reason, .. } => {
                    let reason = reason.to_string();
                    FileFault::named_in(&reason).is_some().then_some(reason)
                }
                _ => None,
            })
    }

    fn disk_io(&self) -> Vec<wire::DiskIo> {
        let disks = self.machine.current_disks().into_iter();
        let io = disks.map(|disk| {
            let ((volume, path), (reads, writes)) = (disk.location(), disk.request_totals());
            wire::DiskIo {
                volume: volume.to_owned(),
                path: path.to_owned(),
                reads: reads.requests,
                read_bytes: reads.bytes,
                read_us: reads.duration_us,
                writes: writes.requests,
                written_bytes: writes.bytes,
                write_us: writes.duration_us,
                write_latency_p999_us: u64::try_from(
                    disk.statistics().write_latency_p999.as_micros(),
                )
                .ok(),
            }
        });
        io.collect()
    }

    fn usage(&self) -> wire::Usage {
        let host = self.machine.usage();
        let (net_received_bytes, net_sent_bytes) = self.machine.relayed_bytes();
        let mut usage = wire::Usage {
            cpu_ns: host.cpu_ns,
            memory_resident_bytes: host.memory_resident_bytes,
            net_received_bytes,
            net_sent_bytes,
            ..Default::default()
        };
        for disk in self.machine.current_disks() {
            let disk = disk.statistics();
            usage.disk_read_bytes += disk.read_bytes;
            usage.disk_written_bytes += disk.written_bytes;
            let p999 = u64::try_from(disk.write_latency_p999.as_micros()).unwrap_or(u64::MAX);
            usage.write_latency_p999_us = usage.write_latency_p999_us.max(p999);
        }
        usage
    }
}

fn devices(hotplug: &dyn Hotplug) -> wire::Devices {
    let device = |(device, state)| {
        let (Device::Disk(slot) | Device::Nic(slot)) = device;
        wire::Device {
            is_nic: matches!(device, Device::Nic(_)),
            slot: slot.into(),
            unplugging: state == PlugState::Unplugging,
            unplugged: state == PlugState::Unplugged,
        }
    };
    let devices = hotplug.devices().into_iter().map(device).collect();
    wire::Devices { devices }
}

fn guest(report: GuestReport) -> wire::GuestReport {
    wire::GuestReport {
        present: true,
        steps: report.steps,
        flushed: report.flushed,
        memory_checks: report.memory_checks,
        disk_checks: report.disk_checks,
        errors: report.errors,
        error: report.error,
        longest_gap_ns: report.longest_gap_ns,
        found_at_boot: report.found_at_boot,
    }
}

/// Converts a migration's progress to its wire form.
fn progress(migration: &Migration) -> wire::MigrationProgress {
    match &migration.side {
        Side::Sending {
            status,
            failure,
            disks,
            ..
        } => {
            let mut progress = sending(&status.borrow());
            progress.disks = copy(&disks.borrow());
            if let Some(timings) = &mut progress.timings {
                timings.running_ns = migration.running_ns;
            }
            progress.migration_id = migration.id.0;
            if !failure.borrow().is_empty() {
                progress.failure = failure.borrow().clone();
                progress.set_stage(wire::MigrationStage::Failed);
            }
            progress
        }
        Side::Receiving { status, .. } => {
            let mut progress = receiving(&status.borrow());
            progress.migration_id = migration.id.0;
            if let Some(timings) = &mut progress.timings {
                timings.permit_ns = migration.permit_ns;
                timings.running_ns = migration.running_ns;
            }
            if migration.running_ns != 0 {
                progress.set_stage(wire::MigrationStage::NetworkCleanup);
            }
            progress
        }
    }
}

fn copy(status: &CopyStatus) -> Option<wire::DiskCopy> {
    (status.total_bytes != 0).then(|| wire::DiskCopy {
        total_bytes: status.total_bytes,
        left_bytes: status.left_bytes,
        rate_bytes_s: status.rate_bytes_s,
        mirrored: status.stage != CopyStage::Copying,
        held_back_us: status.held_back_us,
        links_lost: status.links_lost,
    })
}

fn sending(status: &SendStatus) -> wire::MigrationProgress {
    let stage = match status.stage {
        SendStage::Setup => wire::MigrationStage::Setup,
        SendStage::StorageCopy => wire::MigrationStage::StorageCopy,
        SendStage::MemoryCopy => wire::MigrationStage::MemoryCopy,
        SendStage::ModifiedPages | SendStage::Stopping => wire::MigrationStage::ModifiedPages,
        SendStage::Quiet | SendStage::FinalSent | SendStage::Complete => {
            wire::MigrationStage::StorageHandover
        }
        SendStage::Failed => wire::MigrationStage::Failed,
    };
    let rounds = status.rounds.iter().map(|round| wire::Round {
        number: round.number,
        pages: round.pages,
        zero_pages: round.zero_pages,
        bytes: round.bytes,
        duration_us: round.duration_us,
        dirty_pages_after: round.dirty_pages_after,
        slowed_percent: round.slowed_percent.into(),
    });
    wire::MigrationProgress {
        migration_id: 0,
        stage: stage.into(),
        failure: status.failure.clone(),
        round: status.round,
        memory_total_bytes: status.memory_total_bytes,
        remaining_bytes: status.remaining_bytes,
        sent_bytes: status.sent_bytes,
        zero_pages: status.zero_pages,
        pages: status.pages,
        rate_bytes_s: status.rate_bytes_s,
        dirty_bytes_s: status.dirty_bytes_s,
        predicted_blackout_us: status.predicted_blackout_us,
        rounds: rounds.collect(),
        timings: Some(wire::Timings {
            started_ns: status.timings.started_ns,
            vcpus_stopped_ns: status.timings.vcpus_stopped_ns,
            quiet_ns: status.timings.quiet_ns,
            final_sent_ns: status.timings.final_sent_ns,
            complete_ns: status.timings.complete_ns,
            ..Default::default()
        }),
        why_stopped_copying: status.why_stopped_copying.clone(),
        slowed_percent: status.slowed_percent.into(),
        links_lost: status.links_lost,
        link_away: status.link_away,
        bandwidth_max_bytes_s: status.cap_bytes_s,
        channels: status.transport.channels.into(),
        compression: status.transport.compression,
        rdma: status.transport.rdma,
        ..Default::default()
    }
}

fn receiving(status: &ReceiveStatus) -> wire::MigrationProgress {
    let stage = match status.stage {
        ReceiveStage::Waiting | ReceiveStage::Setup => wire::MigrationStage::Setup,
        ReceiveStage::Incoming if status.round <= 1 => wire::MigrationStage::MemoryCopy,
        ReceiveStage::Incoming => wire::MigrationStage::ModifiedPages,
        ReceiveStage::QuietReceived => wire::MigrationStage::StorageHandover,
        ReceiveStage::Complete => wire::MigrationStage::Resume,
        ReceiveStage::Failed => wire::MigrationStage::Failed,
    };
    wire::MigrationProgress {
        stage: stage.into(),
        failure: status.failure.clone(),
        round: status.round,
        memory_total_bytes: status.memory_total_bytes,
        sent_bytes: status.received_bytes,
        zero_pages: status.zero_pages,
        pages: status.pages,
        timings: Some(wire::Timings {
            started_ns: status.source_timings.started_ns,
            vcpus_stopped_ns: status.source_timings.vcpus_stopped_ns,
            quiet_ns: status.source_timings.quiet_ns,
            final_sent_ns: status.source_timings.final_sent_ns,
            quiet_received_ns: status.quiet_received_ns,
            complete_ns: status.complete_ns,
            ..Default::default()
        }),
        rest: match status.rest {
            PostCopyStatus::Whole => wire::Rest::Whole,
            PostCopyStatus::Follows => wire::Rest::Follows,
            PostCopyStatus::CutOff => wire::Rest::CutOff,
        }
        .into(),
        missing_bytes: status.missing_bytes,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::migration_blocker;
    use crate::hypervisor::SENT_WHILE_PAUSED;

    #[test]
    fn saved_memory_blocks_only_while_paused() {
        let blocker = |why: &str, is_paused| migration_blocker(Some(why.into()), is_paused);
        assert_eq!(blocker(SENT_WHILE_PAUSED, false), "");
        assert_eq!(blocker(SENT_WHILE_PAUSED, true), SENT_WHILE_PAUSED);
        assert_eq!(blocker("a device", false), "a device");
    }
}
