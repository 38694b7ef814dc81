//! Prints tables, JSON and YAML, and formats sizes and durations. Control characters are escaped here.

use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use clap::ValueEnum;
pub use proto::instant::utc;
use serde::Serialize;
use user_text::escape;

use crate::client::CliError;

/// The output format, as commands see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Human-readable text.
    Table,
    /// One JSON value.
    Json,
}

/// `--output`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OutputOption {
    /// A human-readable table.
    Table,
    /// One JSON value.
    Json,
    /// The same value as YAML. For `vm show`, the format that `vm apply` reads.
    Yaml,
}

/// Whether structured output is written as YAML. Commands treat it as JSON.
static YAML: AtomicBool = AtomicBool::new(false);

impl OutputOption {
    /// Sets the output format of this process.
    pub fn take_effect(self) -> Format {
        YAML.store(self == OutputOption::Yaml, Ordering::Relaxed);
        match self {
            OutputOption::Table => Format::Table,
            OutputOption::Json | OutputOption::Yaml => Format::Json,
        }
    }
}

pub fn is_yaml() -> bool {
    YAML.load(Ordering::Relaxed)
}

/// Serializes a value as YAML, with the structure and field order of its JSON form.
pub fn yaml(value: &impl Serialize) -> Result<String, CliError> {
    let mut text = Vec::new();
    let written = serde_norway::with::singleton_map_recursive::serialize(
        value,
        &mut serde_norway::Serializer::new(&mut text),
    );
    written.map_err(|error| CliError::Local(error.to_string()))?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Prints a value on stdout as JSON, or as YAML if that format is selected.
pub fn json(value: &impl Serialize) -> Result<(), CliError> {
    let mut out = std::io::stdout().lock();
    if is_yaml() {
        return Ok(out.write_all(yaml(value)?.as_bytes())?);
    }
    let text = serde_json::to_string_pretty(value)?;
    writeln!(out, "{}", escape::json(&text))?;
    Ok(())
}

/// Prints one JSON value on one line, for streams.
pub fn json_line(value: &impl Serialize) -> Result<(), CliError> {
    let mut out = std::io::stdout().lock();
    if is_yaml() {
        // A line of JSON is a YAML document too.
        write!(out, "--- ")?;
    }
    let text = serde_json::to_string(value)?;
    writeln!(out, "{}", escape::json(&text))?;
    out.flush()?;
    Ok(())
}

/// Prints a line on stdout, with control characters escaped.
pub fn text(line: impl std::fmt::Display) -> Result<(), CliError> {
    let text = escape::lines(&line.to_string());
    writeln!(std::io::stdout().lock(), "{text}")?;
    Ok(())
}

/// Prints a borderless table that suits both readers and `awk`. On a terminal, the last column wraps.
pub fn table(header: &[&str], rows: Vec<Vec<String>>) -> Result<(), CliError> {
    text(table_string(header, rows))
}

/// Prints a table, and drops the `spare` columns in order until it fits the terminal. A pipe gets all columns.
pub fn table_with(header: &[&str], spare: &[&str], rows: Vec<Vec<String>>) -> Result<(), CliError> {
    let (header, rows) = narrowed(terminal_width(), header, spare, rows);
    text(table_string(&header, rows))
}

fn narrowed<'h>(
    width: Option<usize>,
    header: &[&'h str],
    spare: &[&str],
    mut rows: Vec<Vec<String>>,
) -> (Vec<&'h str>, Vec<Vec<String>>) {
    let mut header = header.to_vec();
    for column in spare {
        let widest = |at: usize, name: &str| {
            let cells = rows.iter().filter_map(|row| row.get(at));
            let cells = cells.map(|cell| cell.chars().count());
            cells.chain([name.len()]).max().unwrap_or(0)
        };
        let columns = header.iter().enumerate();
        let taken: usize = columns.map(|(at, name)| widest(at, name) + GAP).sum();
        if width.is_none_or(|width| taken <= width + GAP) {
            break;
        }
        if let Some(at) = header.iter().position(|name| name == column) {
            header.remove(at);
            for row in &mut rows {
                row.remove(at);
            }
        }
    }
    (header, rows)
}

pub fn table_string(header: &[&str], rows: Vec<Vec<String>>) -> String {
    table_in(terminal_width(), header, rows)
}

/// The indentation of a text that starts on its own line.
const BLOCK_INDENT: usize = 4;
const GAP: usize = 2;
/// A narrower column is easier to read without wrapping.
const FOLD_MIN: usize = 24;

fn table_in(width: Option<usize>, header: &[&str], rows: Vec<Vec<String>>) -> String {
    let mut cells: Vec<Vec<String>> = vec![header.iter().map(|&cell| cell.to_owned()).collect()];
    cells.extend(rows.into_iter().map(|row| {
        row.into_iter()
            .map(|cell| {
                if cell.is_empty() {
                    "-".to_owned()
                } else {
                    escape::line(&cell)
                }
            })
            .collect()
    }));
    let columns = header.len();
    let widths: Vec<usize> = (0..columns)
        .map(|column| {
            let lengths = cells.iter().filter_map(|row| row.get(column));
            lengths.map(|cell| cell.chars().count()).max().unwrap_or(0)
        })
        .collect();
    let before: usize = widths.iter().rev().skip(1).map(|width| width + GAP).sum();
    let last = width
        .map(|width| width.saturating_sub(before))
        .filter(|&room| room >= FOLD_MIN);
    let mut lines = Vec::new();
    for row in cells {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            if column + 1 < columns {
                let pad = widths[column] + GAP - cell.chars().count();
                line.push_str(cell);
                line.push_str(&" ".repeat(pad));
                continue;
            }
            let folded = last.map_or_else(|| vec![cell.clone()], |room| fold(cell, room));
            for (number, part) in folded.iter().enumerate() {
                if number > 0 {
                    lines.push(std::mem::take(&mut line));
                    line.push_str(&" ".repeat(before));
                }
                line.push_str(part);
            }
        }
        lines.push(line);
    }
    let trimmed: Vec<&str> = lines.iter().map(|line| line.trim_end()).collect();
    trimmed.join("\n")
}

