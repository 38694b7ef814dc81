//! Feeds an incoming migration stream to QEMU.

use std::io::Write;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use migration_core::{HostError, MemorySink, Region};
use serde_json::{Value, json};

use super::compatibility::Compatibility;
use super::guest::{MigrationProgress, QemuGuest};
use crate::no_memory::NoMemory;

/// How long QEMU may take to load what it has been given.
const LOAD_MAX: Duration = Duration::from_secs(20);
/// For how long it may take nothing.
const STUCK_MAX: Duration = Duration::from_secs(10);

const ITS_OWN: NoMemory = NoMemory("QEMU receives this VM's memory itself");

/// Guest memory on the destination.
pub struct IncomingMemory {
    guest: Arc<QemuGuest>,
    regions: Vec<Region>,
    compatibility: Arc<Compatibility>,
    /// To QEMU, from the first piece on.
    stream: Mutex<Option<UnixStream>>,
}

impl IncomingMemory {
    /// Of that size, for a QEMU that was started so.
    pub(super) fn new(
        guest: Arc<QemuGuest>,
        regions: Vec<Region>,
        compatibility: Arc<Compatibility>,
    ) -> IncomingMemory {
        IncomingMemory {
            guest,
            regions,
            compatibility,
            stream: Mutex::default(),
        }
    }

    /// The first piece says what the machine comes from.
    fn begin(&self, compatibility: &[u8]) -> Result<UnixStream, HostError> {
        let theirs: Compatibility = serde_json::from_slice(compatibility)?;
        self.compatibility.admits(&theirs)?;
        let (near, far) = UnixStream::pair()?;
        near.set_write_timeout(Some(STUCK_MAX))?;
        self.guest.begin_to_receive(&far)?;
        Ok(near)
    }
}

impl MemorySink for IncomingMemory {
    fn regions(&self) -> Vec<Region> {
        self.regions.clone()
    }

    fn write_pages(&self, _: usize, _: u64, _: &[u8]) -> Result<(), HostError> {
        ITS_OWN.refuse()
    }

    fn arrived_pages(&self, _: usize, _: u64, _: &mut [u8]) -> Result<(), HostError> {
        ITS_OWN.refuse()
    }

    fn zero_pages(&self, _: usize, _: u64, _: u64) -> Result<(), HostError> {
        ITS_OWN.refuse()
    }

    fn takes_stream(&self) -> bool {
        true
    }

    fn take_stream(&self, bytes: &[u8]) -> Result<(), HostError> {
        let mut stream = self.stream.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *stream {
            None => *stream = Some(self.begin(bytes)?),
            Some(stream) => {
                if stream.write_all(bytes).is_err() {
                    return Err(self.guest.why_it_failed().into());
                }
            }
        }
        Ok(())
    }
}

impl QemuGuest {
    fn begin_to_receive(&self, from: &UnixStream) -> Result<(), HostError> {
        self.set_capabilities(&[("events", true)])?;
        self.lend("machine", from)?;
        self.passage.send_replace(Default::default());
        // From 9.1 on it stays to say why it could not; older ones know no such argument.
        let stays = json!({ "uri": "fd:machine", "exit-on-error": false });
        if self.ask("migrate-incoming", stays).is_err() {
            self.lend("machine", from)?;
            self.ask("migrate-incoming", json!({ "uri": "fd:machine" }))?;
        }
        Ok(())
    }

    /// Waits until all that it has been given is loaded, and the machine stands still; on a blocking thread of the runtime's.
    pub(super) fn has_received(&self) -> Result<(), HostError> {
        let mut passage = self.passage.subscribe();
        let over = async {
            drop(tokio::time::timeout(LOAD_MAX, passage.wait_for(MigrationProgress::is_over)).await)
        };
        tokio::runtime::Handle::current().block_on(over);
        let status = passage.borrow().status.clone();
        match status.as_str() {
            "completed" => {}
            "failed" | "cancelled" => return Err(self.why_it_failed().into()),
            _ => return Err(format!("QEMU did not load the VM within {LOAD_MAX:?}").into()),
        }
        if let Some(why) = self.wants.fate.borrow().broken.clone() {
            return Err(why.into());
        }
        match self.status()?.as_str() {
            stands @ ("running" | "inmigrate") => Err(format!(
                "QEMU reports the status `{stands}` for a VM that should be paused"
            )
            .into()),
            _ => Ok(()),
        }
    }

    /// Why a migration has not come about, in QEMU's words.
    pub(super) fn why_it_failed(&self) -> String {
        let told = self.ask("query-migrate", Value::Null);
        match told.as_ref().map(|told| told["error-desc"].as_str()) {
            Ok(Some(why)) => format!(
                "QEMU reports: {}",
                why.chars().take(300).collect::<String>()
            ),
            Ok(None) => {
                "QEMU cancelled the migration, as it does when the guest reboots; try again".into()
            }
            Err(error) => error.to_string(),
        }
    }
}
