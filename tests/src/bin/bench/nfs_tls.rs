//! `cargo xtask bench nfs-tls`: measures the cost of TLS and of redirected I/O with the embedded NFS server.
//!
//! The client, server and relaying broker communicate over loopback. The paths alternate on the same file, so that
//! background load affects them equally.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::Bytes;
use clap::Parser;
use cluster_model::Token;
use proto::broker::broker_client::BrokerClient;
use proto::broker::{RelayRequest, Relayed};
use storage_disk::dialer::Dialer;
use storage_disk::fence::{DISK_MODE, claimant, data_credential};
use storage_disk::nfs::client::SetAttributes;
use storage_disk::nfs::{FileHandle, NfsClient, Stable, mount};
use storage_disk::relay::Relay;
use storage_disk::tls::ClientTls;
use storage_disk::volume::VolumeAddress;
use tests::figures;
use tests::storage_bench::{NfsServer, Process, at_once, program};

const BROKER_UID: u32 = 50_000;
const NODE_UID: u32 = 60_001;
const TOKEN: Token = Token(1);
const FILE_BYTES: u64 = 64 << 20;
const BLOCK: usize = 4096;
const PIECE: usize = 1 << 20;
/// The queue depth of the sequential runs, which keeps the link busy.
const PIECES_IN_FLIGHT: usize = 8;
const DEPTHS: [usize; 3] = [1, 8, 32];
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Parser)]
pub struct Args {
    /// Rounds; the figures are their medians.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// 4 KiB writes in each measurement at each depth.
    #[arg(long, default_value_t = 2000)]
    writes: u64,
    /// MiB in each sequential measurement.
    #[arg(long, default_value_t = 512)]
    mib: u64,
    /// Where the served directory is made; the system's temporary directory unless given.
    #[arg(long)]
    directory: Option<std::path::PathBuf>,
}

#[tokio::main(worker_threads = 2)]
pub async fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    // Run on the worker threads, like a monitor's tasks.
    *result = tokio::spawn(async move { measure(&args).await }).await??;
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AccessPath {
    Plain,
    Tls,
    /// TLS to another node, and plaintext from there to the server.
    Redirected,
}

const ACCESS_PATHS: [AccessPath; 3] = [AccessPath::Plain, AccessPath::Tls, AccessPath::Redirected];

/// `storage-broker serve-nfs`, and the broker of a node that reaches it.
struct Server {
    nfs: NfsServer,
    _broker: Process,
    relay: Relay,
}

