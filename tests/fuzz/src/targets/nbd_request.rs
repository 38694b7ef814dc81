//! Client requests to the NBD server, which must reply, refuse or disconnect.
//!
//! ```text
//!  first byte   0       a connection's stream as it is
//!               1       options with right heads, then requests
//!               else    requests with right heads, of a client that has opened the export
//! ```

use std::sync::Arc;

use nbd::Export;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use crate::devices::MemoryDisk;
use crate::input::{Input, field};
use crate::runtime::block_on_alone;
use crate::target::{MemoryBound, Target};

pub const TARGET: Target = Target {
    name: "nbd_request",
    run,
    seeds,
    input_bytes_max: 4096,
    // Some 140 requests fit into an input, each of which may read the whole disk of 256 KiB.
    memory: MemoryBound {
        base: 48 << 20,
        each: 64,
    },
};

const OPTION: &[u8] = b"IHAVEOPT";
const GO: u32 = 7;
const REQUEST: u32 = 0x2560_9513;
const REQUESTS_MAX: usize = 256;

/// The client's flags.
const GREETING: [u8; 4] = [0, 0, 0, 3];

fn run(data: &[u8]) {
    let mut input = Input(data);
    let stream = match input.u8() {
        0 => input.0.to_vec(),
        1 => {
            let mut stream = GREETING.to_vec();
            for _ in 0..input.u8() % 8 {
                let number = input.u8();
                stream.extend(option(number.into(), input.field()));
            }
            stream.extend(requests(input));
            stream
        }
        _ => {
            let mut stream = opened();
            stream.extend(requests(input));
            stream
        }
    };
    block_on_alone(async {
        let (mut client, server) = duplex(64 << 10);
        let exports = [Export {
            name: "d".into(),
            disk: Arc::new(MemoryDisk::default()),
            read_only: false,
        }];
        let talk = async {
            let (mut reader, mut writer) = tokio::io::split(&mut client);
            let write = async {
                // The server may close at any moment.
                let _ = writer.write_all(&stream).await;
                let _ = writer.shutdown().await;
            };
            let read = async {
                let mut waste = vec![0; 64 << 10];
                while matches!(reader.read(&mut waste).await, Ok(count) if count > 0) {}
            };
            tokio::join!(write, read);
        };
        // The server must return, with or without an error.
        let _ = tokio::join!(nbd::serve(server, &exports), talk);
    });
}

fn option(number: u32, data: &[u8]) -> Vec<u8> {
    let length = data.len() as u32;
    [OPTION, &number.to_be_bytes(), &length.to_be_bytes(), data].concat()
}

/// Returns a client's complete handshake.
fn opened() -> Vec<u8> {
    [
        &GREETING[..],
        &option(8, &[]),
        &option(10, b"\0\0\0\x01d\0\0\0\x01\0\0\0\x0fbase:allocation"),
        &option(GO, b"\0\0\0\x01d\0\0"),
    ]
    .concat()
}

/// Requests with the right magic, each with its payload behind it if it is a WRITE.
fn requests(mut input: Input<'_>) -> Vec<u8> {
    let mut stream = Vec::new();
    for cookie in 0..REQUESTS_MAX as u64 {
        if input.is_empty() {
            break;
        }
        let (command, flags) = (u16::from(input.u8()), u16::from(input.u8()));
        // Blocks of 512 bytes: most of the disk is near.
        let offset = u64::from(input.u16()) << 9;
        let payload = input.field();
        let length = match command {
            1 => payload.len() as u32,
            _ => Input(payload).u32(),
        };
        stream.extend(REQUEST.to_be_bytes());
        stream.extend(flags.to_be_bytes());
        stream.extend(command.to_be_bytes());
        stream.extend(cookie.to_be_bytes());
        stream.extend(offset.to_be_bytes());
        stream.extend(length.to_be_bytes());
        if command == 1 {
            stream.extend(payload);
        }
    }
    stream
}

fn seeds() -> Vec<Vec<u8>> {
    let request = |command: u8, flags: u8, block: u16, payload: &[u8]| {
        let mut seed = vec![command, flags];
        seed.extend(block.to_le_bytes());
        seed.extend(field(payload));
        seed
    };
    let length = |length: u32| length.to_le_bytes();
    let whole = [
        vec![2],
        request(1, 1, 3, &[7; 512]),
        request(0, 0, 3, &length(512)),
        request(0, 4, 0, &length(256 << 10)),
        request(6, 0, 1, &length(4096)),
        request(6, 3, 1, &length(4096)),
        request(4, 0, 8, &length(4096)),
        request(7, 0, 0, &length(256 << 10)),
        request(7, 8, 0, &length(4096)),
        request(3, 0, 0, &[]),
        request(99, 0, 0, &[]),
        request(0, 0, 511, &length(1024)),
        request(2, 0, 0, &[]),
    ]
    .concat();
    let options = [
        vec![1, 6, 3],
        field(&[]),
        vec![8],
        field(&[]),
        vec![9],
        field(b"\0\0\0\x01d\0\0\0\0"),
        vec![10],
        field(b"\0\0\0\x01d\0\0\0\x01\0\0\0\x05base:"),
        vec![6],
        field(b"\0\0\0\0\0\x01\0\x03"),
        vec![1],
        field(b"d"),
        request(0, 0, 0, &length(512)),
    ]
    .concat();
    let raw = [&[0][..], &opened()].concat();
    vec![whole, options, raw]
}
