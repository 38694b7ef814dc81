//! Finds a realm's KDCs, and exchanges messages with one.
//!
//! Only TCP is used. Over UDP, a repeated request would count as another bad attempt.

use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, io};

use futures::future::select_ok;
use session_store::{Result, StoreError};
use smb2::auth::kerberos::messages::{KdcRep, KrbError, parse_kdc_rep, parse_krb_error};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{profile, refusal};
use crate::socket;

const PORT: u16 = 88;
pub(super) const SYSTEM_CONFIG: &str = "/etc/krb5.conf";
/// The limit on one exchange, as for a silent file server.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The head start of each KDC over the next one, so that one that is down costs little.
const KDC_DELAY: Duration = Duration::from_millis(300);
/// Many times the largest ticket of Active Directory.
const REPLY_BYTES_MAX: u32 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Kdc {
    host: String,
    port: u16,
}

pub(super) enum Answer {
    Granted(Box<KdcRep>),
    Error(Box<KrbError>),
}

impl Answer {
    pub(super) fn granted(self) -> std::result::Result<KdcRep, Box<KrbError>> {
        match self {
            Answer::Granted(reply) => Ok(*reply),
            Answer::Error(error) => Err(error),
        }
    }
}

impl Kdc {
    /// Parses `HOST[:PORT]`.
    pub(super) fn parse(text: &str) -> Result<Kdc> {
        let has_port = !text.ends_with(']') && text.parse::<Ipv6Addr>().is_err();
        let (host, port) = match text.rsplit_once(':').filter(|_| has_port) {
            Some((host, port)) => (host, port.parse().ok()),
            None => (text, Some(PORT)),
        };
        let host = host.trim_matches(['[', ']']).to_owned();
        let port = port.filter(|_| !host.is_empty()).ok_or_else(|| {
            StoreError::Invalid(format!("the Kerberos server `{text}` is not HOST[:PORT]"))
        })?;
        Ok(Kdc { host, port })
    }

    pub(super) async fn ask(&self, request: &[u8], source: Option<IpAddr>) -> Result<Answer> {
        let answer = tokio::time::timeout(EXCHANGE_TIMEOUT, self.exchange(request, source)).await;
        let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        answer.map_err(|error| {
            StoreError::Unavailable(format!(
                "cannot reach the Kerberos server {self}: {error}; check that a domain controller runs there, or \
                 name one in the volume's settings"
            ))
        })
    }

    async fn exchange(&self, request: &[u8], source: Option<IpAddr>) -> io::Result<Answer> {
        let mut stream = socket::connect(&self.host, self.port, source).await?;
        let length = (request.len() as u32).to_be_bytes();
        stream.write_all(&[&length, request].concat()).await?;
        let length = stream.read_u32().await?;
        if length > REPLY_BYTES_MAX {
            return Err(io::Error::other("its reply is not Kerberos"));
        }
        let mut reply = vec![0; length as usize];
        stream.read_exact(&mut reply).await?;
        match parse_krb_error(&reply) {
            Ok(error) if error.error_code == refusal::SERVICE_UNAVAILABLE => {
                Err(io::Error::other("it is not ready"))
            }
            Ok(error) => Ok(Answer::Error(Box::new(error))),
            Err(_) => {
                let reply = parse_kdc_rep(&reply).map_err(io::Error::other)?;
                Ok(Answer::Granted(Box::new(reply)))
            }
        }
    }
}

impl fmt::Display for Kdc {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&socket::endpoint(&self.host, self.port))
    }
}

/// Returns the first of `kdcs` that answers, with its answer. The request may reach all, so it must not prove a key.
pub(super) async fn ask_any(
    kdcs: Vec<Kdc>,
    request: &[u8],
    source: Option<IpAddr>,
) -> Result<(Kdc, Answer)> {
    let attempts = kdcs.into_iter().zip(0..).map(|(kdc, rank)| {
        Box::pin(async move {
            tokio::time::sleep(KDC_DELAY * rank).await;
            let answer = kdc.ask(request, source).await?;
            Ok::<_, StoreError>((kdc, answer))
        })
    });
    Ok(select_ok(attempts).await?.0)
}