/// Wraps text at `width` characters, without splitting words.
fn fold(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    let mut length = 0;
    for word in text.split(' ') {
        let long = word.chars().count();
        if length > 0 && length + 1 + long > width {
            lines.push(String::new());
            length = 0;
        }
        if let Some(line) = lines.last_mut() {
            if length > 0 {
                line.push(' ');
                length += 1;
            }
            line.push_str(word);
            length += long;
        }
    }
    lines
}

/// Wraps text that starts at column `indent` with a hanging indent, if stdout is a terminal.
pub fn hanging(text: &str, indent: usize) -> String {
    let text = &escape::line(text);
    match terminal_width() {
        Some(width) if width >= indent + FOLD_MIN => {
            fold(text, width - indent).join(&format!("\n{}", " ".repeat(indent)))
        }
        // Too little space remains, so start on the next line.
        Some(width) if width >= FOLD_MIN && width < indent + text.chars().count() => {
            let lines = fold(text, width - BLOCK_INDENT);
            format!(
                "\n{0}{1}",
                " ".repeat(BLOCK_INDENT),
                lines.join(&format!("\n{}", " ".repeat(BLOCK_INDENT)))
            )
        }
        _ => text.to_owned(),
    }
}

/// Whether stdout is a terminal.
pub fn on_a_terminal() -> bool {
    std::io::stdout().is_terminal()
}

/// Returns `None` if stdout is not a terminal.
fn terminal_width() -> Option<usize> {
    let (width, _) = terminal_size::terminal_size_of(std::io::stdout())?;
    Some(usize::from(width.0))
}

/// Formats a count: `1 VM`, `3 VMs`.
pub fn counted(count: impl Into<u64>, noun: &str) -> String {
    let count = count.into();
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

/// Waits for a future, or fails with [`CliError::Interrupted`] on Ctrl-C. `message` describes the work that continues.
pub async fn unless_interrupted<T>(
    waiting: impl Future<Output = Result<T, CliError>>,
    message: impl FnOnce() -> String,
) -> Result<T, CliError> {
    tokio::select! {
        biased;
        outcome = waiting => outcome,
        _ = tokio::signal::ctrl_c() => Err(CliError::Interrupted(message())),
    }
}

/// Waits for SIGINT, SIGTERM or SIGHUP.
pub(crate) async fn termination_signal() -> Result<(), CliError> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
        _ = hang_up.recv() => {}
    }
    Ok(())
}

static BRIEF: AtomicBool = AtomicBool::new(false);

