//! The cases. In each, an old host loses a disk to a new one, and must not change the new owner's data.
//!
//! On a fenced volume, the old host does not cooperate. On any other, it holds its disk, as an expired lease makes it do.

mod deletion;
mod holes;
mod liveness;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_model::ids::Token;
use host_util::testing::wait_until;
use proto::broker::StatDisksRequest;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{
    Disk, DiskError, DiskSpec, DiskState, DrainError, RekeyReason, open_disk,
};
use storage_disk::relay::Relay;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::{Fixture, Place};
use crate::common::{self, Daemon};

const DISK_BYTES: u64 = 1 << 20;
const BLOCK_BYTES: u32 = 4_096;
/// The number of blocks that both owners write.
const BLOCKS: u32 = 32;
const OLD_DATA: u8 = 0xaa;
const OLD_UID: u32 = 60_001;
const NEW_UID: u32 = 60_002;
/// The limit of one case, on a heavily loaded host.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug)]
pub enum Write {
    Data,
    Zeroes { may_free: bool },
    Discard,
}

#[derive(Clone, Copy, Debug)]
pub enum Case {
    AfterEviction(Write),
    InProgress,
    Queued,
    Reconnect,
    ServerRestart,
    IgnoredLease,
    Probe,
    Heartbeat,
    Holes,
    Deletion,
}

/// `class` is the fence class that certification must assign.
pub async fn run_all<F: Fixture>(fixture: F, class: &str) {
    let cases = [
        Case::Heartbeat,
        Case::Holes,
        Case::Deletion,
        Case::Probe,
        Case::AfterEviction(Write::Data),
        Case::AfterEviction(Write::Zeroes { may_free: false }),
        Case::AfterEviction(Write::Zeroes { may_free: true }),
        Case::AfterEviction(Write::Discard),
        Case::InProgress,
        Case::Queued,
        Case::Reconnect,
        Case::ServerRestart,
        Case::IgnoredLease,
    ];
    run(fixture, class, &cases).await;
}

pub async fn run<F: Fixture>(fixture: F, class: &str, cases: &[Case]) {
    let mut suite = Suite::certify(fixture, class).await;
    let neighbor = open(&suite.neighbor.old_host, &suite.neighbor, OLD_UID, 1).await;
    for &case in cases {
        println!("{case:?}");
        let run = async {
            suite.run(case).await;
            // The old host's other disk keeps working under its first token. A read comes first, because a write on a
            // connection that has just broken would be in doubt.
            let data = suite.new_data();
            let works = async {
                read(&neighbor).await;
                fill(&neighbor, data.clone()).await;
                assert!(read(&neighbor).await == data);
            };
            let may_rekey = matches!(case, Case::Reconnect | Case::ServerRestart);
            tokio::select! {
                () = works => {}
                () = suite.rekey(&neighbor), if may_rekey && suite.fixture.has_sessions() => {}
            }
        };
        tokio::time::timeout(TIMEOUT, run).await.unwrap();
    }
}

struct Suite<F> {
    fixture: F,
    broker: Daemon,
    disk: Place,
    neighbor: Place,
    is_fenced: bool,
    settle_time: Duration,
    token: u32,
}

impl<F: Fixture> Suite<F> {
    async fn certify(mut fixture: F, class: &str) -> Suite<F> {
        let (mut broker, [disk, neighbor]) = (Daemon::start().await, fixture.places());
        let certificate = fixture.certify(&mut broker).await;
        assert_eq!(certificate.fence_class, class, "{}", certificate.report);
        for Place { new_host, path, .. } in [&disk, &neighbor] {
            if !broker.stat(new_host, path).await.found {
                broker.create(new_host, path, DISK_BYTES, 1).await.unwrap();
            }
            assert!(broker.claim(new_host, path, 1).await.acknowledged);
        }
        Suite {
            fixture,
            broker,
            disk,
            neighbor,
            is_fenced: certificate.fence_class != "none",
            settle_time: Duration::from_millis(certificate.settle_ms.into()),
            token: 1,
        }
    }

