//! Relays a local cluster's connections, so that the demo and tests can cut and restore a link in either direction.
//!
//! A cut link neither drops data nor resets connections: bytes wait, as they would during TCP retransmission, and new
//! connections are accepted but carry nothing. The relay identifies each party by its loopback source address.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use host_util::lock::MutexExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The size of one read.
const CHUNK: usize = 256 * 1024;

/// The reads that a delayed link holds at most, which bounds its memory like a TCP window.
const IN_FLIGHT: usize = 256;

/// One direction of a link: from a party's address to another's.
type Direction = (IpAddr, IpAddr);

/// The wildcard source of the link that admits connections to a party.
const ANYONE: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The relay; dropping it closes every connection.
pub struct Relay {
    links: Arc<Links>,
    tasks: HashMap<SocketAddr, JoinHandle<()>>,
}

/// The state of one direction of a link.
#[derive(Clone, Copy, Default)]
struct Link {
    is_cut: bool,
    delay: Duration,
}

#[derive(Default)]
struct Links {
    open: Mutex<HashMap<Direction, watch::Sender<Link>>>,
}

impl Links {
    fn link(&self, direction: Direction) -> watch::Sender<Link> {
        let mut open = self.open.locked();
        open.entry(direction).or_default().clone()
    }

    fn watch(&self, direction: Direction) -> watch::Receiver<Link> {
        self.link(direction).subscribe()
    }

    fn set(&self, direction: Direction, passes: bool) {
        self.link(direction)
            .send_modify(|link| link.is_cut = !passes);
    }
}

impl Relay {
    /// Forwards the connections of each `(front, back)` pair from `front` to `back`.
    pub async fn start(pairs: &[(SocketAddr, SocketAddr)]) -> io::Result<Relay> {
        let mut relay = Relay {
            links: Arc::default(),
            tasks: HashMap::new(),
        };
        for &(front, back) in pairs {
            relay.open(front, back)?;
        }
        Ok(relay)
    }

    /// Forwards the connections from `front` to `back`. Needs a runtime.
    pub fn open(&mut self, front: SocketAddr, back: SocketAddr) -> io::Result<()> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(front)?;
        let accepting = accept(socket.listen(1024)?, back, self.links.clone());
        self.tasks.insert(front, host_util::spawn(accepting));
        Ok(())
    }

    /// Refuses connections to `front`, as a host without a node does.
    pub async fn close(&mut self, front: SocketAddr) {
        if let Some(task) = self.tasks.remove(&front) {
            task.abort();
            let _cancelled = task.await;
        }
    }

    /// Cuts both directions between two parties.
    pub fn cut(&self, a: IpAddr, b: IpAddr) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Cuts the direction from `from` to `to`.
    pub fn cut_one_way(&self, from: IpAddr, to: IpAddr) {
        self.links.set((from, to), false);
    }

    /// Closes all connections to a party until [`Relay::heal_all`], like a firewall. Those that it opens still work.
    pub fn block_inbound(&self, to: IpAddr) {
        self.links.set((ANYONE, to), false);
    }

    /// Delays the data between two parties by `one_way` in each direction. TCP's own handshake is not delayed.
    pub fn delay(&self, a: IpAddr, b: IpAddr, one_way: Duration) {
        for direction in [(a, b), (b, a)] {
            self.links
                .link(direction)
                .send_modify(|link| link.delay = one_way);
        }
    }

    /// Restores both directions.
    pub fn heal(&self, a: IpAddr, b: IpAddr) {
        self.links.set((a, b), true);
        self.links.set((b, a), true);
    }

    /// Restores all links.
    pub fn heal_all(&self) {
        let open = self.links.open.locked();
        for direction in open.values() {
            direction.send_modify(|link| link.is_cut = false);
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        for task in self.tasks.values() {
            task.abort();
        }
    }
}

