//! Checks a chaos run's invariants, using every node's events, the guests' reports and witness files, the disks on the
//! storage server, the monitors' execution intervals, the beacon's frames, and the process logs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use cluster_model::Token;
use cluster_model::ownership::storage_lease::{PERIOD_MS, WAIT_MS};
use cluster_model::replicated::settings::Settings;
use host_util::testing::wait_until;
use nfs3_client::Nfs3ConnectionBuilder;
use nfs3_client::tokio::TokioConnector;
use nfs3_types::nfs3::{GETATTR3args, LOOKUP3args, Nfs3Result, diropargs3, filename3};
use nfs3_types::rpc::{auth_unix, opaque_auth};
use nfs3_types::xdr_codec::Opaque;
use proto::admin::{EventView, EventsRequest, LeaseView, VmView};
use vmm::builtin::devices::selfcheck::witness::{self, WitnessEvent};
use vmm::builtin::guest::abi::{BlockContents, PAGE_WORDS, block_slot, read_block};

use super::copies::Copies;
use super::logs::Logs;
use super::{QEMU_VMS, World, qemu_guest};
use crate::counter::Counters;

/// The guest writes at most this many blocks of a disk.
const BLOCKS_MAX: u64 = vmm::builtin::guest::DISK_BLOCKS;
const BLOCK_BYTES: usize = PAGE_WORDS * 8;

/// State that carries over between checks.
#[derive(Default)]
pub struct Checker {
    /// Every event, by log index and sequence.
    events: BTreeMap<(u64, u32), EventView>,
    /// Started migrations. `ended` maps the finished ones to their final event type.
    begun: BTreeSet<String>,
    ended: BTreeMap<String, String>,
    /// The newest fencing token of each VM.
    tokens: BTreeMap<String, u32>,
    /// Disks read from the server's side.
    pub disks_read: u64,
    pub copies: Copies,
    logs: Logs,
    /// The QEMU guest's disk at the last check.
    counted: Counters,
}

impl Checker {
    /// Counts the events by type.
    pub fn kinds(&self) -> BTreeMap<String, u64> {
        let mut kinds = BTreeMap::new();
        for event in self.events.values() {
            *kinds.entry(event.kind.clone()).or_default() += 1;
        }
        kinds
    }

    /// Checks a settled cluster: all nodes are up, every VM is running or stopped, and no migration is active.
    pub async fn check(&mut self, world: &World, vms: &[VmView]) -> anyhow::Result<()> {
        self.copies.check(
            &world.cluster.local.nodes,
            &world.fault_log,
            Settings::fast().margin_ms().min(WAIT_MS - PERIOD_MS),
        )?;
        world.beacon.check()?;
        self.logs.check(&world.cluster.local.plan.folder)?;
        for vm in vms {
            if let Some(guest) = &vm.guest {
                ensure!(
                    guest.errors == 0,
                    "{}'s guest reports: {}",
                    vm.name,
                    guest.error
                );
            }
            let known = self.tokens.entry(vm.name.clone()).or_default();
            ensure!(
                vm.token >= *known,
                "{}'s token went from {known} back to {}",
                vm.name,
                vm.token
            );
            *known = vm.token;
            self.check_witness(&world.cluster.witness_path(&vm.name))?;
            for disk in &vm.disks {
                let (group, expected) = (group_of(world, disk).await?, Token(disk.token).gid());
                ensure!(
                    group == expected,
                    "{} belongs to group {group}, by the log to {expected} (token {})",
                    disk.path,
                    disk.token
                );
            }
        }
        qemu_guest::check(world, vms, &mut self.counted).await?;
        self.check_journals(world).await
    }

