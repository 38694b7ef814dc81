//! Tests a connection with shared buffers against a scripted broker.

use cluster_model::ids::Token;
use cluster_model::storage::lun::LunFileId;
use tokio::net::{TcpListener, TcpStream};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(600);
const BYTES: usize = 64 << 10;
const TARGET: wire::Target = wire::Target {
    file: LunFileId {
        head: 0,
        serial: 0,
        nonce: 0,
    },
    token: Token(1),
};

async fn connect() -> (Connection, Channel) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap())
        .await
        .unwrap();
    let far = listener.accept().await.unwrap().0;
    let (client, broker) = tokio::join!(
        Channel::upgrade(near.into()),
        Channel::accept(far.into(), wire::UNIX)
    );
    (Connection::new(client.unwrap(), TIMEOUT), broker.unwrap())
}

async fn next_request(broker: &mut Channel) -> Frame<Request, usize> {
    wire::read_message(&mut broker.input, wire::REQUEST_BYTES_MAX)
        .await
        .unwrap()
}

async fn send_reply(broker: &mut Channel, id: u64, message: Reply) {
    let ((frames, queue), data) = (mpsc::unbounded_channel(), Bytes::new());
    assert!(frames.send(Frame { id, message, data }).is_ok());
    drop(frames);
    wire::send_frames(&mut broker.output, queue).await.unwrap();
}

async fn abandon_write(connection: &Connection, byte: u8) {
    let write = Request::Write {
        target: TARGET,
        offset: 0,
    };
    drop(connection.send(connection.turn().await, write, vec![byte; BYTES].into()));
}

#[tokio::test]
async fn the_window_of_an_unanswered_write_is_never_reused() {
    let (connection, mut broker) = connect().await;
    abandon_write(&connection, 1).await;
    let frame = next_request(&mut broker).await;
    let window = broker.buffers.window_of(&frame).unwrap().unwrap();
    abandon_write(&connection, 2).await;
    connection.close("the test");
    abandon_write(&connection, 3).await;
    assert!(window.iter().all(|byte| *byte == 1));
}

#[tokio::test]
async fn only_a_full_reply_uses_the_window() {
    let (connection, mut broker) = connect().await;
    for length in [BYTES, 5, 0] {
        let read = Request::Read {
            target: TARGET,
            offset: 0,
            length: BYTES as u32,
            is_guest: true,
        };
        let reply = connection.send(connection.turn().await, read, Bytes::new());
        let (mut id, mut data) = (next_request(&mut broker).await.id, vec![7u8; length]);
        assert_eq!(broker.buffers.place_reply(&mut id, &data), length == BYTES);
        data.truncate(length % BYTES);
        let (frames, queue) = mpsc::unbounded_channel();
        let message: Reply = Ok(Answer::Done);
        assert!(frames.send(Frame { id, message, data }).is_ok());
        drop(frames);
        wire::send_frames(&mut broker.output, queue).await.unwrap();
        assert_eq!(reply.await.unwrap().1, vec![7u8; length]);
    }
}

#[tokio::test]
async fn a_progress_report_reaches_the_timeout_that_opened_the_connection() {
    let patience = host_util::testing::PATIENCE;
    let open = async { (connect().await, progress::listener()) };
    let ((_connection, mut broker), listener) = progress::timeout(patience, open).await.unwrap();
    send_reply(&mut broker, wire::PROGRESS_ID, Ok(Answer::Done)).await;
    let reported = tokio::time::timeout(patience, listener.notified());
    reported.await.unwrap();
}

#[tokio::test]
async fn only_wait_reports_keep_an_overdue_connection_open() {
    let (connection, mut broker) = connect().await;
    let mut overdue = connection.watch_overdue();
    let pass = async |time| {
        tokio::time::pause();
        tokio::time::advance(time).await;
        tokio::time::resume();
    };
    abandon_write(&connection, 1).await;
    abandon_write(&connection, 2).await;
    let id = next_request(&mut broker).await.id;
    for _ in 0..3 {
        pass(TIMEOUT * 2 / 3).await;
        let sent = Instant::now();
        let report = Err(wire::Failure::Unavailable("waiting".into()));
        send_reply(&mut broker, wire::PROGRESS_ID, report).await;
        while connection.calls.locked().wait_reported < sent {
            assert!(connection.is_open());
            tokio::task::yield_now().await;
        }
    }
    assert!(*overdue.borrow());
    send_reply(&mut broker, id, Ok(Answer::Done)).await;
    overdue.wait_for(|it| !it).await.unwrap();
    pass(TIMEOUT).await;
    assert!(connection.closed().await.contains("no reply"));
}
