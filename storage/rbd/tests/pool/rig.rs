//! The cluster, and shorthands for the cases.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rbd_store::RbdConfig;
use session_store::{File, NewFile, Session};
use test_servers::ceph::{Ceph, POOL};
use test_servers::host::run;

pub const MIB: u64 = 1 << 20;
/// Background work on a heavily loaded host.
const PATIENCE: Duration = Duration::from_secs(60);

pub struct Rig {
    pub ceph: Ceph,
}

/// Asserts that a result is this kind of error, and that its message contains the text.
macro_rules! assert_fails {
    ($result:expr, $kind:pat $(, $text:expr)?) => {{
        #[allow(unused_imports, reason = "the pattern may be qualified")]
        use session_store::StoreError::*;
        let error = $result.err().expect("an error");
        assert!(matches!(error, $kind), "{error:?}");
        $(assert!(error.to_string().contains($text), "{error}");)?
    }};
}
pub(crate) use assert_fails;

impl Rig {
    pub fn config(&self, host_id: &str) -> RbdConfig {
        RbdConfig {
            pool: POOL.into(),
            namespace: String::new(),
            monitors: vec![self.ceph.monitor()],
            user: String::new(),
            key: std::fs::read_to_string(self.ceph.keyring()).unwrap(),
            host_id: host_id.into(),
        }
    }

    /// Creates a client with these capabilities.
    pub fn config_with_caps(&self, user: &str, mon: &str, osd: &str) -> RbdConfig {
        let user = format!("client.{user}");
        let key = self
            .ceph
            .ceph(&["auth", "get-or-create", &user, "mon", mon, "osd", osd]);
        RbdConfig {
            key,
            ..self.config("a")
        }
    }

    pub async fn session(&self, host_id: &str) -> Arc<dyn Session> {
        connect(self.config(host_id)).await.unwrap()
    }

    pub async fn tidy(&self, host_id: &str) {
        rbd_store::open(self.config(host_id))
            .unwrap()
            .tidy()
            .await
            .unwrap();
    }

    /// Runs `rbd` in the pool, with arguments that are separated by spaces.
    pub fn rbd(&self, arguments: &str) -> String {
        run(self
            .ceph
            .command("rbd")
            .args(["--rbd-default-pool", POOL])
            .args(arguments.split(' ')))
    }

    pub fn rados(&self, arguments: &[&str]) -> String {
        run(self
            .ceph
            .command("rados")
            .args(["-p", POOL])
            .args(arguments))
    }

    pub fn lock_owner(&self, image: &str) -> Option<String> {
        let locks = json(&self.rbd(&format!("lock ls {image} --format json")));
        Some(locks.get(0)?["address"].as_str()?.to_owned())
    }

    /// Returns the year in which a client's blocklist entry expires.
    pub fn blocklisted_until(&self, address: &str) -> Option<u64> {
        let entries = self.ceph.ceph(&["osd", "blocklist", "ls"]);
        let mut entries = entries.lines().filter_map(|it| it.split_once(' '));
        entries.find(|it| it.0.ends_with(address))?.1[..4]
            .parse()
            .ok()
    }
}

pub async fn connect(config: RbdConfig) -> session_store::Result<Arc<dyn Session>> {
    rbd_store::open(config)?.connect().await
}

pub fn json(text: &str) -> serde_json::Value {
    serde_json::from_str(text).unwrap()
}

pub fn filled(byte: u8, length: u64) -> Bytes {
    vec![byte; length as usize].into()
}

/// Creates a disk with token 1, and locks it.
pub async fn locked_disk(session: &Arc<dyn Session>, name: &str, size_bytes: u64) -> Box<dyn File> {
    let draft = session
        .create(NewFile::Disk {
            size_bytes,
            token: 1,
        })
        .await
        .unwrap();
    draft.publish(name, size_bytes, false).await.unwrap();
    lock(session, name, 1).await
}

pub async fn lock(session: &Arc<dyn Session>, name: &str, token: u32) -> Box<dyn File> {
    let mut file = session.open(name, true).await.unwrap();
    file.lock(token).await.unwrap();
    file
}

pub async fn put_private(
    session: &Arc<dyn Session>,
    name: &str,
    text: &'static str,
    replace: bool,
) -> session_store::Result<()> {
    let draft = session.create(NewFile::Private).await?;
    draft.write(0, text.into()).await?;
    draft.publish(name, text.len() as u64, replace).await
}

/// Returns the start and end of every range that may hold data.
pub async fn data_ranges(file: &dyn File, mut offset: u64) -> Vec<(u64, u64)> {
    let mut ranges = Vec::new();
    while let Some(range) = file.next_data(offset).await.unwrap() {
        assert!(range.start >= offset && range.end > offset);
        offset = range.end;
        ranges.extend((!range.is_empty()).then_some((range.start, range.end)));
    }
    ranges
}

/// Polls until `condition` holds.
pub async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