    /// Checks that no boot found less than was flushed before it, even if the flush was recorded late.
    fn check_witness(&self, path: &Path) -> anyhow::Result<()> {
        if !path.exists() {
            return Ok(());
        }
        let events = witness::read(path)?;
        if let Some(loss) = witness::losses(&events).first() {
            bail!("{}: {loss}", path.display());
        }
        let mut boots: Vec<(u64, u64)> = Vec::new();
        for event in events {
            match event {
                WitnessEvent::Found { number, life } => boots.push((number, life)),
                // A suspended monitor may record a completed flush after its successor has booted.
                WitnessEvent::Flushed { number, life } => {
                    let later = boots.iter().find(|boot| boot.1 > life && boot.0 < number);
                    if let Some((found, successor)) = later {
                        bail!(
                            "{}: life {life} flushed {number}, and life {successor} had found {found} only",
                            path.display()
                        );
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that all nodes report the same events, and that each migration ends once.
    async fn check_journals(&mut self, world: &World) -> anyhow::Result<()> {
        let after = self.events.keys().next_back().copied().unwrap_or_default();
        let first = events_after(world, 0, after).await?;
        let last = first
            .last()
            .map_or(after, |event| (event.index, event.sequence));
        for at in 1..world.cluster.local.nodes.len() {
            let name = &world.cluster.local.nodes[at].name;
            let events = wait_until(&format!("{name} to know the newest event"), async || {
                let events = events_after(world, at, after).await?;
                let newest = events
                    .last()
                    .map_or(after, |event| (event.index, event.sequence));
                Ok((newest >= last).then_some(events))
            })
            .await?;
            for (ours, theirs) in first.iter().zip(&events) {
                ensure!(ours == theirs, "n1 tells {ours:?}, {name} tells {theirs:?}");
            }
        }
        for event in first {
            self.take(&event)?;
            self.events.insert((event.index, event.sequence), event);
        }
        let open: Vec<_> = self
            .begun
            .iter()
            .filter(|id| !self.ended.contains_key(*id))
            .collect();
        ensure!(open.is_empty(), "migrations that never ended: {open:?}");
        Ok(())
    }

    fn take(&mut self, event: &EventView) -> anyhow::Result<()> {
        let migration = event
            .objects
            .iter()
            .find(|object| object.starts_with("migration/"));
        match (event.kind.as_str(), migration) {
            ("migration.queued" | "migration.started", Some(id)) => {
                ensure!(!self.ended.contains_key(id), "{id} begins again: {event:?}");
                self.begun.insert(id.clone());
            }
            ("migration.cut-over" | "migration.aborted", Some(id)) => {
                let before = self.ended.insert(id.clone(), event.kind.clone());
                ensure!(before.is_none(), "{id} ended twice: {before:?}, {event:?}");
            }
            (kind, None) if kind.starts_with("migration.") => bail!("which migration: {event:?}"),
            _ => {}
        }
        Ok(())
    }

    /// Checks on the storage server that the stopped VMs' disks hold every flushed block.
    pub async fn check_disks(&mut self, world: &World, vms: &[VmView]) -> anyhow::Result<()> {
        for vm in vms.iter().filter(|vm| !QEMU_VMS.contains(&&*vm.name)) {
            for disk in &vm.disks {
                let root = world.server.root(&world.cluster.local, &disk.volume);
                let path = root.join(&disk.path);
                let flushed = world.cluster.witness(&vm.name)?;
                let content = std::fs::read(&path).with_context(|| path.display().to_string())?;
                check_blocks(&content, vm.id, flushed)
                    .with_context(|| format!("{}, flushed {flushed}", path.display()))?;
                self.disks_read += 1;
            }
        }
        Ok(())
    }
}

/// Checks a disk of the self-checking guest: every slot holds the number that was last flushed to it, or a later one.
pub fn check_blocks(content: &[u8], vm: u64, flushed: u64) -> anyhow::Result<()> {
    let blocks = (content.len() / BLOCK_BYTES) as u64;
    let blocks = blocks.min(BLOCKS_MAX);
    let first = flushed.saturating_sub(blocks - 1).max(1);
    for number in first..=flushed {
        let slot = block_slot(number, blocks) as usize;
        let mut words = [0; PAGE_WORDS];
        let bytes = content[slot * BLOCK_BYTES..].as_chunks::<8>().0.iter();
        for (word, bytes) in words.iter_mut().zip(bytes) {
            *word = u64::from_le_bytes(*bytes);
        }
        match read_block(&words, vm) {
            BlockContents::Whole { number: found, .. } if found >= number => {}
            // A forced stop or a host failure tore this write. The new block was never flushed, and it replaced the old
            // one.
            BlockContents::Damaged(found) if found > flushed => {}
            other => anyhow::bail!("slot {slot} holds {other:?} where block {number} was flushed"),
        }
    }
    Ok(())
}

/// Returns the highest block number that the VM wrote to the disk.
pub fn newest_block(content: &[u8], vm: u64) -> anyhow::Result<u64> {
    let mut newest = 0;
    for block in content.as_chunks::<BLOCK_BYTES>().0 {
        let mut words = [0; PAGE_WORDS];
        for (word, bytes) in words.iter_mut().zip(block.as_chunks::<8>().0) {
            *word = u64::from_le_bytes(*bytes);
        }
        if let BlockContents::Whole { number, .. } = read_block(&words, vm) {
            newest = newest.max(number);
        }
    }
    Ok(newest)
}

async fn events_after(
    world: &World,
    at: usize,
    after: (u64, u32),
) -> anyhow::Result<Vec<EventView>> {
    let mut api = world.cluster.local.connect(at).await?;
    let request = EventsRequest {
        after_index: after.0,
        after_sequence: after.1,
        ..EventsRequest::default()
    };
    let mut stream = api.api.events(request).await?.into_inner();
    let mut events = Vec::new();
    while let Some(event) = stream.message().await? {
        events.push(event);
    }
    Ok(events)
}

/// Reads a disk file's group ID, which encodes its fencing token, with an independent NFS client.
async fn group_of(world: &World, disk: &LeaseView) -> anyhow::Result<u32> {
    let path = &disk.path;
    let mount_point = world.server.mount_point(&world.cluster.local, &disk.volume);
    let (export, port, mount_port) = mount_point;
    let host = world.cluster.local.nfs.address.ip().to_string();
    let stranger = auth_unix {
        stamp: 0,
        machinename: Opaque::borrowed(b"chaos"),
        uid: 1_000,
        gid: 1_000,
        gids: Vec::new(),
    };
    let mut client = Nfs3ConnectionBuilder::new(TokioConnector, &host, &export)
        .connect_from_privileged_port(true)
        .nfs3_port(port)
        .mount_port(mount_port)
        .credential(opaque_auth::auth_unix(&stranger))
        .mount()
        .await
        .map_err(|error| anyhow::anyhow!("cannot mount {export}: {error}"))?;
    let mut object = client.root_nfs_fh3();
    for part in path.split('/') {
        let what = LOOKUP3args {
            what: diropargs3 {
                dir: object,
                name: filename3(Opaque::borrowed(part.as_bytes())),
            },
        };
        object = match client.lookup(&what).await? {
            Nfs3Result::Ok(found) => found.object,
            Nfs3Result::Err((status, _)) => bail!("the server refuses to look up {part}: {status}"),
        };
    }
    match client.getattr(&GETATTR3args { object }).await? {
        Nfs3Result::Ok(found) => Ok(found.obj_attributes.gid),
        Nfs3Result::Err((status, _)) => bail!("the server refuses GETATTR of {path}: {status}"),
    }
}
