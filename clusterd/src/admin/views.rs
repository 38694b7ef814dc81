//! Builds the API's views from the replicated state and the nodes' soft state. Performs no I/O.

use cluster_model::remote::Share;
use cluster_model::scheduling::machine_types::machine_type_warning;
use cluster_model::{
    ClusterState, Desired, Duty, Event, Keeps, Leftover, Liveness, Migration, MigrationCause,
    MigrationId, MigrationState, MigrationSummary, Name, Node, NodeId, Object, OwnershipCause,
    Severity, Vm, VmId, Volume, worded,
};
use proto::admin::{
    self as wire, DiskCopyView, EventView, FileState, GuestView, LeaseState, LeaseView,
    MigrationView, NodeState, NodeView, Part, RedirectedNode, RoundView, SnapshotView, VmState,
    VmView, VolumeFile, VolumeState, VolumeView,
};
use proto::broker::ListedDisk;
use proto::monitor::{MigrationStage, MonitorStatus, Phase};
use tonic::Status;

use super::error::{invalid, not_found};
use super::soft_state::{NodeSoftState, SoftState};
use super::spec;

/// A node as `node list` shows it.
pub fn node(
    state: &ClusterState,
    soft: &SoftState,
    leader: Option<NodeId>,
    node: &Node,
) -> NodeView {
    let known = soft.nodes.get(&node.id);
    let migrations = |out: bool| {
        let count = state
            .migrations
            .values()
            .filter(|migration| migration.is_active())
            .filter(|migration| {
                if out {
                    migration.from == node.id
                } else {
                    migration.to == node.id
                }
            })
            .count();
        u32::try_from(count).unwrap_or(u32::MAX)
    };
    let vcpus: u32 = state.owned_by(node.id).map(|vm| vm.spec.vcpus).sum();
    let suspect = known.is_some_and(|known| known.suspect);
    let live = known.filter(|_| node.liveness == Liveness::Up);
    NodeView {
        id: node.id.0,
        name: node.name.to_string(),
        address: node.address.clone(),
        role: node.role.as_str().into(),
        state: node_state(node, suspect).into(),
        leader: leader == Some(node.id),
        vms: u32::try_from(state.owned_by(node.id).count()).unwrap_or(u32::MAX),
        cpus: node.facts.cpus,
        vcpus_committed: vcpus,
        memory_mib: node.facts.memory_mib,
        memory_committed_mib: state.memory_committed_mib(node.id),
        migrations_in: migrations(false),
        migrations_out: migrations(true),
        lease_slack_ms: live.and_then(|known| known.lease_slack_ms).unwrap_or(-1),
        version: node.facts.version.clone(),
        cpu_model: node.facts.cpu_model.clone(),
        cpu_vendor: node.facts.cpu_vendor.clone(),
        incarnation: node.incarnation.0,
        cpu_load: live.map_or(0.0, |known| known.cpu_load),
        note: note(state, soft, known, node),
        labels: state.scheduling.labels_of(node.id).clone(),
        qemu: node
            .facts
            .qemu
            .as_ref()
            .map(|facts| facts.qemu.to_string())
            .unwrap_or_default(),
        migration_transport: spec::transport_of(node.facts.migration_transport),
        serves: state
            .served_by(node.id)
            .map(|vm| vm.name.to_string())
            .collect(),
    }
}

/// What is to be said of a node besides: an absence, and that nothing is known of it beyond the log.
fn note(
    state: &ClusterState,
    soft: &SoftState,
    known: Option<&NodeSoftState>,
    node: &Node,
) -> String {
    let is_armed = state.scheduling.disarmed.is_none();
    let absent = node.absence.filter(|_| is_armed).map(|absence| {
        format!(
            "planned absence of up to {} s",
            absence.duration_ms.div_ceil(1_000)
        )
    });
    let unknown = match (known, &soft.unknown) {
        (None, Some(why)) => Some(format!("its report is unavailable: {why}")),
        _ => None,
    };
    let is_silent = known.map_or(soft.unknown.is_none(), |known| known.suspect);
    let silent =
        (node.liveness == Liveness::Quarantined && is_silent).then(|| "not responding".to_owned());
    let parts: Vec<String> = [absent, unknown, silent].into_iter().flatten().collect();
    parts.join("; ")
}

