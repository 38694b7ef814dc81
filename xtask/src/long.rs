//! The long tier: suites that take too long for CI, each run alone. See docs/development/long-runs.md.
//!
//! A suite that passes writes its commit, date and figures to `target/long-runs/NAME.json`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde_json::{Value, json};

use crate::{build, git, test};

/// A suite that takes longer must be split.
const TIMEOUT: Duration = Duration::from_secs(3_600);
/// The limit of the lifecycle suites, which cannot be split: each step builds on the earlier ones.
const LIFECYCLE_TIMEOUT: Duration = Duration::from_secs(4 * 3_600);

/// Flags of `cargo xtask long`.
#[derive(Args)]
pub struct LongArgs {
    /// The suite to run. Without a name, lists all suites with their last successful run.
    name: Option<String>,
}

struct Suite {
    name: &'static str,
    description: &'static str,
    /// The xtask command lines to run in order.
    tasks: &'static [&'static str],
    /// The text that identifies the result line in each task's output.
    figures: &'static str,
}

/// The suite for one seed of the lifecycle test.
#[rustfmt::skip]
macro_rules! lifecycle {
    ($seed:literal) => { lifecycle!("lifecycle-", $seed, "", "on a real cluster") };
    (servers $seed:literal) => { lifecycle!("lifecycle-", $seed, " --servers", "on a real cluster with Samba and Ceph") };
    (extended $seed:literal) => { lifecycle!("two-sites-", $seed, " --extended", "and disasters on two clusters") };
    ($name:literal, $seed:literal, $flag:literal, $scope:literal) => {
        Suite {
            name: concat!($name, $seed),
            description: concat!("2,000 random steps ", $scope, ", compared with a model"),
            tasks: &[concat!("lifecycle --release --steps 2000 --seed ", $seed, $flag)],
            figures: " steps passed in ",
        }
    };
}

