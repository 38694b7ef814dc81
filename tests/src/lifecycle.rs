//! The lifecycle test: a real cluster follows a seeded random sequence of actions and faults, and every disk,
//! snapshot and backup is compared with a model, byte for byte.
//!
//! ```text
//!  seed ─► action ─► clusterctl ─► cluster ─► export, revert, restore, qemu-img ─┐
//!             └────► model ──────────────────────────────────────────────────────┴─► compare
//! ```
//! A seed fixes the actions and their arguments. It does not fix where in a command a fault strikes, or which node
//! the cluster chooses, so a failure that depends on these may need several replays.
//!
//! An *extended* run adds a second cluster, disasters and wrong clocks, and follows the advice of alerts and errors.
//! With `--servers`, Samba and Ceph provide two more volumes, and a mock array fences the LUN. With `--recovery`, the
//! cluster loses its state or single files, and must rely on its volumes. `--replicas` is a run of its own; see `replicas`.

mod actions;
mod advice;
mod checks;
pub mod client;
pub mod cluster;
mod controls;
pub mod export;
mod faults;
mod guest;
mod invariants;
mod model;
mod network;
mod pool;
mod reader;
mod recovery;
mod refusals;
mod repair;
mod replicas;
mod servers;
mod share;
mod sites;
mod stored_file;
mod world;

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use host_util::lock::MutexExt;
use rand::SeedableRng;
use rand::rngs::StdRng;

use actions::Deck;
use client::{Client, Log};
use cluster::Cluster;
use faults::{SMALL_VOLUME, SmallFileSystem};
use servers::Servers;
use world::{NODES, SPARE_VOLUME, Setup, VOLUMES, World};

/// A failure shows the commands of this many steps, and the titles of the earlier ones.
const DETAILED_STEPS: usize = 4;

/// Compares a real cluster with a model along a random sequence of actions and faults.
#[derive(Debug, clap::Parser)]
pub struct Options {
    /// Select the sequence.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run this many steps [default: enough for every action].
    #[arg(long)]
    steps: Option<usize>,
    /// Run this many consecutive backups of a VM with one snapshot, instead of random steps.
    #[arg(long, conflicts_with = "steps")]
    backups: Option<usize>,
    /// Replicate one VM to a second cluster, and compare its recovery points, instead of the other actions. Each
    /// cluster has one node, or three with --servers.
    #[arg(long, group = "kind", conflicts_with_all = ["backups", "extended"])]
    replicas: bool,
    /// Add a second cluster, disasters, backup schedules, clock steps, discards and NICs.
    #[arg(long, conflicts_with = "backups")]
    extended: bool,
    /// Add an SMB share and an RBD pool, with their faults, and fence the LUN. This needs root, Samba and Ceph.
    #[arg(long)]
    servers: bool,
    /// Add recoveries from the volumes, and lost auxiliary files.
    #[arg(long, group = "kind", conflicts_with_all = ["backups", "extended"])]
    recovery: bool,
    /// Run the actions of --recovery or --replicas on this volume, and start no server for another.
    #[arg(long, requires = "kind", value_parser = VOLUMES)]
    volume: Option<String>,
    /// Start only one node, which is enough for the actions of --recovery, and for most of --replicas.
    #[arg(long, requires_all = ["kind", "only"])]
    single_node: bool,
    /// Run only these actions.
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "NAMES",
        conflicts_with = "backups"
    )]
    only: Vec<String>,
    /// Test the programs in this directory.
    #[arg(long, env = "BATON_PROGRAMS", value_name = "DIR")]
    programs: PathBuf,
    /// Leave out these actions, or the checks `snapshot-files` and `provocations`.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    skip: Vec<String>,
    /// Treat a command or a wait as stuck after this many seconds.
    #[arg(long, default_value_t = 90, value_name = "SECONDS")]
    patience: u64,
    /// Also print the commands of each step.
    #[arg(long)]
    verbose: bool,
}

/// Runs the test and returns its summary.
pub fn run(options: &Options) -> anyhow::Result<String> {
    if options.replicas {
        return replicas::play(options);
    }
    let deck = Deck::new(options)?;
    let names: Vec<&str> = actions::names()
        .chain([checks::SNAPSHOT_FILES, invariants::PROVOCATIONS])
        .collect();
    for name in &options.skip {
        ensure!(
            names.contains(&name.as_str()),
            "cannot skip {name}; choose from {}",
            names.join(", ")
        );
    }
    play(options, &deck)
}

