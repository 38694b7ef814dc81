//! `sim`: runs many seeds, or replays one with its timeline.

mod lun_runs;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use clap::Parser;
use sim::matrix::{self, Cell, Outcome};
use sim::{MAJORITIES_FROM, Mutant, World};

/// Simulates clusters from seeds and checks what must hold.
#[derive(Parser)]
struct Args {
    /// How many seeds.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Replay this one seed and print its timeline.
    #[arg(long)]
    seed: Option<u64>,
    /// Break something on purpose (with --seed), or everything in turn.
    #[arg(long, num_args = 0..=1, default_missing_value = "all")]
    mutants: Option<String>,
    /// Seeds within which each mutant must be caught.
    #[arg(long, default_value_t = 3_000)]
    within: u64,
    /// The crash matrix: one fault at each point of a migration, each cell in so many histories.
    #[arg(long, num_args = 0..=1, default_missing_value = "20")]
    matrix: Option<u64>,
    /// With --seed: replay that cell of the crash matrix, such as Quiet/Sent/LinkCut/stays.
    #[arg(long, requires = "seed")]
    cell: Option<String>,
    /// Simulate hosts that share a LUN, instead of a cluster on NFS.
    #[arg(long, conflicts_with_all = ["matrix", "cell", "json"])]
    lun: bool,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

fn mutant(name: &str) -> Option<Mutant> {
    Mutant::ALL
        .into_iter()
        .find(|mutant| format!("{mutant:?}").eq_ignore_ascii_case(name))
}

fn main() -> ExitCode {
    let args = Args::parse();
    if args.lun {
        return lun_runs::run(&args);
    }
    // An assertion of the code under test is a violation like any other, and is reported as one.
    // A replay also prints where it failed.
    if args.seed.is_none() {
        std::panic::set_hook(Box::new(|_| {}));
    }
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    if let Some(seed) = args.seed {
        return replay(seed, &args);
    }
    if let Some(histories) = args.matrix {
        return crash_matrix(histories, threads);
    }
    match args.mutants.as_deref() {
        Some("all") => mutants(&Mutant::ALL, args.within, threads),
        Some(name) => match mutant(name) {
            Some(one) => mutants(&[one], args.within, threads),
            None => {
                eprintln!("there is no mutant {name}; there are {:?}", Mutant::ALL);
                ExitCode::FAILURE
            }
        },
        None => seeds(&args, threads),
    }
}

fn replay(seed: u64, args: &Args) -> ExitCode {
    let mutant = args.mutants.as_deref().and_then(mutant);
    let Some(name) = &args.cell else {
        let mut world = World::of(seed, mutant, true);
        world.run_caught();
        let counts = format!("{:?}", world.counts);
        return replayed(
            seed,
            &world,
            world.violation.clone().map_or(Ok(counts), Err),
        );
    };
    let named = |cell: &Cell| cell.to_string().eq_ignore_ascii_case(name);
    let Some(cell) = Cell::all().map(|(cell, _)| cell).find(named) else {
        eprintln!("there is no cell {name}; `sim --matrix` lists them");
        return ExitCode::FAILURE;
    };
    let world = cell.history(seed, mutant, true);
    let played = world.judge().map(|played| format!("{played:?}"));
    replayed(seed, &world, played)
}

/// Prints a run's timeline and result.
fn replayed(seed: u64, world: &World, came: Result<String, String>) -> ExitCode {
    let mut out = std::io::stdout().lock();
    for (at, line) in &world.timeline {
        // A reader that has seen enough closes the pipe.
        if writeln!(out, "{:>10.3} s  {line}", *at as f64 / 1e6).is_err() {
            break;
        }
    }
    drop(out);
    match came {
        Err(violation) => {
            println!("seed {seed}: {violation}");
            ExitCode::FAILURE
        }
        Ok(what) => {
            println!("seed {seed}: nothing violated; {what}");
            ExitCode::SUCCESS
        }
    }
}

/// Runs seeds on all threads until one violates an invariant, and returns the lowest failing seed.
fn search(
    first: u64,
    count: u64,
    mutant: Option<Mutant>,
    threads: usize,
    each: &(dyn Fn(&World) + Sync),
) -> Option<(u64, String)> {
    let next = AtomicU64::new(first);
    let found: Mutex<Option<(u64, String)>> = Mutex::new(None);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + count {
                        return;
                    }
                    // Every tenth run loses its quorum permanently.
                    let seed = match mutant {
                        None if seed.is_multiple_of(10) && seed < MAJORITIES_FROM => {
                            seed + MAJORITIES_FROM
                        }
                        _ => seed,
                    };
                    let mut world = World::of(seed, mutant, false);
                    world.run_caught();
                    each(&world);
                    if let Some(violation) = world.violation
                        && let Ok(mut found) = found.lock()
                    {
                        if found.as_ref().is_none_or(|(known, _)| seed < *known) {
                            *found = Some((seed, violation));
                        }
                        next.store(first + count, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    found.into_inner().ok().flatten()
}

#[derive(Default)]
struct Sums {
    seeds: AtomicU64,
    events: AtomicU64,
    faults: AtomicU64,
    cutovers: AtomicU64,
    aborts: AtomicU64,
    losses: AtomicU64,
    flushes: AtomicU64,
    claims_in_part: AtomicU64,
    copies: AtomicU64,
    switches: AtomicU64,
    snapshots: AtomicU64,
    deletes: AtomicU64,
    creates: AtomicU64,
    files_removed: AtomicU64,
    path_changes: AtomicU64,
    failed_monitors: AtomicU64,
    removals: AtomicU64,
    let_in: AtomicU64,
    voter_changes: AtomicU64,
    installs: AtomicU64,
    from_snapshot: AtomicU64,
    without_lease: AtomicU64,
    recoveries: AtomicU64,
    resumes: AtomicU64,
    isolations: AtomicU64,
    releases: AtomicU64,
    revocations: AtomicU64,
    simulated_us: AtomicU64,
}

fn seeds(args: &Args, threads: usize) -> ExitCode {
    let begun = Instant::now();
    let sums = Sums::default();
    let tick = |world: &World| {
        let add = |sum: &AtomicU64, n: u64| sum.fetch_add(n, Ordering::Relaxed);
        add(&sums.events, world.counts.events);
        add(&sums.faults, world.counts.faults);
        add(&sums.cutovers, world.counts.cutovers);
        add(&sums.aborts, world.counts.aborts);
        add(&sums.losses, world.counts.losses);
        add(&sums.flushes, world.counts.flushes);
        add(&sums.claims_in_part, world.counts.claims_in_part);
        add(&sums.copies, world.counts.copies);
        add(&sums.switches, world.counts.switches);
        add(&sums.snapshots, world.counts.snapshots);
        add(&sums.deletes, world.counts.deletes);
        add(&sums.creates, world.counts.creates);
        add(&sums.files_removed, world.counts.files_removed);
        add(&sums.path_changes, world.counts.path_changes);
        add(&sums.failed_monitors, world.counts.failed_monitors);
        add(&sums.removals, world.counts.removals);
        add(&sums.let_in, world.counts.let_in);
        add(&sums.voter_changes, world.counts.voter_changes);
        add(&sums.installs, world.counts.installs);
        add(&sums.from_snapshot, world.counts.from_snapshot);
        add(&sums.without_lease, world.counts.without_lease);
        add(&sums.recoveries, world.counts.recoveries);
        add(&sums.resumes, world.counts.resumes);
        add(&sums.isolations, world.counts.isolations);
        add(&sums.releases, world.counts.releases);
        add(&sums.revocations, world.counts.revocations);
        add(&sums.simulated_us, world.now);
        let done = add(&sums.seeds, 1) + 1;
        if done % 1_000 == 0 {
            eprintln!("{done} seeds");
        }
    };
    let found = search(args.first, args.seeds, None, threads, &tick);
    let get = |sum: &AtomicU64| sum.load(Ordering::Relaxed);
    let took = begun.elapsed().as_secs_f64();
    let (seeds, hours) = (get(&sums.seeds), get(&sums.simulated_us) as f64 / 3.6e9);
    let line = format!(
        "{seeds} seeds in {took:.1} s ({:.0} a second, {:.2} simulated hours a second): {} events, {} faults, {} cutovers, {} aborts, {} nodes lost, {} flushes, {} disks that went along, {} moves in place, {} claims that only some files acknowledged, {} changes of snapshots, {} machines deleted and {} made in their place, {} files removed, {} ways to a volume changed, {} monitors failed, {} nodes taken out, {} let in, {} changes of voters, {} snapshots installed, {} restarts from one, {} guests that ran on without a lease, {} nodes that went on alone, {} guests resumed by a storage lease, {} nodes isolated, {} VMs taken from them later, {} storage leases revoked",
        seeds as f64 / took,
        hours / took,
        get(&sums.events),
        get(&sums.faults),
        get(&sums.cutovers),
        get(&sums.aborts),
        get(&sums.losses),
        get(&sums.flushes),
        get(&sums.copies),
        get(&sums.switches),
        get(&sums.claims_in_part),
        get(&sums.snapshots),
        get(&sums.deletes),
        get(&sums.creates),
        get(&sums.files_removed),
        get(&sums.path_changes),
        get(&sums.failed_monitors),
        get(&sums.removals),
        get(&sums.let_in),
        get(&sums.voter_changes),
        get(&sums.installs),
        get(&sums.from_snapshot),
        get(&sums.without_lease),
        get(&sums.recoveries),
        get(&sums.resumes),
        get(&sums.isolations),
        get(&sums.releases),
        get(&sums.revocations),
    );
    if args.json {
        let figure = |name: &str, value: f64, unit: &str| serde_json::json!({ "name": name, "value": value, "unit": unit });
        println!(
            "{}",
            serde_json::json!({ "bench": "sim", "machine": format!("{threads} processors"), "figures": [
                figure("seeds", seeds as f64, "1"),
                figure("seeds_per_second", seeds as f64 / took, "1/s"),
                figure("simulated_hours_per_second", hours / took, "h/s"),
                figure("faults", get(&sums.faults) as f64, "1"),
                figure("cutovers", get(&sums.cutovers) as f64, "1"),
                figure("violations", f64::from(u8::from(found.is_some())), "1"),
            ]})
        );
    }
    match found {
        Some((seed, violation)) => {
            eprintln!("{line}");
            eprintln!("seed {seed}: {violation}");
            eprintln!("replay it: cargo xtask sim --seed {seed}");
            ExitCode::FAILURE
        }
        None => {
            eprintln!("{line}; no violation");
            ExitCode::SUCCESS
        }
    }
}

/// The results of one cell of the crash matrix.
#[derive(Default)]
struct Seen {
    outcomes: BTreeSet<Outcome>,
    doubt_us: u64,
    wrong: Option<String>,
}

/// Runs and prints every cell of the crash matrix, and fails on a forbidden outcome.
fn crash_matrix(histories: u64, threads: usize) -> ExitCode {
    let begun = Instant::now();
    let cells: Vec<(Cell, &str)> = Cell::all().collect();
    let next = AtomicU64::new(0);
    let results: Mutex<BTreeMap<usize, Seen>> = Mutex::default();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed) as usize;
                    let Some((cell, letters)) = cells.get(at) else {
                        return;
                    };
                    let mut seen = Seen::default();
                    for seed in 1..=histories {
                        match cell.play(seed, None) {
                            Ok(played) => {
                                seen.outcomes.insert(played.outcome);
                                seen.doubt_us = seen.doubt_us.max(played.doubt_us);
                                if !matrix::may(letters, played.outcome) {
                                    seen.wrong.get_or_insert(format!(
                                        "seed {seed}: {:?}",
                                        played.outcome
                                    ));
                                }
                            }
                            Err(why) => {
                                seen.wrong.get_or_insert(why);
                            }
                        }
                    }
                    if let Ok(mut results) = results.lock() {
                        results.insert(at, seen);
                    }
                }
            });
        }
    });
    let results = results.into_inner().unwrap_or_default();
    let mut wrong = 0;
    let mut doubt = 0;
    for (at, seen) in &results {
        let (cell, letters) = cells[*at];
        let was: String = seen
            .outcomes
            .iter()
            .map(|outcome| outcome.letter())
            .collect();
        println!(
            "{:<50} may {letters:<5} was {was:<4} in doubt {:>6} ms",
            cell.to_string(),
            seen.doubt_us / 1_000
        );
        doubt = doubt.max(seen.doubt_us);
        if let Some(why) = &seen.wrong {
            wrong += 1;
            println!("  WRONG: {why}");
        }
    }
    println!(
        "{} cells of the crash matrix, {histories} histories each, in {:.1} s: {wrong} wrong; in doubt for {} ms at most",
        results.len(),
        begun.elapsed().as_secs_f64(),
        doubt / 1_000
    );
    if wrong == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn mutants(which: &[Mutant], within: u64, threads: usize) -> ExitCode {
    let mut missed = 0;
    for &mutant in which {
        let begun = Instant::now();
        match search(1, within, Some(mutant), threads, &|_| {}) {
            Some((seed, violation)) => println!(
                "caught  {mutant:?} at seed {seed} in {:.1} s: {violation}",
                begun.elapsed().as_secs_f64()
            ),
            None => {
                missed += 1;
                println!(
                    "MISSED  {mutant:?} within {within} seeds: nothing broke \"{}\"",
                    mutant.harm().join("\" or \"")
                );
            }
        }
    }
    println!(
        "{} of {} mutants caught within {within} seeds each",
        which.len() - missed,
        which.len()
    );
    match missed {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}
