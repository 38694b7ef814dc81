//! SMB shares and RBD pools. The old host's broker is a process of its own, so that it can be frozen.

use std::process::{Child, Command};
use std::time::Duration;

use bytes::Bytes;
use host_util::testing::PATIENCE;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::broker::luns_client::LunsClient;
use proto::broker::{Account, AdoptVolumeReply, SignInRequest, account::Secret};
use storage_disk::disk::DiskState;
use test_servers::ceph::Ceph;
use test_servers::host::{isolated, wait_until};
use test_servers::samba::Samba;

use super::link::Link;
use super::{Fixture, Place, cases, two_files};
use crate::common::{self, Daemon};

struct OldHost {
    broker: Child,
    directory: tempfile::TempDir,
}

impl OldHost {
    async fn start(url: &str, account: &Account) -> OldHost {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("broker.sock");
        let mut command = Command::new(env!("CARGO_BIN_EXE_storage-broker"));
        let broker = command.args(["serve", "--socket"]).arg(&socket).spawn();
        let host = OldHost {
            broker: broker.unwrap(),
            directory,
        };
        wait_until("the broker", || {
            std::os::unix::net::UnixStream::connect(&socket).is_ok()
        });
        sign_in(host.directory.path().join("broker.sock"), url, account).await;
        host
    }

    fn set_frozen(&self, is_frozen: bool) {
        let signal = if is_frozen {
            Signal::SIGSTOP
        } else {
            Signal::SIGCONT
        };
        kill(Pid::from_raw(self.broker.id() as i32), signal).unwrap();
    }
}

impl Drop for OldHost {
    fn drop(&mut self) {
        let _ = self.broker.kill();
        let _ = self.broker.wait();
    }
}

async fn sign_in(socket: std::path::PathBuf, url: &str, account: &Account) {
    let request = SignInRequest {
        url: url.into(),
        account: Some(account.clone()),
        writes: true,
    };
    let reply = LunsClient::new(proto::unix::channel(socket))
        .sign_in(request)
        .await;
    common::set_relay(url, reply.unwrap().into_inner().relay.unwrap());
}

async fn adopt(broker: &mut Daemon, url: &str, account: &Account) -> AdoptVolumeReply {
    sign_in(broker.args().socket, url, account).await;
    broker.adopt(url).await.unwrap()
}

fn run(name: &str, missing: Option<String>, test: impl AsyncFnOnce() + Send) {
    if let Some(why) = missing {
        return host_util::skip!(name, "{why}");
    }
    // Dropping the runtime would wait for calls to a server that has ended.
    isolated(|| {
        std::mem::ManuallyDrop::new(tokio::runtime::Runtime::new().unwrap()).block_on(test())
    });
}

fn password() -> Account {
    Account {
        user: Samba::USER.into(),
        secret: Some(Secret::Password(Samba::PASSWORD.into())),
        ..Default::default()
    }
}

fn key(server: &Ceph) -> Account {
    let keyring = std::fs::read_to_string(server.keyring()).unwrap();
    Account {
        secret: Some(Secret::CephKey(keyring)),
        ..Default::default()
    }
}

struct Share {
    server: Samba,
    link: Link,
    _old: OldHost,
}

impl Fixture for Share {
    fn places(&self) -> [Place; 2] {
        two_files(&self.link.url, &self.server.url())
    }

    fn link(&self) -> Option<&Link> {
        Some(&self.link)
    }

    fn directory(&self) -> Option<std::path::PathBuf> {
        Some(self.server.path())
    }

    async fn certify(&mut self, broker: &mut Daemon) -> AdoptVolumeReply {
        adopt(broker, &self.server.url(), &password()).await
    }

    fn has_sessions(&self) -> bool {
        true
    }

    fn delay_writes(&self, is_delayed: bool) {
        let delay = Duration::from_millis(if is_delayed { 300 } else { 0 });
        self.server.set_write_delay(delay);
    }

    async fn restart(&mut self) {
        self.server.crash_and_restart();
    }
}

