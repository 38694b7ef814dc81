use std::cell::Cell;

use bytes::Bytes;
use cluster_model::ids::Token;
use host_util::testing::PATIENCE;
use nbd::NbdDisk;
use nfs_server::{Config, Server};
use storage_disk::store::{NewDisk, Store, VolumeRef};
use storage_disk::watched::WatchedDisk;

use super::*;
use crate::disk_server::{RequestGate, for_qemu, socket_pair};

const TOKEN: Token = Token(5);

/// An NFS server with one disk.
struct Storage {
    spec: DiskSpec,
    _server: Server,
    _root: tempfile::TempDir,
}

impl Storage {
    async fn start() -> Storage {
        let root = tempfile::tempdir().unwrap();
        let config = Config::new("127.0.0.1:0".parse().unwrap(), root.path());
        let server = nfs_server::start(config).await.unwrap();
        let volume = VolumeRef::parse(&server.url(), "", "test", 60_000).unwrap();
        let disk = NewDisk {
            path: "disk.raw".parse().unwrap(),
            size_bytes: 1 << 20,
            token: TOKEN,
            since: TOKEN,
            source: None,
        };
        let store = Store::new(Dialer::default());
        store.adopt(&volume, "1111").await.unwrap();
        store.create_disk(&volume, &disk).await.unwrap();
        Storage {
            spec: DiskSpec::new(server.url().parse().unwrap(), disk.path, 1000, TOKEN),
            _server: server,
            _root: root,
        }
    }
}

/// Opens and serves a disk as the QEMU driver does, and returns QEMU's end of the connection.
async fn serve(thread: &DiskThread, spec: &DiskSpec, closed: CancellationToken) -> UnixStream {
    let disk = thread.open(spec, &Dialer::default()).await.unwrap();
    let (disk, gate) = (WatchedDisk::new(disk, Vec::new()), RequestGate::default());
    gate.allow();
    let served = for_qemu(&Arc::new(disk), &Arc::new(gate), None);
    let (near, far) = socket_pair().unwrap();
    thread.serve(closed, near, served, false).unwrap();
    far
}

async fn write_and_read(socket: UnixStream, value: u8) -> NbdDisk {
    socket.set_nonblocking(true).unwrap();
    let socket = tokio::net::UnixStream::from_std(socket).unwrap();
    let client = NbdDisk::connect(socket, "").await.unwrap();
    let data = Bytes::from(vec![value; 4096]);
    client.write(0, data.clone()).await.unwrap();
    assert_eq!(client.read(0, 4096).await.unwrap(), data);
    client
}

/// Returns a future that waits until the thread has exited.
fn exit_of(thread: &DiskThread) -> impl Future<Output = ()> + use<> {
    thread_local!(static RUNNING: Cell<Option<oneshot::Sender<()>>> = const { Cell::new(None) });
    let (running, exited) = oneshot::channel();
    thread.runtime.spawn(async { RUNNING.set(Some(running)) });
    async {
        let exited = tokio::time::timeout(PATIENCE, exited).await;
        exited.expect("the thread has not ended").unwrap_err();
    }
}

#[tokio::test]
async fn requests_need_no_other_thread() {
    let storage = Storage::start().await;
    let spec = storage.spec.clone();
    // The monitor's runtime and the thread's handle are both gone before the first request.
    let socket = tokio::task::spawn_blocking(move || {
        let monitor = Builder::new_current_thread().enable_all().build().unwrap();
        let thread = monitor.block_on(DiskThread::start()).unwrap();
        monitor.block_on(serve(&thread, &spec, CancellationToken::new()))
    });
    write_and_read(socket.await.unwrap(), 1).await;
}

#[tokio::test]
async fn thread_ends_with_each_of_100_disks() {
    let storage = Storage::start().await;
    for value in 0..100 {
        let (thread, closed) = (DiskThread::start().await.unwrap(), CancellationToken::new());
        let exit = exit_of(&thread);
        let socket = serve(&thread, &storage.spec, closed.clone()).await;
        drop(thread);
        let _connected = write_and_read(socket, value).await;
        closed.cancel();
        exit.await;
    }
}

#[tokio::test]
async fn thread_ends_with_a_held_disk_whose_queue_is_full() {
    let storage = Storage::start().await;
    let thread = DiskThread::start().await.unwrap();
    let exit = exit_of(&thread);
    let disk = thread.open(&storage.spec, &Dialer::default()).await;
    let (disk, data) = (disk.unwrap(), Bytes::from(vec![1; 1 << 20]));
    disk.hold();
    for _ in 0..100 {
        assert!(futures::poll!(disk.write(0, data.clone())).is_pending());
    }
    drop((disk, thread));
    exit.await;
}

#[tokio::test]
async fn probe_and_hold_do_not_wait_for_a_busy_thread() {
    let storage = Storage::start().await;
    let thread = DiskThread::start().await.unwrap();
    let disk = thread.open(&storage.spec, &Dialer::default()).await;
    let disk = disk.unwrap();
    let (blocked, is_blocked) = oneshot::channel();
    let (_unblock, unblocked) = std::sync::mpsc::channel::<()>();
    thread.runtime.spawn(async move {
        blocked.send(()).unwrap();
        unblocked.recv().unwrap_err();
    });
    is_blocked.await.unwrap();
    let probed = tokio::time::timeout(PATIENCE, disk.probe_fence()).await;
    assert_eq!(probed, Ok(Ok(TOKEN)));
    disk.hold();
    assert!(disk.is_held());
}
