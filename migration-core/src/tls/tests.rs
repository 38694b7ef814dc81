mod records;

use super::*;
use crate::net::{TcpAcceptor, TcpConnector};
use rustls::sign::CertifiedKey;
use tokio::net::TcpListener;

fn fingerprint(byte: u8) -> Fingerprint {
    Fingerprint([byte; 32])
}

#[test]
fn authentication_fixes_the_source() {
    let expected = ExpectedSource::default();
    let (one, other) = (fingerprint(1), fingerprint(2));
    assert!(
        !expected.admits(&one) && !expected.prove(&one),
        "nobody yet"
    );
    expected.announce(other).unwrap();
    expected.announce(one).unwrap();
    assert!(!expected.admits(&other) && !expected.prove(&other));
    assert!(expected.prove(&one));
    assert_eq!(expected.announce(one), Ok(()), "again");
    let refused = expected.announce(other).unwrap_err();
    assert_eq!((refused.present, refused.announced), (one, other));
    assert!(expected.admits(&one) && !expected.admits(&other));
}

#[test]
fn chacha20_is_preferred_without_aes() {
    use rustls::CipherSuite::{TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256};
    let names = |fast| {
        suites(fast)
            .iter()
            .map(|suite| suite.suite())
            .collect::<Vec<_>>()
    };
    assert_eq!(names(true)[0], TLS13_AES_128_GCM_SHA256);
    assert_eq!(names(false)[0], TLS13_CHACHA20_POLY1305_SHA256);
    assert!(names(true).iter().all(|name| names(false).contains(name)));
    assert_eq!((names(true).len(), names(false).len()), (3, 3));
}

/// Connects two peers that know each other's fingerprints.
async fn connection(
    source: &Identity,
    destination: &Identity,
) -> (io::Result<BoxStream>, io::Result<BoxStream>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = vec![listener.local_addr().unwrap()];
    let expected = ExpectedSource::default();
    expected.announce(source.fingerprint()).unwrap();
    let acceptor = TlsAcceptor::new(TcpAcceptor { listener }, destination, expected).unwrap();
    let tcp = TcpConnector::new(addresses);
    let connector = TlsConnector::new(tcp, source, destination.fingerprint()).unwrap();
    let accept = async { acceptor.accept().await?.await };
    tokio::join!(connector.connect(0), accept)
}

/// Creates an identity with the victim's certificate and a different key.
fn thief_of(victim: &Identity) -> Identity {
    let own = Identity::draw().unwrap();
    let key = CertifiedKey::new(victim.key.cert.clone(), Arc::clone(&own.key.key));
    Identity {
        key: Arc::new(key),
        fingerprint: victim.fingerprint,
    }
}

#[tokio::test]
async fn certificate_without_its_key_is_rejected() {
    let (source, destination) = (Identity::draw().unwrap(), Identity::draw().unwrap());
    let (_, accepted) = connection(&thief_of(&source), &destination).await;
    let why = accepted.err().expect("a thief came in").to_string();
    assert!(why.contains("BadSignature"), "{why}");
    let (connected, _) = connection(&source, &thief_of(&destination)).await;
    let why = connected.err().expect("a thief was believed").to_string();
    assert!(why.contains("BadSignature"), "{why}");
    let (connected, accepted) = connection(&source, &destination).await;
    assert!(connected.is_ok() && accepted.is_ok());
}

#[tokio::test]
async fn half_close_keeps_the_other_direction() {
    let (source, destination) = (Identity::draw().unwrap(), Identity::draw().unwrap());
    let (ours, theirs) = connection(&source, &destination).await;
    let (mut ours, mut theirs) = (ours.unwrap(), theirs.unwrap());
    let frame = (0..3_000_001).map(|n| n as u8).collect::<Vec<_>>();
    let sending = async {
        ours.write_all(&frame).await.unwrap();
        ours.flush().await.unwrap();
        ours.shutdown().await.unwrap();
        let mut answer = Vec::new();
        ours.read_to_end(&mut answer).await.unwrap();
        answer
    };
    let taking = async {
        let mut taken = Vec::new();
        theirs.read_to_end(&mut taken).await.unwrap();
        theirs.write_all(b"why").await.unwrap();
        theirs.shutdown().await.unwrap();
        taken
    };
    let (answer, taken) = tokio::join!(sending, taking);
    assert!(taken == frame, "{} bytes arrived", taken.len());
    assert_eq!(answer, b"why");
}

#[tokio::test]
async fn truncation_is_not_a_clean_close() {
    let (source, destination) = (Identity::draw().unwrap(), Identity::draw().unwrap());
    let (ours, theirs) = connection(&source, &destination).await;
    let (mut ours, mut theirs) = (ours.unwrap(), theirs.unwrap());
    ours.write_all(b"half").await.unwrap();
    ours.flush().await.unwrap();
    // Closes the socket under the session, as a reset or a forged FIN would.
    drop(ours);
    let cut = theirs.read_to_end(&mut Vec::new()).await.unwrap_err();
    assert_eq!(cut.kind(), io::ErrorKind::UnexpectedEof);
}

#[tokio::test]
async fn negotiates_alpn_and_the_fastest_suite() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (source, destination) = (Identity::draw().unwrap(), Identity::draw().unwrap());
    let expected = ExpectedSource::default();
    expected.announce(source.fingerprint()).unwrap();
    let acceptor = TlsAcceptor::new(TcpAcceptor { listener }, &destination, expected).unwrap();
    let accepting = tokio::spawn(async move { acceptor.accept().await.unwrap().await });
    let tcp = TcpConnector::new(vec![]);
    let connector = TlsConnector::new(tcp, &source, destination.fingerprint()).unwrap();
    let stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let name = ServerName::try_from("monitor").unwrap();
    let stream = tokio_rustls::TlsConnector::from(connector.tls)
        .connect(name, stream)
        .await
        .unwrap();
    let session = stream.get_ref().1;
    assert_eq!(
        session.protocol_version(),
        Some(rustls::ProtocolVersion::TLSv1_3)
    );
    let suite = session.negotiated_cipher_suite().unwrap().suite();
    assert_eq!(suite, provider().cipher_suites[0].suite());
    assert_eq!(session.alpn_protocol(), Some(ALPN));
    assert!(accepting.await.unwrap().is_ok());
}

#[tokio::test]
async fn other_alpn_is_rejected() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (source, destination) = (Identity::draw().unwrap(), Identity::draw().unwrap());
    let expected = ExpectedSource::default();
    expected.announce(source.fingerprint()).unwrap();
    let acceptor = TlsAcceptor::new(TcpAcceptor { listener }, &destination, expected).unwrap();
    for protocols in [vec![], vec![b"h2".to_vec()]] {
        let tcp = TcpConnector::new(vec![]);
        let connector = TlsConnector::new(tcp, &source, destination.fingerprint()).unwrap();
        let mut config = ClientConfig::clone(&connector.tls);
        config.alpn_protocols = protocols;
        let connect = async {
            let stream = tokio::net::TcpStream::connect(address).await.unwrap();
            let name = ServerName::try_from("monitor").unwrap();
            let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
            connector.connect(name, stream).await
        };
        let accept = async { acceptor.accept().await?.await };
        let (_connected, accepted) = tokio::join!(connect, accept);
        assert!(accepted.is_err());
    }
}