fn play(options: &Options, deck: &Deck) -> anyhow::Result<String> {
    let began = Instant::now();
    let programs = options
        .programs
        .canonicalize()
        .context("cannot find the programs")?;
    let folder = tempfile::Builder::new().prefix("baton-life-").tempdir()?;
    let isolated = options.servers.then(servers::isolate);
    let small = SmallFileSystem::mount(&folder.path().join(SMALL_VOLUME));
    let bridge = options.extended.then(network::create_bridge);
    let volume = VOLUMES
        .into_iter()
        .find(|it| Some(*it) == options.volume.as_deref());
    // The servers must start in the last network namespace that this thread enters.
    let servers = start_servers(isolated, &Client::new(&programs, folder.path()), volume);
    let setup = Setup {
        programs,
        patience: Duration::from_secs(options.patience),
        is_extended: options.extended,
        has_recoveries: options.extended || options.recovery,
        nodes: if options.single_node {
            1
        } else {
            NODES.len() as u8
        },
        volume,
        has_bridge: matches!(bridge, Some(Ok(()))),
        servers,
    };
    let mut world = World::start(setup, folder.path())?;
    if let Some(volume) = volume {
        ensure!(
            world.own_volumes().contains(&volume),
            "the volume {volume} needs --servers"
        );
    }
    if options.recovery {
        world.cluster.add_directory(SPARE_VOLUME, None)?;
        if !world.features.file_records {
            let actions = ["lose-record", "move-image"];
            skip(&mut world, &actions, "this build has no file records");
        }
    }
    world.skipped.extend(options.skip.iter().cloned());
    if let Some(Err(error)) = bridge {
        skip(&mut world, &["change-nic"], &format!("{error:#}"));
    }
    match &small {
        Ok(_) => world.cluster.add_directory(SMALL_VOLUME, None)?,
        Err(error) => skip(&mut world, &["fill-volume"], &format!("{error:#}")),
    }
    if options.servers && world.cluster.servers.share.is_none() {
        skip(&mut world, &["crash-smb-server"], "there is no SMB share");
    }
    if options.servers && world.cluster.servers.names().is_empty() {
        let actions = ["change-credentials", "kill-broker"];
        skip(&mut world, &actions, "there is no SMB share or RBD pool");
    }
    if !world.features.backup_commands {
        skip(
            &mut world,
            &["verify-backup", "damage-backup", "prune"],
            "this build has no `backup` command",
        );
    }
    if !world.features.restore_options {
        let actions = ["restore-in-place", "encrypted-backup"];
        skip(&mut world, &actions, "this build has only plain restores");
    }
    if !world.features.trash {
        skip(&mut world, &["undelete"], "this build has no trash");
    }
    match run_steps(&mut world, options, deck) {
        Ok(steps) => Ok(format!(
            "lifecycle seed {}: {steps} steps passed in {:.0} s, with {} comparisons and {} documented refusals, on {}",
            options.seed,
            began.elapsed().as_secs_f64(),
            world.comparisons,
            world.refusals,
            world.own_volumes().join(", ")
        )),
        Err(error) => {
            let other = world.sites.other.as_ref().map(|site| &site.cluster);
            let clusters: Vec<&Cluster> = other.into_iter().chain([&world.cluster]).collect();
            let steps = deck.round_steps();
            bail!(report(&clusters, options, steps, &folder.keep(), &error)?)
        }
    }
}

/// Starts the servers for all volumes or for one. `isolated` is the result of [`servers::isolate`], if they are wanted.
fn start_servers(
    isolated: Option<anyhow::Result<()>>,
    client: &Client,
    volume: Option<&str>,
) -> Servers {
    match isolated {
        Some(Ok(())) => Servers::start(client, volume),
        Some(Err(error)) => {
            host_util::skip!(
                "the SMB share, the RBD pool and the fenced LUN",
                "{error:#}"
            );
            Servers::default()
        }
        None => Servers::default(),
    }
}

fn skip(world: &mut World, actions: &[&str], reason: &str) {
    host_util::skip!(actions.join(", "), "{reason}");
    world
        .skipped
        .extend(actions.iter().map(|&name| name.to_owned()));
}