/// A node's state, by what the log says and whether the leader misses its heartbeats.
pub fn node_state(node: &Node, suspect: bool) -> NodeState {
    match (node.liveness, node.duty) {
        (Liveness::Joining, _) => NodeState::Joining,
        (Liveness::Lost, _) => NodeState::Lost,
        (Liveness::Quarantined, _) => NodeState::Quarantined,
        (Liveness::Up, _) if suspect => NodeState::Suspect,
        (Liveness::Up, Duty::Draining) => NodeState::Draining,
        (Liveness::Up, Duty::Drained) => NodeState::Drained,
        (Liveness::Up, Duty::Leaving) => NodeState::Leaving,
        (Liveness::Up, Duty::Active) => NodeState::Up,
    }
}

/// A machine as `vm list` and `vm show` show it.
pub fn vm(state: &ClusterState, soft: &SoftState, vm: &Vm) -> VmView {
    let owner = vm.ownership.owner;
    let monitor = owner
        .and_then(|owner| soft.monitor(owner, vm.id))
        .filter(|monitor| monitor.token == vm.ownership.token.0);
    let guest = monitor
        .and_then(|monitor| monitor.guest.as_ref())
        .filter(|guest| guest.present);
    VmView {
        id: vm.id.0,
        name: vm.name.to_string(),
        state: vm_state(state, vm, monitor).into(),
        node: owner
            .map(|owner| state.node_label(owner))
            .unwrap_or_default(),
        vcpus: vm.spec.vcpus,
        memory_mib: vm.spec.memory_mib,
        token: vm.ownership.token.0,
        since_index: vm.ownership.since.0,
        cause: ownership_cause(vm.ownership.cause).into(),
        desired: match vm.desired {
            Desired::Running => "running",
            Desired::Stopped => "stopped",
        }
        .into(),
        held: vm.held.as_deref().map(worded).unwrap_or_default(),
        disks: leases(state, soft, vm),
        priority: u32::from(vm.spec.priority),
        failover: vm.spec.failover,
        migration: state
            .open_migration(vm.id)
            .or(state
                .remotes
                .import_of(vm.id)
                .and(state.migrations.get(&MigrationId(vm.id.0))))
            .map(|open| migration(state, soft, open)),
        guest: guest.map(|guest| GuestView {
            steps: guest.steps,
            flushed: guest.flushed,
            found_at_boot: guest.found_at_boot,
            memory_checks: guest.memory_checks,
            disk_checks: guest.disk_checks,
            errors: guest.errors,
            error: guest.error.clone(),
            longest_gap_us: guest.longest_gap_ns / 1_000,
        }),
        spec: Some(spec::of_vm(state, vm, &vm.spec, &vm.disks)),
        next: vm
            .pending
            .as_ref()
            .map(|pending| spec::of_vm(state, vm, &pending.spec, &vm.wanted().disks)),
        hotplugging: hotplugging(state, vm),
        hotplug_failure: vm.hotplug.failure.clone().unwrap_or_default(),
        defined: vm.defined.0,
        started: vm.started.0,
        export: vm.export.map(|index| index.0),
        resumes_from: vm
            .resumed()
            .map(|known| known.name.to_string())
            .unwrap_or_default(),
        wish_waits: monitor.and_then(|monitor| monitor.wishes).unwrap_or(0) < vm.wishes.since.0,
        could_not: monitor
            .map(|monitor| monitor.could_not.clone())
            .unwrap_or_default(),
        warnings: monitor.map_or_else(Vec::new, |monitor| monitor_warnings(vm, monitor)),
        agent: monitor.is_some_and(|monitor| monitor.agent),
        addresses: monitor
            .map(|monitor| monitor.addresses.clone())
            .unwrap_or_default(),
        qemu_cpu: vm.qemu_cpu.clone().unwrap_or_default(),
        qemu_cpu_flags: vm.qemu_cpu_extras.flags.iter().cloned().collect(),
        qemu_cpu_removed: vm.qemu_cpu_extras.disabled.iter().cloned().collect(),
        phys_bits: vm.qemu_cpu_extras.phys_bits.into(),
        shutdown_timed_out: vm.shutdown_timed_out,
        shutdown_timeout_s: vm.shutdown_timeout_s().unwrap_or(0),
        freeze_timeout_s: vm.freeze_timeout_s().unwrap_or(0),
        balloon_mib: vm.wishes.balloon_mib.unwrap_or(0),
        monitor_pid: monitor.map_or(0, |monitor| monitor.pid),
        cpu_load: soft.cpu_load(vm),
        retrying: soft.retrying(vm).unwrap_or_default().to_owned(),
        storage_says: soft.storage_says(state, vm).unwrap_or_default(),
        snapshots: snapshots(vm),
        reverts_to: vm
            .reverts_to
            .and_then(|id| vm.snapshot(id))
            .map_or_else(String::new, |known| known.name.to_string()),
        memory_on: vm
            .remainder
            .as_ref()
            .map(|left| state.node_label(left.with))
            .unwrap_or_default(),
    }
}

