//! Writes log lines on a separate thread, so that a stalled disk or journald blocks no task.
//!
//! The caller normally waits until its line is written, so a process that is killed loses nothing. Once a write is
//! late, callers stop waiting until the queue is empty again.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use host_util::lock::MutexExt;

/// The longest wait for a write, which is short compared with a heartbeat interval.
const WRITE_TIMEOUT: Duration = Duration::from_millis(100);
/// Several thousand lines. Further lines are dropped.
const QUEUED_BYTES_MAX: usize = 1 << 20;

/// A writer that takes one line per call, and never fails.
#[derive(Default)]
pub(super) struct LogQueue {
    state: Mutex<State>,
    queued: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    queued_count: u64,
    written_count: u64,
    dropped_count: u64,
    is_late: bool,
}

impl LogQueue {
    /// Starts the thread that writes to `output`. It runs until the process exits.
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<Arc<LogQueue>> {
        let queue = Arc::new(LogQueue::default());
        let shared = queue.clone();
        let thread = std::thread::Builder::new().name("log-writer".into());
        thread.spawn(move || shared.drain(output))?;
        Ok(queue)
    }

    fn drain(&self, mut output: impl Write) {
        loop {
            let line = self.next_line();
            // On a full disk, the line is lost.
            let _ = output.write_all(&line);
            let mut state = self.state.locked();
            state.written_count += 1;
            self.written.notify_all();
            if !state.lines.is_empty() {
                continue;
            }
            let count = std::mem::take(&mut state.dropped_count);
            // This thread must not wait for its own warning.
            state.is_late = count > 0;
            drop(state);
            if count > 0 {
                tracing::warn!(
                    count,
                    "dropped log lines, because the log's output was blocked"
                );
            }
        }
    }

    fn next_line(&self) -> Vec<u8> {
        let mut state = self.state.locked();
        loop {
            if let Some(line) = state.lines.pop_front() {
                state.bytes -= line.len();
                return line;
            }
            state = (self.queued.wait(state)).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.state.locked();
        if state.bytes >= QUEUED_BYTES_MAX {
            state.dropped_count += 1;
            return Ok(line.len());
        }
        state.lines.push_back(line.to_vec());
        state.bytes += line.len();
        state.queued_count += 1;
        self.queued.notify_one();
        let number = state.queued_count;
        let waits = |state: &mut State| state.written_count < number && !state.is_late;
        let waited = self.written.wait_timeout_while(state, WRITE_TIMEOUT, waits);
        let (mut state, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        state.is_late |= waited.timed_out();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn blocked_output_drops_the_newest_lines_and_blocks_no_caller() {
        let (reader, output) = io::pipe().unwrap();
        let queue = LogQueue::start(output).unwrap();
        let line = |number: u64| format!("{number:01023}");
        for number in 0..4_096 {
            let text = line(number) + "\n";
            (&*queue).write_all(text.as_bytes()).unwrap();
        }
        let (queued, dropped) = {
            let state = queue.state.locked();
            assert!(state.bytes <= QUEUED_BYTES_MAX);
            (state.queued_count, state.dropped_count)
        };
        assert!(queued >= 1_024 && dropped > 0);
        assert_eq!(queued + dropped, 4_096);
        for (number, read) in (0..1_024).zip(BufReader::new(reader).lines()) {
            assert_eq!(read.unwrap(), line(number));
        }
    }
}
