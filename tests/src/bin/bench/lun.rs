//! Compares a monitor's disk on a `lun:` volume with direct I/O on the same loop device, and scans a large LUN.

use std::fs::File;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use clap::Parser;
use cluster_model::{NodeId, Token};
use lun_layout::{
    Attributes, BlockSize, Buffer, Device, DirectFile, Identity, Lun, Pool, Reader, Segment, Writer,
};
use lun_server::{Format, HostDevice, LocalLedger, LunServer, Use};
use storage_broker::offline;
use storage_broker::relay::Relay;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{Disk, DiskSpec, open_disk};
use storage_disk::store::{NewDisk, Store, VolumeRef};
use storage_disk::volume::DiskPath;
use tests::figures::{self, median};
use tests::measure::peak_mib;
use tokio::runtime::Runtime;
use uuid::Uuid;

const MIB: u64 = 1 << 20;
const DISK_BYTES: u64 = 512 * MIB;
/// Direct I/O uses the end of the sparse device, which the layout allocates last.
const RAW_OFFSET: u64 = 256 << 30;
const UID: u32 = 60_001;
const IDENTITY: Identity = Identity {
    volume: Uuid::nil(),
    cluster: Uuid::nil(),
};

#[derive(Parser)]
pub struct Args {
    /// Measure each side this often.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..100))]
    rounds: u32,
}

#[derive(Clone, Copy)]
struct Load {
    requests: u64,
    request_bytes: u64,
    stride_bytes: u64,
    depth: usize,
    /// The writes between two flushes; `None` for reads.
    flush_interval: Option<u64>,
}

const SEQUENTIAL: Load = Load {
    requests: DISK_BYTES / MIB,
    request_bytes: MIB,
    stride_bytes: MIB,
    depth: 8,
    flush_interval: Some(128),
};
const SCATTERED: Load = Load {
    requests: 20_000,
    request_bytes: 4096,
    stride_bytes: 31_676 << 10,
    depth: 16,
    flush_interval: Some(5000),
};

/// The patterns of `bench guest`.
const LOADS: [(&str, Load); 5] = [
    (
        "read_1m",
        Load {
            flush_interval: None,
            ..SEQUENTIAL
        },
    ),
    ("write_1m", SEQUENTIAL),
    (
        "read_4k",
        Load {
            flush_interval: None,
            ..SCATTERED
        },
    ),
    ("write_4k", SCATTERED),
    (
        "flushed_4k",
        Load {
            requests: 500,
            stride_bytes: 4096,
            depth: 1,
            flush_interval: Some(1),
            ..SCATTERED
        },
    ),
];

impl Load {
    fn offset(self, number: u64) -> u64 {
        number * self.stride_bytes % DISK_BYTES
    }

    fn flushes_after(self, number: u64) -> bool {
        self.flush_interval
            .is_some_and(|it| (number + 1).is_multiple_of(it))
    }

    /// Hands the requests out to the workers that share `next`.
    fn numbers(self, next: &AtomicU64) -> impl Iterator<Item = u64> {
        std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed))
            .take_while(move |number| *number < self.requests)
    }

    fn raw_seconds(self, device: &DirectFile) -> anyhow::Result<f64> {
        let (next, began) = (AtomicU64::new(0), Instant::now());
        let work = || {
            let mut buffer = Buffer::zeroed(self.request_bytes as usize);
            buffer.fill(1);
            for number in self.numbers(&next) {
                let offset = RAW_OFFSET + self.offset(number);
                match self.flush_interval {
                    None => device.read_at(&mut buffer, offset)?,
                    Some(_) => device.write_at(&buffer, offset)?,
                }
                if self.flushes_after(number) {
                    device.flush()?;
                }
            }
            anyhow::Ok(())
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..self.depth).map(|_| scope.spawn(work)).collect();
            threads
                .into_iter()
                .try_for_each(|it| it.join().expect("a worker panicked"))
        })?;
        Ok(began.elapsed().as_secs_f64())
    }

    async fn disk_seconds(self, disk: &dyn Disk) -> anyhow::Result<f64> {
        let data = Bytes::from(vec![1; self.request_bytes as usize]);
        let (next, began) = (AtomicU64::new(0), Instant::now());
        let work = async |_| {
            for number in self.numbers(&next) {
                match self.flush_interval {
                    None => drop(disk.read(self.offset(number), data.len() as u32).await?),
                    Some(_) => disk.write(self.offset(number), data.clone()).await?,
                }
                if self.flushes_after(number) {
                    disk.flush().await?;
                }
            }
            anyhow::Ok(())
        };
        futures::future::try_join_all((0..self.depth).map(work)).await?;
        Ok(began.elapsed().as_secs_f64())
    }
}

pub fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    let (path, device) = loop_device().context("cannot create a loop device; run this as root")?;
    measure_scan(result)?;
    crate::lun_start::measure(result)?;
    // The broker and the monitor each have their own threads, as their processes do.
    let broker = Runtime::new()?;
    let (_listener, volume) = broker.block_on(serve(&path, device.clone()))?;
    let monitor = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    monitor.block_on(measure_io(result, (&device, &volume), args.rounds))?;
    Ok(())
}