#[test]
fn smb_samba() {
    run("smb_samba", Samba::missing(), async || {
        let server = Samba::start();
        let url = |port| format!("smb://127.0.0.1:{port}/vms");
        let link = Link::to(("127.0.0.1".into(), server.port()), url).await;
        let _old = OldHost::start(&link.url, &password()).await;
        cases::run_all(Share { server, link, _old }, "smb-session").await;
    });
}

#[test]
fn smb_read_only_share_is_refused() {
    run(
        "smb_read_only_share_is_refused",
        Samba::missing(),
        async || {
            let server = Samba::start_with(&["read only = yes"]);
            let request = SignInRequest {
                url: server.url(),
                account: Some(password()),
                writes: true,
            };
            let broker = Daemon::start().await;
            let mut client = LunsClient::new(proto::unix::channel(broker.args().socket));
            let refusal = client.sign_in(request).await.unwrap_err();
            assert!(refusal.message().contains("read-only"), "{refusal}");
        },
    );
}

#[test]
fn smb_writes_that_the_server_lost_are_replayed_after_a_rekey() {
    run("smb_writes_are_replayed", Samba::missing(), async || {
        let (mut server, mut broker) = (Samba::start(), Daemon::start().await);
        let (url, [place, _]) = (server.url(), two_files("", ""));
        adopt(&mut broker, &url, &password()).await;
        broker.create(&url, place.path, 8192, 1).await.unwrap();
        let disk = cases::open(&url, &place, 1, 1).await;
        disk.write(0, vec![1; 8192].into()).await.unwrap();
        disk.write_zeroes(0, 4096, true).await.unwrap();
        disk.write(512, vec![2; 512].into()).await.unwrap();
        let expected = disk.read(0, 8192).await.unwrap();

        // As after a power failure, the file lacks what was not flushed.
        server.stop();
        let file = server.path().join(place.path);
        std::fs::write(&file, [0; 8192]).unwrap();
        server.crash_and_restart();
        let rekey = async {
            let is_lost = |it: &storage_disk::disk::DiskStatus| {
                matches!(it.state, DiskState::NeedsRekey { .. })
            };
            drop(disk.watch().wait_for(is_lost).await.unwrap());
            assert_eq!(std::fs::read(&file).unwrap(), [0; 8192]);
            assert!(broker.claim(&url, place.path, 2).await.acknowledged);
            disk.rekey(cluster_model::Token(2), Duration::from_secs(60))
                .await
                .unwrap();
        };
        let (read, flushed, ()) = tokio::join!(disk.read(0, 8192), disk.flush(), rekey);
        assert_eq!((read, flushed), (Ok(expected.clone()), Ok(())));
        assert_eq!(Bytes::from(std::fs::read(&file).unwrap()), expected);
    });
}

#[test]
fn smb_guest_that_only_reads_learns_of_a_new_owner() {
    run("smb_guest_that_only_reads", Samba::missing(), async || {
        let (server, mut broker) = (Samba::start(), Daemon::start().await);
        let (url, [place, _]) = (server.url(), two_files("", ""));
        let old_url = format!("{url}?encrypt=require");
        adopt(&mut broker, &url, &password()).await;
        broker.create(&url, place.path, 8192, 1).await.unwrap();
        let _old = OldHost::start(&old_url, &password()).await;
        let disk = cases::open(&old_url, &place, 1, 1).await;
        assert!(broker.claim(&url, place.path, 2).await.acknowledged);
        let mut status = disk.watch();
        let is_refused = status.wait_for(|it| matches!(it.state, DiskState::NeedsRekey { .. }));
        let reads = async { while disk.read(0, 512).await.is_ok() {} };
        tokio::select! {
            () = reads => panic!("a read failed"),
            refused = tokio::time::timeout(PATIENCE, is_refused) => drop(refused.unwrap()),
        }
    });
}

