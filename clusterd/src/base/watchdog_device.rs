//! A Linux watchdog device (Documentation/watchdog/watchdog-api.rst in the kernel sources).
//!
//! The device resets the host unless it is fed in time, and other nodes rely on that before they take over VMs in
//! shared directories. The configuration check and [`crate::resources::host::watchdog`] use this module to reject drivers that
//! cannot guarantee the reset, and to operate the others.
//!
//! Opening the device, setting its timeout and closing it without the magic character all restart the timer.

// The identity and the timeout are available for every driver only through ioctls.
#![allow(unsafe_code)]

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use cluster_model::ownership::watchdog::{DEVICE_TIMEOUT_MS, WATCHDOG_MS_MAX, WATCHDOG_MS_MIN};
use nix::sys::stat::{major, minor};

/// The device number of /dev/watchdog.
const LEGACY_DEVICE: (u64, u64) = (10, 130);
/// The IPMI driver is not in the watchdog class; its settings are module parameters.
const IPMI_PARAMETERS: &str = "/sys/module/ipmi_watchdog/parameters";
const IPMI: &str = "IPMI";
const SOFTDOG: &str = "Software Watchdog";
const WDIOF_MAGICCLOSE: u32 = 0x0100;
const WDIOF_ALARMONLY: u32 = 0x0400;

mod ioctl {
    /// `struct watchdog_info` of linux/watchdog.h.
    #[derive(Default)]
    #[repr(C)]
    pub struct Info {
        pub options: u32,
        pub firmware_version: u32,
        pub identity: [u8; 32],
    }

    nix::ioctl_read!(get_support, b'W', 0, Info);
    nix::ioctl_readwrite!(set_timeout, b'W', 6, u32);
    nix::ioctl_read!(get_timeout, b'W', 7, u32);
}

/// An open, running watchdog. Dropping it leaves the timer running.
#[derive(Debug)]
pub(crate) struct Device(File);

impl Device {
    pub(crate) fn open(path: &Path) -> io::Result<Device> {
        File::options()
            .append(true)
            .open(path)
            .map(Device)
            .map_err(|error| match error.kind() {
                io::ErrorKind::ResourceBusy => io::Error::other(
                    "another process has it open; if that is systemd, set RuntimeWatchdogSec=off",
                ),
                _ => error,
            })
    }

    pub(crate) fn feed(&mut self) -> io::Result<()> {
        self.0.write_all(b"\n")
    }

    pub(crate) fn disarm(mut self) -> io::Result<()> {
        // Other users of the device, including older versions of clusterd, do not expect a short timeout.
        let _ = self.request_timeout(WATCHDOG_MS_MAX);
        self.0.write_all(b"V")
    }

    /// Sets the shortest suitable timeout that the device supports, and returns it in ms.
    pub(crate) fn configure(&self) -> io::Result<u32> {
        let mut actual_ms = 0;
        for wanted_ms in [DEVICE_TIMEOUT_MS, WATCHDOG_MS_MIN, WATCHDOG_MS_MAX] {
            actual_ms = self.request_timeout(wanted_ms)?;
            if (DEVICE_TIMEOUT_MS / 2..=wanted_ms).contains(&actual_ms) {
                return Ok(actual_ms);
            }
        }
        Err(io::Error::other(format!(
            "its timeout is {} s and cannot be set to between {} and {} s",
            actual_ms / 1_000,
            DEVICE_TIMEOUT_MS / 1_000,
            WATCHDOG_MS_MAX / 1_000
        )))
    }

    /// Requests a timeout and returns the one in effect, in ms. Drivers may round or refuse the request.
    pub(crate) fn request_timeout(&self, timeout_ms: u32) -> io::Result<u32> {
        if self.is_test_file()? {
            return Ok(WATCHDOG_MS_MAX);
        }
        let mut seconds = timeout_ms / 1_000;
        // SAFETY: the descriptor is open, and the kernel reads and writes one 32-bit integer, which `seconds` is.
        match unsafe { ioctl::set_timeout(self.0.as_raw_fd(), &raw mut seconds) } {
            Ok(_) | Err(nix::Error::EINVAL | nix::Error::EOPNOTSUPP | nix::Error::ENOTTY) => {}
            Err(error) => return Err(error.into()),
        }
        // SAFETY: the descriptor is open, and the kernel writes one 32-bit integer, which `seconds` is.
        unsafe { ioctl::get_timeout(self.0.as_raw_fd(), &raw mut seconds) }?;
        Ok(seconds.saturating_mul(1_000))
    }

