//! Converts between [`VolumeAddress`] and the type that released fields and signatures use.
//!
//! [`VolumeUrl`] cannot gain a variant without breaking released programs. Its `Device` variant therefore also holds LUNs,
//! shares and pools, with a prefix that makes the path unusable, so that such a program cannot take them for one disk.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use cluster_model::VolumeKind;

use super::{DeviceUrl, LunUrl, NfsUrl, SessionUrl, VolumeAddress, VolumeUrlError, session_url};

const LUN_PREFIX: &str = "lun:";
const WHOLE_PREFIX: &str = "reserved:";

/// A volume address in its released form. Match on [`VolumeUrl::address`] instead of these variants.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum VolumeUrl {
    /// An NFSv3 export.
    Nfs(NfsUrl),
    /// A directory of this host.
    Dir(PathBuf),
    /// Any other volume. The `path` is a file name only for an unfenced block device.
    Device(DeviceUrl),
}

impl VolumeUrl {
    /// Decodes the address.
    pub fn address(&self) -> VolumeAddress {
        match self {
            VolumeUrl::Nfs(url) => VolumeAddress::Nfs(url.clone()),
            VolumeUrl::Dir(path) => VolumeAddress::Directory(path.clone()),
            VolumeUrl::Device(url) => {
                decode(url).unwrap_or_else(|| VolumeAddress::Device(url.clone()))
            }
        }
    }

    pub fn kind(&self) -> VolumeKind {
        self.address().kind()
    }
}

/// Returns `None` if the path is a file name.
fn decode(url: &DeviceUrl) -> Option<VolumeAddress> {
    let text = url.path.to_str()?;
    if let Some(session) = session_url::parse(text) {
        return session.ok().map(VolumeAddress::Session);
    }
    let whole = text.strip_prefix(WHOLE_PREFIX);
    let device = DeviceUrl {
        path: whole.or(text.strip_prefix(LUN_PREFIX))?.into(),
        id: url.id.clone(),
    };
    let is_whole = whole.is_some();
    Some(VolumeAddress::Lun(LunUrl { device, is_whole }))
}

impl From<VolumeAddress> for VolumeUrl {
    fn from(address: VolumeAddress) -> VolumeUrl {
        match address {
            VolumeAddress::Nfs(url) => VolumeUrl::Nfs(url),
            VolumeAddress::Session(url) => url.into(),
            VolumeAddress::Lun(url) => url.into(),
            VolumeAddress::Device(url) => VolumeUrl::Device(url),
            VolumeAddress::Directory(path) => VolumeUrl::Dir(path),
        }
    }
}

impl From<SessionUrl> for VolumeUrl {
    fn from(url: SessionUrl) -> VolumeUrl {
        VolumeUrl::Device(DeviceUrl {
            path: url.to_string().into(),
            id: None,
        })
    }
}

impl From<LunUrl> for VolumeUrl {
    fn from(LunUrl { device, is_whole }: LunUrl) -> VolumeUrl {
        let prefix = if is_whole { WHOLE_PREFIX } else { LUN_PREFIX };
        VolumeUrl::Device(DeviceUrl {
            path: format!("{prefix}{}", device.path.display()).into(),
            id: device.id,
        })
    }
}

impl FromStr for VolumeUrl {
    type Err = VolumeUrlError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse::<VolumeAddress>().map(VolumeUrl::from)
    }
}

impl fmt::Display for VolumeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversions_keep_the_address_and_its_kind() {
        for (text, kind) in [
            ("nfs://nas/srv?tls=off", VolumeKind::Nfs),
            ("smb://[::1]:1445/My%20VMs/a?kdc=b", VolumeKind::Smb),
            ("rbd:vms/a?mon=b,c", VolumeKind::Rbd),
            ("lun:/dev/sdb?id=1", VolumeKind::Lun),
            ("dev:/dev/sdb?fence=scsi-pr", VolumeKind::ReservedDevice),
            ("dev:/dev/lun:0?id=1", VolumeKind::Device),
            ("dir:/srv", VolumeKind::Directory),
        ] {
            let address: VolumeAddress = text.parse().unwrap();
            let url = VolumeUrl::from(address.clone());
            assert_eq!(url.address(), address);
            assert_eq!(url.to_string(), text);
            assert_eq!([url.kind(), VolumeKind::of(text)], [kind; 2], "{text}");
            assert_eq!(
                address.clone().into_lun().is_some(),
                kind.has_lun_server(),
                "{text}"
            );
            assert_eq!(
                address.into_session().is_some(),
                kind.has_account(),
                "{text}"
            );
        }
    }

    #[test]
    fn brokered_volumes_keep_their_released_encoding() {
        for (text, path, id) in [
            ("smb://nas:445/vms", "smb://nas/vms", None),
            ("rbd:vms?mon=a", "rbd:vms?mon=a", None),
            ("lun:/dev/sdb?id=1", "lun:/dev/sdb", Some("1")),
            ("dev:/dev/sdb?fence=scsi-pr", "reserved:/dev/sdb", None),
        ] {
            let url: VolumeUrl = text.parse().unwrap();
            let (path, id) = (path.into(), id.map(str::to_owned));
            assert_eq!(url, VolumeUrl::Device(DeviceUrl { path, id }));
            assert!(
                url.kind().needs_broker() && url.kind().is_served(),
                "{text}"
            );
        }
    }
}
