//! Reads, writes and syncs a file, and orders WRITE against SETATTR with a per-file gate.
//!
//! ```text
//!  WRITE    gate shared    [ check permission ── write to the file ]  sync, if requested ── reply
//!  SETATTR  gate exclusive [ check ── make durable ── make visible ]  reply
//! ```
//!
//! A change of a disk's fencing token is a SETATTR. Once it has been answered, no WRITE that was permitted before it is
//! still pending, so the new owner need not wait for late writes. The gate is fair: a SETATTR waits only for earlier
//! WRITEs. `procedures` enters the gate, and then calls these functions on a blocking thread.

use std::fs::{File, FileTimes, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use host_util::lock::MutexExt;
use nfs3_types::nfs3::{nfsstat3, nfstime3, stable_how};

use super::convert::{nanoseconds, now_ns, status_of, wire_time};
use super::export::Export;
use super::journal::Record;
use super::node::{ChangeGate, Node, WriteGate};
use super::permission::{Caller, Change, READ, TimeChange, WRITE, change};

/// The result of a READ.
#[derive(Debug)]
pub(super) struct Piece {
    pub(super) data: Vec<u8>,
    pub(super) eof: bool,
    pub(super) metadata: Metadata,
}

impl Export {
    fn open_file(&self, node: &Arc<Node>) -> Result<Arc<File>, nfsstat3> {
        if node.is_directory {
            return Err(nfsstat3::NFS3ERR_ISDIR);
        }
        if let Some(file) = node.opened() {
            return Ok(file);
        }
        let nofollow = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
        let file = self.at_path(node, |path| {
            let open = |write| {
                OpenOptions::new()
                    .read(true)
                    .write(write)
                    .custom_flags(nofollow)
                    .open(path)
            };
            // A file that was added outside the server may be read-only.
            open(true).or_else(|_| open(false))
        })?;
        // Another call may have opened the file too, because this lock must not be held while taking the tree's.
        let file = node.file.locked().insert(Arc::new(file)).clone();
        self.open_files.add(node);
        Ok(file)
    }

    pub(super) fn read(
        &self,
        node: &Arc<Node>,
        caller: &Caller,
        offset: u64,
        count: u32,
    ) -> Result<Piece, nfsstat3> {
        node.attributes().require(caller, READ)?;
        let file = self.open_file(node)?;
        let metadata = file.metadata().map_err(|error| status_of(&error))?;
        let left = metadata.size().saturating_sub(offset).min(u64::from(count));
        let mut data = vec![0; left as usize];
        let mut filled = 0;
        while let Some(rest) = data.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            match file.read_at(rest, offset + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(status_of(&error)),
            }
        }
        data.truncate(filled);
        let eof = offset.saturating_add(filled as u64) >= metadata.size();
        Ok(Piece {
            data,
            eof,
            metadata,
        })
    }

    /// Checks the permission and writes inside the gate. Any sync happens after leaving it.
    pub(super) fn write(
        &self,
        gate: WriteGate,
        caller: &Caller,
        offset: u64,
        data: &[u8],
        stable: stable_how,
    ) -> Result<Metadata, nfsstat3> {
        self.require_writable()?;
        gate.require(caller)?;
        let end = offset.checked_add(data.len() as u64);
        if end.is_none_or(|end| i64::try_from(end).is_err()) {
            return Err(nfsstat3::NFS3ERR_FBIG);
        }
        let file = self.open_file(&gate.node)?;
        gate.write(&file, data, offset)?;
        let node = gate.node.clone();
        drop(gate);
        if stable != stable_how::UNSTABLE {
            self.sync(&node, &file)?;
        }
        file.metadata().map_err(|error| status_of(&error))
    }

    /// Commits the whole file, regardless of the requested range. As on Linux, this needs write permission, so a former
    /// token holder is refused.
    pub(super) fn commit(&self, node: &Arc<Node>, caller: &Caller) -> Result<Metadata, nfsstat3> {
        node.attributes().require(caller, WRITE)?;
        let file = self.open_file(node)?;
        self.sync(node, &file)?;
        file.metadata().map_err(|error| status_of(&error))
    }

    fn sync(&self, node: &Node, file: &File) -> Result<(), nfsstat3> {
        let sync = || {
            file.sync_data().inspect_err(|error| {
                // The kernel has dropped the data it could not write, acknowledged or not, and the
                // next sync will succeed: its COMMIT must already find the new verifier.
                tracing::error!(%error, inode = node.identity.inode, "cannot sync data; clients will resend uncommitted writes");
                self.renew_verifier();
            })
        };
        node.sync.run(sync).map_err(|_| nfsstat3::NFS3ERR_IO)
    }

    /// Executes SETATTR inside the exclusive gate: checks the change, makes it durable, and only then publishes it.
    pub(super) fn set_attributes(
        &self,
        gate: &ChangeGate,
        caller: &Caller,
        wanted: &Change,
        guard: Option<nfstime3>,
    ) -> Result<(), nfsstat3> {
        self.require_writable()?;
        let node = &gate.node;
        let before = node.attributes();
        if let Some(guard) = guard {
            let metadata = self.metadata(node)?;
            let changed =
                nanoseconds(metadata.ctime(), metadata.ctime_nsec()).max(before.changed_ns);
            if wire_time(changed) != guard {
                return Err(nfsstat3::NFS3ERR_NOT_SYNC);
            }
        }
        let after = change(&before, caller, wanted, now_ns())?;
        if let Some(size) = wanted.size {
            if i64::try_from(size).is_err() {
                return Err(nfsstat3::NFS3ERR_FBIG);
            }
            let file = self.open_file(node)?;
            file.set_len(size).map_err(|error| status_of(&error))?;
            self.sync(node, &file)?;
        }
        self.set_times(node, wanted)?;
        // The tree stays locked, so that the record of a concurrently removed file cannot follow that of a new file
        // with the same inode.
        let record = Record {
            attributes: after,
            ..node.record()
        };
        self.at_path(node, |_| self.journal.put(record))?;
        gate.publish(after);
        Ok(())
    }

    fn set_times(&self, node: &Arc<Node>, wanted: &Change) -> Result<(), nfsstat3> {
        let time = |change| match change {
            TimeChange::Keep => None,
            TimeChange::Now => Some(SystemTime::now()),
            TimeChange::To(ns) => Some(UNIX_EPOCH + Duration::from_nanos(ns)),
        };
        let mut times = FileTimes::new();
        let (accessed, modified) = (time(wanted.accessed), time(wanted.modified));
        if let Some(accessed) = accessed {
            times = times.set_accessed(accessed);
        }
        if let Some(modified) = modified {
            times = times.set_modified(modified);
        }
        if accessed.is_none() && modified.is_none() {
            return Ok(());
        }
        if node.is_directory {
            self.at_path(node, |path| File::open(path)?.set_times(times))
        } else {
            let file = self.open_file(node)?;
            file.set_times(times).map_err(|error| status_of(&error))
        }
    }
}
