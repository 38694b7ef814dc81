//! Build, test and CI tasks. Start with `cargo xtask demo` and `cargo xtask test`.

mod acceptance;
mod bench;
mod build;
mod conda;
mod edges;
mod emulated;
mod git;
mod guest;
mod host;
mod layers;
mod long;
mod package;
mod rdma;
mod san;
mod sim;
mod sizes;
mod slowness;
mod sources;
mod suites;
mod terraform;
mod test;
mod times;
mod upgrade;
mod web;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(
    about = "Build, test and CI tasks for Baton",
    disable_help_subcommand = true
)]
struct Args {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Build and run the demo: three nodes, real VMs, a migration, a drain and a failover.
    Demo {
        /// Use a release build instead of the development build.
        #[arg(long)]
        release: bool,
        /// Arguments for `clusterctl demo`, for example `--json`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Run the quick tier of the tests, or the tests that match a filter.
    Test(test::TestArgs),
    /// Build all programs and tests, as `test` does before it runs them.
    Build,
    /// Build the optimized programs, and install them in ~/.cargo/bin.
    Install {
        /// Install in this directory instead.
        #[arg(long, value_name = "DIR")]
        to: Option<PathBuf>,
    },
    /// Compare the number of crates and each program's code size with the last release (needs binutils).
    Sizes,
    /// Run Clippy on all programs, tests and benchmarks.
    Lints,
    /// Check the dependencies' bans, licenses, sources and lock files (needs cargo-deny).
    Dependencies,
    /// Build the .deb and .rpm packages and the tarball.
    Package(package::PackageArgs),
    /// Run the commands of docs/how-to/install.md on three hosts, a workstation and an NFS server, or with --kvm test a
    /// Linux guest under KVM (needs root).
    Acceptance(acceptance::AcceptanceArgs),
    /// Install the last commit with `cargo install --git` in a temporary directory, and run the demo there.
    InstallFromGit,
    /// Build a guest image: `linux` for the built-in monitor, `pc` for QEMU, and others.
    Guest(guest::GuestArgs),
    /// Check the source rules of ARCHITECTURE.md: crate dependencies, module order, generated types, connections, and
    /// how tests are skipped.
    Layers,
    /// Build, check and test the web console, the REST API, monitoring and the Ansible collection.
    Web {
        /// The task.
        #[command(subcommand)]
        task: web::Task,
    },
    /// Test the Terraform provider with OpenTofu; `check` only lints it and runs its unit tests.
    Terraform {
        /// The task.
        #[command(subcommand)]
        task: Option<terraform::Task>,
    },
    /// Run a benchmark.
    Bench(bench::BenchArgs),
    /// Simulate clusters: `--seeds 10000` runs many seeds, `--seed 7` replays one, `--mutants` disables safety rules,
    /// and `--first commit` derives the first seed from the commit.
    Sim {
        /// Run all integration tests of the simulation. With further arguments, also run the simulation.
        #[arg(long)]
        tests: bool,
        /// Arguments for the simulation.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Compare the scheduler with a brute-force search in 100,000 small clusters.
    Oracle,
    /// Model-check the ownership and cutover protocol: `--mutants`, `--deep`, `--reservations`, `--sessions`,
    /// `--storage-leases`, `--json`.
    Model {
        /// Arguments for the model checker.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Inject faults into a real cluster in network namespaces (needs root): `--minutes 30`, `--nodes 5`, `--server
    /// ganesha`.
    Chaos {
        /// Use the development build, which has assertions, instead of a release build.
        #[arg(long)]
        dev: bool,
        /// Arguments for the chaos test.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Check that guests recover from each fault of one host or path (needs root, QEMU, Samba and Ceph): `--json`,
    /// `--list`, `--full`, `--resume FILE`, `--endurance MINUTES`, or names of rows. BATON_PROGRAMS selects another
    /// build's programs.
    Availability {
        /// Arguments for the suite.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Compare a real cluster with a model along a random sequence of actions and faults (needs QEMU):
    /// `--seed 7 --steps 500`, `--extended`, `--servers`, `--backups 400`, `--programs DIR`.
    Lifecycle {
        /// Test release builds, which need about half the CPU time.
        #[arg(long)]
        release: bool,
        /// Arguments for the test.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Fuzz the decoders with libFuzzer: `--seconds 30` per target, `--target nfs_reply`; `--blind` needs no libFuzzer.
    Fuzz {
        /// Arguments for the fuzzer.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Simulate a power loss at every disk operation of the Raft log: `--points 12000`, `--seed 1`.
    Crash(bench::CrashArgs),
    /// Run the security tests: unauthenticated clients, foreign clusters, a compromised learner and restricted tokens.
    /// As root, also inspect the network traffic.
    Attack,
    /// Test failure scenarios known from other cluster managers, through `clusterctl`.
    Field,
    /// Run the storage conformance suite. NFS-Ganesha, Samba, Ceph, loop devices and SCSI targets need root.
    Fence {
        /// The kind of volume [default: all].
        #[arg(value_parser = ["nfs", "smb", "rbd", "dir", "dev", "lun"])]
        kind: Option<String>,
    },
    /// Run KVM tests in emulated AMD-V hosts with Debian's kernel (root, Debian; needs no /dev/kvm).
    Emulated(emulated::EmulatedArgs),
    /// Test a whole emulated host: `watchdog` resets, or the packages under `systemd` (root, Debian 12).
    Host(host::HostArgs),
    /// Test RDMA migration between two software devices in an emulated host (root, Debian).
    Rdma,
    /// Test LUNs on iSCSI targets with multipath in an emulated host (root, Debian).
    San {
        #[arg(required = true)]
        trials: Vec<san::Trial>,
    },
    /// Test a rolling upgrade from the last release with running guests (needs QEMU).
    Upgrade(upgrade::ReleaseArgs),
    /// Record the compatibility fixtures of a release; see tests/releases/README.md.
    RecordRelease(upgrade::ReleaseArgs),
    /// Migrate and fail over self-checking guests repeatedly.
    Soak {
        /// Arguments for the soak test, for example `--migrations 200 --failovers 20`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Run a long suite and record its result in tests/results.md; without a name, list the suites.
    Long(long::LongArgs),
    /// Run a step of `.ci/run` and record its time.
    Step(times::StepArgs),
    /// Start timing `.ci/run`, or compare its steps with their budgets.
    Times {
        #[command(subcommand)]
        what: times::TimesArgs,
    },
}

fn main() -> anyhow::Result<ExitCode> {
    match Args::parse().task {
        Task::Step(args) => return times::step(&args),
        Task::Times { what } => return times::run(what),
        Task::Demo { release, args } => build::demo(release, &args),
        Task::Build => build::run(&mut build::everything()),
        Task::Install { to } => build::install(to),
        Task::Lints => build::lints(),
        Task::Sizes => sizes::run(),
        Task::Dependencies => build::dependencies(),
        Task::Test(args) => test::run(&args),
        Task::Package(args) => package::run(&args),
        Task::Acceptance(args) => acceptance::run(&args),
        Task::InstallFromGit => package::install_from_git(),
        Task::Guest(args) => guest::run(&args),
        Task::Layers => layers::run().and_then(|()| edges::run()),
        Task::Web { task } => web::run(&task),
        Task::Terraform { task } => terraform::run(task.as_ref()),
        Task::Bench(args) => bench::run(&args),
        Task::Sim { tests, args } => sim::run(tests, args),
        Task::Oracle => sim::oracle(),
        Task::Model { args } => bench::pure_program("protocol-model", &args),
        Task::Chaos { dev, args } => bench::chaos(dev, &args),
        Task::Lifecycle { release, args } => bench::lifecycle(release, &args),
        Task::Availability { args } => bench::availability(&args),
        Task::Fuzz { args } => bench::pure_program("fuzz", &args),
        Task::Crash(args) => bench::crash(&args),
        Task::Attack => test::attack(),
        Task::Fence { kind } => test::fence(kind.as_deref()),
        Task::Field => test::field(),
        Task::Emulated(args) => emulated::run(&args),
        Task::Host(args) => host::run(&args),
        Task::San { trials } => san::run(&trials),
        Task::Rdma => rdma::run(),
        Task::Upgrade(args) => upgrade::run(&args),
        Task::RecordRelease(args) => upgrade::record(&args),
        Task::Soak { args } => bench::soak(&args),
        Task::Long(args) => long::run(&args),
    }?;
    Ok(ExitCode::SUCCESS)
}
