//! Chooses the link to one peer from the replies to probes.
//!
//! A link fails when another link has had several replies since its own last one. A timeout would also expire when the
//! peer or this node stalls, and moving the connections would then make matters worse.

use super::LinkState;

/// The replies on another link after which a silent link has failed. They outlast one TCP retransmission.
const LEAD_TO_FAIL: u32 = 5;
/// The replies that show that another link works now.
const LEAD_TO_TAKE_OVER: u32 = 2;
/// How long a link must work after a failure before it is preferred again. It doubles with each further failure.
const HOLD_MS: u64 = 10_000;
const HOLD_MS_MAX: u64 = 160_000;
/// Earlier failures are forgotten after this long without one.
const MEMORY_MS: u64 = 600_000;
/// A link without a reply for this long is down, even if no other link works.
const SILENCE_MS: u64 = 3_000;
/// No link is blamed if all of them were silent for this long.
const OUTAGE_MS: u64 = 1_000;

#[derive(Clone, Debug)]
struct Link {
    /// For each link, the replies that it has had since this one's last.
    behind: Vec<u32>,
    replied_ms: Option<u64>,
    /// The first reply since the last failure.
    working_since_ms: Option<u64>,
    is_failed: bool,
    /// The recent failures.
    failures: u32,
}

impl Link {
    fn is_trusted(&self, now_ms: u64) -> bool {
        let hold_ms = match self.failures {
            0 => 0,
            failures => (HOLD_MS << (failures - 1).min(8)).min(HOLD_MS_MAX),
        };
        (self.working_since_ms).is_some_and(|since_ms| now_ms >= since_ms + hold_ms)
    }
}

/// The links to one peer, most preferred first.
#[derive(Clone, Debug)]
pub struct LinkChoice {
    links: Vec<Link>,
    active: usize,
}

/// The consequences of a reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkChanges {
    /// The links that have just failed, whose connections must be closed.
    pub failed: Vec<usize>,
    /// Whether another link is active now.
    pub has_moved: bool,
}

impl LinkChoice {
    /// Starts on the link `active` of `count`.
    pub fn new(count: usize, active: usize) -> LinkChoice {
        let link = Link {
            behind: vec![0; count],
            replied_ms: None,
            working_since_ms: None,
            is_failed: false,
            failures: 0,
        };
        LinkChoice {
            links: vec![link; count],
            active,
        }
    }

    /// The link for new connections.
    pub fn active(&self) -> usize {
        self.active
    }

    /// Records the reply to a probe. Each link has one probe in flight at a time.
    pub fn replied(&mut self, index: usize, now_ms: u64) -> LinkChanges {
        let is_silent = |link: &Link| link.replied_ms.is_none_or(|ms| now_ms > ms + OUTAGE_MS);
        if self.links.iter().all(is_silent) {
            // The peer itself was away, and its links do not all return at once.
            self.links
                .iter_mut()
                .for_each(|link| link.working_since_ms = None);
        }
        let mut failed = Vec::new();
        for (at, link) in self.links.iter_mut().enumerate() {
            if at == index {
                link.behind.fill(0);
                (link.replied_ms, link.is_failed) = (Some(now_ms), false);
                if now_ms >= *link.working_since_ms.get_or_insert(now_ms) + MEMORY_MS {
                    link.failures = 0;
                }
            } else if let Some(lead) = link.behind.get_mut(index) {
                *lead = lead.saturating_add(1);
                if *lead >= LEAD_TO_FAIL && !link.is_failed {
                    // A link that has never worked may just have been added, or its peer has just started.
                    link.failures += u32::from(link.working_since_ms.take().is_some());
                    link.is_failed = true;
                    failed.push(at);
                }
            }
        }
        let before = self.active;
        self.active = self.best(index, now_ms).unwrap_or(before);
        LinkChanges {
            failed,
            has_moved: self.active != before,
        }
    }

    fn best(&self, replied: usize, now_ms: u64) -> Option<usize> {
        let active = self.links.get(self.active)?;
        if !active.is_failed {
            let is_trusted = self.links.get(replied)?.is_trusted(now_ms);
            return (replied < self.active && is_trusted).then_some(replied);
        }
        let works =
            |at: &usize| active.behind[*at] >= LEAD_TO_TAKE_OVER && !self.links[*at].is_failed;
        let working = (0..self.links.len()).filter(works);
        working.min_by_key(|at| !self.links[*at].is_trusted(now_ms))
    }

    /// The health of a link that is probed every `interval_ms`.
    pub fn state(&self, index: usize, interval_ms: u32, now_ms: u64) -> LinkState {
        let Some(link) = self.links.get(index) else {
            return LinkState::Unknown;
        };
        let silence_ms = SILENCE_MS + u64::from(interval_ms);
        match link.replied_ms {
            _ if link.is_failed => LinkState::Down,
            None => LinkState::Unknown,
            Some(replied_ms) if now_ms > replied_ms + silence_ms => LinkState::Down,
            Some(_) if link.failures > 1 && !link.is_trusted(now_ms) => LinkState::Unstable,
            Some(_) => LinkState::Up,
        }
    }
}
