//! Compares the balancer with Ganeti's `hbal`, which scores both results, and `capacity` with `hspace`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use cluster_model::scheduling::description::{Description, VmDescription};
use cluster_model::scheduling::{balance, capacity};
use cluster_model::{BalanceLevel, Settings};
use tests::figures;

use super::clusters;

/// The VM that the capacity is counted in: its vCPUs, and its memory with overhead.
const NEW_VM: (u32, u64) = (4, 8_192);
/// hspace takes many minutes for a larger cluster.
const HSPACE_NODES_MAX: usize = 10;

// The columns of htools' text format.
const NODE_MEMORY: usize = 1;
const NODE_OWN_MEMORY: usize = 2;
const NODE_FREE_MEMORY: usize = 3;
const NODE_CORES: usize = 6;
const VM_MEMORY: usize = 1;
const VM_VCPUS: usize = 3;
const VM_NODE: usize = 6;
const VM_TEMPLATE: usize = 8;

type Rows = Vec<Vec<String>>;

/// A file's sections: groups, nodes, instances, and the rest.
struct Cluster {
    groups: String,
    nodes: Rows,
    vms: Rows,
    rest: String,
}

impl Cluster {
    fn read(path: &Path) -> anyhow::Result<Cluster> {
        let text = std::fs::read_to_string(path)?;
        let [groups, nodes, vms, rest] = text.splitn(4, "\n\n").collect::<Vec<_>>()[..] else {
            anyhow::bail!("it has fewer than four sections");
        };
        let rows = |section: &str| -> Rows {
            section
                .lines()
                .map(|line| line.split('|').map(String::from).collect())
                .collect()
        };
        let (nodes, vms) = (rows(nodes), rows(vms));
        ensure!(
            nodes.iter().all(|row| row.len() > NODE_CORES),
            "a node has too few columns"
        );
        ensure!(
            vms.iter()
                .all(|row| row.get(VM_TEMPLATE).is_some_and(|it| it == "ext")),
            "only instances on shared storage (ext) are comparable"
        );
        Ok(Cluster {
            groups: groups.into(),
            nodes,
            vms,
            rest: rest.into(),
        })
    }

    fn description(&self, cpu_milli: u32) -> anyhow::Result<Description> {
        let settings = Settings {
            balance_level: BalanceLevel::High,
            ..Settings::default()
        };
        let mut cluster = Description {
            settings,
            ..Description::default()
        };
        for row in &self.nodes {
            let memory_mib =
                row[NODE_MEMORY].parse::<u64>()? - row[NODE_OWN_MEMORY].parse::<u64>()?;
            cluster.nodes.push(clusters::node(
                &row[0],
                row[NODE_CORES].parse()?,
                memory_mib,
            )?);
        }
        for row in &self.vms {
            let vm = clusters::vm(
                &row[0],
                &row[VM_NODE],
                row[VM_VCPUS].parse()?,
                row[VM_MEMORY].parse()?,
            )?;
            cluster.vms.push(VmDescription { cpu_milli, ..vm });
        }
        Ok(cluster)
    }

    fn migrate(&mut self, vm: &str, to: &str) -> anyhow::Result<()> {
        let row = self
            .vms
            .iter_mut()
            .find(|row| row[0] == vm)
            .context("no such VM")?;
        let (memory, from) = (
            row[VM_MEMORY].parse::<i64>()?,
            std::mem::replace(&mut row[VM_NODE], to.into()),
        );
        for (node, change) in [(&*from, memory), (to, -memory)] {
            let row = self
                .nodes
                .iter_mut()
                .find(|row| row[0] == node)
                .context("no such node")?;
            row[NODE_FREE_MEMORY] = (row[NODE_FREE_MEMORY].parse::<i64>()? + change).to_string();
        }
        Ok(())
    }

    fn text(&self) -> String {
        let section = |rows: &Rows| {
            rows.iter()
                .map(|row| row.join("|"))
                .collect::<Vec<_>>()
                .join("\n")
        };
        [
            self.groups.clone(),
            section(&self.nodes),
            section(&self.vms),
            self.rest.clone(),
        ]
        .join("\n\n")
    }
}

