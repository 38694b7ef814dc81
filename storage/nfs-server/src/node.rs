//! The in-memory state of a served file: its attributes, descriptor, shared sync and gate.
//!
//! The gate is a fair read-write lock that orders WRITE against SETATTR, so that no write takes effect after a change of
//! the fencing token was answered. `procedures` enters the gate, and `files` does the I/O inside it.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Condvar, Mutex, Weak};

use host_util::lock::{LockResultExt, MutexExt};
use nfs3_types::nfs3::nfsstat3;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use super::convert::status_of;
use super::journal::{Identity, Record};
use super::permission::{Attributes, Caller, WRITE};

/// The limit on open files. Together with the connections, it stays below the default limit of 1,024 descriptors.
const OPEN_FILES_MAX: usize = 256;

/// A file or directory that clients may have a handle to.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) identity: Identity,
    pub(super) generation: u64,
    pub(super) is_directory: bool,
    pub(super) create_verifier: u64,
    gate: Arc<RwLock<()>>,
    attributes: Mutex<Attributes>,
    pub(super) file: Mutex<Option<Arc<File>>>,
    pub(super) sync: GroupSync,
}

/// Shared access to a file's gate. The permission check and the write are methods of this guard, so neither can happen
/// outside the gate.
#[derive(Debug)]
pub(super) struct WriteGate {
    pub(super) node: Arc<Node>,
    _inside: OwnedRwLockReadGuard<()>,
}

/// Exclusive access to a file's gate, for changing its attributes.
#[derive(Debug)]
pub(super) struct ChangeGate {
    pub(super) node: Arc<Node>,
    _inside: OwnedRwLockWriteGuard<()>,
}

impl WriteGate {
    pub(super) fn require(&self, caller: &Caller) -> Result<(), nfsstat3> {
        self.node.attributes().require(caller, WRITE)
    }

    pub(super) fn write(&self, file: &File, data: &[u8], offset: u64) -> Result<(), nfsstat3> {
        file.write_all_at(data, offset)
            .map_err(|error| status_of(&error))
    }
}

impl ChangeGate {
    pub(super) fn publish(&self, attributes: Attributes) {
        *self.node.attributes.locked() = attributes;
    }
}

impl Node {
    pub(super) fn new(record: Record, is_directory: bool) -> Node {
        Node {
            identity: record.identity,
            generation: record.generation,
            is_directory,
            create_verifier: record.create_verifier,
            gate: Arc::default(),
            attributes: Mutex::new(record.attributes),
            file: Mutex::default(),
            sync: GroupSync::default(),
        }
    }

    /// Returns the file's journal record.
    pub(super) fn record(&self) -> Record {
        Record {
            identity: self.identity,
            generation: self.generation,
            attributes: self.attributes(),
            create_verifier: self.create_verifier,
        }
    }

    /// Returns the current owner, group and mode.
    pub(super) fn attributes(&self) -> Attributes {
        *self.attributes.locked()
    }

    /// Enters the gate, shared with other writers.
    pub(super) async fn write_gate(self: &Arc<Self>) -> WriteGate {
        let _inside = self.gate.clone().read_owned().await;
        WriteGate {
            node: self.clone(),
            _inside,
        }
    }

    /// Enters the gate exclusively.
    pub(super) async fn change_gate(self: &Arc<Self>) -> ChangeGate {
        let _inside = self.gate.clone().write_owned().await;
        ChangeGate {
            node: self.clone(),
            _inside,
        }
    }

    /// Returns the cached descriptor, if any.
    pub(super) fn opened(&self) -> Option<Arc<File>> {
        self.file.locked().clone()
    }

    /// Drops the cached descriptor, which closes when its last user is done.
    pub(super) fn close(&self) {
        self.file.locked().take();
    }
}

/// The open files, oldest first.
#[derive(Debug, Default)]
pub(super) struct OpenFiles(Mutex<VecDeque<Weak<Node>>>);

impl OpenFiles {
    pub(super) fn add(&self, node: &Arc<Node>) {
        let mut open = self.0.locked();
        open.push_back(Arc::downgrade(node));
        while open.len() > OPEN_FILES_MAX {
            if let Some(oldest) = open.pop_front().and_then(|node| node.upgrade()) {
                oldest.close();
            }
        }
    }
}

/// Lets concurrent callers share one sync of a file, which starts after all their requests.
#[derive(Debug, Default)]
pub(super) struct GroupSync {
    state: Mutex<SyncState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct SyncState {
    running: bool,
    /// Counts the syncs that have started. They never overlap.
    begun: u64,
    ended: u64,
    /// The number and error of the last failed sync.
    failed: Option<(u64, String)>,
}

impl GroupSync {
    /// Returns once a sync that began after this call has ended.
    pub(super) fn run(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut state = self.state.locked();
        // A running sync may have started before the caller's write, so only the next one counts.
        let needed = state.begun + 1;
        while state.running && state.ended < needed {
            state = self.changed.wait(state).ignore_poison();
        }
        if state.ended >= needed {
            return match &state.failed {
                Some((number, error)) if *number >= needed => Err(io::Error::other(error.clone())),
                _ => Ok(()),
            };
        }
        state.running = true;
        state.begun += 1;
        let number = state.begun;
        drop(state);
        let result = sync();
        let mut state = self.state.locked();
        state.running = false;
        state.ended = number;
        if let Err(error) = &result {
            state.failed = Some((number, error.to_string()));
        }
        drop(state);
        self.changed.notify_all();
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn gate_orders_changes_and_writes_fairly() {
        let record = Record {
            identity: Identity {
                inode: 1,
                born_ns: 1,
            },
            generation: 1,
            attributes: Attributes {
                uid: 1,
                gid: 1,
                mode: 0o060,
                changed_ns: 1,
            },
            create_verifier: 0,
        };
        let node = Arc::new(Node::new(record, false));
        let (first, second) = (node.write_gate().await, node.write_gate().await);
        let mut change = std::pin::pin!(node.change_gate());
        assert!(change.as_mut().now_or_never().is_none());
        let mut later = std::pin::pin!(node.write_gate());
        assert!(later.as_mut().now_or_never().is_none(), "it waits its turn");
        drop(first);
        assert!(change.as_mut().now_or_never().is_none());
        drop(second);
        let change = change.now_or_never().expect("nobody is inside");
        assert!(later.as_mut().now_or_never().is_none());
        drop(change);
        assert!(later.now_or_never().is_some());
    }

    #[test]
    fn waiters_share_a_later_sync() {
        let sync = GroupSync::default();
        let written = AtomicUsize::new(0);
        let durable = AtomicUsize::new(0);
        let syncs = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    for _ in 0..50 {
                        let mine = written.fetch_add(1, Ordering::SeqCst) + 1;
                        sync.run(|| {
                            let seen = written.load(Ordering::SeqCst);
                            std::thread::sleep(Duration::from_micros(200));
                            durable.fetch_max(seen, Ordering::SeqCst);
                            syncs.fetch_add(1, Ordering::SeqCst);
                            Ok(())
                        })
                        .unwrap();
                        assert!(durable.load(Ordering::SeqCst) >= mine);
                    }
                });
            }
        });
        assert!(syncs.load(Ordering::SeqCst) < 400, "some were shared");
    }

    #[test]
    fn failed_sync_fails_all_waiters() {
        let sync = GroupSync::default();
        let failing = || Err(io::Error::other("no"));
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| assert!(sync.run(failing).is_err()));
            }
        });
        assert!(sync.run(|| Ok(())).is_ok());
    }
}
