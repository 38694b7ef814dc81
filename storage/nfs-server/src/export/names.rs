//! Looks up, lists, creates, renames and removes directory entries. Each change is durable before the reply.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use host_util::lock::RwLockExt;
use nfs3_types::nfs3::nfsstat3;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

use super::tree::{DEPTH_MAX, NODES_MAX, Tree, identity, record_from_disk};
use super::{Export, LINKS_MAX, NAME_BYTES_MAX, STATE_DIRECTORY};
use crate::convert::{now_ns, status_of};
use crate::journal::Record;
use crate::node::Node;
use crate::permission::{Attributes, Caller, Change, READ, SEARCH, WRITE, initial};

/// One entry of a directory.
#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) name: OsString,
    pub(crate) node: Arc<Node>,
    pub(crate) metadata: Metadata,
}

/// The behavior of CREATE if the name exists (RFC 1813, section 3.3.8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Existing {
    /// UNCHECKED: return the existing file.
    Take,
    /// GUARDED: fail.
    Refuse,
    /// EXCLUSIVE: return the file only if it was created with this verifier.
    TakeIfMadeWith(u64),
}

impl Export {
    pub(crate) fn lookup(
        &self,
        directory: &Node,
        caller: &Caller,
        name: &[u8],
    ) -> Result<Arc<Node>, nfsstat3> {
        require_directory(directory)?;
        directory.attributes().require(caller, SEARCH)?;
        match name {
            b"." => return self.node_of(directory.identity.inode),
            b".." => return self.parent(directory),
            _ => {}
        }
        let name = self.entry_name(directory, name)?;
        self.find(directory, name).map(|(node, _)| node)
    }