    /// Checks that the driver resets the host even if the process that holds the device dies.
    pub(crate) fn check_driver(&self, path: &Path) -> io::Result<()> {
        if self.is_test_file()? {
            return Ok(());
        }
        let mut info = ioctl::Info::default();
        // SAFETY: the descriptor is open, and `Info` has the layout of the structure that the kernel writes.
        unsafe { ioctl::get_support(self.0.as_raw_fd(), &raw mut info) }?;
        let identity = String::from_utf8_lossy(&info.identity);
        let problem = match identity.trim_end_matches('\0') {
            // This driver reports no options, but implements the magic close.
            IPMI => return Ok(()),
            // Without sysfs attributes the node would register it as hardware.
            SOFTDOG if !is_software(path) => "softdog cannot reset a host whose kernel hangs",
            _ if info.options & WDIOF_ALARMONLY != 0 => "it only raises an alarm",
            _ if info.options & WDIOF_MAGICCLOSE == 0 => {
                "it stops when the process that holds it dies"
            }
            _ => return Ok(()),
        };
        Err(io::Error::other(format!(
            "{problem}; use another device or a fence agent"
        )))
    }

    fn is_test_file(&self) -> io::Result<bool> {
        Ok(self.0.metadata()?.is_file())
    }
}

/// Checks that `path` is a usable watchdog, without opening it.
pub fn check(path: &Path) -> Result<(), String> {
    let metadata =
        std::fs::metadata(path).map_err(|error| format!("{}: {error}", path.display()))?;
    if metadata.is_file() && std::env::var_os(host_util::failpoint::VARIABLE).is_some() {
        // Tests use a regular file.
        return Ok(());
    }
    if attributes(path).is_none() {
        return Err(format!(
            "{} is not a watchdog: use /dev/watchdog0, or /dev/watchdog for IPMI",
            path.display()
        ));
    }
    if matches!(attribute(path, "nowayout").as_deref(), Some("1" | "Y")) {
        return Err("the driver cannot be disarmed: load it with nowayout=0".into());
    }
    if attribute(path, "action").as_deref() == Some("none") {
        return Err(
            "the BMC would not reset this host: load ipmi_watchdog with action=reset".into(),
        );
    }
    Ok(())
}

/// Whether `path` is the kernel's `softdog`. That timer stalls with the kernel, so other nodes must not rely on it.
pub fn is_software(path: &Path) -> bool {
    attribute(path, "identity").as_deref() == Some(SOFTDOG)
}

fn attribute(path: &Path, name: &str) -> Option<String> {
    let text = std::fs::read_to_string(attributes(path)?.join(name)).ok()?;
    Some(text.trim().to_owned())
}

/// The sysfs directory that describes the device, found by its number because udev may give it any name.
fn attributes(path: &Path) -> Option<PathBuf> {
    let metadata = std::fs::metadata(path).ok()?;
    let number = metadata
        .file_type()
        .is_char_device()
        .then(|| metadata.rdev())?;
    match (major(number), minor(number)) {
        // The kernel assigns the name watchdog0 only to a driver that also gets /dev/watchdog.
        LEGACY_DEVICE => ["/sys/class/watchdog/watchdog0", IPMI_PARAMETERS]
            .into_iter()
            .map(PathBuf::from)
            .find(|directory| directory.exists()),
        (major, minor) => {
            let directory = PathBuf::from(format!("/sys/dev/char/{major}:{minor}"));
            let class = directory.join("subsystem").read_link().ok()?;
            class.ends_with("watchdog").then_some(directory)
        }
    }
}
