//! The addresses of SMB shares and RBD pools.

use std::fmt;
use std::net::Ipv6Addr;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::{UrlProblem, parse_authority};

const SMB_PORT: u16 = 445;
/// The characters that would change the meaning of a path.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b'?').add(b' ');

/// The address of storage that fences sessions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SessionUrl {
    Smb(SmbUrl),
    Rbd(RbdUrl),
}

/// A parsed `smb://SERVER[:PORT]/SHARE[/DIRECTORY][?encrypt=require|off][&kdc=HOST,…]` address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct SmbUrl {
    pub host: String,
    pub port: u16,
    pub share: String,
    /// Separated by `/`; empty for the root of the share.
    pub directory: String,
    /// `None` encrypts if the server can. Only earlier releases record such an address, because a user's address gets
    /// [a default](SessionUrl::with_defaults).
    pub encrypts: Option<bool>,
    pub kdcs: Vec<String>,
}

/// A parsed `rbd:POOL[/NAMESPACE][?mon=HOST,…]` address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct RbdUrl {
    pub pool: String,
    pub namespace: String,
    pub monitors: Vec<String>,
}

impl SessionUrl {
    /// Completes an address that a user has entered: a share requires encryption, unless the address turns it off.
    pub fn with_defaults(mut self) -> SessionUrl {
        if let SessionUrl::Smb(url) = &mut self {
            url.encrypts.get_or_insert(true);
        }
        self
    }
}

/// Returns `None` for an address of another kind.
pub(super) fn parse(text: &str) -> Option<Result<SessionUrl, UrlProblem>> {
    let (place, query) = text.split_once('?').unwrap_or((text, ""));
    let options = query.split('&').filter(|it| !it.is_empty());
    match (place.strip_prefix("smb://"), place.strip_prefix("rbd:")) {
        (Some(place), _) => Some(parse_smb(place, options).map(SessionUrl::Smb)),
        (_, Some(place)) => Some(parse_rbd(place, options).map(SessionUrl::Rbd)),
        _ => None,
    }
}

fn parse_smb<'t>(
    place: &str,
    options: impl Iterator<Item = &'t str>,
) -> Result<SmbUrl, UrlProblem> {
    let (authority, path) = place.split_once('/').ok_or(UrlProblem::NoShare)?;
    let (host, port) = parse_authority(authority)?;
    let path = percent_decode_str(path).decode_utf8_lossy();
    let parts: Vec<&str> = path.split('/').filter(|it| !it.is_empty()).collect();
    let is_illegal = |c: char| c.is_control() || "\\:*?\"<>|\u{fffd}".contains(c);
    let is_bad = |part: &&&str| matches!(**part, "." | "..") || part.contains(is_illegal);
    if let Some(part) = parts.iter().find(is_bad) {
        return Err(UrlProblem::SmbName(part.escape_debug().to_string()));
    }
    let (share, directory) = parts.split_first().ok_or(UrlProblem::NoShare)?;
    let mut url = SmbUrl {
        host,
        port: port.unwrap_or(SMB_PORT),
        share: (*share).to_owned(),
        directory: directory.join("/"),
        encrypts: None,
        kdcs: Vec::new(),
    };
    for option in options {
        match option.split_once('=') {
            Some(("encrypt", "require")) => url.encrypts = Some(true),
            Some(("encrypt", "off")) => url.encrypts = Some(false),
            Some(("kdc", hosts)) => url.kdcs.extend(parse_hosts(hosts)?),
            _ => {
                return Err(UrlProblem::SessionOption(
                    "encrypt=require|off and kdc=HOST",
                ));
            }
        }
    }
    Ok(url)
}

fn parse_rbd<'t>(
    place: &str,
    options: impl Iterator<Item = &'t str>,
) -> Result<RbdUrl, UrlProblem> {
    let place = place.trim_matches('/');
    let (pool, namespace) = place.split_once('/').unwrap_or((place, ""));
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if pool.is_empty() || !pool.chars().chain(namespace.chars()).all(is_plain) {
        return Err(UrlProblem::PoolName);
    }
    let mut monitors = Vec::new();
    for option in options {
        match option.split_once('=') {
            Some(("mon", hosts)) => monitors.extend(parse_hosts(hosts)?),
            _ => return Err(UrlProblem::SessionOption("mon=HOST,HOST")),
        }
    }
    Ok(RbdUrl {
        pool: pool.to_owned(),
        namespace: namespace.to_owned(),
        monitors,
    })
}

/// Accepts the lists of `ceph.conf` and of Proxmox VE's `monhost`. Each address of a vector such as
/// `[v2:HOST:3300/0,v1:HOST:6789/0]` becomes a host of its own, which every release can read.
fn parse_hosts(text: &str) -> Result<Vec<String>, UrlProblem> {
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    let (mut hosts, mut is_in_vector) = (Vec::new(), false);
    for mut host in text
        .split([',', ';', ' ', '\t'])
        .filter(|it| !it.is_empty())
    {
        if let Some(rest) = host.strip_prefix('[')
            && !is_in_vector
            && !rest.split(']').next().is_some_and(is_ipv6)
        {
            (host, is_in_vector) = (rest, true);
        }
        if let Some(rest) = host.strip_suffix(']')
            && is_in_vector
            && rest.contains('[') == rest.contains(']')
        {
            (host, is_in_vector) = (rest, false);
        }
        // The port implies the version.
        let bare = ["v1:", "v2:"].iter().find_map(|it| host.strip_prefix(it));
        let host = bare.unwrap_or(host).trim_end_matches("/0");
        if is_ipv6(host) {
            hosts.push(format!("[{host}]"));
        } else {
            parse_authority(host)?;
            hosts.push(host.to_owned());
        }
    }
    if is_in_vector {
        Err(UrlProblem::UnclosedBracket)
    } else if hosts.is_empty() {
        Err(UrlProblem::NoHost)
    } else {
        Ok(hosts)
    }
}

