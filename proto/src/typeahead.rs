//! Buffers console input until the guest has read it, so that it can be sent again after a migration.

use std::collections::VecDeque;

use crate::admin::{VmConsoleOutput, VmView};

/// The limit on unacknowledged bytes, which is the size of the monitor's buffer.
const IN_FLIGHT_MAX: usize = 4096;
/// The limit on buffered input. It holds a long pasted text while the guest is not reading.
const WAITING_MAX: usize = 1 << 20;

/// The input of one console client that the guest has not read yet.
#[derive(Debug, Default)]
pub struct Typeahead {
    /// Unacknowledged bytes, followed by unsent ones.
    bytes: VecDeque<u8>,
    in_flight: usize,
    /// The bytes that the current monitor has acknowledged.
    taken: u64,
    /// The monitor sends no acknowledgements, so sent bytes count as delivered.
    uncounted: bool,
}

impl Typeahead {
    /// Buffers input, and returns the number of bytes that did not fit.
    pub fn push(&mut self, data: &[u8]) -> usize {
        let fits = data.len().min(WAITING_MAX - self.bytes.len());
        self.bytes.extend(&data[..fits]);
        data.len() - fits
    }

    /// Whether the caller should stop adding input.
    pub fn is_full(&self) -> bool {
        self.bytes.len() > WAITING_MAX / 2
    }

    /// Whether the guest has received all input.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the bytes that can be sent now, and marks them as sent.
    pub fn take_next(&mut self) -> Option<Vec<u8>> {
        let room = IN_FLIGHT_MAX - self.in_flight;
        let next: Vec<u8> = self
            .bytes
            .iter()
            .skip(self.in_flight)
            .take(room)
            .copied()
            .collect();
        self.in_flight += next.len();
        self.forget_uncounted();
        Some(next).filter(|next| !next.is_empty())
    }

    /// Drops the input that `output` acknowledges.
    pub fn acknowledge(&mut self, output: &VmConsoleOutput) {
        match output.taken {
            Some(taken) => {
                let more = taken.saturating_sub(self.taken);
                let more = usize::try_from(more).unwrap_or(usize::MAX);
                let more = more.min(self.in_flight);
                self.bytes.drain(..more);
                self.in_flight -= more;
                self.taken = self.taken.max(taken);
            }
            None => self.uncounted = true,
        }
        self.forget_uncounted();
    }

    fn forget_uncounted(&mut self) {
        if self.uncounted {
            self.bytes.drain(..self.in_flight);
            self.in_flight = 0;
        }
    }

    /// Starts a new connection. Undelivered input is sent again, unless the guest has rebooted. Returns the number of
    /// discarded bytes.
    pub fn reconnect(&mut self, same_boot: bool) -> usize {
        let (bytes, lost) = if same_boot {
            (std::mem::take(&mut self.bytes), 0)
        } else {
            (VecDeque::new(), self.bytes.len())
        };
        *self = Typeahead {
            bytes,
            ..Typeahead::default()
        };
        lost
    }
}

/// A VM before and after its console was opened. If it moved in between, the console may belong to either monitor.
#[derive(Debug)]
pub struct Attachment {
    /// The VM before the call.
    pub before: VmView,
    /// The VM after the call's response.
    pub after: VmView,
}

impl Attachment {
    /// Whether both consoles certainly belong to one monitor. In doubt, repeating output is better than omitting it.
    pub fn shares_monitor_with(&self, previous: &Attachment) -> bool {
        let (first, last) = (&previous.before, &self.after);
        // A snapshot changes the token but keeps the process, whose ID is 0 until its node reports it.
        let same_process = (&first.node, first.monitor_pid) == (&last.node, last.monitor_pid);
        first.token == last.token || (same_process && last.monitor_pid != 0)
    }

    /// Whether the guest has kept running since the previous console was opened.
    pub fn shares_boot_with(&self, previous: &Attachment) -> bool {
        self.after.token == previous.after.token || self.after.cause == "live migration"
    }
}

