//! Tests the client, fencing and disks against NFS-Ganesha, an independent server.

mod disks;
mod flood;
mod semantics;
pub mod server;

use std::time::Duration;

use bytes::Bytes;
use storage_disk::dialer::Dialer;
use storage_disk::nfs::{NfsClient, mount};
use storage_disk::volume::VolumeAddress;

/// Long enough for a heavily loaded host.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The uid for a monitor's I/O.
const NODE: u32 = 60_001;

async fn connect(ganesha: &server::Ganesha) -> NfsClient {
    let VolumeAddress::Nfs(url) = ganesha.url().parse().unwrap() else {
        panic!("not NFS")
    };
    mount(&url, &Dialer::default(), CALL_TIMEOUT).await.unwrap()
}

fn block(value: u8, bytes: usize) -> Bytes {
    Bytes::from(vec![value; bytes])
}
