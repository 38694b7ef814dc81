//! Finds a realm's KDCs, and exchanges messages with one.
//!
//! Only TCP is used. Over UDP, a repeated request would count as another bad attempt.

use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use futures::future::select_ok;
use session_store::{Result, StoreError};
use smb2::auth::kerberos::messages::{KdcRep, KrbError, parse_kdc_rep, parse_krb_error};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{profile, refusal};
use crate::socket;

const PORT: u16 = 88;
const SYSTEM_CONFIG: &str = "/etc/krb5.conf";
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

/// Returns the realm's KDCs in the host's configuration, or else its name, which Active Directory resolves to them.
pub(super) async fn discover(realm: &str) -> Result<Vec<Kdc>> {
    let name = realm.to_owned();
    let found = host_util::spawn_blocking(move || {
        configured(
            &profile::kdc_values(Path::new(SYSTEM_CONFIG), &name)?,
            &name,
        )
    });
    let found = found
        .await
        .unwrap_or_else(|error| Err(io::Error::other(error)));
    // With this kind of error, a ticket that is still valid stays in use.
    found.map_err(|error| {
        StoreError::Unavailable(format!(
            "cannot find the Kerberos servers of {realm}: {error}; correct that file, or add ?kdc=HOST to the volume's URL"
        ))
    })
}

fn configured(values: &[String], realm: &str) -> io::Result<Vec<Kdc>> {
    if values.is_empty() {
        let host = realm.to_lowercase();
        return Ok(vec![Kdc { host, port: PORT }]);
    }
    let kdcs: Vec<Kdc> = values
        .iter()
        // MIT Kerberos ignores what follows a host, and Heimdal allows a transport before it.
        .filter_map(|value| value.split_whitespace().next())
        .map(|it| it.trim_start_matches("tcp/").trim_start_matches("udp/"))
        .filter(|it| !it.contains('/'))
        .filter_map(|it| Kdc::parse(it).ok())
        .collect();
    if kdcs.is_empty() {
        return Err(io::Error::other(format!(
            "no `kdc` in {SYSTEM_CONFIG} is HOST[:PORT], and proxies and Unix sockets are not supported"
        )));
    }
    Ok(kdcs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_realms_name_is_used_only_if_no_kdc_is_configured() {
        let shown = |values: &[String]| -> Vec<String> {
            let kdcs = configured(values, "B.TEST").unwrap();
            kdcs.iter().map(Kdc::to_string).collect()
        };
        let values = ["https://p/kdc", "a # main", "tcp/b:89", "[::1]"].map(String::from);
        assert_eq!(shown(&values), ["a:88", "b:89", "[::1]:88"]);
        assert_eq!(shown(&[]), ["b.test:88"]);
        assert!(configured(&values[..1], "B.TEST").is_err());
    }
}