/// The part of `output` that was not shown yet. `shown` counts the bytes shown from this monitor.
pub fn fresh<'o>(shown: &mut u64, output: &'o VmConsoleOutput) -> &'o [u8] {
    // A monitor that does not count has no positions either.
    if output.taken.is_none() {
        return &output.data;
    }
    let seen = shown.saturating_sub(output.position);
    let seen = usize::try_from(seen).unwrap_or(usize::MAX);
    *shown = (*shown).max(output.position.saturating_add(output.data.len() as u64));
    output.data.get(seen..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ack(taken: Option<u64>) -> VmConsoleOutput {
        VmConsoleOutput {
            taken,
            ..Default::default()
        }
    }

    #[test]
    fn another_monitor_is_never_taken_for_the_previous_one() {
        let view = |(node, token, monitor_pid): (&str, _, _)| VmView {
            node: node.into(),
            token,
            monitor_pid,
            ..VmView::default()
        };
        let attachment = |before, after| Attachment {
            before: view(before),
            after: view(after),
        };
        for (before, after, now, expected) in [
            // The VM moved while the previous console was opening.
            (("n1", 1, 7), ("n2", 2, 8), ("n2", 2, 8), false),
            // It moved away and back, and neither monitor was reported yet.
            (("n1", 1, 0), ("n1", 1, 0), ("n1", 3, 0), false),
            (("n1", 1, 0), ("n1", 1, 0), ("n1", 1, 7), true),
            (("n1", 1, 7), ("n1", 1, 7), ("n1", 2, 7), true),
        ] {
            let same = attachment(now, now).shares_monitor_with(&attachment(before, after));
            assert_eq!(same, expected, "{before:?}, {after:?}, {now:?}");
        }
    }

    #[test]
    fn unread_input_is_resent_after_migration() {
        let mut ahead = Typeahead::default();
        let text: Vec<u8> = (0..10_000_u32).map(|number| number as u8).collect();
        assert_eq!(ahead.push(&text), 0);
        let first = ahead.take_next().expect("the beginning");
        assert_eq!(first, text[..IN_FLIGHT_MAX]);
        assert_eq!(ahead.take_next(), None, "the monitor keeps no more");
        ahead.acknowledge(&ack(Some(0)));
        ahead.acknowledge(&ack(Some(100)));
        assert_eq!(
            ahead.take_next().expect("as much again"),
            text[IN_FLIGHT_MAX..][..100]
        );
        assert_eq!(ahead.reconnect(true), 0);
        assert_eq!(
            ahead.take_next().expect("all but those"),
            text[100..][..IN_FLIGHT_MAX]
        );
        // The new monitor counts from zero.
        ahead.acknowledge(&ack(Some(1)));
        assert_eq!(ahead.take_next().map(|next| next.len()), Some(1));
    }

    #[test]
    fn reboot_discards_unread_input() {
        let mut ahead = Typeahead::default();
        ahead.push(b"rm -r old\n");
        ahead.take_next();
        ahead.acknowledge(&ack(Some(4)));
        assert_eq!(ahead.reconnect(false), 6);
        assert!(ahead.take_next().is_none() && ahead.is_empty());
    }

    #[test]
    fn a_monitor_that_does_not_count_gets_everything_at_once() {
        let mut ahead = Typeahead::default();
        ahead.push(&vec![b'x'; 3 * IN_FLIGHT_MAX]);
        assert!(ahead.take_next().is_some());
        ahead.acknowledge(&ack(None));
        assert!(ahead.take_next().is_some() && ahead.take_next().is_some());
        assert_eq!(ahead.reconnect(true), 0);
        assert_eq!(ahead.take_next(), None, "none of it twice");
    }

    #[test]
    fn a_guest_that_never_reads_does_not_fill_the_memory() {
        let mut ahead = Typeahead::default();
        assert_eq!(ahead.push(&vec![b'x'; WAITING_MAX + 7]), 7);
        assert_eq!(ahead.push(b"more"), 4);
    }

    #[test]
    fn replayed_output_is_shown_once() {
        let output = |position, data: &str, taken| VmConsoleOutput {
            data: data.into(),
            taken,
            position,
        };
        let mut shown = 0;
        assert_eq!(
            fresh(&mut shown, &output(0, "login: ", Some(0))),
            b"login: "
        );
        // A new call replays the monitor's buffer.
        assert_eq!(
            fresh(&mut shown, &output(0, "login: root", Some(0))),
            b"root"
        );
        assert_eq!(fresh(&mut shown, &output(0, "login", Some(0))), b"");
        assert_eq!(fresh(&mut shown, &output(11, "\n", Some(0))), b"\n");
        // All output of a monitor without counters is shown.
        assert_eq!(fresh(&mut shown, &output(0, "login: ", None)), b"login: ");
    }
}
