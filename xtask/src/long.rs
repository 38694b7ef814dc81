//! The long tier: suites that take too long for CI, each run alone. See docs/development/long-runs.md.
//!
//! A suite that passes writes its commit, date and figures to `target/long-runs/NAME.json`.

mod suites;

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde_json::{Value, json};

use self::suites::{SUITES, Suite};
use crate::{build, git, test};

/// A suite that takes longer must be split.
const TIMEOUT: Duration = Duration::from_secs(3_600);
/// The limit of the lifecycle suites, which cannot be split: each step builds on the earlier ones.
const LIFECYCLE_TIMEOUT: Duration = Duration::from_secs(4 * 3_600);

/// Flags of `cargo xtask long`.
#[derive(Args)]
pub struct LongArgs {
    /// The suite to run. Without a name, lists all suites with their last successful run.
    name: Option<String>,
}

/// Runs a suite and records it, or lists all.
pub fn run(args: &LongArgs) -> anyhow::Result<()> {
    let Some(name) = &args.name else {
        for suite in SUITES {
            println!("{:<18} {}", suite.name, suite.description);
            if let Some(age) = suite.last_pass() {
                println!("{:<18} {age}", "");
            }
        }
        return Ok(());
    };
    let Some(suite) = SUITES.iter().find(|suite| suite.name == name) else {
        let all: Vec<&str> = SUITES.iter().map(|suite| suite.name).collect();
        bail!("unknown suite {name}; expected one of {}", all.join(", "));
    };
    // Read the commit first, because the checkout may change during the run.
    let commit = git::head_in_records().context("cannot determine the current git commit")?;
    let begun = Instant::now();
    let mut figures = Vec::new();
    let timeout = match name.starts_with("two-sites-") || name.starts_with("lifecycle-") {
        true => LIFECYCLE_TIMEOUT,
        false => TIMEOUT,
    };
    for task in suite.tasks {
        figures.extend(suite.run(task, timeout.saturating_sub(begun.elapsed()))?);
    }
    ensure!(
        !figures.is_empty(),
        "{name} passed, but printed no result line containing `{}`",
        suite.figures
    );
    let record = json!({
        "commit": commit,
        "date": date(SystemTime::now()),
        "seconds": begun.elapsed().as_secs(),
        "figures": figures,
    });
    let path = suite.record();
    fs::create_dir_all(records())?;
    fs::write(&path, format!("{record:#}\n"))
        .with_context(|| format!("cannot write {}", path.display()))?;
    println!("recorded in {}: {}", path.display(), figures.join("; "));
    Ok(())
}

fn records() -> PathBuf {
    build::target_dir().join("long-runs")
}

impl Suite {
    fn record(&self) -> PathBuf {
        records().join(format!("{}.json", self.name))
    }

    /// Describes the last successful run in this target directory.
    fn last_pass(&self) -> Option<String> {
        let record: Value = serde_json::from_slice(&fs::read(self.record()).ok()?).ok()?;
        let (commit, date) = (record["commit"].as_str()?, record["date"].as_str()?);
        Some(match git::commits_since(commit) {
            Some(count) => format!("passed on {date}, {count} commits ago"),
            None => format!("passed on {date}, at {commit} of another branch"),
        })
    }

    /// Runs a task, shows its output, and returns its result lines.
    fn run(&self, task: &str, timeout: Duration) -> anyhow::Result<Vec<String>> {
        eprintln!("== {}: cargo xtask {task}", self.name);
        // Merge stdout and stderr, because results may appear on either.
        let (reader, writer) = std::io::pipe().context("cannot create a pipe")?;
        let mut command = Command::new("timeout");
        command
            .arg(timeout.as_secs().max(1).to_string())
            .arg(std::env::current_exe()?)
            .args(task.split(' '))
            .current_dir(build::root())
            .env("BATON_TIER", "long")
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer);
        let mut child = command.spawn().context("cannot run timeout(1)")?;
        drop(command);
        let mut figures = Vec::new();
        let mut out = std::io::stdout().lock();
        for line in BufReader::new(reader).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            writeln!(out, "{line}")?;
            if line.contains(self.figures) {
                let line = line.replacen(test::FIGURE, "", 1);
                figures.push(line.split_whitespace().collect::<Vec<_>>().join(" "));
            }
        }
        let status = child.wait()?;
        match status.code() {
            Some(0) => {}
            Some(124) => bail!(
                "{} exceeded its time limit; split it in xtask/src/long/suites.rs",
                self.name
            ),
            _ => bail!("{} failed: {status}", self.name),
        }
        // A benchmark records all matching lines, and other suites only the last.
        if !self.name.starts_with("bench-") {
            figures.drain(..figures.len().saturating_sub(1));
        }
        Ok(figures)
    }
}

/// A day as `2026-11-30`, in UTC.
fn date(now: SystemTime) -> String {
    let since = now.duration_since(SystemTime::UNIX_EPOCH);
    let days = since.map_or(0, |since| since.as_secs() / 86_400);
    // From days to a date of the Gregorian calendar whose years begin in March, so that a leap day is a year's last.
    let days = days + 719_468;
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = (month_from_march + 2) % 12 + 1;
    let year = era * 400 + year_of_era + u64::from(month <= 2);
    format!("{year:04}-{month:02}-{day:02}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_names_every_suite() {
        let page = fs::read_to_string(build::root().join("docs/development/long-runs.md"))
            .expect("the page");
        for suite in SUITES {
            // Numbered parts share a row.
            let name = suite.name.trim_end_matches(|c: char| c.is_ascii_digit());
            assert!(page.contains(&format!("`{name}")), "{}", suite.name);
        }
    }

    #[test]
    fn suites_have_unique_names_and_valid_tasks() {
        use clap::CommandFactory;
        let tasks = crate::Args::command();
        for (at, suite) in SUITES.iter().enumerate() {
            assert!(SUITES[..at].iter().all(|other| other.name != suite.name));
            for task in suite.tasks {
                let words = std::iter::once("xtask").chain(task.split(' '));
                let parsed = tasks.clone().try_get_matches_from(words);
                assert!(parsed.is_ok(), "{task}: {parsed:?}");
            }
        }
    }

    #[test]
    fn a_day_has_its_date() {
        let at = |seconds| date(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
        assert_eq!(at(0), "1970-01-01");
        assert_eq!(at(951_782_400), "2000-02-29");
        assert_eq!(at(951_868_800), "2000-03-01");
        assert_eq!(at(1_796_083_199), "2026-11-30");
        assert_eq!(at(1_796_083_200), "2026-12-01");
    }
}
