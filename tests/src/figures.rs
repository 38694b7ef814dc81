//! Benchmark results, printed as a table or as JSON.

use std::path::Path;

use anyhow::Context as _;
use serde::Serialize;

#[derive(Debug, Serialize)]
pub struct Result {
    pub bench: String,
    /// A description of the host.
    pub machine: String,
    pub figures: Vec<Figure>,
}

/// One measurement, optionally compared with a baseline from the same run.
#[derive(Debug, Serialize)]
pub struct Figure {
    pub name: String,
    pub value: f64,
    pub unit: String,
    /// The baseline's name and value.
    pub peer: Option<String>,
    /// value ÷ peer's value.
    pub ratio: Option<f64>,
    /// The lowest and highest of the rounds: of the ratio if there is one, otherwise of the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spread: Option<[f64; 2]>,
}

impl Result {
    pub fn new(bench: &str) -> Result {
        Result {
            bench: bench.into(),
            machine: machine(),
            figures: Vec::new(),
        }
    }

    pub fn add(&mut self, name: &str, value: f64, unit: &str) {
        self.figures.push(Figure {
            name: name.into(),
            value,
            unit: unit.into(),
            peer: None,
            ratio: None,
            spread: None,
        });
    }

    /// Adds a figure with its baseline from the same run.
    pub fn add_beside(&mut self, name: &str, value: f64, unit: &str, peer: &str, peer_value: f64) {
        self.figures.push(Figure {
            name: name.into(),
            value,
            unit: unit.into(),
            peer: Some(format!("{peer}: {peer_value:.3} {unit}")),
            ratio: Some(value / peer_value),
            spread: None,
        });
    }

    /// Adds the median of the rounds, with their spread.
    pub fn add_rounds(&mut self, name: &str, rounds: &[f64], unit: &str) {
        self.add(name, median(rounds), unit);
        self.set_spread(rounds.iter().copied());
    }

    /// Adds the median as `NAME`, and the extremes as `NAME_min` and `NAME_max`.
    pub fn add_range(&mut self, name: &str, values: &[f64], unit: &str) {
        for (suffix, share) in [("", 0.5), ("_min", 0.0), ("_max", 1.0)] {
            self.add(&format!("{name}{suffix}"), percentile(values, share), unit);
        }
    }

    /// Adds `NAME_p50_ms` and `NAME_p99_ms`.
    pub fn add_latency(&mut self, name: &str, times_ms: &[f64]) {
        self.add(&format!("{name}_p50_ms"), median(times_ms), "ms");
        self.add(&format!("{name}_p99_ms"), percentile(times_ms, 0.99), "ms");
    }

    /// Adds the ratio of two medians. `ours[n]` and `theirs[n]` are from the same round.
    pub fn add_paired(&mut self, name: &str, ours: &[f64], unit: &str, peer: &str, theirs: &[f64]) {
        self.add_beside(name, median(ours), unit, peer, median(theirs));
        self.set_spread(ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs));
    }

    /// Gives the latest figure the spread of its rounds.
    pub fn set_spread(&mut self, rounds: impl IntoIterator<Item = f64>) {
        let rounds = Vec::from_iter(rounds);
        if let Some(figure) = self.figures.last_mut() {
            figure.spread = Some([0.0, 1.0].map(|share| percentile(&rounds, share)));
        }
    }

    /// Prints the table on stderr and, if asked, the object on stdout.
    pub fn print(&self, json: bool) {
        eprintln!("{} on {}", self.bench, self.machine);
        for figure in &self.figures {
            let beside = match (&figure.peer, figure.ratio) {
                (Some(peer), Some(ratio)) => format!("   {ratio:.2} × {peer}"),
                _ => String::new(),
            };
            let spread = figure.spread.map_or_else(String::new, |[lowest, highest]| {
                format!("   ({lowest:.2} to {highest:.2})")
            });
            eprintln!(
                "  {:<36} {:>12.3} {}{beside}{spread}",
                figure.name, figure.value, figure.unit
            );
        }
        if json {
            match serde_json::to_string(self) {
                Ok(text) => println!("{text}"),
                Err(error) => eprintln!("the result has no JSON: {error}"),
            }
        }
    }
}

/// Replaces a benchmark's table in `docs/reference/performance.md`.
pub fn record(bench: &str, table: &str) -> anyhow::Result<()> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/performance.md");
    let text = std::fs::read_to_string(&path)?;
    Ok(std::fs::write(&path, with_table(&text, bench, table)?)?)
}

fn with_table(text: &str, bench: &str, table: &str) -> anyhow::Result<String> {
    let (begin, end) = (format!("<!-- {bench} -->\n"), format!("<!-- /{bench} -->"));
    let place = text.split_once(&begin).and_then(|(before, rest)| {
        let (_, after) = rest.split_once(&end)?;
        Some((before, after))
    });
    let (before, after) = place.with_context(|| format!("there is no {end}"))?;
    Ok(format!("{before}{begin}{table}{end}{after}"))
}

/// Describes the host's cores, processor and kernel.
pub fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let cpu = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split_once(':'))
        .map_or("?", |(_, model)| model.trim());
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let guests = match host_util::guests::kvm() {
        Ok(_) => "",
        Err(_) => ", no KVM: guests in user mode",
    };
    // These instructions speed up TLS.
    let has_vaes = cpu.split_whitespace().any(|flag| flag == "vaes");
    let vaes = if has_vaes { "with" } else { "without" };
    format!(
        "{cores} × {model} {vaes} VAES, Linux {}{guests}",
        kernel.trim()
    )
}

/// Returns the nearest-rank percentile for `share` (0 to 1), or 0 if there are no values.
pub fn percentile(values: &[f64], share: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (share * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or(0.0)
}

pub fn median(values: &[f64]) -> f64 {
    percentile(values, 0.5)
}

#[cfg(test)]
mod tests {
    use super::{percentile, with_table};

    #[test]
    fn table_replaces_only_its_section() {
        let text = "a\n<!-- x -->\nold\n<!-- /x -->\nb\n";
        let new = with_table(text, "x", "new\n").unwrap();
        assert_eq!(new, "a\n<!-- x -->\nnew\n<!-- /x -->\nb\n");
        assert!(with_table(text, "y", "new\n").is_err());
    }

    #[test]
    fn percentiles_are_nearest_ranks() {
        let values = [4.0, 1.0, 3.0, 2.0];
        assert_eq!(percentile(&values, 0.5), 2.0);
        assert_eq!(percentile(&values, 0.99), 4.0);
        assert_eq!(percentile(&values, 0.0), 1.0);
        assert_eq!(percentile(&[], 0.5), 0.0);
    }
}