fn run(program: &str, file: &Path, options: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(program)
        .arg("-t")
        .arg(file)
        .args(options)
        .output();
    let output = output.with_context(|| format!("cannot run {program}; install ganeti-htools"))?;
    ensure!(
        output.status.success(),
        "{program}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

fn number_after(text: &str, label: &str) -> anyhow::Result<f64> {
    let (_, rest) = text
        .split_once(label)
        .with_context(|| format!("no `{label}` in: {text}"))?;
    Ok(rest.split_whitespace().next().unwrap_or_default().parse()?)
}

/// The load that the planners assume, because the files do not state it.
struct Mode {
    /// The end of its figures' names.
    suffix: &'static str,
    hbal_options: &'static [&'static str],
    cpu_milli: u32,
}

const MODES: [Mode; 2] = [
    // hbal assumes the same load for every instance, so the number of instances on each node dominates its score.
    Mode {
        suffix: "",
        hbal_options: &[],
        cpu_milli: 2_400,
    },
    Mode {
        suffix: "_static",
        hbal_options: &["--ignore-dynu"],
        cpu_milli: 0,
    },
];

impl Mode {
    fn hbal(&self, file: &Path, options: &[&str]) -> anyhow::Result<String> {
        run("hbal", file, &[options, self.hbal_options].concat())
    }

    fn score(&self, file: &Path) -> anyhow::Result<f64> {
        number_after(&self.hbal(file, &["--max-length=0"])?, "Initial score:")
    }
}

pub fn measure(files: &[PathBuf], result: &mut figures::Result) -> anyhow::Result<()> {
    for mode in MODES.iter().filter(|_| !files.is_empty()) {
        let mut worst: f64 = 0.0;
        for file in files {
            worst = worst.max(
                compare_balance(file, mode, result).with_context(|| file.display().to_string())?,
            );
        }
        result.add(&format!("score_over_hbal{}", mode.suffix), worst, "");
    }
    files
        .iter()
        .try_for_each(|file| compare_capacity(file, result))
}

/// Returns the ratio of the scores. The balancer may make as many moves as hbal.
fn compare_balance(file: &Path, mode: &Mode, result: &mut figures::Result) -> anyhow::Result<f64> {
    let (name, suffix) = (
        file.file_stem().unwrap_or_default().to_string_lossy(),
        mode.suffix,
    );
    let mut cluster = Cluster::read(file)?;
    let (state, observed) = cluster.description(mode.cpu_milli)?.to_cluster()?;
    let directory = tempfile::tempdir()?;
    let (ours, theirs) = (
        directory.path().join("baton"),
        directory.path().join("hbal"),
    );
    let printed = mode.hbal(file, &[&format!("--save={}", theirs.display())])?;
    let their_moves = number_after(&printed, "Solution length=")?;
    let plan = balance::plan_at_most(&state, &observed, u64::MAX / 2, their_moves as usize);
    for planned in &plan.moves {
        cluster.migrate(&state.vm_label(planned.vm), &state.node_label(planned.to))?;
    }
    std::fs::write(&ours, cluster.text())?;
    let (our_score, their_score) = (
        mode.score(&ours)?,
        mode.score(&theirs.with_extension("balanced"))?,
    );
    result.add_beside(
        &format!("{name}: moves{suffix}"),
        plan.moves.len() as f64,
        "",
        "hbal",
        their_moves,
    );
    result.add_beside(
        &format!("{name}: score{suffix}"),
        our_score,
        "",
        "hbal",
        their_score,
    );
    Ok(our_score / their_score)
}

fn compare_capacity(file: &Path, result: &mut figures::Result) -> anyhow::Result<()> {
    let name = file.file_stem().unwrap_or_default().to_string_lossy();
    let cluster = Cluster::read(file)?;
    let (state, observed) = cluster.description(0)?.to_cluster()?;
    let (vcpus, footprint_mib) = NEW_VM;
    // The overhead depends slightly on the size, so the size with this footprint takes a few steps to find.
    let mut memory_mib = footprint_mib;
    let found = loop {
        let found = capacity::capacity(&state, &observed, vcpus, memory_mib);
        if found.footprint_mib == footprint_mib {
            break found;
        }
        memory_mib = memory_mib + footprint_mib - found.footprint_mib;
    };
    let size = format!("1g,{footprint_mib}m,{vcpus}");
    let (standard, tiered) = (
        format!("--standard-alloc={size}"),
        format!("--tiered-alloc={size}"),
    );
    let options = [
        "--disk-template=ext",
        "--machine-readable",
        &standard,
        &tiered,
        "--no-capacity-checks",
    ];
    let mut counts = BTreeMap::from([(
        "without N+1",
        (
            found.nodes.iter().map(|(_, count)| count).sum::<u64>(),
            &options[..],
        ),
    )]);
    if cluster.nodes.len() <= HSPACE_NODES_MAX {
        counts.insert("with N+1", (found.with_reserve, &options[..4]));
    }
    for (kind, (count, options)) in counts {
        let theirs = number_after(&run("hspace", file, options)?, "HTS_ALLOC_INSTANCES=")?;
        result.add_beside(
            &format!("{name}: capacity {kind}"),
            count as f64,
            "VMs",
            "hspace",
            theirs,
        );
    }
    Ok(())
}
