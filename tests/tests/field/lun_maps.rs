//! The array requests that a LUN's server needs to load the map of a full disk, and to read a file that it does not hold.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_model::{NodeId, Token};
use futures::future::join_all;
use host_util::lock::MutexExt;
use host_util::testing::{PATIENCE, wait_until, wait_until_blocking};
use lun_layout::{Device, FileId, Lun, Pool, Reader, SEGMENT_BYTES, Segment, Writer};
use lun_server::{Connection, Format, LocalLedger, LunServer, Runtime, Task, View};
use storage_disk::lun::wire::{self, Answer, Failure, Reply, Request, Target};
use tests::full_lun::{FILE, FullLun, IDENTITY};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use uuid::Uuid;

const GIB: u64 = 1 << 30;
const ON_LUN: FileId = FileId {
    head: Segment(0),
    uuid: Uuid::nil(),
};

/// Runs device I/O in order on the test's own thread, so that no count depends on the host's scheduler.
struct Inline;

impl Runtime for Inline {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn sleep_until(&self, deadline: Instant) -> Task {
        Box::pin(tokio::time::sleep_until(deadline.into()))
    }

    fn spawn(&self, task: Task) {
        tokio::spawn(task);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.spawn(Box::pin(async move { work() }));
    }

    fn sleep_blocking(&self, _: Duration) {}

    fn random(&self) -> u64 {
        rand::random_range(1..u64::MAX)
    }
}

fn ledger(node: u64, view: &watch::Sender<View>) -> Arc<LocalLedger> {
    let (node, view) = (NodeId(node), view.clone());
    Arc::new(LocalLedger { node, view })
}

async fn host(lun: &FullLun, ledger: Arc<LocalLedger>) -> (LunServer, Connection) {
    let server = LunServer::start_on(
        &Inline,
        Arc::new(lun.clone()),
        Format::Layout(IDENTITY),
        ledger,
    );
    server.ready(PATIENCE).await.unwrap();
    let client = server.connect();
    (server, client)
}

fn target(token: u32) -> Target {
    Target {
        file: FILE,
        token: Token(token),
    }
}

async fn call(client: &Connection, request: Request) -> Answer {
    client.execute(request, &mut None).await.unwrap()
}

async fn byte_at(client: &Connection, offset: u64, is_guest: bool) -> Result<u8, Failure> {
    let (target, length, mut data) = (target(1), 4096, None);
    let read = Request::Read {
        target,
        offset,
        length,
        is_guest,
    };
    client.execute(read, &mut data).await?;
    Ok(data.unwrap()[0])
}

/// Records the length of each read from now on.
fn record_reads(lun: &FullLun) -> Arc<Mutex<Vec<usize>>> {
    let reads = Arc::new(Mutex::new(Vec::new()));
    let shared = reads.clone();
    lun.before_reads(move |_, length| shared.locked().push(length));
    reads
}

/// Counts the records that were read for maps. A check reads single ones.
fn loaded_records(reads: &Mutex<Vec<usize>>) -> usize {
    reads
        .locked()
        .iter()
        .filter(|it| **it > 4096)
        .sum::<usize>()
        / 4096
}

fn open(lun: &FullLun) -> Lun {
    Lun::open(Arc::new(lun.clone()), IDENTITY).unwrap()
}

/// Takes segment 1 from the disk without the server's knowledge, and writes other data to it.
fn reuse_segment(lun: &FullLun) {
    let reader = Reader::open(&open(lun), ON_LUN).unwrap();
    let writer = Writer::claim(reader, Pool::default(), 1).unwrap();
    writer.discard(SEGMENT_BYTES, SEGMENT_BYTES).unwrap();
    assert!(writer.release(Segment(1)).unwrap().1);
    lun.write_at(&[9; 4096], 3 * SEGMENT_BYTES).unwrap();
}

#[test]
fn the_largest_disk_loads_in_large_concurrent_reads() {
    check_load(64 << 40);
}

#[test]
fn a_map_loads_in_large_concurrent_reads() {
    check_load(768 * GIB);
}

fn check_load(bytes: u64) {
    let lun = FullLun::new(bytes);
    let (reads, waiting) = (Arc::new(AtomicUsize::new(0)), AtomicUsize::new(0));
    let counted = reads.clone();
    lun.before_reads(move |offset, _| {
        counted.fetch_add(1, Ordering::SeqCst);
        // The window has its full size by the third table.
        if offset / SEGMENT_BYTES == 1 + 2 * 8193 {
            waiting.fetch_add(1, Ordering::SeqCst);
            let overlap = || Ok((waiting.load(Ordering::SeqCst) >= 16).then_some(()));
            wait_until_blocking("16 reads in flight", overlap).unwrap();
        }
    });
    let mut reader = Reader::open(&open(&lun), ON_LUN).unwrap();
    // 1 MiB of records describes 8 GiB.
    let reads_max = (bytes / (8 * GIB)) as usize + 16;
    assert!(reads.load(Ordering::SeqCst) < reads_max, "{reads:?}");
    assert_eq!(reader.used_bytes().unwrap(), bytes);
    let mut last = [0];
    reader.read_at(&mut last, bytes - 1).unwrap();
    assert_eq!(last, [1]);
}

