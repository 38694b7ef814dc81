//! The index of the files under the root, and the scan that builds it at startup.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use nfs3_types::nfs3::nfsstat3;

use super::STATE_DIRECTORY;
use crate::convert::now_ns;
use crate::journal::{Identity, Record};
use crate::node::Node;
use crate::permission::Attributes;

/// The limit on nesting, which bounds the walk from a file to the root.
pub(super) const DEPTH_MAX: usize = 64;

/// The limit on files and directories. Each takes a few hundred bytes of memory.
pub(super) const NODES_MAX: usize = 1 << 20;

/// All known files, by inode.
#[derive(Debug, Default)]
pub(super) struct Tree {
    pub(super) nodes: HashMap<u64, TreeEntry>,
}

/// A file and its names.
#[derive(Debug)]
pub(super) struct TreeEntry {
    pub(super) node: Arc<Node>,
    /// The parent directory's inode. The root is its own parent.
    pub(super) parent: u64,
    pub(super) name: OsString,
    /// Additional hard links, each with its directory.
    links: Vec<(u64, OsString)>,
}

impl TreeEntry {
    pub(super) fn is_at(&self, parent: u64, name: &OsStr) -> bool {
        let mut links = self.links.iter();
        (self.parent, self.name.as_os_str()) == (parent, name)
            || links.any(|link| (link.0, link.1.as_os_str()) == (parent, name))
    }
}

impl Tree {
    /// Records another name of a file.
    pub(super) fn link(&mut self, node: &Node, parent: u64, name: &OsStr) {
        if let Some(place) = self.nodes.get_mut(&node.identity.inode) {
            place.links.push((parent, name.to_owned()));
        }
    }

    /// Removes a name. Returns whether it was the last, in which case the file leaves the index.
    pub(super) fn unlink(&mut self, node: &Node, parent: u64, name: &OsStr) -> bool {
        let Some(place) = self.nodes.get_mut(&node.identity.inode) else {
            return true;
        };
        if (place.parent, place.name.as_os_str()) != (parent, name) {
            place
                .links
                .retain(|link| (link.0, link.1.as_os_str()) != (parent, name));
        } else if let Some(other) = place.links.pop() {
            (place.parent, place.name) = other;
        } else {
            self.nodes.remove(&node.identity.inode);
            return true;
        }
        false
    }

    /// Adds a file, replacing any earlier one with the same inode.
    pub(super) fn add(
        &mut self,
        record: Record,
        is_directory: bool,
        parent: u64,
        name: OsString,
    ) -> Arc<Node> {
        let node = Arc::new(Node::new(record, is_directory));
        let place = TreeEntry {
            node: node.clone(),
            parent,
            name,
            links: Vec::new(),
        };
        if let Some(former) = self.nodes.insert(record.identity.inode, place) {
            former.node.close();
        }
        node
    }

    /// Returns the path components from a file up to the root.
    fn names(&self, root_inode: u64, node: &Node) -> Result<Vec<&OsStr>, nfsstat3> {
        let mut names = Vec::new();
        let mut inode = node.identity.inode;
        if self
            .nodes
            .get(&inode)
            .is_none_or(|place| place.node.generation != node.generation)
        {
            return Err(nfsstat3::NFS3ERR_STALE);
        }
        while inode != root_inode {
            let place = self.nodes.get(&inode).ok_or(nfsstat3::NFS3ERR_STALE)?;
            names.push(place.name.as_os_str());
            inode = place.parent;
            if names.len() > DEPTH_MAX {
                return Err(nfsstat3::NFS3ERR_SERVERFAULT);
            }
        }
        Ok(names)
    }

    /// Returns a file's local path.
    pub(super) fn path(
        &self,
        root: &Path,
        root_inode: u64,
        node: &Node,
    ) -> Result<PathBuf, nfsstat3> {
        let mut path = root.to_owned();
        path.extend(self.names(root_inode, node)?.into_iter().rev());
        Ok(path)
    }

    pub(super) fn depth(&self, root_inode: u64, node: &Node) -> Result<usize, nfsstat3> {
        self.names(root_inode, node).map(|names| names.len())
    }

    /// Checks that a file that was just looked up still has that name.
    pub(super) fn require_at(
        &self,
        node: &Node,
        directory: &Node,
        name: &OsStr,
    ) -> Result<(), nfsstat3> {
        let place = self.nodes.get(&node.identity.inode);
        let same = place.is_some_and(|place| {
            place.node.generation == node.generation && place.is_at(directory.identity.inode, name)
        });
        if same {
            Ok(())
        } else {
            Err(nfsstat3::NFS3ERR_NOENT)
        }
    }
}

/// Indexes a directory recursively. Records that match no file are not used.
pub(super) fn scan(
    directory: &Path,
    directory_inode: u64,
    tree: &mut Tree,
    records: &mut HashMap<u64, Record>,
) -> io::Result<()> {
    let mut pending = vec![(directory.to_owned(), directory_inode, 0)];
    while let Some((directory, directory_inode, depth)) = pending.pop() {
        for entry in std::fs::read_dir(&directory)? {
            let entry = entry?;
            let metadata = std::fs::symlink_metadata(entry.path())?;
            let own = depth == 0 && entry.file_name() == STATE_DIRECTORY;
            if own || !metadata.is_file() && !metadata.is_dir() {
                continue;
            }
            if depth + 1 >= DEPTH_MAX || tree.nodes.len() >= NODES_MAX {
                return Err(io::Error::other(format!(
                    "more than {NODES_MAX} files, or directories more than {DEPTH_MAX} deep"
                )));
            }
            let linked = tree.nodes.get(&metadata.ino());
            if let Some(node) = linked.map(|place| place.node.clone()) {
                tree.link(&node, directory_inode, &entry.file_name());
                continue;
            }
            let record =
                take_record(records, &metadata).unwrap_or_else(|| record_from_disk(&metadata));
            tree.add(
                record,
                metadata.is_dir(),
                directory_inode,
                entry.file_name(),
            );
            if metadata.is_dir() {
                pending.push((entry.path(), metadata.ino(), depth + 1));
            }
        }
    }
    Ok(())
}

/// Takes the journal's record for a file, unless it describes an earlier file with the same inode.
pub(super) fn take_record(
    records: &mut HashMap<u64, Record>,
    metadata: &Metadata,
) -> Option<Record> {
    let identity = identity(metadata);
    records
        .remove(&identity.inode)
        .filter(|record| record.identity == identity)
}

/// Creates the record for a file that was added outside the server, from its on-disk owner and mode.
pub(super) fn record_from_disk(metadata: &Metadata) -> Record {
    Record {
        identity: identity(metadata),
        generation: rand::random(),
        attributes: Attributes {
            uid: metadata.uid(),
            gid: metadata.gid(),
            mode: metadata.mode() & 0o7777,
            changed_ns: now_ns(),
        },
        create_verifier: 0,
    }
}

/// Identifies a file independently of its name.
pub(super) fn identity(metadata: &Metadata) -> Identity {
    let born = metadata
        .created()
        .ok()
        .and_then(|born| born.duration_since(UNIX_EPOCH).ok());
    Identity {
        inode: metadata.ino(),
        born_ns: born.map_or(0, |born| u64::try_from(born.as_nanos()).unwrap_or(0)),
    }
}