async fn accept(listener: TcpListener, back: SocketAddr, links: Arc<Links>) {
    // Connections end with the listener's task: they are its children.
    let mut connections = tokio::task::JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((client, from)) = accepted else { continue };
                let outbound = links.watch((from.ip(), back.ip()));
                let inbound = links.watch((back.ip(), from.ip()));
                let mut admits = links.watch((ANYONE, back.ip()));
                connections.spawn(async move {
                    let blocked = async { admits.wait_for(|link| link.is_cut).await.is_ok() };
                    tokio::select! {
                        biased;
                        true = blocked => {}
                        () = forward(client, from, back, outbound, inbound) => {}
                    }
                });
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn forward(
    client: TcpStream,
    from: SocketAddr,
    back: SocketAddr,
    mut outbound: watch::Receiver<Link>,
    inbound: watch::Receiver<Link>,
) {
    // A connection through a cut link hangs until the link is restored.
    if outbound.wait_for(|link| !link.is_cut).await.is_err() {
        return;
    }
    let connect = async {
        let socket = TcpSocket::new_v4()?;
        // The other side sees the party's own address, as it would without the relay.
        socket.bind(SocketAddr::new(from.ip(), 0))?;
        socket.connect(back).await
    };
    let Ok(server) = connect.await else { return };
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let (client_read, client_write) = client.into_split();
    let (server_read, server_write) = server.into_split();
    let mut outbound = std::pin::pin!(pump(client_read, server_write, outbound));
    let mut inbound = std::pin::pin!(pump(server_read, client_write, inbound));
    // If a write fails because its receiver has closed, still deliver the data that this receiver had sent, as TCP
    // does.
    tokio::select! {
        end = &mut outbound => if end == StreamEnd::ReceiverClosed { inbound.await; },
        end = &mut inbound => if end == StreamEnd::ReceiverClosed { outbound.await; },
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamEnd {
    /// The sender or the relay closed the connection.
    Closed,
    ReceiverClosed,
}

/// Forwards one direction until it ends.
async fn pump(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    mut passes: watch::Receiver<Link>,
) -> StreamEnd {
    let mut chunk = vec![0; CHUNK];
    loop {
        let count = match from.read(&mut chunk).await {
            Ok(0) | Err(_) => {
                // A cut link delays the end of the stream too.
                let _ = passes.wait_for(|link| !link.is_cut).await;
                return StreamEnd::Closed;
            }
            Ok(count) => count,
        };
        if passes.wait_for(|link| !link.is_cut).await.is_err() {
            return StreamEnd::Closed;
        }
        if !passes.borrow().delay.is_zero() {
            chunk.truncate(count);
            return pump_delayed(from, to, passes, chunk).await;
        }
        if to.write_all(&chunk[..count]).await.is_err() {
            return StreamEnd::ReceiverClosed;
        }
    }
}

/// Continues [`pump`] on a delayed link. It keeps reading while earlier data is in flight, so delays do not add up.
async fn pump_delayed(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    mut passes: watch::Receiver<Link>,
    first: Vec<u8>,
) -> StreamEnd {
    let (queue, mut in_flight) = mpsc::channel(IN_FLIGHT);
    let read = async move {
        let (mut data, mut chunk) = (first, vec![0; CHUNK]);
        while queue.send((Instant::now(), data)).await.is_ok() {
            match from.read(&mut chunk).await {
                Ok(0) | Err(_) => break,
                Ok(count) => data = chunk[..count].to_vec(),
            }
        }
        drop(queue);
        std::future::pending().await
    };
    let write = async {
        while let Some((sent, data)) = in_flight.recv().await {
            let link = passes.wait_for(|link| !link.is_cut).await;
            let Ok(delay) = link.map(|link| link.delay) else {
                break;
            };
            tokio::time::sleep_until(sent + delay).await;
            if to.write_all(&data).await.is_err() {
                return StreamEnd::ReceiverClosed;
            }
        }
        StreamEnd::Closed
    };
    tokio::select! {
        end = read => end,
        end = write => end,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cut_link_holds_bytes_until_healed() {
        let server = TcpListener::bind("127.0.0.1:0").await.expect("a server");
        let back = server.local_addr().expect("an address");
        let probe = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let front = probe.local_addr().expect("an address");
        drop(probe);
        let relay = Relay::start(&[(front, back)]).await.expect("a relay");
        let mut client = TcpStream::connect(front).await.expect("a connection");
        let (mut served, _) = server.accept().await.expect("accepted");
        let mut byte = [0u8; 1];
        client.write_all(b"a").await.expect("sent");
        served.read_exact(&mut byte).await.expect("received");
        let me = client.local_addr().expect("an address").ip();
        relay.cut(me, back.ip());
        client.write_all(b"b").await.expect("sent");
        let nothing =
            tokio::time::timeout(Duration::from_millis(100), served.read_exact(&mut byte)).await;
        assert!(nothing.is_err(), "a byte passed a cut link");
        relay.heal(me, back.ip());
        served
            .read_exact(&mut byte)
            .await
            .expect("received after healing");
        assert_eq!(&byte, b"b");

        let (delay, sent) = (Duration::from_millis(30), Instant::now());
        relay.delay(me, back.ip(), delay);
        client.write_all(b"cd").await.expect("sent");
        drop(client);
        let mut rest = Vec::new();
        served.read_to_end(&mut rest).await.expect("received");
        assert!(rest == b"cd" && sent.elapsed() >= delay);
    }
}
