//! The NFSv3 procedures that disks and volumes need, typed, each with its own credential.

mod probe;

use std::future::Future;

use bytes::Bytes;
use nfs3_types::nfs3::{self, Nfs3Option, nfsstat3, stable_how, wcc_data};
use nfs3_types::xdr_codec::{Opaque, Pack};

pub use super::types::{
    Attributes, CommitReply, FileHandle, FreeSpace, Limits, NfsError, ReadReply, SetAttributes,
    TRANSFER_BYTES_MAX, WriteReply,
};

use super::connection::{CallError, Connection, Credential, Procedure, Slot, Started};
use crate::xdr::{Decoder, XdrError};

/// An export's root and a connection to its server.
#[derive(Clone, Debug)]
pub struct NfsClient {
    connection: Connection,
    root: FileHandle,
}

/// XDR pads fields to a multiple of this (RFC 4506, section 3).
const XDR_UNIT_BYTES: usize = 4;
/// The largest directory page that is requested.
const LIST_BYTES_MAX: u32 = 64 * 1024;
/// The longest name accepted in a listing.
const NAME_BYTES_MAX: u32 = 1_024;

/// The attributes that show whether a file has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) gid: u32,
    pub(crate) size_bytes: u64,
    /// On the server's clock.
    pub(crate) modified_ns: u64,
}

/// A position in a directory listing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListCursor {
    cookie: u64,
    verifier: [u8; 8],
}

/// Some entries of a directory.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// Names, with attributes if the server supplied them.
    pub entries: Vec<(String, Option<Attributes>)>,
    /// The start of the next page; `None` at the end.
    pub next: Option<ListCursor>,
}

type RawEntries = Vec<(String, Option<nfs3::fattr3>)>;

type Result<T> = std::result::Result<T, NfsError>;

macro_rules! procedures {
    ($($name:ident = $number:expr;)*) => {
        $(const $name: (&str, Procedure) = (
            stringify!($name),
            Procedure { program: nfs3::PROGRAM, version: nfs3::VERSION, number: $number as u32 },
        );)*
    };
}

procedures! {
    NULL = nfs3::NFS_PROGRAM::NFSPROC3_NULL;
    GETATTR = nfs3::NFS_PROGRAM::NFSPROC3_GETATTR;
    SETATTR = nfs3::NFS_PROGRAM::NFSPROC3_SETATTR;
    LOOKUP = nfs3::NFS_PROGRAM::NFSPROC3_LOOKUP;
    ACCESS = nfs3::NFS_PROGRAM::NFSPROC3_ACCESS;
    READ = nfs3::NFS_PROGRAM::NFSPROC3_READ;
    WRITE = nfs3::NFS_PROGRAM::NFSPROC3_WRITE;
    CREATE = nfs3::NFS_PROGRAM::NFSPROC3_CREATE;
    MKDIR = nfs3::NFS_PROGRAM::NFSPROC3_MKDIR;
    REMOVE = nfs3::NFS_PROGRAM::NFSPROC3_REMOVE;
    RENAME = nfs3::NFS_PROGRAM::NFSPROC3_RENAME;
    LINK = nfs3::NFS_PROGRAM::NFSPROC3_LINK;
    READDIRPLUS = nfs3::NFS_PROGRAM::NFSPROC3_READDIRPLUS;
    FSSTAT = nfs3::NFS_PROGRAM::NFSPROC3_FSSTAT;
    FSINFO = nfs3::NFS_PROGRAM::NFSPROC3_FSINFO;
    COMMIT = nfs3::NFS_PROGRAM::NFSPROC3_COMMIT;
}

impl NfsClient {
    pub fn new(connection: Connection, root: FileHandle) -> NfsClient {
        NfsClient { connection, root }
    }

    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// The export's root directory.
    pub fn root(&self) -> &FileHandle {
        &self.root
    }

