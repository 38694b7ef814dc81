//! Receives files from `clusterd`, because a confined monitor cannot open any itself.
//!
//! Each connection to `ctl.files`, next to the control socket, passes one file name and its descriptor (unix(7), SCM_RIGHTS). The
//! file is kept until a call on the control socket refers to it.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use host_util::lock::MutexExt;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use storage_disk::disk::LocalFile;
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio_stream::StreamExt;

/// The limit for unused files. A storage migration passes every snapshot file of every disk.
const WAITING_MAX: usize = 32 * cluster_model::storage::snapshots::SNAPSHOTS_MAX;

/// The prefix of the names of descriptors that are not files. No file name has a colon.
pub(crate) const DESCRIPTOR: &str = "fd:";

/// Descriptors that wait to be used: a NIC has at most nine.
const DESCRIPTORS_MAX: usize = 256;

/// The longest name, bytes.
const NAME_BYTES_MAX: usize = 256;

/// The socket for files beside a control socket.
pub fn socket(control: &Path) -> PathBuf {
    control.with_extension("files")
}

/// The files that `clusterd` has passed and no call has used yet.
#[derive(Clone, Debug, Default)]
pub struct PassedFiles {
    waiting: Arc<Mutex<VecDeque<(String, LocalFile)>>>,
    descriptors: Arc<Mutex<BTreeMap<String, File>>>,
}

impl PassedFiles {
    /// Starts a task that receives files on `listener`, only from `users`.
    pub fn receive(
        &self,
        listener: std::os::unix::net::UnixListener,
        users: Vec<u32>,
    ) -> io::Result<()> {
        let connections = proto::unix::accept_on(listener)?;
        let handed = self.clone();
        host_util::spawn(async move {
            let mut connections = std::pin::pin!(proto::unix::only_from(connections, users));
            while let Some(connection) = connections.next().await {
                // Closing the connection tells the sender that the file has arrived.
                let taken = async {
                    let connection = connection?;
                    match take(&connection).await? {
                        (name, file) if name.starts_with(DESCRIPTOR) => {
                            handed.add_descriptor(name, file)
                        }
                        (name, file) => handed.add((name, LocalFile::handed(file)?)),
                    }
                    io::Result::Ok(())
                };
                if let Err(error) = taken.await {
                    tracing::warn!(%error, "cannot receive a file from clusterd");
                }
            }
        });
        Ok(())
    }

    /// Keeps a file until a call refers to it.
    pub fn add(&self, file: (String, LocalFile)) {
        let mut waiting = self.waiting.locked();
        waiting.retain(|(name, _)| *name != file.0);
        waiting.truncate(WAITING_MAX - 1);
        waiting.push_front(file);
    }

    fn add_descriptor(&self, name: String, file: File) {
        let mut all = self.descriptors.locked();
        if all.len() >= DESCRIPTORS_MAX {
            all.clear();
        }
        all.insert(name, file);
    }

    /// Takes all descriptors that are not files.
    pub(crate) fn take_descriptors(&self) -> BTreeMap<String, File> {
        std::mem::take(&mut self.descriptors.locked())
    }

    /// Removes and returns the file with this name.
    pub fn take(&self, name: &str) -> Option<LocalFile> {
        let mut waiting = self.waiting.locked();
        let at = waiting.iter().position(|(known, _)| known == name)?;
        waiting.remove(at).map(|(_, file)| file)
    }
}

/// Reads into `bytes`, and returns the length and any attached descriptor.
pub(crate) async fn receive(
    connection: &UnixStream,
    bytes: &mut [u8],
) -> io::Result<(usize, Option<OwnedFd>)> {
    connection
        .async_io(Interest::READABLE, || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut beside = RecvAncillaryBuffer::new(&mut space);
            let mut parts = [IoSliceMut::new(bytes)];
            let flags = RecvFlags::CMSG_CLOEXEC;
            let received = recvmsg(connection.as_fd(), &mut parts, &mut beside, flags)?;
            if received.flags.contains(ReturnFlags::CTRUNC) {
                return Err(io::Error::other("received more than one descriptor"));
            }
            let file = beside.drain().find_map(|message| match message {
                RecvAncillaryMessage::ScmRights(mut files) => files.next(),
                _ => None,
            });
            Ok((received.bytes, file))
        })
        .await
}

async fn take(connection: &UnixStream) -> io::Result<(String, File)> {
    let mut name = [0; NAME_BYTES_MAX];
    let (length, file) = receive(connection, &mut name).await?;
    let file = file.ok_or_else(|| io::Error::other("received no descriptor"))?;
    let name = String::from_utf8_lossy(&name[..length]).into_owned();
    Ok((name, File::from(file)))
}

/// Passes a descriptor to the monitor that listens on `control`, and waits until it has arrived.
pub(crate) fn send(control: &Path, name: &str, file: &File) -> io::Result<()> {
    let mut connection = std::os::unix::net::UnixStream::connect(socket(control))?;
    let files = [file.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut beside = SendAncillaryBuffer::new(&mut space);
    if !beside.push(SendAncillaryMessage::ScmRights(&files)) {
        return Err(io::Error::other("cannot attach the file descriptor"));
    }
    let name = [IoSlice::new(name.as_bytes())];
    sendmsg(&connection, &name, &mut beside, SendFlags::NOSIGNAL)?;
    connection.read_to_end(&mut Vec::new()).map(drop)
}
