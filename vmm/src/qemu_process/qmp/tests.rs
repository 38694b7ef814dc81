//! Tests the client against recorded QEMU transcripts, and against peers that misbehave or hang.

use std::io::{IoSliceMut, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::mpsc::channel;

use host_util::testing::PATIENCE;
use nix::sys::socket::{ControlMessageOwned, recvmsg};

use super::*;

const VERSIONS: [&str; 2] = ["7.2", "10.0"];

/// QEMU's end.
struct Peer(UnixStream);

impl Peer {
    fn says(&self, line: &str) {
        // The client may have ceased to listen.
        let _ = (&self.0).write_all(format!("{line}\r\n").as_bytes());
    }

    /// Reads the pending command, and checks that only `getfd` carries a descriptor.
    fn is_asked(&self) -> Value {
        let (mut line, mut control) = ([0; 1024], nix::cmsg_space!(RawFd));
        let mut parts = [IoSliceMut::new(&mut line)];
        let flags = MsgFlags::MSG_CMSG_CLOEXEC;
        let came =
            recvmsg::<()>(self.0.as_raw_fd(), &mut parts, Some(&mut control), flags).unwrap();
        let has_file = matches!(
            came.cmsgs().unwrap().next(),
            Some(ControlMessageOwned::ScmRights(_))
        );
        let length = came.bytes;
        let command: Value = serde_json::from_slice(&line[..length]).unwrap();
        assert_eq!(has_file, command["execute"] == "getfd");
        command
    }

    fn plays(&self, transcript: &str) {
        for line in transcript.lines() {
            match line.split_at(2) {
                ("< ", said) => self.says(said),
                (_, asked) => assert_eq!(self.is_asked(), asked.parse::<Value>().unwrap()),
            }
        }
    }
}

fn start(socket: UnixStream) -> (Qmp, Receiver<QmpMessage>) {
    let (tell, messages) = channel();
    let qmp = Qmp::start(socket, PATIENCE, move |said| drop(tell.send(said)));
    (qmp.unwrap(), messages)
}

/// A conversation whose next command has the id 2.
fn greeted() -> (Qmp, Receiver<QmpMessage>, Peer) {
    let (near, far) = UnixStream::pair().unwrap();
    let started = std::thread::spawn(|| start(near));
    let peer = Peer(far);
    peer.says(r#"{"QMP": {}}"#);
    peer.is_asked();
    peer.says(r#"{"return": {}, "id": 1}"#);
    let (qmp, messages) = started.join().unwrap();
    (qmp, messages, peer)
}

/// Replays each version's transcript, and compares the returned states, errors and events.
fn check(name: &str, answers: &[&str], events: &str) {
    for version in VERSIONS {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/transcripts");
        let transcript = std::fs::read_to_string(folder.join(format!("{version}-{name}.txt")));
        let transcript: &str = transcript.unwrap().leak();
        let (near, far) = UnixStream::pair().unwrap();
        let played = std::thread::spawn(|| Peer(far).plays(transcript));
        let (qmp, messages) = start(near);
        let commands = transcript
            .lines()
            .filter_map(|line| line.strip_prefix("> "));
        let answered = commands
            .skip(1)
            .filter_map(|line| match ask_again(&qmp, line) {
                Ok(answer) => answer["status"].as_str().map(str::to_owned),
                Err(error) => Some(error.to_string()),
            });
        assert_eq!(answered.collect::<Vec<_>>(), answers, "{version}");
        played.join().unwrap();
        let heard = messages.iter().map(|said| match said {
            QmpMessage::Event(name, data) => data["status"].as_str().map_or(name, str::to_owned),
            QmpMessage::Ended(_) => "end".into(),
        });
        assert_eq!(heard.collect::<Vec<_>>().join(" "), events, "{version}");
    }
}

fn ask_again(qmp: &Qmp, line: &str) -> Result<Value, QmpError> {
    let mut command: Value = line.parse().unwrap();
    match &*command["execute"].as_str().unwrap().to_owned().leak() {
        "getfd" => qmp
            .lend("stream", std::io::stderr().as_fd(), PATIENCE)
            .map(|()| Value::Null),
        name => qmp.ask(name, command["arguments"].take(), PATIENCE),
    }
}

#[test]
fn a_recorded_qemu_starts_stops_and_refuses() {
    let answers = [
        "prelaunch",
        "running",
        "paused",
        "QEMU refused `no-such-command`: The command no-such-command has not been found",
        "QEMU refused `migrate-continue`: Migration not in expected state: none",
    ];
    check("life", &answers, "RESUME STOP RESUME SHUTDOWN end");
}

#[test]
fn source_stays_paused_after_switchover() {
    check(
        "source",
        &["finish-migrate", "completed", "postmigrate"],
        "RESUME setup MIGRATION_PASS active STOP pre-switchover device MIGRATION_PASS completed SHUTDOWN end",
    );
}

#[test]
fn a_recorded_destination_is_paused_when_it_has_completed() {
    check(
        "destination",
        &["inmigrate", "completed", "paused"],
        "setup active completed RESUME SHUTDOWN end",
    );
}

#[test]
fn unknown_messages_are_ignored() {
    let (qmp, messages, peer) = greeted();
    let [stop, cont] = ["stop", "cont"].map(|name| qmp.give(name, Value::Null).unwrap());
    for line in [
        r#"{"event": "OF_NEXT_YEAR", "data": 7, "id": 2}"#,
        r#"{"event": 7}"#,
        r#"{"id": 2}"#,
        r#"{"return": 0}"#,
        r#"{"return": 0, "id": "2"}"#,
        r#"{"return": 0, "id": 99}"#,
        r#"{"QMP": 0, "id": 2}"#,
        r#"{"error": [], "id": 3}"#,
        r#"{"return": 0, "id": 3}"#,
        r#"{"return": 1, "id": 2}"#,
    ] {
        peer.says(line);
    }
    assert_eq!(stop.answer(PATIENCE), Ok(json!(1)));
    assert!(matches!(
        cont.answer(PATIENCE),
        Err(QmpError::Refused { .. })
    ));
    let event = QmpMessage::Event("OF_NEXT_YEAR".into(), json!(7));
    assert_eq!(messages.try_iter().collect::<Vec<_>>(), [event]);
}

#[test]
fn invalid_message_ends_the_connection() {
    let (deep, endless) = ("[".repeat(10_000), " ".repeat(LINE_BYTES_MAX as usize));
    for line in ["no JSON", "[1]", "7", "null", "\"return\"", &deep, &endless] {
        let (qmp, messages, peer) = greeted();
        let pending = qmp.give("stop", Value::Null).unwrap();
        peer.says(line);
        assert_eq!(pending.answer(PATIENCE), Err(QmpError::Ended));
        assert!(
            matches!(messages.recv().unwrap(), QmpMessage::Ended(why) if why.contains("invalid QMP message"))
        );
        assert_eq!(qmp.give("cont", Value::Null).err(), Some(QmpError::Ended));
    }
}

#[test]
fn an_answer_is_no_greeting() {
    let (near, far) = UnixStream::pair().unwrap();
    let peer = Peer(far);
    peer.says(r#"{"return": {}, "id": 0}"#);
    let refused = Qmp::start(near, Duration::from_millis(50), drop).unwrap_err();
    assert!(refused.to_string().contains("`greeting`"), "{refused}");
}

#[test]
fn full_socket_never_blocks_or_tears_lines() {
    // Lines that the socket takes whole or not at all, and one of which it takes a part.
    for arguments in [Value::Null, json!("x".repeat(1 << 20))] {
        let (qmp, _messages, peer) = greeted();
        let refused = (0..100_000).find_map(|_| qmp.give("stop", arguments.clone()).err());
        assert_eq!(refused, Some(not_taken("stop")));
        let lent = qmp.lend("stream", std::io::stderr().as_fd(), PATIENCE);
        assert_eq!(lent, Err(not_taken("getfd")));
        assert!(qmp.waiting.locked().by_id.is_empty());
        let reads = std::thread::spawn(move || {
            let mut lines = BufReader::new(peer.0).lines();
            lines.any(|line| line.unwrap().parse::<Value>().unwrap()["execute"] == "cont")
        });
        while let Err(QmpError::Silent { .. }) = qmp.give("cont", Value::Null) {
            std::thread::yield_now();
        }
        assert!(reads.join().unwrap());
    }
}

#[test]
fn pending_replies_are_limited() {
    let (qmp, _messages, _peer) = greeted();
    let give = || qmp.give("stop", Value::Null);
    let mut pending: Vec<PendingCommand> = std::iter::from_fn(|| give().ok()).collect();
    assert_eq!(pending.len(), WAITING_MAX);
    pending.pop();
    assert!(give().is_ok());
}

#[test]
fn implausible_timestamps_have_no_age() {
    let now = UNIX_EPOCH + Duration::from_secs(100);
    let of = |seconds: u64, micros: u64| {
        age(&json!({ "seconds": seconds, "microseconds": micros }), now)
    };
    assert_eq!(of(99, 997_500), Some(Duration::from_micros(2_500)));
    assert_eq!([of(100, 1), of(98, 0), of(u64::MAX, u64::MAX)], [None; 3]);
    assert_eq!(age(&Value::Null, now), None);
}
