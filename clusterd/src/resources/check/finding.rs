//! The result of a check, and the table that displays results.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    Ok,
    /// The host works, but needs an operator's attention.
    Warning,
    /// VMs cannot run, or data is at risk.
    Failed,
}

impl State {
    pub fn as_str(self) -> &'static str {
        match self {
            State::Ok => "ok",
            State::Warning => "warning",
            State::Failed => "failed",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub name: String,
    pub state: State,
    pub detail: String,
    /// The remedy; empty if none is needed.
    pub advice: String,
}

impl Finding {
    pub(super) fn ok(name: impl Into<String>, detail: impl Into<String>) -> Finding {
        Finding {
            name: name.into(),
            state: State::Ok,
            detail: detail.into(),
            advice: String::new(),
        }
    }

    pub(super) fn warning(
        name: impl Into<String>,
        detail: impl Into<String>,
        advice: impl Into<String>,
    ) -> Finding {
        Finding {
            state: State::Warning,
            advice: advice.into(),
            ..Finding::ok(name, detail)
        }
    }

    pub(super) fn failed(
        name: impl Into<String>,
        detail: impl Into<String>,
        advice: impl Into<String>,
    ) -> Finding {
        Finding {
            state: State::Failed,
            ..Finding::warning(name, detail, advice)
        }
    }
}

/// Whether anything failed.
pub fn any_failed(findings: &[Finding]) -> bool {
    findings
        .iter()
        .any(|finding| finding.state == State::Failed)
}

/// Formats findings as a table, with the advice below each problem.
pub fn table(findings: &[Finding]) -> String {
    let width = findings
        .iter()
        .map(|finding| finding.name.chars().count())
        .max()
        .unwrap_or(0);
    let mut lines = Vec::new();
    for finding in findings {
        let (state, name) = (finding.state.as_str(), &finding.name);
        lines.push(format!("{state:<7}  {name:<width$}  {}", finding.detail));
        if !finding.advice.is_empty() {
            lines.push(format!(
                "{:<7}  {:<width$}  try: {}",
                "", "", finding.advice
            ));
        }
    }
    user_text::escape::lines(&lines.join("\n"))
}
