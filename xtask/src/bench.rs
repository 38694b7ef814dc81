//! Builds a program that measures or tries, and runs it.

use std::path::Path;
use std::process::Command;

use clap::{Args, ValueEnum};

use crate::build::{self, Profile};

/// Flags of `cargo xtask bench`.
#[derive(Args)]
pub struct BenchArgs {
    /// What to measure.
    name: Bench,
    /// Given to the program; `--json` prints one JSON object on stdout.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

/// What can be measured.
#[derive(Clone, Copy, ValueEnum)]
enum Bench {
    /// Live migration of a 1 GiB machine between two nodes: throughput and blackout.
    Migrate,
    /// Commit latency of three durable nodes beside one fdatasync; needs no KVM.
    Raft,
    /// From the kill of a node to its machines running elsewhere.
    Failover,
    /// What a TCP peer of a Linux guest sees of a migration (needs root).
    Network,
    /// What a flood of strangers' connections costs commits and heartbeats.
    Flood,
    /// What TLS costs the memory stream, over loopback; needs no KVM.
    Tls,
    /// What packing gives the memory stream, on quick and slow links; needs no KVM.
    Pack,
    /// What TLS costs the NFS data path, and another node on the way: beside plain TCP.
    NfsTls,
    /// The disk library beside libnfs on the same server, and copies of disks beside `cp` and `nfs-cp`; needs no KVM.
    Storage,
    /// What NBD costs a disk, beside the disk alone and beside `qemu-nbd`; needs no KVM.
    Nbd,
    /// Machines on QEMU beside plain QEMU: start, blackout, stream, freeze, disk (the last needs root).
    Guest,
    /// Backup and restore beside `qemu-img convert`, their memory use, and the cost of snapshots for writes.
    Backup,
    /// Image imports beside `qemu-img convert`, and their memory use; needs root, nfs-ganesha and qemu-block-extra.
    Import,
    /// Moves between clusters beside moves inside one, and the recovery from a partition.
    Remote,
    /// The scheduler's plans beside those of other planners, and its speed at 1,000 nodes.
    Plan,
    /// The web console with 10,000 VMs, and commits with 200 event streams; needs Node.js and Chromium.
    Api,
}

/// Runs one.
pub fn run(args: &BenchArgs) -> anyhow::Result<()> {
    let program = match args.name {
        Bench::Migrate => "bench-migrate",
        Bench::Failover => "bench-failover",
        Bench::Network => "bench-network",
        Bench::Guest => "bench-guest",
        Bench::Backup => "bench-backup",
        Bench::Import => "bench-import",
        Bench::Remote => "bench-remote",
        Bench::Api => crate::web::npm().map(|_| "bench-api")?,
        Bench::Flood => "bench-flood",
        Bench::Raft => return without_machines("bench-raft", &args.args),
        Bench::Tls => return without_machines("bench-tls", &args.args),
        Bench::Pack => return without_machines("bench-pack", &args.args),
        Bench::Plan => "bench-plan",
        Bench::Nbd => return without_machines("bench-nbd", &args.args),
        Bench::NfsTls => "bench-nfs-tls",
        Bench::Storage => "bench-storage",
    };
    with_machines(Profile::Release, program, &args.args)
}

/// Runs a program that starts no other: nothing else to build.
fn without_machines(program: &str, args: &[String]) -> anyhow::Result<()> {
    let programs = build::programs(Profile::Release, &[program])?;
    run_beside(&programs, program, args)
}

/// Runs the soak program.
pub fn soak(args: &[String]) -> anyhow::Result<()> {
    with_machines(Profile::Release, "soak", args)
}

/// Runs the chaos program.
pub fn chaos(dev: bool, args: &[String]) -> anyhow::Result<()> {
    let profile = if dev { Profile::Dev } else { Profile::Release };
    with_machines(profile, "chaos", args)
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

/// Runs a program that needs no machine: with its assertions, and optimised where its package says so.
pub fn pure_program(program: &str, args: &[String]) -> anyhow::Result<()> {
    let programs = build::programs(Profile::Dev, &[program])?;
    run_beside(&programs, program, args)
}

/// What the crashes of the Raft store take.
#[derive(clap::Args)]
pub struct CrashArgs {
    /// Operations of the disk at which power fails or an error comes.
    #[arg(long, default_value_t = 12_000, value_parser = clap::value_parser!(u64).range(1..))]
    points: u64,
    /// The first history's seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Runs the crashes of the Raft store, the faults put in on purpose, and the damage at rest.
pub fn crash(args: &CrashArgs) -> anyhow::Result<()> {
    build::run(
        build::cargo()
            .args(["test", "--quiet", "--workspace", "--lib"])
            .args(["crash::", "--", "--nocapture"])
            .env("BATON_CRASH_POINTS", args.points.to_string())
            .env("BATON_CRASH_SEED", args.seed.to_string()),
    )
}

/// Builds one of the programs that start all others, and those, and runs it.
fn with_machines(profile: Profile, program: &str, args: &[String]) -> anyhow::Result<()> {
    if let Err(why) = build::kvm() {
        eprintln!("{why}\nUntil then guests run in user mode.");
    }
    let programs = build::installed_and(profile, program)?;
    run_beside(&programs, program, args)
}

/// Runs one of `programs`, which starts the others.
fn run_beside(programs: &Path, program: &str, args: &[String]) -> anyhow::Result<()> {
    build::run(
        Command::new(programs.join(program))
            .args(args)
            .env("BATON_PROGRAMS", programs),
    )
}