/// Like [`vm`], with the warnings that take a pass over all nodes.
pub(super) fn single_vm(state: &ClusterState, soft: &SoftState, known: &Vm) -> VmView {
    let mut view = vm(state, soft, known);
    view.warnings.extend(machine_type_warning(state, known));
    view
}

fn monitor_warnings(vm: &Vm, monitor: &MonitorStatus) -> Vec<String> {
    let mut warnings = monitor.warnings.clone();
    if !monitor.watches_agent && vm.pc().is_some_and(|pc| pc.agent_timeout_s.is_some()) {
        warnings.push(
            "the VM's monitor is too old for the agent timeout; migrate or restart the VM".into(),
        );
    }
    warnings
}

/// Names the devices that are being added or removed.
fn hotplugging(state: &ClusterState, vm: &Vm) -> Vec<String> {
    let mut changes = state.device_changes(vm);
    changes
        .removed
        .extend(vm.hotplug.attaching.map(|(device, _)| device));
    let is_changing = |device: Option<_>| device.is_some_and(|it| changes.removed.contains(&it));
    let disks = vm.disks.iter().filter(|disk| is_changing(disk.device()));
    let disks = disks.chain(&changes.new_disks).filter_map(|disk| {
        let volume = &state.volumes.get(&disk.volume)?.name;
        Some(format!("disk {volume}:{}", disk.path))
    });
    let nics = vm.spec.nics.iter().filter(|nic| is_changing(nic.device()));
    let nics = nics
        .chain(&changes.new_nics)
        .map(|nic| format!("nic {}", nic.mac));
    let names: std::collections::BTreeSet<String> = disks.chain(nics).collect();
    names.into_iter().collect()
}

/// A machine's state: what should be, what the log says, what its monitor says.
fn vm_state(state: &ClusterState, vm: &Vm, monitor: Option<&MonitorStatus>) -> VmState {
    let Some(owner) = vm.ownership.owner else {
        return match (vm.desired, &vm.held, vm.ownership.cause) {
            _ if state.remotes.import_of(vm.id).is_some() => VmState::Migrating,
            (Desired::Stopped, _, _) => VmState::Stopped,
            (_, Some(_), _) => VmState::Held,
            (_, _, OwnershipCause::NodeLost | OwnershipCause::NodeRebooted) => VmState::Lost,
            _ => VmState::Waiting,
        };
    };
    if vm.desired == Desired::Stopped {
        return VmState::Stopping;
    }
    let alive = state
        .nodes
        .get(&owner)
        .is_some_and(|node| node.liveness == Liveness::Up);
    match monitor.map(MonitorStatus::phase) {
        Some(Phase::Frozen) => VmState::Frozen,
        Some(Phase::Refused) => VmState::Refused,
        Some(Phase::Failed) => VmState::Failed,
        _ if !vm.ownership.activated => VmState::Starting,
        Some(Phase::Running) if state.active_migration(vm.id).is_some() => VmState::Migrating,
        Some(Phase::Quiet) => VmState::Migrating,
        _ if alive && vm.wishes.paused => VmState::Paused,
        Some(Phase::Running | Phase::Ready) | None if alive && vm.exported => VmState::Exported,
        // No report of it here (away from the leader): the log says that it runs.
        Some(Phase::Running) | None if alive => VmState::Running,
        Some(Phase::Stopped) => VmState::Stopping,
        // The log says that it runs; the report is of before its move.
        Some(Phase::Ready | Phase::Incoming | Phase::Complete) if alive => VmState::Running,
        _ => VmState::Starting,
    }
}