    async fn run(&mut self, case: Case) {
        match case {
            Case::Holes => return self.copies_read_only_the_data().await,
            Case::Deletion => return self.concurrent_deletions_all_succeed().await,
            Case::Probe => return self.probe_succeeds_only_for_the_owner().await,
            Case::Heartbeat => return self.heartbeat_reaches_another_host().await,
            _ => {}
        }
        let needs_server = matches!(case, Case::Queued | Case::Reconnect | Case::ServerRestart);
        if needs_server && !self.fixture.has_server() {
            return println!("  does not apply without a server");
        }
        self.claim().await;
        let mut old = open(&self.disk.old_host, &self.disk, OLD_UID, self.token).await;
        fill(&old, blocks(OLD_DATA, BLOCKS)).await;

        let mut writes = JoinSet::new();
        match case {
            Case::InProgress => {
                self.fixture.delay_writes(true);
                flood(&old, &mut writes).await;
            }
            Case::Queued => {
                self.fixture.set_stalled(true);
                writes.spawn(write(old.clone(), Write::Data));
                until(async || old.writes_unanswered()).await;
            }
            _ => {}
        }
        let is_frozen = self.is_fenced && self.fixture.freeze_old_host(true);
        let new = self.take_over(&old, matches!(case, Case::InProgress)).await;
        match case {
            Case::InProgress => self.fixture.delay_writes(false),
            Case::Queued => {
                // A host that has learned of its eviction tries to rejoin while the write is still queued.
                self.fixture.freeze_old_host(false);
                if is_frozen {
                    self.broker.stat(&self.disk.old_host, self.disk.path).await;
                }
                self.fixture.set_stalled(false);
            }
            Case::AfterEviction(kind) => drop(writes.spawn(write(old.clone(), kind))),
            Case::Reconnect | Case::ServerRestart => {
                match case {
                    Case::Reconnect => self.fixture.disconnect(),
                    _ => self.fixture.restart().await,
                }
                // Only a new connection shows the server's decision. The broken one would leave the write in doubt.
                if !is_frozen {
                    old = open(&self.disk.old_host, &self.disk, OLD_UID, self.token - 1).await;
                }
                writes.spawn(write(old.clone(), Write::Data));
            }
            Case::IgnoredLease => {
                old.release();
                writes.spawn(write(old.clone(), Write::Data));
            }
            Case::Probe | Case::Heartbeat | Case::Holes | Case::Deletion => unreachable!(),
        }
        if is_frozen {
            // The host does not know of its eviction, so only the array can have stopped its write.
            self.wait_for_outcome(&old, &mut writes, |state| *state != DiskState::Ready)
                .await;
            assert!(read(&new).await == self.new_data());
            self.fixture.freeze_old_host(false);
        }
        let is_refused = |state: &DiskState| match state {
            DiskState::NeedsRekey {
                reason: RekeyReason::Refused { .. },
                ..
            } => true,
            // The wait for a queued write may exceed the call timeout, and an ended session need not learn why.
            DiskState::NeedsRekey { .. } => is_frozen || self.fixture.has_sessions(),
            _ => false,
        };
        if !writes.is_empty() {
            self.wait_for_outcome(&old, &mut writes, is_refused).await;
        }
        if is_frozen {
            // This is answered only after the host has drained its writes and rejoined.
            until(async || {
                self.broker
                    .client
                    .clone()
                    .stat_disks(stat(&self.disk))
                    .await
                    .unwrap()
                    .get_ref()
                    .stats[0]
                    .found
            })
            .await;
        }
        // The overwrite on an unfenced volume also proves that this check can fail.
        let is_protected =
            self.is_fenced || self.fixture.checks_tokens() || !matches!(case, Case::IgnoredLease);
        let expected = self.new_data();
        if matches!(case, Case::ServerRestart) && self.fixture.has_sessions() {
            self.claim().await;
            new.rekey(Token(self.token), TIMEOUT).await.unwrap();
        }
        assert_eq!(read(&new).await == expected, is_protected);
        writes.shutdown().await;
        self.check_liveness(&old, &new).await;
    }

    /// Gives the neighbor a new token whenever it needs one, for ever.
    async fn rekey(&mut self, neighbor: &Arc<dyn Disk>) {
        let (mut status, Place { old_host, path, .. }) = (neighbor.watch(), &self.neighbor);
        loop {
            let lost = status.wait_for(|it| matches!(it.state, DiskState::NeedsRekey { .. }));
            let token = lost.await.unwrap().token.0 + 1;
            let claim = self.broker.claim(old_host, path, token).await;
            assert!(claim.acknowledged, "{claim:?}");
            neighbor.rekey(Token(token), TIMEOUT).await.unwrap();
        }
    }

