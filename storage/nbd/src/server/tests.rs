//! The server against our client, and against bytes that no client should send.

use std::time::Duration;

use bytes::Bytes;
use cluster_model::ids::Token;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{DiskSpec, Extent, open_disk};
use storage_disk::volume::VolumeAddress;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use super::*;
use crate::wire::{Request, command, errno, flag, handshake as greeting, magic, option, reply};
use crate::{ConnectError, NbdDisk, NbdError};

const MIB: u64 = 1 << 20;
const SIZE: u64 = 16 * MIB;

/// A disk in a directory, as an export.
struct Fixture {
    _directory: tempfile::TempDir,
    export: Export,
}

impl Fixture {
    async fn new() -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let file = std::fs::File::create(directory.path().join("d.raw")).unwrap();
        file.set_len(SIZE).unwrap();
        let volume = VolumeAddress::Directory(directory.path().to_owned());
        let spec = DiskSpec::new(volume, "d.raw".parse().unwrap(), 1000, Token(5));
        let disk = open_disk(&spec, &Dialer::default()).await.unwrap();
        Fixture {
            _directory: directory,
            export: Export {
                name: "d".into(),
                disk,
                read_only: false,
            },
        }
    }

    async fn connect(&self) -> NbdDisk {
        self.try_connect("d").await.unwrap()
    }

    async fn try_connect(&self, name: &str) -> Result<NbdDisk, ConnectError> {
        let (client, server) = duplex(256 << 10);
        let export = self.export.clone();
        tokio::spawn(async move { serve(server, &[export]).await });
        NbdDisk::connect(client, name).await
    }

    /// Sends `bytes` and closes the stream. Returns the server's result and output.
    async fn pour(&self, bytes: &[u8]) -> (Result<(), ServeError>, Vec<u8>) {
        let (mut client, server) = duplex(1 << 20);
        client.write_all(bytes).await.unwrap();
        client.shutdown().await.unwrap();
        let exports = [self.export.clone()];
        let mut said = Vec::new();
        let (served, read) = tokio::join!(serve(server, &exports), client.read_to_end(&mut said));
        read.unwrap();
        (served, said)
    }
}

fn block(value: u8, bytes: u64) -> Bytes {
    Bytes::from(vec![value; bytes as usize])
}

#[tokio::test]
async fn write_read_zero_and_extents_round_trip() {
    let fixture = Fixture::new().await;
    let disk = fixture.connect().await;
    assert_eq!(disk.size_bytes(), SIZE);
    assert!(disk.knows_extents() && disk.can_multi_conn() && !disk.is_read_only());
    disk.write(MIB, block(1, 2 * MIB)).await.unwrap();
    disk.write(7, block(2, 3)).await.unwrap();
    disk.flush().await.unwrap();
    assert_eq!(disk.read(MIB, 2 << 20).await.unwrap(), block(1, 2 * MIB));
    assert_eq!(disk.read(6, 5).await.unwrap(), &[0, 2, 2, 2, 0][..]);
    let before = disk.extents(MIB, SIZE - MIB).await.unwrap();
    let extent = |length, zeroes| Extent { length, zeroes };
    assert_eq!(
        before,
        [extent(2 * MIB, false), extent(SIZE - 3 * MIB, true)]
    );
    disk.write_zeroes(MIB, MIB, true).await.unwrap();
    assert_eq!(disk.read(MIB, 1 << 20).await.unwrap(), block(0, MIB));
    assert_eq!(disk.extents(MIB, MIB).await.unwrap(), [extent(MIB, true)]);
    let beyond = disk.read(SIZE - 1, 2).await;
    assert!(matches!(beyond, Err(NbdError::OutOfRange { .. })));
}

#[tokio::test]
async fn dropped_client_finishes_its_requests() {
    let fixture = Fixture::new().await;
    let (client, server) = duplex(256 << 10);
    let exports = [fixture.export.clone()];
    let visit = async {
        let disk = NbdDisk::connect(client, "d").await.unwrap();
        let write = disk.write(0, block(3, 2 * MIB));
        let abandoned = tokio::time::timeout(Duration::ZERO, write).await;
        assert!(abandoned.is_err());
    };
    let (served, ()) = tokio::join!(serve(server, &exports), visit);
    served.unwrap();
    let data = fixture.export.disk.read(0, 2 << 20).await.unwrap();
    assert_eq!(data, block(3, 2 * MIB));
}

#[tokio::test]
async fn large_requests_run_concurrently() {
    let fixture = Fixture::new().await;
    let disk = fixture.connect().await;
    let writes = (0..64).map(|n| disk.write(n % 16 * MIB, block(n as u8 % 16, MIB)));
    for written in futures::future::join_all(writes).await {
        written.unwrap();
    }
    let reads = (0..64).map(|n| disk.read(n % 16 * MIB, 1 << 20));
    for (n, data) in futures::future::join_all(reads)
        .await
        .into_iter()
        .enumerate()
    {
        assert_eq!(data.unwrap(), block(n as u8 % 16, MIB));
    }
}

#[tokio::test]
async fn held_disk_reports_size_and_delays_io() {
    let fixture = Fixture::new().await;
    fixture.export.disk.hold();
    let disk = fixture.connect().await;
    assert_eq!(disk.size_bytes(), SIZE);
    let mut write = std::pin::pin!(disk.write(0, block(1, 512)));
    let early = tokio::time::timeout(Duration::from_millis(50), &mut write).await;
    assert!(early.is_err());
    fixture.export.disk.release();
    write.await.unwrap();
}

