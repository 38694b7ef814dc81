use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};

use host_util::testing::{PATIENCE, wait_until};
use tokio::io::{AsyncReadExt, copy};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::*;
use crate::admission;
use crate::error::{ReceiveError, SendError};
use crate::frame::{Frame, Kind};
use crate::net::{BoxStream, Connector, TcpAcceptor, TcpConnector};
use crate::options::{Credentials, ReceiveOptions, SendOptions, Ticket};
use crate::wire::split;

const PIECE: usize = 64 << 10;
const PIECES: usize = 256;
const CREDENTIALS: Credentials = Credentials {
    migration_id: 7,
    ticket: Ticket([5; 32]),
};

/// An in-memory disk with dirty tracking.
struct Disk {
    bytes: Mutex<Vec<u8>>,
    left: Mutex<BTreeSet<usize>>,
    more: Notify,
    limit: AtomicU64,
    full: bool,
    /// The search for data lasts while a test holds this lock.
    search: tokio::sync::Mutex<()>,
}

impl Disk {
    fn new(fill: impl Fn(usize) -> u8) -> Arc<Disk> {
        Arc::new(Disk {
            bytes: Mutex::new((0..PIECES * PIECE).map(|at| fill(at / PIECE)).collect()),
            left: Mutex::new((0..PIECES).collect()),
            more: Notify::new(),
            limit: AtomicU64::new(u64::MAX),
            full: false,
            search: tokio::sync::Mutex::new(()),
        })
    }

    fn bytes(&self) -> MutexGuard<'_, Vec<u8>> {
        self.bytes.lock().unwrap()
    }

    /// Simulates a guest write, unless the guest is throttled.
    fn change(&self, piece: usize, value: u8) {
        if DiskSource::left_bytes(self) > self.limit.load(Ordering::SeqCst) {
            return;
        }
        self.bytes()[piece * PIECE..][..PIECE].fill(value);
        self.left.lock().unwrap().insert(piece);
        self.more.notify_one();
    }
}

#[async_trait]
impl DiskSource for Disk {
    fn size_bytes(&self) -> u64 {
        (PIECES * PIECE) as u64
    }

    async fn find_data(&self) {
        drop(self.search.lock().await);
    }

    fn take(&self, _: u64) -> Option<(u64, u64)> {
        let piece = self.left.lock().unwrap().pop_first()?;
        Some(((piece * PIECE) as u64, PIECE as u64))
    }

    fn put_back(&self, offset: u64, _: u64) {
        self.left.lock().unwrap().insert(offset as usize / PIECE);
    }

    fn left_bytes(&self) -> u64 {
        (self.left.lock().unwrap().len() * PIECE) as u64
    }

    async fn more(&self) {
        while self.left_bytes() == 0 {
            self.more.notified().await;
        }
    }

    fn hold_back(&self, limit_bytes: Option<u64>) {
        let limit = limit_bytes.unwrap_or(u64::MAX);
        self.limit.store(limit, Ordering::SeqCst);
    }

    fn held_back_us(&self) -> u64 {
        0
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Option<Bytes>, HostError> {
        // The data may be stale by the time it is sent.
        let data = Bytes::copy_from_slice(&self.bytes()[offset as usize..][..length as usize]);
        tokio::task::yield_now().await;
        let blank = offset == 0 && data.iter().all(|byte| *byte == 0);
        Ok((!blank).then_some(data))
    }
}

#[async_trait]
impl DiskSink for Disk {
    fn size_bytes(&self) -> u64 {
        (PIECES * PIECE) as u64
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), HostError> {
        if self.full {
            return Err("the volume is full".into());
        }
        tokio::task::yield_now().await;
        self.bytes()[offset as usize..][..data.len()].copy_from_slice(&data);
        Ok(())
    }