    async fn claim(&mut self) {
        self.token += 1;
        let claim = self
            .broker
            .claim(&self.disk.new_host, self.disk.path, self.token)
            .await;
        assert!(claim.acknowledged, "{claim:?}");
    }

    /// Claims, settles and verifies as a failover does, and overwrites the old owner's data.
    async fn take_over(&mut self, old: &Arc<dyn Disk>, settles: bool) -> Arc<dyn Disk> {
        if !self.is_fenced {
            old.hold();
            until(async || !old.writes_unanswered()).await;
        }
        self.claim().await;
        if settles {
            // This is the protocol's own wait, whose certified length is under test.
            tokio::time::sleep(self.settle_time).await;
        }
        let verified = self
            .broker
            .verify(&self.disk.new_host, self.disk.path, self.token)
            .await;
        assert!(verified.ok, "{verified:?}");
        let new = open(&self.disk.new_host, &self.disk, NEW_UID, self.token).await;
        assert!(
            read(&new).await == blocks(OLD_DATA, BLOCKS),
            "flushed data was lost"
        );
        fill(&new, self.new_data()).await;
        new
    }

    /// Waits until a write of the old owner has completed, is refused by the server, or waits for its held disk.
    async fn wait_for_outcome(
        &self,
        old: &Arc<dyn Disk>,
        writes: &mut Writes,
        is_refused: impl Fn(&DiskState) -> bool,
    ) {
        let mut status = old.watch();
        let refused = status.wait_for(|status| is_refused(&status.state));
        // A drain that begins before the write arrives would wait for it.
        let glance = Duration::from_millis(100);
        let waits = until(async || old.drain(glance).await == Err(DrainError::Held));
        tokio::select! {
            Some(ended) = writes.join_next() => ended.unwrap().unwrap(),
            refused = refused => drop(refused.unwrap()),
            () = waits, if old.is_held() => {}
        }
    }

    /// The new owner's data, which differs from case to case.
    fn new_data(&self) -> Bytes {
        blocks(self.token as u8, BLOCKS)
    }
}

type Writes = JoinSet<Result<(), DiskError>>;

pub async fn open(url: &str, place: &Place, uid: u32, token: u32) -> Arc<dyn Disk> {
    let relay = common::relay(url)
        .map(|it| Relay::parse(&it.address, &it.certificate, &it.ticket).unwrap());
    let spec = DiskSpec {
        relay,
        ..DiskSpec::new(
            url.parse().unwrap(),
            place.path.parse().unwrap(),
            uid,
            Token(token),
        )
    };
    open_disk(&spec, &Dialer::default()).await.unwrap()
}

fn stat(place: &Place) -> StatDisksRequest {
    StatDisksRequest {
        files: vec![common::file(&place.old_host, place.path)],
    }
}

fn blocks(value: u8, count: u32) -> Bytes {
    vec![value; (count * BLOCK_BYTES) as usize].into()
}

async fn read(disk: &Arc<dyn Disk>) -> Bytes {
    disk.read(0, BLOCKS * BLOCK_BYTES).await.unwrap()
}

async fn fill(disk: &Arc<dyn Disk>, data: Bytes) {
    disk.write(0, data).await.unwrap();
    disk.flush().await.unwrap();
}

async fn write(disk: Arc<dyn Disk>, kind: Write) -> Result<(), DiskError> {
    match kind {
        Write::Data => disk.write(0, blocks(OLD_DATA, 1)).await,
        Write::Zeroes { may_free } => disk.write_zeroes(0, DISK_BYTES, may_free).await,
        Write::Discard => disk.discard(0, DISK_BYTES).await,
    }
}

/// Starts an endless writer for each block, and waits until they are busy.
async fn flood(disk: &Arc<dyn Disk>, writes: &mut Writes) {
    let completed = Arc::new(Semaphore::new(0));
    for block in 0..BLOCKS {
        let (disk, completed) = (disk.clone(), completed.clone());
        writes.spawn(async move {
            loop {
                disk.write((block * BLOCK_BYTES).into(), blocks(OLD_DATA, 1))
                    .await?;
                completed.add_permits(1);
            }
        });
    }
    drop(completed.acquire_many(2 * BLOCKS).await.unwrap());
}

async fn until(condition: impl AsyncFn() -> bool) {
    let holds = async || Ok(condition().await.then_some(()));
    wait_until("the case's next step", holds).await.unwrap();
}
