//! `cargo xtask bench smb` and `cargo xtask bench rbd`: compare a share or pool with its usual client, and with NFS.
//!
//! | Module | Purpose |
//! |---|---|
//! | `server` | Samba or Ceph, and the account for it |
//! | `broker` | A disk behind a storage broker process, without a cluster |
//! | `smb` | I/O compared with `smbclient` |
//! | `rbd` | I/O compared with QEMU's driver |
//! | `outage` | Migration downtime and failover time compared with NFS |

mod broker;
mod outage;
mod rbd;
mod server;
mod smb;

use clap::{Parser, ValueEnum};
use tests::figures;

use self::broker::BrokeredDisk;
use self::outage::Outage;
pub use self::server::{Kind, Server};

#[derive(Parser)]
pub struct Args {
    /// Measure only these parts.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
    /// Measure each side this often.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..100))]
    rounds: u32,
    /// For `rbd`: run QEMU's driver inside the client, as plain QEMU does, instead of behind NBD.
    #[arg(long)]
    native: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// Reads and writes, compared with `smbclient` or QEMU's rbd driver (qemu-block-extra).
    Io,
    /// Migration downtime, compared with NFS.
    Downtime,
    /// Failover from a frozen host, compared with NFS.
    Failover,
}

pub fn run(kind: Kind, args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    // Only threads that start afterwards share the server's namespaces.
    let server = Server::start(kind)?;
    crate::setup::runtime()?.block_on(measure(&args, &server, result))
}

async fn measure(args: &Args, server: &Server, result: &mut figures::Result) -> anyhow::Result<()> {
    let parts = match args.only.as_slice() {
        [] => Part::value_variants(),
        only => only,
    };
    let outages: Vec<Outage> = parts.iter().filter_map(|it| it.outage()).collect();
    if outages.len() < parts.len() {
        measure_io(args, server, result).await?;
    }
    if !outages.is_empty() {
        outage::measure(result, server, &outages, args.rounds).await?;
    }
    Ok(())
}

async fn measure_io(
    args: &Args,
    server: &Server,
    result: &mut figures::Result,
) -> anyhow::Result<()> {
    match server {
        Server::Samba(samba) => {
            let ours = BrokeredDisk::create(server, smb::DISK_MIB).await?;
            smb::measure(result, samba, &ours, args.rounds).await
        }
        Server::Ceph(ceph) => {
            let ours = BrokeredDisk::create(server, rbd::DISK_MIB).await?;
            rbd::measure(result, ceph, &ours, args.rounds, args.native).await
        }
    }
}

impl Part {
    fn outage(self) -> Option<Outage> {
        match self {
            Part::Io => None,
            Part::Downtime => Some(Outage::Downtime),
            Part::Failover => Some(Outage::Failover),
        }
    }
}