/// Except for `two-sites`, each suite is sized to take less than an hour on two idle cores.
const SUITES: &[Suite] = &[
    Suite {
        name: "tests",
        description: "every suite in full except `cutover`, `takeovers` and `remote-trips`",
        tasks: &[
            "test --all -E !(test(cutover_failures::)|test(has_settled)|test(round_trips_between_clusters))",
        ],
        figures: " run: ",
    },
    Suite {
        name: "field",
        description: "failure scenarios known from other cluster managers, including the slow ones",
        tasks: &["field"],
        figures: " run: ",
    },
    Suite {
        name: "cutover",
        description: "every row of the cutover's failure table and every real cell of the crash matrix",
        tasks: &["test --all -E test(cutover_failures::)"],
        figures: " run: ",
    },
    Suite {
        name: "takeovers",
        description: "10,000 takeovers of disks on nfs-ganesha whose old owner keeps writing",
        tasks: &["test --all -E test(has_settled)"],
        figures: " run: ",
    },
    Suite {
        name: "oracle",
        description: "the planners against a brute-force search, in 100,000 small clusters",
        tasks: &["oracle"],
        figures: "ok. 1 passed",
    },
    Suite {
        name: "simulation",
        description: "the simulation's tests, and 2,000 seeds that differ for each commit",
        tasks: &[
            "sim --tests --seeds 2000 --first commit",
            "sim --lun --seeds 2000",
        ],
        figures: " seeds in ",
    },
    Suite {
        name: "seeds-1",
        description: "the simulation, the first quarter of 100,000 seeds",
        tasks: &["sim --first 1 --seeds 25000"],
        figures: " seeds in ",
    },
    Suite {
        name: "seeds-2",
        description: "the second quarter",
        tasks: &["sim --first 25001 --seeds 25000"],
        figures: " seeds in ",
    },
    Suite {
        name: "seeds-3",
        description: "the third quarter",
        tasks: &["sim --first 50001 --seeds 25000"],
        figures: " seeds in ",
    },
    Suite {
        name: "seeds-4",
        description: "the last quarter",
        tasks: &["sim --first 75001 --seeds 25000"],
        figures: " seeds in ",
    },
    Suite {
        name: "matrix",
        description: "the crash matrix: every fault at every point of a migration, a hundred histories for each cell",
        tasks: &["sim --matrix 100"],
        figures: " cells of the crash matrix",
    },
    Suite {
        name: "mutants",
        description: "every mutant of the simulation and the model is caught",
        tasks: &["sim --mutants", "model --mutants"],
        figures: " mutants caught",
    },
    Suite {
        name: "model",
        description: "the protocol within larger bounds",
        tasks: &["model --deep"],
        figures: " bounds hold: ",
    },
    Suite {
        name: "crash",
        description: "power lost at 100,000 operations of the disk under the Raft log",
        tasks: &["crash --points 100000"],
        figures: " crash points in ",
    },
    Suite {
        name: "fuzzing",
        description: "libFuzzer with coverage, a minute for each target",
        tasks: &["fuzz --seconds 60"],
        figures: " executions, ",
    },
    Suite {
        name: "chaos",
        description: "faults on five real nodes on nfs-ganesha",
        tasks: &["chaos --dev --minutes 30 --nodes 5 --server ganesha"],
        figures: " s of chaos, ",
    },
    Suite {
        name: "chaos-embedded",
        description: "faults on three real nodes on the embedded server",
        tasks: &["chaos --dev --minutes 30"],
        figures: " s of chaos, ",
    },
    lifecycle!(1),
    lifecycle!(2),
    lifecycle!(3),
    lifecycle!(4),
    lifecycle!(5),
    lifecycle!(6),
    lifecycle!(7),
    lifecycle!(8),
    lifecycle!(servers 9),
    lifecycle!(servers 10),
    lifecycle!(extended 1),
    lifecycle!(extended 2),
    lifecycle!(extended 3),
    lifecycle!(extended 4),
    lifecycle!(extended 5),
    Suite {
        name: "backups",
        description: "400 consecutive backups of a VM that keeps one snapshot",
        tasks: &["lifecycle --release --backups 400"],
        figures: " steps passed in ",
    },
    Suite {
        name: "terraform",
        description: "the Terraform provider with OpenTofu, and a generated Go client",
        tasks: &["terraform", "web go-client"],
        figures: " passed in ",
    },
    Suite {
        name: "soak",
        description: "repeated migrations and failovers",
        tasks: &["soak --migrations 200 --failovers 20"],
        figures: "migrations",
    },
    Suite {
        name: "emulated",
        description: "the monitor on the KVM of Debian's kernel, in emulated hosts with AMD-V",
        tasks: &["emulated machine"],
        figures: " tests passed",
    },
    Suite {
        name: "emulated-kvm",
        description: "the suites that need KVM, in emulated hosts",
        tasks: &["emulated kvm"],
        figures: " tests passed",
    },
    Suite {
        name: "emulated-kernel-tls",
        description: "migration with kernel TLS, in emulated hosts",
        tasks: &["emulated kernel-tls"],
        figures: " tests passed",
    },
    Suite {
        name: "emulated-lifecycle",
        description: "migrations, daemon crashes and node failures, in emulated hosts",
        tasks: &["emulated lifecycle"],
        figures: " tests passed",
    },
    Suite {
        name: "emulated-isolation",
        description: "network partitions and load balancing, in emulated hosts",
        tasks: &["emulated isolation"],
        figures: " tests passed",
    },
    Suite {
        name: "emulated-field",
        description: "failure scenarios known from other cluster managers, in emulated hosts",
        tasks: &["emulated field"],
        figures: " tests passed",
    },
    Suite {
        name: "emulated-attack",
        description: "secrets, bad input, bad volumes and metrics of clusters with guests, in emulated hosts",
        tasks: &["emulated attack"],
        figures: " tests passed",
    },
    Suite {
        name: "watchdog",
        description: "emulated i6300ESB and IPMI watchdogs reset a host in time when clusterd hangs, dies or crash-loops",
        tasks: &["host watchdog"],
        figures: "figure: ",
    },
    Suite {
        name: "systemd",
        description: "package installation, upgrade, reboot and removal with a QEMU guest, on an emulated host under systemd",
        tasks: &["host systemd"],
        figures: "figure: ",
    },
    Suite {
        name: "san",
        description: "the conformance suite and a QEMU guest on iSCSI LUNs with multipath, in emulated hosts",
        tasks: &[
            "san fence-lun",
            "san fence-dev",
            "san manual",
            "san faults",
            "san device",
            "san fibre-channel",
        ],
        figures: " passed in ",
    },
    Suite {
        name: "rdma",
        description: "RDMA migration between two software devices (Soft-RoCE), in an emulated host",
        tasks: &["rdma"],
        figures: "rdma: ",
    },
    Suite {
        name: "guest",
        description: "the Linux guest's kernel is built from its recipe",
        tasks: &["guest linux --again"],
        figures: "vmlinux",
    },
    Suite {
        name: "qemu",
        description: "QEMU VMs: each transport, post-copy, link failures, 50 migrations under load, hot-plugging, hot-adding, huge pages, validation, Secure Boot and a TPM through a failover, a boot from CD, 32 disks, 256 vCPUs, a slow shutdown and freeze, throttling, a scale model of a large guest, from QEMU 7.2 to the installed one under KVM",
        tasks: &["test --all --run-ignored all -E binary_id(tests::field)&test(/^qemu::/)"],
        figures: " run: ",
    },
    Suite {
        name: "daily-work",
        description: "linked disks in the trash, snapshot schedules, alerts by mail, and usage history across restarts",
        tasks: &[
            "test --all --run-ignored all -E binary_id(tests::field)&test(/^(backed_disks|templates|mail|usage_history)::/)",
        ],
        figures: " run: ",
    },
    Suite {
        name: "linux-guest",
        description: "live migrations of Linux in the built-in VMM; needs KVM",
        tasks: &["test --all --run-ignored all -E test(/^linux_guest::/)"],
        figures: " run: ",
    },
    Suite {
        name: "file-restore",
        description: "single files from backups of ext4, NTFS and XFS on LVM",
        tasks: &["test --all --run-ignored all -E test(/^backup_files::/)"],
        figures: " run: ",
    },
    Suite {
        name: "qemu-cutover",
        description: "every row of the cutover's failure table with a QEMU guest, on each TCP transport",
        tasks: &["test --all --run-ignored only -E test(on_qemu_too)"],
        figures: " run: ",
    },
    Suite {
        name: "remote-failures",
        description: "every row of the failure table for moves between clusters, on a shared volume and with copied disks",
        tasks: &["test --all --run-ignored only -E test(the_remote_failure_table)"],
        figures: " run: ",
    },
    Suite {
        name: "remote-trips",
        description: "100 round trips between two clusters with an open TCP connection, on shared and on local storage",
        tasks: &["test --all --run-ignored all -E test(round_trips_between_clusters)"],
        figures: " run: ",
    },
    Suite {
        name: "knfsd",
        description: "Debian's kernel NFS server: a default export on a storage network, slow disks, size and connection limits",
        tasks: &[
            "guest knfsd",
            "test --all --run-ignored only -E test(knfsd::)",
        ],
        figures: " run: ",
    },
    Suite {
        name: "redfish",
        description: "a lost node's host is switched off by Debian's `fence_redfish` (apt-get install fence-agents)",
        tasks: &["test --all --run-ignored only -E test(by_redfish)"],
        figures: " run: ",
    },
    Suite {
        name: "smb-rbd",
        description: "QEMU guests on Samba and Ceph migrate and fail over; Kerberos against a Samba domain controller (apt-get install samba-ad-provision samba-dsdb-modules samba-vfs-modules winbind)",
        tasks: &[
            "test --all --run-ignored only -E test(sessions::long::)|package(smb-store)|package(rbd-store)",
        ],
        figures: " run: ",
    },
    Suite {
        name: "network-faults",
        description: "QEMU guests through failed, lossy and flapping cluster networks, partitions, and ten minutes without a quorum",
        tasks: &["test --all --run-ignored only -E test(network_faults::)"],
        figures: " run: ",
    },
    Suite {
        name: "cloud-image",
        description: "a cloud image made from Debian's packages is imported, boots with cloud-init by BIOS and by UEFI, and moves",
        tasks: &[
            "guest cloud",
            "test --all --run-ignored only -E test(cloud_image::)|test(readme::)",
        ],
        figures: " run: ",
    },
    Suite {
        name: "acceptance",
        description: "the installation guide, with PostgreSQL under pgbench through migration, drain, upgrade and failover",
        tasks: &["acceptance"],
        figures: "figure: ",
    },
    Suite {
        name: "acceptance-kvm",
        description: "a Linux guest under KVM and vhost-net through migrations, a snapshot, a lease freeze, hot-plugging, a drain and a failover",
        tasks: &["acceptance --kvm"],
        figures: "figure: ",
    },
    Suite {
        name: "packages",
        description: "all package formats are built and checked; the demo runs after `cargo install --git`",
        tasks: &["package --dev --check", "install-from-git"],
        figures: "figure: ",
    },
    Suite {
        name: "smp",
        description: "a Linux guest with two processors, whose kernel is built for it, moves between monitors",
        tasks: &[
            "guest linux-smp",
            "test --all --run-ignored only -E test(with_two_processors)",
        ],
        figures: " run: ",
    },
    Suite {
        name: "web",
        description: "the console in Chromium; REST, gRPC, monitoring and Ansible with stock clients",
        tasks: &["web browser", "web api"],
        figures: " passed",
    },
    Suite {
        name: "upgrade",
        description: "a cluster with running guests goes from the last level's programs to these, back, and up again",
        tasks: &["upgrade"],
        figures: "figure: ",
    },
    Suite {
        name: "bench-migrate",
        description: "throughput and downtime of 200 live migrations of each kind; compared with QEMU where it is installed",
        tasks: &["bench migrate --migrations 200"],
        figures: "blackout_",
    },
    Suite {
        name: "bench-raft",
        description: "commit latency with both file sync methods",
        tasks: &["bench raft"],
        figures: "16 clients",
    },
    Suite {
        name: "bench-failover",
        description: "time from a node's failure until its VMs run elsewhere, and pauses during network failures",
        tasks: &["bench failover"],
        figures: "_ms ",
    },
    Suite {
        name: "bench-network",
        description: "a migration as seen by a Linux guest's TCP peer",
        tasks: &["bench network"],
        figures: "_ms ",
    },
    Suite {
        name: "bench-flood",
        description: "commits and heartbeats under a flood of unauthenticated connections",
        tasks: &["bench flood"],
        figures: " × ",
    },
    Suite {
        name: "bench-tls",
        description: "TLS overhead of the migration stream",
        tasks: &["bench tls"],
        figures: " × ",
    },
    Suite {
        name: "bench-pack",
        description: "compression of the migration stream on fast and slow links",
        tasks: &["bench pack"],
        figures: " × ",
    },
    Suite {
        name: "bench-nfs-tls",
        description: "overhead of TLS and of a relay node on NFS I/O",
        tasks: &["bench nfs-tls"],
        figures: " × ",
    },
    Suite {
        name: "bench-storage",
        description: "the disk library compared with libnfs, and copies of disks compared with `cp` and `nfs-cp`",
        tasks: &["bench storage"],
        figures: " × ",
    },
    Suite {
        name: "bench-guest",
        description: "QEMU VMs compared with plain QEMU: start, downtime, stream, freeze, disk (apt-get install qemu-block-extra, of QEMU's version)",
        tasks: &["bench guest"],
        figures: " × ",
    },
    Suite {
        name: "bench-plan",
        description: "the scheduler and a leader at 1,000 nodes, and a drain compared with its prediction",
        tasks: &["bench plan"],
        figures: "_1000_",
    },
    Suite {
        name: "bench-backup",
        description: "backup and restore compared with `qemu-img convert`, their memory use, and the cost of snapshots for writes",
        tasks: &["bench backup"],
        figures: "_over_",
    },
    Suite {
        name: "bench-import",
        description: "image imports compared with `qemu-img convert`, and their memory use (apt-get install qemu-block-extra, of QEMU's version)",
        tasks: &["bench import"],
        figures: "_over_",
    },
    Suite {
        name: "bench-remote",
        description: "moves between clusters compared with moves inside one",
        tasks: &["bench remote"],
        figures: "remote_",
    },
    Suite {
        name: "bench-api",
        description: "the web console with 10,000 VMs, and commits with 200 event streams",
        tasks: &["bench api"],
        figures: "vm_list_usable",
    },
    Suite {
        name: "bench-nbd",
        description: "NBD overhead, compared with `qemu-nbd`",
        tasks: &["bench nbd"],
        figures: " × ",
    },
];

