//! Finds the holes of a file on NFSv3, whose server cannot report them.
//!
//! A stored *allocation map* states that one version of the file has no data outside some ranges. The server changes the
//! version with every write, so nobody has to invalidate a map, and no write waits for one. A file's sole writer keeps
//! the ranges in memory, and stores them for a later version only if it had them for the version that it found.
//! `docs/design/storage.md` applies this to each kind of writer.

mod knowledge;
mod ranges;
pub(crate) mod record;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use cluster_model::ids::Token;
use host_util::lock::MutexExt;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use self::knowledge::Knowledge;
pub use self::ranges::DataRanges;
use self::record::{CLOCK_STEP, MAPPED_BYTES_MIN, MapFile, Validity, Version};
use super::open::open_file;
use super::shared::Shared;
use super::{DiskSpec, DiskState, DiskStatus, Extent};
use crate::dialer::Dialer;
use crate::nfs::client::Stamp;
use crate::nfs::{Attributes, Credential, FileHandle, NfsClient, Status};
use crate::volume::NfsUrl;

/// The longest wait for a map. The caller then continues without it.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A monitor saves the map after this long without a write, so that it survives a crash.
const IDLE_PERIOD: Duration = Duration::from_secs(10);

/// The allocation map of one open file. No method fails: without a map, everything counts as data.
#[derive(Debug)]
pub struct Allocation {
    url: NfsUrl,
    spec: DiskSpec,
    dialer: Dialer,
    shared: Arc<Shared>,
    status: watch::Receiver<DiskStatus>,
    knowledge: Mutex<Knowledge>,
    /// Held during each call, so that observations are ordered and the guest keeps the connection's other slots.
    link: tokio::sync::Mutex<Link>,
    is_maintained: AtomicBool,
    save_requested: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Link {
    map: Option<MapFile>,
    /// Used while the disk's own connection is closed, which an idle disk does not reopen.
    spare: Option<(NfsClient, FileHandle)>,
}

/// The result of asking the server about the disk's file.
struct Observation {
    client: NfsClient,
    version: Version,
    has_token: bool,
}

impl Allocation {
    pub(super) fn new(
        (url, spec, dialer): (&NfsUrl, &DiskSpec, &Dialer),
        found: &Attributes,
        shared: Arc<Shared>,
        status: watch::Receiver<DiskStatus>,
    ) -> Allocation {
        let mut knowledge = Knowledge::default();
        knowledge.predecessor =
            Token::from_gid(found.gid).filter(|it| spec.arrives && *it != spec.token);
        if found.size_bytes < MAPPED_BYTES_MIN {
            knowledge.turn_off();
        }
        Allocation {
            url: url.clone(),
            spec: spec.clone(),
            dialer: dialer.clone(),
            shared,
            status,
            knowledge: Mutex::new(knowledge),
            link: tokio::sync::Mutex::default(),
            is_maintained: AtomicBool::new(false),
            save_requested: Arc::default(),
        }
    }

    /// Declares that only this handle writes the file from now on. A handle that writes without this gives up the map.
    pub fn become_sole_writer(&self) {
        self.knowledge().become_sole_writer();
    }

    /// Like [`Allocation::become_sole_writer`], and saves the map in the background: after a snapshot, a drain or a resize,
    /// and when the disk is idle.
    pub fn maintain(self: &Arc<Self>) {
        self.become_sole_writer();
        if !self.is_maintained.swap(true, Ordering::SeqCst) {
            host_util::spawn(keep_saved(
                Arc::downgrade(self),
                self.save_requested.clone(),
            ));
        }
    }

    /// Takes over what `copier` has written so far, if that is another handle of this file and this one is not in use yet.
    pub fn continue_from(&self, copier: &Allocation) {
        let is_same = self.spec.volume == copier.spec.volume && self.spec.path == copier.spec.path;
        if is_same && !self.is_maintained.load(Ordering::SeqCst) {
            let previous = copier.knowledge().clone();
            self.knowledge().succeed(previous);
        }
    }

