//! Compares Baton's migrations with QEMU's, alternating with the same guest on the same host.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use clusterctl::client::change;
use proto::admin::{MigrationState, Transport, VmCreateRequest, VmMigrateRequest};
use serde_json::json;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::figures::{self, median};
use tests::linux::Terminal;
use tests::loopback::Contents;
use tests::qemu::{self, MigrationOptions, copied_in};
use tests::writer::{Hypervisor, Writer};

/// One VM configuration.
#[derive(Clone, Copy, Debug)]
struct Cell {
    name: &'static str,
    memory_mib: u64,
    vcpus: u32,
    contents: Option<Contents>,
    dirty_mib_s: u64,
    working_set_mib: u64,
}

/// The configuration that the others vary.
const BASE: Cell = Cell {
    name: "base",
    memory_mib: 1024,
    vcpus: 1,
    contents: Some(Contents::Random),
    dirty_mib_s: 0,
    working_set_mib: 1024,
};

const CELLS: [Cell; 9] = [
    BASE,
    Cell {
        name: "text",
        contents: Some(Contents::Text),
        ..BASE
    },
    Cell {
        name: "pointers",
        contents: Some(Contents::Pointers),
        ..BASE
    },
    Cell {
        name: "zero",
        contents: None,
        ..BASE
    },
    Cell {
        name: "4_gib",
        memory_mib: 4096,
        ..BASE
    },
    Cell {
        name: "8_gib",
        memory_mib: 8192,
        ..BASE
    },
    Cell {
        name: "4_vcpus",
        vcpus: 4,
        ..BASE
    },
    Cell {
        name: "100_mib_s",
        dirty_mib_s: 100,
        ..BASE
    },
    Cell {
        name: "100_mib_s_in_64_mib",
        dirty_mib_s: 100,
        working_set_mib: 64,
        ..BASE
    },
];

impl Cell {
    /// Describes the difference from `BASE`.
    fn words(&self) -> &'static str {
        match self.name {
            "base" => "1 GiB of random contents, 1 vCPU, idle",
            "text" => "contents as text",
            "pointers" => "contents as pointers",
            "zero" => "all zero",
            "4_gib" => "4 GiB",
            "8_gib" => "8 GiB, 3 of them random",
            "4_vcpus" => "4 vCPUs",
            "100_mib_s" => "writes 100 MiB/s everywhere",
            _ => "writes 100 MiB/s within 64 MiB",
        }
    }
}

/// QEMU's default downtime limit.
const DOWNTIME_MS: u32 = 300;

const PLAIN: MigrationOptions = MigrationOptions {
    multifd: 0,
    zstd: false,
    tls: false,
    downtime_ms: DOWNTIME_MS,
};

/// Returns the QEMU options to measure, by name.
fn qemu_variants(cell: &Cell) -> Vec<(&'static str, MigrationOptions)> {
    let with_tls = MigrationOptions { tls: true, ..PLAIN };
    let packs = |way| MigrationOptions { zstd: true, ..way };
    let of = |multifd, way| MigrationOptions { multifd, ..way };
    match cell.name {
        "base" => vec![
            ("tls", with_tls),
            ("tls_multifd_2", of(2, with_tls)),
            ("tls_multifd_4", of(4, with_tls)),
            ("plain", PLAIN),
            ("plain_multifd_2", of(2, PLAIN)),
            ("plain_multifd_4", of(4, PLAIN)),
            (
                "tls_20_ms",
                MigrationOptions {
                    downtime_ms: 20,
                    ..with_tls
                },
            ),
        ],
        "text" | "pointers" => vec![
            ("tls_multifd_4", of(4, with_tls)),
            ("tls_zstd_2", packs(of(2, with_tls))),
            ("tls_zstd_4", packs(of(4, with_tls))),
            ("plain_zstd_4", packs(of(4, PLAIN))),
        ],
        _ => vec![("tls_multifd_4", of(4, with_tls))],
    }
}

/// Returns the Baton transports to measure, by name.
fn transports(cell: &Cell) -> Vec<(&'static str, Transport)> {
    let all = vec![
        ("tcp", Transport::Tcp),
        ("compression", Transport::Compression),
        ("multichannel", Transport::Multichannel),
    ];
    match cell.name {
        "base" | "text" | "pointers" => all,
        _ => vec![all[1]],
    }
}

/// One contender's migrations.
#[derive(Debug, Default)]
struct Runs {
    gib_s: Vec<f64>,
    blackout_ms: Vec<f64>,
    busy_s_gib: Vec<f64>,
    wire: Vec<f64>,
}

impl Runs {
    fn note(
        &mut self,
        cell: &Cell,
        took: Duration,
        blackout: Duration,
        sent_bytes: u64,
        busy_s: f64,
    ) {
        let gib = cell.memory_mib as f64 / 1024.0;
        self.gib_s.push(gib / took.as_secs_f64());
        self.blackout_ms.push(blackout.as_secs_f64() * 1e3);
        self.busy_s_gib.push(busy_s / gib);
        self.wire
            .push(sent_bytes as f64 / (gib * (1u64 << 30) as f64) * 100.0);
    }
}

