//! The client side of upgrading a TCP connection to TLS.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

use super::starttls::{self, Answer};
use super::{ClientTlsError, Stream, invalid, server_name};

/// A failed TLS upgrade. Only the probe was sent unencrypted.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(
        "the server offers no TLS on this port ({answer}), and the volume requires it; enable RPC-with-TLS on the \
         server. If it is enabled, something on the network path is removing the offer"
    )]
    NotOffered { answer: String },
    #[error("invalid reply to the TLS probe: {problem}; check the port")]
    NoAnswer { problem: String },
    #[error("the TLS handshake failed: {source}; {advice}")]
    Handshake {
        source: io::Error,
        advice: &'static str,
    },
    #[error(transparent)]
    Host(#[from] ClientTlsError),
    #[error(
        "the server did not finish the TLS handshake in time; is its handshake service (tlshd) running?"
    )]
    TimedOut,
}

/// Sends the probe, then performs the handshake.
pub(super) async fn connect(
    mut stream: Stream,
    host: &str,
    program: (u32, u32),
    config: Arc<ClientConfig>,
) -> Result<Stream, TlsError> {
    let name: ServerName<'static> = server_name(host)?;
    match ask(&mut stream, program).await? {
        Answer::StartTls => {}
        Answer::No(answer) => return Err(TlsError::NotOffered { answer }),
    }
    // Nothing after the probe's reply has been read. Plaintext that an attacker appended therefore fails the handshake,
    // and cannot pass as the reply to a later call.
    let connecting = TlsConnector::from(config).connect(name, stream);
    let secured = connecting.await.map_err(|source| TlsError::Handshake {
        advice: advice(&source),
        source,
    })?;
    Ok(Stream::from(tokio_rustls::TlsStream::from(secured)))
}

/// Probes whether a server offers TLS, and reads exactly the reply.
pub(crate) async fn ask(stream: &mut Stream, program: (u32, u32)) -> Result<Answer, TlsError> {
    let xid = rand::random();
    let asked = async {
        stream.write_all(&starttls::probe(xid, program)).await?;
        stream.flush().await?;
        let mark = stream.read_u32().await?;
        let Some(length) = starttls::answer_bytes(mark) else {
            return Err(invalid(format!("invalid record mark {mark:#010x}")));
        };
        let mut answer = vec![0; length];
        stream.read_exact(&mut answer).await?;
        starttls::decode_answer(xid, Bytes::from(answer))
            .map_err(|error| invalid(error.to_string()))
    };
    asked.await.map_err(|error| TlsError::NoAnswer {
        problem: error.to_string(),
    })
}

fn advice(error: &io::Error) -> &'static str {
    use rustls::Error as E;
    let source = error.get_ref().and_then(|inner| inner.downcast_ref::<E>());
    match source {
        Some(E::InvalidCertificate(problem)) => match problem {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "the server's certificate is not signed by the volume's certificate authority: if the authority has changed, \
         remove the volume and add it with the new one (`--tls-ca`); otherwise this is not the expected server"
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "the server's certificate is for another name: in the volume's address, use a name or IP address from its subject alternative names"
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "renew the server's certificate, or correct this node's clock"
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "correct this node's clock, or the server's certificate"
            }
            _ => {
                "give the server its own certificate for serverAuth, not the authority's certificate"
            }
        },
        Some(E::AlertReceived(AlertDescription::ProtocolVersion) | E::PeerIncompatible(_)) => {
            "the server must support TLS 1.3"
        }
        Some(E::AlertReceived(AlertDescription::NoApplicationProtocol)) => {
            "the server does not support RPC (\"sunrpc\") over TLS on this port"
        }
        Some(E::AlertReceived(_)) => "see the server's log",
        Some(E::InvalidMessage(_) | E::InappropriateMessage { .. }) => {
            "the server offered TLS and then used another protocol: something on the network path may have answered in its place"
        }
        _ => "the connection broke: see the server's log (with the Linux kernel's server, tlshd's)",
    }
}
