//! The addresses of block devices whose I/O each host's storage broker performs.

use std::fmt;
use std::path::{Component, PathBuf};

use super::{DeviceUrl, UrlProblem, parse_device, split_id};

const LUN_PREFIX: &str = "lun:";
const FENCE_OPTION: &str = "fence=scsi-pr";

/// A parsed `lun:/PATH[?id=ID]` or `dev:/dev/PATH?[id=ID&]fence=scsi-pr` address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LunUrl {
    pub device: DeviceUrl,
    /// Whether the whole device is one disk. Otherwise it has Baton's layout.
    pub is_whole: bool,
}

/// Returns `None` for an address of another kind.
pub(super) fn parse(text: &str) -> Option<Result<LunUrl, UrlProblem>> {
    let (device, is_whole) = match text.strip_prefix(LUN_PREFIX) {
        Some(rest) => (parse_path(rest), false),
        None => {
            let rest = text.strip_prefix("dev:")?.strip_suffix(FENCE_OPTION)?;
            (parse_device(rest.strip_suffix(['?', '&'])?), true)
        }
    };
    Some(device.map(|device| LunUrl { device, is_whole }))
}

/// Accepts any absolute path, because a regular file can stand in for a LUN.
fn parse_path(text: &str) -> Result<DeviceUrl, UrlProblem> {
    let (path, id) = split_id(text)?;
    let path = PathBuf::from(path);
    if !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
        return Err(UrlProblem::LunPath);
    }
    Ok(DeviceUrl { path, id })
}

impl fmt::Display for LunUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_whole { "dev:" } else { LUN_PREFIX };
        write!(f, "{scheme}{}", self.device.path.display())?;
        match (&self.device.id, self.is_whole) {
            (Some(id), true) => write!(f, "?id={id}&{FENCE_OPTION}"),
            (Some(id), false) => write!(f, "?id={id}"),
            (None, true) => write!(f, "?{FENCE_OPTION}"),
            (None, false) => Ok(()),
        }
    }
}
