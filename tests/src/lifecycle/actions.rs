//! The actions, and their order for a seed.
//!
//! Steps are dealt from a shuffled deck, so one round through the deck performs every action. Each action
//! establishes its own preconditions, and sometimes leaves one out to provoke a documented refusal.

mod backups;
mod clocks;
mod crashes;
mod disasters;
mod disks;
mod keys;
mod links;
mod lost_files;
mod moves;
mod restores;
mod servers;
mod snapshots;
mod templates;
mod vms;

use anyhow::{bail, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use self::lost_files::Auxiliary;
use super::Options;
use super::world::World;

/// One kind of step, in a run whose state is `W`.
pub struct Action<W = World> {
    pub name: &'static str,
    /// The number of copies in the deck. An action with none is a case of another, and runs only if it is selected.
    copies: usize,
    pub perform: fn(&mut W) -> anyhow::Result<()>,
}

impl Action {
    /// Whether more than requests can lose data during it: a disaster, a full volume, a wrong clock or another cluster.
    pub fn is_disaster(&self) -> bool {
        let others = "restore-cluster fill-volume damage-backup step-clock schedule use-peer move stall-move duplicate \
            lose-peer unpair restore-state lose-quorum";
        others.split(' ').any(|it| it == self.name)
            || RECOVERY.iter().any(|it| it.name == self.name)
    }
}

pub const fn action<W>(
    name: &'static str,
    copies: usize,
    perform: fn(&mut W) -> anyhow::Result<()>,
) -> Action<W> {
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

/// The additional actions of a run with recoveries from the volumes.
const RECOVERY: &[Action] = &[
    action("take-over", 1, World::take_over),
    action("lose-file", 2, World::lose_any_file),
    action("lose-map", 0, |it: &mut World| {
        it.lose_file(Auxiliary::BlockMap)
    }),
    action("lose-record", 0, |it: &mut World| {
        it.lose_file(Auxiliary::Record)
    }),
    action("lose-definition", 0, |it: &mut World| {
        it.lose_file(Auxiliary::Definition)
    }),
    action("lose-image", 0, |it: &mut World| {
        it.lose_file(Auxiliary::Image)
    }),
    action("large-disk", 1, World::copy_large_disk),
    action("lose-data-map", 1, World::lose_data_map),
    action("lose-key-record", 1, World::lose_key_record),
    action("newer-key", 1, World::restore_before_key),
    action("newer-template", 1, World::restore_before_template),
    action("newer-clone", 1, World::restore_before_clone),
    action("reuse-name", 1, World::reuse_file_name),
    action("remove-volume", 1, World::remove_volume),
    action("move-image", 1, World::move_image),
];

/// The names of all actions.
pub fn names() -> impl Iterator<Item = &'static str> {
    let actions = [BASIC, EXTENDED, WITH_SERVERS, RECOVERY]
        .into_iter()
        .flatten();
    actions.map(|action| action.name)
}

/// The actions of one round.
pub struct Deck<W: 'static = World>(Vec<&'static Action<W>>);

impl Deck {
    /// A deck of the actions that the options select.
    pub fn new(options: &Options) -> anyhow::Result<Deck> {
        let groups = [
            (BASIC, !options.single_node, "three nodes"),
            (EXTENDED, options.extended, "--extended"),
            (WITH_SERVERS, options.servers, "--servers"),
            (RECOVERY, options.recovery, "--recovery"),
        ];
        let (only, mut actions) = (&options.only, Vec::<&Action>::new());
        for (group, is_enabled, requirement) in groups {
            if is_enabled {
                actions.extend(group);
            } else if let Some(name) = only
                .iter()
                .find(|name| group.iter().any(|it| it.name == name.as_str()))
            {
                bail!("{name} needs {requirement}");
            }
        }
        Deck::select(actions, only)
    }
}

impl<W: 'static> Deck<W> {
    /// A deck of all these actions, or of those that `only` names.
    pub fn select(mut actions: Vec<&'static Action<W>>, only: &[String]) -> anyhow::Result<Self> {
        let available: Vec<&str> = actions.iter().map(|action| action.name).collect();
        for name in only {
            let name = name.as_str();
            ensure!(
                available.contains(&name),
                "there is no action {name}; choose from {}",
                available.join(", ")
            );
        }
        actions.retain(|action| only.is_empty() || only.iter().any(|name| name == action.name));
        let copies_min = usize::from(!only.is_empty());
        let copies =
            |action: &'static Action<W>| std::iter::repeat_n(action, action.copies.max(copies_min));
        Ok(Deck(actions.into_iter().flat_map(copies).collect()))
    }

    /// The endless sequence of actions for a seed.
    pub fn sequence(&self, seed: u64) -> impl Iterator<Item = &'static Action<W>> {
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
    use clap::Parser;

    use super::*;

    fn deck_for(options: &str) -> anyhow::Result<Deck> {
        let line = format!("lifecycle --programs . {options}");
        Deck::new(&Options::try_parse_from(line.split(' '))?)
    }

    #[test]
    fn one_case_of_an_action_runs_once_on_one_node() {
        let deck = deck_for("--recovery --single-node --volume san --only lose-map").unwrap();
        assert_eq!(deck.round_steps(), 1);
        assert!(deck_for("--recovery --single-node --only migrate").is_err());
    }

    #[test]
    fn a_deck_has_only_the_selected_actions() {
        let deck = deck_for("--extended --only stop,unpair").unwrap();
        let mut dealt: Vec<&str> = deck.sequence(1).take(4).map(|it| it.name).collect();
        dealt.sort_unstable();
        assert_eq!(dealt, ["stop", "stop", "unpair", "unpair"]);
        assert!(deck_for("--servers --only stop,unpair").is_err());
        assert!(deck_for("--extended --only kill-broker").is_err());
        assert!(deck_for("--extended --only nothing").is_err());
    }

    #[test]
    fn the_manual_describes_every_extended_action() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../docs/design/verification.md"
        );
        let page = std::fs::read_to_string(path).unwrap();
        for Action { name, .. } in EXTENDED.iter().chain(RECOVERY) {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }
}
