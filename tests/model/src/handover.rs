//! A model of moving a VM between two clusters, each with its own log. See docs/design/migration.md.
//!
//! ```text
//!  source log                               destination log
//!  export open ──────── Offer ────────────► import prepared, with a token above the source's
//!  records that token ◄─ Prepared ─────────┘
//!  guest quiet ── memory and disks ───────► claims a shared file
//!  commit or abort ◄──── Commit? ──────────┘
//!       └─────────────── decision ────────► records it, then runs the VM or deletes its copy
//!  deletes, forgets ◄─── Acknowledged ─────┘
//! ```
//!
//! A message that was sent can arrive at any later time, any number of times, or never. Monitors can die at any step, and one
//! cluster can be restored from a backup of any earlier moment. Leases within a cluster are assumed to work; the main model
//! checks those. The operator's command for a peer that is gone for good is not modelled.

mod steps;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use stateright::{Model, Property};

/// A rule that can be left out, to show that it is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The destination's token is above every token that the VM has had.
    ReserveAbove,
    /// The source's log records the destination's token before the guest pauses, so that later tokens are higher.
    RecordReservation,
    /// A quiet guest resumes only after the abort is recorded.
    QuietBinds,
    /// A restart in the source cluster aborts the export in the same entry.
    RestartAborts,
    /// The destination claims a shared file before it asks for the commit.
    ClaimBeforeCommit,
    /// A prepared import does not start by itself.
    PreparedNeverStarts,
    /// A prepared import does not expire.
    PreparedNeverExpires,
    /// The source keeps its decision until it is acknowledged.
    KeepDecision,
    /// A restored source asks its peer before it starts the VM.
    RestoredSourceAsks,
    /// The destination discards a prepared import before it tells a restored source that it does not own the VM.
    DiscardBeforeDenying,
    /// A restored destination keeps its files when the source has forgotten the move.
    RestoredDestinationKeeps,
}

/// The model's parameters.
#[derive(Clone, Copy, Debug)]
pub struct Handover {
    /// Whether both clusters use one file. Otherwise it is copied.
    pub shared: bool,
    /// The rule that is left out.
    pub without: Option<Rule>,
}

type Token = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Export {
    None,
    Open { reserved: Option<Token> },
    Committed,
    Aborted,
    Forgotten,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct SourceLog {
    /// The VM's token while this cluster owns it.
    owned: Option<Token>,
    export: Export,
    last_token: Token,
    /// Restored, and waiting for the peer's answer.
    must_ask: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Import {
    None,
    Prepared(Token),
    Owned(Token),
    Discarded,
    /// The import's files are kept, and an operator decides.
    Held,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct DestinationLog {
    import: Import,
    last_token: Token,
    restored: bool,
}

/// A monitor. `sees` is the number of writes that its guest's memory expects on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Guest {
    Off,
    Running {
        token: Token,
        sees: u8,
    },
    /// Quiet on the source, or complete on the destination.
    Paused {
        token: Token,
        sees: u8,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Message {
    Offer {
        last_token: Token,
    },
    Prepared(Token),
    /// The memory and the disk of a quiet guest.
    Contents {
        sees: u8,
    },
    /// A SETATTR that the storage server may execute late. It never lowers the file's token.
    Claim(Token),
    MayCommit(Token),
    Committed,
    Aborted,
    /// The source's answer about a move that it does not know.
    Unknown,
    Acknowledged,
    /// A restored source's question, and the two answers.
    WhoOwns,
    DestinationOwns,
    DestinationDoesNot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Backup {
    None,
    Source(SourceLog),
    Destination(DestinationLog),
    Used,
}

/// The state of both clusters and the storage.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    source: SourceLog,
    destination: DestinationLog,
    /// On the source, then on the destination.
    guests: [Guest; 2],
    /// The number of writes in each side's file. A shared file is the first.
    files: [Option<u8>; 2],
    /// The shared file's token.
    fence: Token,
    /// The number of writes that any guest has completed.
    written: u8,
    sent: BTreeSet<Message>,
    backup: Backup,
    crashes: u8,
}

impl Handover {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn file_of(&self, side: usize) -> usize {
        if self.shared { 0 } else { side }
    }

    fn runs(state: &State, side: usize) -> bool {
        matches!(state.guests[side], Guest::Running { .. })
    }

    /// Whether a running guest agrees with its file, and can write it.
    fn is_sound(&self, state: &State, side: usize) -> bool {
        let Guest::Running { token, sees } = state.guests[side] else {
            return true;
        };
        sees == state.written
            && state.files[self.file_of(side)] == Some(sees)
            && (!self.shared || state.fence == token)
    }

    /// One side runs the VM, and nothing of the move is left. Only a restore of the destination can need an operator.
    fn is_finished(&self, state: &State) -> bool {
        let is_clean = matches!(state.source.export, Export::None | Export::Forgotten)
            && !matches!(state.destination.import, Import::Prepared(_))
            && state.files.iter().flatten().count() == 1;
        state.destination.restored || (is_clean && Self::runs(state, 0) != Self::runs(state, 1))
    }
}

impl Model for Handover {
    type State = State;
    type Action = (&'static str, Box<State>);

    fn init_states(&self) -> Vec<State> {
        vec![State {
            source: SourceLog {
                owned: Some(2),
                export: Export::None,
                last_token: 2,
                must_ask: false,
            },
            destination: DestinationLog {
                import: Import::None,
                last_token: 0,
                restored: false,
            },
            guests: [Guest::Running { token: 2, sees: 0 }, Guest::Off],
            files: [Some(0), None],
            fence: 2,
            written: 0,
            sent: BTreeSet::new(),
            backup: Backup::None,
            crashes: 0,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        actions.extend(self.progress(state));
        actions.extend(self.disturbances(state));
    }

    fn next_state(&self, _: &State, (_, next): Self::Action) -> Option<State> {
        Some(*next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("at most one guest runs", |_, state| {
                !(Self::runs(state, 0) && Self::runs(state, 1))
            }),
            Property::<Self>::always("a guest runs on its latest disk", |model, state| {
                model.is_sound(state, 0) && model.is_sound(state, 1)
            }),
            Property::<Self>::always("a file has every write", |_, state| {
                state.files.contains(&Some(state.written))
            }),
            Property::<Self>::always("an unfinished move can continue", |model, state| {
                model.is_finished(state) || !model.progress(state).is_empty()
            }),
            Property::<Self>::sometimes("the VM moves", |model, state| {
                model.is_finished(state) && Self::runs(state, 1)
            }),
            Property::<Self>::sometimes("the VM resumes after an abort", |model, state| {
                let was_quiet = state.sent.contains(&Message::Contents { sees: 0 });
                was_quiet && model.is_finished(state) && Self::runs(state, 0)
            }),
        ]
    }
}