/// Runs all steps and the final check, and returns the number of steps.
fn run_steps(world: &mut World, options: &Options, deck: &Deck) -> anyhow::Result<usize> {
    let initial_files = world.volume_files()?;
    let count = options
        .backups
        .or(options.steps)
        .unwrap_or(deck.round_steps());
    let mut performed = 0;
    for (number, action) in (1..=count).zip(deck.sequence(options.seed)) {
        // Each step has its own random numbers, so that a skipped step does not shift those of the others.
        world.random = StdRng::seed_from_u64(options.seed.rotate_left(32) ^ number as u64);
        match options.backups {
            Some(_) => step(
                world,
                options,
                &format!("backup {number}"),
                World::nightly_backup,
            )?,
            None if world.skipped.contains(action.name) => continue,
            None => {
                world.watch.take_if(|_| action.is_disaster());
                let title = format!("step {number}: {}", action.name);
                step(world, options, &title, action.perform)?;
            }
        }
        performed += 1;
    }
    step(world, options, "final check", |world| {
        world.check_everything(&initial_files)
    })?;
    let is_whole_run = options.only.is_empty() && options.backups.is_none();
    if is_whole_run && world.watch.is_some() && !world.skipped.contains(invariants::PROVOCATIONS) {
        world
            .cluster
            .client
            .log
            .locked()
            .push(invariants::PROVOCATIONS.into());
        world.provoke()?;
    }
    Ok(performed)
}

fn step(
    world: &mut World,
    options: &Options,
    title: &str,
    perform: impl FnOnce(&mut World) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let log = world.cluster.client.log.clone();
    world.is_disturbed = false;
    logged_step(&log, options, title, |first_line| {
        perform(world)?;
        world.check_step()?;
        world.check_recoverable(first_line)
    })
}

/// Logs and prints a step. `perform` gets the number of the step's first line in the log.
fn logged_step(
    log: &Log,
    options: &Options,
    title: &str,
    perform: impl FnOnce(usize) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (began, first_line) = (Instant::now(), log.locked().len());
    log.locked().push(title.into());
    if !options.verbose {
        eprintln!("{title}");
    }
    let result = perform(first_line);
    if options.verbose {
        let lines = log.locked()[first_line..].join("\n");
        eprintln!("{lines}\n    ({} ms)", began.elapsed().as_millis());
    }
    result.with_context(|| format!("{title} failed"))
}

/// Saves the whole log in `folder`, and describes the failure.
fn report(
    clusters: &[&Cluster],
    options: &Options,
    round_steps: usize,
    folder: &Path,
    error: &anyhow::Error,
) -> anyhow::Result<String> {
    let log = clusters[0].client.log.locked().clone();
    std::fs::write(folder.join("steps.log"), log.join("\n"))?;
    for cluster in clusters {
        if let Err(error) = cluster.save_servers() {
            eprintln!("cannot keep the servers' files: {error:#}");
        }
    }
    let is_title = |at: &usize| !log[*at].starts_with(' ');
    let detailed = (0..log.len())
        .rev()
        .filter(is_title)
        .nth(DETAILED_STEPS - 1);
    let mut report = String::new();
    for at in (0..log.len()).filter(|at| is_title(at) || Some(*at) >= detailed) {
        writeln!(report, "{}", log[at])?;
    }
    writeln!(
        report,
        "\n{error:#}\n\nLogs and volumes: {}",
        folder.display()
    )?;
    write!(
        report,
        "Replay: cargo xtask lifecycle --seed {}",
        options.seed
    )?;
    match (options.backups, options.steps) {
        (Some(backups), _) => write!(report, " --backups {backups}")?,
        (None, steps) => write!(report, " --steps {}", steps.unwrap_or(round_steps))?,
    }
    let flags = [
        ("replicas", options.replicas),
        ("extended", options.extended),
        ("servers", options.servers),
        ("recovery", options.recovery),
        ("single-node", options.single_node),
    ];
    for (flag, _) in flags.iter().filter(|(_, is_set)| *is_set) {
        write!(report, " --{flag}")?;
    }
    if let Some(volume) = &options.volume {
        write!(report, " --volume {volume}")?;
    }
    if !options.only.is_empty() {
        write!(report, " --only {}", options.only.join(","))?;
    }
    if !options.skip.is_empty() {
        write!(report, " --skip {}", options.skip.join(","))?;
    }
    if std::env::var_os("BATON_PROGRAMS").is_none_or(|built| built != options.programs) {
        write!(report, " --programs {}", options.programs.display())?;
    }
    Ok(report)
}
