//! Finds the commit of a git checkout or a source archive.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// `git archive` writes the commit into this file.
const ARCHIVE_STAMP: &str = "support/build-version/commit.txt";

pub(crate) struct Commit {
    pub hash: String,
    /// At least one of these files changes or disappears when the commit changes.
    pub files: Vec<PathBuf>,
}

impl Commit {
    /// Returns `None` if the commit is unknown, or if it could change unnoticed.
    pub(crate) fn find(root: &Path) -> Option<Commit> {
        // Otherwise, git would describe an unrelated repository above the source tree.
        if root.join(".git").exists() {
            return Commit::of_checkout(root);
        }
        let stamp = root.join(ARCHIVE_STAMP);
        let hash = fs::read_to_string(&stamp).ok()?.trim().to_owned();
        let is_hash = !hash.is_empty() && hash.chars().all(|c| c.is_ascii_hexdigit());
        is_hash.then_some(Commit {
            hash,
            files: vec![stamp],
        })
    }

    fn of_checkout(root: &Path) -> Option<Commit> {
        let file = |name: &str| {
            let path = root.join(git(root, &["rev-parse", "--git-path", name])?);
            (path.is_file() && path.to_str().is_some()).then_some(path)
        };
        let mut files = vec![file("HEAD")?];
        if let Some(tables) = file("reftable/tables.list") {
            let shared = root.join(git(root, &["rev-parse", "--git-common-dir"])?);
            files.extend([tables, shared.join("reftable/tables.list")]);
        } else if let Some(branch) = git(root, &["symbolic-ref", "--quiet", "HEAD"]) {
            // A packed branch has no file until its next commit, but its reflog grows.
            files.push(file(&branch).or_else(|| file(&format!("logs/{branch}")))?);
        }
        let hash = git(root, &["rev-parse", "--verify", "HEAD"])?;
        Some(Commit { hash, files })
    }
}

fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    // In a git hook, these variables can select another repository.
    for name in [
        "GIT_DIR",
        "GIT_COMMON_DIR",
        "GIT_WORK_TREE",
        "GIT_INDEX_FILE",
    ] {
        command.env_remove(name);
    }
    let output = command.args(arguments).current_dir(root).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT: &str = "-c user.name=test -c user.email=test@example.net commit --no-gpg-sign --allow-empty -m test";

    #[test]
    fn every_new_commit_changes_a_watched_file() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let run = |line: &str| {
            git(root, &Vec::from_iter(line.split(' '))).expect("git must be installed")
        };
        run("init");
        run(COMMIT);
        for (preparation, change) in [
            ("status", COMMIT),
            ("pack-refs --all", COMMIT),
            ("status", "checkout -b other HEAD~"),
            ("checkout --detach", COMMIT),
        ] {
            run(preparation);
            let old = Commit::find(root).unwrap();
            let contents = || Vec::from_iter(old.files.iter().map(|file| fs::read(file).ok()));
            let before = contents();
            run(change);
            assert_ne!(contents(), before, "{preparation}, then {change}");
            assert_eq!(Commit::find(root).unwrap().hash, run("rev-parse HEAD"));
        }
        fs::create_dir(root.join("nested")).unwrap();
        assert!(Commit::find(&root.join("nested")).is_none());
    }

    #[test]
    fn an_archive_has_a_commit_only_if_git_stamped_it() {
        let root = tempfile::tempdir().unwrap();
        let stamp = root.path().join(ARCHIVE_STAMP);
        fs::create_dir_all(stamp.parent().unwrap()).unwrap();
        for (contents, hash) in [("$Format:%H$\n", None), ("1a2b3c4d\n", Some("1a2b3c4d"))] {
            fs::write(&stamp, contents).unwrap();
            assert_eq!(Commit::find(root.path()).map(|it| it.hash).as_deref(), hash);
        }
    }
}
