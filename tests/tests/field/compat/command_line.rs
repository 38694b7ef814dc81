//! Describes the command lines of the four programs, from their `--help` output.
//!
//! ```text
//! clusterctl vm stop                  a command
//! clusterctl vm stop --force          a switch
//! clusterctl --output VALUE           an option that takes a value
//! clusterctl --output=json            one of its possible values
//! clusterctl vm stop: argument 1      a positional argument
//! clusterctl vm stop: requires 1      the number of mandatory arguments and options
//! clusterctl: env CLUSTERCTL_OUTPUT   an environment variable
//! clusterd: key data-dir              a key of the configuration file
//! ```

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Command, Output};

use anyhow::{Context, ensure};

/// The directory that holds the programs of one version.
pub struct Programs(pub PathBuf);

impl Programs {
    pub fn current() -> anyhow::Result<Programs> {
        Ok(Programs(
            clusterctl::local::program("clusterctl")?.with_file_name(""),
        ))
    }

    pub fn describe(&self) -> anyhow::Result<BTreeSet<String>> {
        let mut lines = self.config_keys()?;
        let mut commands =
            Vec::from(["clusterctl", "clusterd", "storage-broker", "vmm"].map(String::from));
        while let Some(command) = commands.pop() {
            let help = self.help(&command)?;
            ensure!(help.status.success(), "{command} --help: {help:?}");
            commands.extend(parse_help(
                &command,
                &String::from_utf8(help.stdout)?,
                &mut lines,
            ));
        }
        let is_repeated = |line: &String| {
            global_form(line).is_some_and(|global| global != *line && lines.contains(&global))
        };
        Ok(lines
            .iter()
            .filter(|line| !is_repeated(line))
            .cloned()
            .collect())
    }

    /// The lines of `old` that these programs, described by `current`, no longer support.
    pub fn missing(&self, old: &str, current: &BTreeSet<String>) -> anyhow::Result<Vec<String>> {
        let mut missing = Vec::new();
        for line in super::lines(old).filter(|line| !current.contains(*line)) {
            if !self.supports(line)? {
                missing.push(line.to_owned());
            }
        }
        Ok(missing)
    }

    /// Tries a line on the program itself, because help does not show hidden aliases.
    pub fn supports(&self, line: &str) -> anyhow::Result<bool> {
        if let Some((command, property)) = line.split_once(": ") {
            let mut now = BTreeSet::new();
            parse_help(
                command,
                &String::from_utf8(self.help(command)?.stdout)?,
                &mut now,
            );
            return Ok(match property.strip_prefix("requires ") {
                Some(most) => (0..=most.parse::<u32>()?)
                    .any(|count| now.contains(&format!("{command}: requires {count}"))),
                None => now.contains(line),
            });
        }
        Ok(match line.strip_suffix(" VALUE") {
            Some(option) => {
                String::from_utf8(self.help(option)?.stderr)?.contains("a value is required")
            }
            None => self.help(line)?.status.success(),
        })
    }

    fn help(&self, command: &str) -> anyhow::Result<Output> {
        let mut words = command.split(' ');
        let mut program = Command::new(self.0.join(words.next().unwrap_or_default()));
        // Wide enough that no line wraps.
        Ok(program
            .args(words)
            .arg("--help")
            .env_clear()
            .env("COLUMNS", "9999")
            .output()?)
    }

    /// Reads the keys from the error that `clusterd` prints for an unknown one.
    fn config_keys(&self) -> anyhow::Result<BTreeSet<String>> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, "unknown = 1")?;
        let mut clusterd = Command::new(self.0.join("clusterd"));
        let error = String::from_utf8(clusterd.arg("--config").arg(file.path()).output()?.stderr)?;
        let (_, keys) = error
            .split_once("expected one of")
            .with_context(|| error.clone())?;
        let keys = keys.split('`').skip(1).step_by(2);
        Ok(keys.map(|key| format!("clusterd: key {key}")).collect())
    }
}