    async fn call<T>(
        &self,
        (name, procedure): (&'static str, Procedure),
        credential: Credential,
        arguments: &impl Pack,
        decode: impl FnOnce(&mut Decoder) -> std::result::Result<T, XdrError>,
    ) -> Result<T> {
        let reply = self.connection.call(procedure, credential, arguments).await;
        finish(name, reply, decode)
    }

    fn begin(
        &self,
        slot: Slot,
        procedure: Procedure,
        credential: Credential,
        arguments: &impl Pack,
    ) -> std::result::Result<Started, CallError> {
        self.connection
            .start(slot, procedure, credential, arguments)
    }

    /// Sends NULL, to check that the server responds.
    pub async fn null(&self) -> Result<()> {
        let (name, procedure) = NULL;
        let nobody = Credential {
            uid: 65534,
            gid: 65534,
        };
        let void = nfs3_types::xdr_codec::Void;
        match self.connection.call(procedure, nobody, &void).await {
            Ok(_) => Ok(()),
            Err(source) => Err(NfsError::Call {
                procedure: name,
                source,
            }),
        }
    }

    pub async fn getattr(&self, credential: Credential, file: &FileHandle) -> Result<Attributes> {
        let arguments = nfs3::GETATTR3args {
            object: file.wire(),
        };
        let decode = |reply: &mut Decoder| reply.fixed::<nfs3::fattr3>().map(Attributes::from);
        self.call(GETATTR, credential, &arguments, decode).await
    }

    pub(crate) async fn stamp(&self, credential: Credential, file: &FileHandle) -> Result<Stamp> {
        let slot = self.slot(GETATTR.0).await?;
        self.start_stamp(slot, credential, file).await
    }

    /// Starts a GETATTR immediately, before the future is polled.
    pub(crate) fn start_stamp(
        &self,
        slot: Slot,
        credential: Credential,
        file: &FileHandle,
    ) -> impl Future<Output = Result<Stamp>> + Send + use<> {
        let arguments = nfs3::GETATTR3args {
            object: file.wire(),
        };
        let begun = self.begin(slot, GETATTR.1, credential, &arguments);
        complete(GETATTR.0, begun, move |reply| {
            let found: nfs3::fattr3 = reply.fixed()?;
            let time = found.mtime;
            Ok(Stamp {
                gid: found.gid,
                size_bytes: found.size,
                modified_ns: u64::from(time.seconds) * 1_000_000_000 + u64::from(time.nseconds),
            })
        })
    }

    /// Sends SETATTR exactly once.
    pub async fn setattr(
        &self,
        credential: Credential,
        file: &FileHandle,
        attributes: SetAttributes,
    ) -> Result<()> {
        let arguments = nfs3::SETATTR3args {
            object: file.wire(),
            new_attributes: attributes.wire(),
            guard: Nfs3Option::None,
        };
        self.call(SETATTR, credential, &arguments, weak_cache_data)
            .await
    }

    /// Looks up one name in a directory.
    pub async fn lookup(
        &self,
        credential: Credential,
        directory: &FileHandle,
        name: &str,
    ) -> Result<FileHandle> {
        let arguments = nfs3::LOOKUP3args {
            what: entry(directory, name),
        };
        self.call(LOOKUP, credential, &arguments, |reply| {
            let handle = file_handle(reply)?;
            reply.optional::<nfs3::fattr3>()?;
            reply.optional::<nfs3::fattr3>()?;
            Ok(handle)
        })
        .await
    }

    /// Returns those of the `wanted` rights (ACCESS3_… bits) that the server would grant.
    pub async fn access(
        &self,
        credential: Credential,
        file: &FileHandle,
        wanted: u32,
    ) -> Result<u32> {
        let arguments = nfs3::ACCESS3args {
            object: file.wire(),
            access: wanted,
        };
        self.call(ACCESS, credential, &arguments, |reply| {
            reply.optional::<nfs3::fattr3>()?;
            reply.u32()
        })
        .await
    }

    /// Creates a file that must not exist. Looks up its handle if the reply has none.
    pub async fn create(
        &self,
        credential: Credential,
        directory: &FileHandle,
        name: &str,
        attributes: SetAttributes,
    ) -> Result<FileHandle> {
        let arguments = nfs3::CREATE3args {
            where_: entry(directory, name),
            how: nfs3::createhow3::GUARDED(attributes.wire()),
        };
        match self.call(CREATE, credential, &arguments, created).await? {
            Some(handle) => Ok(handle),
            None => self.lookup(credential, directory, name).await,
        }
    }

    pub async fn mkdir(
        &self,
        credential: Credential,
        directory: &FileHandle,
        name: &str,
        mode: u32,
    ) -> Result<FileHandle> {
        let attributes = SetAttributes {
            mode: Some(mode),
            ..SetAttributes::default()
        };
        let arguments = nfs3::MKDIR3args {
            where_: entry(directory, name),
            attributes: attributes.wire(),
        };
        match self.call(MKDIR, credential, &arguments, created).await? {
            Some(handle) => Ok(handle),
            None => self.lookup(credential, directory, name).await,
        }
    }

    pub async fn remove(
        &self,
        credential: Credential,
        directory: &FileHandle,
        name: &str,
    ) -> Result<()> {
        let arguments = nfs3::REMOVE3args {
            object: entry(directory, name),
        };
        self.call(REMOVE, credential, &arguments, weak_cache_data)
            .await
    }

    /// Renames a file within a directory, replacing any file with the new name.
    pub async fn rename(
        &self,
        credential: Credential,
        directory: &FileHandle,
        name: &str,
        new_name: &str,
    ) -> Result<()> {
        let arguments = nfs3::RENAME3args {
            from: entry(directory, name),
            to: entry(directory, new_name),
        };
        self.call(RENAME, credential, &arguments, |reply| {
            weak_cache_data(reply)?;
            weak_cache_data(reply)
        })
        .await
    }

    /// Creates a hard link. The name must not exist.
    pub async fn link(
        &self,
        credential: Credential,
        file: &FileHandle,
        directory: &FileHandle,
        name: &str,
    ) -> Result<()> {
        let arguments = nfs3::LINK3args {
            file: file.wire(),
            link: entry(directory, name),
        };
        self.call(LINK, credential, &arguments, |reply| {
            reply.optional::<nfs3::fattr3>()?;
            weak_cache_data(reply)
        })
        .await
    }

    /// Reads the directory page after `from` with READDIRPLUS. A listing starts at [`ListCursor::default`].
    pub async fn list(
        &self,
        credential: Credential,
        directory: &FileHandle,
        from: &ListCursor,
    ) -> Result<Page> {
        let (entries, next) = self.list_raw(credential, directory, from).await?;
        let entries = entries
            .into_iter()
            .map(|(name, found)| (name, found.map(Attributes::from)))
            .collect();
        Ok(Page { entries, next })
    }

    /// Like [`NfsClient::list`], with all attributes.
    pub(crate) async fn list_raw(
        &self,
        credential: Credential,
        directory: &FileHandle,
        from: &ListCursor,
    ) -> Result<(RawEntries, Option<ListCursor>)> {
        let arguments = nfs3::READDIRPLUS3args {
            dir: directory.wire(),
            cookie: from.cookie,
            cookieverf: nfs3::cookieverf3(from.verifier),
            dircount: LIST_BYTES_MAX / 4,
            maxcount: LIST_BYTES_MAX,
        };
        let mut place = *from;
        self.call(READDIRPLUS, credential, &arguments, |reply| {
            reply.optional::<nfs3::fattr3>()?;
            place.verifier = reply.fixed::<nfs3::cookieverf3>()?.0;
            let mut entries = Vec::new();
            while reply.bool()? {
                reply.fixed::<u64>()?;
                let name = reply.opaque(NAME_BYTES_MAX)?;
                place.cookie = reply.fixed()?;
                let attributes = reply.optional::<nfs3::fattr3>()?;
                if reply.bool()? {
                    file_handle(reply)?;
                }
                // Disk names are always UTF-8.
                if let Ok(name) = std::str::from_utf8(&name) {
                    entries.push((name.to_owned(), attributes));
                }
            }
            let next = (!reply.bool()?).then_some(place);
            Ok((entries, next))
        })
        .await
    }

    /// Returns the size and free space of the export's file system.
    pub async fn fsstat(&self, credential: Credential) -> Result<FreeSpace> {
        let arguments = nfs3::FSSTAT3args {
            fsroot: self.root.wire(),
        };
        self.call(FSSTAT, credential, &arguments, |reply| {
            let room: nfs3::FSSTAT3resok = reply.fixed()?;
            Ok(FreeSpace::usable(room.tbytes, room.fbytes, room.abytes))
        })
        .await
    }

    /// Returns the transfer sizes, capped at [`TRANSFER_BYTES_MAX`].
    pub async fn fsinfo(&self, credential: Credential) -> Result<Limits> {
        let arguments = nfs3::FSINFO3args {
            fsroot: self.root.wire(),
        };
        self.call(FSINFO, credential, &arguments, |reply| {
            let info: nfs3::FSINFO3resok = reply.fixed()?;
            Ok(Limits {
                read_bytes_max: info.rtmax.clamp(4096, TRANSFER_BYTES_MAX),
                write_bytes_max: info.wtmax.clamp(4096, TRANSFER_BYTES_MAX),
            })
        })
        .await
    }

    /// Starts a READ immediately, before the future is polled.
    pub fn start_read(
        &self,
        slot: Slot,
        credential: Credential,
        file: &FileHandle,
        offset: u64,
        count: u32,
    ) -> impl Future<Output = Result<ReadReply>> + Send + use<> {
        let arguments = nfs3::READ3args {
            file: file.wire(),
            offset,
            count,
        };
        let begun = self.begin(slot, READ.1, credential, &arguments);
        complete(READ.0, begun, move |reply| {
            reply.optional::<nfs3::fattr3>()?;
            let read = reply.u32()?;
            let eof = reply.bool()?;
            let data = reply.opaque(count)?;
            if data.len() != read as usize {
                return Err(XdrError::BadValue);
            }
            Ok(ReadReply { data, eof })
        })
    }

    /// Starts a WRITE immediately, before the future is polled.
    pub fn start_write(
        &self,
        slot: Slot,
        credential: Credential,
        file: &FileHandle,
        offset: u64,
        data: &Bytes,
        stable: stable_how,
    ) -> impl Future<Output = Result<WriteReply>> + Send + use<> {
        let sent = u32::try_from(data.len()).unwrap_or(u32::MAX);
        // Data that needs padding is copied into the message.
        let (copied, data) = match data.len() % XDR_UNIT_BYTES {
            0 => (&[][..], data.clone()),
            _ => (&data[..], Bytes::new()),
        };
        let arguments = nfs3::WRITE3args {
            file: file.wire(),
            offset,
            count: sent,
            stable,
            data: Opaque::borrowed(copied),
        };
        let begun = self
            .connection
            .start_with(slot, WRITE.1, credential, &arguments, data);
        complete(WRITE.0, begun, move |reply| {
            let done: nfs3::WRITE3resok = reply.fixed()?;
            if done.count > sent || (done.count == 0 && sent > 0) {
                return Err(XdrError::BadValue);
            }
            Ok(WriteReply {
                count: done.count,
                committed: done.committed != stable_how::UNSTABLE,
                verifier: done.verf.0,
            })
        })
    }

    /// Starts a COMMIT of the whole file immediately, before the future is polled.
    pub fn start_commit(
        &self,
        slot: Slot,
        credential: Credential,
        file: &FileHandle,
    ) -> impl Future<Output = Result<CommitReply>> + Send + use<> {
        let arguments = nfs3::COMMIT3args {
            file: file.wire(),
            offset: 0,
            count: 0,
        };
        let begun = self.begin(slot, COMMIT.1, credential, &arguments);
        complete(COMMIT.0, begun, move |reply| {
            let done: nfs3::COMMIT3resok = reply.fixed()?;
            Ok(CommitReply {
                verifier: done.verf.0,
            })
        })
    }

    pub async fn read(
        &self,
        credential: Credential,
        file: &FileHandle,
        offset: u64,
        count: u32,
    ) -> Result<ReadReply> {
        let slot = self.slot(READ.0).await?;
        self.start_read(slot, credential, file, offset, count).await
    }

    /// Sends one WRITE. The server may accept only a part of `data`.
    pub async fn write(
        &self,
        credential: Credential,
        file: &FileHandle,
        offset: u64,
        data: &Bytes,
        stable: stable_how,
    ) -> Result<WriteReply> {
        let slot = self.slot(WRITE.0).await?;
        self.start_write(slot, credential, file, offset, data, stable)
            .await
    }

    /// Commits the whole file.
    pub async fn commit(&self, credential: Credential, file: &FileHandle) -> Result<CommitReply> {
        let slot = self.slot(COMMIT.0).await?;
        self.start_commit(slot, credential, file).await
    }

    async fn slot(&self, procedure: &'static str) -> Result<Slot> {
        self.connection
            .slot()
            .await
            .map_err(|source| NfsError::Call { procedure, source })
    }
}

fn entry<'a>(directory: &FileHandle, name: &'a str) -> nfs3::diropargs3<'a> {
    nfs3::diropargs3 {
        dir: directory.wire(),
        name: name.as_bytes().into(),
    }
}

