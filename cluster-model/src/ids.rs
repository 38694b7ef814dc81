//! Defines a separate type for each kind of name and ID.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::text::text;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

number!(
    /// A node's ID: the log index of the entry that added it. Never reused.
    NodeId,
    "node-"
);
number!(
    /// A VM's ID: the log index of the entry that created it. Never reused.
    VmId,
    "vm-"
);
number!(
    /// A migration's ID: the log index of the entry that created it.
    MigrationId,
    "m-"
);
number!(
    /// A volume's ID: the log index of the entry that added it.
    VolumeId,
    "vol-"
);
number!(
    /// A disk's ID: the index of the entry that recorded it times [`DiskId::EACH`], plus its position in that entry.
    DiskId,
    "disk-"
);
number!(
    /// A snapshot's ID: the log index of the entry that requested it.
    SnapshotId,
    "snapshot-"
);
number!(
    /// An operation's ID: the log index of the entry that started it.
    OperationId,
    "op-"
);
number!(
    /// A position in the replicated log.
    LogIndex,
    "#"
);
number!(
    /// Identifies one boot of a node's host. Restarting only `clusterd` does not change it.
    Incarnation,
    "i"
);

impl NodeId {
    /// Stands for the end of a migration that is in another cluster. No node has this ID.
    pub const REMOTE: NodeId = NodeId(0);
}

impl DiskId {
    /// The number of IDs reserved per log entry, which exceeds the disks that an entry can record.
    pub const EACH: u64 = 64;

    /// Returns the ID of the disk at position `number` in an entry.
    pub const fn of(entry: LogIndex, number: usize) -> DiskId {
        DiskId(entry.0 * DiskId::EACH + number as u64)
    }
}

/// The fencing token: the value of one cluster-wide counter at a change of owner.
///
/// Tokens only increase, and a request with an older one is rejected. Token 0 is never granted and means "no token
/// yet".
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Token(pub u32);

impl Token {
    /// The value that stands for "never granted".
    pub const NONE: Token = Token(0);
    /// One above the largest token: the wire carries 30 bits of it.
    pub const LIMIT: u32 = 1 << 30;
    /// Added to a token to make the group id that the storage server sees, so that no
    /// token collides with an ordinary group.
    pub const GID_BASE: u32 = 0x4000_0000;

    /// The AUTH_SYS group id that carries this token on the wire.
    pub const fn gid(self) -> u32 {
        Self::GID_BASE + self.0
    }

    /// Decodes a file's group ID, or returns `None` for an ordinary group.
    pub const fn from_gid(gid: u32) -> Option<Token> {
        match gid.checked_sub(Self::GID_BASE) {
            Some(token) if token < Self::LIMIT => Some(Token(token)),
            _ => None,
        }
    }

    /// The next token, or `None` when the counter is used up.
    pub const fn next(self) -> Option<Token> {
        if self.0 + 1 < Self::LIMIT {
            Some(Token(self.0 + 1))
        } else {
            None
        }
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "t{}", self.0)
    }
}

/// The longest name of a node, VM, volume or rule, in bytes.
pub const NAME_BYTES_MAX: usize = 63;

/// A user-chosen name of a node, VM, volume or rule: 1 to 63 characters of `a-z`, `0-9` and `-`, beginning and ending
/// with a letter or digit (an RFC 1123 label).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(String);

/// A string that is not a valid [`Name`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", text!(InvalidName, text))]
pub struct NameError {
    /// The input, truncated for display.
    pub text: String,
}

impl Name {
    /// Validates a name.
    pub fn new(text: impl Into<String>) -> Result<Name, NameError> {
        let text = text.into();
        let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
        let bytes = text.as_bytes();
        let good = !bytes.is_empty()
            && bytes.len() <= NAME_BYTES_MAX
            && bytes.iter().all(|&b| plain(b) || b == b'-')
            && plain(bytes[0])
            && plain(bytes[bytes.len() - 1]);
        if good {
            Ok(Name(text))
        } else {
            Err(NameError {
                text: text.chars().take(80).collect(),
            })
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Name {
    type Error = NameError;
    fn try_from(text: String) -> Result<Name, NameError> {
        Name::new(text)
    }
}

impl std::str::FromStr for Name {
    type Err = NameError;
    fn from_str(text: &str) -> Result<Name, NameError> {
        Name::new(text)
    }
}

impl From<Name> for String {
    fn from(name: Name) -> String {
        name.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An idempotency key that the requester chooses. Repeating an applied request returns the original reply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestId(pub String);

/// Determines whether a node votes, runs VMs, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeRole {
    /// Can vote, and runs VMs.
    Voter,
    /// Runs VMs, and never votes.
    Learner,
    /// Can vote, and runs no VMs.
    Witness,
}

impl NodeRole {
    /// Parses the result of [`NodeRole::as_str`].
    pub fn parse(text: &str) -> Option<NodeRole> {
        [NodeRole::Voter, NodeRole::Learner, NodeRole::Witness]
            .into_iter()
            .find(|role| role.as_str() == text)
    }

    /// The role's name, as users see it.
    pub fn as_str(self) -> &'static str {
        match self {
            NodeRole::Voter => "voter",
            NodeRole::Learner => "learner",
            NodeRole::Witness => "witness",
        }
    }

    /// Whether a node with this role may vote, and therefore lead.
    pub fn may_lead(self) -> bool {
        match self {
            NodeRole::Voter | NodeRole::Witness => true,
            NodeRole::Learner => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_through_group_id() {
        for token in [Token(0), Token(1), Token(Token::LIMIT - 1)] {
            assert_eq!(Token::from_gid(token.gid()), Some(token));
        }
        assert_eq!(Token::from_gid(0), None);
        assert_eq!(Token::from_gid(u32::MAX), None);
        assert_eq!(Token::from_gid(65_534), None);
    }

    #[test]
    fn the_last_token_has_no_successor() {
        assert_eq!(
            Token(Token::LIMIT - 2).next(),
            Some(Token(Token::LIMIT - 1))
        );
        assert_eq!(Token(Token::LIMIT - 1).next(), None);
    }

    #[test]
    fn names_are_dns_labels() {
        for good in ["a", "db-1", "0x", &"a".repeat(63)] {
            assert!(Name::new(good).is_ok(), "{good}");
        }
        for bad in ["", "-a", "a-", "A", "a_b", "a b", "ä", &"a".repeat(64)] {
            assert!(Name::new(bad).is_err(), "{bad}");
        }
    }
}