    /// Validates a name from a client.
    fn entry_name<'a>(&self, directory: &Node, name: &'a [u8]) -> Result<&'a OsStr, nfsstat3> {
        if name.len() > NAME_BYTES_MAX {
            return Err(nfsstat3::NFS3ERR_NAMETOOLONG);
        }
        let invalid =
            matches!(name, b"" | b"." | b"..") || name.iter().any(|b| matches!(b, 0 | b'/'));
        if invalid {
            return Err(nfsstat3::NFS3ERR_INVAL);
        }
        if directory.identity.inode == self.root_inode && name == STATE_DIRECTORY.as_bytes() {
            return Err(nfsstat3::NFS3ERR_ACCES);
        }
        Ok(OsStr::from_bytes(name))
    }

    fn find(&self, directory: &Node, name: &OsStr) -> Result<(Arc<Node>, Metadata), nfsstat3> {
        let metadata =
            self.at_path(directory, |path| std::fs::symlink_metadata(path.join(name)))?;
        if !metadata.is_file() && !metadata.is_dir() {
            return Err(nfsstat3::NFS3ERR_NOENT);
        }
        let node = self.register(directory, name, &metadata)?;
        Ok((node, metadata))
    }

    /// Returns the node for an entry found on disk, and indexes it if it was created outside the server.
    fn register(
        &self,
        directory: &Node,
        name: &OsStr,
        metadata: &Metadata,
    ) -> Result<Arc<Node>, nfsstat3> {
        let identity = identity(metadata);
        let parent = directory.identity.inode;
        {
            let tree = self.tree.read_locked();
            if let Some(place) = tree.nodes.get(&identity.inode)
                && place.node.identity == identity
                && place.is_at(parent, name)
            {
                return Ok(place.node.clone());
            }
        }
        let mut tree = self.tree.write_locked();
        // The entry may have been removed or renamed meanwhile.
        let path = tree
            .path(&self.root, self.root_inode, directory)?
            .join(name);
        let seen = std::fs::symlink_metadata(path).map_err(|error| status_of(&error))?;
        if super::tree::identity(&seen) != identity {
            return Err(nfsstat3::NFS3ERR_STALE);
        }
        if let Some(place) = tree.nodes.get_mut(&identity.inode)
            && place.node.identity == identity
        {
            place.parent = parent;
            place.name = name.to_owned();
            return Ok(place.node.clone());
        }
        if tree.nodes.len() >= NODES_MAX {
            return Err(nfsstat3::NFS3ERR_SERVERFAULT);
        }
        let record = record_from_disk(metadata);
        self.journal
            .put(record)
            .map_err(|error| status_of(&error))?;
        Ok(tree.add(record, metadata.is_dir(), parent, name.to_owned()))
    }

    /// Lists a directory in inode order, which is the order of READDIR's cookies.
    pub(crate) fn list(&self, directory: &Node, caller: &Caller) -> Result<Vec<Listed>, nfsstat3> {
        require_directory(directory)?;
        directory.attributes().require(caller, READ)?;
        let names: Vec<OsString> = self.at_path(directory, |path| {
            std::fs::read_dir(path)?
                .map(|entry| entry.map(|entry| entry.file_name()))
                .collect()
        })?;
        let mut listed = Vec::with_capacity(names.len());
        for name in names {
            if self.entry_name(directory, name.as_bytes()).is_err() {
                continue;
            }
            match self.find(directory, &name) {
                Ok((node, metadata)) => listed.push(Listed {
                    name,
                    node,
                    metadata,
                }),
                // The entry was removed meanwhile, or is of a hidden type.
                Err(nfsstat3::NFS3ERR_NOENT | nfsstat3::NFS3ERR_STALE) => {}
                Err(status) => return Err(status),
            }
        }
        listed.sort_by_key(|entry| entry.node.identity.inode);
        Ok(listed)
    }

    /// Executes CREATE. Returns the file, and whether it is new.
    pub(crate) fn create(
        &self,
        directory: &Node,
        caller: &Caller,
        name: &[u8],
        wanted: &Change,
        existing: Existing,
    ) -> Result<(Arc<Node>, bool), nfsstat3> {
        self.require_writable()?;
        let name = self.new_name(directory, caller, name)?;
        if let Some(found) = self.taken(directory, name, existing)? {
            return Ok((found, false));
        }
        let attributes = initial(&directory.attributes(), caller, wanted, 0o600, now_ns())?;
        let verifier = match existing {
            Existing::TakeIfMadeWith(verifier) => verifier,
            Existing::Take | Existing::Refuse => 0,
        };
        let make = |temporary: &Path| {
            let file = OpenOptions::new()
                .create_new(true)
                .write(true)
                .mode(0o600)
                .open(temporary)?;
            if let Some(size) = wanted.size {
                file.set_len(size)?;
            }
            file.sync_all()?;
            file.metadata()
        };
        match self.make(directory, name, attributes, verifier, make) {
            Ok(node) => Ok((node, true)),
            // Another call was faster.
            Err(nfsstat3::NFS3ERR_EXIST) => match self.taken(directory, name, existing)? {
                Some(found) => Ok((found, false)),
                None => Err(nfsstat3::NFS3ERR_JUKEBOX),
            },
            Err(status) => Err(status),
        }
    }

    /// Applies `existing` if the name exists. Returns `None` if it does not.
    fn taken(
        &self,
        directory: &Node,
        name: &OsStr,
        existing: Existing,
    ) -> Result<Option<Arc<Node>>, nfsstat3> {
        let node = match self.find(directory, name) {
            Ok((node, _)) => node,
            Err(nfsstat3::NFS3ERR_NOENT) => return Ok(None),
            Err(status) => return Err(status),
        };
        let fits = match existing {
            Existing::Take => !node.is_directory,
            Existing::Refuse => false,
            Existing::TakeIfMadeWith(verifier) => node.create_verifier == verifier,
        };
        if fits {
            Ok(Some(node))
        } else {
            Err(nfsstat3::NFS3ERR_EXIST)
        }
    }

    pub(crate) fn make_directory(
        &self,
        directory: &Node,
        caller: &Caller,
        name: &[u8],
        wanted: &Change,
    ) -> Result<Arc<Node>, nfsstat3> {
        self.require_writable()?;
        let name = self.new_name(directory, caller, name)?;
        self.require_depth(directory)?;
        let attributes = initial(&directory.attributes(), caller, wanted, 0o700, now_ns())?;
        self.make(directory, name, attributes, 0, |temporary| {
            std::fs::DirBuilder::new().mode(0o700).create(temporary)?;
            std::fs::symlink_metadata(temporary)
        })
    }

    fn new_name<'a>(
        &self,
        directory: &Node,
        caller: &Caller,
        name: &'a [u8],
    ) -> Result<&'a OsStr, nfsstat3> {
        require_directory(directory)?;
        let name = self.entry_name(directory, name)?;
        directory.attributes().require(caller, WRITE | SEARCH)?;
        Ok(name)
    }

    /// Creates a file or directory under a temporary name, journals its attributes, and then renames it.
    fn make(
        &self,
        directory: &Node,
        name: &OsStr,
        attributes: Attributes,
        create_verifier: u64,
        make: impl FnOnce(&Path) -> io::Result<Metadata>,
    ) -> Result<Arc<Node>, nfsstat3> {
        let temporary = self
            .root
            .join(STATE_DIRECTORY)
            .join(format!("new-{:016x}", rand::random::<u64>()));
        let result = self.make_named(
            directory,
            name,
            attributes,
            create_verifier,
            &temporary,
            make,
        );
        if result.is_err() {
            let _ = std::fs::remove_file(&temporary).or_else(|_| std::fs::remove_dir(&temporary));
        }
        result
    }

    fn make_named(
        &self,
        directory: &Node,
        name: &OsStr,
        attributes: Attributes,
        create_verifier: u64,
        temporary: &Path,
        make: impl FnOnce(&Path) -> io::Result<Metadata>,
    ) -> Result<Arc<Node>, nfsstat3> {
        let metadata = make(temporary).map_err(|error| status_of(&error))?;
        let identity = identity(&metadata);
        let record = Record {
            identity,
            generation: rand::random(),
            attributes,
            create_verifier,
        };
        self.journal
            .put(record)
            .map_err(|error| status_of(&error))?;
        let (node, path) = {
            let mut tree = self.tree.write_locked();
            if tree.nodes.len() >= NODES_MAX {
                return Err(nfsstat3::NFS3ERR_NOSPC);
            }
            let path = tree.path(&self.root, self.root_inode, directory)?;
            rename_to_free_name(temporary, &path.join(name)).map_err(|error| {
                self.journal.forget(identity);
                status_of(&error)
            })?;
            let parent = directory.identity.inode;
            (
                tree.add(record, metadata.is_dir(), parent, name.to_owned()),
                path,
            )
        };
        sync_directory(&path)?;
        Ok(node)
    }

    /// Executes REMOVE or RMDIR.
    pub(crate) fn remove(
        &self,
        directory: &Node,
        caller: &Caller,
        name: &[u8],
        is_directory: bool,
    ) -> Result<(), nfsstat3> {
        self.require_writable()?;
        require_directory(directory)?;
        let name = self.entry_name(directory, name)?;
        directory.attributes().require(caller, SEARCH)?;
        let (node, _) = self.find(directory, name)?;
        directory
            .attributes()
            .require_removal(caller, node.attributes().uid)?;
        match (node.is_directory, is_directory) {
            (true, false) => return Err(nfsstat3::NFS3ERR_ISDIR),
            (false, true) => return Err(nfsstat3::NFS3ERR_NOTDIR),
            _ => {}
        }
        let path = {
            let mut tree = self.tree.write_locked();
            tree.require_at(&node, directory, name)?;
            let path = tree.path(&self.root, self.root_inode, directory)?;
            let entry = path.join(name);
            let removed = if is_directory {
                std::fs::remove_dir(entry)
            } else {
                std::fs::remove_file(entry)
            };
            removed.map_err(|error| status_of(&error))?;
            self.drop_name(&mut tree, &node, directory, name);
            path
        };
        sync_directory(&path)
    }

    fn drop_name(&self, tree: &mut Tree, node: &Node, directory: &Node, name: &OsStr) {
        if tree.unlink(node, directory.identity.inode, name) {
            node.close();
            self.journal.forget(node.identity);
        }
    }

    /// Executes LINK. The new name must not exist.
    pub(crate) fn link(
        &self,
        caller: &Caller,
        node: &Node,
        (directory, name): (&Node, &[u8]),
    ) -> Result<(), nfsstat3> {
        self.require_writable()?;
        let name = self.new_name(directory, caller, name)?;
        if host_util::failpoint::is_failing("nfs.link") {
            return Err(nfsstat3::NFS3ERR_NOTSUPP);
        }
        if node.is_directory {
            return Err(nfsstat3::NFS3ERR_INVAL);
        }
        // Only the owner may link, so that no user can keep another's file alive.
        node.attributes().require_owner(caller)?;
        let path = {
            let mut tree = self.tree.write_locked();
            let file = tree.path(&self.root, self.root_inode, node)?;
            let path = tree.path(&self.root, self.root_inode, directory)?;
            let known = std::fs::symlink_metadata(&file).map_err(|error| status_of(&error))?;
            if known.nlink() >= u64::from(LINKS_MAX) {
                return Err(nfsstat3::NFS3ERR_MLINK);
            }
            std::fs::hard_link(file, path.join(name)).map_err(|error| status_of(&error))?;
            tree.link(node, directory.identity.inode, name);
            path
        };
        sync_directory(&path)
    }

    /// Executes RENAME, which atomically replaces a target of the same type.
    pub(crate) fn rename(
        &self,
        caller: &Caller,
        (from_directory, from): (&Node, &[u8]),
        (to_directory, to): (&Node, &[u8]),
    ) -> Result<(), nfsstat3> {
        self.require_writable()?;
        require_directory(from_directory)?;
        let from = self.entry_name(from_directory, from)?;
        let to = self.new_name(to_directory, caller, to)?;
        from_directory.attributes().require(caller, SEARCH)?;
        let (node, _) = self.find(from_directory, from)?;
        from_directory
            .attributes()
            .require_removal(caller, node.attributes().uid)?;
        let replaced = match self.find(to_directory, to) {
            Ok((replaced, _)) => Some(replaced),
            Err(nfsstat3::NFS3ERR_NOENT) => None,
            Err(status) => return Err(status),
        };
        if let Some(replaced) = &replaced {
            if replaced.identity == node.identity {
                return Ok(());
            }
            to_directory
                .attributes()
                .require_removal(caller, replaced.attributes().uid)?;
        }
        let (from_path, to_path) = {
            let mut tree = self.tree.write_locked();
            tree.require_at(&node, from_directory, from)?;
            let from_path = tree.path(&self.root, self.root_inode, from_directory)?;
            let to_path = tree.path(&self.root, self.root_inode, to_directory)?;
            if node.is_directory && tree.depth(self.root_inode, to_directory)? + 1 >= DEPTH_MAX {
                return Err(nfsstat3::NFS3ERR_NAMETOOLONG);
            }
            match &replaced {
                Some(replaced) => {
                    tree.require_at(replaced, to_directory, to)?;
                    std::fs::rename(from_path.join(from), to_path.join(to))
                }
                None => rename_to_free_name(&from_path.join(from), &to_path.join(to)),
            }
            .map_err(|error| status_of(&error))?;
            if let Some(replaced) = &replaced {
                self.drop_name(&mut tree, replaced, to_directory, to);
            }
            tree.link(&node, to_directory.identity.inode, to);
            tree.unlink(&node, from_directory.identity.inode, from);
            (from_path, to_path)
        };
        sync_directory(&to_path)?;
        if from_path != to_path {
            sync_directory(&from_path)
        } else {
            Ok(())
        }
    }

    fn require_depth(&self, directory: &Node) -> Result<(), nfsstat3> {
        let tree = self.tree.read_locked();
        let depth = tree.depth(self.root_inode, directory)?;
        if depth + 1 < DEPTH_MAX {
            Ok(())
        } else {
            Err(nfsstat3::NFS3ERR_NAMETOOLONG)
        }
    }
}

fn rename_to_free_name(from: &Path, to: &Path) -> io::Result<()> {
    renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE).map_err(io::Error::from)
}

fn sync_directory(path: &Path) -> Result<(), nfsstat3> {
    File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(|error| status_of(&error))
}

fn require_directory(node: &Node) -> Result<(), nfsstat3> {
    if node.is_directory {
        Ok(())
    } else {
        Err(nfsstat3::NFS3ERR_NOTDIR)
    }
}
