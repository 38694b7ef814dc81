//! Credit-based flow control: a message needs a buffer that the receiver has posted, and a *credit* grants one.
//!
//! Credits travel in each message's immediate data. A side with no data returns credits in an empty message, which itself needs a
//! credit, so the last one is reserved for that. Both sides can therefore write until the buffers are full, and each continues as
//! soon as the other reads.
//!
//! Each end of an RDMA stream keeps one [`Credits`], so no message ever arrives without a buffer.

/// The fewest buffers with which half can be returned while one credit stays reserved.
pub const RECEIVES_MIN: u32 = 4;

/// One side's account.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Credits {
    /// Messages that may still be sent.
    left: u32,
    /// The peer's total number of receive buffers.
    peer_receives: u32,
    /// Reposted buffers that have not been granted to the peer yet.
    owed: u32,
    /// At this many owed credits, an empty message returns them.
    owed_max: u32,
}

/// The peer granted more credits than it has buffers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer granted {promised} buffers but has only {has}")]
pub struct ExcessCredits {
    pub promised: u64,
    pub has: u32,
}

impl Credits {
    /// Starts with all buffers posted. Each side needs at least [`RECEIVES_MIN`].
    pub fn new(own_receives: u32, peer_receives: u32) -> Credits {
        Credits {
            left: peer_receives,
            peer_receives,
            owed: 0,
            owed_max: own_receives / 2,
        }
    }

    /// Whether a data message may be sent.
    pub fn may_send(&self) -> bool {
        self.left > 1
    }

    /// Whether an empty message should return credits now, and can.
    pub fn must_grant(&self) -> bool {
        self.owed >= self.owed_max && self.left > 0
    }

    /// Returns the credits to include in the next message.
    pub fn grant(&self) -> u32 {
        self.owed
    }

    /// Records that a message was sent with those credits.
    pub fn sent(&mut self) {
        self.left = self.left.saturating_sub(1);
        self.owed = 0;
    }

    /// Records that a receive buffer was reposted.
    pub fn posted(&mut self) {
        self.owed += 1;
    }

    /// Adds the credits from a received message.
    pub fn granted(&mut self, count: u32) -> Result<(), ExcessCredits> {
        let promised = u64::from(self.left) + u64::from(count);
        if promised > u64::from(self.peer_receives) {
            let has = self.peer_receives;
            return Err(ExcessCredits { promised, has });
        }
        self.left += count;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::{HashSet, VecDeque};

    #[test]
    fn excess_credits_are_rejected() {
        let mut credits = Credits::new(8, 8);
        assert!(credits.granted(1).is_err());
        credits.sent();
        assert!(credits.granted(u32::MAX).is_err());
        assert_eq!(credits.granted(1), Ok(()));
    }

    /// Two sides and their messages in transit.
    #[derive(Clone, Debug, PartialEq, Eq, Hash)]
    struct World {
        sides: [Side; 2],
        /// The messages to each side: the credits, and whether there is data.
        in_transit: [VecDeque<(u32, bool)>; 2],
    }

    #[derive(Clone, Debug, PartialEq, Eq, Hash)]
    struct Side {
        credits: Credits,
        posted: u32,
        /// Messages received but not read.
        unread: u32,
    }

    impl World {
        fn new(receives: [u32; 2]) -> World {
            let side = |own: usize| Side {
                credits: Credits::new(receives[own], receives[1 - own]),
                posted: receives[own],
                unread: 0,
            };
            World {
                sides: [side(0), side(1)],
                in_transit: Default::default(),
            }
        }

        fn send(&mut self, from: usize, contents: bool) {
            let credits = &mut self.sides[from].credits;
            self.in_transit[1 - from].push_back((credits.grant(), contents));
            credits.sent();
        }

        /// Returns credits if they are due.
        fn settle(&mut self, side: usize) {
            if self.sides[side].credits.must_grant() {
                self.send(side, false);
            }
        }

        fn write(&mut self, side: usize) -> bool {
            let may = self.sides[side].credits.may_send();
            if may {
                self.send(side, true);
            }
            may
        }

        fn arrive(&mut self, side: usize) -> bool {
            let Some((count, contents)) = self.in_transit[side].pop_front() else {
                return false;
            };
            let to = &mut self.sides[side];
            to.posted = to.posted.checked_sub(1).expect("no buffer was posted");
            to.credits.granted(count).unwrap();
            if contents {
                to.unread += 1;
            } else {
                to.posted += 1;
                to.credits.posted();
            }
            self.settle(side);
            true
        }

        fn read(&mut self, side: usize) -> bool {
            let by = &mut self.sides[side];
            if by.unread == 0 {
                return false;
            }
            by.unread -= 1;
            by.posted += 1;
            by.credits.posted();
            self.settle(side);
            true
        }
    }

    /// Explores every order of writes, arrivals and reads. No message lacks a buffer, and a side can always write once
    /// its peer has read, even if it never reads itself.
    #[test]
    fn no_schedule_overruns_or_deadlocks() {
        for receives in [[4, 4], [4, 6], [5, 4]] {
            let first = World::new(receives);
            let (mut seen, mut open) = (HashSet::from([first.clone()]), vec![first]);
            while let Some(world) = open.pop() {
                for writer in 0..2 {
                    let mut later = world.clone();
                    while later.arrive(0) | later.arrive(1) | later.read(1 - writer) {}
                    assert!(later.write(writer), "{writer} stands for ever: {world:?}");
                }
                for act in [World::write, World::arrive, World::read] {
                    for side in 0..2 {
                        let mut next = world.clone();
                        if act(&mut next, side) && seen.insert(next.clone()) {
                            open.push(next);
                        }
                    }
                }
            }
            assert!(seen.len() > 1_000, "{} states", seen.len());
        }
    }
}
