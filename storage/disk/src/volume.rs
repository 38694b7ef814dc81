//! Volume addresses, the identity file that ties a volume to a cluster, and disk paths.

mod lun_url;
mod session_url;

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use cluster_model::VolumeKind;
use serde::{Deserialize, Serialize};

pub use self::lun_url::LunUrl;
pub use self::session_url::{RbdUrl, SessionUrl, SmbUrl};

/// The default NFS port.
pub const NFS_PORT: u16 = 2049;

/// The longest address of a volume, in bytes.
pub const URL_BYTES_MAX: usize = 1024;

/// The name of the identity file in the root of every volume.
pub const IDENTITY_FILE: &str = ".baton-volume.json";

/// The prefix of Baton's internal files. No disk may use it.
pub(crate) const RESERVED_PREFIX: &str = ".baton-";

/// A parsed volume address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum VolumeAddress {
    /// An NFSv3 export.
    Nfs(NfsUrl),
    /// An SMB share or RBD pool, to which the storage broker signs in.
    Session(SessionUrl),
    /// A shared block device whose I/O the storage broker performs.
    Lun(LunUrl),
    /// An unfenced block device that a monitor opens: a local disk, or one of a SAN that several nodes see.
    Device(DeviceUrl),
    /// A directory of this host: a local disk, or a mount that several nodes have.
    Directory(PathBuf),
}

impl VolumeAddress {
    pub fn kind(&self) -> VolumeKind {
        match self {
            Self::Nfs(_) => VolumeKind::Nfs,
            Self::Session(SessionUrl::Smb(_)) => VolumeKind::Smb,
            Self::Session(SessionUrl::Rbd(_)) => VolumeKind::Rbd,
            Self::Lun(url) if url.is_whole => VolumeKind::ReservedDevice,
            Self::Lun(_) => VolumeKind::Lun,
            Self::Device(_) => VolumeKind::Device,
            Self::Directory(_) => VolumeKind::Directory,
        }
    }

    /// Returns the address of an SMB share or RBD pool.
    pub fn into_session(self) -> Option<SessionUrl> {
        match self {
            Self::Session(url) => Some(url),
            Self::Nfs(_) | Self::Lun(_) | Self::Device(_) | Self::Directory(_) => None,
        }
    }

    /// Returns the address of a block device whose I/O the storage broker performs.
    pub fn into_lun(self) -> Option<LunUrl> {
        match self {
            Self::Lun(url) => Some(url),
            Self::Nfs(_) | Self::Session(_) | Self::Device(_) | Self::Directory(_) => None,
        }
    }
}

/// A parsed `dev:/dev/PATH[?id=ID]` address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DeviceUrl {
    /// The device's path, which is the same on every node that uses it.
    pub path: PathBuf,
    /// The identifier from [`crate::device::inspect`], recorded when the volume is added.
    pub id: Option<String>,
}

/// The `tls` option of an NFS address (RFC 9289).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NfsTls {
    /// Never connect without TLS.
    Require,
    /// Never use TLS, even if the server offers it.
    Off,
}

impl NfsTls {
    fn as_str(self) -> &'static str {
        match self {
            NfsTls::Require => "require",
            NfsTls::Off => "off",
        }
    }
}

/// The longest file handle, in bytes (RFC 1813, NFS3_FHSIZE).
const HANDLE_BYTES_MAX: usize = 64;

/// A parsed `nfs://host[:port]/export[?mountport=N][&tls=require|off][&root=HEX]` address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NfsUrl {
    /// Name or address of the server, without brackets.
    pub host: String,
    /// The NFS port as written; `None` means [`NFS_PORT`].
    pub port: Option<u16>,
    /// The MOUNT port as written. The default is an explicit NFS port, or else the portmapper's answer.
    pub mount_port: Option<u16>,
    /// The exported path, beginning with `/`.
    pub export: String,
    pub tls: Option<NfsTls>,
    /// The export's root handle, which makes MOUNT and the portmapper unnecessary. For servers whose MOUNT has no TLS.
    pub root: Option<Box<[u8]>>,
}

impl NfsUrl {
    /// The NFS port to connect to.
    pub fn nfs_port(&self) -> u16 {
        self.port.unwrap_or(NFS_PORT)
    }

