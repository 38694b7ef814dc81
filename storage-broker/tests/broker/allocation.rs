//! An allocation map follows the writers that maintain it, and is ignored after any other.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::ids::Token;
use host_util::clock::boottime_ns;
use host_util::testing::wait_until;
use nfs_server::{Config, Server};
use proto::broker as wire;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{Disk, DiskSpec, open_disk};

use crate::common::{Daemon, volume};

const GIB: u64 = 1 << 30;
const BLOCK: u64 = 64 << 10;
const DISK: &str = "d.raw";
const TIMEOUT: Duration = Duration::from_secs(60);

struct Site {
    root: tempfile::TempDir,
    url: String,
    broker: Daemon,
    token: u32,
    _server: Server,
}

impl Site {
    async fn start() -> Site {
        let root = tempfile::tempdir().unwrap();
        let config = Config::new("127.0.0.1:0".parse().unwrap(), root.path());
        let server = nfs_server::start(config).await.unwrap();
        let (url, mut broker) = (server.url(), Daemon::start().await);
        broker.adopt(&url).await.unwrap();
        broker.create(&url, DISK, GIB, 1).await.unwrap();
        Site {
            root,
            url,
            broker,
            token: 1,
            _server: server,
        }
    }

    fn map(&self) -> PathBuf {
        self.root.path().join(".baton-d.raw.allocated")
    }

    async fn open(&self, token: u32) -> Arc<dyn Disk> {
        let (volume, path) = (self.url.parse().unwrap(), DISK.parse().unwrap());
        let spec = DiskSpec {
            arrives: token > self.token,
            ..DiskSpec::new(volume, path, 60_001, Token(token))
        };
        open_disk(&spec, &Dialer::default()).await.unwrap()
    }

    async fn claim(&mut self) {
        self.token += 1;
        let claimed = self.broker.claim(&self.url, DISK, self.token).await;
        assert!(claimed.acknowledged);
    }

    async fn next_owner(&mut self) -> Arc<dyn Disk> {
        self.claim().await;
        let disk = self.open(self.token).await;
        disk.allocation().unwrap().become_sole_writer();
        disk
    }

    /// The blocks that a copy would read.
    async fn data(&self) -> Vec<u64> {
        let (disk, mut at, mut blocks) = (self.open(self.token).await, 0, Vec::new());
        for extent in disk.extents(0, disk.size_bytes()).await.unwrap() {
            let end = at + extent.length / BLOCK;
            blocks.extend((at..end).filter(|_| !extent.zeroes));
            at = end;
        }
        blocks
    }

    async fn grow(&mut self, size_bytes: u64, idle_until_ns: u64) {
        let request = wire::GrowDiskRequest {
            volume: Some(volume(&self.url)),
            path: DISK.into(),
            size_bytes,
            token: self.token,
            idle_until_ns,
        };
        self.broker.client.grow_disk(request).await.unwrap();
    }
}

async fn write(disk: &Arc<dyn Disk>, block: u64) {
    disk.write_through(block * BLOCK, vec![1; 512].into())
        .await
        .unwrap();
}

async fn write_and_save(disk: &Arc<dyn Disk>, block: u64) {
    write(disk, block).await;
    disk.allocation().unwrap().save().await;
}

#[tokio::test]
async fn map_survives_restarts_resizes_rekeys_and_migrations() {
    let mut site = Site::start().await;
    write_and_save(&site.next_owner().await, 1).await;
    site.grow(2 * GIB, u64::MAX).await;
    let source = site.next_owner().await;
    write_and_save(&source, 3).await;
    site.grow(3 * GIB, 0).await;
    site.claim().await;
    source.rekey(Token(site.token), TIMEOUT).await.unwrap();
    write_and_save(&source, 5).await;
    assert_eq!(site.data().await, [1, 3, 5]);

    source.allocation().unwrap().maintain();
    let destination = site.open(site.token + 1).await;
    write(&source, 7).await;
    source.drain(TIMEOUT).await.unwrap();
    site.claim().await;
    let has_block_7 = async || {
        Ok(fs::read(site.map())?
            .windows(8)
            .any(|it| it == [0, 0, 0, 7, 0, 0, 0, 8])
            .then_some(()))
    };
    wait_until("the source's map", has_block_7).await.unwrap();
    destination.allocation().unwrap().become_sole_writer();
    write_and_save(&destination, 9).await;
    // A former owner has nothing to say.
    source.allocation().unwrap().save().await;
    assert_eq!(site.data().await, [1, 3, 5, 7, 9]);
}

#[tokio::test]
async fn any_other_writer_makes_the_whole_file_count_as_data() {
    let mut site = Site::start().await;
    for case in ["crash", "old release", "outside", "damage", "reused name"] {
        let mut owner = site.next_owner().await;
        write_and_save(&owner, 1).await;
        assert_eq!(site.data().await, [1], "before {case}");
        let mut map = fs::read(site.map()).unwrap();
        match case {
            "crash" => write(&owner, 3).await,
            "old release" => write(&site.open(site.token).await, 3).await,
            "outside" => {
                let file = fs::File::options()
                    .write(true)
                    .open(site.root.path().join(DISK));
                file.unwrap().write_all_at(b"data", 3 * BLOCK).unwrap();
                write_and_save(&owner, 5).await;
            }
            "damage" => {
                *map.last_mut().unwrap() += 1;
                fs::write(site.map(), map).unwrap();
            }
            _ => {
                recreate(&mut site).await;
                fs::write(site.map(), map).unwrap();
            }
        }
        assert_eq!(site.data().await.len() as u64, GIB / BLOCK, "{case}");
        owner = site.next_owner().await;
        write_and_save(&owner, 7).await;
        assert_eq!(site.data().await.len() as u64, GIB / BLOCK, "after {case}");
        recreate(&mut site).await;
    }
}

#[tokio::test]
async fn version_that_settles_after_the_deadline_gets_no_map() {
    let mut site = Site::start().await;
    // A version takes 20 ms to settle.
    site.grow(2 * GIB, boottime_ns() + 19_000_000).await;
    assert_eq!(site.data().await.len() as u64, 2 * GIB / BLOCK);
}

async fn recreate(site: &mut Site) {
    site.broker
        .delete(&site.url, DISK, site.token)
        .await
        .unwrap();
    assert!(!site.map().exists());
    site.broker
        .create(&site.url, DISK, GIB, site.token)
        .await
        .unwrap();
}
