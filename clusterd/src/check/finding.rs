//! The result of a check, and the table that displays results.

/// How a check came out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// As it should be.
    Ok,
    /// It works, and an operator should know.
    Warning,
    /// It does not work, or would not.
    Failed,
}

impl State {
    /// The word for it.
    pub fn as_str(self) -> &'static str {
        match self {
            State::Ok => "ok",
            State::Warning => "warning",
            State::Failed => "failed",
        }
    }
}

/// What a check found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What was looked at.
    pub name: String,
    /// How it came out.
    pub state: State,
    /// What was found.
    pub detail: String,
    /// What to do about it; empty where nothing is to be done.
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

/// Findings as a table for people, with what to do under each that is not as it should be.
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