/// Measures the configurations in `only`, or all if it is empty. Returns the table if QEMU is installed.
pub async fn run(
    result: &mut figures::Result,
    runs: u32,
    only: &[String],
) -> anyhow::Result<Option<String>> {
    let version = match qemu::version().await {
        Ok(version) => version,
        Err(why) => {
            eprintln!("not compared with QEMU: {why}");
            return Ok(None);
        }
    };
    let mut table = format!(
        "QEMU {version}; {}; {runs} migrations of each kind.\n\n\
         | machine | | way | GiB/s | blackout, ms | processor s/GiB | on the wire, % |\n|---|---|---|---|---|---|---|\n",
        figures::machine()
    );
    for cell in CELLS {
        if only.is_empty() || only.iter().any(|name| name == cell.name) {
            measure(result, &mut table, &cell, runs).await?;
        }
    }
    Ok(Some(table))
}

async fn measure(
    result: &mut figures::Result,
    table: &mut String,
    cell: &Cell,
    runs: u32,
) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let writer = Writer {
        memory_mib: cell.memory_mib,
        contents: cell.contents,
        dirty_mib_s: cell.dirty_mib_s,
        working_set_mib: cell.working_set_mib,
    };
    let mut ours: Vec<(&str, Runs)> = Vec::new();
    let mut theirs: Vec<(&str, Runs)> = Vec::new();
    // A busy guest would take a CPU from the other side, so busy guests run one at a time.
    let together = cell.dirty_mib_s == 0;
    let mut baton = Some(Baton::start(cell, &writer, folder.path()).await?);
    let mut machine = None;
    ours.extend(
        transports(cell)
            .iter()
            .map(|(name, _)| (*name, Runs::default())),
    );
    theirs.extend(
        qemu_variants(cell)
            .iter()
            .map(|(name, _)| (*name, Runs::default())),
    );
    for round in 0..runs {
        if let Some(baton) = &baton {
            for ((name, transport), (_, seen)) in transports(cell).iter().zip(&mut ours) {
                baton
                    .migrate(cell, *transport, seen)
                    .await
                    .with_context(|| format!("{name}, {round}"))?;
            }
        }
        if together {
            let there = Baseline::there(&mut machine, cell, &writer, folder.path()).await?;
            there.round(cell, &mut theirs).await?;
        }
    }
    if !together {
        drop(baton.take());
        let there = Baseline::there(&mut machine, cell, &writer, folder.path()).await?;
        for _ in 0..runs {
            there.round(cell, &mut theirs).await?;
        }
    }
    show(result, table, cell, &ours, &theirs);
    Ok(())
}

/// A cluster that runs the VM.
struct Baton {
    cluster: TestCluster,
}

impl Baton {
    async fn start(cell: &Cell, writer: &Writer, folder: &Path) -> anyhow::Result<Baton> {
        let kernel = writer.build(folder, Hypervisor::Baton)?;
        let cluster = TestCluster::start(Setup {
            memory_mib: cell.memory_mib + 512,
            ..Setup::new(3, Leases::Standard)
        })
        .await?;
        let spec = json!({
            "vcpus": cell.vcpus,
            "memory_mib": cell.memory_mib,
            "boot": { "linux": { "kernel": kernel, "cmdline": "" } },
            "disks": [],
            "nics": [],
            "priority": 500,
        });
        let request = VmCreateRequest {
            change: Some(change(None, "bench")),
            name: cell_machine(cell),
            spec: Some(serde_json::from_value(spec)?),
            start: true,
        };
        cluster.api().await?.api.vm_create(request).await?;
        cluster.wait_running(&cell_machine(cell)).await?;
        let mut terminal = Terminal::open(&cluster, &cell_machine(cell)).await?;
        terminal.wait_for("R").await?;
        Ok(Baton { cluster })
    }

    async fn migrate(
        &self,
        cell: &Cell,
        transport: Transport,
        seen: &mut Runs,
    ) -> anyhow::Result<()> {
        let request = VmMigrateRequest {
            change: Some(change(None, "bench")),
            name: cell_machine(cell),
            transport: transport.into(),
            ..VmMigrateRequest::default()
        };
        let begun = busy_s()?;
        let reply = self
            .cluster
            .api()
            .await?
            .api
            .vm_migrate(request)
            .await?
            .into_inner();
        let id = reply.migration.context("the migration has no id")?.id;
        let end = self.cluster.wait_migration(&id).await?;
        ensure!(end.state() == MigrationState::CutOver, "{}", end.reason);
        let busy = busy_s()? - begun;
        seen.note(
            cell,
            copied_in(&end),
            Duration::from_micros(end.blackout_us),
            end.sent_bytes,
            busy,
        );
        Ok(())
    }
}

fn cell_machine(cell: &Cell) -> String {
    format!("vm-{}", cell.name.replace('_', "-"))
}

struct Baseline(qemu::QemuVm);

