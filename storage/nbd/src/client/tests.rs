//! Tests the client against scripted servers.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use tokio::io::{AsyncReadExt, DuplexStream, duplex};

use super::*;
use crate::wire::{ALLOCATION, chunk, handshake as greeting, info, magic, option, reply};

const SIZE: u64 = 1 << 20;
const SOON: Duration = Duration::from_secs(10);

fn put_reply(to: &mut BytesMut, number: u32, kind: u32, data: &[u8]) {
    to.put_u64(magic::OPTION_REPLY);
    to.put_u32(number);
    to.put_u32(kind);
    to.put_u32(data.len() as u32);
    to.put_slice(data);
}

/// Returns everything that a server sends before the first request.
fn handshake_bytes() -> BytesMut {
    let mut said = BytesMut::new();
    said.put_u64(magic::GREETING);
    said.put_u64(magic::OPTION);
    said.put_u16(greeting::FIXED_NEWSTYLE | greeting::NO_ZEROES);
    put_reply(&mut said, option::STRUCTURED_REPLY, reply::ACK, &[]);
    let context = [&7u32.to_be_bytes()[..], ALLOCATION.as_bytes()].concat();
    let set = option::SET_META_CONTEXT;
    put_reply(&mut said, set, reply::META_CONTEXT, &context);
    put_reply(&mut said, set, reply::ACK, &[]);
    let mut size = BytesMut::new();
    size.put_u16(info::EXPORT);
    size.put_u64(SIZE);
    size.put_u16(export::HAS_FLAGS | export::FLUSH);
    put_reply(&mut said, option::GO, reply::INFO, &size);
    put_reply(&mut said, option::GO, reply::ACK, &[]);
    said
}

/// A client, and the server's end of its connection just before the first request.
async fn connected(timeout: Duration) -> (NbdDisk, DuplexStream) {
    let (client, mut server) = duplex(1 << 20);
    server.write_all(&handshake_bytes()).await.unwrap();
    let disk = NbdDisk::connect_within(client, "disk", timeout)
        .await
        .unwrap();
    // The client's flags, then three options, each with a 16-byte header and its data.
    let said = 4 + 3 * 16 + (8 + 4 + 4 + ALLOCATION.len()) + (8 + 4);
    server.read_exact(&mut vec![0; said]).await.unwrap();
    (disk, server)
}

async fn request(server: &mut DuplexStream) -> Request {
    let mut head = [0; Request::BYTES];
    server.read_exact(&mut head).await.unwrap();
    Request::decode(&head).unwrap()
}

fn chunk(flags: u16, kind: u16, cookie: u64, payload: &[u8]) -> Vec<u8> {
    let mut said = BytesMut::new();
    said.put_u32(magic::CHUNK);
    said.put_u16(flags);
    said.put_u16(kind);
    said.put_u64(cookie);
    said.put_u32(payload.len() as u32);
    said.put_slice(payload);
    said.to_vec()
}

fn at(offset: u64, rest: &[u8]) -> Vec<u8> {
    [&offset.to_be_bytes()[..], rest].concat()
}

/// Reads 8 bytes at offset 16 from a server that sends `answer`.
async fn read_answered(answer: impl Fn(u64) -> Vec<u8>) -> Result<Bytes, NbdError> {
    let (disk, mut server) = connected(SOON).await;
    let serve = async {
        let asked = request(&mut server).await;
        assert_eq!((asked.offset, asked.length), (16, 8));
        server.write_all(&answer(asked.cookie)).await.unwrap();
    };
    tokio::join!(disk.read(16, 8), serve).0
}

#[tokio::test]
async fn read_assembles_data_and_holes() {
    let read = read_answered(|cookie| {
        [
            chunk(0, chunk::DATA, cookie, &at(20, b"cd")),
            chunk(0, chunk::HOLE, cookie, &at(22, &2u32.to_be_bytes())),
            chunk(0, chunk::DATA, cookie, &at(16, b"abxy")),
            chunk(chunk::DONE, chunk::NONE, cookie, &[]),
        ]
        .concat()
    });
    assert_eq!(read.await.unwrap(), &b"abxycd\0\0"[..]);
}

#[tokio::test]
async fn server_error_keeps_the_connection_open() {
    let (disk, mut server) = connected(SOON).await;
    let serve = async {
        let asked = request(&mut server).await;
        let error = [&5u32.to_be_bytes()[..], &3u16.to_be_bytes(), b"\x1bno"].concat();
        let said = chunk(chunk::DONE, chunk::ERROR_PLAIN, asked.cookie, &error);
        server.write_all(&said).await.unwrap();
        let asked = request(&mut server).await;
        let data = at(asked.offset, &[7; 4]);
        let said = chunk(chunk::DONE, chunk::DATA, asked.cookie, &data);
        server.write_all(&said).await.unwrap();
    };
    let calls = async {
        let refused = NbdError::Refused {
            code: 5,
            why: "no".into(),
        };
        assert_eq!(disk.read(0, 8).await, Err(refused));
        assert_eq!(disk.read(0, 4).await.unwrap(), &[7; 4][..]);
    };
    tokio::join!(calls, serve);
}

