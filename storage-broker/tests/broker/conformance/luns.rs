//! Fixtures for shared LUNs: a broker for each of two hosts, and a stand-in for the cluster's log.
//!
//! The mock array needs only a C compiler. The ignored tests need the targets of `tests/san/lab`: `cargo xtask fence lun`.

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::storage::lun::{HostKey, LunRecord};
use cluster_model::{LogIndex, NodeId};
use host_util::testing::{PATIENCE, wait_until_blocking};
use proto::broker::broker_client::BrokerClient;
use proto::broker::lun_message::Message;
use proto::broker::luns_client::LunsClient;
use proto::broker::{self as wire};
use test_servers::array::Array;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::cases::{self, Case, Write};
use super::{Fixture, Place};
use crate::common::{self, Daemon};

const CLUSTER: &str = "0f1e2d3c-0000-4000-8000-000000000001";

type Log = watch::Sender<BTreeMap<u64, LunRecord>>;

/// The storage behind the LUNs.
enum Target {
    File,
    /// The targets of `tests/san/lab`.
    Lab,
    Mock(Array),
}

/// The names of the old host and the new one, in the lab and at the mock array.
const HOSTS: [&str; 2] = ["n1", "n2"];

struct Host {
    _broker: tokio::process::Child,
    socket: PathBuf,
    _directory: tempfile::TempDir,
    /// The host's address of each volume.
    urls: Vec<String>,
    /// While this is set, its broker hears nothing from the log.
    is_frozen: watch::Sender<bool>,
}

struct Luns {
    /// The old host, then the new one.
    hosts: [Host; 2],
    log: Log,
    target: Target,
    is_whole: bool,
}

fn volume(url: &str, class: &str) -> Option<wire::Volume> {
    Some(wire::Volume {
        cluster_id: CLUSTER.into(),
        fence_class: class.into(),
        ..common::volume(url)
    })
}

impl Host {
    fn start(name: &str, urls: &[String], target: &Target) -> Host {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("broker.sock");
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_storage-broker"));
        command.args(["serve", "--socket"]).arg(&socket);
        if let Target::Mock(array) = target {
            command.envs(array.environment(name));
        }
        let broker = command.kill_on_drop(true).spawn().unwrap();
        wait_until_blocking("the broker", || Ok(UnixStream::connect(&socket).ok())).unwrap();
        Host {
            _broker: broker,
            socket,
            _directory: directory,
            urls: urls.into(),
            is_frozen: watch::Sender::new(false),
        }
    }

    async fn adopt(&mut self, number: usize, swaps: u32) -> wire::AdoptVolumeReply {
        let request = wire::AdoptVolumeRequest {
            volume: volume(&self.urls[number], ""),
            volume_uuid: uuid::Uuid::new_v4().to_string(),
            swaps,
        };
        BrokerClient::new(proto::unix::channel(self.socket.clone()))
            .adopt_volume(request)
            .await
            .unwrap()
            .into_inner()
    }

