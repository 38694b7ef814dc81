//! Server replies to the NBD client. Each call must return the requested data or an error.
//!
//! ```text
//!  first byte   0       a server's stream as it is, from its greeting on
//!               else    pairs of a call that is made and the answer that it gets
//! ```

use std::collections::VecDeque;

use bytes::Bytes;
use nbd::NbdDisk;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use crate::input::{Input, field};
use crate::runtime::block_on_alone;
use crate::target::{MemoryBound, Target};

pub const TARGET: Target = Target {
    name: "nbd_reply",
    run,
    seeds,
    input_bytes_max: 4096,
    // A reply's initial buffer is limited to 1 MiB, regardless of its declared length.
    memory: MemoryBound {
        base: 4 << 20,
        each: 64,
    },
};

const CALLS_MAX: usize = 32;
const CHUNK: u32 = 0x668e_33ef;
const SIZE: u64 = 1 << 20;
/// The largest read, and the range that is asked for extents.
const READ_BYTES: u32 = 1024;

/// The length of the client's handshake: flags and three options, two of them with a name.
const HANDSHAKE_BYTES: usize = 4 + 16 + (16 + 28) + (16 + 9);

struct Answer<'a> {
    /// The chunk type.
    kind: u16,
    is_last: bool,
    bytes: &'a [u8],
}

fn run(data: &[u8]) {
    let mut input = Input(data);
    let raw = input.u8() == 0;
    block_on_alone(async {
        let (client, mut server) = duplex(64 << 10);
        if raw {
            let stream = input.0;
            let say = async move {
                let _ = server.write_all(stream).await;
                let _ = server.shutdown().await;
                let mut waste = Vec::new();
                let _ = server.read_to_end(&mut waste).await;
            };
            let ask = async {
                if let Ok(disk) = NbdDisk::connect(client, "d").await {
                    call(&disk, 0).await;
                    call(&disk, 4).await;
                }
            };
            tokio::join!(say, ask);
            return;
        }
        let (mut calls, mut answers) = (Vec::new(), VecDeque::new());
        while !input.is_empty() && calls.len() < CALLS_MAX {
            calls.push(input.u8());
            let shape = input.u8();
            answers.push_back(Answer {
                // Errors have the highest bit.
                kind: u16::from(shape & 15) | u16::from(shape & 16) << 11,
                is_last: shape & 128 == 0,
                bytes: input.field(),
            });
        }
        let ask = async {
            let Ok(disk) = NbdDisk::connect(client, "d").await else {
                panic!("a good handshake is refused");
            };
            for number in calls {
                call(&disk, number).await;
            }
        };
        tokio::join!(ask, serve(server, answers));
    });
}

/// Performs the handshake, sends the replies in order, and closes.
async fn serve(mut server: DuplexStream, mut answers: VecDeque<Answer<'_>>) {
    if server.write_all(&greeting()).await.is_err()
        || server.read_exact(&mut [0; HANDSHAKE_BYTES]).await.is_err()
    {
        return;
    }
    let mut request = [0; 28];
    while server.read_exact(&mut request).await.is_ok() {
        let (command, length) = (request[7], &request[24..]);
        if command == 1 {
            let length = length
                .iter()
                .fold(0, |sum, byte| sum << 8 | usize::from(*byte));
            let _ = server.read_exact(&mut vec![0; length]).await;
        }
        // Chunks up to the last one of a reply.
        loop {
            let Some(answer) = answers.pop_front() else {
                return;
            };
            let chunk = [
                &CHUNK.to_be_bytes()[..],
                &u16::from(answer.is_last).to_be_bytes(),
                &answer.kind.to_be_bytes(),
                &request[8..16],
                &(answer.bytes.len() as u32).to_be_bytes(),
                answer.bytes,
            ]
            .concat();
            if server.write_all(&chunk).await.is_err() {
                return;
            }
            if answer.is_last {
                break;
            }
        }
    }
}

/// Makes a call and checks its result against the request.
async fn call(disk: &NbdDisk, number: u8) {
    match number % 5 {
        0 => {
            if let Ok(data) = disk.read(0, READ_BYTES).await {
                assert_eq!(data.len(), READ_BYTES as usize, "not what was asked for");
            }
        }
        1 => drop(disk.write(512, Bytes::from_static(&[7; 512])).await),
        2 => drop(disk.write_zeroes(0, 4096, number & 128 == 0).await),
        3 => drop(disk.flush().await),
        _ => {
            if let Ok(extents) = disk.extents(0, READ_BYTES.into()).await {
                let sum: u64 = extents.iter().map(|extent| extent.length).sum();
                assert!((1..=READ_BYTES.into()).contains(&sum), "{extents:?}");
            }
        }
    }
}

fn greeting() -> Vec<u8> {
    let reply = |option: u32, kind: u32, data: &[u8]| {
        let head = [option, kind, data.len() as u32];
        let head = head.iter().flat_map(|word| word.to_be_bytes());
        let magic = 0x0003_e889_0455_65a9_u64.to_be_bytes();
        magic
            .into_iter()
            .chain(head)
            .chain(data.iter().copied())
            .collect::<Vec<u8>>()
    };
    // Flags: it has some, flushes, and writes zeroes.
    let size = [&[0, 0][..], &SIZE.to_be_bytes(), &[0, 0b100_0101]].concat();
    [
        b"NBDMAGICIHAVEOPT\0\x03".to_vec(),
        reply(8, 1, &[]),
        reply(10, 4, b"\0\0\0\x01base:allocation"),
        reply(10, 1, &[]),
        reply(7, 3, &size),
        reply(7, 1, &[]),
    ]
    .concat()
}

fn seeds() -> Vec<Vec<u8>> {
    let answer = |call: u8, shape: u8, bytes: &[u8]| [vec![call, shape], field(bytes)].concat();
    let from = |offset: u64, bytes: &[u8]| [&offset.to_be_bytes()[..], bytes].concat();
    let more = 128;
    let whole = [
        vec![1],
        answer(0, 1, &from(0, &[7; READ_BYTES as usize])),
        answer(3, 0, &[]),
    ]
    .concat();
    let pieces = [
        vec![1],
        answer(0, 1 | more, &from(512, &[7; 256])),
        answer(3, 2 | more, &from(0, &512_u32.to_be_bytes())),
        answer(1, 2, &from(768, &256_u32.to_be_bytes())),
        answer(4, 0, &[]),
        answer(2, 17, b"\0\0\0\x05\0\x02no"),
        answer(4, 5, b"\0\0\0\x01\0\0\x02\0\0\0\0\x03\0\0\x02\0\0\0\0\0"),
    ]
    .concat();
    vec![whole, pieces, [&[0][..], &greeting()].concat()]
}
