//! Runs the simulation and the scheduler oracle in the `sim` profile, which optimizes `cluster-model` and `sim`.

use std::process::Command;

use crate::{build, git};

const PROFILE: &str = "sim";

/// Runs the simulation's tests, the simulation, or both if `tests` comes with arguments.
pub fn run(tests: bool, mut args: Vec<String>) -> anyhow::Result<()> {
    if tests {
        // The unit tests would compile the library a second time.
        build::run(cargo("test", "sim").args([
            "--test",
            "simulation",
            "--",
            "--include-ignored",
            "--skip=write_logs",
        ]))?;
        if args.is_empty() {
            return Ok(());
        }
    }
    for at in 1..args.len() {
        if args[at - 1] == "--first" && args[at] == "commit" {
            args[at] = first_seed(git::here().head().as_deref()).to_string();
            eprintln!("first seed for this commit: {}", args[at]);
        }
    }
    build::run(&mut cargo("build", "sim"))?;
    build::run(Command::new(build::target_dir().join(PROFILE).join("sim")).args(args))
}

/// Runs the full comparison of the planners with a brute-force search.
pub fn oracle() -> anyhow::Result<()> {
    let tests = ["--lib", "--", "--include-ignored", "oracle::"];
    build::run(cargo("test", "cluster-model").args(tests))
}

/// Selects a single package, because this profile shares no artifacts with the workspace's build.
fn cargo(subcommand: &str, package: &str) -> Command {
    let mut command = build::cargo();
    command.args([subcommand, "-p", package, "--profile", PROFILE]);
    command
}

/// Derives a seed from a commit hash, so that each commit gets new histories. Returns 1 without a hash.
fn first_seed(commit: Option<&str>) -> u64 {
    commit
        .and_then(|commit| u64::from_str_radix(commit.get(..6)?, 16).ok())
        .map_or(1, |digits| digits * 10_000 + 1)
}

#[cfg(test)]
mod tests {
    use super::first_seed;

    #[test]
    fn seeds_differ_between_commits() {
        assert_eq!(first_seed(Some("00000a89ab")), 100_001);
        assert_eq!(first_seed(Some("00000b89ab")), 110_001);
        assert_eq!(first_seed(Some("not")), 1);
        assert_eq!(first_seed(None), 1);
    }
}
