//! Random steps on a replicated VM. Every recovery point, test copy, switch and failover is compared with a model.
//!
//! ```text
//!  the primary's history:  state ─► state ─► state ─► the present
//!                            │                 │
//!  either site's points:   point             point ─► test, failover, deletion
//! ```
//! A new point must show one state of the history, and must never change or go early. A VM that is made from it must
//! have the hardware and every byte of that state, and must boot.

mod disks;
mod faults;
mod model;
mod points;
mod primary;
mod recoveries;
mod site;
mod takeovers;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use self::model::State;
use self::recoveries::Moment;
use self::site::Site;
use super::actions::{Action, Deck, action};
use super::client::Client;
use super::export::Export;
use super::world::{NODES, VOLUMES};
use super::{Options, logged_step, report, servers, start_servers};

const VM: &str = "db";

#[rustfmt::skip]
const ACTIONS: &[Action<Run>] = &[
    action("write", 20, Run::write),
    action("discard", 3, Run::discard),
    action("tick", 8, Run::tick),
    action("catch-up", 6, Run::catch_up),
    action("start", 3, Run::start),
    action("stop", 1, Run::stop),
    action("configure", 1, Run::configure),
    action("add-disk", 2, Run::add_disk),
    action("remove-disk", 1, Run::remove_disk),
    action("replace-first-disk", 1, Run::replace_first_disk),
    action("shrink-disk", 1, Run::shrink_disk),
    action("resize", 1, Run::resize),
    action("revert", 1, Run::revert),
    action("backup", 1, Run::back_up),
    action("test", 2, Run::test),
    action("switch", 2, Run::switch),
    action("fail-over", 1, Run::fail_over),
    action("delete-replica", 1, Run::delete_replica),
    action("kill", 2, Run::kill),
    action("cut", 1, Run::cut_briefly),
    action("damage-replica", 1, Run::damage_replica),
    action("damage-primary", 1, Run::damage_primary),
    action("save-state", 2, Run::save_state),
    action("restore", 1, Run::restore),
    action("restore-in-pass", 0, |it: &mut Run| it.restore_at(it.replica(), Moment::Pass)),
    action("restore-in-merge", 0, |it: &mut Run| it.restore_at(it.replica(), Moment::Merge)),
    action("scan", 1, Run::scan),
    action("scan-in-pass", 0, |it: &mut Run| it.scan_at(it.replica(), Moment::Pass)),
    action("scan-in-merge", 0, |it: &mut Run| it.scan_at(it.replica(), Moment::Merge)),
    action("restore-original", 1, Run::restore_original),
    action("recover-alone", 1, Run::recover_alone),
];

/// The additional actions of sites with several nodes and volumes.
const WITH_SERVERS: &[Action<Run>] = &[
    action("migrate", 3, Run::migrate),
    action("move-storage", 1, Run::move_storage),
];

/// The state of a run.
struct Run {
    /// The primary's disks, which stay open from one write to the next.
    export: Option<Export>,
    sites: [Site; 2],
    /// The volumes that both sites have.
    volumes: Vec<&'static str>,
    primary: usize,
    /// The site that has created the replica.
    first: usize,
    /// The states that a new point may still show. The last is the present.
    history: Vec<State>,
    random: StdRng,
    /// Whether the build has `replica verify`.
    can_verify: bool,
    comparisons: u64,
}

/// Runs the test and returns its summary.
pub(super) fn play(options: &Options) -> anyhow::Result<String> {
    let began = Instant::now();
    let has_nodes = options.servers && !options.single_node;
    let more = WITH_SERVERS.iter().filter(|_| has_nodes);
    let actions: Vec<&Action<Run>> = ACTIONS.iter().chain(more).collect();
    for name in &options.skip {
        let is_known = actions.iter().any(|it| it.name == name);
        ensure!(is_known, "there is no action {name} to skip");
    }
    let deck = Deck::select(actions, &options.only)?;
    let folder = tempfile::Builder::new().prefix("baton-life-").tempdir()?;
    let nodes = if has_nodes { NODES.len() as u8 } else { 1 };
    let mut run = match Run::new(options, folder.path(), nodes) {
        Ok(run) => run,
        Err(error) => bail!("{error:#}\n\nLogs: {}", folder.keep().display()),
    };
    match run.run_steps(options, &deck) {
        Ok(steps) => Ok(format!(
            "lifecycle seed {}: {steps} steps on a replica passed in {:.0} s, with {} comparisons, on {}",
            options.seed,
            began.elapsed().as_secs_f64(),
            run.comparisons,
            run.volumes.join(", ")
        )),
        Err(error) => {
            let clusters = run.sites.each_ref().map(|it| &it.cluster);
            let steps = deck.round_steps();
            bail!(report(&clusters, options, steps, &folder.keep(), &error)?)
        }
    }
}

