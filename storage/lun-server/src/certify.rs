//! Tests whether an array can fence, and labels a new LUN.

use std::fmt::Write as _;
use std::io;
use std::sync::Arc;

use cluster_model::storage::lun::HostKey;
use lun_layout::{Buffer, Lun, LunError, SCRATCH_OFFSET};

use crate::array::Array;
use crate::content::Format;
use crate::error::{Result, ServerError};
use crate::scsi::is_conflict;

/// The result of a fence test.
#[derive(Clone, Debug, Default)]
pub struct Certificate {
    pub is_fenced: bool,
    /// One line per check.
    pub report: String,
}

impl Certificate {
    pub(crate) fn passed() -> Certificate {
        Certificate {
            is_fenced: true,
            report: String::new(),
        }
    }

    /// Records a check, and returns its result.
    pub(crate) fn check(&mut self, is_good: bool, what: &str) -> bool {
        self.note(if is_good { "ok" } else { "FAIL" }, what);
        self.is_fenced &= is_good;
        is_good
    }

    pub(crate) fn note(&mut self, verdict: &str, what: &str) {
        let _ = writeln!(self.report, "{verdict:<4} {what}");
    }

    pub(crate) fn check_support(&mut self, array: &dyn Array) -> Result<bool> {
        let is_supported = array.registrations()?.is_some();
        let what = if is_supported {
            "the device has SCSI persistent reservations"
        } else {
            "the device lacks SCSI persistent reservations"
        };
        Ok(self.check(is_supported, what))
    }

    /// Registers `key`. The host must have no write in flight.
    pub(crate) fn check_registration(&mut self, array: &dyn Array, key: HostKey) -> Result<()> {
        let what = "the array accepts a registration that persists through power loss (APTPL)";
        if self.check(supported(array.register(key))?.is_some(), what) {
            self.check_reservation(array, key)
        } else {
            Ok(())
        }
    }

    /// Checks the reservation of a LUN with which this host has registered `key`.
    pub(crate) fn check_reservation(&mut self, array: &dyn Array, key: HostKey) -> Result<()> {
        let now = array.registrations()?.unwrap_or_default();
        self.check(now.keys.contains(&key), "the array lists this host's key");
        self.check(
            now.is_reserved,
            "only registered hosts may write (write exclusive, all registrants)",
        );
        let is_persistent = supported(array.is_persistent())?.unwrap_or(false);
        self.check(
            is_persistent,
            "the reservation survives a restart of the array (APTPL)",
        );
        Ok(())
    }

    /// Checks that the array refuses every kind of write from this host, whose key another host has preempted.
    pub(crate) fn check_refusals(&mut self, array: &dyn Array) -> Result<()> {
        const BYTES: usize = 64 << 10;
        let mut data = Buffer::zeroed(BYTES);
        data.fill(0xa5);
        let attempts: [(&str, &dyn Fn() -> io::Result<()>); 2] = [
            ("writes", &|| array.write_at(&data, SCRATCH_OFFSET)),
            ("zeroing", &|| array.zero(SCRATCH_OFFSET, BYTES as u64)),
        ];
        for (what, attempt) in attempts {
            let is_refused = match attempt() {
                Err(error) if is_conflict(&error) => true,
                result => result.map(|()| false)?,
            };
            self.check(
                is_refused,
                &format!("the array refuses the {what} of an evicted host"),
            );
        }
        let what = "the array refuses the UNMAP of an evicted host";
        match array.unmap(SCRATCH_OFFSET, BYTES as u64) {
            Ok(false) => self.note(
                "note",
                "the device has no UNMAP, so deleting frees no space in the array",
            ),
            Err(error) if !is_conflict(&error) => {
                self.note("skip", &format!("testing UNMAP, which failed: {error}"))
            }
            result => {
                self.check(result.is_err(), what);
            }
        }
        Ok(())
    }
}

/// Returns `None` for a command that the array does not implement.
fn supported<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(None),
        result => result.map(Some),
    }
}

/// Runs a test that registers a key, and removes the key unless the LUN proves to be fenced. It would otherwise look
/// like another cluster's. A reservation from before the test may depend on the key, which then stays.
pub(crate) fn unregister_on_failure(
    array: &dyn Array,
    test: impl FnOnce() -> Result<Certificate>,
) -> Result<Certificate> {
    let may_unregister = array.registrations()?.is_some_and(|it| !it.is_reserved);
    let result = test();
    if may_unregister && !result.as_ref().is_ok_and(|it| it.is_fenced) {
        // The key 0 unregisters.
        drop(array.register(HostKey(0)));
    }
    result
}

/// Tests the reservations of a LUN that no server of this host has attached, and labels it if it is blank. Blocks.
///
/// On a fenced LUN, the test's key stays registered until the host joins. A device that is refused is left untouched.
pub fn adopt(array: Arc<dyn Array>, format: Format) -> Result<Certificate> {
    let registered = array.registrations()?;
    let is_foreign = match format {
        Format::Layout(identity) => match Lun::open(array.clone(), identity) {
            Err(LunError::NoLabel) => Lun::check_blank(&*array).map(|()| true)?,
            lun => lun.map(|_| false)?,
        },
        Format::Whole if Lun::identify(&*array).is_ok() => return Err(ServerError::HasLayout),
        // Nothing shows whose the keys are, and a recovery must be able to take the device over.
        Format::Whole => false,
    };
    if is_foreign && registered.as_ref().is_some_and(|it| !it.keys.is_empty()) {
        return Err(ServerError::TakenOver);
    }
    let mut certificate = unregister_on_failure(&*array, || {
        let mut certificate = Certificate::passed();
        let key = HostKey(rand::random_range(1..u64::MAX));
        if certificate.check_support(&*array)? {
            certificate.check_registration(&*array, key)?;
        }
        if let Format::Layout(identity) = format {
            Lun::label(array.clone(), identity)?;
        }
        Ok(certificate)
    })?;
    if format == Format::Whole && registered.is_some_and(|it| !it.keys.is_empty()) {
        if certificate.is_fenced {
            certificate.note(
                "note",
                "the device had reservation keys; hosts outside this cluster lose their access",
            );
        } else {
            // The volume will be refused, so no host would ever preempt the key.
            drop(array.register(HostKey(0)));
        }
    }
    Ok(certificate)
}
