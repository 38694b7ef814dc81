//! Times the storage requests that start a VM with 16 TiB written, on a model of an array. No monitor is started.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_model::{NodeId, Token};
use host_util::lock::MutexExt;
use lun_layout::Buffer;
use lun_server::{Format, LocalLedger, LunServer};
use storage_disk::lun::wire::{Request, Target};
use tests::figures;
use tests::full_lun::{FILE, FullLun, IDENTITY};

const DISK_BYTES: u64 = 16 << 40;
const LATENCY: Duration = Duration::from_millis(1);
const BYTES_PER_SECOND: f64 = (1u64 << 30) as f64;
const ROUNDS: usize = 5;

pub fn measure(result: &mut figures::Result) -> anyhow::Result<()> {
    let mut seconds = Vec::new();
    for _ in 0..ROUNDS {
        seconds.push(tokio::runtime::Runtime::new()?.block_on(start_seconds())?);
    }
    result.add_range("full_disk_start_s", &seconds, "s");
    Ok(())
}

async fn start_seconds() -> anyhow::Result<f64> {
    let lun = FullLun::new(DISK_BYTES);
    let ledger = LocalLedger {
        node: NodeId(1),
        view: Default::default(),
    };
    let server = LunServer::start(
        Arc::new(lun.clone()),
        Format::Layout(IDENTITY),
        Arc::new(ledger),
    );
    server.ready(Duration::from_secs(600)).await?;
    // Reads overlap their latency, and share one link.
    let link_free = Mutex::new(Instant::now());
    lun.before_reads(move |_, length| {
        let transfer = Duration::from_secs_f64(length as f64 / BYTES_PER_SECOND);
        let end = {
            let mut free = link_free.locked();
            *free = (Instant::now() + LATENCY).max(*free) + transfer;
            *free
        };
        std::thread::sleep(end.saturating_duration_since(Instant::now()));
    });
    let (client, began) = (server.connect(), Instant::now());
    let target = Target {
        file: FILE,
        token: Token(2),
    };
    // The daemon loads the map and claims the disk, the monitor opens it, and the guest writes its last page.
    for request in [
        Request::Measure(FILE),
        Request::Claim(target),
        Request::Measure(FILE),
    ] {
        client.execute(request, &mut None).await?;
    }
    let (offset, mut data) = (DISK_BYTES - 4096, Some(Buffer::zeroed(4096)));
    client
        .execute(Request::Write { target, offset }, &mut data)
        .await?;
    Ok(began.elapsed().as_secs_f64())
}
