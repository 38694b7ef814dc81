//! Tests RDMA migrations between two local software devices, which `cargo xtask rdma` creates.

use crate::fake::Fake;
use crate::rig::Attempt;
use migration_core::tls::rdma::{Devices, look};
use migration_core::tls::{ExpectedSource, Identity, TlsAcceptor, TlsConnector};
use migration_core::{
    Acceptor, BandwidthCap, BoxStream, Capabilities, Connector, SendOptions, SendStatus,
    TcpAcceptor, TcpConnector,
};
use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const SOURCE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 9, 0, 1));
const DESTINATION: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 9, 0, 2));
const MIB: u64 = 1 << 20;

/// The sides that support RDMA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Able {
    Both,
    Source,
    Neither,
}

fn opened() -> Devices {
    Devices::open(look().expect("the devices of `cargo xtask rdma`"))
}

/// Both ends of a channel to this address.
async fn ends(able: Able, from: IpAddr, to: IpAddr) -> (Arc<dyn Connector>, Arc<dyn Acceptor>) {
    let listener = TcpListener::bind((to, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let (source, destination) = (Identity::draw().unwrap(), Identity::draw().unwrap());
    let expected = ExpectedSource::default();
    expected.announce(source.fingerprint()).unwrap();
    let mut port = TlsAcceptor::new(TcpAcceptor { listener }, &destination, expected).unwrap();
    let tcp = TcpConnector::new(vec![address]).calling_from(vec![from]);
    let mut caller = TlsConnector::new(tcp, &source, destination.fingerprint()).unwrap();
    if able == Able::Both {
        port = port.by_rdma(opened());
    }
    if able != Able::Neither {
        caller = caller.by_rdma(opened());
    }
    (Arc::new(caller), Arc::new(port))
}

/// An attempt with the real clock and the default timeouts, because the kernel's devices do part of the work.
fn in_real_time(caller: Arc<dyn Connector>, port: Arc<dyn Acceptor>, channels: u16) -> Attempt {
    Attempt {
        runtime: tokio::runtime::Handle::current(),
        send_options: SendOptions {
            channels,
            ..SendOptions::default()
        },
        receive_options: Default::default(),
        ..Attempt::new(caller, port, channels)
    }
}

async fn connection(able: Able) -> (BoxStream, BoxStream) {
    let (caller, port) = ends(able, SOURCE, DESTINATION).await;
    let accept = async { port.accept().await.unwrap().await };
    let (ours, theirs) = tokio::join!(caller.connect(0), accept);
    (ours.unwrap(), theirs.unwrap())
}

/// Packets that all devices of this host have sent.
fn packets() -> u64 {
    let devices = std::fs::read_dir("/sys/class/infiniband").unwrap();
    let sent = |device: std::fs::DirEntry| {
        let path = device.path().join("ports/1/hw_counters/sent_pkts");
        let text = std::fs::read_to_string(path).unwrap();
        text.trim().parse::<u64>().unwrap()
    };
    devices.map(|device| sent(device.unwrap())).sum()
}

/// Drops matching packets while it exists.
struct Lost;

impl Lost {
    fn new(which: &str) -> Lost {
        nft(&format!(
            "table ip lost {{ chain way {{ type filter hook prerouting priority 0; {which} drop; }}; }}"
        ));
        Lost
    }
}

impl Drop for Lost {
    fn drop(&mut self) {
        nft("delete table ip lost");
    }
}

fn nft(rules: &str) {
    let ran = Command::new("nft").arg(rules).status();
    assert!(ran.unwrap().success(), "nft {rules}");
}

/// Matches all packets from the source.
const SOURCE_SENDS: &str = "ip saddr 10.9.0.1";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs RDMA devices: cargo xtask rdma"]
async fn running_vm_migrates_intact() {
    for channels in [1, 3] {
        let (caller, port) = ends(Able::Both, SOURCE, DESTINATION).await;
        let (source, sink) = (Fake::filled(40 + u64::from(channels)), Fake::new());
        source.start_guest(50, 20);
        let before = packets();
        let mut attempt = in_real_time(caller, port, channels);
        attempt.send_options.capabilities = Capabilities::REJOIN;
        let outcome = attempt.run(&source, &sink).await;
        assert!(outcome.source.is_ok(), "{:?}", outcome.source.err());
        assert!(outcome.destination.is_ok());
        assert_eq!(source.difference(&sink), None);
        // A packet has 4 KiB of contents at most.
        let (packets, bytes) = (packets() - before, outcome.source_status.rounds[0].bytes);
        assert!(packets > bytes / 4_096, "{packets} packets, {bytes} bytes");
        assert_eq!(outcome.source_status.links_lost, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs RDMA devices: cargo xtask rdma"]
async fn the_lanes_of_a_stream_arrive_intact_by_rdma() {
    let (caller, port) = ends(Able::Both, SOURCE, DESTINATION).await;
    let (attempt, pair, before) = (in_real_time(caller, port, 4), Arc::default(), packets());
    let outcome = crate::lanes::migrate(attempt, &pair).await;
    let status = outcome.source.unwrap().status;
    outcome.destination.unwrap();
    assert_eq!(pair.all_intact().await, 5);
    assert!(packets() - before > status.sent_bytes / 4_096);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs RDMA devices: cargo xtask rdma"]
async fn migration_survives_a_link_outage() {
    let (caller, port) = ends(Able::Both, SOURCE, DESTINATION).await;
    let (source, sink) = (Fake::filled(51), Fake::new());
    source.start_guest(u64::MAX, 5);
    let mut attempt = in_real_time(caller, port, 2);
    attempt.send_options.capabilities = Capabilities::REJOIN;
    attempt.send_options.cap = BandwidthCap::new(8 * MIB);
    attempt.send_options.portion_pages = 256;
    let mut status = attempt.source_status.subscribe();
    let cutting = tokio::spawn(async move {
        let copies = |status: &SendStatus| status.pages > 500;
        status.wait_for(copies).await.unwrap();
        let lost = Lost::new(SOURCE_SENDS);
        let broke = |status: &SendStatus| status.links_lost > 0;
        status.wait_for(broke).await.unwrap();
        drop(lost);
    });
    let outcome = attempt.run(&source, &sink).await;
    cutting.await.unwrap();
    assert!(outcome.source.is_ok(), "{:?}", outcome.source.err());
    assert_eq!(source.difference(&sink), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs RDMA devices: cargo xtask rdma"]
async fn permanent_outage_leaves_the_vm_running() {
    let (caller, port) = ends(Able::Both, SOURCE, DESTINATION).await;
    let (source, sink) = (Fake::filled(52), Fake::new());
    let mut attempt = in_real_time(caller, port, 2);
    attempt.send_options.capabilities = Capabilities::NONE;
    attempt.send_options.cap = BandwidthCap::new(8 * MIB);
    let mut status = attempt.source_status.subscribe();
    let cutting = tokio::spawn(async move {
        let copies = |status: &SendStatus| status.pages > 500;
        status.wait_for(copies).await.unwrap();
        (Lost::new(SOURCE_SENDS), Instant::now())
    });
    let outcome = attempt.run(&source, &sink).await;
    let (_lost, since) = cutting.await.unwrap();
    let failed = outcome.source.unwrap_err();
    assert!(!failed.said_quiet && source.is_running(), "{failed}");
    assert!(outcome.destination.is_err());
    println!(
        "both sides gave up {:?} after the cut: {failed}",
        since.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs RDMA devices: cargo xtask rdma"]
async fn falls_back_to_tcp() {
    const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    // RoCE v2's port.
    let lost = "udp dport 4791";
    for (name, able, from, to, lost) in [
        (
            "no device at the destination",
            Able::Source,
            SOURCE,
            DESTINATION,
            None,
        ),
        (
            "an address without a device",
            Able::Both,
            LOCAL,
            LOCAL,
            None,
        ),
        (
            "nothing gets through",
            Able::Both,
            SOURCE,
            DESTINATION,
            Some(lost),
        ),
    ] {
        let (caller, port) = ends(able, from, to).await;
        let (source, sink) = (Fake::filled(53), Fake::new());
        let lost = lost.map(Lost::new);
        let mut attempt = in_real_time(caller, port, 1);
        attempt.send_options.capabilities = Capabilities::REJOIN;
        let before = packets();
        let outcome = attempt.run(&source, &sink).await;
        drop(lost);
        assert!(outcome.source.is_ok(), "{name}: {:?}", outcome.source.err());
        assert_eq!(source.difference(&sink), None, "{name}");
        let packets = packets() - before;
        assert!(packets < 1_000, "{name}: {packets} packets");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs RDMA devices: cargo xtask rdma"]
async fn full_duplex_transfer_closes_cleanly() {
    const BYTES: usize = 5_000_001;
    let words = |seed: usize| -> Vec<u8> { (0..BYTES).map(|n| ((n * seed) >> 7) as u8).collect() };
    let (ours, theirs) = connection(Able::Both).await;
    let talk = |stream: BoxStream, says: Vec<u8>| async move {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let writing = async move {
            // Not a whole number of messages, or of records.
            for part in says.chunks(77_777) {
                writer.write_all(part).await.unwrap();
            }
            writer.flush().await.unwrap();
            writer.shutdown().await.unwrap();
        };
        let mut heard = Vec::new();
        let (_, read) = tokio::join!(writing, reader.read_to_end(&mut heard));
        read.unwrap();
        heard
    };
    let both = async { tokio::join!(talk(ours, words(3)), talk(theirs, words(5))) };
    let (heard, said) = tokio::time::timeout(Duration::from_secs(60), both)
        .await
        .expect("both stand");
    assert!(heard == words(5) && said == words(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs RDMA devices: cargo xtask rdma"]
async fn dropped_writer_delivers_then_fails() {
    let (mut ours, mut theirs) = connection(Able::Both).await;
    let words = vec![7; 600_000];
    let writing = words.clone();
    tokio::spawn(async move {
        ours.write_all(&writing).await.unwrap();
        ours.flush().await.unwrap();
    });
    let mut heard = Vec::new();
    let cut = theirs.read_to_end(&mut heard).await.unwrap_err();
    assert_eq!(cut.kind(), std::io::ErrorKind::UnexpectedEof, "{cut}");
    assert!(heard == words, "{} bytes arrived", heard.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs RDMA devices: cargo xtask rdma"]
async fn throughput_by_rdma_and_by_tcp() {
    const BYTES: usize = 64 << 20;
    let mut figures = Vec::new();
    for (name, able) in [("RDMA", Able::Both), ("TCP", Able::Neither)] {
        let (mut ours, mut theirs) = connection(able).await;
        let before = packets();
        let began = Instant::now();
        let writing = tokio::spawn(async move {
            let part = vec![0x5a; 1 << 20];
            for _ in 0..BYTES / part.len() {
                ours.write_all(&part).await.unwrap();
            }
            ours.shutdown().await.unwrap();
        });
        let mut part = vec![0; 1 << 20];
        let mut heard = 0;
        while heard < BYTES {
            heard += theirs.read(&mut part).await.unwrap();
        }
        let took = began.elapsed();
        writing.await.unwrap();
        let rate = BYTES as f64 / took.as_secs_f64() / MIB as f64;
        figures.push(format!(
            "{name} {rate:.0} MiB/s ({} packets)",
            packets() - before
        ));
    }
    println!(
        "figure: under TLS, by software alone: {}",
        figures.join(", ")
    );
}
