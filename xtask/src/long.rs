//! Runs the suites that take too long for CI, and records their results. See docs/development/long-runs.md.

mod due;
mod results;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, ensure};
use clap::Args;

pub use self::results::FILE as RESULTS_FILE;
use self::results::{Results, Run};
use crate::suites::{self, SUITES, Suite, Tier};
use crate::test::transcript::Transcript;
use crate::test::{self, compiled};
use crate::{build, git};

/// A required suite should end within this time on two cores. It is also the estimate for one that has never passed.
const REQUIRED_MINUTES_MAX: u64 = 45;
/// Ends a suite that hangs. It leaves room for a slower machine, and for building guests and optimized programs.
const TIMEOUT: Duration = Duration::from_secs(3 * 3_600);
/// Keeps `{seed}0000` and the seeds in the table short.
const SEED_LIMIT: u64 = 1_000_000;

/// Flags of `cargo xtask long`.
#[derive(Args)]
pub struct LongArgs {
    /// The suite to run, or `due` to list the required suites whose code has changed [default: list all suites].
    name: Option<String>,
    /// With `due`, also run the suites that fit into this time, stalest first.
    #[arg(long, requires = "name")]
    minutes: Option<u64>,
    /// Repeat the run with this seed [default: a new seed].
    #[arg(long, requires = "name")]
    seed: Option<u32>,
    /// Build the programs as they are packaged, and run the clusters on them. That saves time over several suites.
    #[arg(long, requires = "name")]
    release: bool,
}

/// Runs or lists suites.
pub fn run(args: &LongArgs) -> anyhow::Result<()> {
    match args.name.as_deref() {
        None => list(),
        Some("due") => run_due(args),
        Some(name) => {
            ensure!(args.minutes.is_none(), "--minutes applies only to `due`");
            let suite = suites::named(name)?;
            ensure!(
                suite.is_long(),
                "run it with: cargo xtask test --suite {name}"
            );
            run_and_record(suite, args.seed, args.release)
        }
    }
}

fn list() -> anyhow::Result<()> {
    let results = Results::read()?;
    for (tier, title) in [
        (Tier::Required, "Required:"),
        (Tier::Optional, "\nOptional:"),
    ] {
        println!("{title}");
        for suite in SUITES.iter().filter(|suite| suite.tier == tier) {
            println!("  {:<20} {}", suite.name, suite.description);
            if let Some(run) = results.0.get(suite.name) {
                println!(
                    "  {:<20} {} on {} at {}",
                    "",
                    run.result(),
                    run.date,
                    run.commit
                );
            }
        }
    }
    Ok(())
}

fn run_due(args: &LongArgs) -> anyhow::Result<()> {
    let results = Results::read()?;
    let minutes = |suite: &Suite| {
        let passed = results.0.get(suite.name).filter(|run| run.has_passed);
        passed.map_or(REQUIRED_MINUTES_MAX, |run| run.seconds.div_ceil(60))
    };
    let due = due::list(SUITES, &results, git::here());
    for (suite, reason) in &due {
        println!("{:<16} {:>3} min  {reason}", suite.name, minutes(suite));
    }
    if due.is_empty() {
        println!("Every required suite has passed on this code.");
    }
    let Some(budget) = args.minutes else {
        return Ok(());
    };
    let (began, mut failed) = (Instant::now(), Vec::new());
    for (suite, _) in due {
        if began.elapsed().as_secs() / 60 + minutes(suite) > budget {
            println!("{} does not fit into the remaining time", suite.name);
        } else if let Err(error) = run_and_record(suite, args.seed, args.release) {
            println!("{error:#}");
            failed.push(suite.name);
        }
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

fn run_and_record(suite: &Suite, seed: Option<u32>, is_release: bool) -> anyhow::Result<()> {
    let commit = git::here().head_in_records();
    let mut commit = commit.context("cannot determine the current git commit")?;
    let tests = compiled::all()?;
    let (programs, is_other_build) = if is_release {
        let built = build::installed_and(build::Profile::Release, "test-domain")?;
        (built, false)
    } else {
        let named = build::tested_programs()?;
        let is_other = named != build::Profile::Dev.folder();
        (named, is_other)
    };
    let now = SystemTime::UNIX_EPOCH.elapsed()?;
    let seed = seed.unwrap_or((now.as_secs() % SEED_LIMIT) as u32);
    let began = Instant::now();
    let mut transcript = Transcript::default();
    let expected = tests
        .iter()
        .filter(|it| suite.selects(it) || suite.tasks_run(it));
    let result = run_tasks(suite, seed, &programs, &mut transcript)
        .and_then(|()| transcript.judge(expected));
    // Later tasks build whatever the checkout holds by then.
    let covered = suite.covers.concat();
    if !commit.ends_with('+')
        && (is_other_build || !covered.is_empty() && git::here().differs(&commit, &covered))
    {
        commit.push('+');
    }
    let run = Run {
        has_passed: result.is_ok(),
        commit,
        date: build::output(Command::new("date").args(["-u", "+%F"]))?
            .trim()
            .into(),
        seconds: began.elapsed().as_secs(),
        tests: transcript.passed_count,
        seed,
    };
    println!(
        "{} {} after {} s; commit {RESULTS_FILE}",
        suite.name,
        run.result(),
        run.seconds
    );
    if suite.tier == Tier::Required && run.seconds > REQUIRED_MINUTES_MAX * 60 {
        println!("WARNING: a required suite should take at most {REQUIRED_MINUTES_MAX} minutes");
    }
    Results::record(suite.name, run)?;
    result.with_context(|| format!("repeat it with: .ci/long {} --seed {seed}", suite.name))
}

fn run_tasks(
    suite: &Suite,
    seed: u32,
    programs: &Path,
    transcript: &mut Transcript,
) -> anyhow::Result<()> {
    let began = Instant::now();
    let tests = suite.test_task(build::kvm().is_ok());
    let tasks = suite
        .tasks
        .iter()
        .map(|task| task.replace("{seed}", &seed.to_string()));
    for task in tasks.chain(tests) {
        println!(
            "== {} ({} s): cargo xtask {task}",
            suite.name,
            began.elapsed().as_secs()
        );
        let remaining = TIMEOUT.saturating_sub(began.elapsed());
        let mut command = Command::new("timeout");
        command
            .arg(remaining.as_secs().max(1).to_string())
            // Not `current_exe`, whose file a build may have replaced.
            .arg(build::Profile::Dev.folder().join("xtask"))
            .args(task.split(' '))
            .current_dir(build::root())
            .env("BATON_TIER", "long")
            .env("BATON_PROGRAMS", programs)
            .env(test::PROPERTY_SEED, seed.to_string());
        let counted = transcript.passed_count;
        let ended = transcript.record(command, std::io::stdout());
        ended.with_context(|| format!("`cargo xtask {task}` failed or timed out"))?;
        let least = counted + usize::from(!task.starts_with("guest "));
        transcript.passed_count = transcript.passed_count.max(least);
    }
    Ok(())
}
