//! Tests redirected I/O with real brokers, a real server and a storage path that can fail silently.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cluster_model::ids::Token;
use host_util::testing::{PATIENCE, wait_until};
use nfs_server::{Config, Server, TlsArgs};
use proto::broker as wire;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{Disk, DiskSpec, DiskState, StorageRoutes, open_disk};
use storage_disk::relay::Relay;
use storage_disk::volume::VolumeAddress;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::common::{Daemon, client_tls, file, server_tls, volume};

const NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 21));
const RELAY: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 22));
const BLOCK: u64 = 4096;

/// A server whose path from one node can be cut, which silently delays that node's traffic.
struct Fixture {
    url: String,
    _server: Server,
    _root: tempfile::TempDir,
    cut: watch::Sender<bool>,
    node: Daemon,
    relay: Daemon,
}

impl Fixture {
    async fn start(tls: bool) -> Fixture {
        let root = tempfile::tempdir().unwrap();
        let config = Config {
            tls: if tls {
                server_tls()
            } else {
                TlsArgs::default()
            },
            ..Config::new("127.0.0.1:0".parse().unwrap(), root.path())
        };
        let server = nfs_server::start(config).await.unwrap();
        let (cut, is_cut) = watch::channel(false);
        let port = proxy(server.addr, is_cut).await;
        let address = server.addr.to_string();
        let url = server.url().replace(&address, &format!("127.0.0.1:{port}"));
        let url = url + if tls { "?tls=require" } else { "" };
        let mut node = Daemon::start_from(Some(NODE)).await;
        node.adopt(&url).await.unwrap();
        node.create(&url, "a.raw", 64 * BLOCK, 1).await.unwrap();
        node.claim(&url, "a.raw", 1).await;
        Fixture {
            url,
            _server: server,
            _root: root,
            cut,
            node,
            relay: Daemon::start_from(Some(RELAY)).await,
        }
    }

    async fn disk(&self) -> Arc<dyn Disk> {
        let spec = DiskSpec {
            tls: client_tls(&self.url),
            ..DiskSpec::new(self.volume(), "a.raw".parse().unwrap(), 60_001, Token(1))
        };
        open_disk(&spec, &Dialer::from_source(NODE)).await.unwrap()
    }

    fn volume(&self) -> VolumeAddress {
        self.url.parse().unwrap()
    }

    /// Replaces the relay's valid tickets.
    async fn admit(&mut self, tickets: &[&str]) -> wire::RelayReply {
        let relayed = tickets.iter().map(|ticket| wire::Relayed {
            ticket: (*ticket).to_owned(),
            url: self.url.clone(),
        });
        let request = wire::RelayRequest {
            relayed: relayed.collect(),
            listen: RELAY.to_string(),
            port_first: 20_000,
            port_last: 20_900,
        };
        self.relay.client.relay(request).await.unwrap().into_inner()
    }

    fn through(&self, offer: &wire::RelayReply, ticket: &str) -> (StorageRoutes, wire::Relay) {
        let address = SocketAddr::new(RELAY, offer.port as u16).to_string();
        let relay = Relay::parse(&address, &offer.certificate, ticket).unwrap();
        let wire_relay = wire::Relay {
            address,
            certificate: offer.certificate.clone(),
            ticket: ticket.to_owned(),
        };
        (HashMap::from([(self.volume(), relay)]), wire_relay)
    }
}

/// Starts a proxy to the server, and returns its port.
async fn proxy(server: SocketAddr, cut: watch::Receiver<bool>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((client, from)) = listener.accept().await {
            let server = TcpStream::connect(server).await.unwrap();
            let (from_client, to_client) = client.into_split();
            let (from_server, to_server) = server.into_split();
            let cut = (from.ip() == NODE).then(|| cut.clone());
            tokio::spawn(pass(from_client, to_server, cut.clone()));
            tokio::spawn(pass(from_server, to_client, cut));
        }
    });
    port
}

async fn pass(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    mut cut: Option<watch::Receiver<bool>>,
) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(read @ 1..) = from.read(&mut buffer).await {
        if let Some(cut) = &mut cut {
            let _ = cut.wait_for(|is_cut| !is_cut).await;
        }
        if to.write_all(&buffer[..read]).await.is_err() {
            return;
        }
    }
}

async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future)
        .await
        .unwrap_or_else(|_| panic!("never came: {what}"))
}

/// Rewrites all blocks with increasing numbers until `stop` is set, and returns the last number.
async fn write_on(disk: Arc<dyn Disk>, written: Arc<AtomicU64>, stop: Arc<AtomicU64>) -> u64 {
    for number in 1_u64.. {
        let blocks = (0..64).map(|block| {
            let data = Bytes::from(number.to_le_bytes().repeat(BLOCK as usize / 8));
            disk.write(block * BLOCK, data)
        });
        futures::future::try_join_all(blocks).await.unwrap();
        if number % 8 == 0 {
            disk.flush().await.unwrap();
        }
        written.store(number, Ordering::SeqCst);
        if stop.load(Ordering::SeqCst) == 1 {
            return number;
        }
    }
    0
}

async fn more(written: &AtomicU64, than: u64) {
    let has_more = async || Ok((written.load(Ordering::SeqCst) >= than).then_some(()));
    wait_until("more writes", has_more).await.unwrap();
}