    /// The MOUNT port to connect to; `None`: ask the portmapper.
    pub fn mount_port(&self) -> Option<u16> {
        self.mount_port.or(self.port)
    }
}

/// An invalid volume address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{text}` is not a volume address: {problem}; use nfs://HOST[:PORT]/EXPORT[?mountport=PORT][&tls=require], smb://SERVER/SHARE, rbd:POOL, lun:/dev/PATH, dir:/PATH or dev:/dev/PATH"
)]
pub struct VolumeUrlError {
    /// The input, truncated for display.
    pub text: String,
    pub problem: String,
}

impl FromStr for VolumeAddress {
    type Err = VolumeUrlError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some(text) = session_url::redact(text) {
            let problem = UrlProblem::Credentials.to_string();
            return Err(VolumeUrlError { text, problem });
        }
        parse(text).map_err(|problem| VolumeUrlError {
            text: text.chars().take(100).collect(),
            problem: problem.to_string(),
        })
    }
}

/// A syntax error in a volume address.
#[derive(Debug, thiserror::Error)]
enum UrlProblem {
    #[error("it is longer than {URL_BYTES_MAX} bytes")]
    TooLong,
    #[error("it contains a control character")]
    ControlCharacter,
    #[error("the directory's path must begin with `/`")]
    RelativeDirectory,
    #[error("the directory's path must not contain `..`")]
    ParentInDirectory,
    #[error("it must begin with `nfs://`, `smb://`, `rbd:`, `lun:`, `dir:` or `dev:`")]
    Scheme,
    #[error("it must not contain credentials, which belong in --user and its companion options")]
    Credentials,
    #[error("the share after the server is missing")]
    NoShare,
    #[error("`{0}` is not the name of a share or directory")]
    SmbName(String),
    #[error("a pool and its namespace need names of letters, digits, `-`, `.` and `_`")]
    PoolName,
    #[error("it has an unknown option (known: {0})")]
    SessionOption(&'static str),
    #[error("the export path after the host is missing")]
    NoExport,
    #[error("the export must not contain `..`")]
    ParentInExport,
    #[error("`tls` is specified twice")]
    RepeatedTls,
    #[error("`{0}` is neither `require` nor `off`")]
    TlsValue(String),
    #[error("`{0}` is not an option of an NFS volume")]
    UnknownOption(String),
    #[error("`{0}` is not a device identifier")]
    DeviceId(String),
    #[error("a device path must begin with `/dev/` and must not contain `..`")]
    DevicePath,
    #[error("a LUN's path must begin with `/` and must not contain `..`")]
    LunPath,
    #[error("the bracket of the IPv6 address is not closed")]
    UnclosedBracket,
    #[error("the brackets do not contain an IPv6 address")]
    NotIpv6,
    #[error("`:` expected after the bracket")]
    AfterBracket,
    #[error("the host is missing")]
    NoHost,
    #[error("`{0}` is not a host name")]
    HostName(String),
    #[error("`root` must be a file handle of 1 to {HANDLE_BYTES_MAX} bytes in hexadecimal")]
    RootHandle,
    #[error("`{0}` is not a port (1 to 65535)")]
    Port(String),
}

fn parse(text: &str) -> Result<VolumeAddress, UrlProblem> {
    if text.len() > URL_BYTES_MAX {
        return Err(UrlProblem::TooLong);
    }
    if text.chars().any(char::is_control) {
        return Err(UrlProblem::ControlCharacter);
    }
    if let Some(path) = text.strip_prefix("dir:") {
        let path = PathBuf::from(path);
        if !path.is_absolute() {
            return Err(UrlProblem::RelativeDirectory);
        }
        if path
            .components()
            .any(|part| part == std::path::Component::ParentDir)
        {
            return Err(UrlProblem::ParentInDirectory);
        }
        return Ok(VolumeAddress::Directory(path));
    }
    if let Some(url) = session_url::parse(text) {
        return url.map(VolumeAddress::Session);
    }
    if let Some(lun) = lun_url::parse(text) {
        return lun.map(VolumeAddress::Lun);
    }
    if let Some(rest) = text.strip_prefix("dev:") {
        return parse_device(rest).map(VolumeAddress::Device);
    }
    let Some(rest) = text.strip_prefix("nfs://") else {
        return Err(UrlProblem::Scheme);
    };
    let (rest, query) = match rest.split_once('?') {
        Some((rest, query)) => (rest, Some(query)),
        None => (rest, None),
    };
    let Some(slash) = rest.find('/') else {
        return Err(UrlProblem::NoExport);
    };
    let (authority, export) = rest.split_at(slash);
    if export.split('/').any(|part| part == "..") {
        return Err(UrlProblem::ParentInExport);
    }
    let (host, port) = parse_authority(authority)?;
    let (mut mount_port, mut tls, mut root) = (None, None, None);
    for pair in query.into_iter().flat_map(|query| query.split('&')) {
        match pair.split_once('=') {
            Some(("mountport", value)) => mount_port = Some(parse_port(value)?),
            // Two values could contradict each other.
            Some(("tls", _)) if tls.is_some() => return Err(UrlProblem::RepeatedTls),
            Some(("tls", "require")) => tls = Some(NfsTls::Require),
            Some(("tls", "off")) => tls = Some(NfsTls::Off),
            Some(("tls", value)) => {
                return Err(UrlProblem::TlsValue(value.to_owned()));
            }
            Some(("root", value)) => root = Some(parse_handle(value)?),
            _ => return Err(UrlProblem::UnknownOption(pair.to_owned())),
        }
    }
    Ok(VolumeAddress::Nfs(NfsUrl {
        host,
        port,
        mount_port,
        export: export.to_owned(),
        tls,
        root,
    }))
}

const DEVICE_ID_BYTES_MAX: usize = 200;

/// Normalizes the kernel's device identifier for use in an address: each run of other characters, such as SCSI padding,
/// becomes `_`.
pub fn device_id(text: &str) -> String {
    let mut id = String::new();
    for c in text.chars() {
        let good = c.is_ascii_alphanumeric() || "-._:".contains(c);
        if id.len() == DEVICE_ID_BYTES_MAX {
            break;
        } else if good {
            id.push(c);
        } else if !id.ends_with('_') {
            id.push('_');
        }
    }
    id.trim_matches('_').to_owned()
}

fn split_id(text: &str) -> Result<(&str, Option<String>), UrlProblem> {
    match text.split_once('?') {
        None => Ok((text, None)),
        Some((path, query)) => match query.strip_prefix("id=") {
            Some(id) if !id.is_empty() && device_id(id) == id => Ok((path, Some(id.to_owned()))),
            _ => Err(UrlProblem::DeviceId(query.to_owned())),
        },
    }
}

fn parse_device(text: &str) -> Result<DeviceUrl, UrlProblem> {
    let (path, id) = split_id(text)?;
    let below = path.strip_prefix("/dev/").unwrap_or_default();
    if below.is_empty() || below.split('/').any(|part| part == "..") {
        return Err(UrlProblem::DevicePath);
    }
    Ok(DeviceUrl {
        path: path.into(),
        id,
    })
}

fn parse_authority(authority: &str) -> Result<(String, Option<u16>), UrlProblem> {
    let (host, port) = if let Some(rest) = authority.strip_prefix('[') {
        let (host, tail) = rest.split_once(']').ok_or(UrlProblem::UnclosedBracket)?;
        host.parse::<std::net::Ipv6Addr>()
            .map_err(|_| UrlProblem::NotIpv6)?;
        match tail {
            "" => (host, None),
            tail => (
                host,
                Some(tail.strip_prefix(':').ok_or(UrlProblem::AfterBracket)?),
            ),
        }
    } else {
        match authority.split_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (authority, None),
        }
    };
    if host.is_empty() {
        return Err(UrlProblem::NoHost);
    }
    if !host
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-._:".contains(c))
    {
        return Err(UrlProblem::HostName(host.to_owned()));
    }
    Ok((host.to_owned(), port.map(parse_port).transpose()?))
}