    /// Does the work of `clusterd`, and returns once the broker has attached the volumes.
    async fn attach(&self, node: u64, log: Log, adopted: Arc<[wire::AdoptVolumeReply]>) {
        let (updates, queue) = mpsc::unbounded_channel();
        let mut client = LunsClient::new(proto::unix::channel(self.socket.clone()));
        let mut messages = client
            .attach(UnboundedReceiverStream::new(queue))
            .await
            .unwrap()
            .into_inner();
        let (urls, mut is_frozen) = (self.urls.clone(), self.is_frozen.subscribe());
        let (attached, mut is_attached) = watch::channel(false);
        tokio::spawn(async move {
            let (mut records, mut answers) = (log.subscribe(), Vec::new());
            while is_frozen.wait_for(|it| !it).await.is_ok() {
                let describe = |(id, record): (&u64, &LunRecord)| {
                    let adopted = &adopted[*id as usize];
                    wire::AttachedLun {
                        id: *id,
                        volume: volume(&urls[*id as usize], &adopted.fence_class),
                        volume_uuid: adopted.volume_uuid.clone(),
                        settle_ms: adopted.settle_ms,
                        record: serde_json::to_vec(record).unwrap(),
                        ..Default::default()
                    }
                };
                let luns = records.borrow_and_update().iter().map(describe).collect();
                let answers_now = std::mem::take(&mut answers);
                let _ = updates.send(wire::LunUpdate {
                    node,
                    luns,
                    answers: answers_now,
                });
                let message = tokio::select! {
                    _ = records.changed() => continue,
                    message = messages.message() => message.ok().flatten().and_then(|it| it.message),
                };
                let _ = is_frozen.wait_for(|it| !it).await;
                match message {
                    Some(Message::Routes(routes)) => {
                        for (id, relay) in routes.relays {
                            common::set_relay(&urls[id as usize], relay);
                        }
                        attached.send_replace(true);
                    }
                    Some(Message::Call(call)) => {
                        if let Ok(step) = serde_json::from_slice(&call.step) {
                            let is_fenced = adopted[call.volume as usize].fence_class == "scsi-pr";
                            log.send_modify(|records| {
                                let record = records.get_mut(&call.volume).unwrap();
                                let index = LogIndex(record.changed.0 + 1);
                                record.apply(
                                    index,
                                    is_fenced,
                                    (NodeId(node), HostKey(call.key)),
                                    &step,
                                );
                            });
                        }
                        answers.push(wire::LunAnswer {
                            call: call.id,
                            error: String::new(),
                        });
                    }
                    Some(Message::SignedIn(_)) | None => return,
                }
            }
        });
        is_attached.wait_for(|it| *it).await.unwrap();
    }
}

impl Luns {
    /// `urls` has the addresses of the volumes on the old host and on the new one.
    fn new(urls: [Vec<String>; 2], target: Target) -> Luns {
        Luns {
            hosts: [0, 1].map(|at| Host::start(HOSTS[at], &urls[at], &target)),
            log: Log::default(),
            target,
            is_whole: urls[0].len() > 1,
        }
    }

    /// The lab's LUN of this name, on n1 and n2.
    fn in_lab(name: &str) -> Luns {
        let urls = HOSTS.map(|host| vec![format!("lun:/run/san/{host}/{name}")]);
        Luns::new(urls, Target::Lab)
    }

    /// Injects a fault, given as the arguments of `tests/san/san` and as its equivalent at the mock array.
    fn inject(&self, arguments: &str, mock: impl FnOnce(&Array)) {
        match &self.target {
            Target::File => {}
            Target::Lab => {
                let status = Command::new("san").args(arguments.split(' ')).status();
                assert!(status.unwrap().success(), "san {arguments}");
            }
            Target::Mock(array) => mock(array),
        }
    }
}

impl Fixture for Luns {
    fn places(&self) -> [Place; 2] {
        [
            (0, "disk.raw"),
            (usize::from(self.is_whole), "neighbor.raw"),
        ]
        .map(|(volume, path)| Place {
            old_host: self.hosts[0].urls[volume].clone(),
            new_host: self.hosts[1].urls[volume].clone(),
            path: if self.is_whole { "device" } else { path },
        })
    }

    async fn certify(&mut self, _: &mut Daemon) -> wire::AdoptVolumeReply {
        let mut adopted = Vec::new();
        for number in 0..self.hosts[1].urls.len() {
            adopted.push(self.hosts[1].adopt(number, 0).await);
        }
        self.log = Log::new(
            (0..adopted.len() as u64)
                .map(|id| (id, LunRecord::default()))
                .collect(),
        );
        for (host, node) in self.hosts.iter().zip(1..) {
            host.attach(node, self.log.clone(), adopted.clone().into())
                .await;
        }
        // As in `volume add`, the other host then helps to test a fence.
        match adopted[0].fence_class.as_str() {
            "none" => adopted.remove(0),
            _ => {
                let tested = self.hosts[1].adopt(0, 2).await;
                assert_eq!(
                    tested.report.contains("ok   the array refuses the zeroing"),
                    !self.is_whole,
                    "{tested:?}"
                );
                if matches!(self.target, Target::Mock(_)) && !self.is_whole {
                    assert!(
                        tested.report.contains("ok   the array refuses the UNMAP"),
                        "{tested:?}"
                    );
                }
                tested
            }
        }
    }