impl Run {
    /// Starts and pairs the sites.
    fn new(options: &Options, folder: &Path, nodes: u8) -> anyhow::Result<Run> {
        let programs = options.programs.canonicalize();
        let programs = programs.context("cannot find the programs")?;
        let client = Client::new(&programs, folder);
        let isolated = options.servers.then(servers::isolate);
        let only = options.volume.as_deref();
        let servers = start_servers(isolated, &client, only);
        let start = |number| -> anyhow::Result<Site> {
            let mut site = Site::start(number, &programs, folder, nodes)?;
            if servers.has_array {
                site.cluster.add_fenced_lun(&programs)?;
            }
            servers.add_volumes(&mut site.cluster)?;
            site.cluster.client.patience = Duration::from_secs(options.patience);
            site.cluster.client.log = client.log.clone();
            Ok(site)
        };
        let sites = [start(0)?, start(1)?];
        let (stores, mut volumes) = (sites[0].cluster.stores(), VOLUMES.to_vec());
        volumes.retain(|it| stores.contains_key(it) && only.is_none_or(|only| only == *it));
        ensure!(!volumes.is_empty(), "the sites lack that volume");
        site::pair(&sites, &volumes)?;
        Ok(Run {
            export: None,
            sites,
            volumes,
            primary: 0,
            first: 0,
            history: Vec::new(),
            random: StdRng::seed_from_u64(options.seed),
            can_verify: client.supports("replica", "verify")?,
            comparisons: 0,
        })
    }

    /// Runs all steps and the final check, and returns the number of steps.
    fn run_steps(&mut self, options: &Options, deck: &Deck<Run>) -> anyhow::Result<usize> {
        let log = self.client().log.clone();
        logged_step(&log, options, "create the VM", |_| {
            self.sites.iter_mut().try_for_each(Site::save_state)?;
            self.create_vm()?;
            self.create_replica()
        })?;
        let (count, mut performed) = (options.steps.unwrap_or(deck.round_steps()), 0);
        for (number, action) in (1..=count).zip(deck.sequence(options.seed)) {
            if options.skip.iter().any(|it| it == action.name) {
                continue;
            }
            self.random = StdRng::seed_from_u64(options.seed.rotate_left(32) ^ number as u64);
            let title = format!("step {number}: {}", action.name);
            logged_step(&log, options, &title, |_| {
                (action.perform)(self)?;
                self.check_points()
            })?;
            performed += 1;
        }
        logged_step(&log, options, "final check", |_| {
            self.test()?;
            self.check_all_points()?;
            self.sites.iter().try_for_each(Site::check_leaks)
        })?;
        Ok(performed)
    }

    /// The site that has the replica.
    fn replica(&self) -> usize {
        1 - self.primary
    }

    /// The client of the primary's site.
    fn client(&self) -> &Client {
        self.sites[self.primary].client()
    }

    fn present(&self) -> &State {
        self.history.last().expect("the VM has been created")
    }

    /// One of `choices`, which must not be empty.
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        let choice = choices.choose(&mut self.random);
        choice.expect("there is a choice").clone()
    }

    fn any_volume(&mut self) -> &'static str {
        self.volumes[self.random.random_range(0..self.volumes.len())]
    }

    /// True once in `times`.
    fn one_in(&mut self, times: u32) -> bool {
        self.random.random_ratio(1, times)
    }

    /// Lets the sites work for a random time, so that a fault strikes anywhere in a pass.
    fn pause(&mut self, max_ms: u64) {
        let time = Duration::from_millis(self.random.random_range(0..max_ms));
        self.client().note(format!("after {time:?}:"));
        std::thread::sleep(time);
    }
}

#[test]
fn the_manual_describes_every_action_of_a_replica() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../docs/design/verification.md"
    );
    let page = std::fs::read_to_string(path).unwrap();
    let ordinary = "write discard tick catch-up start stop configure revert backup";
    for Action { name, .. } in ACTIONS.iter().chain(WITH_SERVERS) {
        let is_ordinary = ordinary.split(' ').any(|it| it == *name);
        assert!(is_ordinary || page.contains(&format!("`{name}`")), "{name}");
    }
}