fn loop_device() -> anyhow::Result<(String, Arc<DirectFile>)> {
    let file = tempfile::NamedTempFile::new()?;
    file.as_file().set_len(RAW_OFFSET + DISK_BYTES)?;
    let attached = Command::new("losetup")
        .args(["--find", "--show", "--direct-io=on"])
        .arg(file.path())
        .output()?;
    ensure!(
        attached.status.success(),
        "{}",
        String::from_utf8_lossy(&attached.stderr)
    );
    let path = str::from_utf8(&attached.stdout)?.trim();
    let device = File::options().read(true).write(true).open(path);
    // The kernel detaches the device when it is closed.
    ensure!(
        Command::new("losetup")
            .args(["--detach", path])
            .status()?
            .success()
    );
    Ok((path.into(), Arc::new(DirectFile::new(device?)?)))
}

/// Labels the device and serves it as a storage broker does, with a log in memory.
async fn serve(path: &str, device: Arc<DirectFile>) -> anyhow::Result<(Relay, VolumeRef)> {
    Lun::format(device, IDENTITY)?;
    let volume = VolumeRef::parse(
        &format!("lun:{path}"),
        "",
        &IDENTITY.cluster.to_string(),
        UID,
    )?;
    let url = volume.url.lun().context("not a LUN")?;
    let host = HostDevice {
        url: url.clone(),
        usage: Use::Write {
            lock: Default::default(),
        },
    };
    let ledger = LocalLedger {
        node: NodeId(1),
        view: Default::default(),
    };
    let server = LunServer::start(Arc::new(host), Format::Layout(IDENTITY), Arc::new(ledger));
    server.ready(Duration::from_secs(60)).await?;
    let (listener, relay) = offline::listen(&url, server).await?;
    let relay = Some(relay);
    Ok((listener, VolumeRef { relay, ..volume }))
}

async fn create(volume: &VolumeRef, name: &str) -> anyhow::Result<Arc<dyn Disk>> {
    let (token, path) = (Token(1), name.parse::<DiskPath>()?);
    let disk = NewDisk {
        path: path.clone(),
        size_bytes: DISK_BYTES,
        token,
        since: token,
        source: None,
    };
    Store::new(Dialer::default())
        .create_disk(volume, &disk)
        .await?;
    let spec = DiskSpec {
        relay: volume.relay.clone(),
        ..DiskSpec::new(volume.url.clone(), path, UID, token)
    };
    Ok(open_disk(&spec, &Dialer::default()).await?)
}

async fn measure_io(
    result: &mut figures::Result,
    (device, volume): (&DirectFile, &VolumeRef),
    rounds: u32,
) -> anyhow::Result<()> {
    let next = AtomicU64::new(0);
    let first_writes = async |is_raw| {
        if is_raw {
            device.zero(RAW_OFFSET, DISK_BYTES)?;
            return SEQUENTIAL.raw_seconds(device);
        }
        let disk = create(
            volume,
            &format!("{}.raw", next.fetch_add(1, Ordering::Relaxed)),
        )
        .await?;
        let seconds = SEQUENTIAL.disk_seconds(&*disk).await;
        disk.discard(0, DISK_BYTES).await?;
        seconds
    };
    compare(result, "lun_first_write_over_raw", rounds, first_writes).await?;
    let disk = create(volume, "allocated.raw").await?;
    SEQUENTIAL.disk_seconds(&*disk).await?;
    let mut worst = f64::INFINITY;
    for (name, load) in LOADS {
        let seconds = async |is_raw| {
            if is_raw {
                load.raw_seconds(device)
            } else {
                load.disk_seconds(&*disk).await
            }
        };
        worst = worst.min(compare(result, name, rounds, seconds).await?);
    }
    result.add("lun_over_raw_device", worst, "×");
    Ok(())
}

/// Measures both sides in alternating order, and returns the median ratio of their rates.
async fn compare(
    result: &mut figures::Result,
    name: &str,
    rounds: u32,
    seconds: impl AsyncFn(bool) -> anyhow::Result<f64>,
) -> anyhow::Result<f64> {
    let mut ratios = Vec::new();
    for is_raw_first in (0..rounds).map(|round| round.is_multiple_of(2)) {
        let ratio = seconds(is_raw_first).await? / seconds(!is_raw_first).await?;
        ratios.push(if is_raw_first { ratio } else { ratio.recip() });
    }
    result.add_range(name, &ratios, "×");
    Ok(median(&ratios))
}

/// The peak memory includes the preparation, so it is an upper bound.
fn measure_scan(result: &mut figures::Result) -> anyhow::Result<()> {
    const DISKS: usize = 1000;
    let file = tempfile::tempfile()?;
    // The largest file on ext4.
    file.set_len((16 << 40) - 4096)?;
    let (lun, pool) = (
        Lun::format(Arc::new(DirectFile::new(file)?), IDENTITY)?,
        Pool::default(),
    );
    pool.grant((0..lun.grow()?).map(Segment));
    let page = Buffer::zeroed(4096);
    for _ in 0..DISKS {
        let attributes = Attributes {
            name: "disk.raw".into(),
            size_bytes: 64 << 30,
            token: 1,
        };
        let file = lun.create(&pool, attributes, BlockSize::Large)?;
        let writer = Writer::claim(Reader::open(&lun, file)?, pool.clone(), 1)?;
        (0..64).try_for_each(|gib| writer.write_at(&page, gib << 30))?;
        writer.flush()?;
    }
    let began = Instant::now();
    let scan = lun.scan()?;
    result.add("scan_time", began.elapsed().as_secs_f64(), "s");
    ensure!(
        scan.files.len() == DISKS && scan.damage.is_empty() && scan.free.len() == pool.remaining()
    );
    let peak = peak_mib(std::process::id() as i32).context("cannot read the peak memory")?;
    result.add("scan_memory", peak, "MiB");
    Ok(())
}