/// A `clusterctl` option or variable without its subcommand. Help repeats the global ones for every subcommand.
fn global_form(line: &str) -> Option<String> {
    let rest = line.strip_prefix("clusterctl")?;
    let at = rest.find(" -").or_else(|| rest.find(": env "))?;
    Some(format!("clusterctl{}", &rest[at..]))
}

/// Counts the mandatory values of a usage line. A choice such as `<--a <X>|--b <Y>>` is one.
fn mandatory(usage: &str) -> usize {
    let (mut depth, mut count) = (0, 0);
    for pair in usage.as_bytes().windows(2) {
        count += usize::from(pair == b" <" && depth == 0);
        depth += i32::from(pair[1] == b'<') - i32::from(pair[1] == b'>');
    }
    count
}

/// Adds the description of one command to `lines` and returns its subcommands.
fn parse_help(command: &str, help: &str, lines: &mut BTreeSet<String>) -> Vec<String> {
    lines.insert(command.to_owned());
    let mut subcommands = Vec::new();
    let (mut section, mut value_prefix, mut arguments) = ("", None, 0);
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        let term = text.split("  ").next().unwrap_or_default();
        if let Some(usage) = line.strip_prefix("Usage: ") {
            lines.insert(format!("{command}: requires {}", mandatory(usage)));
        }
        match (section, indent) {
            (_, 0) => (section, value_prefix) = (line, None),
            ("Commands:", 2) if term != "help" => subcommands.push(format!("{command} {term}")),
            ("Arguments:", 2) => {
                arguments += 1;
                lines.insert(format!("{command}: argument {arguments}"));
                value_prefix = Some(format!("{command}: argument {arguments}="));
            }
            (_, 2 | 6)
                if term.starts_with('-')
                    && !term.ends_with("--help")
                    && !term.ends_with("--version") =>
            {
                let value = if term.contains(" <") { " VALUE" } else { "" };
                for flag in term.split([' ', ',', '[']).filter(|it| it.starts_with('-')) {
                    lines.insert(format!("{command} {flag}{value}"));
                    value_prefix = Some(format!("{command} {flag}="));
                }
            }
            _ => {}
        }
        if let Some(variable) = between(text, "[env: ", '=') {
            lines.insert(format!("{command}: env {variable}"));
        }
        let listed = text.strip_prefix("- ").and_then(|it| it.split(':').next());
        if let (Some(prefix), Some(values)) = (
            &value_prefix,
            listed.or(between(text, "[possible values: ", ']')),
        ) {
            lines.extend(values.split(", ").map(|value| format!("{prefix}{value}")));
        }
    }
    subcommands
}

fn between<'t>(text: &'t str, start: &str, end: char) -> Option<&'t str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

#[test]
fn hidden_aliases_are_not_breaking_changes() -> anyhow::Result<()> {
    let broken = [
        "clusterctl vm removed",
        "clusterctl vm stop --removed",
        "clusterctl vm stop --force VALUE",
        "clusterctl vm start --on",
        "clusterctl --output=removed",
        "clusterctl vm show: argument 2",
        "clusterctl vm show: requires 0",
        "clusterctl: env REMOVED",
        "clusterd: key removed",
    ];
    let kept = "clusterctl migrate --check\nclusterctl vm delete: requires 2\nclusterctl vm start --on VALUE\n";
    let old = kept.to_owned() + &broken.join("\n");
    assert_eq!(
        Programs::current()?.missing(&old, &BTreeSet::new())?,
        broken
    );
    Ok(())
}

#[test]
fn every_program_prints_its_number_commit_and_levels() -> anyhow::Result<()> {
    let (number, levels) = (env!("CARGO_PKG_VERSION"), cluster_model::LEVELS);
    for name in ["clusterctl", "clusterd", "storage-broker", "vmm"] {
        let mut program = Command::new(Programs::current()?.0.join(name));
        let printed = String::from_utf8(program.arg("--version").output()?.stdout)?;
        let start = format!("{name} {number} (commit ");
        let end = format!(", levels {}-{})\n", levels.oldest, levels.newest);
        ensure!(
            printed.starts_with(&start) && printed.ends_with(&end),
            "{printed}"
        );
    }
    Ok(())
}