/// Why an owner is the owner, in words.
pub fn ownership_cause(cause: OwnershipCause) -> &'static str {
    match cause {
        OwnershipCause::Created => "created",
        OwnershipCause::Start => "start",
        OwnershipCause::Release => "released",
        OwnershipCause::Cutover => "live migration",
        OwnershipCause::Rekey => "re-key",
        OwnershipCause::NodeLost => "its node was lost",
        OwnershipCause::NodeRebooted => "its node rebooted",
    }
}

/// A machine's leases.
pub fn leases(state: &ClusterState, soft: &SoftState, vm: &Vm) -> Vec<LeaseView> {
    let owner = vm.ownership.owner;
    let left = owner
        .and_then(|owner| soft.nodes.get(&owner))
        .and_then(|node| node.lease_left_ms);
    vm.disks
        .iter()
        .map(|disk| LeaseView {
            vm: vm.name.to_string(),
            holder: owner
                .map(|owner| state.node_label(owner))
                .unwrap_or_default(),
            token: vm.ownership.token.0,
            state: match (owner, left) {
                (None, _) => LeaseState::Unowned,
                (Some(_), Some(..=0)) => LeaseState::Frozen,
                (Some(_), _) => LeaseState::Held,
            }
            .into(),
            expires_in_ms: left.map_or(-1, |left| left.max(0)),
            volume: state.volume_label(disk.volume),
            path: state
                .volumes
                .get(&disk.volume)
                .and_then(cluster_model::Volume::device_path)
                .unwrap_or(&disk.path)
                .to_owned(),
            size_bytes: disk.size_bytes,
            grows_to: disk.grows_to.unwrap_or(0),
        })
        .collect()
}

/// A volume; what only a probe knows is added by the caller.
pub fn volume(state: &ClusterState, volume: &Volume) -> VolumeView {
    let leases = state
        .vms
        .values()
        .filter(|vm| vm.ownership.owner.is_some())
        .flat_map(|vm| &vm.disks)
        .filter(|disk| disk.volume == volume.id)
        .count();
    let others = match state.remotes.shares.get(&volume.id) {
        Some(Share::Lent(borrowers)) => borrowers.iter().collect(),
        Some(Share::Borrowed(owner)) => vec![&owner.cluster],
        None => Vec::new(),
    };
    VolumeView {
        shared_with: others
            .into_iter()
            .map(|it| state.remotes.label(it))
            .collect(),
        borrowed: state.is_borrowed(volume.id),
        id: volume.id.0,
        name: volume.name.to_string(),
        url: volume.url.clone(),
        fence_class: state.fence_of(volume).as_str().into(),
        settle_ms: state.settle_ms_after_loss(volume),
        state: VolumeState::Unknown.into(),
        size_bytes: volume.size_bytes,
        free_bytes: 0,
        leases: u32::try_from(leases).unwrap_or(u32::MAX),
        nodes: volume
            .nodes
            .iter()
            .map(|&node| state.node_label(node))
            .collect(),
        report: String::new(),
        uuid: volume.uuid.clone(),
        tls: volume.tls_ca.is_some(),
        redirected: volume
            .redirected
            .iter()
            .map(|(&node, way)| RedirectedNode {
                node: state.node_label(node),
                through: state.node_label(way.through),
                since_ms: way.since_ms,
            })
            .collect(),
    }
}

/// A machine's snapshots, without those that people have deleted.
pub fn snapshots(vm: &Vm) -> Vec<SnapshotView> {
    let wanted = vm.snapshots.iter().filter(|known| !known.deleted);
    let views = wanted.map(|known| SnapshotView {
        id: known.id.0,
        name: known.name.to_string(),
        temporary: known.temporary,
        at_ms: known.at_ms,
        taken: known.taken,
        quiesced: known.quiesced,
        memory: known.memory.is_some(),
        changes_only: known.keeps == Keeps::Changes,
        used_bytes: None,
        deleting: false,
    });
    views.collect()
}

