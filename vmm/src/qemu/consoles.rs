//! Forwards QEMU's serial port, screen and standard error. Guest input and output are held while the gate is closed.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::net::UnixStream as StdStream;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use host_util::lock::MutexExt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::net::UnixStream;
use tokio::sync::watch;

use crate::console::Console;

/// The size of the copy buffers.
const PIECE_BYTES: usize = 64 << 10;
/// Limits on logging a child's error output, which a guest can provoke.
const LINES_A_MINUTE: u32 = 20;
const LINE_BYTES_MAX: u64 = 400;
/// The number of final lines that explain a child's exit.
const LINES_KEPT: usize = 2;
/// The longest wait for those lines.
const EXIT_TIMEOUT: Duration = Duration::from_millis(200);

pub(super) fn on_runtime(socket: StdStream) -> io::Result<UnixStream> {
    socket.set_nonblocking(true)?;
    UnixStream::from_std(socket)
}

/// Forwards the serial port's input and output while the gate is open.
pub(super) async fn console(
    serial: UnixStream,
    console: Arc<Console>,
    mut gate_open: watch::Receiver<bool>,
) {
    let (mut prints, mut types) = serial.into_split();
    let (mut typed, mut input_gate) = (console.watch_input(), gate_open.clone());
    let typing = async {
        while typed.changed().await.is_ok()
            && input_gate.wait_for(|gate_open| *gate_open).await.is_ok()
        {
            if types
                .write_all(&console.take_input(usize::MAX))
                .await
                .is_err()
            {
                return;
            }
        }
    };
    let printing = async {
        let mut buffer = vec![0; PIECE_BYTES];
        while gate_open.wait_for(|gate_open| *gate_open).await.is_ok() {
            let read = tokio::select! {
                read = prints.read(&mut buffer) => match read {
                    Ok(0) | Err(_) => return,
                    Ok(count) => count,
                },
                // Collect the output from just before a pause, which a migration would otherwise lose.
                _ = gate_open.changed() => rustix::io::read(prints.as_ref(), &mut buffer[..]).unwrap_or(0),
            };
            console.write_output(&buffer[..read]);
        }
    };
    tokio::select! {
        () = typing => {}
        () = printing => {}
    }
}

/// Connects a viewer to QEMU's VNC server until either disconnects. Data waits while the gate is closed.
pub(super) async fn screen(
    server: UnixStream,
    viewer: DuplexStream,
    gate_open: watch::Receiver<bool>,
) {
    let ((from_server, to_server), (from_viewer, to_viewer)) =
        (server.into_split(), tokio::io::split(viewer));
    tokio::select! {
        () = forward(from_server, to_viewer, gate_open.clone()) => {}
        () = forward(from_viewer, to_server, gate_open) => {}
    }
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut gate_open: watch::Receiver<bool>,
) {
    let mut buffer = vec![0; PIECE_BYTES];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        if gate_open.wait_for(|gate_open| *gate_open).await.is_err()
            || to.write_all(&buffer[..count]).await.is_err()
        {
            return;
        }
    }
}

/// A child's standard error output.
#[derive(Debug, Default)]
pub(super) struct StderrLog {
    state: Mutex<StderrState>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct StderrState {
    last: VecDeque<String>,
    is_over: bool,
    /// The start of the current minute, and its line count.
    minute: Option<(Instant, u32)>,
}

impl StderrState {
    /// Records a line, and returns whether to log it.
    fn note(&mut self, line: String, now: Instant) -> bool {
        self.last.push_back(line);
        if self.last.len() > LINES_KEPT {
            self.last.pop_front();
        }
        let minute = self
            .minute
            .filter(|(began, _)| now - *began < Duration::from_secs(60));
        let (began, lines) = minute.unwrap_or((now, 0));
        self.minute = Some((began, lines.saturating_add(1)));
        lines < LINES_A_MINUTE
    }
}

impl StderrLog {
    /// Starts a thread that reads the error output of `child`.
    pub fn of(child: &'static str, socket: StdStream) -> io::Result<Arc<StderrLog>> {
        socket.set_read_timeout(None)?;
        let stderr = Arc::<StderrLog>::default();
        let reader = stderr.clone();
        std::thread::Builder::new()
            .name(child.into())
            .spawn(move || reader.read_lines(child, socket))?;
        Ok(stderr)
    }

    fn read_lines(&self, child: &str, socket: StdStream) {
        let state = || self.state.locked();
        let (mut lines, mut line) = (BufReader::new(socket), Vec::new());
        while let Ok(1..) = (&mut lines)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
        {
            let says = String::from_utf8_lossy(&line).replace(char::is_control, "");
            if state().note(says.clone(), Instant::now()) {
                tracing::warn!(child, says);
            }
            line.clear();
        }
        state().is_over = true;
        self.ended.notify_all();
    }

    /// Returns the child's last lines, if it has exited and printed any.
    pub(crate) fn last_lines(&self) -> Option<String> {
        let state = self.state.lock().ok()?;
        let (state, _) = self
            .ended
            .wait_timeout_while(state, EXIT_TIMEOUT, |state| !state.is_over)
            .ok()?;
        (state.is_over && !state.last.is_empty()).then(|| Vec::from(state.last.clone()).join("; "))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn stderr_is_rate_limited_and_its_end_kept() {
        let (mut state, now) = (StderrState::default(), Instant::now());
        let logged = (0..10_000).filter(|_| state.note("again".into(), now));
        assert_eq!(logged.count(), LINES_A_MINUTE as usize);
        assert!(state.note("later".into(), now + Duration::from_secs(61)));

        let (near, mut far) = StdStream::pair().unwrap();
        std::thread::spawn(move || write!(far, "{}\nno \x1b[2Jmemory\n", "x".repeat(1 << 20)));
        let stderr = StderrLog::default();
        stderr.read_lines("qemu", near);
        let last = stderr.last_lines().unwrap();
        assert!(
            last.ends_with("x; no [2Jmemory") && last.len() < 500,
            "{last}"
        );
    }
}
