//! The results of a validation, as JSON and as text.

use serde::Serialize;

use crate::client::{CliError, exit};
use crate::output;

/// The result of a check, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum State {
    #[default]
    Ok,
    Warning,
    Skipped,
    Failed,
}

impl State {
    fn label(self) -> &'static str {
        match self {
            State::Ok => "✔ ok",
            State::Warning => "! warning",
            State::Skipped => "- skipped",
            State::Failed => "✘ failed",
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Finding {
    pub name: String,
    pub state: State,
    pub detail: String,
    pub fix: String,
}

impl Finding {
    pub(super) fn new(state: State, name: &str, detail: impl Into<String>, fix: &str) -> Finding {
        Finding {
            name: name.into(),
            state,
            detail: detail.into(),
            fix: fix.into(),
        }
    }

    pub(super) fn ok(name: &str, detail: impl Into<String>) -> Finding {
        Finding::new(State::Ok, name, detail, "")
    }

    pub(super) fn warning(name: &str, detail: impl Into<String>, fix: &str) -> Finding {
        Finding::new(State::Warning, name, detail, fix)
    }

    pub(super) fn skipped(name: &str, detail: impl Into<String>, fix: &str) -> Finding {
        Finding::new(State::Skipped, name, detail, fix)
    }

    pub(super) fn failed(name: &str, detail: impl Into<String>, fix: &str) -> Finding {
        Finding::new(State::Failed, name, detail, fix)
    }

    /// Describes an error. `fix` applies unless the error's code suggests a better one.
    pub(super) fn of_error(name: &str, error: &CliError, fix: &str) -> Finding {
        let json = error.json();
        let text = |key: &str| json["error"][key].as_str().unwrap_or_default();
        let (state, fix) = match text("code") {
            "E-ROOM" | "E-ADMISSION" => (
                State::Skipped,
                "free some capacity, or use a smaller --memory",
            ),
            "E-VOLUME" => (
                State::Skipped,
                "add a volume that all nodes can access: clusterctl volume add",
            ),
            "E-QEMU" | "E-VERSION" => (
                State::Failed,
                "give all nodes the same Baton, QEMU, firmware and accelerator, and enable virtualization in their BIOS",
            ),
            "E-CPU" => (
                State::Failed,
                "choose a CPU model that all nodes support: clusterctl cpu",
            ),
            _ => (State::Failed, fix),
        };
        Finding::new(state, name, text("message"), fix)
    }
}

#[derive(Debug, Serialize)]
struct Check {
    /// A node, a volume, a migration's two nodes, or `cluster`.
    subject: String,
    #[serde(flatten)]
    finding: Finding,
}

#[derive(Debug, Serialize)]
pub(super) struct NodeResult {
    pub name: String,
    pub state: State,
    pub role: String,
    pub qemu: String,
    /// Whether a test VM ran on it.
    pub ran_guest: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct VolumeResult {
    pub name: String,
    pub state: State,
    pub fence_class: String,
    pub settle_ms: u32,
    /// One line for each part of the fence test. Empty if the test did not run.
    pub fence_test: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct GuestResult {
    pub vm: String,
    pub operation: String,
    pub node: String,
    pub volume: String,
    pub memory_mib: u64,
    pub qemu: String,
    pub cpu_model: String,
    pub cpu_added: Vec<String>,
    pub cpu_removed: Vec<String>,
    pub machine_type: String,
    pub hardware_revision: u32,
}

/// The step of the guest's clock during a migration.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct ClockStep {
    /// `kvmclock` or `tsc`.
    pub source: &'static str,
    /// The time that it gained on this host's clock. Negative if it lost time.
    pub step_ms: i64,
    pub uncertainty_ms: u64,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct MigrationResult {
    pub from: String,
    pub to: String,
    pub state: State,
    pub id: Option<String>,
    pub transport: Option<String>,
    pub sent_bytes: Option<u64>,
    pub rate_bytes_s: Option<u64>,
    pub downtime_us: Option<u64>,
    pub clock: Option<ClockStep>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    /// The worst state of all checks.
    state: State,
    pub nodes: Vec<NodeResult>,
    pub volumes: Vec<VolumeResult>,
    pub guests: Vec<GuestResult>,
    pub migrations: Vec<MigrationResult>,
    checks: Vec<Check>,
}

impl Report {
    /// Records a finding, and returns its state.
    pub(super) fn add(&mut self, subject: &str, finding: Finding) -> State {
        let state = finding.state;
        self.state = self.state.max(state);
        self.checks.push(Check {
            subject: subject.to_owned(),
            finding,
        });
        state
    }

    /// Records findings, and returns the worst state.
    pub(super) fn add_all(
        &mut self,
        subject: &str,
        findings: impl IntoIterator<Item = Finding>,
    ) -> State {
        let states = findings.into_iter().map(|it| self.add(subject, it));
        states.max().unwrap_or_default()
    }

    pub(super) fn exit_code(&self) -> u8 {
        match self.state {
            State::Ok | State::Warning => 0,
            State::Skipped => exit::IN_PART,
            State::Failed => exit::FAILED,
        }
    }

    pub(super) fn text(&self) -> String {
        let mut parts = vec![
            table(
                &["NODE", "HOST CHECKS", "ROLE", "QEMU", "TEST VM"],
                &self.nodes,
                node_row,
            ),
            table(
                &["VOLUME", "RESULT", "FENCE", "SETTLE", "FENCE TEST"],
                &self.volumes,
                volume_row,
            ),
            table(
                &["TEST VM", "BOOTED ON", "MEMORY", "CPU", "HARDWARE"],
                &self.guests,
                guest_row,
            ),
            table(
                &[
                    "MIGRATION",
                    "RESULT",
                    "SENT",
                    "SPEED",
                    "DOWNTIME",
                    "CLOCK STEP",
                ],
                &self.migrations,
                migration_row,
            ),
            self.problems(),
            self.summary(),
        ];
        parts.retain(|part| !part.is_empty());
        parts.join("\n\n")
    }

    /// Lists each problem once, with all its subjects. The worst come last, where a terminal still shows them.
    fn problems(&self) -> String {
        let mut problems = std::collections::BTreeMap::<_, Vec<&str>>::new();
        for Check {
            subject,
            finding: it,
        } in &self.checks
        {
            if it.state != State::Ok {
                problems
                    .entry((it.state, &it.name, &it.detail, &it.fix))
                    .or_default()
                    .push(subject);
            }
        }
        let mut lines = Vec::new();
        for ((state, name, detail, fix), subjects) in problems {
            lines.push(format!(
                "{}: {name} ({})",
                state.label(),
                subjects.join(", ")
            ));
            lines.push(format!("  {}", output::hanging(detail, 2)));
            lines.push(format!("  fix: {}", output::hanging(fix, 7)));
        }
        lines.join("\n")
    }

    fn summary(&self) -> String {
        let count = |state| {
            self.checks
                .iter()
                .filter(|it| it.finding.state == state)
                .count() as u64
        };
        let verdict = match self.state {
            State::Ok | State::Warning => "✔ validation passed",
            State::Skipped => "! validation is incomplete",
            State::Failed => "✘ validation failed",
        };
        format!(
            "{verdict}: {} ok, {}, {} skipped, {} failed",
            output::counted(count(State::Ok), "check"),
            output::counted(count(State::Warning), "warning"),
            count(State::Skipped),
            count(State::Failed)
        )
    }
}

fn table<T>(header: &[&str], items: &[T], row: fn(&T) -> Vec<String>) -> String {
    match items {
        [] => String::new(),
        _ => output::table_string(header, items.iter().map(row).collect()),
    }
}

fn node_row(node: &NodeResult) -> Vec<String> {
    let guest = if node.ran_guest { "ran" } else { "did not run" };
    [
        &node.name,
        node.state.label(),
        &node.role,
        &node.qemu,
        guest,
    ]
    .map(str::to_owned)
    .into()
}

fn volume_row(volume: &VolumeResult) -> Vec<String> {
    let count = |word| {
        volume
            .fence_test
            .iter()
            .filter(|line| line.starts_with(word))
            .count()
    };
    vec![
        volume.name.clone(),
        volume.state.label().into(),
        volume.fence_class.clone(),
        output::millis(volume.settle_ms.into()),
        match (count("ok"), count("FAIL")) {
            (0, 0) => "not run".into(),
            (passed, failed) => format!("{passed} of {} passed", passed + failed),
        },
    ]
}

fn guest_row(guest: &GuestResult) -> Vec<String> {
    vec![
        guest.vm.clone(),
        guest.node.clone(),
        output::bytes(guest.memory_mib << 20),
        guest.cpu_model.clone(),
        format!(
            "{}, revision {}",
            guest.machine_type, guest.hardware_revision
        ),
    ]
}

fn migration_row(migration: &MigrationResult) -> Vec<String> {
    let clock =
        |it: ClockStep| format!("{:+} ±{} ms ({})", it.step_ms, it.uncertainty_ms, it.source);
    vec![
        format!("{} → {}", migration.from, migration.to),
        migration.state.label().into(),
        migration.sent_bytes.map(output::bytes).unwrap_or_default(),
        migration
            .rate_bytes_s
            .map(|rate| output::bytes(rate) + "/s")
            .unwrap_or_default(),
        migration
            .downtime_us
            .map(output::micros)
            .unwrap_or_default(),
        migration.clock.map(clock).unwrap_or_default(),
    ]
}
