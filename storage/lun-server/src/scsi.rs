//! Sends SCSI persistent reservation commands (SPC-4, 6.15 and 6.16), inquiries and test writes down one path.
//!
//! The kernel's `IOC_PR_*` calls would register all paths of a multipath device or none, and older kernels cannot read
//! keys with them.

#[allow(unsafe_code, reason = "the BLKDISCARD ioctl")]
mod discard;
#[allow(unsafe_code, reason = "the SG_IO ioctl")]
mod sg_io;

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::Path;

use cluster_model::storage::lun::HostKey;

pub(crate) use self::discard::discard;
use self::sg_io::{Completion, Transfer};

const INQUIRY: u8 = 0x12;
const DEVICE_IDENTIFICATION: u8 = 0x83;
const WRITE_16: u8 = 0x8a;

const RESERVE_IN: u8 = 0x5e;
const READ_KEYS: u8 = 0;
const READ_RESERVATION: u8 = 1;
const REPORT_CAPABILITIES: u8 = 2;

const RESERVE_OUT: u8 = 0x5f;
const RESERVE: u8 = 1;
const PREEMPT: u8 = 4;
const REGISTER_AND_IGNORE_EXISTING_KEY: u8 = 6;

/// Write exclusive, all registrants: every registered path may write, and the reservation ends with the last one.
const RESERVATION_TYPE: u8 = 7;
/// Activate persist through power loss.
const APTPL: u8 = 1;

const GOOD: u8 = 0;
const RESERVATION_CONFLICT: u8 = 0x18;
const ILLEGAL_REQUEST: u8 = 5;
const UNIT_ATTENTION: u8 = 6;
/// A target reports each pending unit attention, such as a preempt or a reset, instead of executing one command.
const ATTEMPTS_MAX: usize = 8;

/// One path to a LUN.
pub(crate) struct ScsiPath(File);

/// Whether the target refused a request because this path is not registered.
pub(crate) fn is_conflict(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EBADE)
}

/// Whether a device identification page has these hexadecimal digits, in binary or as text.
fn has_identifier(page: &[u8], digits: &str) -> bool {
    let binary: Vec<_> = page.iter().map(|byte| format!("{byte:02x}")).collect();
    let digits = digits.to_lowercase();
    binary.concat().contains(&digits)
        || String::from_utf8_lossy(page)
            .to_lowercase()
            .contains(&digits)
}

impl ScsiPath {
    /// Opens the path for reading, because udev probes a device again when a writer closes it.
    pub(crate) fn open(path: &Path) -> io::Result<ScsiPath> {
        File::open(path).map(ScsiPath)
    }

    /// Asks the target whether the path leads to the LUN with this NAA or EUI identifier. sysfs has only a cached answer.
    pub(crate) fn leads_to(&self, digits: &str) -> io::Result<bool> {
        const BYTES: u16 = 4096;
        let ([high, low], mut page) = (BYTES.to_be_bytes(), vec![0; BYTES.into()]);
        let command = [INQUIRY, 1, DEVICE_IDENTIFICATION, high, low, 0];
        self.execute(&command, Transfer::In, &mut page)?;
        if page[..2] != [0, DEVICE_IDENTIFICATION] {
            return Err(io::Error::other("the path leads to no disk"));
        }
        Ok(has_identifier(&page, digits))
    }

    /// Writes zeroes to the sector at `offset`.
    pub(crate) fn write_sector(&self, offset: u64, sector_bytes: u64) -> io::Result<()> {
        let mut command = [0; 16];
        (command[0], command[13]) = (WRITE_16, 1);
        command[2..10].copy_from_slice(&(offset / sector_bytes).to_be_bytes());
        self.execute(&command, Transfer::Out, &mut vec![0; sector_bytes as usize])
    }

    pub(crate) fn keys(&self) -> io::Result<BTreeSet<HostKey>> {
        let keys = self.list(READ_KEYS)?;
        let keys = keys.as_chunks().0.iter();
        Ok(keys.map(|key| HostKey(u64::from_be_bytes(*key))).collect())
    }