/// Like [`ask_any`], for the realm's KDCs in the configuration file at `path`.
///
/// A fault of the file is reported, but fails the request only if no KDC answers: other programs edit that file, and
/// guests lose their disks when a ticket cannot be renewed.
pub(super) async fn ask_configured(
    path: PathBuf,
    realm: String,
    request: &[u8],
    source: Option<IpAddr>,
) -> Result<(Kdc, Answer)> {
    let found = host_util::spawn_blocking(move || discover(&path, &realm)).await;
    let (kdcs, fault) = found.map_err(|error| StoreError::Unavailable(error.to_string()))?;
    if let Some(error) = &fault {
        tracing::warn!(%error, ?kdcs, "the Kerberos configuration is unusable; trying the likely servers");
    }
    match (ask_any(kdcs, request, source).await, fault) {
        (Err(error), Some(fault)) => Err(StoreError::Unavailable(format!(
            "{fault}; correct that file, or add ?kdc=HOST to the volume's URL ({error})"
        ))),
        (answer, _) => answer,
    }
}

/// Returns the realm's KDCs, or else its name, which Active Directory resolves to them. Also returns the file's fault.
fn discover(path: &Path, realm: &str) -> (Vec<Kdc>, Option<io::Error>) {
    let (values, mut fault) = match profile::kdc_values(path, realm) {
        Ok(values) if !values.is_empty() => (values, None),
        other => (profile::apparent_kdc_values(path, realm), other.err()),
    };
    let mut kdcs: Vec<Kdc> = values
        .iter()
        // MIT Kerberos ignores what follows a host, and Heimdal allows a transport before it.
        .filter_map(|value| value.split_whitespace().next())
        .map(|it| it.trim_start_matches("tcp/").trim_start_matches("udp/"))
        .filter(|it| !it.contains('/'))
        .filter_map(|it| Kdc::parse(it).ok())
        .collect();
    if kdcs.is_empty() {
        let host = realm.to_lowercase();
        kdcs.push(Kdc { host, port: PORT });
        if fault.is_none() && !values.is_empty() {
            fault = Some(io::Error::other(format!(
                "no `kdc` in {} is HOST[:PORT], and proxies and Unix sockets are not supported",
                path.display()
            )));
        }
    }
    (kdcs, fault)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_faulty_file_is_reported_and_still_yields_servers() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (lines, expected, is_faulty) in [
            ("", "r:88", false),
            (
                "R = {\nkdc = a # main\nkdc = tcp/b:89\nkdc = [::1]\n}",
                "a:88 b:89 [::1]:88",
                false,
            ),
            ("Q = {\nkdc = q\nR = {\nkdc = a\n}", "a:88", false),
            ("R = { # ours\nkdc = a\n}\nS = {\nkdc = s\n}", "a:88", true),
            ("includedir /dev/null/d\nR = {\nkdc = a\n}", "a:88", true),
            ("R = {\nkdc = https://p/kdc\n}", "r:88", true),
            ("\0", "r:88", true),
        ] {
            std::fs::write(&file, format!("[realms]\n{lines}")).unwrap();
            let (kdcs, fault) = discover(file.path(), "R");
            let kdcs: Vec<String> = kdcs.iter().map(Kdc::to_string).collect();
            assert_eq!(kdcs.join(" "), expected, "{lines}");
            assert_eq!(fault.is_some(), is_faulty, "{lines}");
        }
    }

    #[tokio::test]
    async fn a_failure_names_the_fault_of_the_file() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("[realms]\noops\nR = {{\nkdc = {address}")).unwrap();
        let _server = host_util::spawn(async move { drop(listener.accept().await) });
        let Err(error) = ask_configured(file.path().into(), "R".into(), b"", None).await else {
            panic!("the server sent no answer");
        };
        let error = error.to_string();
        assert!(
            error.contains("line 2") && error.contains(&address),
            "{error}"
        );
    }
}
