//! The actions, and their order for a seed.
//!
//! Steps are dealt from a shuffled deck, so one round through the deck performs every action. Each action
//! establishes its own preconditions, and sometimes leaves one out to provoke a documented refusal.

mod backups;
mod disks;
mod snapshots;
mod vms;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::world::World;

/// One kind of step.
pub struct Action {
    pub name: &'static str,
    /// The number of copies in the deck.
    copies: usize,
    pub perform: fn(&mut World) -> anyhow::Result<()>,
}

const fn action(
    name: &'static str,
    copies: usize,
    perform: fn(&mut World) -> anyhow::Result<()>,
) -> Action {
    Action {
        name,
        copies,
        perform,
    }
}

pub const ACTIONS: &[Action] = &[
    action("write", 3, World::write),
    action("discard", 2, World::discard),
    action("write-around-copy", 2, World::write_around_copy),
    action("snapshot", 4, World::snapshot),
    action("revert", 2, World::revert),
    action("delete-snapshot", 2, World::delete_snapshot),
    action("backup", 6, World::back_up),
    action("restore", 2, World::restore),
    action("verify-backup", 1, World::verify_backup),
    action("damage-backup", 1, World::damage_backup),
    action("prune", 1, World::prune),
    action("create", 1, World::create),
    action("clone", 1, World::clone_vm),
    action("delete", 1, World::delete),
    action("rename", 1, World::rename),
    action("resize", 1, World::resize),
    action("add-disk", 2, World::add_disk),
    action("remove-disk", 1, World::remove_disk),
    action("change-cd", 1, World::change_cd),
    action("import-image", 1, World::import_image),
    action("delete-image", 1, World::delete_image),
    action("start", 4, World::start_any),
    action("stop", 1, World::stop_any),
    action("migrate", 2, World::migrate),
    action("move-storage", 2, World::move_storage),
    action("fail-over", 1, World::fail_over),
    action("kill-process", 1, World::kill_process),
    action("kill-client", 2, World::kill_client),
    action("interrupt", 3, World::interrupt),
    action("fill-volume", 1, World::fill_volume),
    action("restore-cluster", 1, World::restore_cluster),
    action("check-leaks", 2, World::check_leaks),
];

/// The endless sequence of actions for a seed.
pub fn sequence(seed: u64) -> impl Iterator<Item = &'static Action> {
    let mut random = StdRng::seed_from_u64(seed);
    let deal = move || {
        let copies = |action: &'static Action| std::iter::repeat_n(action, action.copies);
        let mut deck: Vec<&Action> = ACTIONS.iter().flat_map(copies).collect();
        deck.shuffle(&mut random);
        deck
    };
    std::iter::repeat_with(deal).flatten()
}

/// The number of steps in one round through the deck.
pub fn round_steps() -> usize {
    ACTIONS.iter().map(|action| action.copies).sum()
}
