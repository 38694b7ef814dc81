//! Builds the views of migrations.

use cluster_model::{
    ClusterState, Migration, MigrationCause, MigrationState, MigrationSummary, worded,
};
use proto::admin as wire;
use proto::admin::{DiskCopyView, MigrationView, Part, RoundView};
use proto::monitor::MigrationStage;

use crate::api::admin::soft_state::SoftState;
use crate::api::admin::vm::spec;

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
        obstacle: cluster_model::worded(remotes.obstacle(migration.id).unwrap_or_default()),
        cause: match migration.cause {
            MigrationCause::Asked if migration.is_import() => "sent by a remote".to_owned(),
            MigrationCause::Asked => "by hand".to_owned(),
            MigrationCause::Drain(node) => format!("drain of {}", state.node_label(node)),
            MigrationCause::Balance => "balance".to_owned(),
            MigrationCause::MakeRoom(vm) => format!("room for {}", state.vm_label(vm)),
            MigrationCause::Repair => "rule repair".to_owned(),
            MigrationCause::Failback(_) => {
                format!("fail-back to {}", state.node_label(migration.to))
            }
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
        let used = crate::tasks::agent::used_transport(progress, requested, is_qemu);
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
        view.stage = if migration.is_active() && !import.is_complete {
            "receiving"
        } else {
            "awaiting the source's decision"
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
