//! Baton's own chores. `cargo xtask demo` and `cargo xtask test` are the two that everybody needs.

mod acceptance;
mod api;
mod bench;
mod build;
mod edges;
mod emulated;
mod git;
mod guest;
mod host;
mod layers;
mod long;
mod package;
mod rdma;
mod retries;
mod sim;
mod slowness;
mod test;
mod times;
mod upgrade;
mod web;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(about = "Baton's chores", disable_help_subcommand = true)]
struct Args {
    #[command(subcommand)]
    chore: Chore,
}

#[derive(Subcommand)]
enum Chore {
    /// Build the programs and run the demo: three nodes, real machines, a migration, a drain, a failover.
    Demo {
        /// With a release build, instead of the programs that the tests use (assertions on, less optimised).
        #[arg(long)]
        release: bool,
        /// Given to `clusterctl demo`, for example `--json`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Run the tests. With --all also those that need root and packages; there a SKIPPED is a failure.
    Test(test::TestArgs),
    /// Build all programs and tests, as `test` does before it runs them.
    Build,
    /// Check what is depended on: bans, licences, sources, lock files (needs cargo-deny).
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
    /// Check what ARCHITECTURE.md says of the sources: which crate depends on which, where prost types are named and
    /// where connections are made, and how tests report that they were skipped.
    Layers,
    /// Check that the libraries keep the Rust API of the recorded releases, and list added fields and variants.
    Api(api::ApiArgs),
    /// Build, check and test the web console, the REST API, monitoring and the Ansible collection.
    Web {
        /// The task.
        #[command(subcommand)]
        task: web::Task,
    },
    /// Measure: `migrate`, `raft`, `failover`, `network`, `flood`, `tls`, `nfs-tls`, `nbd`, `guest`, `backup`, `import`, `remote`, `api`.
    Bench(bench::BenchArgs),
    /// Simulate clusters from seeds: `--seeds 10000`, `--seed 7` replays one, `--mutants` breaks things on purpose;
    /// `--first commit` begins at a seed that is this commit's own.
    Sim {
        /// Run all integration tests of the simulation. With further arguments, also run the simulation.
        #[arg(long)]
        tests: bool,
        /// Given to the simulation.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Compare the scheduler with a brute-force search in 100,000 small clusters.
    Oracle,
    /// Check the protocol of ownership and cutover in every order of its steps: `--mutants`, `--deep`, `--json`.
    Model {
        /// Given to the model checker.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Put faults into a real cluster in network namespaces (needs root): `--minutes 30`, `--nodes 5`, `--server ganesha`.
    Chaos {
        /// With the programs that the tests use (assertions on, less optimised) instead of a release build.
        #[arg(long)]
        dev: bool,
        /// Given to the chaos program.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Compare a real cluster with a model along a random sequence of actions and faults (needs QEMU):
    /// `--seed 7 --steps 500`, `--backups 400`, `--programs DIR`.
    Lifecycle {
        /// Test release builds, which need about half the CPU time.
        #[arg(long)]
        release: bool,
        /// Arguments for the test.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Feed what takes bytes from outside with libFuzzer: `--seconds 30` for each target, `--target nfs_reply`;
    /// `--blind` without libFuzzer and its build.
    Fuzz {
        /// Given to the runner.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Lose power at every operation of a simulated disk under the Raft log: `--points 12000`, `--seed 1`.
    Crash(bench::CrashArgs),
    /// Try what somebody outside, a stranger's cluster, a learner taken over and people with small tokens would try;
    /// as root it listens on the wire too.
    Attack,
    /// Try what went wrong for operators of other clusters, asked through `clusterctl`: docs/runbooks.md.
    Field,
    /// Run tests with guests in emulated machines with AMD-V, on the KVM of Debian's kernel (root, Debian; needs no /dev/kvm).
    Emulated(emulated::EmulatedArgs),
    /// Test a whole emulated host: `watchdog` resets, or the packages under `systemd` (root, Debian 12).
    Host(host::HostArgs),
    /// Send machines by RDMA in an emulated machine with two devices of software (root, Debian).
    Rdma,
    /// Test a rolling upgrade from the last release with running guests (needs QEMU).
    Upgrade(upgrade::ReleaseArgs),
    /// Record the compatibility fixtures of a release; see tests/releases/README.md.
    RecordRelease(upgrade::ReleaseArgs),
    /// Migrate and fail over again and again, and let the guests check themselves.
    Soak {
        /// Given to the soak program, for example `--migrations 200 --failovers 20`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Run a long suite and record its result under target/long-runs; without a name, list the suites.
    Long(long::LongArgs),
    /// Run a step of `.ci/run` and keep what it took.
    Step(times::StepArgs),
    /// Begin or end the measuring of `.ci/run`: a table of its steps beside their budgets.
    Times {
        /// Which.
        #[command(subcommand)]
        what: times::TimesArgs,
    },
}

fn main() -> anyhow::Result<ExitCode> {
    match Args::parse().chore {
        Chore::Step(args) => return times::step(&args),
        Chore::Times { what } => return times::run(what),
        Chore::Demo { release, args } => build::demo(release, &args),
        Chore::Build => build::programs_and_tests().map(drop),
        Chore::Dependencies => build::dependencies(),
        Chore::Test(args) => test::run(&args),
        Chore::Package(args) => package::run(&args),
        Chore::Acceptance(args) => acceptance::run(&args),
        Chore::InstallFromGit => package::install_from_git(),
        Chore::Guest(args) => guest::run(&args),
        Chore::Layers => layers::run().and_then(|()| edges::run()),
        Chore::Api(args) => api::run(&args),
        Chore::Web { task } => web::run(&task),
        Chore::Bench(args) => bench::run(&args),
        Chore::Sim { tests, args } => sim::run(tests, args),
        Chore::Oracle => sim::oracle(),
        Chore::Model { args } => bench::pure_program("protocol-model", &args),
        Chore::Chaos { dev, args } => bench::chaos(dev, &args),
        Chore::Lifecycle { release, args } => bench::lifecycle(release, &args),
        Chore::Fuzz { args } => bench::pure_program("fuzz", &args),
        Chore::Crash(args) => bench::crash(&args),
        Chore::Attack => test::attack(),
        Chore::Field => test::field(),
        Chore::Emulated(args) => emulated::run(&args),
        Chore::Host(args) => host::run(&args),
        Chore::Rdma => rdma::run(),
        Chore::Upgrade(args) => upgrade::run(&args),
        Chore::RecordRelease(args) => upgrade::record(&args),
        Chore::Soak { args } => bench::soak(&args),
        Chore::Long(args) => long::run(&args),
    }?;
    Ok(ExitCode::SUCCESS)
}
