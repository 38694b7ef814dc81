//! Models one NFS server per volume, as real servers were measured to behave. A server checks the fencing token when it
//! processes a call, applies (*lands*) a write later, and loses uncommitted data in a crash.
//!
//! A VM's blocks are striped across its files, which may be on different servers. Each file has its own token, stored
//! as its group, and is claimed separately.

use std::collections::BTreeMap;

use cluster_model::ownership::isolation::StorageHeartbeat;
use cluster_model::{Name, NodeId, Token, VmId};

use crate::world::name;

/// The number of blocks per VM. A guest writes them cyclically.
pub const BLOCKS: usize = 8;
/// The upper bound of initial file names.
const NAMES_MAX: u64 = 1_000;
/// The lowest name of a snapshot file. Migrated disks have lower names.
const SNAPSHOTS_FROM: u64 = 1_000_000_000_000;
/// The volumes, by server.
const VOLUMES: [&str; 2] = ["shared", "second"];

/// A block's content: the guest's number for it and the token it was written under.
pub type Block = (u64, Token);

/// A file handle. It does not match a later file with the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct File {
    pub server: usize,
    pub name: u64,
    /// The file's creation number, or 0 if no file had the name.
    pub made: u64,
}

/// The volume of a server.
pub fn volume(server: usize) -> Name {
    name(VOLUMES[server])
}

/// The server of a volume.
pub fn server(volume: &Name) -> usize {
    let known = VOLUMES.iter().position(|known| *known == volume.as_str());
    known.unwrap_or(0)
}

/// The path of a file.
pub fn path(name: u64) -> String {
    format!("{name}.raw")
}

/// Converts a path to a numeric name that encodes the disk, its migration and its snapshot.
pub fn named(path: &str) -> u64 {
    if let Some((disk, snapshot)) = path.trim_end_matches(".snap").rsplit_once(".s") {
        let number = snapshot.split('-').next().and_then(|it| it.parse().ok());
        return named(disk) + SNAPSHOTS_FROM * (1 + number.unwrap_or(0));
    }
    let stem = path.trim_end_matches(".raw");
    let (first, moved) = stem.split_once(".m").unwrap_or((stem, "0"));
    let first = first.split_once(".d").map_or(first, |(name, _id)| name);
    let (first, moved) = (first.parse().unwrap_or(0), moved.parse().unwrap_or(0));
    first + moved * NAMES_MAX
}

/// Whether a file is a snapshot's.
pub fn is_snapshot(name: u64) -> bool {
    name >= SNAPSHOTS_FROM
}

/// Whether two files are one disk, before and after it moved.
pub fn same_disk(name: u64, other: u64) -> bool {
    name < SNAPSHOTS_FROM && name % NAMES_MAX == other % NAMES_MAX
}

/// A call. `token` is the group in its credential, except for the broker's calls.
#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    /// A guest's write, UNSTABLE.
    Write {
        vm: VmId,
        file: File,
        token: Token,
        sequence: u64,
    },
    /// A guest's read of the whole file.
    Read { file: File, token: Token },
    /// A guest's COMMIT.
    Commit { file: File, token: Token },
    /// A monitor asks whether the file still has its token.
    Probe { file: File, token: Token },
    /// The broker creates a file under a token. An existing file is kept if it is the VM's, and refused if it predates
    /// the VM.
    Make {
        file: File,
        token: Token,
        since: Token,
    },
    /// The broker removes a file that it has looked up, unless the token shows another owner.
    Remove {
        file: File,
        token: Token,
        since: Token,
        /// For `Mutant::RemovesByName`: remove any file with this name.
        blind: bool,
    },
    /// The broker's claim: SETATTR of the group.
    Claim { file: File, token: Token },
    /// The broker verifies the group and commits the whole file.
    VerifyAndCommit { file: File, token: Token },
    /// The broker puts a snapshot's blocks back and commits them.
    Revert {
        file: File,
        token: Token,
        blocks: Box<[Block; BLOCKS]>,
    },
    /// The broker merges blocks into a snapshot's file, under whichever token that is.
    Merge { file: File },
    /// The broker looks up a file by name.
    Look { file: File },
}

impl Call {
    pub fn file(&self) -> File {
        match self {
            Call::Write { file, .. }
            | Call::Read { file, .. }
            | Call::Commit { file, .. }
            | Call::Probe { file, .. }
            | Call::Make { file, .. }
            | Call::Remove { file, .. }
            | Call::Claim { file, .. }
            | Call::VerifyAndCommit { file, .. }
            | Call::Revert { file, .. }
            | Call::Merge { file }
            | Call::Look { file } => *file,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// Done; the server's write verifier.
    Done {
        verifier: u64,
    },
    Content {
        blocks: [Block; BLOCKS],
    },
    /// The file that has the name, and the token that it is under.
    Found {
        made: u64,
        token: Token,
    },
    /// The token is not the file's group, or the file is gone.
    Refused,
    /// A refusal that does not depend on the token.
    Denied,
}

/// A disk file.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// Distinguishes files that had the same name.
    pub made: u64,
    /// The fencing token in the file's group.
    pub token: Token,
    /// The contents that a read returns.
    pub blocks: [Block; BLOCKS],
    /// The contents that survive a server crash.
    pub stable: [Block; BLOCKS],
    /// The newest token under which a write, read or commit was answered.
    pub answered: Token,
}

#[derive(Clone, Debug, Default)]
pub struct Server {
    /// By name.
    pub disks: BTreeMap<u64, Disk>,
    pub heartbeats: BTreeMap<NodeId, StorageHeartbeat>,
    pub up: bool,
    /// Changes with each start.
    pub verifier: u64,
    /// Whether the server checks tokens. False only for a mutant.
    pub checks: bool,
    /// The number of files created.
    pub made: u64,
    /// The time until which WRITEs find no space.
    pub full_until: u64,
    /// The time until which claims are denied.
    pub denies_until: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Processed {
    /// Answer at once.
    Now(Answer),
    /// A write passed the check and lands later.
    Lands,
    /// A file was removed: its token then. The answer follows.
    Removed(Token),
}

impl Server {
    fn disk(&mut self, file: File) -> Option<&mut Disk> {
        self.disks
            .get_mut(&file.name)
            .filter(|disk| disk.made == file.made)
    }