/// A disk file of a volume, and whose it is by the log.
pub fn volume_file(state: &ClusterState, volume: &Volume, disk: &ListedDisk) -> VolumeFile {
    let left = state.leftovers.get(&Leftover::key(volume.id, &disk.path));
    let user = state.disk_user(volume.id, &disk.path);
    let image = state.image_at(volume.id, &disk.path);
    let operation = state.operation_at(volume.id, &disk.path);
    let (known, vm) = match (user, left) {
        (Some(vm), _) => (FileState::Disk, vm.name.to_string()),
        _ if image.is_some() => (
            FileState::Image,
            image.map_or_else(String::new, ToString::to_string),
        ),
        _ if operation.is_some() => (
            FileState::Temporary,
            operation.map_or_else(String::new, |id| id.to_string()),
        ),
        (None, Some(left)) if left.keep => (FileState::Kept, left.of.clone()),
        (None, Some(left)) => (FileState::Deleting, left.of.clone()),
        (None, None) => (FileState::Unknown, String::new()),
    };
    VolumeFile {
        path: disk.path.clone(),
        size_bytes: disk.size_bytes,
        token: disk.token,
        state: known.into(),
        vm,
    }
}

/// A migration: its record, the source's progress while it runs, the summary once it ended.
pub fn migration(state: &ClusterState, soft: &SoftState, migration: &Migration) -> MigrationView {
    let progress = soft
        .monitor(migration.from, migration.vm)
        .and_then(|monitor| monitor.migration.as_ref())
        .filter(|progress| progress.migration_id == migration.id.0);
    let ([vm, from, to], remotes) = (state.migration_labels(migration), &state.remotes);
    let mut view = MigrationView {
        id: migration.id.to_string(),
        vm,
        from,
        to,
        remote: (migration
            .remote
            .as_ref()
            .map(|it| remotes.label(&it.cluster)))
        .unwrap_or_default(),
        stopped: !migration.is_live(),
        unfinished: remotes.is_unfinished(migration.id),
        obstacle: remotes
            .obstacle(migration.id)
            .unwrap_or_default()
            .to_owned(),
        cause: match migration.cause {
            MigrationCause::Asked if migration.is_import() => "sent by a remote".to_owned(),
            MigrationCause::Asked => "by hand".to_owned(),
            MigrationCause::Drain(node) => format!("drain of {}", state.node_label(node)),
            MigrationCause::Balance => "balance".to_owned(),
            MigrationCause::MakeRoom(vm) => format!("room for {}", state.vm_label(vm)),
            MigrationCause::Repair => "rule repair".to_owned(),
            MigrationCause::Failback(node) => format!("fail-back to {}", state.node_label(node)),
        },
        actor: migration.actor.clone(),
        queued_at_ms: migration.queued_at_ms,
        started_at_ms: migration.started_at_ms,
        ended_at_ms: migration.ended_at_ms,
        cancellable: migration.is_open(),
        in_place: migration.options.is_in_place(),
        transport: spec::transport_of(migration.options.transport),
        ..MigrationView::default()
    };
    match &migration.state {
        MigrationState::Queued => {
            view.state = wire::MigrationState::Queued.into();
        }
        MigrationState::Active {
            expects, reserved, ..
        } => {
            view.state = wire::MigrationState::Active.into();
            view.token_before = expects.0;
            view.token_after = reserved.0;
            view.stage = progress
                .map_or("setup", |progress| stage_words(progress.stage()))
                .into();
        }
        MigrationState::CutOver { at, expects, token } => {
            view.state = wire::MigrationState::CutOver.into();
            view.token_before = expects.0;
            view.stage = "done".into();
            view.token_after = token.0;
            view.cutover_index = at.0;
        }
        MigrationState::Aborted { reason, .. } => {
            view.state = wire::MigrationState::Aborted.into();
            view.reason = worded(reason);
        }
    }
    if let Some(progress) = progress {
        let is_qemu = (state.vms.get(&migration.vm)).is_some_and(|vm| vm.pc().is_some());
        let requested = migration.options.transport;
        let used = crate::agent::used_transport(progress, requested, is_qemu);
        view.transport = spec::transport_of(used.or(requested));
        view.round = progress.round;
        view.memory_total_bytes = progress.memory_total_bytes;
        view.remaining_bytes = progress.remaining_bytes;
        view.sent_bytes = progress.sent_bytes;
        view.rate_bytes_s = progress.rate_bytes_s;
        view.dirty_bytes_s = progress.dirty_bytes_s;
        view.predicted_blackout_us = progress.predicted_blackout_us;
        view.slowed_percent = progress.slowed_percent;
        view.links_lost = progress.links_lost;
        view.link_away = progress.link_away;
        view.disks = progress.disks.as_ref().map(|disks| DiskCopyView {
            total_bytes: disks.total_bytes,
            left_bytes: disks.left_bytes,
            rate_bytes_s: disks.rate_bytes_s,
            mirrored: disks.mirrored,
            held_back_us: disks.held_back_us,
        });
        view.rounds = progress
            .rounds
            .iter()
            .map(|round| RoundView {
                number: round.number,
                pages: round.pages,
                zero_pages: round.zero_pages,
                bytes: round.bytes,
                duration_us: round.duration_us,
                dirty_pages_after: round.dirty_pages_after,
            })
            .collect();
    }
    if let Some(summary) = &migration.summary {
        fill_from_summary(&mut view, summary);
    }
    fill_from_remotes(&mut view, state, migration);
    view
}

