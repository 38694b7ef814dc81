//! Tests the record layers against rustls's buffered interface, which earlier releases use. On a host with kernel TLS,
//! these tests use that.

use std::any::Any;

use proptest::prelude::*;
use tokio::io::{AsyncRead, AsyncWrite};

use super::*;

type Peer = tokio_rustls::TlsStream<TcpStream>;

/// Connects this crate's stream, as the source or the destination, to a buffered rustls peer.
async fn with_peer(is_source: bool) -> (BoxStream, Peer) {
    let (source, destination) = (Identity::draw().unwrap(), Identity::draw().unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let expected = ExpectedSource::default();
    expected.announce(source.fingerprint()).unwrap();
    let acceptor = TlsAcceptor::new(TcpAcceptor { listener }, &destination, expected).unwrap();
    let tcp = TcpConnector::new(vec![address]);
    let connector = TlsConnector::new(tcp, &source, destination.fingerprint()).unwrap();
    let (ours, peer) = if is_source {
        let accept = async {
            let (tcp, _) = acceptor.inner.listener.accept().await?;
            let peer = tokio_rustls::TlsAcceptor::from(acceptor.tls.clone());
            peer.accept(tcp).await.map(Peer::from)
        };
        tokio::join!(connector.connect(0), accept)
    } else {
        let connect = async {
            let name = ServerName::try_from("monitor").unwrap();
            let peer = tokio_rustls::TlsConnector::from(connector.tls.clone());
            let tcp = TcpStream::connect(address).await?;
            peer.connect(name, tcp).await.map(Peer::from)
        };
        tokio::join!(async { acceptor.accept().await?.await }, connect)
    };
    let ours = ours.unwrap();
    let is_offloaded = (&*ours as &dyn Any).is::<KernelStream>();
    assert_eq!(is_offloaded, kernel_seals() && aes_is_fast());
    (ours, peer.unwrap())
}

async fn transfer(
    from: &mut (impl AsyncWrite + Unpin),
    to: &mut (impl AsyncRead + Unpin),
    bytes: usize,
) {
    let sent: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
    let mut received = vec![0; bytes];
    let send = async { from.write_all(&sent).await.and(from.flush().await) };
    tokio::try_join!(send, to.read_exact(&mut received)).unwrap();
    assert!(received == sent);
}

#[tokio::test]
async fn peer_may_update_its_keys_at_any_time() {
    for is_source in [false, true] {
        let (mut ours, mut peer) = with_peer(is_source).await;
        for bytes in [1, 16_384, 16_385, 700_001, 5] {
            transfer(&mut peer, &mut ours, bytes).await;
            // The update also asks for one from this side.
            match &mut peer {
                Peer::Client(it) => it.get_mut().1.refresh_traffic_keys().unwrap(),
                Peer::Server(it) => it.get_mut().1.refresh_traffic_keys().unwrap(),
            }
            transfer(&mut peer, &mut ours, bytes).await;
            transfer(&mut ours, &mut peer, bytes).await;
        }
        ours.shutdown().await.unwrap();
        assert_eq!(peer.read(&mut [0]).await.unwrap(), 0);
        transfer(&mut peer, &mut ours, 100).await;
        peer.shutdown().await.unwrap();
        assert_eq!(ours.read(&mut [0]).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn forged_record_is_an_error() {
    let (mut ours, mut peer) = with_peer(false).await;
    transfer(&mut peer, &mut ours, 10).await;
    let forged = [&[23, 3, 3, 0, 40][..], &[7; 40]].concat();
    peer.get_mut().0.write_all(&forged).await.unwrap();
    for _ in 0..2 {
        assert!(ours.read(&mut [0; 64]).await.is_err());
    }
}

#[tokio::test]
#[ignore = "long tier: needs Linux 6.14 with the tls module; `cargo xtask emulated kernel-tls` runs it in an emulated host"]
async fn kernel_replaces_a_worn_key() {
    assert!(kernel_seals());
    let (ours, mut peer) = with_peer(true).await;
    let mut ours = relay::downcast::<KernelStream>(ours).ok().unwrap();
    for _ in 0..100 {
        ours.records_left = 1;
        transfer(&mut ours, &mut peer, 20_000).await;
        transfer(&mut ours, &mut peer, 1).await;
        assert!(ours.records_left > 1_000);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn records_survive_any_segmentation(
        segment in 1..40_000_usize,
        writes in prop::collection::vec(1..50_000_usize, 1..5),
        read in 1..70_000_usize,
    ) {
        let (source, destination) = (Identity::draw().unwrap(), Identity::draw().unwrap());
        let expected = ExpectedSource::default();
        expected.announce(source.fingerprint()).unwrap();
        let server = TlsAcceptor::new((), &destination, expected).unwrap().tls;
        let client = TlsConnector::new((), &source, destination.fingerprint()).unwrap().tls;
        let name = ServerName::try_from("monitor").unwrap();
        let client = Session::Client(UnbufferedClientConnection::new(client, name).unwrap());
        let server = Session::Server(UnbufferedServerConnection::new(server).unwrap());
        // The transport holds the handshake's longest flight.
        let (near, far) = tokio::io::duplex(segment + 2_000);
        let mut client = TlsStream::new(Box::new(near), client);
        let mut server = TlsStream::new(Box::new(far), server);
        let sent: Vec<Vec<u8>> = writes.iter().map(|&length| vec![length as u8; length]).collect();
        let send = async {
            client.handshake().await?;
            for part in &sent {
                client.write_all(part).await?;
            }
            client.shutdown().await
        };
        let receive = async {
            server.handshake().await?;
            let (mut all, mut part) = (Vec::new(), vec![0; read]);
            while let length @ 1.. = server.read(&mut part).await? {
                all.extend_from_slice(&part[..length]);
            }
            Ok(all)
        };
        let both = futures::executor::block_on(futures::future::try_join(send, receive));
        prop_assert!(both.unwrap().1 == sent.concat());
    }
}
