//! The benchmarks, one subcommand each. `cargo xtask bench` describes, builds and runs them.

mod api;
mod backup;
mod clone;
mod disk;
mod failover;
mod flood;
mod guest;
mod import;
mod load_guest;
mod lun;
mod lun_start;
mod migrate;
mod network;
mod nfs_tls;
mod pack;
mod plan;
mod process;
mod raft;
mod remote;
mod replica;
mod rounds;
mod scale;
mod sessions;
mod setup;
mod tls;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use tests::figures;

/// The allocator of all of Baton's programs, whose code many benchmarks run in this process.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
struct Cli {
    /// Print one JSON object on stdout.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    bench: Bench,
}

#[derive(Subcommand)]
enum Bench {
    Api(api::Args),
    Backup(backup::Args),
    Clone(clone::Args),
    Disk(disk::Args),
    Failover(failover::Args),
    Flood(flood::Args),
    Guest(guest::Args),
    Import(import::Args),
    Lun,
    Migrate(migrate::Args),
    Network(network::Args),
    NfsTls(nfs_tls::Args),
    Pack(pack::Args),
    Plan(plan::Args),
    Raft(raft::Args),
    Rbd(sessions::Args),
    Remote(remote::Args),
    Replica(replica::Args),
    Scale(scale::Args),
    Smb(sessions::Args),
    Tls(tls::Args),
}

/// Starts no runtime, because some benchmarks must enter a namespace before they create threads.
fn main() -> anyhow::Result<()> {
    // Plain QEMU gets transparent huge pages as Baton's guests do, although mimalloc has disabled them.
    nix::sys::prctl::set_thp_disable(false)?;
    let matches = Cli::command().get_matches();
    let Cli { json, bench } = Cli::from_arg_matches(&matches)?;
    let result = &mut figures::Result::new(matches.subcommand_name().unwrap_or_default());
    let measured = match bench {
        Bench::Api(args) => api::run(args, result),
        Bench::Backup(args) => backup::run(args, result),
        Bench::Clone(args) => clone::run(args, result),
        Bench::Disk(args) => disk::run(args, result),
        Bench::Failover(args) => failover::run(args, result),
        Bench::Flood(args) => flood::run(args, result),
        Bench::Guest(args) => guest::run(args, result),
        Bench::Import(args) => import::run(args, result),
        Bench::Lun => lun::run(result),
        Bench::Migrate(args) => migrate::run(args, result),
        Bench::Network(args) => network::run(args, result),
        Bench::NfsTls(args) => nfs_tls::run(args, result),
        Bench::Pack(args) => pack::run(args, result),
        Bench::Plan(args) => plan::run(args, result),
        Bench::Raft(args) => raft::run(args, result),
        Bench::Rbd(args) => sessions::run(sessions::Kind::Rbd, args, result),
        Bench::Remote(args) => remote::run(args, result),
        Bench::Replica(args) => replica::run(args, result),
        Bench::Scale(args) => scale::run(args, result),
        Bench::Smb(args) => sessions::run(sessions::Kind::Smb, args, result),
        Bench::Tls(args) => tls::run(args, result),
    };
    // Print the finished parts even after a failure.
    if measured.is_ok() || !result.figures.is_empty() {
        result.print(json);
    }
    measured
}
