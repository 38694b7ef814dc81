//! Extracts the test's steps from the code blocks and `<!-- test: … -->` directives of the installation guide.

use anyhow::{Context, bail, ensure};

const FENCE: &str = "```";

/// One action on one host.
#[derive(Debug, PartialEq, Eq)]
pub struct Step {
    /// The line number of its directive.
    pub line: usize,
    pub host: String,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run a code block.
    Run {
        script: String,
        answer: Option<Answer>,
    },
    /// Run the join command that the previous block printed.
    PasteJoin,
    /// Call one of the test's shell functions.
    Check(String),
    PowerOff,
    PowerOn,
}

/// The reader's input at a prompt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The cluster's first access token.
    Token,
    /// The output of the previous block.
    Output,
}

/// Returns the steps in order. A code block without a directive is an error, so that no command goes untested by accident.
pub fn steps(guide: &str) -> anyhow::Result<Vec<Step>> {
    let mut steps = Vec::new();
    let mut lines = guide.lines().zip(1..);
    while let Some((text, line)) = lines.next() {
        let is_code = text.trim_start().starts_with(FENCE) || text.starts_with("    ");
        ensure!(
            !is_code,
            "line {line}: the code block has no test directive"
        );
        let Some((_, directive)) = text.split_once("<!-- test:") else {
            continue;
        };
        let words: Vec<&str> = directive
            .trim_end_matches("-->")
            .split_whitespace()
            .collect();
        let mut run = |answer| {
            code_block(lines.by_ref().map(|(text, _)| text))
                .map(|script| Action::Run { script, answer })
                .with_context(|| format!("line {line}: a complete code block must follow"))
        };
        let (hosts, action) = match words[..] {
            ["on", host, "answer", "token"] => (vec![host], run(Some(Answer::Token))?),
            ["on", host, "answer", "output"] => (vec![host], run(Some(Answer::Output))?),
            ["on", _, ..] => (words[1..].to_vec(), run(None)?),
            ["skip", "because", _, ..] => (Vec::new(), run(None)?),
            ["paste", "join", "on", host] => (vec![host], Action::PasteJoin),
            ["power", "off", host] => (vec![host], Action::PowerOff),
            ["power", "on", host] => (vec![host], Action::PowerOn),
            ["check", "on", host, _, ..] => (vec![host], Action::Check(words[3..].join(" "))),
            ["check", _, ..] => (vec!["ws"], Action::Check(words[1..].join(" "))),
            _ => bail!("line {line}: unknown directive"),
        };
        steps.extend(hosts.into_iter().map(|host| Step {
            line,
            host: host.to_owned(),
            action: action.clone(),
        }));
    }
    Ok(steps)
}

/// Returns the ports and port ranges in the first column of the guide's tables.
pub fn ports(guide: &str) -> Vec<&str> {
    guide
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split(" |").next())
        .filter(|cell| cell.split('-').all(|port| port.parse::<u16>().is_ok()))
        .collect()
}

fn code_block<'a>(mut lines: impl Iterator<Item = &'a str>) -> Option<String> {
    lines.next()?.strip_prefix(FENCE)?;
    let mut script = Vec::new();
    loop {
        match lines.next()? {
            FENCE => return Some(script.join("\n")),
            line => script.push(line),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_runs_unedited_on_each_host() {
        let guide = "Text.\n<!-- test: on n1 n2 -->\n```sh\necho \\\n    \"$x\"\n```\n";
        let expected = ["n1", "n2"].map(|host| Step {
            line: 2,
            host: host.into(),
            action: Action::Run {
                script: "echo \\\n    \"$x\"".into(),
                answer: None,
            },
        });
        assert_eq!(steps(guide).unwrap(), expected);
    }

    #[test]
    fn a_command_that_would_go_untested_is_an_error() {
        for guide in [
            "```sh\ntrue\n```",
            "    true",
            "<!-- test: on -->\n```sh\ntrue\n```",
            "<!-- test: skip -->\n```sh\ntrue\n```",
            "<!-- test: on n1 -->\ntrue",
            "<!-- test: on n1 -->\n```sh\ntrue",
        ] {
            assert!(steps(guide).is_err(), "{guide}");
        }
    }

    #[test]
    fn guide_checks_writes_after_a_power_cut() {
        let guide = super::super::read(super::super::GUIDE).unwrap();
        let mut actions = steps(&guide).unwrap().into_iter().map(|step| step.action);
        assert!(actions.any(|action| action == Action::PowerOff));
        assert!(actions.any(|action| action == Action::Check("nothing_lost".into())));
        assert!(ports(&guide).contains(&"7440"));
    }
}