impl Baseline {
    async fn there<'r>(
        known: &'r mut Option<Baseline>,
        cell: &Cell,
        writer: &Writer,
        folder: &Path,
    ) -> anyhow::Result<&'r mut Baseline> {
        if known.is_none() {
            let sector = writer.build(folder, Hypervisor::Qemu)?;
            let hardware = format!(
                "-accel kvm -machine pc -cpu qemu64,-sse3 -m {} -smp {}",
                cell.memory_mib, cell.vcpus
            );
            let mut arguments: Vec<String> = hardware.split(' ').map(Into::into).collect();
            let drive = format!(
                "file={},format=raw,if=ide,file.locking=off",
                sector.display()
            );
            arguments.extend(["-drive".into(), drive]);
            let mut machine = qemu::QemuVm::start(folder, arguments).await?;
            machine.wait_for("R").await?;
            *known = Some(Baseline(machine));
        }
        known.as_mut().context("it was made")
    }

    async fn round(&mut self, cell: &Cell, theirs: &mut [(&str, Runs)]) -> anyhow::Result<()> {
        for ((name, way), (_, seen)) in qemu_variants(cell).into_iter().zip(theirs) {
            let begun = busy_s()?;
            let moved = self
                .0
                .migrate(way)
                .await
                .with_context(|| format!("QEMU, {name}"))?;
            seen.note(
                cell,
                moved.total,
                moved.downtime,
                moved.sent_bytes,
                busy_s()? - begun,
            );
        }
        Ok(())
    }
}

fn show(
    result: &mut figures::Result,
    table: &mut String,
    cell: &Cell,
    ours: &[(&str, Runs)],
    theirs: &[(&str, Runs)],
) {
    let best = |runs: &[(&str, Runs)], fits: fn(&str) -> bool| {
        let rates = runs.iter().filter(|(name, _)| fits(name));
        rates
            .max_by(|(_, one), (_, other)| median(&one.gib_s).total_cmp(&median(&other.gib_s)))
            .map(|(name, runs)| (name.to_string(), median(&runs.gib_s)))
    };
    for (who, runs) in [("Baton", ours), ("QEMU", theirs)] {
        for (name, seen) in runs {
            let row = format!(
                "| {} | {who} | {} | {:.2} | {:.1} | {:.2} | {:.0} |",
                cell.words(),
                name.replace('_', " "),
                median(&seen.gib_s),
                median(&seen.blackout_ms),
                median(&seen.busy_s_gib),
                median(&seen.wire),
            );
            eprintln!("{row}");
            table.push_str(&row);
            table.push('\n');
        }
    }
    let Some((_, mine)) = best(ours, |_| true) else {
        return;
    };
    let mut beside = |name: &str, rival: Option<(String, f64)>| {
        if let Some((which, rate)) = rival {
            result.add_beside(name, mine, "GiB/s", &format!("QEMU, {which}"), rate);
        }
    };
    match cell.name {
        "base" => {
            beside(
                "sealed_over_qemu_tls",
                best(theirs, |name| name.starts_with("tls")),
            );
            beside(
                "sealed_over_qemu_plain",
                best(theirs, |name| name.starts_with("plain")),
            );
        }
        "text" | "pointers" => {
            let name = format!("zstd_over_qemu_{}", cell.name);
            beside(&name, best(theirs, |name| name.starts_with("tls_zstd")));
        }
        _ => beside(
            &format!("{}_over_qemu_tls", cell.name),
            best(theirs, |_| true),
        ),
    }
    let of = |runs: &[(&str, Runs)], what: fn(&Runs) -> &Vec<f64>| {
        let values = runs.iter().map(|(_, runs)| median(what(runs)));
        values.min_by(f64::total_cmp).unwrap_or_default()
    };
    let name = format!("blackout_{}_ms", cell.name);
    result.add_beside(
        &name,
        of(ours, |runs| &runs.blackout_ms),
        "ms",
        "QEMU",
        of(theirs, |runs| &runs.blackout_ms),
    );
    if cell.dirty_mib_s == 0 {
        let name = format!("processor_{}_s_gib", cell.name);
        result.add_beside(
            &name,
            of(ours, |runs| &runs.busy_s_gib),
            "s/GiB",
            "QEMU",
            of(theirs, |runs| &runs.busy_s_gib),
        );
    }
}

/// Returns the whole host's busy CPU time.
fn busy_s() -> anyhow::Result<f64> {
    let text = std::fs::read_to_string("/proc/stat")?;
    let first = text.lines().next().context("/proc/stat")?;
    let ticks: Vec<f64> = first
        .split_whitespace()
        .skip(1)
        .filter_map(|word| word.parse().ok())
        .collect();
    // user, nice, system, idle, iowait, irq, softirq
    let busy: f64 = ticks
        .iter()
        .enumerate()
        .filter(|(at, _)| ![3, 4].contains(at))
        .take(5)
        .map(|(_, ticks)| ticks)
        .sum();
    Ok(busy / 100.0)
}