    fn checks_tokens(&self) -> bool {
        true
    }

    fn has_server(&self) -> bool {
        !matches!(self.target, Target::File)
    }

    fn freeze_old_host(&self, is_frozen: bool) -> bool {
        self.hosts[0].is_frozen.send_replace(is_frozen);
        true
    }

    fn set_stalled(&self, is_stalled: bool) {
        if is_stalled {
            self.inject("cut n1", |array| array.cut("n1"))
        } else {
            self.inject("restore n1", |array| array.release("n1"))
        }
    }

    fn disconnect(&self) {
        self.inject("reconnect n1", |array| array.reconnect("n1"));
    }

    fn delay_writes(&self, is_delayed: bool) {
        let delay_ms = if is_delayed { 1_500 } else { 0 };
        self.inject(&format!("delay-writes {delay_ms}"), |array| {
            array.set_write_delay(Duration::from_millis(delay_ms))
        });
    }

    async fn restart(&mut self) {
        self.inject("restart-target", Array::restart);
    }
}

fn on_file(directory: &tempfile::TempDir) -> Luns {
    let paths = ["lun", "link"].map(|name| directory.path().join(name));
    std::fs::File::create(&paths[0])
        .unwrap()
        .set_len(1 << 30)
        .unwrap();
    std::os::unix::fs::symlink(&paths[0], &paths[1]).unwrap();
    let urls = paths.map(|path| vec![format!("lun:{}", path.display())]);
    Luns::new(urls, Target::File)
}

#[tokio::test]
async fn lun_file() {
    let directory = tempfile::tempdir().unwrap();
    cases::run_all(on_file(&directory), "none").await;
}

#[tokio::test]
async fn lun_file_of_an_idle_guest_is_locked_again_before_the_quorum_is_lost() {
    let directory = tempfile::tempdir().unwrap();
    let (mut luns, mut broker) = (on_file(&directory), Daemon::start().await);
    luns.certify(&mut broker).await;
    let [place, _] = luns.places();
    let (url, path) = (&place.old_host, place.path);
    broker.create(url, path, 8 << 20, 1).await.unwrap();
    let disk = cases::open(url, &place, 1, 1).await;
    disk.write(0, vec![1; 4096].into()).await.unwrap();
    let holder = |log: &BTreeMap<u64, LunRecord>| log[&0].file_named(path).unwrap().holder;
    let own = holder(&luns.log.borrow());

    // As after a change of route, another broker has the file under the guest's token.
    assert!(broker.claim(&place.new_host, path, 1).await.acknowledged);
    let usable = async {
        let mut log = luns.log.subscribe();
        drop(log.wait_for(|it| holder(it) == own).await.unwrap());
        // Its answer shows that the old host's broker has the current record.
        assert!(broker.stat(url, path).await.found);
        luns.freeze_old_host(true);
        disk.write(4 << 20, vec![2; 4096].into()).await.unwrap();
    };
    tokio::time::timeout(PATIENCE, usable).await.unwrap();
}

