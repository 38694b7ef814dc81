//! Builds and runs the benchmarks and standalone test programs.

use std::path::Path;
use std::process::Command;

use anyhow::Context;
use clap::{Args, ValueEnum};

use crate::build::{self, Profile};

/// Flags of `cargo xtask bench`.
#[derive(Args)]
pub struct BenchArgs {
    /// The benchmark to run.
    name: Bench,
    /// Arguments for the benchmark; `--json` prints one JSON object on stdout.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Bench {
    /// Throughput and downtime of a 1 GiB VM's live migration.
    Migrate,
    /// Commit latency of three durable nodes, compared with one fdatasync; needs no KVM.
    Raft,
    /// Time from a node's failure until its VMs run elsewhere; as root, also pauses during network failures.
    Failover,
    /// A migration as seen by a Linux guest's TCP peer (needs root).
    Network,
    /// Commit and heartbeat latency under a flood of unauthenticated connections.
    Flood,
    /// TLS overhead of the migration stream over loopback; needs no KVM.
    Tls,
    /// Compression of the migration stream on fast and slow links; needs no KVM.
    Pack,
    /// Overhead of TLS and of a relay node on NFS I/O, compared with plain TCP.
    NfsTls,
    /// A guest's disk I/O on each kind of volume, compared with plain QEMU; needs root, the storage servers and qemu-block-extra.
    Disk,
    /// Work that grows with the size of a LUN, at 16 TiB; needs 3 GiB of disk space.
    Lun,
    /// Downtime and failover on an SMB share, compared with NFS; needs root and Samba.
    Smb,
    /// Downtime and failover on an RBD pool, compared with NFS; needs root and Ceph.
    Rbd,
    /// QEMU VMs compared with plain QEMU: start, downtime, stream, network and freeze; some parts need root.
    Guest,
    /// Backup and restore compared with `qemu-img convert`, their memory use, and the cost of snapshots for writes.
    Backup,
    /// Image imports compared with `qemu-img convert`, and their memory use; needs root, nfs-ganesha and qemu-block-extra.
    Import,
    /// The start of a VM from a large image, the space of linked clones, and the accuracy of rate limits; needs root.
    Clone,
    /// Moves between clusters compared with moves inside one, and the recovery from a partition.
    Remote,
    /// A replica's lag, traffic, cost for the guest and failover time, over a slow link; needs root.
    Replica,
    /// The scheduler's plans compared with those of other planners, and its speed at 1,000 nodes.
    Plan,
    /// 32 idle nodes, and the drain, failover and cold start of 100 QEMU guests; needs root.
    Scale,
    /// The web console with 10,000 VMs, and commits with 200 event streams or wrong passwords; needs Node.js and Chromium.
    Api,
}

pub fn run(args: &BenchArgs) -> anyhow::Result<()> {
    let name = args.name.to_possible_value().context("unnamed benchmark")?;
    let line = [&[name.get_name().to_owned()], args.args.as_slice()].concat();
    // `--only sign-in` needs no browser.
    if matches!(args.name, Bench::Api) && !line.iter().any(|it| it.ends_with("sign-in")) {
        crate::web::npm()?;
    }
    match args.name {
        // These need no other program.
        Bench::Raft | Bench::Tls | Bench::Pack | Bench::Lun => {
            let programs = build::programs(Profile::Release, &["bench"])?;
            run_beside(&programs, "bench", &line)
        }
        _ => with_cluster(Profile::Release, "bench", &line),
    }
}

/// Runs the soak program.
pub fn soak(args: &[String]) -> anyhow::Result<()> {
    with_cluster(Profile::Release, "soak", args)
}

/// Runs the chaos program.
pub fn chaos(dev: bool, args: &[String]) -> anyhow::Result<()> {
    let profile = if dev { Profile::Dev } else { Profile::Release };
    with_cluster(profile, "chaos", args)
}

/// Runs the availability suite.
pub fn availability(args: &[String]) -> anyhow::Result<()> {
    with_cluster(Profile::Dev, "availability", args)
}

/// Runs the lifecycle test.
pub fn lifecycle(release: bool, args: &[String]) -> anyhow::Result<()> {
    let profile = if release {
        Profile::Release
    } else {
        Profile::Dev
    };
    let programs = build::installed_and(profile, "lifecycle")?;
    run_beside(&programs, "lifecycle", args)
}

/// Runs a development build of a program that needs no cluster.
pub fn pure_program(program: &str, args: &[String]) -> anyhow::Result<()> {
    let programs = build::programs(Profile::Dev, &[program])?;
    run_beside(&programs, program, args)
}

/// Flags of `cargo xtask crash`.
#[derive(clap::Args)]
pub struct CrashArgs {
    /// The number of disk operations at which a power loss or error is injected.
    #[arg(long, default_value_t = 12_000, value_parser = clap::value_parser!(u64).range(1..))]
    points: u64,
    /// The first history's seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Runs the Raft store's crash, mutant and corruption tests.
pub fn crash(args: &CrashArgs) -> anyhow::Result<()> {
    build::run(
        build::cargo()
            .args(["test", "--quiet", "--workspace", "--lib"])
            .args(["crash::", "--", "--nocapture"])
            .env("BATON_CRASH_POINTS", args.points.to_string())
            .env("BATON_CRASH_SEED", args.seed.to_string()),
    )
}

/// Builds Baton and a program that starts a cluster, and runs that program.
fn with_cluster(profile: Profile, program: &str, args: &[String]) -> anyhow::Result<()> {
    if let Err(why) = build::kvm() {
        eprintln!("{why}\nUntil then guests run in user mode.");
    }
    let programs = build::installed_and(profile, program)?;
    run_beside(&programs, program, args)
}

/// Runs one of `programs`, which starts the others.
fn run_beside(programs: &Path, program: &str, args: &[String]) -> anyhow::Result<()> {
    let tested = if programs == Profile::Dev.folder() {
        build::tested_programs()?
    } else {
        programs.into()
    };
    build::run(
        Command::new(programs.join(program))
            .args(args)
            .env("BATON_PROGRAMS", tested),
    )
}