/// Runs a suite and records it, or lists all.
pub fn run(args: &LongArgs) -> anyhow::Result<()> {
    let Some(name) = &args.name else {
        for suite in SUITES {
            println!("{:<18} {}", suite.name, suite.description);
            if let Some(age) = suite.last_pass() {
                println!("{:<18} {age}", "");
            }
        }
        return Ok(());
    };
    let Some(suite) = SUITES.iter().find(|suite| suite.name == name) else {
        let all: Vec<&str> = SUITES.iter().map(|suite| suite.name).collect();
        bail!("unknown suite {name}; expected one of {}", all.join(", "));
    };
    // Read the commit first, because the checkout may change during the run.
    let commit = git::head_in_records().context("cannot determine the current git commit")?;
    let begun = Instant::now();
    let mut figures = Vec::new();
    let timeout = match name.starts_with("two-sites-") || name.starts_with("lifecycle-") {
        true => LIFECYCLE_TIMEOUT,
        false => TIMEOUT,
    };
    for task in suite.tasks {
        figures.extend(suite.run(task, timeout.saturating_sub(begun.elapsed()))?);
    }
    ensure!(
        !figures.is_empty(),
        "{name} passed, but printed no result line containing `{}`",
        suite.figures
    );
    let record = json!({
        "commit": commit,
        "date": date(SystemTime::now()),
        "seconds": begun.elapsed().as_secs(),
        "figures": figures,
    });
    let path = suite.record();
    fs::create_dir_all(records())?;
    fs::write(&path, format!("{record:#}\n"))
        .with_context(|| format!("cannot write {}", path.display()))?;
    println!("recorded in {}: {}", path.display(), figures.join("; "));
    Ok(())
}