    /// Whether the LUN has a reservation of the type that Baton uses.
    pub(crate) fn is_reserved(&self) -> io::Result<bool> {
        let reservation = self.list(READ_RESERVATION)?;
        Ok(reservation
            .get(13)
            .is_some_and(|byte| byte & 0xf == RESERVATION_TYPE))
    }

    /// Whether the target keeps the registrations through a power loss.
    pub(crate) fn is_persistent(&self) -> io::Result<bool> {
        Ok(self.reserve_in(REPORT_CAPABILITIES, 8)?[3] & 1 == 1)
    }

    pub(crate) fn register(&self, key: HostKey) -> io::Result<()> {
        self.reserve_out(
            [REGISTER_AND_IGNORE_EXISTING_KEY, 0],
            [HostKey(0), key],
            APTPL,
        )
    }

    pub(crate) fn reserve(&self, key: HostKey) -> io::Result<()> {
        self.reserve_out([RESERVE, RESERVATION_TYPE], [key, HostKey(0)], 0)
    }

    /// Removes every registration of `victim`. PREEMPT AND ABORT is no stronger on Linux targets, and can hang them.
    pub(crate) fn preempt(&self, key: HostKey, victim: HostKey) -> io::Result<()> {
        self.reserve_out([PREEMPT, RESERVATION_TYPE], [key, victim], 0)
    }

    /// Returns the descriptors that follow a response's generation and length.
    fn list(&self, action: u8) -> io::Result<Vec<u8>> {
        // Enough for 8,000 paths.
        let response = self.reserve_in(action, 0xff00)?;
        let length = u32::from_be_bytes([response[4], response[5], response[6], response[7]]);
        let list = response[8..].get(..length as usize);
        Ok(list
            .ok_or_else(|| io::Error::other("the LUN has too many registrations"))?
            .into())
    }

    fn reserve_in(&self, action: u8, length: u16) -> io::Result<Vec<u8>> {
        let ([high, low], mut response) = (length.to_be_bytes(), vec![0; length.into()]);
        let command = [RESERVE_IN, action, 0, 0, 0, 0, 0, high, low, 0];
        self.execute(&command, Transfer::In, &mut response)?;
        Ok(response)
    }

    fn reserve_out(
        &self,
        [action, kind]: [u8; 2],
        keys: [HostKey; 2],
        flags: u8,
    ) -> io::Result<()> {
        let mut parameters = [0; 24];
        parameters[..8].copy_from_slice(&keys[0].0.to_be_bytes());
        parameters[8..16].copy_from_slice(&keys[1].0.to_be_bytes());
        parameters[20] = flags;
        let command = [
            RESERVE_OUT,
            action,
            kind,
            0,
            0,
            0,
            0,
            0,
            parameters.len() as u8,
            0,
        ];
        self.execute(&command, Transfer::Out, &mut parameters)
    }

    fn execute(&self, command: &[u8], transfer: Transfer, data: &mut [u8]) -> io::Result<()> {
        let mut attempts = 1;
        loop {
            let completion = sg_io::execute(&self.0, command, transfer, data)?;
            let Completion {
                status,
                host_status,
                sense,
            } = completion;
            // The response code distinguishes the descriptor format from the fixed one.
            let (key, code) = match sense[0] & 0x7f {
                0x72 | 0x73 => (sense[1] & 0xf, [sense[2], sense[3]]),
                _ => (sense[2] & 0xf, [sense[12], sense[13]]),
            };
            let kind = match (status, key) {
                (GOOD, _) if host_status == 0 => return Ok(()),
                (RESERVATION_CONFLICT, _) => return Err(io::Error::from_raw_os_error(libc::EBADE)),
                (_, UNIT_ATTENTION) if attempts < ATTEMPTS_MAX => {
                    attempts += 1;
                    continue;
                }
                (_, ILLEGAL_REQUEST) => io::ErrorKind::Unsupported,
                _ => io::ErrorKind::Other,
            };
            let [asc, ascq] = code;
            let message = format!(
                "SCSI command {:#04x}/{} failed with status {status:#x}, host status {host_status:#x}, sense {key:x}/{asc:02x}/{ascq:02x}",
                command[0], command[1]
            );
            return Err(io::Error::new(kind, message));
        }
    }
}