fn parse_handle(text: &str) -> Result<Box<[u8]>, UrlProblem> {
    match hex::decode(text) {
        Ok(bytes) if (1..=HANDLE_BYTES_MAX).contains(&bytes.len()) => Ok(bytes.into()),
        _ => Err(UrlProblem::RootHandle),
    }
}

fn parse_port(text: &str) -> Result<u16, UrlProblem> {
    match text.parse::<u16>() {
        Ok(port) if port > 0 => Ok(port),
        _ => Err(UrlProblem::Port(text.to_owned())),
    }
}

impl fmt::Display for VolumeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            VolumeAddress::Nfs(url) => url.fmt(f),
            VolumeAddress::Session(url) => url.fmt(f),
            VolumeAddress::Lun(url) => url.fmt(f),
            VolumeAddress::Directory(path) => write!(f, "dir:{}", path.display()),
            VolumeAddress::Device(url) => {
                write!(f, "dev:{}", url.path.display())?;
                url.id.iter().try_for_each(|id| write!(f, "?id={id}"))
            }
        }
    }
}

impl fmt::Display for NfsUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "nfs://[{}]", self.host)?;
        } else {
            write!(f, "nfs://{}", self.host)?;
        }
        if let Some(port) = self.port {
            write!(f, ":{port}")?;
        }
        f.write_str(&self.export)?;
        let mut separator = '?';
        if let Some(port) = self.mount_port {
            write!(f, "{separator}mountport={port}")?;
            separator = '&';
        }
        if let Some(tls) = self.tls {
            write!(f, "{separator}tls={}", tls.as_str())?;
            separator = '&';
        }
        if let Some(root) = &self.root {
            write!(f, "{separator}root={}", hex::encode(root))?;
        }
        Ok(())
    }
}

