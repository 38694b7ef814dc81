//! A file server's failures that no retry cures.
//!
//! A failure reaches the leader as text, through brokers and monitors that may be of an older release. Its kind is
//! therefore a phrase in that text, and a released phrase must stay recognizable.

use std::fmt;

/// The reason why a server keeps failing the requests for one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FileFault {
    /// The data is intact, but the file system cannot make the change.
    Limit,
    Damaged,
    /// A virus scanner denies access.
    Blocked,
}

impl FileFault {
    /// Finds the fault that a message contains.
    pub fn named_in(message: &str) -> Option<FileFault> {
        let faults = [FileFault::Limit, FileFault::Damaged, FileFault::Blocked];
        faults.into_iter().find(|it| message.contains(it.phrase()))
    }

    fn phrase(self) -> &'static str {
        match self {
            FileFault::Limit => "the request exceeds a limit of the server's file system",
            FileFault::Damaged => "the server's file system or drive is damaged",
            FileFault::Blocked => "the server's virus scanner has blocked the file",
        }
    }
}

impl fmt::Display for FileFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let remedy = match self {
            FileFault::Limit => "use another volume",
            FileFault::Damaged => "repair it",
            FileFault::Blocked => "exclude the share from scanning, and release the file",
        };
        write!(f, "{}; {remedy}", self.phrase())
    }
}
