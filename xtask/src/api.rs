//! Checks that the libraries keep the Rust API of each recorded release.
//!
//! A release's `api.rs` is a program that uses its whole API, with one independent check per line. The compiler
//! type-checks it against this build. Only recording needs rustdoc's unstable JSON output.

mod additions;
mod checks;
mod libraries;
mod program;
mod record;
mod rustdoc;
mod syntax;
#[cfg(test)]
mod tests;
mod visibility;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};

use self::additions::Addition;
use self::libraries::Libraries;
use self::program::Program;
use crate::{build, upgrade};

const PROGRAM_FILE: &str = "api.rs";
const NAMES_FILE: &str = "pub-names.txt";

/// Flags of `cargo xtask api`.
#[derive(clap::Args)]
pub struct ApiArgs {
    /// Record the API of this release instead of checking.
    #[arg(long, value_name = "RELEASE")]
    record: Option<String>,
    /// Read the release's source code from this directory instead of from git.
    #[arg(long, value_name = "DIR", requires = "record")]
    source: Option<PathBuf>,
}

/// Checks this build, or records a release.
pub fn run(args: &ApiArgs) -> anyhow::Result<()> {
    let Some(release) = &args.record else {
        return check();
    };
    let source = match &args.source {
        Some(directory) => directory.clone(),
        None => upgrade::source(release)?,
    };
    let fixture = upgrade::fixture(release)?;
    let file = fixture.join(PROGRAM_FILE);
    ensure!(
        !file.exists(),
        "the API of {release} is already recorded; to record it again, delete {}",
        file.display()
    );
    let source = std::path::absolute(source)?;
    let libraries = Libraries::build(&source, &source.join("target"))?;
    fs::write(fixture.join(NAMES_FILE), visibility::record(&libraries)?)?;
    Ok(fs::write(file, record::program(&libraries)?)?)
}

fn check() -> anyhow::Result<()> {
    let libraries = Libraries::build(build::root(), &build::target_dir())?;
    let (mut problems, mut newest) = (Vec::new(), None);
    for release in upgrade::releases()? {
        let fixture = upgrade::fixture(&release)?;
        let file = fixture.join(PROGRAM_FILE);
        // The oldest releases predate this check.
        if newest.is_none() && !file.exists() {
            continue;
        }
        let text = fs::read_to_string(&file);
        let text = text.with_context(|| format!("cannot read {}", file.display()))?;
        let changes = compare(&text, &libraries)?;
        for addition in &changes.allowed {
            println!("added to a format since {release}: {addition}");
        }
        let breaks = changes.breaks.iter();
        problems.extend(breaks.map(|found| format!("breaks {release}: {found}")));
        newest = Some(fixture);
    }
    let newest = newest.context("no release has a recorded API")?;
    let names = fs::read_to_string(newest.join(NAMES_FILE))?;
    problems.extend(visibility::check(build::root(), &libraries, &names)?);
    ensure!(
        problems.is_empty(),
        "the Rust API check failed; see CONTRIBUTING.md\n{}",
        problems.join("\n")
    );
    let count = libraries.products.len();
    println!("api: {count} libraries keep their released API");
    Ok(())
}

/// The differences between a recorded API and the libraries.
#[derive(Debug, Default)]
struct Changes {
    allowed: Vec<String>,
    breaks: Vec<String>,
}

fn compare(recorded: &str, libraries: &Libraries) -> anyhow::Result<Changes> {
    let mut changes = Changes::default();
    Program::parse(recorded).repair(libraries, |_, line, error| {
        let Some(addition) = Addition::from_error(line, error) else {
            let found = format!("{}\n    {line}", error.message);
            changes.breaks.push(found);
            return String::new();
        };
        for member in addition.members {
            if addition.is_format {
                changes.allowed.push(member)
            } else {
                changes.breaks.push(format!(
                    "{member} was added to a type that is not a stored or wire format"
                ))
            }
        }
        addition.updated_line
    })?;
    changes.allowed.sort();
    Ok(changes)
}
