//! QEMU's QMP output. Every pending command gets a reply or an error, and the disconnect is reported once, last.
//!
//! The input is sent twice: as the greeting, and as the replies to pending commands after a valid greeting.

use std::io::{BufRead, BufReader, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use serde_json::Value;
use vmm::qemu_process::qmp::{Qmp, QmpError, QmpMessage};

use crate::target::{MemoryBound, Target};

pub const TARGET: Target = Target {
    name: "qmp",
    run,
    seeds,
    input_bytes_max: 4096,
    // An object of five bytes takes a whole node of a tree.
    memory: MemoryBound {
        base: 1 << 20,
        each: 256,
    },
};

/// Commands that wait, with the ids from 2 on.
const COMMANDS: usize = 8;
/// Never reached, because the stream closes after the input.
const TIMEOUT: Duration = Duration::from_secs(60);

fn run(input: &[u8]) {
    as_greeting(input);
    as_answers(input);
}

fn as_greeting(input: &[u8]) {
    let (near, far) = UnixStream::pair().expect("sockets");
    send_and_close(&far, input);
    let (started, messages) = start(near);
    assert!(!matches!(started, Err(QmpError::Silent { .. })));
    ends_once(&messages);
}

fn as_answers(input: &[u8]) {
    let (near, far) = UnixStream::pair().expect("sockets");
    let (started, messages) = std::thread::scope(|scope| {
        scope.spawn(|| greet(&far).expect("a greeting"));
        start(near)
    });
    let qmp = started.expect("a good greeting is taken");
    let give = || qmp.give("stop", Value::Null);
    let given = [(); COMMANDS].map(|()| give().expect("room for a command"));
    send_and_close(&far, input);
    ends_once(&messages);
    for given in given {
        let answer = given.answer(Duration::ZERO);
        assert!(!matches!(answer, Err(QmpError::Silent { .. })));
    }
    assert_eq!(give().err(), Some(QmpError::Ended));
}

fn start(socket: UnixStream) -> (Result<Qmp, QmpError>, Receiver<QmpMessage>) {
    let (sender, messages) = channel();
    let started = Qmp::start(socket, TIMEOUT, move |said| drop(sender.send(said)));
    (started, messages)
}

fn greet(mut far: &UnixStream) -> std::io::Result<()> {
    far.write_all(b"{\"QMP\": {}}\r\n")?;
    BufReader::new(far).skip_until(b'\n')?;
    far.write_all(b"{\"return\": {}, \"id\": 1}\r\n")
}

/// Sends the input and closes. The socket's buffer is larger than any input.
fn send_and_close(mut far: &UnixStream, input: &[u8]) {
    far.set_nonblocking(true).expect("a socket");
    let _ = far.write_all(input);
    far.shutdown(Shutdown::Write).expect("a socket");
}

fn ends_once(messages: &Receiver<QmpMessage>) {
    let from_the_end = messages
        .iter()
        .skip_while(|said| matches!(said, QmpMessage::Event(..)));
    assert_eq!(from_the_end.count(), 1);
}

fn seeds() -> Vec<Vec<u8>> {
    let transcripts = [
        include_str!("../../../../vmm/tests/transcripts/7.2-life.txt"),
        include_str!("../../../../vmm/tests/transcripts/10.0-source.txt"),
    ];
    let said = |transcript: &str| {
        let lines = transcript.split_inclusive('\n');
        let said = lines.filter_map(|line| line.strip_prefix("< "));
        said.flat_map(str::bytes).collect()
    };
    transcripts.map(said).into()
}
