//! The applied state of the Raft log: the VM's owner and its migration.
//!
//! Proposals may be lost, delayed or rejected. Most commands are compare-and-set operations, and are modeled as entries
//! that may commit at any step at which their comparison holds, or never. This covers every delay, loss and rejection,
//! and even entries that no node would propose. Two proposals depend on facts that the log cannot check, and are
//! tracked from when they are sent: the cutover (every file has acknowledged the claim) and a node loss (its lease has
//! expired).
//!
//! A pending cutover under a token that is no longer reserved can never apply, since tokens are not reserved
//! twice; it is forgotten at once, and so `expects` need not be kept.

use crate::host::Node;

/// A token; 0 is none.
pub type Token = u8;

/// The state of the migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    None,
    /// `StartMigration` is applied.
    Active,
    /// `Cutover` is applied, and `reserved` is now the VM's token.
    CutOver,
    /// `AbortMigration` is applied, or a party was lost.
    Aborted,
}

/// The latest migration, from the source to the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Migration {
    pub phase: Phase,
    /// The token reserved for the destination.
    pub reserved: Token,
    /// Whether the source has sent *quiet*, its promise to stay paused. It binds even if it is not received.
    pub quiet: bool,
    /// Whether a `Rekey` was applied since the abort, which a quiet source waits for.
    pub rekeyed: bool,
    /// A `Cutover` under `reserved` was proposed.
    pub cutover_pending: bool,
    /// Whether the cutover took effect. Separate from the phase, so that a mutant can show both outcomes.
    pub cutover_applied: bool,
    /// Whether the abort took effect.
    pub abort_applied: bool,
}

/// The replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Log {
    pub owner: Option<Node>,
    /// The owner's token.
    pub token: Token,
    /// The token under which the VM's current memory image began. A re-key keeps it.
    pub image: Token,
    /// The last token taken from the counter.
    pub token_last: Token,
    /// The latest migration.
    pub migration: Migration,
    /// Nodes that are declared lost, by [`Node`].
    pub lost: [bool; 3],
    /// Nodes whose loss is proposed: the leader grants them no lease until it knows the outcome.
    pub condemned: [bool; 3],
    /// An owner got a token that was not above the last owner's.
    pub token_fell: bool,
    /// Migrations begun.
    pub migrations: u8,
    /// `Rekey` entries applied.
    pub rekeys: u8,
    /// `RenewMigrationToken` entries applied.
    pub renewals: u8,
}

impl Log {
    /// Creates a log in which the source owns the VM under token 1.
    pub fn new() -> Log {
        Log {
            owner: Some(Node::Source),
            token: 1,
            image: 1,
            token_last: 1,
            migration: Migration {
                phase: Phase::None,
                reserved: 0,
                quiet: false,
                rekeyed: false,
                cutover_pending: false,
                cutover_applied: false,
                abort_applied: false,
            },
            lost: [false; 3],
            condemned: [false; 3],
            token_fell: false,
            migrations: 0,
            rekeys: 0,
            renewals: 0,
        }
    }

    /// Whether a migration is under way.
    pub fn migrating(&self) -> bool {
        self.migration.phase == Phase::Active
    }

    /// Takes the next token from the counter.
    pub fn take_token(&mut self) -> Token {
        self.token_last += 1;
        self.token_last
    }

    /// Writes an ownership record; `image` is kept by a re-key only.
    pub fn grant(&mut self, owner: Option<Node>, token: Token, image: Token) {
        self.token_fell |= token <= self.token;
        self.owner = owner;
        self.token = token;
        self.image = image;
    }

    /// The active migration ends by an abort; no token changes.
    pub fn abort(&mut self) {
        self.migration.phase = Phase::Aborted;
        self.migration.abort_applied = true;
    }

    /// Takes the VM from a lost or rebooted node, and aborts the node's migration.
    pub fn take_from(&mut self, node: Node) {
        if self.owner == Some(node) {
            let token = self.take_token();
            self.grant(None, token, token);
        }
        if self.migrating() && node != Node::Third {
            self.abort();
        }
    }
}

impl Default for Log {
    fn default() -> Log {
        Log::new()
    }
}