/// Returns the text without its secrets, if it looks like an address with a password or key in it.
pub(super) fn redact(text: &str) -> Option<String> {
    let (scheme, rest) = text.split_once(':')?;
    let authority = rest.strip_prefix("//").unwrap_or_default();
    let is_session = ["smb", "rbd"].contains(&scheme);
    let lower = rest.to_lowercase();
    let has_option = ["key=", "pass=", "password=", "secret="].map(|it| lower.contains(it));
    // A directory's name may have an `@`, but then no password precedes it.
    let has_user = authority.rsplit_once('@').is_some_and(|(user, _)| {
        let first = user.split('/').next().unwrap_or_default();
        first == user || parse_authority(first).is_err()
    });
    (is_session && (has_user || has_option.contains(&true))).then(|| format!("{scheme}:…"))
}

impl fmt::Display for SessionUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |name, hosts: &[String]| {
            (!hosts.is_empty()).then(|| format!("{name}={}", hosts.join(",")))
        };
        let (below, options) = match self {
            SessionUrl::Smb(url) => {
                if url.host.contains(':') {
                    write!(f, "smb://[{}]", url.host)?
                } else {
                    write!(f, "smb://{}", url.host)?
                }
                if url.port != SMB_PORT {
                    write!(f, ":{}", url.port)?;
                }
                write!(f, "/{}", utf8_percent_encode(&url.share, ESCAPED))?;
                let encrypt = url
                    .encrypts
                    .map(|is_on| if is_on { "require" } else { "off" });
                let encrypt = encrypt.map(|value| format!("encrypt={value}"));
                (&url.directory, [encrypt, list("kdc", &url.kdcs)])
            }
            SessionUrl::Rbd(url) => {
                write!(f, "rbd:{}", url.pool)?;
                (&url.namespace, [list("mon", &url.monitors), None])
            }
        };
        if !below.is_empty() {
            write!(f, "/{}", utf8_percent_encode(below, ESCAPED))?;
        }
        let mut options = options.iter().flatten().zip(['?', '&']);
        options.try_for_each(|(option, separator)| write!(f, "{separator}{option}"))
    }
}

#[cfg(test)]
mod tests {
    use crate::volume::VolumeAddress;

    #[test]
    fn an_address_has_one_spelling() {
        for (text, spelling) in [
            ("smb://nas:445/vms/", "smb://nas/vms"),
            ("smb://nas/My VMs//a", "smb://nas/My%20VMs/a"),
            ("smb://nas/My%20VMs/a@b", "smb://nas/My%20VMs/a@b"),
            (
                "smb://[::1]:1445/vms$?kdc=a&kdc=b:88&encrypt=require",
                "smb://[::1]:1445/vms$?encrypt=require&kdc=a,b:88",
            ),
            ("smb://nas/vms/?encrypt=off", "smb://nas/vms?encrypt=off"),
            ("rbd:vms", "rbd:vms"),
            ("rbd:vms?mon=v2:a:3300/0", "rbd:vms?mon=a:3300"),
            (
                "rbd:vms?mon=[v2:a:3300/0,v1:a:6789/0] [v2:b:3300/0]",
                "rbd:vms?mon=a:3300,a:6789,b:3300",
            ),
            (
                "rbd:vms?mon=[v2:[::1],v1:[::1]],[v2:[::2]:3300/0],[::3] ::4",
                "rbd:vms?mon=[::1],[::1],[::2]:3300,[::3],[::4]",
            ),
            ("rbd://vms/a?mon=a;b c", "rbd:vms/a?mon=a,b,c"),
        ] {
            let url: VolumeAddress = text.parse().unwrap();
            assert_eq!(url.to_string(), spelling);
            assert_eq!(spelling.parse(), Ok(url.clone()));
            assert!(url.kind().has_account());
        }
    }

    #[test]
    fn a_bad_address_gives_a_reason_and_repeats_no_secret() {
        for (text, reason) in [
            ("smb://nas", "share"),
            ("smb://nas/vms/%2e%2e", "`..`"),
            ("smb://nas/vms?vers=1", "encrypt=require"),
            ("smb://me:hunter2@nas/vms", "--user"),
            ("smb://me:hunter2/x@nas/vms", "--user"),
            ("smb://nas/vms?password=hunter2", "--user"),
            ("rbd:", "pool"),
            ("rbd:vms/a/b", "pool"),
            ("rbd:vms?mon=", "host"),
            ("rbd:vms?mon=[v2:a:3300/0,v1:a", "bracket"),
            ("rbd:vms:key=hunter2", "--user"),
        ] {
            let error = text.parse::<VolumeAddress>().unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