/// Omits the lines that report each stage of a step, for a command that has many steps.
pub(crate) fn set_brief(brief: bool) {
    BRIEF.store(brief, Ordering::Relaxed);
}

pub(crate) fn is_brief() -> bool {
    BRIEF.load(Ordering::Relaxed)
}

/// Whether stderr is a terminal.
pub fn interactive() -> bool {
    std::io::stderr().is_terminal()
}

/// Formats a size with a binary unit.
pub fn bytes(n: u64) -> String {
    const UNITS: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let mut value = n as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 || value >= 100.0 || value.fract() < 0.05 {
        format!("{value:.0} {}", UNITS[unit])
    } else {
        format!("{value:.1} {}", UNITS[unit])
    }
}

/// Formats a duration given in microseconds.
pub fn micros(us: u64) -> String {
    match us {
        0..1_000 => format!("{us} µs"),
        1_000..100_000 => format!("{:.1} ms", us as f64 / 1e3),
        100_000..1_000_000 => format!("{:.0} ms", us as f64 / 1e3),
        _ => millis(us / 1_000),
    }
}

/// Formats a duration given in milliseconds.
pub fn millis(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..60_000 => format!("{:.1} s", ms as f64 / 1e3),
        _ => format!("{} min {:02} s", ms / 60_000, ms / 1_000 % 60),
    }
}

/// Asks for confirmation unless `yes` is set. Fails if stdin is not a terminal.
pub fn confirm(yes: bool, question: &str) -> Result<bool, CliError> {
    if yes {
        return Ok(true);
    }
    if !std::io::stdin().is_terminal() {
        return Err(CliError::Refused {
            code: "E-CONFIRM".into(),
            message: format!("{question} Standard input is not a terminal; use --yes to confirm."),
        });
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_times_read_well() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1536), "1.5 KiB");
        assert_eq!(bytes(1 << 30), "1 GiB");
        assert_eq!(micros(12_345), "12.3 ms");
        assert_eq!(millis(61_500), "1 min 01 s");
    }

    #[test]
    fn last_column_wraps_at_terminal_width() {
        let rows = || {
            let why = "n1 has no room: it needs 900 of memory, 4 is free".to_owned();
            vec![vec!["web-1".to_owned(), String::new(), why]]
        };
        let header = ["VM", "TO", "WHY"];
        assert_eq!(
            table_in(Some(40), &header, rows()),
            "VM     TO  WHY\n\
             web-1  -   n1 has no room: it needs 900\n\
             \x20          of memory, 4 is free"
        );
        // Without a terminal, or in a very narrow one, each row stays on one line.
        for width in [None, Some(20)] {
            assert_eq!(table_in(width, &header, rows()).lines().count(), 2);
        }
    }

    #[test]
    fn only_a_narrow_terminal_drops_columns() {
        let header = ["NAME", "VERSION", "ADDRESS"];
        let rows = || {
            vec![vec![
                "n1".to_owned(),
                "0.1.0".into(),
                "10.0.0.11:7440".into(),
            ]]
        };
        let shown = |width| narrowed(width, &header, &["VERSION"], rows());
        assert_eq!(shown(None).0, header);
        assert_eq!(shown(Some(80)).0, header);
        let (narrow, cells) = shown(Some(24));
        assert_eq!(narrow, ["NAME", "ADDRESS"]);
        assert_eq!(cells[0], ["n1", "10.0.0.11:7440"]);
    }

    #[test]
    fn a_cell_or_an_event_cannot_forge_a_line() {
        let forged = "/k\x1b[31m\nFAKE";
        let table = table_in(None, &["PATH"], vec![vec![forged.to_owned()]]);
        assert_eq!(table, "PATH\n/k\\u{1b}[31m\\nFAKE");
        assert!(hanging(forged, 0).ends_with("/k\\u{1b}[31m\\nFAKE"));
    }

    #[test]
    fn one_is_not_plural() {
        assert_eq!(counted(1u32, "machine"), "1 machine");
        assert_eq!(counted(0u32, "machine"), "0 machines");
    }

    #[test]
    fn dates_are_right_over_leap_years() {
        assert_eq!(utc(0), "1970-01-01T00:00:00Z");
        assert_eq!(utc(951_782_400_000), "2000-02-29T00:00:00Z");
        assert_eq!(utc(1_767_225_599_000), "2025-12-31T23:59:59Z");
    }
}
