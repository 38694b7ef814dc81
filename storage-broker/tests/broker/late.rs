//! Scenarios in which a call that changes a volume is executed late, after its sender stalled or gave up.
//!
//! Each scenario delays the calls in turn, so that every step is the late one once.

use std::path::Path;
use std::sync::{Arc, Mutex};

use cluster_model::ids::Token;
use host_util::testing::PATIENCE;
use nfs3_types::nfs3::{self, NFS_PROGRAM};
use storage_disk::dialer::Dialer;
use storage_disk::disk::{Disk, DiskSpec, open_disk};
use storage_disk::fence::{self, Claimed, DISK_MODE};
use storage_disk::nfs::mount;
use storage_disk::store::{DiskStat, DiskToDelete, NewDisk, Source, Store, VolumeError, VolumeRef};
use storage_disk::volume::{DiskPath, VolumeAddress};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use crate::common::{BROKER_UID, CLUSTER};

const DISK_BYTES: u64 = 1 << 20;

/// The behavior of the delayed call's sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sender {
    /// The sender waits for the reply and continues.
    Stalled,
    /// The sender loses its connection, but the call is still executed.
    GaveUp,
}

/// An instruction to delay the call that follows `after` modifying calls.
struct Hold {
    after: usize,
    sender: Sender,
    reached: oneshot::Sender<()>,
    release: oneshot::Receiver<()>,
    executed: oneshot::Sender<()>,
}

/// The test's ends of a [`Hold`].
struct Held {
    reached: oneshot::Receiver<()>,
    release: oneshot::Sender<()>,
    executed: oneshot::Receiver<()>,
}

/// A proxy between one node and the server.
struct Proxy {
    volume: VolumeRef,
    hold: Arc<Mutex<Option<Hold>>>,
}

impl Proxy {
    async fn to(volume: &VolumeRef) -> Proxy {
        let VolumeAddress::Nfs(mut url) = volume.url.clone() else {
            panic!("not NFS")
        };
        let server = (url.host.clone(), url.nfs_port());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // MOUNT bypasses the proxy.
        url.mount_port.get_or_insert(server.1);
        url.port = Some(listener.local_addr().unwrap().port());
        let hold = Arc::<Mutex<Option<Hold>>>::default();
        let holds = hold.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, server.clone(), holds.clone()));
            }
        });
        let url = VolumeAddress::Nfs(url);
        let volume = VolumeRef {
            url,
            ..volume.clone()
        };
        Proxy { volume, hold }
    }

    fn hold(&self, after: usize, sender: Sender) -> Held {
        let (reached, was_reached) = oneshot::channel();
        let (release, released) = oneshot::channel();
        let (executed, was_executed) = oneshot::channel();
        *self.hold.lock().unwrap() = Some(Hold {
            after,
            sender,
            reached,
            release: released,
            executed,
        });
        Held {
            reached: was_reached,
            release,
            executed: was_executed,
        }
    }
}

/// Whether a call modifies the volume. Its program and procedure are the fourth and sixth words.
fn changes(call: &[u8]) -> bool {
    let word = |at: usize| u32::from_be_bytes(call[at..at + 4].try_into().unwrap());
    let changing = [
        NFS_PROGRAM::NFSPROC3_SETATTR,
        NFS_PROGRAM::NFSPROC3_WRITE,
        NFS_PROGRAM::NFSPROC3_CREATE,
        NFS_PROGRAM::NFSPROC3_REMOVE,
        NFS_PROGRAM::NFSPROC3_RENAME,
        NFS_PROGRAM::NFSPROC3_LINK,
    ];
    word(12) == nfs3::PROGRAM && changing.iter().any(|known| *known as u32 == word(20))
}

async fn forward(client: TcpStream, server: (String, u16), holds: Arc<Mutex<Option<Hold>>>) {
    let (mut calls, mut answers) = client.into_split();
    let (mut replies, mut requests) = TcpStream::connect(&server).await.unwrap().into_split();
    let answering = tokio::spawn(async move { tokio::io::copy(&mut replies, &mut answers).await });
    while let Ok(mark) = calls.read_u32().await {
        let mut call = vec![0; (mark & !(1 << 31)) as usize];
        if calls.read_exact(&mut call).await.is_err() {
            break;
        }
        let held = match &mut *holds.lock().unwrap() {
            _ if !changes(&call) => None,
            Some(hold) if hold.after > 0 => {
                hold.after -= 1;
                None
            }
            hold => hold.take(),
        };
        let message = [&mark.to_be_bytes()[..], &call].concat();
        let Some(hold) = held else {
            requests.write_all(&message).await.unwrap();
            continue;
        };
        if hold.sender == Sender::GaveUp {
            answering.abort();
            drop((calls, requests));
            let _ = hold.reached.send(());
            let _ = hold.release.await;
            let mut late = TcpStream::connect(&server).await.unwrap();
            late.write_all(&message).await.unwrap();
            late.read_u32().await.unwrap();
            let _ = hold.executed.send(());
            return;
        }
        let _ = hold.reached.send(());
        let _ = hold.release.await;
        requests.write_all(&message).await.unwrap();
    }
    answering.abort();
}

