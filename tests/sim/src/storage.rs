//! The storage servers, one for each volume: they check the token when they process a call, land writes later, and forget
//! what was not committed when they crash. What was measured on real servers, and nothing kinder.
//!
//! A machine has one file or several, on one server or on both; each has a token of its own, and moves from token to token
//! by itself. The guest's blocks lie striped over its files.

use std::collections::BTreeMap;

use cluster_model::{Name, Token, VmId};

use crate::world::name;

/// Blocks of a machine; a guest writes them round and round.
pub const BLOCKS: usize = 8;
/// Names that files are given at first are smaller.
const NAMES_MAX: u64 = 1_000;
/// And names of disks that have moved; those of snapshots' files are above.
const SNAPSHOTS_FROM: u64 = 1_000_000_000_000;
/// The volumes, by server.
const VOLUMES: [&str; 2] = ["shared", "second"];

/// A block's content: the guest's number for it and the token it was written under.
pub type Block = (u64, Token);

/// A disk file, as a handle: the file that was made there at that time, and no later one of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct File {
    /// On which server.
    pub server: usize,
    /// Its name there.
    pub name: u64,
    /// Which of those that had the name; 0 where none was there.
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

/// The name of a file: with the migration that it came by, if it did, and the snapshot that it is of.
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
    /// The broker makes a file under a token; the machine's own that is there is kept, one that is older than the machine
    /// is somebody else's.
    Make {
        file: File,
        token: Token,
        since: Token,
    },
    /// The broker removes the file that it has looked at, unless its token shows that it is somebody else's.
    Remove {
        file: File,
        token: Token,
        since: Token,
        /// The mutant's takes what has the name.
        blind: bool,
    },
    /// The broker's claim: SETATTR of the group.
    Claim { file: File, token: Token },
    /// The broker looks at the group and commits the whole file.
    VerifyAndCommit { file: File, token: Token },
    /// The broker puts a snapshot's blocks back and commits them.
    Revert {
        file: File,
        token: Token,
        blocks: Box<[Block; BLOCKS]>,
    },
    /// The broker merges blocks into a snapshot's file, under whichever token that is.
    Merge { file: File },
    /// The broker looks whether the server answers for a file.
    Look { file: File },
}

impl Call {
    /// The file that it is about.
    pub fn file(&self) -> File {
        match self {
            Call::Write { file, .. }
            | Call::Read { file, .. }
            | Call::Commit { file, .. }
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

/// An answer.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// Done; the server's write verifier.
    Done { verifier: u64 },
    /// The content.
    Content { blocks: [Block; BLOCKS] },
    /// The file that has the name, and the token that it is under.
    Found { made: u64, token: Token },
    /// The token is not the file's group, or the file is gone.
    Refused,
    /// The server would say no whatever the token.
    Denied,
}

/// A disk file.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// Which of those that had its name.
    pub made: u64,
    /// Its group.
    pub token: Token,
    /// What a read shows.
    pub blocks: [Block; BLOCKS],
    /// What survives a crash of the server.
    pub stable: [Block; BLOCKS],
    /// The newest token under which a write, read or commit was answered.
    pub answered: Token,
}

/// A server.
#[derive(Clone, Debug, Default)]
pub struct Server {
    /// By name.
    pub disks: BTreeMap<u64, Disk>,
    /// Whether it runs.
    pub up: bool,
    /// Changes with each start.
    pub verifier: u64,
    /// Whether it looks at tokens at all (a mutant does not).
    pub checks: bool,
    /// Files made so far.
    pub made: u64,
    /// Until then it has no room for a WRITE.
    pub full_until: u64,
    /// Until then it refuses every claim for good.
    pub denies_until: u64,
}

/// What processing a call gives.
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
    /// The file that a handle is of.
    fn disk(&mut self, file: File) -> Option<&mut Disk> {
        self.disks
            .get_mut(&file.name)
            .filter(|disk| disk.made == file.made)
    }

    /// The file that it is, if its group is that token.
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
            } => match self.copy(file, token, **blocks) {
                true => done,
                false => Answer::Refused,
            },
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

    /// A checked write lands; says whether a newer owner had an answer before. One whose file is gone lands nowhere.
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

    /// What a file holds, for whoever may read it.
    pub fn copied(&mut self, file: File, token: Token) -> Option<[Block; BLOCKS]> {
        let up = self.up;
        let disk = self.allowed(file, token).filter(|_| up);
        disk.map(|disk| disk.blocks)
    }

    /// Fills a file that comes along and flushes it; whether that was done.
    pub fn copy(&mut self, file: File, token: Token, blocks: [Block; BLOCKS]) -> bool {
        let up = self.up;
        let Some(disk) = self.allowed(file, token).filter(|_| up) else {
            return false;
        };
        (disk.blocks, disk.stable) = (blocks, blocks);
        disk.answered = disk.answered.max(token);
        true
    }

    /// Loses its memory; checked writes that have not landed die with it (the world forgets them).
    pub fn crash(&mut self) {
        self.up = false;
        for disk in self.disks.values_mut() {
            disk.blocks = disk.stable;
        }
    }

    /// Starts again.
    pub fn start(&mut self) {
        self.up = true;
        self.verifier += 1;
    }
}