/// Waits for a started call and decodes its results.
async fn complete<T>(
    name: &'static str,
    begun: std::result::Result<Started, CallError>,
    decode: impl FnOnce(&mut Decoder) -> std::result::Result<T, XdrError>,
) -> Result<T> {
    let reply = match begun {
        Ok(started) => started.await,
        Err(error) => Err(error),
    };
    finish(name, reply, decode)
}

/// Decodes the status and, on success, the results. Data after an error status is ignored.
fn finish<T>(
    procedure: &'static str,
    reply: std::result::Result<Bytes, CallError>,
    decode: impl FnOnce(&mut Decoder) -> std::result::Result<T, XdrError>,
) -> Result<T> {
    let reply = reply.map_err(|source| NfsError::Call { procedure, source })?;
    let mut decoder = Decoder(reply);
    let bad = |source| NfsError::BadReply { procedure, source };
    let status: nfsstat3 = decoder.fixed().map_err(bad)?;
    if status != nfsstat3::NFS3_OK {
        return Err(NfsError::Status { procedure, status });
    }
    let result = decode(&mut decoder).map_err(bad)?;
    decoder.end().map_err(bad)?;
    Ok(result)
}

/// Decodes a file handle.
///
/// # Errors
/// If the handle is truncated or too long.
pub fn file_handle(reply: &mut Decoder) -> std::result::Result<FileHandle, XdrError> {
    let bound = nfs3::NFS3_FHSIZE as u32;
    // A copy, so that the handle does not keep the whole reply alive.
    reply
        .opaque(bound)
        .map(|handle| FileHandle(Bytes::copy_from_slice(&handle)))
}

fn weak_cache_data(reply: &mut Decoder) -> std::result::Result<(), XdrError> {
    reply.fixed::<wcc_data>().map(|_| ())
}

fn created(reply: &mut Decoder) -> std::result::Result<Option<FileHandle>, XdrError> {
    let handle = if reply.bool()? {
        Some(file_handle(reply)?)
    } else {
        None
    };
    reply.optional::<nfs3::fattr3>()?;
    weak_cache_data(reply)?;
    Ok(handle)
}
