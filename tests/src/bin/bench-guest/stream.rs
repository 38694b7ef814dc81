//! How fast QEMU's stream gets across on Baton's channel, in turns with QEMU's own TLS: a resting guest of random contents.

use std::time::Duration;

use tests::figures::{self, percentile};
use tests::loopback::Contents;
use tests::qemu::{Way, copied_in};
use tests::writer::{Under, Writer};

use crate::ours::Ours;
use crate::twin::{Twin, sealed};

const GUEST: Writer = Writer {
    memory_mib: 1024,
    contents: Some(Contents::Random),
    dirty_mib_s: 0,
    working_set_mib: 0,
};
/// What it says when it has filled its memory.
const FILLED: &str = "R";
/// A BIOS boots from no disk of less than a cylinder.
const DISK_BYTES: u64 = 2 << 20;

pub async fn measure(
    result: &mut figures::Result,
    rounds: u32,
    downtime_ms: u32,
) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let image = GUEST.build(folder.path(), Under::Qemu)?;
    let file = std::fs::File::options().write(true).open(&image)?;
    file.set_len(DISK_BYTES)?;
    let ours = Ours::boot(&image, GUEST.memory_mib, FILLED).await?;
    let twin = Twin::of(&ours).await?;
    let mut plain = twin.boot(FILLED).await?;

    let gib_s = |took: Duration| GUEST.memory_mib as f64 / 1024.0 / took.as_secs_f64();
    let way = sealed(downtime_ms);
    let [mut carried, mut one, mut four] = [const { Vec::new() }; 3];
    for _ in 0..rounds {
        carried.push(gib_s(copied_in(&ours.migrate(downtime_ms).await?)));
        one.push(gib_s(plain.migrate(way).await?.total));
        four.push(gib_s(plain.migrate(Way { multifd: 4, ..way }).await?.total));
    }
    let carried = percentile(&carried, 0.5);
    for (name, theirs) in [
        ("carried_over_qemu_tls", one),
        ("carried_over_qemu_tls_multifd_4", four),
    ] {
        result.add_beside(name, carried, "GiB/s", "QEMU", percentile(&theirs, 0.5));
    }
    Ok(())
}