async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future)
        .await
        .unwrap_or_else(|_| panic!("never came: {what}"))
}

/// Creates a separate broker, as each node has.
fn broker() -> Store {
    Store::new(Dialer::default())
}

async fn adopted(url: &str) -> VolumeRef {
    let volume = VolumeRef::parse(url, "", CLUSTER, BROKER_UID).unwrap();
    broker().adopt(&volume, "1111").await.unwrap();
    volume
}

/// Creates a disk from an image, for a VM whose first token was `since`.
async fn make(
    volume: &VolumeRef,
    path: &DiskPath,
    token: u32,
    since: u32,
) -> Result<(), VolumeError> {
    let image = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(image.path(), vec![1; 300_000]).unwrap();
    let disk = NewDisk {
        path: path.clone(),
        size_bytes: DISK_BYTES,
        token: Token(token),
        since: Token(since),
        source: Some(Source::File(image.path().into())),
    };
    broker().create_disk(volume, &disk).await
}

/// Looks up the disk of a VM whose only token was 3.
async fn look(volume: &VolumeRef, path: &DiskPath) -> DiskToDelete {
    let found = broker().stat(volume, path).await.unwrap();
    DiskToDelete {
        path: path.clone(),
        file: found.map(|(file, _)| file),
        token: Token(3),
        since: Token(3),
    }
}

async fn delete(volume: &VolumeRef, disk: &DiskToDelete) -> Result<(), VolumeError> {
    broker().delete_disk(volume, disk).await
}

/// Fills and flushes the disk as a guest with `token`.
async fn use_disk(volume: &VolumeRef, path: &DiskPath, token: u32) {
    let files = [(volume.clone(), path.clone())];
    broker().claim(&files, Token(token)).await.unwrap();
    let spec = DiskSpec::new(volume.url.clone(), path.clone(), 60_001, Token(token));
    let disk: Arc<dyn Disk> = open_disk(&spec, &Dialer::default()).await.unwrap();
    let content = vec![token as u8; DISK_BYTES as usize];
    disk.write(0, content.into()).await.unwrap();
    disk.flush().await.unwrap();
}

/// Whether a file has what the guest under `token` wrote.
fn is_the_guests(file: &Path, token: u32) -> bool {
    std::fs::read(file).is_ok_and(|content| content == vec![token as u8; DISK_BYTES as usize])
}

/// Runs `late` until one of its calls is delayed, runs `meanwhile`, and then releases the call. Returns the result of
/// `late` only if it ended without reaching the delay.
async fn overtake<T: Send + 'static>(
    held: Held,
    late: impl Future<Output = T> + Send + 'static,
    meanwhile: impl Future<Output = ()>,
) -> Option<T> {
    let mut late = tokio::spawn(late);
    let reached = async {
        tokio::select! {
            biased;
            reached = held.reached => reached.is_ok(),
            ended = &mut late => return Some(ended.unwrap()),
        };
        None
    };
    if let Some(ended) = soon("the call", reached).await {
        return Some(ended);
    }
    meanwhile.await;
    held.release.send(()).unwrap();
    soon("the late sender's end", late).await.unwrap();
    // This fails harmlessly if the sender waited for the reply itself.
    let _ = soon("the late call's execution", held.executed).await;
    None
}

/// Three nodes create the same disk in turn. The first dies, and the second is late.
pub async fn late_creation_is_harmless(url: &str, root: &Path) {
    let volume = adopted(url).await;
    for sender in [Sender::Stalled, Sender::GaveUp] {
        for after in 0.. {
            let path: DiskPath = format!("d-{sender:?}-{after}.raw").parse().unwrap();
            let (first, second) = (Proxy::to(&volume).await, Proxy::to(&volume).await);
            let _dead = first.hold(2, Sender::GaveUp);
            make(&first.volume, &path, 10, 10).await.unwrap_err();

            let held = second.hold(after, sender);
            let (there, its) = (second.volume.clone(), path.clone());
            let late = async move { make(&there, &its, 12, 10).await };
            let meanwhile = async {
                make(&volume, &path, 14, 10).await.unwrap();
                use_disk(&volume, &path, 14).await;
            };
            if let Some(ended) = overtake(held, late, meanwhile).await {
                ended.unwrap();
                assert!(after > 4, "every step was late once");
                break;
            }
            let what = format!("{sender:?}, after {after} changes");
            assert!(is_the_guests(&root.join(path.as_str()), 14), "{what}");
            let stat = broker().stat(&volume, &path).await.unwrap();
            let expected = DiskStat {
                size_bytes: DISK_BYTES,
                uid: BROKER_UID,
                gid: Token(14).gid(),
                mode: DISK_MODE,
            };
            assert_eq!(stat.map(|(_, stat)| stat), Some(expected), "{what}");
        }
    }
}