/// Fills in what only the records of a move between clusters know.
fn fill_from_remotes(view: &mut MigrationView, state: &ClusterState, migration: &Migration) {
    if let Some(import) = state.remotes.imports.get(&migration.id) {
        // The destination's own abort decides nothing.
        view.state = wire::MigrationState::Active.into();
        view.stage = match migration.is_active() && !import.is_complete {
            true => "receiving",
            false => "awaiting the source's decision",
        }
        .into();
    } else if let Some(export) = state.remotes.exports.get(&migration.id)
        && let Some(vm) = state.vms.get(&migration.vm)
        && migration.is_active()
        && !migration.is_live()
    {
        let copied = vm
            .files()
            .filter(|file| export.copied.contains(&file.volume));
        let total_bytes: u64 = copied.map(|file| file.size_bytes).sum();
        view.stage = stage_words(MigrationStage::StorageCopy).into();
        view.disks = Some(DiskCopyView {
            total_bytes,
            left_bytes: total_bytes.saturating_sub(export.copied_bytes),
            ..DiskCopyView::default()
        });
    }
}

/// Fills in what both sides measured.
fn fill_from_summary(view: &mut MigrationView, summary: &MigrationSummary) {
    let parts = summary.parts.iter().map(|part| Part {
        name: part.name.clone(),
        us: part.us,
    });
    let rounds = summary.rounds.iter().map(|round| RoundView {
        number: round.number,
        pages: round.pages,
        zero_pages: round.zero_pages,
        bytes: round.bytes,
        duration_us: round.duration_us,
        dirty_pages_after: round.dirty_pages_after,
    });
    view.measured = true;
    if summary.transport.is_some() {
        view.transport = spec::transport_of(summary.transport);
    }
    view.total_us = summary.total_us;
    view.blackout_us = summary.blackout_us;
    view.same_host = summary.same_host;
    view.parts = parts.collect();
    view.claim_us = summary.claim_us;
    view.commit_us = summary.commit_us;
    view.predicted_blackout_us = summary.predicted_blackout_us;
    view.why_stopped_copying = summary.why_stopped_copying.clone();
    view.memory_total_bytes = summary.memory_total_bytes;
    view.sent_bytes = summary.sent_bytes;
    view.pages = summary.pages;
    view.zero_pages = summary.zero_pages;
    view.rounds = rounds.collect();
}

