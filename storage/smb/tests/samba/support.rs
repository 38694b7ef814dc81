//! What the tests share.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use session_store::{File, NewFile, Result, Session, StoreError};
use smb_store::{SmbConfig, SmbSecret};
use test_servers::host;
use test_servers::samba::{PASSWORD, Samba, USER};

pub const MIB: u64 = 1 << 20;
pub const DISK: &str = "disk.raw";
pub const DISK_BYTES: u64 = 64 * MIB;
/// Longer than any test.
pub const FOREVER: Duration = Duration::from_secs(3600);

/// Asserts that a result is an error of one kind, whose text contains a phrase.
macro_rules! assert_fails {
    ($result:expr, $kind:ident, $phrase:expr) => {
        match $result.map(drop) {
            Err(session_store::StoreError::$kind(text)) if text.contains($phrase) => {}
            other => panic!("not {} with {:?}: {other:?}", stringify!($kind), $phrase),
        }
    };
}
pub(crate) use assert_fails;

/// Runs `test` against its own server, which has more `lines` in its configuration.
pub fn with_samba(lines: &[&str], test: impl AsyncFnOnce(&mut Samba) + Send) {
    isolated(Samba::missing(), async || {
        test(&mut Samba::start_with(lines)).await;
    });
}

/// Runs `test` in its own namespaces, unless a prerequisite is `missing`.
pub fn isolated(missing: Option<String>, test: impl AsyncFnOnce() + Send) {
    if let Some(reason) = missing {
        let thread = std::thread::current();
        return host_util::skip!(thread.name().unwrap_or_default(), "{reason}");
    }
    host::isolated(|| tokio::runtime::Runtime::new().unwrap().block_on(test()));
}

pub fn config(samba: &Samba) -> SmbConfig {
    SmbConfig {
        host: "127.0.0.1".into(),
        port: samba.port(),
        share: "vms".into(),
        directory: String::new(),
        encrypts: Some(false),
        kdcs: Vec::new(),
        source: None,
        user: USER.into(),
        secret: SmbSecret::Password(PASSWORD.into()),
    }
}

pub async fn connect_with(config: SmbConfig) -> Result<Arc<dyn Session>> {
    smb_store::open(config)?.connect().await
}

pub async fn connect(samba: &Samba) -> Arc<dyn Session> {
    connect_with(config(samba)).await.unwrap()
}

pub async fn create_disk(session: &dyn Session, name: &str, token: u32) -> Result<()> {
    let size_bytes = DISK_BYTES;
    let draft = session.create(NewFile::Disk { size_bytes, token }).await?;
    draft.publish(name, size_bytes, false).await
}

pub async fn lock(session: &dyn Session, name: &str, token: u32) -> Result<Box<dyn File>> {
    let mut file = session.open(name, true).await?;
    file.lock(token).await?;
    Ok(file)
}

/// Creates a disk and locks it with token 1.
pub async fn new_locked(session: &dyn Session, name: &str) -> Box<dyn File> {
    create_disk(session, name, 1).await.unwrap();
    lock(session, name, 1).await.unwrap()
}

/// Locks a disk as soon as the server has noticed that its holder is gone.
pub async fn lock_when_free(session: &dyn Session, name: &str, token: u32) -> Box<dyn File> {
    let attempts = async {
        loop {
            match lock(session, name, token).await {
                Err(StoreError::Locked(_)) => {}
                other => return other.unwrap(),
            }
        }
    };
    let locked = tokio::time::timeout(Duration::from_secs(60), attempts).await;
    locked.expect("the lock is released")
}

pub async fn put(session: &dyn Session, name: &str, data: Bytes, replace: bool) -> Result<()> {
    let draft = session.create(NewFile::Private).await?;
    draft.write(0, data.clone()).await?;
    draft.publish(name, data.len() as u64, replace).await
}

pub fn block(byte: u8) -> Bytes {
    vec![byte; 4096].into()
}

/// Returns bytes in which every misplaced chunk shows.
pub fn pattern(length: u64) -> Bytes {
    let period: Vec<_> = (0..251).collect();
    Bytes::from(period.repeat(length as usize / 251 + 1)).slice(..length as usize)
}

pub fn count_files(directory: impl AsRef<Path>) -> usize {
    std::fs::read_dir(directory).unwrap().count()
}

/// Puts the share on a new file system in memory.
pub fn mount(samba: &mut Samba, kind: &str, options: &str) {
    let arguments = ["-n", "-t", kind, "-o", options, kind];
    host::run(Command::new("mount").args(arguments).arg(samba.path()));
    // The server has its own mount namespace.
    samba.crash_and_restart();
}

pub fn unmount(samba: &Samba) {
    host::run(Command::new("umount").arg("-n").arg(samba.path()));
}
