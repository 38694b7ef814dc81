//! Probes fences, and writes and reads heartbeats. Nothing here needs the log, or waits for the threads of guests' I/O.

use lun_layout::{Buffer, HEARTBEATS_OFFSET};
use storage_disk::heartbeat::{HEARTBEAT_BYTES, HeartbeatSlot};
use storage_disk::lun::wire::{Failure, Target};

use super::{Session, Slot};
use crate::content::Content;
use crate::error::ServerError;

type Result<T> = std::result::Result<T, Failure>;

impl Session {
    /// Succeeds only if no claim under another token was acknowledged before the call.
    pub(super) async fn probe(&self, slot: &Slot, target: Target) -> Result<()> {
        match self.content {
            Content::Layout(_) => self.probe_file(target).await,
            Content::Whole(_) => self.probe_device(slot, target).await,
        }
    }

    /// Every claim records its token on the LUN before it is acknowledged, so the file need not be held.
    async fn probe_file(&self, target: Target) -> Result<()> {
        let stored = self.work_urgently(move |content| content.token(target.file));
        match stored.await? {
            token if token == target.token => Ok(()),
            token => Err(Failure::Refused(token)),
        }
    }

    /// A whole device stores no token. But it passes to another token only if this host lets it go, or loses its key.
    async fn probe_device(&self, slot: &Slot, target: Target) -> Result<()> {
        let array = self.gate.array.clone();
        let now = self.work_urgently(move |_| Ok(array.registrations()?));
        let now = now.await?.filter(|_| self.view().is_fenced);
        let now = now.ok_or(ServerError::NoReservations)?;
        // A host may register an evicted key again before it learns of the eviction, but it then never opens its gate.
        if !(now.is_reserved && now.keys.contains(&self.key) && self.gate.is_open()) {
            return Err(ServerError::NotRegistered.into());
        }
        if self.if_held(slot, target).await.is_some() {
            return Ok(());
        }
        Err(match self.record().file(target.file) {
            Some(file) if file.token > target.token => Failure::Refused(file.token),
            _ => Failure::Unavailable("this host has not locked the device".into()),
        })
    }

    /// The write bypasses the gate. It does no harm if it lands late, so its failure must not delay any guest.
    pub(super) async fn write_heartbeat(
        &self,
        slot: &HeartbeatSlot,
        data: Option<Buffer>,
    ) -> Result<()> {
        let data = data.filter(|it| it.len() == HEARTBEAT_BYTES as usize);
        let data = data.ok_or_else(|| Failure::Invalid("the heartbeat has a wrong size".into()))?;
        let (array, offset) = (self.gate.array.clone(), self.heartbeat_offset(slot)?);
        let written = self.work_urgently(move |_| Ok(array.write_at(&data, offset)?));
        Ok(written.await?)
    }

    pub(super) async fn read_heartbeat(&self, slot: &HeartbeatSlot) -> Result<Buffer> {
        let (array, offset) = (self.gate.array.clone(), self.heartbeat_offset(slot)?);
        let read = self.work_urgently(move |_| {
            let mut data = Buffer::zeroed(HEARTBEAT_BYTES as usize);
            array.read_at(&mut data, offset)?;
            Ok(data)
        });
        Ok(read.await?)
    }

    /// A LUN belongs to one cluster, so it has one array of slots.
    fn heartbeat_offset(&self, slot: &HeartbeatSlot) -> Result<u64> {
        match self.content {
            Content::Layout(_) => Ok(HEARTBEATS_OFFSET + slot.offset()),
            Content::Whole(_) => Err(Failure::Invalid(
                "a whole device has no space for heartbeats".into(),
            )),
        }
    }
}
