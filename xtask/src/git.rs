//! Git commands. Queries return `None` if git is missing or refuses the repository.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::{build, long};

/// A working tree.
#[derive(Clone, Copy)]
pub struct Repository<'a>(pub &'a Path);

/// This checkout.
pub fn here() -> Repository<'static> {
    Repository(build::root())
}

impl Repository<'_> {
    /// The commit that is checked out.
    pub fn head(self) -> Option<String> {
        self.ask(&["rev-parse", "HEAD"], &[])
    }

    /// Returns the short hash of `HEAD`, with `+` appended if anything but the table of results has changed.
    pub fn head_in_records(self) -> Option<String> {
        let short = self.ask(&["rev-parse", "--short=9", "HEAD"], &[])?;
        let is_changed = self.differs("HEAD", &[".", &format!(":!{}", long::RESULTS_FILE)]);
        Some(if is_changed { short + "+" } else { short })
    }

    /// Counts the commits since `commit` that changed `paths`. Returns `None` if it is not an ancestor of `HEAD`.
    pub fn commits_since(self, commit: &str, paths: &[&str]) -> Option<u64> {
        self.ask(&["merge-base", "--is-ancestor", commit, "HEAD"], &[])?;
        let range = format!("{commit}..HEAD");
        self.ask(&["rev-list", "--count", &range, "--"], paths)?
            .parse()
            .ok()
    }

    /// Whether `paths` in the working tree differ from `commit`, or cannot be compared.
    pub fn differs(self, commit: &str, paths: &[&str]) -> bool {
        let new = self.ask(&["ls-files", "--others", "--exclude-standard", "--"], paths);
        let same = self.ask(&["diff", "--quiet", commit, "--"], paths);
        same.is_none() || new.is_none_or(|files| !files.is_empty())
    }

    /// Checks out a commit into a new worktree.
    pub fn checkout(self, commit: &str, folder: &str) -> anyhow::Result<()> {
        let done = self.ask(
            &["worktree", "add", "--force", "--detach", folder, commit],
            &[],
        );
        anyhow::ensure!(
            done.is_some(),
            "git cannot check {commit} out into {folder}"
        );
        Ok(())
    }

    fn ask(self, arguments: &[&str], paths: &[&str]) -> Option<String> {
        let output = Command::new("git")
            .args(arguments)
            .args(paths)
            .current_dir(self.0)
            .stderr(Stdio::null())
            .output()
            .ok()?;
        let said = String::from_utf8(output.stdout).ok()?;
        output.status.success().then(|| said.trim().to_owned())
    }
}