async fn holds(disk: &Arc<dyn Disk>, number: u64) {
    for block in 0..64 {
        let read = disk.read(block * BLOCK, BLOCK as u32).await.unwrap();
        let expected = number.to_le_bytes().repeat(BLOCK as usize / 8);
        assert!(
            read == expected,
            "block {block} is not as it was written last"
        );
    }
}

async fn switching(tls: bool) {
    let mut fixture = Fixture::start(tls).await;
    let disk = fixture.disk().await;
    let ticket = "0a".repeat(32);
    let offer = fixture.admit(&[&ticket]).await;
    let (through, _) = fixture.through(&offer, &ticket);
    let (written, stop) = (Arc::<AtomicU64>::default(), Arc::<AtomicU64>::default());
    let writing = tokio::spawn(write_on(disk.clone(), written.clone(), stop.clone()));
    for turn in 0..20 {
        let direct = StorageRoutes::new();
        disk.take_ways(if turn % 2 == 0 { &through } else { &direct });
        let now = written.load(Ordering::SeqCst);
        soon("writes on the new route", more(&written, now + 5)).await;
        assert_eq!(soon("a probe", disk.probe_fence()).await, Ok(Token(1)));
    }
    stop.store(1, Ordering::SeqCst);
    let last = soon("the last write", writing).await.unwrap();
    holds(&disk, last).await;
    let status = disk.watch().borrow().clone();
    assert_eq!(status.state, DiskState::Ready, "nothing was ever in doubt");
    assert_eq!(status.token, Token(1));
}

#[tokio::test]
async fn route_changes_under_load_lose_nothing() {
    switching(false).await;
}

#[tokio::test]
async fn volume_tls_works_through_a_relay() {
    switching(true).await;
}

#[tokio::test]
async fn cut_path_resumes_through_a_relay() {
    let mut fixture = Fixture::start(false).await;
    let disk = fixture.disk().await;
    disk.write(0, Bytes::from(vec![1; BLOCK as usize]))
        .await
        .unwrap();
    fixture.cut.send_replace(true);
    let late = tokio::spawn({
        let disk = disk.clone();
        async move { disk.write(0, Bytes::from(vec![2; BLOCK as usize])).await }
    });
    let is_unanswered = async || Ok(disk.writes_unanswered().then_some(()));
    wait_until("a write without an answer", is_unanswered)
        .await
        .unwrap();
    let ticket = "0b".repeat(32);
    let offer = fixture.admit(&[&ticket]).await;
    let (through, wire_relay) = fixture.through(&offer, &ticket);
    disk.take_ways(&through);
    let mut status = disk.watch();
    let wants = |status: &storage_disk::disk::DiskStatus| {
        matches!(
            status.state,
            DiskState::NeedsRekey {
                writes_unanswered: true,
                ..
            }
        )
    };
    soon("a re-key request", status.wait_for(wants))
        .await
        .unwrap();
    // The node's broker has lost its path too.
    let mut claimed = file(&fixture.url, "a.raw");
    claimed.volume = Some(wire::Volume {
        relay: Some(wire_relay),
        ..volume(&fixture.url)
    });
    let request = wire::ClaimRequest {
        files: vec![claimed],
        token: 2,
    };
    let reply = fixture
        .node
        .client
        .claim(request)
        .await
        .unwrap()
        .into_inner();
    assert!(reply.acknowledged, "{}", reply.error);
    soon("the re-key", disk.rekey(Token(2), PATIENCE))
        .await
        .unwrap();
    soon("the late write", late).await.unwrap().unwrap();
    assert_eq!(soon("a probe", disk.probe_fence()).await, Ok(Token(2)));
    // The write that was stuck on the old path arrives after this one, and is rejected for its stale token.
    disk.write(0, Bytes::from(vec![3; BLOCK as usize]))
        .await
        .unwrap();
    fixture.cut.send_replace(false);
    disk.take_ways(&StorageRoutes::new());
    disk.flush().await.unwrap();
    let read = soon("a read on the direct route", disk.read(0, BLOCK as u32)).await;
    assert_eq!(read.unwrap()[..], vec![3; BLOCK as usize][..]);
}

#[tokio::test]
async fn revoked_ticket_disconnects_with_a_reason() {
    let mut fixture = Fixture::start(false).await;
    let (ticket, other) = ("0c".repeat(32), "0d".repeat(32));
    let offer = fixture.admit(&[&ticket]).await;
    let (through, _) = fixture.through(&offer, &ticket);
    let disk = fixture.disk().await;
    disk.take_ways(&through);
    disk.write(0, Bytes::from(vec![1; BLOCK as usize]))
        .await
        .unwrap();
    assert_eq!(
        fixture.admit(&[&other]).await,
        offer,
        "it is the same relay"
    );
    let mut status = disk.watch();
    let refused = |status: &storage_disk::disk::DiskStatus| matches!(&status.state, DiskState::Reconnecting { error } if error.contains("unknown or revoked ticket"));
    soon("a refusal", status.wait_for(refused)).await.unwrap();
    disk.take_ways(&StorageRoutes::new());
    soon("the direct route", disk.flush()).await.unwrap();
}
