//! Refuses a request that would lose data as a side effect, unless it has the field that allows that.

use cluster_model::operations::Retention;
use proto::admin::{Bus, DiskSpec};
use tonic::{Code, Status};

use super::error::status;

/// Refuses a list of disks that lacks one of the VM's. The NVRAM is not a guest disk, and stays if it is omitted.
pub(super) fn keep_disks(
    vm: &str,
    stored: &[DiskSpec],
    written: &[DiskSpec],
) -> Result<(), Status> {
    let is_omitted = |disk: &&DiskSpec| {
        let is_same = |it: &DiskSpec| it.volume == disk.volume && it.path == disk.path;
        disk.bus() != Bus::Nvram && !written.iter().any(is_same)
    };
    let omitted = stored.iter().filter(is_omitted);
    let omitted: Vec<String> = omitted
        .map(|it| format!("{}:{}", it.volume, it.path))
        .collect();
    if omitted.is_empty() {
        return Ok(());
    }
    Err(required(format!(
        "the list of disks omits {}, which {vm} uses; list every disk, or allow detaching with --detach-disks",
        omitted.join(", ")
    )))
}

/// Refuses a retention with a lower count than the stored one. `items` is `backups` or `snapshots`.
pub(super) fn keep_retention(
    items: &str,
    stored: Retention,
    written: Retention,
) -> Result<(), Status> {
    let rules = [
        ("last", stored.last, written.last),
        ("daily", stored.daily, written.daily),
        ("weekly", stored.weekly, written.weekly),
        ("monthly", stored.monthly, written.monthly),
    ];
    match rules.into_iter().find(|(_, old, new)| new < old) {
        Some((rule, old, new)) => Err(required(format!(
            "lowering the retention from {old} {rule} to {new} deletes the {items} that it no longer keeps; to allow that, add --prune"
        ))),
        None => Ok(()),
    }
}

/// The refusal of a request that lacks the field which allows its side effect.
pub(super) fn required(message: String) -> Status {
    status(Code::FailedPrecondition, "E-CONSENT", message)
}
