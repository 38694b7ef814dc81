//! The state of both sites and the link, and the history that the invariants need.

use super::scenarios::Budget;

pub(super) type SiteId = usize;
pub(super) type PointId = u8;

pub(super) const SITES: [SiteId; 2] = [0, 1];
pub(super) const BLOCKS: [usize; 2] = [0, 1];

/// For each block, the number of the write that it holds, from 0 to 3.
pub(super) type Disk = [u8; 2];

/// For each block, whether it belongs to the set.
pub(super) type Blocks = [bool; 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(super) sites: [Site; 2],
    /// The two latest deltas, newest first.
    pub(super) link: [Option<Delta>; 2],
    /// The latest point ID. It stands for random IDs, which never repeat.
    pub(super) last_id: PointId,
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
    pub(super) role: Role,
    pub(super) trackers: [Option<Tracker>; 2],
    /// The number of points that this log has named.
    pub(super) points: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Role {
    pub(super) term: u8,
    /// Whether this site, as the primary, follows a higher term.
    pub(super) consents: bool,
}

/// The blocks that have changed since a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Tracker {
    pub(super) since: PointId,
    pub(super) changed: Blocks,
}

/// Everything that outlasts a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Volume {
    pub(super) role: Role,
    pub(super) disk: Disk,
    pub(super) contents: Contents,
    /// A complete delta that is not yet fully applied.
    pub(super) stored: Option<Delta>,
    /// An older point: a snapshot of the disk.
    pub(super) kept: Option<Disk>,
}

/// The volume's description of its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Contents {
    /// A guest has run on it.
    Own,
    Point(PointId),
    /// The blocks that a comparison has copied, each at a different time.
    Compared {
        since: PointId,
        blocks: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Delta {
    pub(super) term: u8,
    pub(super) base: PointId,
    pub(super) point: PointId,
    pub(super) blocks: Blocks,
    /// The sender's disk. The receiver reads only `blocks`; the invariants read the rest.
    pub(super) disk: Disk,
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
    pub(super) has_lost_write: bool,
    pub(super) has_wrong_point: bool,
    pub(super) has_forced_stop: bool,
}

impl State {
    /// The first site runs the VM, and the second has its first point.
    pub(super) fn new(budget: Budget, consents: bool) -> State {
        let site = |consents: bool, contents: Contents| {
            let role = Role { term: 0, consents };
            let is_running = contents == Contents::Own;
            Site {
                log: Log {
                    role,
                    trackers: [is_running.then_some(Tracker::new(0)), None],
                    points: 0,
                },
                backup: None,
                volume: Volume {
                    role,
                    disk: [0, 0],
                    contents,
                    stored: None,
                    kept: None,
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
            sites: [
                site(consents, Contents::Own),
                site(true, Contents::Point(0)),
            ],
            link: [None; 2],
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
        self.log.role == self.volume.role
    }

    /// Returns the blocks in which the disk may differ from a point; `None` if that is unknown.
    pub(super) fn changed_since(&self, point: PointId) -> Option<Blocks> {
        match self.volume.contents {
            Contents::Own => self.log.tracker(point).map(|it| it.changed),
            Contents::Point(id) => (id == point).then_some([false; 2]),
            Contents::Compared { since, blocks } => {
                (since == point && blocks == BLOCKS.len()).then_some([false; 2])
            }
        }
    }
}

impl Log {
    pub(super) fn tracker(&self, point: PointId) -> Option<Tracker> {
        let mut trackers = self.trackers.into_iter().flatten();
        trackers.find(|it| it.since == point)
    }

    pub(super) fn mark(&mut self, block: usize) {
        for tracker in self.trackers.iter_mut().flatten() {
            tracker.changed[block] = true;
        }
    }
}

impl Tracker {
    pub(super) fn new(since: PointId) -> Tracker {
        let changed = [false; 2];
        Tracker { since, changed }
    }
}

impl Volume {
    pub(super) fn is_compared(&self) -> bool {
        matches!(self.contents, Contents::Compared { .. })
    }

    /// Whether the disk is as it was at one instant.
    pub(super) fn is_whole(&self) -> bool {
        self.stored.is_none() && !self.is_compared()
    }

    /// The disk from which a failover would start.
    pub(super) fn newest(&self) -> Option<Disk> {
        match self.stored {
            Some(delta) => Some(delta.disk),
            None if self.is_compared() => self.kept,
            None => Some(self.disk),
        }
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