#[tokio::test]
async fn each_host_loads_a_map_once_and_not_during_a_cutover() {
    let (lun, log) = (FullLun::new(32 * GIB), watch::Sender::default());
    let (_first, source) = host(&lun, ledger(1, &log)).await;
    let (_second, destination) = host(&lun, ledger(2, &log)).await;
    let reads = record_reads(&lun);
    let start = [Request::Claim(target(2)), Request::Measure(FILE)];
    join_all(start.map(|it| call(&source, it))).await;
    assert_eq!(
        call(&source, Request::Measure(FILE)).await,
        Answer::Bytes(32 * GIB)
    );
    assert_eq!(loaded_records(&reads), 1023);
    call(&destination, Request::Measure(FILE)).await;

    let reads = record_reads(&lun);
    call(&destination, Request::Claim(target(3))).await;
    // The migration is aborted.
    call(&source, Request::Claim(target(4))).await;
    assert_eq!(loaded_records(&reads), 0);
}

#[tokio::test]
async fn a_destination_follows_a_release_before_the_cutover() {
    let (lun, log) = (FullLun::new(32 * GIB), watch::Sender::default());
    // The source does not know of the release, and so reloads its own map after its turn.
    let (_first, source) = host(&lun.for_another_host(), ledger(1, &log)).await;
    let (_second, destination) = host(&lun, ledger(2, &log)).await;
    call(&source, Request::Claim(target(1))).await;
    call(&destination, Request::Measure(FILE)).await;
    reuse_segment(&lun);
    let reads = record_reads(&lun);
    let reloaded = async || Ok((loaded_records(&reads) > 0).then_some(()));
    wait_until("the new map", reloaded).await.unwrap();

    let reads = record_reads(&lun);
    call(&destination, Request::Claim(target(2))).await;
    assert_eq!(loaded_records(&reads), 0);
}

#[tokio::test]
async fn concurrent_reads_cost_about_one_array_read_each() {
    for (reader, is_held, is_guest, offset, check_reads) in [
        ("a guest's own disk", true, true, 0, 0),
        ("an image", false, true, 0, 1),
        ("the end of an image", false, true, GIB - 4096, 3),
        ("the backup of a stopped VM", false, false, 0, 1),
        ("the backup of a running VM", true, false, 0, 1),
    ] {
        let lun = FullLun::new(GIB);
        let (_server, client) = host(&lun, ledger(1, &watch::Sender::default())).await;
        if is_held {
            call(&client, Request::Claim(target(1))).await;
        }
        byte_at(&client, offset, is_guest).await.unwrap();
        for (depth, checks_max) in [(1, 1), (16, 2)] {
            let reads = record_reads(&lun);
            let all = join_all((0..depth).map(|_| byte_at(&client, offset, is_guest)));
            assert_eq!(
                tokio::task::coop::unconstrained(all).await,
                vec![Ok(1); depth]
            );
            let count = reads.locked().len();
            assert!(
                count <= depth + checks_max * check_reads,
                "{reader}: {count} array reads for {depth}"
            );
        }
    }
}

#[tokio::test]
async fn a_read_never_returns_the_next_user_of_its_segment() {
    for expected in [Ok(0), Err(Failure::NotFound)] {
        let lun = FullLun::new(GIB);
        let (_server, client) = host(&lun, ledger(1, &watch::Sender::default())).await;
        assert_eq!(byte_at(&client, SEGMENT_BYTES, true).await, Ok(1));
        let (other, deletes) = (lun.clone(), expected.is_err());
        lun.before_reads(move |offset, _| {
            if offset == 3 * SEGMENT_BYTES {
                other.before_reads(|_, _| {});
                if deletes {
                    open(&other).delete(ON_LUN, 1).unwrap();
                } else {
                    reuse_segment(&other);
                }
            }
        });
        let all = join_all((0..4).map(|_| byte_at(&client, SEGMENT_BYTES, true)));
        assert_eq!(all.await, vec![expected; 4]);
    }
}

#[tokio::test]
async fn a_client_hears_of_a_load_that_makes_progress() -> anyhow::Result<()> {
    let (lun, log) = (FullLun::new(4 * GIB), watch::Sender::default());
    let server = LunServer::start(
        Arc::new(lun.clone()),
        Format::Layout(IDENTITY),
        ledger(1, &log),
    );
    server.ready(PATIENCE).await?;
    // The second window waits until the test ends.
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    let ended = Mutex::new(ended);
    lun.before_reads(move |offset, _| {
        if offset > SEGMENT_BYTES + 4096 {
            let _ = ended.locked().recv();
        }
    });
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut client = TcpStream::connect(listener.local_addr()?).await?;
    tokio::spawn(server.serve(listener.accept().await?.0.into()));
    let message = serde_json::to_vec(&Request::Measure(FILE))?;
    client.write_u64(1).await?;
    client.write_u32(message.len() as u32).await?;
    client.write_u32(0).await?;
    client.write_all(&message).await?;
    let frame = tokio::time::timeout(PATIENCE, wire::read_message::<Reply>(&mut client, 4096));
    assert_eq!(frame.await??.id, wire::PROGRESS_ID);
    Ok(())
}