fn records() -> PathBuf {
    build::target_dir().join("long-runs")
}

impl Suite {
    fn record(&self) -> PathBuf {
        records().join(format!("{}.json", self.name))
    }

    /// Describes the last successful run in this target directory.
    fn last_pass(&self) -> Option<String> {
        let record: Value = serde_json::from_slice(&fs::read(self.record()).ok()?).ok()?;
        let (commit, date) = (record["commit"].as_str()?, record["date"].as_str()?);
        Some(match git::commits_since(commit) {
            Some(count) => format!("passed on {date}, {count} commits ago"),
            None => format!("passed on {date}, at {commit} of another branch"),
        })
    }

    /// Runs a task, shows its output, and returns its result lines.
    fn run(&self, task: &str, timeout: Duration) -> anyhow::Result<Vec<String>> {
        eprintln!("== {}: cargo xtask {task}", self.name);
        // Merge stdout and stderr, because results may appear on either.
        let (reader, writer) = std::io::pipe().context("cannot create a pipe")?;
        let mut command = Command::new("timeout");
        command
            .arg(timeout.as_secs().max(1).to_string())
            .arg(std::env::current_exe()?)
            .args(task.split(' '))
            .current_dir(build::root())
            .env("BATON_TIER", "long")
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer);
        let mut child = command.spawn().context("cannot run timeout(1)")?;
        drop(command);
        let mut figures = Vec::new();
        let mut out = std::io::stdout().lock();
        for line in BufReader::new(reader).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            writeln!(out, "{line}")?;
            if line.contains(self.figures) {
                let line = line.replacen(test::FIGURE, "", 1);
                figures.push(line.split_whitespace().collect::<Vec<_>>().join(" "));
            }
        }
        let status = child.wait()?;
        match status.code() {
            Some(0) => {}
            Some(124) => bail!(
                "{} exceeded its time limit; split it in xtask/src/long.rs",
                self.name
            ),
            _ => bail!("{} failed: {status}", self.name),
        }
        // A benchmark records all matching lines, and other suites only the last.
        if !self.name.starts_with("bench-") {
            figures.drain(..figures.len().saturating_sub(1));
        }
        Ok(figures)
    }
}