fn stage_words(stage: MigrationStage) -> &'static str {
    match stage {
        MigrationStage::Unspecified | MigrationStage::Setup => "setup",
        MigrationStage::StorageCopy => "storage copy",
        MigrationStage::MemoryCopy => "memory copy",
        MigrationStage::ModifiedPages => "modified pages",
        MigrationStage::StorageHandover => "storage handover",
        MigrationStage::Resume => "resume",
        MigrationStage::NetworkCleanup => "network cleanup",
        MigrationStage::Failed => "failed",
    }
}

/// An event with its objects under the names that people use.
pub fn event(state: &ClusterState, event: &Event) -> EventView {
    let why = event.why.as_ref();
    EventView {
        index: event.index.0,
        sequence: event.sequence,
        at_ms: event.at_ms,
        severity: severity(event.severity).into(),
        objects: event
            .objects
            .iter()
            .map(|&object| object_label(state, object))
            .collect(),
        kind: event.kind.clone(),
        detail: worded(&event.detail),
        actor: event.actor.clone(),
        rule: why.map(|why| worded(&why.rule)).unwrap_or_default(),
        inputs: why
            .iter()
            .flat_map(|why| &why.inputs)
            .map(|(name, value)| (worded(name), worded(value)))
            .collect(),
    }
}

/// A severity's name.
pub fn severity(severity: Severity) -> &'static str {
    match severity {
        Severity::Info => "info",
        Severity::Warn => "warn",
        Severity::Error => "error",
    }
}

/// An object as people write it: `vm/db-1`.
pub fn object_label(state: &ClusterState, object: Object) -> String {
    match object {
        Object::Cluster => "cluster".into(),
        Object::Node(node) => format!("node/{}", state.node_label(node)),
        Object::Vm(vm) => format!("vm/{}", state.vm_label(vm)),
        Object::Volume(volume) => {
            let name = state
                .volumes
                .get(&volume)
                .map(|volume| volume.name.to_string());
            format!("volume/{}", name.unwrap_or_else(|| volume.to_string()))
        }
        Object::Migration(migration) => format!("migration/{migration}"),
    }
}

/// The object that a person means by `vm/db-1`, `node/n1`, `volume/vol-a`, `migration/m-12`, `cluster`, or a
/// bare name: a machine's, else a node's, a migration's, a volume's.
///
/// # Errors
/// There is none; says what was probably meant.
pub fn parse_object(state: &ClusterState, text: &str) -> Result<Object, Status> {
    if text == "cluster" {
        return Ok(Object::Cluster);
    }
    let node = |text: &str| {
        let name = Name::new(text).ok()?;
        state.node_named(&name).map(|node| Object::Node(node.id))
    };
    let volume = |text: &str| {
        let name = Name::new(text).ok()?;
        state
            .volume_named(&name)
            .map(|volume| Object::Volume(volume.id))
    };
    let vm = |text: &str| vm_named(state, text).map(|vm| Object::Vm(vm.id));
    let migration =
        |text: &str| parse_migration(state, text).map(|migration| Object::Migration(migration.id));
    let Some((kind, name)) = text.split_once('/') else {
        return vm(text)
            .or_else(|| node(text))
            .or_else(|| migration(text))
            .or_else(|| volume(text))
            .ok_or_else(|| not_found(state, "vm", text));
    };
    let found = match kind {
        "vm" => vm(name),
        "node" => node(name),
        "volume" => volume(name),
        "migration" => migration(name),
        other => {
            return Err(invalid(format!(
                "unknown object kind `{other}`; use vm, node, volume, migration or cluster"
            )));
        }
    };
    found.ok_or_else(|| not_found(state, kind, name))
}

/// The machine of that name, or numbered `vm-12`.
pub fn vm_named<'s>(state: &'s ClusterState, text: &str) -> Option<&'s Vm> {
    let by_name = Name::new(text).ok().and_then(|name| state.vm_named(&name));
    by_name.or_else(|| {
        state
            .vms
            .get(&VmId(text.strip_prefix("vm-")?.parse().ok()?))
    })
}

/// The migration with that id, `m-12` or `12`.
pub fn parse_migration<'s>(state: &'s ClusterState, text: &str) -> Option<&'s Migration> {
    let digits = text.strip_prefix("m-").unwrap_or(text);
    state.migrations.get(&MigrationId(digits.parse().ok()?))
}
