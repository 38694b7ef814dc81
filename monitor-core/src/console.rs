//! The serial console's buffers: the last 64 KiB of guest output, and pending input.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use host_util::lock::MutexExt;
use tokio::sync::watch;

/// The amount of output kept for clients that attach later.
pub const CONSOLE_RING_BYTES: usize = 64 << 10;

/// The limit of input that the serial port has not consumed. Further input waits.
pub const CONSOLE_INPUT_BYTES_MAX: usize = 4096;

/// A VM's console. The serial device uses one end, and the control service the other.
#[derive(Debug)]
pub struct Console {
    ring: Mutex<Ring>,
    written: watch::Sender<u64>,
    input: Mutex<Input>,
    typed: watch::Sender<u64>,
    taken: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Input {
    bytes: VecDeque<u8>,
    /// The total number of input bytes.
    end: u64,
}

#[derive(Debug, Default)]
struct Ring {
    bytes: VecDeque<u8>,
    /// The total number of output bytes.
    end: u64,
}

impl Default for Console {
    fn default() -> Self {
        Console {
            ring: Mutex::default(),
            written: watch::Sender::new(0),
            input: Mutex::default(),
            typed: watch::Sender::new(0),
            taken: watch::Sender::new(0),
        }
    }
}

impl Console {
    /// Appends guest output, and discards the oldest bytes if necessary.
    pub fn write_output(&self, data: &[u8]) {
        let mut ring = self.ring.locked();
        ring.bytes.extend(data);
        let excess = ring.bytes.len().saturating_sub(CONSOLE_RING_BYTES);
        ring.bytes.drain(..excess);
        ring.end += data.len() as u64;
        self.written.send_replace(ring.end);
    }

    /// Returns the retained output from position `from`, and its end position.
    pub fn output_from(&self, from: u64) -> (Vec<u8>, u64) {
        let ring = self.ring.locked();
        let start = ring.end - ring.bytes.len() as u64;
        let skip = from.max(start).min(ring.end) - start;
        (
            ring.bytes.iter().skip(skip as usize).copied().collect(),
            ring.end,
        )
    }

    /// Watches the end position of the output.
    pub fn watch_output(&self) -> watch::Receiver<u64> {
        self.written.subscribe()
    }

    /// Queues as much of `data` as fits, and returns its positions in the overall input.
    pub fn type_input(&self, data: &[u8]) -> Range<u64> {
        let mut input = self.input.locked();
        let room = CONSOLE_INPUT_BYTES_MAX - input.bytes.len();
        let begin = input.end;
        let fits = &data[..data.len().min(room)];
        input.bytes.extend(fits);
        input.end += fits.len() as u64;
        let end = input.end;
        drop(input);
        self.typed.send_replace(end);
        begin..end
    }

    /// Takes up to `max` typed bytes, for the serial device's receive buffer.
    pub fn take_input(&self, max: usize) -> Vec<u8> {
        let mut input = self.input.locked();
        let count = max.min(input.bytes.len());
        let bytes = input.bytes.drain(..count).collect();
        let taken = input.end - input.bytes.len() as u64;
        drop(input);
        self.taken
            .send_if_modified(|before| std::mem::replace(before, taken) != taken);
        bytes
    }

    /// Watches the total number of input bytes.
    pub fn watch_input(&self) -> watch::Receiver<u64> {
        self.typed.subscribe()
    }

    /// Watches the total number of bytes that the serial port has consumed.
    pub fn watch_taken(&self) -> watch::Receiver<u64> {
        self.taken.subscribe()
    }
}

/// One client's input to a console. Tracks how much of it the serial port has consumed.
#[derive(Debug)]
pub struct ConsoleWriter {
    console: Arc<Console>,
    /// Input that did not fit yet.
    waiting: VecDeque<u8>,
    /// The positions of this client's queued input.
    typed: VecDeque<Range<u64>>,
    taken: u64,
}

impl ConsoleWriter {
    pub fn new(console: Arc<Console>) -> ConsoleWriter {
        ConsoleWriter {
            console,
            waiting: VecDeque::new(),
            typed: VecDeque::new(),
            taken: 0,
        }
    }

    /// Queues input. Bytes that do not fit wait for [`Self::go_on`].
    pub fn press(&mut self, data: &[u8]) {
        self.waiting.extend(data);
        self.go_on();
    }

    /// Queues as much waiting input as now fits.
    pub fn go_on(&mut self) {
        let typed = self.console.type_input(self.waiting.make_contiguous());
        if !typed.is_empty() {
            self.waiting.drain(..(typed.end - typed.start) as usize);
            self.typed.push_back(typed);
        }
    }

    /// Whether input is waiting. If so, the caller should stop reading from the client.
    pub fn waits(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns how many of this client's bytes are among the first `all` that the port has consumed.
    pub fn taken(&mut self, all: u64) -> u64 {
        while let Some(first) = self.typed.front_mut() {
            let upto = first.end.min(all);
            if upto > first.start {
                self.taken += upto - first.start;
                first.start = upto;
            }
            if !first.is_empty() {
                break;
            }
            self.typed.pop_front();
        }
        self.taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ring_keeps_the_latest_output() {
        let console = Console::default();
        console.write_output(&vec![b'a'; CONSOLE_RING_BYTES]);
        console.write_output(b"end");
        let (kept, end) = console.output_from(0);
        assert_eq!(kept.len(), CONSOLE_RING_BYTES);
        assert!(kept.ends_with(b"aend"));
        assert_eq!(end, CONSOLE_RING_BYTES as u64 + 3);
        assert_eq!(console.output_from(end - 2), (b"nd".to_vec(), end));
        assert_eq!(console.output_from(end + 9), (Vec::new(), end));
    }

    #[test]
    fn input_waits_and_is_counted_per_client() {
        let console = Arc::new(Console::default());
        let mut typists = [
            ConsoleWriter::new(console.clone()),
            ConsoleWriter::new(console.clone()),
        ];
        let [first, second] = &mut typists;
        let long = vec![b'x'; CONSOLE_INPUT_BYTES_MAX + 5];
        first.press(b"ab");
        second.press(&long);
        first.press(b"c");
        assert!(first.waits() && second.waits());
        let taken = console.watch_taken();
        assert_eq!(console.take_input(3), b"abx");
        assert_eq!((first.taken(3), second.taken(3)), (2, 1));
        second.go_on();
        first.go_on();
        assert!(first.waits(), "the room went to who came first");
        let mut read = Vec::new();
        while first.waits() || second.waits() || *taken.borrow() < long.len() as u64 + 3 {
            read.extend(console.take_input(1_000));
            first.go_on();
            second.go_on();
        }
        let all = *taken.borrow();
        assert_eq!(
            (first.taken(all), second.taken(all)),
            (3, long.len() as u64)
        );
        assert_eq!(read.iter().filter(|&&byte| byte == b'c').count(), 1);
    }
}
