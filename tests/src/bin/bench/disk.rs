//! `cargo xtask bench disk`: compares a guest's disk I/O under Baton and under plain QEMU, on storage with latency.
//!
//! | Module | Purpose |
//! |---|---|
//! | `latency` | A slow block device and a slow network |
//! | `storage` | Each kind of volume, and plain QEMU's disks on it |
//! | `contender` | The VMs that are compared |
//! | `report` | Figures |

mod contender;
mod latency;
mod report;
mod storage;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, bail, ensure};
use clap::{Parser, value_parser};
use test_servers::host;
use tests::cluster::{Setup, TestCluster};
use tests::figures;

use self::contender::{Contender, Group};
use self::report::Case;
use self::storage::{Storage, Volume};
use crate::load_guest::{Load, Operation};

#[derive(Parser)]
pub struct Args {
    /// Measure these kinds of volume.
    #[arg(long, value_delimiter = ',', default_value = "lun,dev,dir,nfs,smb,rbd")]
    only: Vec<Volume>,
    /// Compare these VMs.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "default,linked,qemu,qemu-iothread"
    )]
    contenders: Vec<Contender>,
    /// The kinds of request.
    #[arg(long, value_delimiter = ',', default_value = "read,write,flushed")]
    operations: Vec<Operation>,
    /// The sizes of a request, as powers of two.
    #[arg(long, value_delimiter = ',', default_value = "4,1024", value_parser = value_parser!(u32).range(1..=1024))]
    kib: Vec<u32>,
    /// The numbers of requests that each VM keeps in flight.
    #[arg(long, value_delimiter = ',', default_value = "1,16,64,128", value_parser = value_parser!(u32).range(1..=128))]
    depths: Vec<u32>,
    /// The numbers of VMs that run a load at once.
    #[arg(long, value_delimiter = ',', default_value = "1,8", value_parser = value_parser!(u32).range(1..=8))]
    vms: Vec<u32>,
    /// Skip loads that keep more data than this in flight. They take seconds each; 1024 includes all.
    #[arg(long, default_value_t = 128)]
    in_flight_mib: u16,
    /// Measure each load this often.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Issue requests for this long in each measurement.
    #[arg(long, default_value_t = 250, value_parser = value_parser!(u32).range(1..=60_000))]
    run_ms: u32,
    /// Add this latency to the storage.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(0..=100_000))]
    latency_us: u32,
}

impl Args {
    fn loads(&self) -> Vec<Load> {
        let mut loads = Vec::new();
        for &operation in &self.operations {
            for &kib in &self.kib {
                for &depth in &self.depths {
                    loads.extend(self.vms.iter().map(|&vms| Load {
                        operation,
                        kib,
                        depth,
                        vms,
                    }));
                }
            }
        }
        loads.retain(|it| it.kib * it.depth * it.vms <= u32::from(self.in_flight_mib) * 1024);
        loads
    }
}

pub fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    if let Some(reason) = host::missing(&["cc", "losetup", "qemu-system-x86_64"]) {
        bail!("cannot run: {reason}");
    }
    ensure!(
        !args.loads().is_empty(),
        "every load exceeds --in-flight-mib"
    );
    result.add("storage_latency_us", args.latency_us.into(), "µs");
    let mut cases = Vec::new();
    for &volume in &args.only {
        // Created outside the namespace, in which its mount points could not be removed.
        let folder = tempfile::tempdir()?;
        fs::set_permissions(folder.path(), Permissions::from_mode(0o755))?;
        let measured = host::isolated(|| {
            let mut storage = Storage::start(volume, folder.path(), args.latency_us)?;
            crate::setup::runtime()?.block_on(async {
                // Leases are long, because the loads saturate the host on purpose.
                let setup = Setup {
                    memory_mib: 16_384,
                    ..Setup::default()
                };
                let mut cluster = TestCluster::start(setup).await?;
                let measured = measure(&args, &cluster, &mut storage).await;
                measured.with_context(|| crate::setup::keep_logs(&mut cluster))
            })
        });
        let measured = measured.with_context(|| format!("cannot measure {volume}"))?;
        report::add_volume(result, volume, &measured);
        cases.extend(measured);
    }
    report::add_summary(result, &cases);
    Ok(())
}

async fn measure(
    args: &Args,
    cluster: &TestCluster,
    storage: &mut Storage,
) -> anyhow::Result<Vec<Case>> {
    storage.add_to(cluster).await?;
    let (volume, loads) = (storage.volume, args.loads());
    let mut groups = Vec::new();
    for &contender in &args.contenders {
        let own = loads.iter().filter(|load| contender.runs(volume, **load));
        if let Some(vms) = own.map(|load| load.vms).max() {
            let group = Group::start(contender, vms, cluster, storage).await;
            groups.push(group.with_context(|| format!("cannot start the VMs of {contender}"))?);
        }
    }
    let mut cases = Vec::new();
    for load in loads {
        let mut case = Case::new(volume, load);
        for _ in 0..args.rounds {
            for group in groups
                .iter_mut()
                .filter(|it| it.contender.runs(volume, load))
            {
                storage.evict()?;
                let sample = group.run(load, args.run_ms).await;
                let sample = sample.with_context(|| format!("{load} on {}", group.contender))?;
                case.add(group.contender, sample);
            }
            groups.reverse();
        }
        eprintln!("{case}");
        cases.push(case);
    }
    Ok(cases)
}
