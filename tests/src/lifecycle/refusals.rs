//! The refusals that the manual documents. Any other failed command fails the test.

use super::model::{Pending, Vm};

/// A documented refusal.
pub struct Refusal {
    /// The page in `docs/` that states it.
    pub page: &'static str,
    /// The commands that it affects, by their first words.
    commands: &'static [&'static str],
    /// The condition under which the manual allows it.
    applies: fn(&Vm) -> bool,
    /// Part of the error message.
    pub message: &'static str,
    pub remedy: Remedy,
}

/// The advice of a refusal.
#[derive(Clone, Copy)]
pub enum Remedy {
    StartOnce,
    AcceptDisks,
    Stop,
    DeleteSnapshots,
    AwaitMerges,
}

const TAKE_A_SNAPSHOT: &[&str] = &["vm snapshot create", "vm backup", "vm clone"];

const REFUSALS: &[Refusal] = &[
    Refusal {
        page: "how-to/upgrade.md",
        commands: &["vm resize"],
        applies: |vm| !vm.snapshots.is_empty(),
        message: "has snapshots",
        remedy: Remedy::DeleteSnapshots,
    },
    Refusal {
        page: "how-to/guests.md",
        commands: &["vm set"],
        applies: |vm| !vm.snapshots.is_empty(),
        message: "has snapshots",
        remedy: Remedy::DeleteSnapshots,
    },
    Refusal {
        page: "how-to/snapshots.md",
        commands: &["vm set"],
        applies: |vm| !vm.snapshots.is_empty(),
        message: "a disk that a snapshot includes",
        remedy: Remedy::DeleteSnapshots,
    },
    Refusal {
        page: "how-to/snapshots.md",
        commands: &["vm move-storage", "migrate"],
        applies: |vm| vm.running,
        message: "is still being deleted",
        remedy: Remedy::AwaitMerges,
    },
    Refusal {
        page: "how-to/snapshots.md",
        commands: &["vm snapshot revert"],
        applies: |vm| vm.running,
        message: "E-RUNNING",
        remedy: Remedy::Stop,
    },
    Refusal {
        page: "how-to/snapshots.md",
        commands: &[
            "vm snapshot create",
            "vm snapshot delete",
            "vm backup",
            "vm clone",
        ],
        applies: |vm| vm.pending.contains(&Pending::Revert),
        message: "start it first",
        remedy: Remedy::StartOnce,
    },
    Refusal {
        page: "how-to/snapshots.md",
        commands: TAKE_A_SNAPSHOT,
        applies: |vm| vm.pending.contains(&Pending::Resize),
        message: "start it first",
        remedy: Remedy::StartOnce,
    },
    Refusal {
        page: "how-to/snapshots.md",
        commands: TAKE_A_SNAPSHOT,
        applies: |vm| vm.pending.contains(&Pending::NewDisk),
        message: "a disk that has not been created yet",
        remedy: Remedy::StartOnce,
    },
    Refusal {
        page: "how-to/disaster-recovery.md",
        commands: &["vm set", "vm move-storage"],
        applies: |vm| vm.pending.contains(&Pending::Recovery),
        message: "another host may",
        remedy: Remedy::StartOnce,
    },
    Refusal {
        page: "how-to/disaster-recovery.md",
        commands: &["vm set", "vm move-storage"],
        applies: |vm| vm.pending.contains(&Pending::Recovery),
        message: "--accept-disks",
        remedy: Remedy::AcceptDisks,
    },
    Refusal {
        page: "how-to/snapshots.md",
        commands: &["vm prepare"],
        applies: |vm| vm.pending.contains(&Pending::Recovery),
        message: "still lacks data from its image",
        remedy: Remedy::StartOnce,
    },
];

/// The documented refusal that explains why `line` failed for `vm` with `message`.
pub fn find(vm: &Vm, line: &str, message: &str) -> Option<&'static Refusal> {
    REFUSALS.iter().find(|refusal| {
        let is_affected = refusal.commands.iter().any(|start| line.starts_with(start));
        is_affected && (refusal.applies)(vm) && message.contains(refusal.message)
    })
}

/// Whether a resize or a new disk was recorded, and waits for the administrator as `how-to/disaster-recovery.md` says.
pub fn awaits_accepted_disks(vm: &Vm, line: &str, message: &str) -> bool {
    vm.pending.contains(&Pending::Recovery)
        && (line.starts_with("vm resize") || line.contains("--add-disk"))
        && message.contains("is saved, but")
        && message.contains("--accept-disks")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::lifecycle::model::Contents;

    #[test]
    fn every_refusal_names_a_page_of_the_manual() {
        let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
        for refusal in REFUSALS {
            assert!(docs.join(refusal.page).is_file(), "{}", refusal.page);
        }
    }

    #[test]
    fn a_refusal_counts_only_under_its_condition() {
        let mut vm = Vm::new(Contents::new(0), Vec::new());
        assert!(find(&vm, "vm resize a 2MiB", "a has snapshots").is_none());
        vm.snapshots.push(("s".into(), Contents::new(0)));
        assert!(find(&vm, "vm resize a 2MiB", "a has snapshots").is_some());
        assert!(find(&vm, "vm backup a", "a has snapshots").is_none());
    }
}
