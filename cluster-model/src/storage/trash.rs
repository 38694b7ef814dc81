//! Decides when files in the trash age, make room for others, and are fenced.

use crate::ids::{LogIndex, VolumeId};
use crate::replicated::command::{Command, TrashCommand};
use crate::replicated::state::trash::TRASH_FILES_MAX;
use crate::replicated::state::{ClusterState, Leftover};
use crate::replicated::state::{DiskSource, DiskSpec};

/// Bounds the time that a file's age loses when the leader changes.
const AGE_INTERVAL_S_MAX: u32 = 600;
/// The trash yields when less than this share of a volume is free. The alert for a full volume comes first, at 10%.
const RESERVE_PERCENT: u64 = 5;
/// More than guests write while space is being reclaimed, however large the volume is.
const RESERVE_BYTES_MAX: u64 = 100 << 30;

/// Returns the command that ages the trash, if it is due. `elapsed_s` is the time since the caller saw the entry
/// `since`. It must come from a monotonic clock, so that no step of the wall clock shortens the retention.
pub fn ageing(state: &ClusterState, since: LogIndex, elapsed_s: u32) -> Option<Command> {
    let interval_s = match state.trash().count() {
        0 => return None,
        1..=TRASH_FILES_MAX => (state.settings.trash_retention_s / 10).clamp(1, AGE_INTERVAL_S_MAX),
        _ => 1,
    };
    (elapsed_s >= interval_s).then_some(Command::Trash(TrashCommand::Age { since, elapsed_s }))
}

/// Returns the newest deletion whose files a volume must give up, if it is almost full.
///
/// A sparse file frees less than its size, so this never selects too much, and may have to be repeated.
pub fn to_reclaim(
    state: &ClusterState,
    volume: VolumeId,
    size_bytes: u64,
    free_bytes: u64,
) -> Option<LogIndex> {
    let (reserve_bytes, pending_bytes) = (reserve_bytes(size_bytes), pending_bytes(state, volume));
    let mut lacking_bytes = reserve_bytes.saturating_sub(free_bytes.saturating_add(pending_bytes));
    let files = state.trash_on(volume);
    let mut files: Vec<_> = files
        .map(|(file, it)| (it.deletion, file.size_bytes))
        .collect();
    files.sort_unstable();
    let mut through = None;
    for (deletion, file_bytes) in files {
        if lacking_bytes == 0 {
            break;
        }
        through = Some(deletion);
        lacking_bytes = lacking_bytes.saturating_sub(file_bytes);
    }
    through
}

/// Lists the files to claim under their newest token, which their lost writer does not hold. On a shared volume, the
/// claim could lock out another cluster's VM instead.
pub fn to_fence(state: &ClusterState) -> impl Iterator<Item = &Leftover> {
    let files = state.trash().filter(|(_, trashed)| trashed.writer_lost);
    files.map(|(file, _)| file).filter(|file| {
        let volume = state.volumes.get(&file.volume);
        volume.is_some_and(|it| it.fence.stores_tokens() && !state.is_shared(it.id))
    })
}

/// The free space below which a volume of that size deletes its trash early.
pub fn reserve_bytes(size_bytes: u64) -> u64 {
    (size_bytes / 100 * RESERVE_PERCENT).min(RESERVE_BYTES_MAX)
}

/// The most that the deletions in progress can free.
fn pending_bytes(state: &ClusterState, volume: VolumeId) -> u64 {
    let pending = (state.leftovers.values()).filter(|file| file.volume == volume && !file.keep);
    pending.map(|file| file.size_bytes).sum()
}

/// Lists the files in the trash whose names these new disks ask for.
pub fn in_the_way<'s>(state: &'s ClusterState, disks: &[DiskSpec]) -> Vec<&'s Leftover> {
    let new = disks
        .iter()
        .filter(|disk| disk.source != DiskSource::Existing);
    let files = new.filter_map(|disk| {
        state.leftovers.get(&Leftover::key(
            state.volume_named(&disk.volume)?.id,
            &disk.path,
        ))
    });
    files
        .filter(|file| file.trash.is_some() && file.deleted_image().is_none())
        .collect()
}
