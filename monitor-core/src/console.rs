//! The serial console's buffers: the last 64 KiB of guest output, and pending input.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::watch;

// Former name, kept for compatibility.
#[doc(hidden)]
pub use self::ConsoleWriter as Typist;

/// Output kept for those who look later, in bytes.
pub const CONSOLE_RING_BYTES: usize = 64 << 10;

/// Input typed and not yet taken by the serial port, in bytes; whoever types more waits.
pub const CONSOLE_INPUT_BYTES_MAX: usize = 4096;

/// The console of one machine. The serial device writes and reads one end, the control service the other.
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
    /// How many bytes were typed in all.
    end: u64,
}

#[derive(Debug, Default)]
struct Ring {
    bytes: VecDeque<u8>,
    /// How many bytes the guest has written in all.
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner())
}

impl Console {
    /// Appends what the guest wrote; the oldest bytes make room.
    pub fn write_output(&self, data: &[u8]) {
        let mut ring = lock(&self.ring);
        ring.bytes.extend(data);
        let excess = ring.bytes.len().saturating_sub(CONSOLE_RING_BYTES);
        ring.bytes.drain(..excess);
        ring.end += data.len() as u64;
        self.written.send_replace(ring.end);
    }

    /// What the guest wrote from position `from` on, as far as it is still kept, and the position after it.
    pub fn output_from(&self, from: u64) -> (Vec<u8>, u64) {
        let ring = lock(&self.ring);
        let start = ring.end - ring.bytes.len() as u64;
        let skip = from.max(start).min(ring.end) - start;
        (
            ring.bytes.iter().skip(skip as usize).copied().collect(),
            ring.end,
        )
    }

    /// Tells of output: the position after the last byte written.
    pub fn watch_output(&self) -> watch::Receiver<u64> {
        self.written.subscribe()
    }

    /// Types as much of `data` as finds room; answers which of all bytes ever typed these are.
    pub fn type_input(&self, data: &[u8]) -> Range<u64> {
        let mut input = lock(&self.input);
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
        let mut input = lock(&self.input);
        let count = max.min(input.bytes.len());
        let bytes = input.bytes.drain(..count).collect();
        let taken = input.end - input.bytes.len() as u64;
        drop(input);
        self.taken
            .send_if_modified(|before| std::mem::replace(before, taken) != taken);
        bytes
    }

    /// Tells of input: how many bytes were typed in all.
    pub fn watch_input(&self) -> watch::Receiver<u64> {
        self.typed.subscribe()
    }

    /// Tells of room: how many typed bytes the port has taken in all.
    pub fn watch_taken(&self) -> watch::Receiver<u64> {
        self.taken.subscribe()
    }
}

/// One client's input to a console. Tracks how much of it the serial port has consumed.
#[derive(Debug)]
pub struct ConsoleWriter {
    console: Arc<Console>,
    /// What found no room yet.
    waiting: VecDeque<u8>,
    /// What found room, by its place in all that was typed.
    typed: VecDeque<Range<u64>>,
    taken: u64,
}

impl ConsoleWriter {
    /// Somebody who has typed nothing yet.
    pub fn new(console: Arc<Console>) -> ConsoleWriter {
        ConsoleWriter {
            console,
            waiting: VecDeque::new(),
            typed: VecDeque::new(),
            taken: 0,
        }
    }

    /// Types on. What finds no room waits for the next [`Self::go_on`].
    pub fn press(&mut self, data: &[u8]) {
        self.waiting.extend(data);
        self.go_on();
    }

    /// Types what waits, as far as there is room by now.
    pub fn go_on(&mut self) {
        let typed = self.console.type_input(self.waiting.make_contiguous());
        if !typed.is_empty() {
            self.waiting.drain(..(typed.end - typed.start) as usize);
            self.typed.push_back(typed);
        }
    }

    /// Whether something waits: then nothing more is to be asked of who types.
    pub fn waits(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// How many of the bytes that it typed the port has taken, when it has taken `all` of everybody's.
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
    fn the_ring_keeps_the_last_bytes_and_counts_all() {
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
    fn what_finds_no_room_waits_and_each_hears_of_its_own_bytes() {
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