    /// Lets the extents omit blocks that these snapshot files list, so that they are available while a guest writes.
    pub fn read_through(&self, snapshot_files: Vec<String>) {
        self.knowledge().read_through = snapshot_files;
    }

    /// Stores the map of a sole writer that has stopped writing.
    pub async fn save(&self) {
        let attempts = async {
            self.settle().await?;
            // The last writes may have been in flight.
            if self.knowledge().is_saved() {
                return Some(());
            }
            self.settle().await
        };
        let _ = timeout(TIMEOUT, attempts).await;
    }

    /// Notes that from now on, each block gets an entry in this snapshot file, or a newer one, before the guest writes it.
    pub(crate) fn cover_with(&self, snapshot: &Allocation) {
        self.knowledge().snapshot = Some(snapshot.spec.path.to_string());
        self.request_save();
    }

    /// Notes whether this handle's user completes the file with an image.
    pub(crate) fn set_backed(&self, is_backed: bool) {
        self.knowledge().is_backed = is_backed;
        self.request_save();
    }

    pub(super) fn request_save(&self) {
        self.save_requested.notify_one();
    }

    /// Leaves the map of a drained disk for a migration's destination. The cutover does not wait for this.
    pub(super) fn hand_over(self: &Arc<Self>) {
        if !self.is_maintained.load(Ordering::SeqCst) || self.knowledge().is_saved() {
            return;
        }
        let (this, validity) = (self.clone(), Validity::Handover(self.token()));
        let store = async move {
            let mut link = this.link.lock().await;
            // The destination may have claimed the file already. If it has written too, it ignores this version.
            let seen = this.observe(&mut link).await?;
            this.store(&mut link, &seen, validity).await
        };
        host_util::spawn(timeout(TIMEOUT, store));
    }

    /// Records a write that is about to be sent, or returns `false` if [`Allocation::begin_writing`] must come first.
    pub(super) fn admit(&self, offset: u64, length: u64) -> bool {
        self.knowledge().admit(offset, length)
    }

    /// `stamp` is `None` if the server has refused to describe the file.
    pub(super) fn begin_writing(&self, file: &FileHandle, stamp: Option<Stamp>, token: Token) {
        let has_token = stamp.is_some_and(|it| it.gid == token.gid());
        match stamp.and_then(|it| Version::of(file, it)) {
            Some(version) => self.knowledge().begin_writing(version, has_token),
            None => self.knowledge().turn_off(),
        }
    }

    pub(super) async fn extents(&self, offset: u64, length: u64) -> Vec<Extent> {
        let listed = || self.knowledge().ranges.extents(offset, length);
        let is_covered = self.knowledge().is_covered();
        let known = listed();
        // Only a hole needs proof.
        if is_covered || known.iter().all(|it| !it.zeroes) {
            return known;
        }
        let proven = async {
            let mut link = self.link.lock().await;
            let seen = self.observe(&mut link).await?;
            seen.has_token.then(listed)
        };
        let (proven, zeroes) = (timeout(TIMEOUT, proven).await, false);
        proven
            .ok()
            .flatten()
            .unwrap_or_else(|| vec![Extent { length, zeroes }])
    }

    fn knowledge(&self) -> MutexGuard<'_, Knowledge> {
        self.knowledge.locked()
    }

    fn token(&self) -> Token {
        self.status.borrow().token
    }

    /// Stores the map, with a version that is valid if it lasts for a step of the server's clock.
    async fn settle(&self) -> Option<()> {
        let writes = self.knowledge().writes;
        let was_idle = !self.shared.writes_unanswered.load(Ordering::SeqCst);
        let before = self.observe(&mut *self.link.lock().await).await?.version;
        if self.knowledge().is_saved() {
            return Some(());
        }
        sleep(CLOCK_STEP).await;
        let mut link = self.link.lock().await;
        let seen = self.observe(&mut link).await.filter(|it| it.has_token)?;
        if seen.version != before {
            // Only a new snapshot needs such a record, which might replace a handover.
            if self.knowledge().is_cover_saved() {
                return Some(());
            }
            return self.store(&mut link, &seen, Validity::Changing).await;
        }
        {
            let mut knowledge = self.knowledge();
            if was_idle && knowledge.writes == writes {
                knowledge.end_writing(before);
            }
        }
        self.store(&mut link, &seen, Validity::Settled).await
    }

