//! Compares a file in the LUN layout with direct I/O on the same loop device, and scans a large LUN.

use std::fs::File;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, ensure};
use clap::Parser;
use lun_layout::{
    Attributes, BlockSize, Buffer, Device, DirectFile, FileId, Identity, Lun, Pool, Reader,
    SEGMENT_BYTES, Segment, Writer,
};
use tests::figures::{self, percentile};
use tests::measure::peak_mib;

const MIB: u64 = 1 << 20;
const DISK_BYTES: u64 = 512 * MIB;
/// The data of segment 0. Both sides use the same part of the device.
const DATA_OFFSET: u64 = 2 * SEGMENT_BYTES;

#[derive(Parser)]
struct Options {
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    /// Measure each side this often.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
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

enum Target<'a> {
    Layout(&'a Writer),
    Raw(&'a DirectFile),
}

impl Target<'_> {
    fn request(&self, load: Load, number: u64, buffer: &mut [u8]) -> anyhow::Result<()> {
        let offset = number * load.stride_bytes % DISK_BYTES;
        match (self, load.flush_interval) {
            (Target::Layout(file), None) => file.read_at(buffer, offset)?,
            (Target::Layout(file), Some(_)) => file.write_at(buffer, offset)?,
            (Target::Raw(device), None) => device.read_at(buffer, DATA_OFFSET + offset)?,
            (Target::Raw(device), Some(_)) => device.write_at(buffer, DATA_OFFSET + offset)?,
        }
        if load
            .flush_interval
            .is_some_and(|it| (number + 1).is_multiple_of(it))
        {
            match self {
                Target::Layout(file) => file.flush()?,
                Target::Raw(device) => device.flush()?,
            }
        }
        Ok(())
    }

    fn seconds(&self, load: Load) -> anyhow::Result<f64> {
        let (next, began) = (AtomicU64::new(0), Instant::now());
        let work = || {
            let mut buffer = Buffer::zeroed(load.request_bytes as usize);
            buffer.fill(1);
            std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed))
                .take_while(|number| *number < load.requests)
                .try_for_each(|number| self.request(load, number, &mut buffer))
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..load.depth).map(|_| scope.spawn(work)).collect();
            threads
                .into_iter()
                .try_for_each(|it| it.join().expect("a worker panicked"))
        })?;
        Ok(began.elapsed().as_secs_f64())
    }
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let device = Arc::new(loop_device().context("cannot create a loop device; run this as root")?);
    let mut result = figures::Result::new("lun");
    measure_scan(&mut result)?;
    measure_io(&mut result, device, options.rounds)?;
    result.print(options.json);
    Ok(())
}

fn loop_device() -> anyhow::Result<DirectFile> {
    let file = tempfile::NamedTempFile::new()?;
    file.as_file().set_len(DATA_OFFSET + DISK_BYTES)?;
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
    Ok(DirectFile::new(device?)?)
}

fn format(device: Arc<dyn Device>) -> anyhow::Result<(Lun, Pool)> {
    let identity = Identity {
        volume: Default::default(),
        cluster: Default::default(),
    };
    let (lun, pool) = (Lun::format(device, identity)?, Pool::default());
    pool.grant((0..lun.grow()?).map(Segment));
    Ok((lun, pool))
}

fn create(lun: &Lun, pool: &Pool, size_bytes: u64) -> anyhow::Result<(FileId, Writer)> {
    let attributes = Attributes {
        name: "disk.raw".into(),
        size_bytes,
        token: 1,
    };
    let file = lun.create(pool, attributes, BlockSize::Large)?;
    Ok((
        file,
        Writer::claim(Reader::open(lun, file)?, pool.clone(), 1)?,
    ))
}

fn measure_io(
    result: &mut figures::Result,
    device: Arc<DirectFile>,
    rounds: u32,
) -> anyhow::Result<()> {
    let ((lun, pool), raw) = (format(device.clone())?, Target::Raw(&device));
    compare(result, "lun_first_write_over_raw", rounds, |is_raw| {
        device.zero(DATA_OFFSET, DISK_BYTES)?;
        let (file, writer) = create(&lun, &pool, DISK_BYTES)?;
        let seconds = if is_raw {
            raw.seconds(SEQUENTIAL)
        } else {
            Target::Layout(&writer).seconds(SEQUENTIAL)
        };
        pool.grant(lun.delete(file, 1)?);
        seconds
    })?;
    let layout = Target::Layout(&create(&lun, &pool, DISK_BYTES)?.1);
    layout.seconds(SEQUENTIAL)?;
    let mut worst = f64::INFINITY;
    for (name, load) in LOADS {
        let seconds = |is_raw| if is_raw { &raw } else { &layout }.seconds(load);
        worst = worst.min(compare(result, name, rounds, seconds)?);
    }
    result.add("lun_over_raw_device", worst, "×");
    Ok(())
}

/// Measures both sides in alternating order, and returns the median ratio of their rates.
fn compare(
    result: &mut figures::Result,
    name: &str,
    rounds: u32,
    seconds: impl Fn(bool) -> anyhow::Result<f64>,
) -> anyhow::Result<f64> {
    let mut ratios = Vec::new();
    for is_raw_first in (0..rounds).map(|round| round.is_multiple_of(2)) {
        let ratio = seconds(is_raw_first)? / seconds(!is_raw_first)?;
        ratios.push(if is_raw_first { ratio } else { ratio.recip() });
    }
    for (suffix, share) in [("", 0.5), ("_min", 0.0), ("_max", 1.0)] {
        result.add(&format!("{name}{suffix}"), percentile(&ratios, share), "×");
    }
    Ok(percentile(&ratios, 0.5))
}

/// The peak memory includes the preparation, so it is an upper bound.
fn measure_scan(result: &mut figures::Result) -> anyhow::Result<()> {
    const DISKS: usize = 1000;
    let file = tempfile::tempfile()?;
    // The largest file on ext4.
    file.set_len((16 << 40) - 4096)?;
    let (lun, pool) = format(Arc::new(DirectFile::new(file)?))?;
    let page = Buffer::zeroed(4096);
    for _ in 0..DISKS {
        let writer = create(&lun, &pool, 64 << 30)?.1;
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
