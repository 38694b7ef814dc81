//! Measures the work that grows with the size of a LUN.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, ensure};
use lun_layout::{
    Attributes, BlockSize, Buffer, DirectFile, Identity, Lun, Pool, Reader, Segment, Writer,
};
use tests::figures;
use tests::measure::peak_mib;
use uuid::Uuid;

const IDENTITY: Identity = Identity {
    volume: Uuid::nil(),
    cluster: Uuid::nil(),
};

pub fn run(result: &mut figures::Result) -> anyhow::Result<()> {
    measure_scan(result)?;
    crate::lun_start::measure(result)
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