/// The path of a disk on its volume: relative, without `.`, `..` or reserved names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DiskPath(String);

/// The longest path of a disk, in bytes.
pub const DISK_PATH_BYTES_MAX: usize = 1024;

/// The limit on components in a disk path.
pub const DISK_PATH_PARTS_MAX: usize = 8;

/// An invalid disk path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a valid disk path: {problem}; use a relative path such as vms/web1.raw")]
pub struct DiskPathError {
    /// The input, truncated for display.
    pub text: String,
    pub problem: &'static str,
}

impl FromStr for DiskPath {
    type Err = DiskPathError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let problem = if text.is_empty() {
            "it is empty"
        } else if text.len() > DISK_PATH_BYTES_MAX {
            "it is too long"
        } else if text.chars().any(char::is_control) {
            "it contains a control character"
        } else if text.starts_with('/') {
            "it begins with `/`"
        } else if text.split('/').any(|part| part == "..") {
            "it leads out of the volume (`..`)"
        } else if text.split('/').any(|part| part.is_empty() || part == ".") {
            "it has an empty or `.` component"
        } else if text.split('/').any(|part| part.len() > 200) {
            "a component is longer than 200 bytes"
        } else if text.split('/').count() > DISK_PATH_PARTS_MAX {
            "it is nested too deeply"
        } else if text
            .split('/')
            .any(|part| part.starts_with(RESERVED_PREFIX))
        {
            "names that begin with `.baton-` are reserved"
        } else {
            return Ok(DiskPath(text.to_owned()));
        };
        Err(DiskPathError {
            text: text.chars().take(100).collect(),
            problem,
        })
    }
}

impl DiskPath {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the directories, outermost first, and the file name.
    pub fn parts(&self) -> (Vec<&str>, &str) {
        let mut parts: Vec<&str> = self.0.split('/').collect();
        let name = parts.pop().unwrap_or_default();
        (parts, name)
    }
}

impl fmt::Display for DiskPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The contents of the identity file, which keeps other clusters from using the volume by mistake.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The cluster that adopted the volume.
    pub cluster_id: String,
    /// The random ID that the volume got when it was adopted.
    pub volume_uuid: String,
}

/// The largest identity file that is read.
pub const IDENTITY_BYTES_MAX: usize = 4096;

impl Identity {
    /// Encodes the identity file.
    pub fn to_json(&self) -> Vec<u8> {
        let mut text = serde_json::to_vec_pretty(self).unwrap_or_default();
        text.push(b'\n');
        text
    }

    /// Parses an identity file. Returns `None` for an empty one, which a crashed writer left.
    pub fn from_json(content: &[u8]) -> Result<Option<Identity>, serde_json::Error> {
        if content.is_empty() {
            return Ok(None);
        }
        serde_json::from_slice(content).map(Some)
    }
}

#[cfg(test)]
mod tests;
