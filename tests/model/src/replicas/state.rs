//! The state of both sites and the link, and the history that the invariants need.

use super::scenarios::Budget;

pub(super) type SiteId = usize;
pub(super) type PassId = u8;

pub(super) const SITES: [SiteId; 2] = [0, 1];
pub(super) const BLOCKS: [usize; 2] = [0, 1];

/// For each block, the number of the write that it holds, from 0 to 3.
pub(super) type Disk = [u8; 2];

/// For each block, whether it belongs to the set.
pub(super) type Blocks = [bool; 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(super) sites: [Site; 2],
    /// The two latest blocks, newest first.
    pub(super) link: [Option<Part>; 2],
    /// The block that the primary has read for a verification.
    pub(super) sample: Option<Sample>,
    /// The latest pass ID. It stands for random IDs, which never repeat.
    pub(super) last_id: PassId,
    pub(super) budget: Budget,
    pub(super) history: History,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Site {
    pub(super) log: Log,
    pub(super) backup: Option<Log>,
    pub(super) volume: Volume,
    pub(super) is_running: bool,
    /// Whether the site waits for its peer's answer before it starts the VM.
    pub(super) asks: bool,
}

/// Everything that a restore replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Log {
    pub(super) record: Record,
    pub(super) role: Role,
    pub(super) trackers: [Option<Tracker>; 2],
    /// The number of passes that this log has named.
    pub(super) passes: u8,
    pub(super) outgoing: Option<Outgoing>,
    pub(super) incoming: Option<Incoming>,
    /// The pass whose tracker lists every block in which the disks may differ.
    pub(super) base: Option<PassId>,
    /// The last pass before this site's switch.
    pub(super) handover: Option<PassId>,
    /// Whether the disk may have writes that the peer lacks.
    pub(super) must_keep: bool,
}

/// A log's knowledge of the replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Record {
    Replicated,
    /// The log is older than the replica, and the VM waits for the comparison with its volume.
    Restored,
    /// A scan has recreated the VM, which waits for the same.
    Scanned,
    /// The log takes the VM for one without a replica.
    Ordinary {
        is_held: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Role {
    pub(super) term: u8,
    /// Whether this site, as the primary, follows a higher term.
    pub(super) consents: bool,
}

/// The blocks that have changed since a pass began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Tracker {
    pub(super) since: PassId,
    pub(super) changed: Blocks,
}

/// Everything that outlasts a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Volume {
    pub(super) role: Role,
    pub(super) disk: Disk,
    /// The newest point: a snapshot of the disk.
    pub(super) point: Disk,
    /// A snapshot of a former primary's own writes.
    pub(super) kept: Option<Disk>,
    /// Whether the disk must return to the point.
    pub(super) reverts: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Outgoing {
    pub(super) pass: PassId,
    /// The disk when the pass began.
    pub(super) instant: Disk,
    pub(super) has_snapshot: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Incoming {
    pub(super) pass: PassId,
    /// Only the invariants read this.
    pub(super) instant: Disk,
    /// The base; `None` for a comparison.
    pub(super) since: Option<PassId>,
    pub(super) position: usize,
    pub(super) is_exact: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Part {
    pub(super) to: SiteId,
    pub(super) pass: PassId,
    pub(super) since: Option<PassId>,
    pub(super) block: usize,
    /// `None` if the block is skipped.
    pub(super) value: Option<u8>,
    pub(super) is_exact: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Sample {
    pub(super) base: PassId,
    pub(super) value: u8,
}

/// Facts that no site reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct History {
    pub(super) last_write: u8,
    /// One bit for each disk that a guest has seen.
    instants: u16,
    /// For each site, the latest term that it has reported, or in which it has run the VM.
    pub(super) used: [u8; 2],
    /// For each site, whether the failure model lets it run a superseded copy.
    pub(super) may_overlap: [bool; 2],
    /// For each site, whether its administrator has allowed the peer to stop the VM.
    pub(super) has_allowed: [bool; 2],
    /// For each site, whether its disk has guest writes that no snapshot keeps.
    pub(super) has_unkept_writes: [bool; 2],
    /// Whether an administrator has released a held VM.
    pub(super) has_accepted_copy: bool,
    pub(super) has_lost_write: bool,
    pub(super) has_wrong_point: bool,
    pub(super) has_forced_stop: bool,
    pub(super) is_damaged: bool,
    pub(super) has_mismatch: bool,
    pub(super) has_false_mismatch: bool,
}

impl State {
    /// The first site runs the VM, and the second has its first point.
    pub(super) fn new(budget: Budget, consents: bool) -> State {
        let site = |consents: bool, is_running: bool| {
            let role = Role { term: 0, consents };
            Site {
                log: Log {
                    record: Record::Replicated,
                    role,
                    trackers: [is_running.then_some(Tracker::new(0)), None],
                    passes: 0,
                    outgoing: None,
                    incoming: None,
                    base: (!is_running).then_some(0),
                    handover: None,
                    must_keep: false,
                },
                backup: None,
                volume: Volume {
                    role,
                    disk: [0, 0],
                    point: [0, 0],
                    kept: None,
                    reverts: false,
                },
                is_running,
                asks: false,
            }
        };
        let mut history = History {
            has_allowed: [consents, true],
            ..History::default()
        };
        history.note([0, 0]);
        State {
            sites: [site(consents, true), site(true, false)],
            link: [None; 2],
            sample: None,
            last_id: 0,
            budget,
            history,
        }
    }

    pub(super) fn is_primary(&self, site: SiteId) -> bool {
        usize::from(self.sites[site].log.role.term % 2) == site
    }
}

pub(super) fn peer(site: SiteId) -> SiteId {
    1 - site
}

impl Site {
    /// Whether the volume has the log's role.
    pub(super) fn is_recorded(&self) -> bool {
        let has_role = self.log.role == self.volume.role && !self.log.must_keep;
        has_role && self.log.record == Record::Replicated
    }

    /// Whether the VM can start regardless of any role.
    pub(super) fn is_ordinary(&self) -> bool {
        self.log.record == Record::Ordinary { is_held: false }
    }
}

impl Log {
    pub(super) fn forget_passes(&mut self) {
        (self.trackers, self.outgoing) = ([None; 2], None);
        (self.incoming, self.base, self.handover) = (None, None, None);
    }

    pub(super) fn tracker(&self, pass: PassId) -> Option<Tracker> {
        let mut trackers = self.trackers.into_iter().flatten();
        trackers.find(|it| it.since == pass)
    }

    pub(super) fn mark(&mut self, block: usize) {
        for tracker in self.trackers.iter_mut().flatten() {
            tracker.changed[block] = true;
        }
    }
}

impl Tracker {
    pub(super) fn new(since: PassId) -> Tracker {
        let changed = [false; 2];
        Tracker { since, changed }
    }
}

impl History {
    pub(super) fn note(&mut self, disk: Disk) {
        self.instants |= bit(disk);
    }

    pub(super) fn has_seen(&self, disk: Disk) -> bool {
        self.instants & bit(disk) != 0
    }
}

fn bit([first, second]: Disk) -> u16 {
    assert!(first < 4 && second < 4, "a scenario has too many writes");
    1 << (first * 4 + second)
}
