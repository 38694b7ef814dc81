//! Compares what the build compiles with the last release, so that growth is seen when it happens.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Context;

use crate::build::{self, Profile};
use crate::upgrade;

/// The file among a release's fixtures.
pub const FILE: &str = "sizes.txt";

/// Prints this build's figures beside those of the last release.
pub fn run() -> anyhow::Result<()> {
    let release = upgrade::releases()?.pop().context("no release is listed")?;
    let file = upgrade::fixture(&release)?.join(FILE);
    let released = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
    let programs = build::programs(Profile::Dev, &build::PROGRAMS)?;
    println!(
        "{:<24} {:>10} {release:>10} {:>6}",
        "", "this build", "ratio"
    );
    print!(
        "{}",
        compare(&measure(build::root(), &programs)?, &released)?
    );
    Ok(())
}

/// Returns lines of `NUMBER LABEL`: the programs' crates, and the machine code of each development build.
pub fn measure(source: &Path, programs: &Path) -> anyhow::Result<String> {
    let tree = build::output(
        build::cargo()
            .current_dir(source)
            .args(["tree", "--locked", "--edges=normal,build", "--prefix=none"])
            .args(build::PACKAGES),
    )?;
    let lines = tree.lines().filter(|line| !line.is_empty());
    let crates: BTreeSet<&str> = lines.map(|line| line.trim_end_matches(" (*)")).collect();
    let mut figures = format!("{} crates\n", crates.len());
    for name in build::PROGRAMS {
        let sections = build::output(Command::new("size").arg("-A").arg(programs.join(name)))?;
        let text = sections
            .lines()
            .find_map(|line| line.strip_prefix(".text "));
        let bytes = text.and_then(|text| text.split_whitespace().next()?.parse::<u64>().ok());
        let bytes = bytes.with_context(|| format!("`size` reports no code for {name}"))?;
        figures += &format!("{} {name}, KiB\n", bytes / 1024);
    }
    Ok(figures)
}

fn compare(current: &str, released: &str) -> anyhow::Result<String> {
    let mut table = String::new();
    for (now, label) in current.lines().filter_map(|line| line.split_once(' ')) {
        let then = released.lines().find_map(|line| line.strip_suffix(label));
        let then = then
            .with_context(|| format!("{FILE} has no `{label}`"))?
            .trim();
        let ratio = now.parse::<f64>()? / then.parse::<f64>()?;
        table += &format!("{label:<24} {now:>10} {then:>10} {ratio:>6.2}\n");
    }
    Ok(table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_paired_by_their_labels() {
        let table = compare("300 crates\n50 vmm, KiB\n", "40 vmm, KiB\n400 crates\n").unwrap();
        let words = Vec::from_iter(table.split_whitespace()).join(" ");
        assert_eq!(words, "crates 300 400 0.75 vmm, KiB 50 40 1.25");
        assert!(compare("300 crates\n", "").is_err());
    }
}