    async fn flush(&self) -> Result<(), HostError> {
        Ok(())
    }
}

/// A connector whose first connections break in the middle of the copy.
struct Breaking {
    inner: TcpConnector,
    breaks: AtomicUsize,
}

#[async_trait]
impl Connector for Breaking {
    async fn connect(&self, channel: u16) -> io::Result<BoxStream> {
        let breaks = self.breaks.load(Ordering::SeqCst) > 0;
        let far = self.inner.connect(channel).await?;
        if !breaks {
            return Ok(far);
        }
        self.breaks.fetch_sub(1, Ordering::SeqCst);
        let (near, middle) = tokio::io::duplex(1 << 20);
        tokio::spawn(async move {
            let (sent, mut to_near) = tokio::io::split(middle);
            let (mut replies, mut to_far) = tokio::io::split(far);
            let mut first = sent.take(3 << 20);
            tokio::select! {
                _ = copy(&mut first, &mut to_far) => {}
                _ = copy(&mut replies, &mut to_near) => {}
            }
        });
        Ok(Box::new(near))
    }
}

fn send_options() -> SendOptions {
    SendOptions {
        dead_after: PATIENCE,
        setup_timeout: PATIENCE,
        ..SendOptions::default()
    }
}

/// Starts a destination with these disks.
async fn destination(
    disks: Vec<Arc<dyn DiskSink>>,
) -> (TcpConnector, JoinHandle<Result<(), ReceiveError>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let connector = TcpConnector::new(vec![listener.local_addr().unwrap()]);
    let (streams, taken) = mpsc::channel(1);
    let options = ReceiveOptions {
        handshake_timeout: PATIENCE,
        ..ReceiveOptions::default()
    };
    let taking = tokio::spawn(async move {
        let (admitted, _visitors) = mpsc::channel(1);
        let acceptor = Arc::new(TcpAcceptor { listener });
        tokio::select! {
            () = admission::run(acceptor, CREDENTIALS, options, Some(streams), admitted) => panic!("the door is shut"),
            taken = take_disks(taken, disks) => taken,
        }
    });
    (connector, taking)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_survives_writes_and_broken_links() {
    // Every third piece is blank at first.
    let here = [
        Disk::new(|piece| if piece % 3 == 0 { 0 } else { piece as u8 }),
        Disk::new(|_| 1),
    ];
    let there = [Disk::new(|_| 0), Disk::new(|_| 0)];
    let sinks = there.iter().map(|disk| disk.clone() as Arc<dyn DiskSink>);
    let (inner, _taking) = destination(sinks.collect()).await;
    let connector = Breaking {
        inner,
        breaks: AtomicUsize::new(2),
    };
    let sources = here.iter().map(|disk| disk.clone() as Arc<dyn DiskSource>);
    let (status, mut seen) = watch::channel(CopyStatus::default());
    let finish = Finish::new();
    let copying = tokio::spawn(copy_disks(
        Arc::new(connector),
        CREDENTIALS,
        sources.collect(),
        send_options(),
        status,
        finish.clone(),
    ));
    let mut number = 0_usize;
    while seen.borrow_and_update().stage == CopyStage::Copying || number < 2_000 {
        number += 1;
        let value = if number.is_multiple_of(5) {
            0
        } else {
            number as u8
        };
        here[number % 2].change(number * 31 % PIECES, value);
        tokio::task::yield_now().await;
        assert!(!copying.is_finished(), "{:?}", copying.await);
    }
    finish.cancel();
    copying.await.unwrap().unwrap();
    assert_eq!(seen.borrow().stage, CopyStage::Whole);
    assert!(seen.borrow().links_lost > 0, "nothing broke");
    for (here, there) in here.iter().zip(&there) {
        assert!(*here.bytes() == *there.bytes(), "the copy is another one");
    }
}

#[tokio::test]
async fn search_for_data_reports_progress_before_the_copy() {
    let (here, there) = (Disk::new(|_| 1), Disk::new(|_| 0));
    let (connector, _taking) = destination(vec![there.clone()]).await;
    let (status, mut seen) = watch::channel(CopyStatus::default());
    let (search, finish) = (here.search.lock().await, Finish::new());
    let copying = tokio::spawn(copy_disks(
        Arc::new(connector),
        CREDENTIALS,
        vec![here.clone()],
        send_options(),
        status,
        finish.clone(),
    ));
    for left in [2, 1] {
        here.left.lock().unwrap().retain(|piece| *piece < left);
        let reported = seen.wait_for(|it| it.copied_bytes >= ((PIECES - left) * PIECE) as u64);
        let reported = *reported.await.unwrap();
        assert_eq!(reported.left_bytes, (left * PIECE) as u64);
        assert_eq!(reported.stage, CopyStage::Copying);
    }
    drop(search);
    let mirrored = seen.wait_for(|it| it.stage == CopyStage::Mirrored);
    drop(mirrored.await.unwrap());
    finish.cancel();
    copying.await.unwrap().unwrap();
    assert_eq!(there.bytes()[PIECE - 1..=PIECE], [1, 0]);
}

#[tokio::test]
async fn source_receives_the_rejection_reason() {
    let full = Arc::new(Disk {
        full: true,
        ..Arc::into_inner(Disk::new(|_| 0)).unwrap()
    });
    let copy = async |connector: TcpConnector, credentials| {
        let status = watch::Sender::new(CopyStatus::default());
        let disks: Vec<Arc<dyn DiskSource>> = vec![Disk::new(|_| 1)];
        let (options, finish) = (send_options(), Finish::new());
        copy_disks(
            Arc::new(connector),
            credentials,
            disks,
            options,
            status,
            finish,
        )
        .await
    };
    let (connector, taking) = destination(vec![full]).await;
    let refused = copy(connector, CREDENTIALS).await.unwrap_err();
    assert!(
        matches!(&refused, SendError::Destination(why) if why.contains("the volume is full")),
        "{refused}"
    );
    assert!(taking.await.unwrap().is_err());

    let (connector, _taking) = destination(vec![Disk::new(|_| 0)]).await;
    let guessed = Credentials {
        ticket: Ticket([6; 32]),
        ..CREDENTIALS
    };
    let refused = copy(connector, guessed).await.unwrap_err();
    assert!(matches!(refused, SendError::Destination(_)), "{refused}");
}

#[tokio::test]
async fn no_heartbeat_precedes_the_first_reply() {
    let (near, far) = tokio::io::duplex(1 << 10);
    let (_, writer) = split(Box::new(near), PATIENCE);
    let (mut reader, _writer) = split(Box::new(far), PATIENCE);
    let (answers, outgoing) = mpsc::channel(1);
    let answering = tokio::spawn(receive::answer(writer, outgoing));
    // Give the task a chance to send something else first.
    tokio::task::yield_now().await;
    answers.send(Frame::new(Kind::Ready, &[])).await.unwrap();
    assert!(reader.expect(Kind::Ready).await.is_ok());
    assert!(reader.expect(Kind::Heartbeat).await.is_ok());
    drop(answers);
    answering.await.unwrap();
}

#[tokio::test]
async fn a_read_ends_while_nothing_polls_it() {
    let disk = Disk::new(|_| 1);
    let read = send::read(disk.clone(), (0, 0, 1));
    let has_ended = async || Ok((Arc::strong_count(&disk) == 1).then_some(()));
    wait_until("the read ends", has_ended).await.unwrap();
    assert_eq!(read.await.1.unwrap(), Some(Bytes::from_static(&[1])));
}
