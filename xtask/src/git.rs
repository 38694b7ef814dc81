//! Git commands for this checkout. Queries return `None` if git is missing or refuses the repository.

use std::process::{Command, Stdio};

use crate::build;

/// The commit that is checked out.
pub fn head() -> Option<String> {
    ask(&["rev-parse", "HEAD"])
}

/// Returns the short hash of `HEAD`, with `+` appended if tracked files are modified.
pub fn head_in_records() -> Option<String> {
    let short = ask(&["rev-parse", "--short=9", "HEAD"])?;
    let changed = ask(&["status", "--porcelain", "--untracked-files=no"])?;
    Some(if changed.is_empty() {
        short
    } else {
        format!("{short}+")
    })
}

/// Counts the commits since `commit`. Returns `None` if it is not an ancestor of `HEAD`.
pub fn commits_since(commit: &str) -> Option<u64> {
    let commit = commit.trim_end_matches('+');
    ask(&["merge-base", "--is-ancestor", commit, "HEAD"])?;
    ask(&["rev-list", "--count", &format!("{commit}..HEAD")])?
        .parse()
        .ok()
}

/// Checks out a commit into a new worktree.
pub fn checkout(commit: &str, folder: &str) -> anyhow::Result<()> {
    let done = ask(&["worktree", "add", "--force", "--detach", folder, commit]);
    anyhow::ensure!(
        done.is_some(),
        "git cannot check {commit} out into {folder}"
    );
    Ok(())
}

fn ask(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(arguments)
        .current_dir(build::root())
        .stderr(Stdio::null())
        .output()
        .ok()?;
    let said = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| said.trim().to_owned())
}