#[test]
fn smb_claim_fails_for_good_if_the_holder_cannot_be_evicted() {
    run(
        "smb_holder_cannot_be_evicted",
        Samba::missing(),
        async || {
            let (server, mut broker) = (Samba::start(), Daemon::start().await);
            let (url, [place, _]) = (server.url(), two_files("", ""));
            let old_url = format!("{url}?encrypt=require");
            adopt(&mut broker, &url, &password()).await;
            broker.create(&url, place.path, 8192, 1).await.unwrap();
            let _old = OldHost::start(&old_url, &password()).await;
            let disk = cases::open(&old_url, &place, 1, 1).await;
            disk.write(0, vec![1; 512].into()).await.unwrap();
            // Without its marker, the holder survives as it would on a server that ignores evictions.
            std::fs::remove_dir_all(server.path().join(".baton-holders")).unwrap();
            let claim = broker.claim(&url, place.path, 2).await;
            assert!(claim.refused && !claim.acknowledged, "{claim:?}");
            assert!(
                claim.error.contains("close the file on the server"),
                "{claim:?}"
            );
        },
    );
}

struct Pool {
    server: Ceph,
    account: Account,
    old_url: String,
    old: OldHost,
}

impl Fixture for Pool {
    fn places(&self) -> [Place; 2] {
        two_files(&self.old_url, &self.server.url())
    }

    async fn certify(&mut self, broker: &mut Daemon) -> AdoptVolumeReply {
        let adopted = adopt(broker, &self.server.url(), &self.account).await;
        let question = proto::broker::AskCephRequest {
            url: self.server.url(),
            request: br#"{"may-stop": {"monitors": [], "osds": []}}"#.to_vec(),
        };
        // A loaded host can miss the deadline of a question.
        let answered = async {
            loop {
                let reply = broker.client.ask_ceph(question.clone()).await.unwrap();
                if reply.into_inner().answer == br#""yes""# {
                    break;
                }
            }
        };
        tokio::time::timeout(PATIENCE, answered).await.unwrap();
        adopted
    }

    fn has_sessions(&self) -> bool {
        true
    }

    fn has_server(&self) -> bool {
        true
    }

    fn set_stalled(&self, is_stalled: bool) {
        self.old.set_frozen(is_stalled);
    }

    /// A Ceph client keeps its identity across connections, so only the case's new open makes a difference.
    fn disconnect(&self) {}

    async fn restart(&mut self) {
        self.server.crash_and_restart();
    }
}

#[test]
fn rbd_ceph() {
    run("rbd_ceph", Ceph::missing(), async || {
        let server = Ceph::start();
        let account = key(&server);
        // Another spelling, because the suite tells the hosts apart by their addresses.
        let old_url = format!("{},{}", server.url(), server.monitor());
        let old = OldHost::start(&old_url, &account).await;
        let pool = Pool {
            server,
            account,
            old_url,
            old,
        };
        cases::run_all(pool, "rbd-blocklist").await;
    });
}

#[test]
#[ignore = "outlasts a disk's timeout of 15 s"]
fn rbd_outage_needs_no_rekey() {
    run("rbd_outage_needs_no_rekey", Ceph::missing(), async || {
        let (server, mut broker) = (Ceph::start(), Daemon::start().await);
        let (url, [place, _]) = (server.url(), two_files("", ""));
        adopt(&mut broker, &url, &key(&server)).await;
        broker.create(&url, place.path, 8192, 1).await.unwrap();
        let disk = cases::open(&url, &place, 1, 1).await;
        disk.write(0, vec![1; 512].into()).await.unwrap();
        server.pause();
        let outage = async {
            let mut status = disk.watch();
            let state = status
                .wait_for(|it| it.state != DiskState::Ready)
                .await
                .unwrap()
                .state
                .clone();
            assert!(matches!(state, DiskState::Reconnecting { .. }), "{state:?}");
            server.resume();
            drop(status.wait_for(|it| it.state == DiskState::Ready).await);
        };
        let both = async { tokio::join!(disk.write(0, vec![2; 512].into()), outage) };
        let (written, ()) = tokio::time::timeout(PATIENCE, both).await.unwrap();
        written.unwrap();
    });
}