#[tokio::test]
async fn lun_file_that_is_full_regains_the_pool_of_an_idle_host() {
    let directory = tempfile::tempdir().unwrap();
    let (mut luns, mut broker) = (on_file(&directory), Daemon::start().await);
    luns.certify(&mut broker).await;
    let [place, _] = luns.places();
    let (url, path) = (&place.old_host, place.path);
    broker.create(url, path, 8 << 20, 1).await.unwrap();
    assert!(broker.claim(url, path, 2).await.acknowledged);
    let returned = async {
        let mut log = luns.log.subscribe();
        let granted = log.wait_for(|it| it[&0].hosts.values().any(|host| host.grants > 0));
        drop(granted.await.unwrap());
        (luns.log).send_modify(|it| it.get_mut(&0).unwrap().free = Default::default());
        assert!(broker.claim(&place.new_host, path, 3).await.acknowledged);
        let regranted = log.wait_for(|it| {
            let mut owners = it[&0].hosts.values().filter(|host| !host.pool.is_empty());
            owners.all(|host| host.node == NodeId(2))
        });
        drop(regranted.await.unwrap());
    };
    tokio::time::timeout(PATIENCE, returned).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lun_mock_array() {
    let array = Array::start(&HOSTS, &[("lun", 2 << 30)]);
    let urls = HOSTS.map(|host| vec![format!("lun:/dev/mock/{host}/lun")]);
    cases::run_all(Luns::new(urls, Target::Mock(array)), "scsi-pr").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disks_writes_reach_the_array_together() {
    check_concurrent_writes(false, 128).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lun_uses_threads_if_the_kernel_refuses_aio() {
    check_concurrent_writes(true, 64).await;
}

async fn check_concurrent_writes(refuses_aio: bool, depth: u64) {
    // More than a session has threads.
    const WRITES: u8 = 128;
    let array = Array::start(&HOSTS, &[("lun", 2 << 30)]);
    let urls = HOSTS.map(|host| vec![format!("lun:/dev/mock/{host}/lun")]);
    let (mut luns, mut broker) = (Luns::new(urls, Target::Mock(array)), Daemon::start().await);
    luns.certify(&mut broker).await;
    let Target::Mock(array) = &luns.target else {
        unreachable!()
    };
    let [place, _] = luns.places();
    let url = &place.old_host;
    broker.create(url, place.path, 8 << 20, 1).await.unwrap();
    let disk = cases::open(url, &place, 1, 1).await;
    let refusal = refuses_aio.then(|| array.refuse_aio("n1"));
    disk.write(0, vec![0xff; 1 << 20].into()).await.unwrap();
    assert!(refusal.is_none_or(|marker| !marker.exists()));

    array.hang_at_write("n1", 0);
    let mut writes = tokio::task::JoinSet::new();
    for at in 0..WRITES {
        let (disk, offset) = (disk.clone(), u64::from(at) * 4096);
        writes.spawn(async move { disk.write(offset, vec![at; 4096].into()).await.unwrap() });
    }
    let arrived = || Ok((array.writes("n1").queued >= depth).then_some(()));
    wait_until_blocking("all writes", arrived).unwrap();
    array.release("n1");
    writes.join_all().await;
    let data = disk.read(0, u32::from(WRITES) * 4096).await.unwrap();
    assert!(data.iter().step_by(4096).copied().eq(0..WRITES));
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_mock_array() {
    let array = Array::start(&HOSTS, &[("disk", 64 << 20), ("neighbor", 64 << 20)]);
    let url = |host, name| format!("dev:/dev/mock/{host}/{name}?fence=scsi-pr");
    let urls = HOSTS.map(|host| vec![url(host, "disk"), url(host, "neighbor")]);
    cases::run_all(Luns::new(urls, Target::Mock(array)), "scsi-pr").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the SAN lab"]
async fn lun_lio() {
    cases::run_all(Luns::in_lab("lun512"), "scsi-pr").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the SAN lab"]
async fn lun_sample_lio_4k() {
    let cases = [Case::AfterEviction(Write::Discard), Case::Queued];
    cases::run(Luns::in_lab("lun4k"), "scsi-pr", &cases).await;
}

/// `tgt` forgets its reservations at a restart, and lets an evicted host discard.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the SAN lab"]
async fn lun_sample_tgt_is_not_certified() {
    let cases = [Case::AfterEviction(Write::Discard), Case::IgnoredLease];
    cases::run(Luns::in_lab("tgt"), "none", &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the SAN lab"]
async fn dev_reserved() {
    // A `dev:` address must lie below /dev.
    let url = |host, name| {
        let path = std::fs::canonicalize(format!("/run/san/{host}/{name}")).unwrap();
        format!("dev:{}?fence=scsi-pr", path.display())
    };
    let urls = HOSTS.map(|host| vec![url(host, "lun512"), url(host, "disk")]);
    cases::run_all(Luns::new(urls, Target::Lab), "scsi-pr").await;
}
