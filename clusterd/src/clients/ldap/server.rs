//! A directory server's address, and the TLS connection to it.

use std::sync::Arc;

use ldap3::asn1::{StructureTag, parse_tag};
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, StdStream};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::error::DirectoryError;

const GLOBAL_CATALOG_PORTS: [u16; 2] = [3268, 3269];
/// Message 1: the extended request of RFC 4511, section 4.14.1.
const START_TLS: &[u8] = b"\x30\x1d\x02\x01\x01\x77\x18\x80\x161.3.6.1.4.1.1466.20037";
const EXTENDED_RESPONSE: u64 = 24;
/// A positive answer to it has fewer than 64 bytes.
const START_TLS_ANSWER_BYTES_MAX: usize = 256;

#[derive(Debug, PartialEq)]
pub(crate) struct Server {
    host: String,
    port: u16,
    uses_start_tls: bool,
}

impl Server {
    /// Refuses IPv6 addresses, because ldap3 would look for their brackets in the certificate.
    pub(crate) fn parse(text: &str) -> Result<Server, DirectoryError> {
        let url = reqwest::Url::parse(text).map_err(|_| DirectoryError::Url)?;
        let (uses_start_tls, usual_port) = match url.scheme() {
            "ldap" => (true, 389),
            "ldaps" => (false, 636),
            _ => return Err(DirectoryError::Url),
        };
        let host = url.host_str().unwrap_or_default().to_ascii_lowercase();
        let has_more = text.contains(['@', '?', '#']) || !matches!(url.path(), "" | "/");
        if has_more || ServerName::try_from(host.as_str()).is_err() {
            return Err(DirectoryError::Url);
        }
        let port = url.port().unwrap_or(usual_port);
        if GLOBAL_CATALOG_PORTS.contains(&port) {
            return Err(DirectoryError::GlobalCatalog);
        }
        Ok(Server {
            host,
            port,
            uses_start_tls,
        })
    }

    pub(super) async fn connect(
        &self,
        tls: Arc<ClientConfig>,
    ) -> Result<(LdapConnAsync, Ldap), DirectoryError> {
        let mut stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        if self.uses_start_tls {
            start_tls(&mut stream).await?;
        }
        let settings = LdapConnSettings::new()
            .set_config(tls)
            .set_std_stream(StdStream::Tcp(stream.into_std()?));
        let url = format!("ldaps://{}", self.host);
        let connected = LdapConnAsync::with_settings(settings, &url).await;
        connected.map_err(|error| DirectoryError::Tls(error.to_string()))
    }
}

/// Asks the server to begin TLS. ldap3 could do this, but it limits neither the size nor the nesting of the answer, which
/// anyone on the path can forge. A deeply nested one would overflow the daemon's stack.
async fn start_tls(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> Result<(), DirectoryError> {
    stream.write_all(START_TLS).await?;
    let (mut answer, mut length) = ([0; START_TLS_ANSWER_BYTES_MAX], 0);
    loop {
        let count = stream.read(&mut answer[length..]).await?;
        length += count;
        match parse_tag(&answer[..length]) {
            Ok(([], message)) if result_code(message.clone()) == Some(vec![0]) => return Ok(()),
            Err(error) if error.is_incomplete() && count > 0 && length < answer.len() => {}
            _ => return Err(DirectoryError::StartTls),
        }
    }
}

fn result_code(message: StructureTag) -> Option<Vec<u8>> {
    let response = message.expect_constructed()?.into_iter().nth(1)?;
    let fields = response.match_id(EXTENDED_RESPONSE)?.expect_constructed()?;
    fields.into_iter().next()?.expect_primitive()
}

/// Trusts the authorities in `ca_pem` or, if it is empty, reads those of the host. Allows TLS 1.2, because Windows
/// Server 2019 has nothing newer.
pub(crate) fn tls_config(ca_pem: &str) -> Result<Arc<ClientConfig>, DirectoryError> {
    let certificates = match ca_pem {
        "" => rustls_native_certs::load_native_certs().certs,
        _ => (CertificateDer::pem_slice_iter(ca_pem.as_bytes()).flatten()).collect(),
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    if roots.is_empty() {
        return Err(DirectoryError::NoAuthority);
    }
    let provider = storage_disk::tls::provider();
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
        .map_err(|error| DirectoryError::Tls(error.to_string()))?;
    let config = builder.with_root_certificates(roots).with_no_client_auth();
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_a_scheme_a_host_and_a_port() {
        for (text, host, port, uses_start_tls) in [
            ("ldaps://DC1.example.com", "dc1.example.com", 636, false),
            ("LDAP://dc1/", "dc1", 389, true),
            ("ldaps://192.0.2.1:1636", "192.0.2.1", 1636, false),
        ] {
            let expected = Server {
                host: host.to_owned(),
                port,
                uses_start_tls,
            };
            assert_eq!(Server::parse(text).unwrap(), expected);
        }
        for refused in [
            "dc1",
            "dc1:636",
            "ldap:dc1",
            "ldaps://",
            "ldapi://dc1",
            "ldaps://ann:secret@dc1",
            "ldaps://dc1/dc=example",
            "ldaps://[2001:db8::1]",
            "ldaps://dc1:3269",
        ] {
            assert!(Server::parse(refused).is_err(), "{refused}");
        }
    }

    #[tokio::test]
    async fn start_tls_accepts_only_one_short_positive_answer() {
        let accepts = async |answer: &[u8]| {
            // The first read ends inside the answer.
            let reader = AsyncReadExt::chain(&answer[..3], &answer[3..]);
            let mut stream = tokio::io::join(reader, tokio::io::sink());
            start_tls(&mut stream).await.is_ok()
        };
        let plain = b"\x30\x0c\x02\x01\x01\x78\x07\x0a\x01\x00\x04\x00\x04\x00";
        let windows =
            b"\x30\x84\0\0\0\x10\x02\x01\x01\x78\x84\0\0\0\x07\x0a\x01\x00\x04\x00\x04\x00";
        let refusal = b"\x30\x0c\x02\x01\x01\x78\x07\x0a\x01\x02\x04\x00\x04\x00";
        assert!(accepts(plain).await && accepts(windows).await);
        assert!(!accepts(refusal).await);
        assert!(!accepts(&plain[..9]).await);
        assert!(!accepts(&plain.repeat(2)).await);
        assert!(!accepts(&b"\x30\x84\x7f\xff\xff\xff".repeat(10_000)).await);
    }

    #[test]
    fn a_broken_authority_does_not_fall_back_to_those_of_the_host() {
        let pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        assert!(matches!(tls_config(pem), Err(DirectoryError::NoAuthority)));
    }
}