#[tokio::test]
async fn a_read_only_export_refuses_every_change() {
    let mut fixture = Fixture::new().await;
    fixture.export.read_only = true;
    let disk = fixture.connect().await;
    assert!(disk.is_read_only());
    disk.read(0, 512).await.unwrap();
    for refused in [
        disk.write(0, block(1, 512)).await,
        disk.write_zeroes(0, 512, true).await,
    ] {
        let errno::PERM = refused_with(refused) else {
            panic!("not refused")
        };
    }
}

fn refused_with(result: Result<(), NbdError>) -> u32 {
    match result {
        Err(NbdError::Refused { code, .. }) => code,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn export_name_must_match_or_be_empty() {
    let fixture = Fixture::new().await;
    let error = fixture.try_connect("other").await.unwrap_err().to_string();
    assert!(error.contains("no such export"), "{error}");
    fixture.try_connect("").await.unwrap();
}

fn with_option(number: u32, data: &[u8]) -> Vec<u8> {
    [
        &u32::from(greeting::FIXED_NEWSTYLE).to_be_bytes()[..],
        &magic::OPTION.to_be_bytes(),
        &number.to_be_bytes(),
        &(data.len() as u32).to_be_bytes(),
        data,
    ]
    .concat()
}

#[tokio::test]
async fn protocol_error_closes_only_its_connection() {
    let fixture = Fixture::new().await;
    let entered = with_option(option::EXPORT_NAME, b"d");
    let request = |command, length| Request {
        flags: 0,
        command,
        cookie: 1,
        offset: 0,
        length,
    };
    let large = request(command::WRITE, u32::MAX).encode();
    let cut = request(command::WRITE, 4096).encode();
    let mut endless = with_option(option::LIST, &[]);
    endless[16..20].copy_from_slice(&[0xff; 4]);
    let cases: [(&str, Vec<u8>); 7] = [
        ("unknown flags", vec![0xff; 4]),
        ("no option", vec![0; 64]),
        ("an endless option", endless),
        ("no such export", with_option(option::EXPORT_NAME, b"other")),
        ("no request", [&entered[..], &[1; 28]].concat()),
        ("a WRITE of 4 GiB", [&entered, large.as_bytes()].concat()),
        (
            "a WRITE cut short",
            [&entered, cut.as_bytes(), &[1; 4095]].concat(),
        ),
    ];
    for (what, bytes) in cases {
        let (served, _) = fixture.pour(&bytes).await;
        assert!(served.is_err(), "{what}");
    }
    assert_eq!(
        fixture.connect().await.read(0, 8).await.unwrap(),
        &[0; 8][..]
    );
}

#[tokio::test]
async fn malformed_options_and_requests_are_refused() {
    let fixture = Fixture::new().await;
    for (number, data, expected) in [
        (option::GO, &b"\xff\xff\xff\xffd"[..], reply::INVALID),
        (option::GO, b"\0\0\0\x01d\0\x09", reply::INVALID),
        (option::INFO, b"", reply::INVALID),
        (option::LIST, b"d", reply::INVALID),
        (option::STARTTLS, b"", reply::INVALID),
        (
            option::SET_META_CONTEXT,
            b"\0\0\0\x01d\0\0\0\0",
            reply::INVALID,
        ),
        (99, b"d", reply::UNSUPPORTED),
    ] {
        let (served, said) = fixture.pour(&with_option(number, data)).await;
        assert!(served.is_err(), "the stream ended amid the options");
        assert_eq!(said[18 + 12..18 + 16], expected.to_be_bytes(), "{number}");
    }
    let requests = [
        (flag::ONE_EXTENT, command::READ, 0, 8, errno::INVAL),
        (0, command::READ, SIZE, 1, errno::INVAL),
        (0, command::READ, u64::MAX, u32::MAX, errno::INVAL),
        (0, command::WRITE_ZEROES, SIZE - 1, 2, errno::NOSPC),
        (0, command::TRIM, SIZE - 1, 2, errno::INVAL),
        (0, command::BLOCK_STATUS, 0, 8, errno::INVAL),
        (0, 99, 0, 0, errno::INVAL),
    ];
    for (flags, command, offset, length, expected) in requests {
        let request = Request {
            flags,
            command,
            cookie: 9,
            offset,
            length,
        };
        let entered = with_option(option::EXPORT_NAME, b"d");
        let (served, said) = fixture
            .pour(&[&entered, request.encode().as_bytes()].concat())
            .await;
        served.unwrap();
        // The greeting, the export with its 124 zeroes, the reply.
        let error = &said[18 + 134 + 4..][..4];
        assert_eq!(error, expected.to_be_bytes(), "{request:?}");
    }
}

#[tokio::test]
async fn only_a_child_may_stall_mid_request() {
    const DAY: Duration = Duration::from_secs(86_400);
    let fixture = Fixture::new().await;
    let exports = [fixture.export.clone()];
    let begun = [&with_option(option::EXPORT_NAME, b"d")[..], &[0x25]].concat();
    let [(mut child, of_child), (mut other, of_other)] = [(); 2].map(|()| duplex(1 << 10));
    child.write_all(&begun).await.unwrap();
    other.write_all(&begun).await.unwrap();
    tokio::time::pause();
    assert!(
        tokio::time::timeout(DAY, serve_child(of_child, &exports))
            .await
            .is_err()
    );
    assert!(
        tokio::time::timeout(DAY, serve(of_other, &exports))
            .await
            .unwrap()
            .is_err()
    );
}
