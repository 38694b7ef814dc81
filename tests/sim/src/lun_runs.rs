//! `sim --lun`: runs the seeds or mutants of the shared LUN's simulation, or replays one run.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::ExitCode;
use std::time::Instant;

use clap::ValueEnum;
use sim::lun::{Goal, History, Mutant};

use crate::Args;

pub(crate) fn run(args: &Args) -> ExitCode {
    let mutants = match args.mutants.as_deref() {
        None => &[][..],
        Some("all") => Mutant::value_variants(),
        Some(name) => match Mutant::from_str(name, true) {
            Ok(mutant) => &[mutant],
            Err(_) => {
                eprintln!(
                    "there is no mutant {name}; there are {:?}",
                    Mutant::value_variants()
                );
                return ExitCode::FAILURE;
            }
        },
    };
    let has_passed = match args.seed {
        Some(seed) => replay(seed, mutants.first().copied()),
        None if mutants.is_empty() => seeds(args),
        None => mutants.iter().filter(|it| !hunt(**it, args)).count() == 0,
    };
    if has_passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn replay(seed: u64, mutant: Option<Mutant>) -> bool {
    let (history, mut out) = (History::run(seed, mutant, true), std::io::stdout().lock());
    // A reader that has seen enough closes the pipe.
    for (ms, line) in &history.timeline {
        let _ = writeln!(out, "{:>10.3} s  {line}", *ms as f64 / 1e3);
    }
    let _ = match &history.violation {
        Some(violation) => writeln!(out, "seed {seed}: {violation}"),
        None => writeln!(out, "seed {seed}: nothing violated; {:?}", history.goals),
    };
    history.violation.is_none()
}

fn seeds(args: &Args) -> bool {
    let (begun, mut runs) = (Instant::now(), BTreeMap::from(Goal::ALL.map(|it| (it, 0))));
    for seed in args.first..args.first + args.seeds {
        let history = History::run(seed, None, false);
        if let Some(violation) = history.violation {
            eprintln!("seed {seed}: {violation}");
            return false;
        }
        for goal in history.goals {
            *runs.entry(goal).or_default() += 1;
        }
    }
    let took = begun.elapsed().as_secs_f64();
    eprintln!(
        "{} seeds in {took:.1} s, no violation; runs with each goal: {runs:?}",
        args.seeds
    );
    true
}

fn hunt(mutant: Mutant, args: &Args) -> bool {
    let found = (args.first..args.first + args.within).find_map(|seed| {
        let violation = History::run(seed, Some(mutant), false).violation;
        violation.filter(|it| mutant.harm().contains(&it.invariant))
    });
    match &found {
        Some(violation) => println!("caught  {mutant:?}: {violation}"),
        None => println!("MISSED  {mutant:?} within {} seeds", args.within),
    }
    found.is_some()
}
