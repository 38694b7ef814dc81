//! Runs the same fencing cases on every kind of volume: `cargo xtask fence KIND`.
//!
//! A kind of volume provides a [`Fixture`]. The cases do not know the kind. They take the fence class from the volume's
//! certificate, and check that it is true.

mod cases;
mod link;
mod luns;
mod sessions;

use std::path::PathBuf;

use nfs_server::{Config, Server};
use proto::broker::AdoptVolumeReply;

use crate::common::Daemon;
use crate::devices::{Loop, devices};
use crate::ganesha::server::{Ganesha, with_ganesha};
use link::Link;

/// One disk, as two hosts reach it.
#[derive(Clone)]
struct Place {
    old_host: String,
    new_host: String,
    path: &'static str,
}

/// Storage under test.
trait Fixture {
    /// The disk that changes owners, and a neighbor that does not.
    fn places(&self) -> [Place; 2];

    /// The old host's connection to the server, if there is one.
    fn link(&self) -> Option<&Link> {
        None
    }

    /// The server's directory, if the server notices changes to it at once.
    fn directory(&self) -> Option<PathBuf> {
        None
    }

    /// Adopts and tests the volume.
    async fn certify(&mut self, broker: &mut Daemon) -> AdoptVolumeReply {
        broker.adopt(&self.places()[0].new_host).await.unwrap()
    }

    /// Whether an old token is refused even without a fence, as long as the hosts cooperate.
    fn checks_tokens(&self) -> bool {
        false
    }

    /// Whether a disk that loses its connection needs a new token, even with no write in doubt.
    fn has_sessions(&self) -> bool {
        false
    }

    fn has_server(&self) -> bool {
        self.link().is_some()
    }

    /// Cuts the old host off from the cluster, or ends that. Returns whether the fence acts on whole hosts.
    fn freeze_old_host(&self, _is_frozen: bool) -> bool {
        false
    }

    /// Queues the old host's requests, or delivers them.
    fn set_stalled(&self, is_stalled: bool) {
        self.link().unwrap().set_stalled(is_stalled);
    }

    fn disconnect(&self) {
        self.link().unwrap().disconnect();
    }

    /// Keeps accepted writes inside the server for a while, if it can.
    fn delay_writes(&self, _is_delayed: bool) {}

    /// Restarts the server, if there is one.
    async fn restart(&mut self) {}
}

fn two_files(old_host: &str, new_host: &str) -> [Place; 2] {
    ["disk.raw", "neighbor.raw"].map(|path| Place {
        old_host: old_host.into(),
        new_host: new_host.into(),
        path,
    })
}

struct Embedded {
    server: Option<Server>,
    root: PathBuf,
    link: Link,
}

impl Fixture for Embedded {
    fn places(&self) -> [Place; 2] {
        two_files(&self.link.url, &self.server.as_ref().unwrap().url())
    }

    fn link(&self) -> Option<&Link> {
        Some(&self.link)
    }

    fn directory(&self) -> Option<PathBuf> {
        Some(self.root.clone())
    }

    async fn restart(&mut self) {
        let server = self.server.take().unwrap();
        let config = Config::new(server.addr, self.root.as_path());
        server.shutdown().await;
        self.server = Some(nfs_server::start(config).await.unwrap());
    }
}

#[tokio::test]
async fn nfs_embedded() {
    let root = tempfile::tempdir().unwrap();
    let config = Config::new("127.0.0.1:0".parse().unwrap(), root.path());
    let server = nfs_server::start(config).await.unwrap();
    let fixture = Embedded {
        link: Link::to_nfs(&server.url()).await,
        server: Some(server),
        root: root.path().into(),
    };
    cases::run_all(fixture, "gid-token").await;
}

struct External<'a> {
    server: &'a mut Ganesha,
    link: Link,
}

impl Fixture for External<'_> {
    fn places(&self) -> [Place; 2] {
        two_files(&self.link.url, &self.server.url())
    }

    fn link(&self) -> Option<&Link> {
        Some(&self.link)
    }

    async fn restart(&mut self) {
        self.server.crash_and_restart();
    }
}

#[test]
fn nfs_ganesha() {
    with_ganesha("nfs_ganesha", async |server| {
        let link = Link::to_nfs(&server.url()).await;
        cases::run_all(External { server, link }, "gid-token").await;
    });
}

struct Unfenced([Place; 2]);

impl Fixture for Unfenced {
    fn places(&self) -> [Place; 2] {
        self.0.clone()
    }
}

#[tokio::test]
async fn dir_local() {
    let root = tempfile::tempdir().unwrap();
    let url = format!("dir:{}", root.path().display());
    cases::run_all(Unfenced(two_files(&url, &url)), "none").await;
}

#[tokio::test]
async fn dev_loop() {
    let Some((disk, neighbor)) =
        devices("dev_loop").and_then(|it| Some((it, devices("dev_loop")?)))
    else {
        return;
    };
    let place = |[old, new]: &[Loop; 2]| Place {
        old_host: old.url(),
        new_host: new.url(),
        path: "device",
    };
    cases::run_all(Unfenced([place(&disk.0), place(&neighbor.0)]), "none").await;
}