/// A day as `2026-11-30`, in UTC.
fn date(now: SystemTime) -> String {
    let since = now.duration_since(SystemTime::UNIX_EPOCH);
    let days = since.map_or(0, |since| since.as_secs() / 86_400);
    // From days to a date of the Gregorian calendar whose years begin in March, so that a leap day is a year's last.
    let days = days + 719_468;
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = (month_from_march + 2) % 12 + 1;
    let year = era * 400 + year_of_era + u64::from(month <= 2);
    format!("{year:04}-{month:02}-{day:02}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_names_every_suite() {
        let page = fs::read_to_string(build::root().join("docs/development/long-runs.md"))
            .expect("the page");
        for suite in SUITES {
            // Numbered parts share a row.
            let name = suite.name.trim_end_matches(|c: char| c.is_ascii_digit());
            assert!(page.contains(&format!("`{name}")), "{}", suite.name);
        }
    }

    #[test]
    fn suites_have_unique_names_and_valid_tasks() {
        use clap::CommandFactory;
        let tasks = crate::Args::command();
        for (at, suite) in SUITES.iter().enumerate() {
            assert!(SUITES[..at].iter().all(|other| other.name != suite.name));
            for task in suite.tasks {
                let words = std::iter::once("xtask").chain(task.split(' '));
                let parsed = tasks.clone().try_get_matches_from(words);
                assert!(parsed.is_ok(), "{task}: {parsed:?}");
            }
        }
    }

    #[test]
    fn a_day_has_its_date() {
        let at = |seconds| date(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
        assert_eq!(at(0), "1970-01-01");
        assert_eq!(at(951_782_400), "2000-02-29");
        assert_eq!(at(951_868_800), "2000-03-01");
        assert_eq!(at(1_796_083_199), "2026-11-30");
        assert_eq!(at(1_796_083_200), "2026-12-01");
    }
}
