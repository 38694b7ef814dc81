//! A QEMU guest in the chaos run: it counts on its disk and checks its memory.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::VmView;

use super::World;
use crate::counter::{Counters, read_counted};

/// The guest's name.
pub const NAME: &str = "vm-q";

async fn read(world: &World) -> anyhow::Result<Counters> {
    let vm = world.cluster.vm(NAME).await?;
    let disk = vm.disks.first().context("no disk")?;
    let root = world.server.root(&world.cluster.local, &disk.volume);
    read_counted(&root.join(&disk.path))
}

/// Waits until the guest counts. It stops for good when its memory or its disk is wrong.
pub async fn wait_progress(world: &World) -> anyhow::Result<()> {
    let before = read(world).await?;
    let has_counted = async || Ok((read(world).await?.number > before.number).then_some(()));
    wait_until("the QEMU guest to count", has_counted).await
}

/// Checks that the disk has not gone back since `last`, as it would after a write by a stale owner.
pub async fn check(world: &World, vms: &[VmView], last: &mut Counters) -> anyhow::Result<()> {
    if vms.iter().any(|vm| vm.name == NAME) {
        let now = read(world).await?;
        ensure!(
            now.number >= last.number && now.boots >= last.boots,
            "{NAME}: {last:?}, then {now:?}"
        );
        *last = now;
    }
    Ok(())
}