    /// Returns the file if `token` may access it.
    fn allowed(&mut self, file: File, token: Token) -> Option<&mut Disk> {
        let checks = self.checks;
        self.disk(file)
            .filter(|disk| !checks || disk.token == token)
    }

    /// Processes a call: the check happens now.
    pub fn process(&mut self, call: &Call) -> Processed {
        let done = Answer::Done {
            verifier: self.verifier,
        };
        let answer = match *call {
            Call::Write { file, token, .. } => match self.allowed(file, token) {
                Some(_) => return Processed::Lands,
                None => Answer::Refused,
            },
            Call::Read { file, token } => match self.allowed(file, token) {
                Some(disk) => {
                    disk.answered = disk.answered.max(token);
                    Answer::Content {
                        blocks: disk.blocks,
                    }
                }
                None => Answer::Refused,
            },
            Call::Commit { file, token } => match self.allowed(file, token) {
                Some(disk) => {
                    disk.answered = disk.answered.max(token);
                    disk.stable = disk.blocks;
                    done
                }
                None => Answer::Refused,
            },
            Call::Probe { file, token } => match self.allowed(file, token) {
                Some(_) => done,
                None => Answer::Refused,
            },
            Call::Make { file, token, since } => match self.disks.get(&file.name) {
                Some(known) if known.token < since || known.token > token => Answer::Denied,
                Some(_) => done,
                None => {
                    self.made += 1;
                    let made = Disk {
                        made: self.made,
                        token,
                        ..Disk::default()
                    };
                    self.disks.insert(file.name, made);
                    done
                }
            },
            Call::Revert {
                file,
                token,
                ref blocks,
            } => {
                if self.copy(file, token, **blocks) {
                    done
                } else {
                    Answer::Refused
                }
            }
            Call::Merge { file } => match self.disk(file) {
                Some(_) => done,
                None => Answer::Denied,
            },
            Call::Look { file } => match self.disks.get(&file.name) {
                Some(disk) => Answer::Found {
                    made: disk.made,
                    token: disk.token,
                },
                None => done,
            },
            Call::Remove {
                file,
                token,
                since,
                blind,
            } => match self
                .disks
                .get(&file.name)
                .filter(|disk| blind || file.made == disk.made)
                .map(|disk| disk.token)
            {
                Some(found) if blind || (found >= since && found <= token) => {
                    self.disks.remove(&file.name);
                    return Processed::Removed(found);
                }
                Some(found) if found > token => Answer::Refused,
                _ => done,
            },
            Call::Claim { file, token } => match self.disk(file) {
                Some(disk) => {
                    disk.token = token;
                    done
                }
                // Whatever token comes next, the file is gone.
                None => Answer::Denied,
            },
            Call::VerifyAndCommit { file, token } => match self.disk(file) {
                Some(disk) if disk.token == token => {
                    disk.stable = disk.blocks;
                    done
                }
                _ => Answer::Refused,
            },
        };
        Processed::Now(answer)
    }

    /// Applies a checked write, unless its file is gone. Fails with the newer token if that token's owner already got a
    /// reply.
    pub fn land(&mut self, file: File, token: Token, sequence: u64) -> Result<Answer, Token> {
        let verifier = self.verifier;
        let Some(disk) = self.disk(file) else {
            return Ok(Answer::Refused);
        };
        let newer = disk.answered;
        disk.blocks[sequence as usize % BLOCKS] = (sequence, token);
        if newer > token {
            return Err(newer);
        }
        disk.answered = token;
        Ok(Answer::Done { verifier })
    }

    /// Reads a file for a storage migration.
    pub fn copied(&mut self, file: File, token: Token) -> Option<[Block; BLOCKS]> {
        let up = self.up;
        let disk = self.allowed(file, token).filter(|_| up);
        disk.map(|disk| disk.blocks)
    }

    /// Overwrites and flushes a file. Returns whether that succeeded.
    pub fn copy(&mut self, file: File, token: Token, blocks: [Block; BLOCKS]) -> bool {
        let up = self.up;
        let Some(disk) = self.allowed(file, token).filter(|_| up) else {
            return false;
        };
        (disk.blocks, disk.stable) = (blocks, blocks);
        disk.answered = disk.answered.max(token);
        true
    }

    /// Loses uncommitted data. The event loop drops the checked writes that have not landed.
    pub fn crash(&mut self) {
        self.up = false;
        for disk in self.disks.values_mut() {
            disk.blocks = disk.stable;
        }
    }

    pub fn start(&mut self) {
        self.up = true;
        self.verifier += 1;
    }
}