/// Two nodes delete a disk. The first one's call arrives after another VM has reused the name.
pub async fn late_deletion_destroys_nothing(url: &str, root: &Path) {
    let volume = adopted(url).await;
    for sender in [Sender::Stalled, Sender::GaveUp] {
        for after in 0.. {
            let name = format!("d-{sender:?}-{after}.raw");
            let path: DiskPath = name.parse().unwrap();
            make(&volume, &path, 3, 3).await.unwrap();
            let proxy = Proxy::to(&volume).await;
            let held = proxy.hold(after, sender);
            let doomed = look(&volume, &path).await;
            let (there, its) = (proxy.volume.clone(), doomed.clone());
            let late = async move { delete(&there, &its).await };
            let meanwhile = async {
                delete(&volume, &doomed).await.unwrap();
                make(&volume, &path, 20, 20).await.unwrap();
                use_disk(&volume, &path, 20).await;
            };
            if let Some(ended) = overtake(held, late, meanwhile).await {
                ended.unwrap();
                assert!(after > 0 && !root.join(&name).exists());
                break;
            }
            let files = std::fs::read_dir(root).unwrap();
            let mut files = files.map(|entry| entry.unwrap().path());
            let what = format!("{sender:?}, after {after} changes");
            match sender {
                Sender::Stalled => assert!(is_the_guests(&root.join(&name), 20), "{what}"),
                Sender::GaveUp => assert!(files.any(|file| is_the_guests(&file, 20)), "{what}"),
            }
        }
    }
}

/// Before a deletion runs, another VM reuses the name, and a late claim gives its disk the deleted VM's token.
pub async fn deletion_spares_a_replacement(url: &str, root: &Path) {
    let volume = adopted(url).await;
    let path: DiskPath = "d.raw".parse().unwrap();
    make(&volume, &path, 3, 3).await.unwrap();
    let doomed = look(&volume, &path).await;
    delete(&volume, &doomed).await.unwrap();
    make(&volume, &path, 20, 20).await.unwrap();
    use_disk(&volume, &path, 20).await;

    let VolumeAddress::Nfs(address) = &volume.url else {
        panic!("not NFS")
    };
    let client = mount(address, &Dialer::default(), PATIENCE).await.unwrap();
    let (file, _) = broker().stat(&volume, &path).await.unwrap().unwrap();
    let late = Claimed {
        path: path.to_string(),
        client,
        file,
        broker_uid: BROKER_UID,
    };
    fence::claim(&[late], Token(3)).await.unwrap();

    let error = delete(&volume, &doomed).await.unwrap_err();
    assert!(matches!(error, VolumeError::Replaced { .. }), "{error}");
    assert!(is_the_guests(&root.join("d.raw"), 20));
    delete(&volume, &look(&volume, &path).await).await.unwrap();
    assert!(!root.join("d.raw").exists());
}

/// A node dies after renaming the disk that it deletes, so the next attempt finds only the tombstone.
pub async fn retry_removes_tombstones(url: &str, root: &Path) {
    let volume = adopted(url).await;
    let path: DiskPath = "e.raw".parse().unwrap();
    make(&volume, &path, 3, 3).await.unwrap();
    let proxy = Proxy::to(&volume).await;
    // Let the removal of the temporary file and the RENAME pass.
    let _dead = proxy.hold(2, Sender::GaveUp);
    let doomed = look(&volume, &path).await;
    delete(&proxy.volume, &doomed).await.unwrap_err();
    let left = || {
        let files = std::fs::read_dir(root).unwrap();
        let names = files.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names
            .filter(|name| name.contains("e.raw"))
            .collect::<Vec<_>>()
    };
    let renamed = left();
    assert!(
        renamed.len() == 1 && renamed[0].contains("deleted-"),
        "{renamed:?}"
    );
    delete(&volume, &look(&volume, &path).await).await.unwrap();
    assert_eq!(left(), [""; 0]);
}