    async fn store(&self, link: &mut Link, seen: &Observation, validity: Validity) -> Option<()> {
        if self.knowledge().is_saved() {
            return Some(());
        }
        let record = self.knowledge().record(seen.version, validity)?;
        let map = self.map_file(link, &seen.client).await?;
        self.knowledge().stored = None;
        if let Err(error) = map.write(&seen.client, &record).await {
            tracing::debug!(disk = %self.spec.path, %error, "cannot store the allocation map");
            return None;
        }
        self.knowledge().stored = Some(record.header);
        Some(())
    }

    /// Checks the file's version, and loads the map if necessary. Returns `None` unless the ranges can be trusted.
    async fn observe(&self, link: &mut Link) -> Option<Observation> {
        let is_reconnecting = matches!(self.status.borrow().state, DiskState::Reconnecting { .. });
        if is_reconnecting || self.knowledge().is_off() {
            return None;
        }
        let (uid, gid) = (self.spec.uid, self.token().gid());
        let credential = Credential { uid, gid };
        let (client, file) = self.connect(link, credential).await?;
        let writes = self.knowledge().writes;
        let stamp = client.stamp(credential, &file).await.ok()?;
        let (version, has_token) = (Version::of(&file, stamp)?, stamp.gid == gid);
        let needs_record = {
            let mut knowledge = self.knowledge();
            if knowledge.writes == writes {
                knowledge.observe(version, has_token);
            }
            has_token && !knowledge.is_complete()
        };
        if needs_record {
            let record = self.map_file(link, &client).await?.read(&client).await;
            self.knowledge().load(record.ok().flatten());
        }
        let knowledge = self.knowledge();
        let is_trusted = knowledge.is_complete() || knowledge.is_covered();
        is_trusted.then_some(Observation {
            client,
            version,
            has_token,
        })
    }

    async fn connect(
        &self,
        link: &mut Link,
        credential: Credential,
    ) -> Option<(NfsClient, FileHandle)> {
        let own = self.shared.connected.locked().clone();
        if !own.0.connection().is_closed() {
            link.spare = None;
            return Some(own);
        }
        if link
            .spare
            .as_ref()
            .is_none_or(|it| it.0.connection().is_closed())
        {
            let dialer = self.dialer.through(self.shared.route().clone());
            let opened = open_file(&self.url, &self.spec.path, credential, &dialer, TIMEOUT).await;
            link.spare = opened.ok().map(|it| (it.client, it.file));
        }
        link.spare.clone()
    }

    async fn map_file<'l>(&self, link: &'l mut Link, client: &NfsClient) -> Option<&'l MapFile> {
        if link.map.is_none() {
            match MapFile::open(client, self.spec.uid, &self.spec.path).await {
                Err(error) if error.status() == Some(Status::NFS3ERR_NOENT) => {
                    self.knowledge().turn_off()
                }
                opened => link.map = opened.ok(),
            }
        }
        link.map.as_ref()
    }
}

/// Runs until the disk is closed or has lost its map.
async fn keep_saved(allocation: Weak<Allocation>, requested: Arc<Notify>) {
    let (mut is_requested, mut writes) = (true, 0);
    while let Some(this) = allocation.upgrade() {
        let is_due = {
            let knowledge = this.knowledge();
            if knowledge.is_off() {
                tracing::debug!(disk = %this.spec.path, "the disk has no valid allocation map");
                return;
            }
            let is_idle = std::mem::replace(&mut writes, knowledge.writes) == knowledge.writes;
            !knowledge.is_saved() && (is_idle || !knowledge.is_cover_saved())
        };
        // The calls of a held disk have no timeout, so retries during an outage would use up the connection's slots.
        let is_held = *this.shared.gate();
        if is_requested || (is_due && !is_held) {
            let _ = timeout(IDLE_PERIOD, this.settle()).await;
        }
        drop(this);
        is_requested = timeout(IDLE_PERIOD, requested.notified()).await.is_ok();
    }
}