/// Starts a broker that relays to the server.
async fn relay(folder: &Path, url: &str) -> anyhow::Result<(Process, Relay)> {
    let socket = folder.join("broker.sock");
    let broker = Command::new(program("storage-broker")?)
        .args(["serve", "--socket"])
        .arg(&socket)
        .env("RUST_LOG", "warn")
        .spawn()
        .context("cannot start storage-broker")?;
    let broker = Process(broker);
    let ticket = "5a".repeat(32);
    let request = RelayRequest {
        relayed: vec![Relayed {
            ticket: ticket.clone(),
            url: url.to_owned(),
        }],
        listen: "127.0.0.1".into(),
        port_first: 20_000,
        port_last: 30_000,
    };
    let mut client = BrokerClient::new(proto::unix::channel(&socket));
    let begun = Instant::now();
    let offer = loop {
        match client.relay(request.clone()).await {
            Ok(offer) => break offer.into_inner(),
            Err(error) if begun.elapsed() > CALL_TIMEOUT => return Err(error.into()),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    };
    let address = format!("127.0.0.1:{}", offer.port);
    Ok((broker, Relay::parse(&address, &offer.certificate, &ticket)?))
}

impl Server {
    async fn start(folder: &Path) -> anyhow::Result<Server> {
        let nfs = NfsServer::start(folder)?;
        let (broker, relay) = relay(folder, &nfs.url).await?;
        Ok(Server {
            nfs,
            _broker: broker,
            relay,
        })
    }

    async fn connect(&self, way: AccessPath) -> anyhow::Result<NfsClient> {
        let (query, authority) = if way == AccessPath::Tls {
            ("?tls=require", self.nfs.authority.as_str())
        } else {
            ("", "")
        };
        let volume: VolumeAddress = format!("{}{query}", self.nfs.url).parse()?;
        let dialer = Dialer::default().with_tls(ClientTls::of_volume(&volume, authority)?);
        let dialer = dialer.through((way == AccessPath::Redirected).then(|| self.relay.clone()));
        let VolumeAddress::Nfs(url) = volume else {
            bail!("not an NFS volume: {}", self.nfs.url)
        };
        Ok(mount(&url, &dialer, CALL_TIMEOUT).await?)
    }
}

/// One measurement's samples, by path.
#[derive(Default)]
struct Values([Vec<f64>; ACCESS_PATHS.len()]);

impl Values {
    fn add(&mut self, way: AccessPath, value: f64) {
        self.0[way as usize].push(value);
    }

    fn print(&self, result: &mut figures::Result, name: &str, unit: &str) {
        let median = |way: AccessPath| figures::median(&self.0[way as usize]);
        for (way, prefix) in [
            (AccessPath::Tls, "tls"),
            (AccessPath::Redirected, "redirected"),
        ] {
            let name = format!("{prefix}_{name}");
            result.add_beside(&name, median(way), unit, "plain", median(AccessPath::Plain));
        }
    }
}

async fn measure(args: &Args) -> anyhow::Result<figures::Result> {
    let folder = crate::setup::directory(args.directory.as_deref())?;
    let server = Server::start(folder.path()).await?;
    let mut clients = Vec::new();
    for way in ACCESS_PATHS {
        clients.push(server.connect(way).await?);
    }
    let file = prepare(&clients[0]).await?;
    let mut mounts = Values::default();
    let mut writes: [Values; DEPTHS.len()] = Default::default();
    let mut reads = Values::default();
    let (mut sequential_writes, mut sequential_reads) = (Values::default(), Values::default());
    for round in 0..args.rounds {
        // Rotate the order in each round.
        let mut order = ACCESS_PATHS;
        order.rotate_left(round % ACCESS_PATHS.len());
        for way in order {
            let begun = Instant::now();
            drop(server.connect(way).await?);
            mounts.add(way, begun.elapsed().as_secs_f64() * 1e3);
        }
        for (depth, values) in DEPTHS.into_iter().zip(&mut writes) {
            for way in order {
                let client = &clients[way as usize];
                values.add(way, small(client, &file, depth, args.writes, true).await?);
            }
        }
        for way in order {
            let client = &clients[way as usize];
            reads.add(way, small(client, &file, 32, args.writes, false).await?);
            let rate = sequential(client, &file, args.mib, true).await?;
            sequential_writes.add(way, rate);
            let rate = sequential(client, &file, args.mib, false).await?;
            sequential_reads.add(way, rate);
        }
        eprintln!("round {} of {}", round + 1, args.rounds);
    }
    let mut result = figures::Result::new("nfs-tls");
    for (depth, values) in DEPTHS.into_iter().zip(&writes) {
        let name = format!("write_4k_file_sync_qd{depth}");
        values.print(&mut result, &name, "IOPS");
    }
    reads.print(&mut result, "read_4k_qd32", "IOPS");
    sequential_writes.print(&mut result, "write_1m_unstable", "MB/s");
    sequential_reads.print(&mut result, "read_1m", "MB/s");
    mounts.print(&mut result, "mount", "ms");
    Ok(result)
}

/// Creates a fully written disk file under a fencing token.
async fn prepare(client: &NfsClient) -> anyhow::Result<FileHandle> {
    let attributes = SetAttributes {
        mode: Some(DISK_MODE),
        gid: Some(TOKEN.gid()),
        size_bytes: Some(FILE_BYTES),
    };
    let owner = claimant(BROKER_UID, TOKEN);
    let file = client.create(owner, client.root(), "disk", attributes);
    let file = file.await?;
    sequential(client, &file, FILE_BYTES >> 20, true).await?;
    client
        .commit(data_credential(NODE_UID, TOKEN), &file)
        .await?;
    Ok(file)
}

/// Returns the IOPS of random 4 KiB reads or FILE_SYNC writes.
async fn small(
    client: &NfsClient,
    file: &FileHandle,
    depth: usize,
    count: u64,
    write: bool,
) -> anyhow::Result<f64> {
    let holder = data_credential(NODE_UID, TOKEN);
    let data = Bytes::from(vec![2; BLOCK]);
    let call = |number: u64| {
        let offset = number * 7919 % (FILE_BYTES / BLOCK as u64) * BLOCK as u64;
        let data = &data;
        async move {
            let done = if write {
                let reply = client.write(holder, file, offset, data, Stable::FILE_SYNC);
                reply.await?.count as usize
            } else {
                let reply = client.read(holder, file, offset, BLOCK as u32);
                reply.await?.data.len()
            };
            anyhow::ensure!(done == BLOCK, "a short transfer: {done}");
            Ok(())
        }
    };
    let took = at_once(depth, count, call).await?;
    Ok(count as f64 / took.as_secs_f64())
}

/// Returns the MB/s of sequential 1 MiB reads or writes. Writes are UNSTABLE, to measure the link and not the disk.
async fn sequential(
    client: &NfsClient,
    file: &FileHandle,
    mib: u64,
    write: bool,
) -> anyhow::Result<f64> {
    let holder = data_credential(NODE_UID, TOKEN);
    let data = Bytes::from((0..PIECE).map(|at| (at * 31) as u8).collect::<Vec<_>>());
    let transfer = |number: u64| {
        let offset = number * PIECE as u64 % FILE_BYTES;
        let data = data.clone();
        async move {
            let done = if write {
                let reply = client.write(holder, file, offset, &data, Stable::UNSTABLE);
                reply.await?.count as usize
            } else {
                let reply = client.read(holder, file, offset, PIECE as u32);
                reply.await?.data.len()
            };
            anyhow::ensure!(done == PIECE, "a short transfer: {done}");
            Ok(())
        }
    };
    let took = at_once(PIECES_IN_FLIGHT, mib, transfer).await?;
    Ok((mib << 20) as f64 / 1e6 / took.as_secs_f64())
}
