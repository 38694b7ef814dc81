//! Decides how much of a stream may be in flight. The caller supplies the time.
//!
//! The hypervisor does not know about the engine's queues, and may pause the guest as soon as it has written its last dirty
//! page. Whatever is still in flight then adds to the downtime, so the window shrinks towards the end of the copy.
//!
//! The *window* is the limit of unacknowledged bytes. The source's outbox consults it before reading more of the
//! hypervisor's migration stream.

use crate::frame::CHUNK_BYTES_MAX;

/// The largest window: 5 ms of a 100 Gbit/s link. It bounds the memory on both sides.
pub const WINDOW_BYTES_MAX: u64 = 64 << 20;
const WINDOW_BYTES_MIN: u64 = 128 << 10;
/// The window until the first rate has been measured.
const WINDOW_BYTES_FIRST: u64 = 1 << 20;
const CHUNK_BYTES_MIN: u64 = 32 << 10;

/// The range of the queueing delay during pre-copy. A longer queue would only push its chunks out of the CPU's cache.
const QUEUE_NS_MIN: u64 = 1_000_000;
const QUEUE_NS_MAX: u64 = 10_000_000;
/// The queueing delay during post-copy, when a requested page waits behind the queue.
const QUEUE_NS_POST_COPY: u64 = 4_000_000;

/// Rates are measured over this much time with data in flight.
const SPAN_NS: u64 = 25_000_000;

/// The situation that the window is sized for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The guest runs, and may be paused after about this many more bytes.
    PreCopy { backlog_bytes: u64 },
    /// The guest is paused, or the link is down: only memory limits the window.
    Unlimited,
    /// The guest waits for individual pages.
    PostCopy,
}

/// The measurements of one direction of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Flow {
    pub phase: Phase,
    /// Uncompressed bytes per second; 0 until measured.
    stream_bytes_s: u64,
    round_trip_ns: u64,
    span: Span,
    /// The time of the last acknowledgement, or of the first send after an idle period.
    since_ns: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Span {
    ns: u64,
    stream_bytes: u64,
}

fn scaled(value: u64, multiplier: u64, divisor: u64) -> u64 {
    let scaled = u128::from(value) * u128::from(multiplier) / u128::from(divisor.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

fn average(mean: &mut u64, sample: u64) {
    *mean = match *mean {
        0 => sample,
        known => known / 2 + sample / 2,
    };
}

impl Flow {
    pub fn new(phase: Phase) -> Flow {
        Flow {
            phase,
            stream_bytes_s: 0,
            round_trip_ns: u64::MAX,
            span: Span::default(),
            since_ns: 0,
        }
    }

    /// Records that data is in flight again. The idle time before it does not measure the link.
    pub fn resume(&mut self, now_ns: u64) {
        self.since_ns = now_ns;
    }

    /// Records that the hypervisor has written `bytes`.
    pub fn read(&mut self, bytes: u64) {
        if let Phase::PreCopy { backlog_bytes } = &mut self.phase {
            *backlog_bytes = backlog_bytes.saturating_sub(bytes);
        }
    }

    /// Records the acknowledgement of a chunk that was read at `read_ns`.
    pub fn delivered(&mut self, stream_bytes: u64, read_ns: u64, now_ns: u64) {
        self.round_trip_ns = self.round_trip_ns.min(now_ns.saturating_sub(read_ns));
        self.span.ns += now_ns.saturating_sub(std::mem::replace(&mut self.since_ns, now_ns));
        self.span.stream_bytes += stream_bytes;
        if self.span.ns < SPAN_NS {
            return;
        }
        let span = std::mem::take(&mut self.span);
        let bytes_s = scaled(span.stream_bytes, 1_000_000_000, span.ns);
        average(&mut self.stream_bytes_s, bytes_s.max(1));
    }

    /// Returns the limit of unacknowledged uncompressed bytes.
    pub fn window_bytes(&self) -> u64 {
        let sent_in = |ns| scaled(self.stream_bytes_s, ns, 1_000_000_000);
        let queue_bytes = match self.phase {
            Phase::Unlimited => return WINDOW_BYTES_MAX,
            _ if self.stream_bytes_s == 0 => return WINDOW_BYTES_FIRST,
            Phase::PreCopy { backlog_bytes } => {
                (backlog_bytes / 4).clamp(sent_in(QUEUE_NS_MIN), sent_in(QUEUE_NS_MAX))
            }
            Phase::PostCopy => sent_in(QUEUE_NS_POST_COPY),
        };
        let window = sent_in(self.round_trip_ns).saturating_add(queue_bytes);
        window.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX)
    }

    /// The size of the next chunk: a window holds several, so that the stages overlap.
    pub fn chunk_bytes(&self) -> usize {
        (self.window_bytes() / 4).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX as u64) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const BULK: Phase = Phase::PreCopy {
        backlog_bytes: 1 << 40,
    };

    /// Sends whole windows for a second over a link, and returns the flow and its last rate.
    fn after_a_second(link_bytes_s: u64, round_trip_ns: u64) -> (Flow, u64) {
        let (mut flow, mut now_ns, mut rate) = (Flow::new(BULK), 0, 0);
        flow.delivered(1, 0, round_trip_ns);
        while now_ns < 1_000_000_000 {
            let window = flow.window_bytes();
            let took_ns = scaled(window, 1_000_000_000, link_bytes_s).max(round_trip_ns);
            flow.resume(now_ns);
            flow.delivered(window, now_ns, now_ns + took_ns);
            now_ns += took_ns;
            rate = scaled(window, 1_000_000_000, took_ns);
        }
        (flow, rate)
    }

    #[test]
    fn the_window_grows_until_it_fills_the_link() {
        for (link_bytes_s, round_trip_ns) in [
            (MIB, 200_000),
            (1_200 * MIB, 20_000_000),
            (12_000 * MIB, 1_000_000),
        ] {
            let (flow, rate) = after_a_second(link_bytes_s, round_trip_ns);
            assert!(rate >= link_bytes_s / 100 * 99, "{rate} of {link_bytes_s}");
            assert!(flow.window_bytes() <= WINDOW_BYTES_MAX);
        }
    }

    #[test]
    fn window_shrinks_before_the_pause() {
        let (mut flow, _) = after_a_second(1_000 * MIB, 200_000);
        assert!(flow.window_bytes() > 8 * MIB);
        flow.read(1 << 40);
        assert!(flow.window_bytes() < 2 * MIB, "{}", flow.window_bytes());
    }
}
