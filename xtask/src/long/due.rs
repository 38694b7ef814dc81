//! Finds the required suites whose code has changed since they passed.

use std::cmp::Reverse;
use std::fmt;

use super::results::{Results, Run};
use crate::git::Repository;
use crate::suites::{Suite, Tier};

/// The reason that a suite must run again, in ascending order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// Its code differs from the tested code. Uncommitted changes add no commit.
    Changed {
        commits: u64,
    },
    /// It passed on uncommitted changes, or on a commit outside this branch.
    UnknownCode,
    NeverRan,
    Failed,
}

/// Returns the due suites, stalest first.
pub fn list<'a>(
    suites: &'a [Suite],
    results: &Results,
    repository: Repository,
) -> Vec<(&'a Suite, Reason)> {
    let mut due: Vec<_> = suites
        .iter()
        .filter(|suite| suite.tier == Tier::Required)
        .filter_map(|suite| Some((suite, reason(suite, results.0.get(suite.name), repository)?)))
        .collect();
    due.sort_by_key(|(_, reason)| Reverse(*reason));
    due
}

fn reason(suite: &Suite, run: Option<&Run>, repository: Repository) -> Option<Reason> {
    let Some(run) = run else {
        return Some(Reason::NeverRan);
    };
    if !run.has_passed {
        return Some(Reason::Failed);
    }
    let mut paths = suite.covers.concat();
    paths.push(":!*README.md");
    match repository.commits_since(&run.commit, &paths) {
        None => Some(Reason::UnknownCode),
        Some(commits) if repository.differs(&run.commit, &paths) => {
            Some(Reason::Changed { commits })
        }
        Some(_) => None,
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Reason::Changed { commits: 0 } => out.write_str("its code has uncommitted changes"),
            Reason::Changed { commits: 1 } => out.write_str("1 commit has changed its code"),
            Reason::Changed { commits } => write!(out, "{commits} commits have changed its code"),
            Reason::UnknownCode => out.write_str("it passed on code that is not in this branch"),
            Reason::NeverRan => out.write_str("it has no recorded run"),
            Reason::Failed => out.write_str("its last run failed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::suites::QUICK;

    #[test]
    fn only_changed_code_makes_a_passed_suite_due() {
        let directory = tempfile::tempdir().unwrap();
        let repository = Repository(directory.path());
        let shell = |script: &str| {
            let commit = "c() { git add -A; git -c user.name=t -c user.email=t@example.com -c commit.gpgsign=false commit -qm c; }";
            let mut sh = Command::new("sh");
            sh.arg("-ec").arg(format!("{commit}\n{script}"));
            crate::build::run(sh.current_dir(directory.path())).unwrap();
        };
        shell("git init -q; mkdir a b; echo 1 >a/code; echo 1 >b/code; c");
        let tested = repository.head_in_records().unwrap();
        let suite = |name, covers| Suite {
            name,
            covers,
            tier: Tier::Required,
            ..QUICK
        };
        let suites = [suite("a", &[&["a"]]), suite("b", &[&["b"]])];
        let run = Run {
            has_passed: true,
            commit: tested.clone(),
            date: "2026-12-01".into(),
            seconds: 1,
            tests: 1,
            seed: 1,
        };
        let mut results = Results(["a", "b"].map(|name| (name.into(), run.clone())).into());
        let due = |results: &Results| {
            let due = list(&suites, results, repository).into_iter();
            Vec::from_iter(due.map(|(suite, reason)| (suite.name, reason)))
        };
        let changed = |commits| Reason::Changed { commits };

        shell("echo 1 >a/README.md; echo 1 >other; c");
        assert_eq!(due(&results), []);
        shell("echo 1 >a/new");
        assert_eq!(due(&results), [("a", changed(0))]);
        assert!(repository.head_in_records().unwrap().ends_with('+'));
        shell("c; echo 2 >b/code; c; echo 3 >b/code; c");
        assert_eq!(due(&results), [("b", changed(2)), ("a", changed(1))]);

        results.0.get_mut("a").unwrap().commit = format!("{tested}+");
        assert_eq!(due(&results)[0], ("a", Reason::UnknownCode));
        results.0.remove("a");
        results.0.get_mut("b").unwrap().has_passed = false;
        assert_eq!(
            due(&results),
            [("b", Reason::Failed), ("a", Reason::NeverRan)]
        );
    }
}
