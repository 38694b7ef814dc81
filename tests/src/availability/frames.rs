//! Observes the guests from outside the cluster, by the frames that reach their switch.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use host_util::lock::MutexExt;

use crate::beacon::{self, Received};

/// A longer time between two flushed writes is an outage. A healthy guest flushes four times a second.
const WRITE_GAP_MAX: Duration = Duration::from_secs(2);
/// A guest works once it has flushed this many writes without an outage.
const STEADY_WRITES: u32 = 8;
/// Linux closes a killed monitor's sockets before it kills the monitor's QEMU, so requests fail in a guest's last moment.
const LAST_MOMENT: Duration = Duration::from_secs(1);

/// The histories of the guests, by the last byte of their MAC addresses.
pub struct Frames(Arc<Mutex<BTreeMap<u32, History>>>);

/// Observations of a guest. The durations count from [`Frames::reset`], and include a gap that has not ended.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub boots: usize,
    /// Whether the latest boot has flushed a write.
    pub has_written: bool,
    /// The first disk's flushed counter.
    pub writes: u32,
    pub works: bool,
    /// The sum of the outages.
    pub outage: Duration,
    /// The longest time between two flushed writes.
    pub stall: Duration,
    /// The longest time without a frame.
    pub silence: Duration,
    pub overlap: Option<String>,
    pub disk_error: Option<String>,
    /// Whether a request has failed, even in a boot's last moment.
    pub has_failed_request: bool,
}

impl Frames {
    pub fn open() -> anyhow::Result<Frames> {
        let histories = beacon::listen::<BTreeMap<u32, History>, 6>(|guests, words| {
            let [boot, number, guest, errors, flushed @ ..] = words;
            let now = Instant::now();
            let history = guests.entry(guest).or_insert_with(|| History::new(now));
            history.add(now, boot, number, flushed);
            if errors > 0 {
                history.add_errors(now, boot, errors);
            }
        });
        histories.map(Frames)
    }

    pub fn of(&self, guest: u8) -> Observation {
        let guests = self.0.locked();
        let history = guests.get(&u32::from(guest));
        history
            .map(|it| it.observe(Instant::now()))
            .unwrap_or_default()
    }

    /// Begins a new measurement.
    pub fn reset(&self) {
        for history in self.0.locked().values_mut() {
            (history.last_frame, history.last_write) = (Instant::now(), Instant::now());
            (history.outage, history.silence) = (Duration::ZERO, Duration::ZERO);
            (history.stall, history.steady_writes) = (Duration::ZERO, 0);
        }
    }
}

struct History {
    received: Received,
    /// The count of boots and the number of the newest frame.
    newest: (usize, u32),
    /// Each disk's flushed counter, with the count of boots at that time.
    flushed: [(u32, usize); 2],
    last_frame: Instant,
    last_write: Instant,
    steady_writes: u32,
    outage: Duration,
    stall: Duration,
    silence: Duration,
    /// The time of each boot's first failed request.
    first_errors: BTreeMap<u32, Instant>,
    disk_error: Option<String>,
}

impl History {
    fn new(now: Instant) -> History {
        History {
            received: Received::default(),
            newest: (0, 0),
            flushed: [(0, 0); 2],
            last_frame: now,
            last_write: now,
            steady_writes: 0,
            outage: Duration::ZERO,
            stall: Duration::ZERO,
            silence: Duration::ZERO,
            first_errors: BTreeMap::new(),
            disk_error: None,
        }
    }

    /// A counter in `flushed` is 0 until this boot has flushed that disk.
    fn add(&mut self, now: Instant, boot: u32, number: u32, flushed: [u32; 2]) {
        self.received.add(boot, number);
        let boots = self.received.boots.len();
        if self.received.boots.last() != Some(&boot) || (boots, number) <= self.newest {
            return;
        }
        self.newest = (boots, number);
        self.silence = self.silence.max(now - self.last_frame);
        self.last_frame = now;
        for (known, counter) in self.flushed.iter_mut().zip(flushed) {
            if counter == 0 || (counter, boots) == *known {
                continue;
            }
            if counter <= known.0 {
                self.disk_error = Some(format!("the flushed write {} was lost", known.0));
            }
            *known = (counter, boots);
            if now - self.last_write > WRITE_GAP_MAX {
                self.outage += now - self.last_write;
                self.steady_writes = 0;
            }
            self.stall = self.stall.max(now - self.last_write);
            self.steady_writes += 1;
            self.last_write = now;
        }
    }

    /// Every later frame of the boot repeats the count.
    fn add_errors(&mut self, now: Instant, boot: u32, errors: u32) {
        if now - *self.first_errors.entry(boot).or_insert(now) > LAST_MOMENT {
            self.disk_error = Some(format!("{errors} disk requests failed"));
        }
    }

    fn observe(&self, now: Instant) -> Observation {
        let blocked = Some(now - self.last_write).filter(|gap| *gap > WRITE_GAP_MAX);
        let boots = self.received.boots.len();
        Observation {
            boots,
            has_written: self.flushed[0].1 == boots,
            writes: self.flushed[0].0,
            works: blocked.is_none() && self.steady_writes >= STEADY_WRITES,
            outage: self.outage + blocked.unwrap_or_default(),
            stall: self.stall.max(now - self.last_write),
            silence: self.silence.max(now - self.last_frame),
            overlap: self.received.overlap.clone(),
            disk_error: self.disk_error.clone(),
            has_failed_request: !self.first_errors.is_empty(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Receives one frame a second, each with a boot ID and a counter.
    fn observe(frames: impl IntoIterator<Item = (u32, u32)>) -> Observation {
        let mut now = Instant::now();
        let mut history = History::new(now);
        for (number, (boot, counter)) in (1..).zip(frames) {
            now += Duration::from_secs(1);
            history.add(now, boot, number, [counter, 0]);
        }
        history.observe(now)
    }

    #[test]
    fn a_blocked_disk_is_an_outage_but_no_silence() {
        let blocked = observe([(7, 1); 10]);
        assert!(!blocked.works);
        assert_eq!(
            (blocked.outage.as_secs(), blocked.silence.as_secs()),
            (9, 1)
        );
        let resumed = observe([(7, 1); 10].into_iter().chain((2..20).map(|it| (7, it))));
        assert!(resumed.works);
        assert_eq!(
            (resumed.outage.as_secs(), resumed.stall.as_secs()),
            (10, 10)
        );
    }

    #[test]
    fn a_failed_request_counts_if_the_guest_outlives_it() {
        let now = Instant::now();
        let mut history = History::new(now);
        history.add_errors(now, 7, 1);
        history.add_errors(now + 2 * LAST_MOMENT, 8, 1);
        assert!(history.disk_error.is_none());
        history.add_errors(now + 4 * LAST_MOMENT, 8, 1);
        assert!(history.disk_error.is_some());
    }

    #[test]
    fn a_restart_must_find_the_last_flushed_write() {
        assert!(!observe([(7, 4), (8, 0)]).has_written);
        assert!(observe([(7, 4), (8, 0), (8, 5)]).disk_error.is_none());
        assert!(observe([(7, 4), (8, 0), (8, 4)]).disk_error.is_some());
    }
}
