//! `cargo xtask bench smb` and `cargo xtask bench rbd`: compare a share or pool with NFS.
//!
//! | Module | Purpose |
//! |---|---|
//! | `server` | Samba or Ceph, and the account for it |
//! | `outage` | Migration downtime and failover time compared with NFS |

mod outage;
mod server;

use clap::Parser;
use tests::figures;

use self::outage::Outage;
pub use self::server::{Kind, Server};

#[derive(Parser)]
pub struct Args {
    /// Measure only these parts.
    #[arg(long, value_delimiter = ',', default_value = "downtime,failover")]
    only: Vec<Outage>,
    /// Measure each side this often.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..100))]
    rounds: u32,
}

pub fn run(kind: Kind, args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    // Only threads that start afterwards share the server's namespaces.
    let server = Server::start(kind)?;
    crate::setup::runtime()?.block_on(outage::measure(result, &server, &args.only, args.rounds))
}
