//! Finds a realm's KDCs, and exchanges messages with one.
//!
//! Only TCP is used. Over UDP, a repeated request would count as another bad attempt.

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;
use std::{fmt, io};

use futures::future::select_ok;
use session_store::{Result, StoreError};
use smb2::auth::kerberos::messages::{KdcRep, KrbError, parse_kdc_rep, parse_krb_error};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::refusal;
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
pub(super) async fn discover(realm: &str) -> Vec<Kdc> {
    let config = tokio::fs::read_to_string(SYSTEM_CONFIG).await;
    let mut kdcs = configured(&config.unwrap_or_default(), realm);
    if kdcs.is_empty() {
        let host = realm.to_lowercase();
        kdcs.push(Kdc { host, port: PORT });
    }
    kdcs
}

fn configured(config: &str, realm: &str) -> Vec<Kdc> {
    let lines = config.lines().map(str::trim);
    let realms = lines.skip_while(|it| *it != "[realms]").skip(1);
    let realms = realms.take_while(|it| !it.starts_with('['));
    let settings = realms.map(|line| line.split_once('=').unwrap_or((line, "")));
    let settings = settings.map(|(name, value)| (name.trim(), value.trim()));
    settings
        .skip_while(|&(name, _)| name != realm)
        .take_while(|&(name, _)| name != "}")
        .filter(|&(name, _)| name == "kdc")
        .filter_map(|(_, value)| Kdc::parse(value.trim_start_matches("tcp/")).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_realms_own_kdcs_are_read() {
        let config = "[realms]\nA.TEST = {\n kdc = a\n}\nB.TEST = {\n kdc = b:89\n # kdc = c\n kdc=[::1]\n}\n\
                      C.TEST = {\n kdc = d\n}\n";
        let kdcs = configured(config, "B.TEST");
        let kdcs: Vec<_> = kdcs.iter().map(Kdc::to_string).collect();
        assert_eq!(kdcs, ["b:89", "[::1]:88"]);
        assert_eq!(configured(config, "D.TEST"), []);
    }
}
