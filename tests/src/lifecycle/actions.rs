//! The actions, and their order for a seed.
//!
//! Steps are dealt from a shuffled deck, so one round through the deck performs every action. Each action
//! establishes its own preconditions, and sometimes leaves one out to provoke a documented refusal.

mod backups;
mod clocks;
mod crashes;
mod disasters;
mod disks;
mod links;
mod moves;
mod restores;
mod servers;
mod snapshots;
mod vms;

use anyhow::ensure;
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

const BASIC: &[Action] = &[
    action("write", 3, World::write),
    action("discard", 2, World::discard),
    action("write-around-copy", 2, World::write_around_copy),
    action("snapshot", 4, World::snapshot),
    action("revert", 2, World::revert),
    action("delete-snapshot", 2, World::delete_snapshot),
    action("backup", 5, World::back_up),
    action("crash-writes", 1, World::crash_during_writes),
    action("restore", 2, World::restore),
    action("verify-backup", 1, World::verify_backup),
    action("damage-backup", 1, World::damage_backup),
    action("prune", 1, World::prune),
    action("create", 1, World::create),
    action("clone", 1, World::clone_vm),
    action("unlink", 1, World::unlink),
    action("delete", 1, World::delete),
    action("rename", 1, World::rename),
    action("resize", 1, World::resize),
    action("add-disk", 2, World::add_disk),
    action("remove-disk", 1, World::remove_disk),
    action("change-cd", 1, World::change_cd),
    action("import-image", 1, World::import_image),
    action("make-image", 1, World::make_image),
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

/// The additional actions of an extended run.
const EXTENDED: &[Action] = &[
    action("trim", 2, World::trim),
    action("undelete", 1, World::undelete),
    action("restore-in-place", 2, World::restore_in_place),
    action("encrypted-backup", 1, World::back_up_encrypted),
    action("change-nic", 2, World::change_nic),
    action("limit-disk", 1, World::limit_disk),
    action("step-clock", 1, World::step_clock),
    action("schedule", 1, World::schedule),
    action("use-peer", 3, World::use_peer),
    action("move", 3, World::move_between_clusters),
    action("stall-move", 1, World::stall_move),
    action("duplicate", 1, World::duplicate),
    action("lose-peer", 1, World::lose_peer),
    action("unpair", 1, World::unpair),
    action("save-state", 2, World::save_any_state),
    action("restore-state", 2, World::restore_state),
    action("lose-quorum", 1, World::lose_quorum),
];

/// The additional actions of a run with an SMB share and an RBD pool.
const WITH_SERVERS: &[Action] = &[
    action("crash-smb-server", 1, World::crash_smb_server),
    action("change-credentials", 2, World::change_credentials),
    action("kill-broker", 1, World::kill_broker),
];

/// The names of all actions.
pub fn names() -> impl Iterator<Item = &'static str> {
    let actions = BASIC.iter().chain(EXTENDED).chain(WITH_SERVERS);
    actions.map(|action| action.name)
}

/// The actions of one round.
pub struct Deck(Vec<&'static Action>);

impl Deck {
    /// A deck of the actions in `only`, or of all if that is empty.
    pub fn new(is_extended: bool, has_servers: bool, only: &[String]) -> anyhow::Result<Deck> {
        let extended = EXTENDED.iter().filter(|_| is_extended);
        let with_servers = WITH_SERVERS.iter().filter(|_| has_servers);
        let mut actions: Vec<&Action> = BASIC.iter().chain(extended).chain(with_servers).collect();
        let available: Vec<&str> = actions.iter().map(|action| action.name).collect();
        for name in only {
            let name = name.as_str();
            ensure!(
                names().any(|known| known == name),
                "there is no action {name}; choose from {}",
                available.join(", ")
            );
            let option = if EXTENDED.iter().any(|action| action.name == name) {
                "--extended"
            } else {
                "--servers"
            };
            ensure!(available.contains(&name), "{name} needs {option}");
        }
        actions.retain(|action| only.is_empty() || only.iter().any(|name| name == action.name));
        let copies = |action: &'static Action| std::iter::repeat_n(action, action.copies);
        Ok(Deck(actions.into_iter().flat_map(copies).collect()))
    }

    /// The endless sequence of actions for a seed.
    pub fn sequence(&self, seed: u64) -> impl Iterator<Item = &'static Action> {
        let mut random = StdRng::seed_from_u64(seed);
        let deal = move || {
            let mut deck = self.0.clone();
            deck.shuffle(&mut random);
            deck
        };
        std::iter::repeat_with(deal).flatten()
    }

    /// The number of steps in one round.
    pub fn round_steps(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deck_has_only_the_selected_actions() {
        let only = ["stop".to_owned(), "unpair".to_owned()];
        let deck = Deck::new(true, false, &only).unwrap();
        let mut dealt: Vec<&str> = deck.sequence(1).take(4).map(|it| it.name).collect();
        dealt.sort_unstable();
        assert_eq!(dealt, ["stop", "stop", "unpair", "unpair"]);
        assert!(Deck::new(false, true, &only).is_err());
        assert!(Deck::new(true, false, &["kill-broker".to_owned()]).is_err());
        assert!(Deck::new(true, false, &["nothing".to_owned()]).is_err());
    }

    #[test]
    fn the_manual_describes_every_extended_action() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../docs/design/verification.md"
        );
        let page = std::fs::read_to_string(path).unwrap();
        for Action { name, .. } in EXTENDED {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }
}
