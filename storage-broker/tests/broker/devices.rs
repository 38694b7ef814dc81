//! Tests device volumes on loop devices. Each has its own page cache, like two hosts that share a disk.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::ids::Token;
use host_util::testing::PATIENCE;
use nix::fcntl::OFlag;
use proto::broker as wire;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{Disk, DiskSpec, OpenError, open_disk};

use crate::common::{Daemon, volume};

const BYTES: u64 = 1 << 20;

/// A loop device, which is detached when dropped.
pub struct Loop(PathBuf);

impl Loop {
    fn over(file: &Path) -> Result<Loop, String> {
        let mut losetup = Command::new("losetup");
        let made = losetup.args(["--find", "--show"]).arg(file).output();
        let made = made.map_err(|error| format!("losetup: {error}"))?;
        if made.status.success() {
            Ok(Loop(String::from_utf8_lossy(&made.stdout).trim().into()))
        } else {
            Err(String::from_utf8_lossy(&made.stderr).into_owned())
        }
    }

    pub fn url(&self) -> String {
        format!("dev:{}", self.0.display())
    }

    /// Opens the device exclusively, as a mount, swap or LVM does.
    fn taken(&self) -> std::io::Result<File> {
        let exclusive = OFlag::O_EXCL.bits();
        let mut options = OpenOptions::new();
        options.read(true).custom_flags(exclusive).open(&self.0)
    }

    async fn disk(&self, arrives: bool) -> Result<Arc<dyn Disk>, OpenError> {
        let url = self.url().parse().unwrap();
        let spec = DiskSpec {
            arrives,
            ..DiskSpec::new(url, "device".parse().unwrap(), 1000, Token(7))
        };
        open_disk(&spec, &Dialer::default()).await
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        let _ = Command::new("losetup").arg("-d").arg(&self.0).status();
    }
}

/// Creates `N` loop devices for one file.
pub fn devices<const N: usize>(test: &str) -> Option<([Loop; N], tempfile::NamedTempFile)> {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(BYTES).unwrap();
    let made: Result<Vec<Loop>, String> = (0..N).map(|_| Loop::over(file.path())).collect();
    match made {
        Ok(made) => Some((made.try_into().ok()?, file)),
        Err(why) => {
            host_util::skip!(test, "no loop device: {why}");
            None
        }
    }
}

#[tokio::test]
async fn reads_bypass_the_stale_page_cache() {
    let test = "reads_bypass_the_stale_page_cache";
    let Some(([here, there], _file)) = devices::<2>(test) else {
        return;
    };
    // Kept open, because the kernel drops the cache when the last user closes the device.
    let remembers = File::open(&here.0).unwrap();
    let mut old = [9; 4096];
    remembers.read_exact_at(&mut old, 0).unwrap();
    assert_eq!(old, [0; 4096]);

    let arriving = here.disk(true).await.unwrap();
    let source = there.disk(false).await.unwrap();
    source.write(0, vec![7; 4096].into()).await.unwrap();
    source
        .write(BYTES - 512, vec![8; 512].into())
        .await
        .unwrap();
    source.drain(PATIENCE).await.unwrap();

    remembers.read_exact_at(&mut old, 0).unwrap();
    assert_eq!(old, [0; 4096], "this kernel still has what it read before");
    assert_eq!(arriving.read(0, 4096).await.unwrap(), vec![7; 4096]);
    assert_eq!(arriving.read(BYTES - 512, 512).await.unwrap(), vec![8; 512]);
    assert!(
        arriving.write(1, vec![0; 512].into()).await.is_err(),
        "no whole block"
    );
    assert!(arriving.read(BYTES, 512).await.is_err(), "beyond its end");
}

#[tokio::test]
async fn host_and_vm_exclude_each_other() {
    let test = "host_and_vm_exclude_each_other";
    let Some(([device], _file)) = devices::<1>(test) else {
        return;
    };
    let mut daemon = Daemon::start().await;
    let url = daemon.probe(&device.url()).await.url;
    let mounted = device.taken().unwrap();
    for refused in [
        daemon.adopt(&url).await.unwrap_err().message().to_owned(),
        device.disk(false).await.unwrap_err().to_string(),
        device.disk(true).await.unwrap_err().to_string(),
    ] {
        assert!(refused.contains("in use on this host"), "{refused}");
    }
    drop(mounted);

    let machine = device.disk(false).await.unwrap();
    assert!(device.taken().is_err(), "nobody else gets it");
    // In a migration within one host, both monitors have the device open.
    drop(device.disk(true).await.unwrap());
    // A starting VM waits for its predecessor to close the device.
    let (next, ()) = tokio::join!(device.disk(false), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        drop(machine);
    });
    next.unwrap();
}

#[tokio::test]
async fn device_is_identified_and_never_written() {
    let test = "device_is_identified_and_never_written";
    let Some(([device], file)) = devices::<1>(test) else {
        return;
    };
    file.as_file().write_all_at(b"a person's", 0).unwrap();
    let mut daemon = Daemon::start().await;
    let probe = daemon.probe(&device.url()).await;
    assert!(probe.reachable && probe.writable, "{}", probe.error);
    assert_eq!(probe.size_bytes, BYTES);
    let url = probe.url;
    assert!(url.contains("?id=size-1048576-loop-"), "{url}");
    let adopted = daemon.adopt(&url).await.unwrap();
    assert_eq!(adopted.fence_class, "none");
    assert!(adopted.report.contains("manual failover only"));

    assert!(daemon.claim(&url, "device", 7).await.acknowledged);
    assert!(daemon.verify(&url, "device", 7).await.ok);
    let refused = daemon.create(&url, "a.raw", BYTES, 7).await.unwrap_err();
    assert!(refused.message().contains("cannot hold files"), "{refused}");
    daemon.delete(&url, "device", 7).await.unwrap();
    let list = wire::ListDisksRequest {
        volume: Some(volume(&url)),
    };
    let listed = daemon.client.list_disks(list).await.unwrap().into_inner();
    assert_eq!(listed.disks, []);
    let mut content = [0; 10];
    file.as_file().read_exact_at(&mut content, 0).unwrap();
    assert_eq!(&content, b"a person's");

    let other = format!("{}?id=naa.6001405", device.url());
    let probe = daemon.probe(&other).await;
    assert!(
        !probe.reachable && probe.error.contains("a different device"),
        "{}",
        probe.error
    );
    let claim = daemon.claim(&other, "device", 8).await;
    assert!(!claim.acknowledged && claim.refused, "{}", claim.error);
}
