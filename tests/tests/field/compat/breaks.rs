//! Reads `tests/releases/breaks.txt`, the list of intended breaking changes.

use std::fs;

use anyhow::{Context, ensure};

use super::{Release, lines};

/// The intended breaks of one release.
#[derive(Default)]
pub struct Breaks {
    /// Patterns of the findings to accept.
    findings: Vec<String>,
    /// Text in the release's scripts, and what this build runs in its place.
    replacements: Vec<(String, String)>,
}

impl Breaks {
    pub fn of(release: &Release) -> anyhow::Result<Breaks> {
        let read = |file| fs::read_to_string(Release::root().join(file));
        let index = read("index.txt")?;
        let is_older = |name: &&str| !release.0.starts_with(Release::named(name).0);
        let older = lines(&index).take_while(is_older).count();
        Breaks::parse(&read("breaks.txt")?, &Vec::from_iter(lines(&index)), older)
    }

    /// Selects the entries for `releases[own]`: those under its own heading, and under the headings of later releases.
    fn parse(text: &str, releases: &[&str], own: usize) -> anyhow::Result<Breaks> {
        let (mut breaks, mut section) = (Breaks::default(), None);
        for line in lines(text) {
            if let Some(name) = line.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
                section = releases.iter().position(|it| *it == name);
                ensure!(section.is_some(), "index.txt does not list {name}");
            } else if section.context("breaks.txt must begin with [RELEASE]")? >= own {
                match line.split_once(" => ") {
                    Some((old, new)) => breaks.replacements.push((old.into(), new.into())),
                    None => breaks.findings.push(line.into()),
                }
            }
        }
        Ok(breaks)
    }

    pub fn accepts(&self, finding: &str) -> bool {
        self.findings.iter().any(|it| matches(it, finding))
    }

    /// The form in which this build runs a line of the release's scripts.
    pub fn rewrite(&self, line: &str) -> String {
        let mut line = format!(" {line} ");
        for (old, new) in &self.replacements {
            line = match old.strip_suffix(" $") {
                Some(old) => match line.strip_suffix(&format!(" {old} ")) {
                    Some(start) => format!("{start} {new} "),
                    None => line,
                },
                None => line.replacen(&format!(" {old} "), &format!(" {new} "), 1),
            };
        }
        line.trim().to_owned()
    }
}

/// Whether `text` is `pattern`, in which `*` stands for any characters.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    text.strip_prefix(start).is_some_and(|text| {
        (0..=text.len()).any(|at| text.get(at..).is_some_and(|end| matches(rest, end)))
    })
}

#[test]
fn an_entry_covers_its_release_and_earlier_ones() -> anyhow::Result<()> {
    let text = "[b]\nclusterctl --old\n*: $.old is missing\nvm create => vm create --new\nvm stop $ => vm stop web";
    let of = |own| Breaks::parse(text, &["a", "b", "c"], own);
    for breaks in [of(0)?, of(1)?] {
        assert!(breaks.accepts("clusterctl --old") && breaks.accepts("status: $.old is missing"));
        assert!(!breaks.accepts("clusterctl --older"));
        for (old, new) in [
            ("! vm create web", "! vm create --new web"),
            ("vm creates", "vm creates"),
            ("vm stop", "vm stop web"),
            ("vm stop db", "vm stop db"),
        ] {
            assert_eq!(breaks.rewrite(old), new);
        }
    }
    assert!(!of(2)?.accepts("clusterctl --old"));
    assert!(Breaks::parse(text, &["a"], 0).is_err());
    Ok(())
}