#[tokio::test]
async fn invalid_reply_closes_the_connection() {
    type Answer = fn(u64) -> Vec<u8>;
    let answers: [(&str, Answer); 12] = [
        ("no reply at all", |_| vec![1; 64]),
        ("another call's", |cookie| {
            chunk(chunk::DONE, chunk::NONE, cookie + 1, &[])
        }),
        ("a simple one", |cookie| {
            [
                &magic::SIMPLE_REPLY.to_be_bytes()[..],
                &[0; 4],
                &cookie.to_be_bytes(),
            ]
            .concat()
        }),
        ("nothing", |cookie| {
            chunk(chunk::DONE, chunk::NONE, cookie, &[])
        }),
        ("too little", |cookie| {
            chunk(chunk::DONE, chunk::DATA, cookie, &at(16, b"abcd"))
        }),
        ("too much", |cookie| {
            chunk(chunk::DONE, chunk::DATA, cookie, &at(16, &[0; 9]))
        }),
        ("data from before", |cookie| {
            chunk(chunk::DONE, chunk::DATA, cookie, &at(15, &[0; 8]))
        }),
        ("data from beyond", |cookie| {
            chunk(chunk::DONE, chunk::DATA, cookie, &at(u64::MAX, &[0; 8]))
        }),
        ("twice the same", |cookie| {
            let half = chunk(0, chunk::DATA, cookie, &at(16, &[0; 5]));
            [half.clone(), half].concat()
        }),
        ("a hole of 4 GiB", |cookie| {
            chunk(0, chunk::HOLE, cookie, &at(16, &[0xff; 4]))
        }),
        ("an error longer than itself", |cookie| {
            chunk(0, chunk::ERROR_PLAIN, cookie, &[0, 0, 0, 5, 0xff, 0xff])
        }),
        ("extents", |cookie| {
            chunk(0, chunk::BLOCK_STATUS, cookie, &[0; 12])
        }),
    ];
    for (what, answer) in answers {
        let read = read_answered(answer).await;
        assert!(
            matches!(read, Err(NbdError::Lost { .. })),
            "{what}: {read:?}"
        );
    }
}

#[tokio::test]
async fn extents_are_joined_and_cut_to_the_range() {
    let (disk, mut server) = connected(SOON).await;
    let serve = async {
        let asked = request(&mut server).await;
        let list = [7u32, 10, 0, 20, 3, 30, 2, u32::MAX, 0];
        let list: Vec<u8> = list.iter().flat_map(|word| word.to_be_bytes()).collect();
        let said = chunk(chunk::DONE, chunk::BLOCK_STATUS, asked.cookie, &list);
        server.write_all(&said).await.unwrap();
    };
    let (extents, ()) = tokio::join!(disk.extents(0, 100), serve);
    let extent = |length, zeroes| Extent { length, zeroes };
    let expected = [extent(10, false), extent(50, true), extent(40, false)];
    assert_eq!(extents.unwrap(), expected);
}

#[tokio::test(start_paused = true)]
async fn timeout_fails_all_calls() {
    let (disk, _server) = connected(Duration::from_millis(100)).await;
    let calls = tokio::join!(disk.read(0, 8), disk.flush());
    for lost in [calls.0.map(drop), calls.1] {
        let Err(NbdError::Lost { why }) = lost else {
            panic!("{lost:?}")
        };
        assert!(why.contains("no reply to a request within 100ms"), "{why}");
    }
    assert!(disk.read(0, 8).await.is_err(), "and so is every later one");
}

#[tokio::test]
async fn abandoned_calls_count_until_answered() {
    let (disk, mut server) = connected(SOON).await;
    for _ in 0..CALLS_MAX {
        let call = tokio::time::timeout(Duration::ZERO, disk.flush());
        assert!(call.await.is_err());
    }
    let mut waits = std::pin::pin!(disk.flush());
    let late = tokio::time::timeout(Duration::from_millis(20), &mut waits).await;
    assert!(late.is_err(), "the bound is reached");
    let serve = async {
        for _ in 0..=CALLS_MAX {
            let asked = request(&mut server).await;
            let said = chunk(chunk::DONE, chunk::NONE, asked.cookie, &[]);
            server.write_all(&said).await.unwrap();
        }
    };
    tokio::join!(waits, serve).0.unwrap();
}

#[tokio::test]
async fn failed_handshake_gives_a_reason() {
    let connect = async |said: &[u8]| {
        let (client, mut server) = duplex(1 << 16);
        server.write_all(said).await.unwrap();
        server.shutdown().await.unwrap();
        NbdDisk::connect(client, "disk")
            .await
            .map(drop)
            .unwrap_err()
            .to_string()
    };
    assert!(
        connect(b"HTTP/1.1 400 Bad Request\r\n")
            .await
            .contains("invalid greeting")
    );
    assert!(
        connect(b"NBDMAGIC\0\0\x42\x02\x81\x86\x12\x53")
            .await
            .contains("fixed newstyle")
    );
    let whole = handshake_bytes();
    for end in [0, 10, 30, whole.len() - 1] {
        assert!(connect(&whole[..end]).await.contains("lost"), "{end}");
    }
    let mut refused = BytesMut::from(&whole[..18]);
    put_reply(
        &mut refused,
        option::STRUCTURED_REPLY,
        reply::UNSUPPORTED,
        &[],
    );
    put_reply(
        &mut refused,
        option::GO,
        reply::UNKNOWN,
        b"ask somebody else",
    );
    assert!(
        connect(&refused)
            .await
            .contains("`disk`: ask somebody else")
    );
}
