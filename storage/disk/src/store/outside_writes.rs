//! Notices writes by other programs to a stopped VM's disk, which its change trackers miss.
//!
//! A private file, the *stamp*, holds the disk's modification time after the last write under a token. Baton claims a newer
//! token before it writes again, so another time without a newer token proves an outside write. A crash or a migration
//! stores no stamp, and proves nothing. A replica's receiver keeps its token, and withdraws the stamp before it writes.

use bytes::Bytes;
use cluster_model::VolumeKind;
use cluster_model::ids::Token;
use futures::stream;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::files::PrivatePath;
use super::{Store, VolumeError, VolumeRef};
use crate::volume::DiskPath;

/// Exceeds the stamp of a VM with the most trackers.
const FILE_BYTES_MAX: u32 = 16 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Stamp {
    token: u32,
    modified_ns: u64,
    /// The IDs of the trackers that have missed a write.
    stale: Vec<u64>,
}

impl Stamp {
    /// Takes note of the disk's present token and time.
    fn observe(&mut self, (token, modified_ns): (u32, u64), trackers: &[u64], idle: Option<Token>) {
        if token <= self.token && modified_ns != self.modified_ns {
            self.stale = trackers.to_vec();
        }
        let Some(idle) = idle else {
            (self.token, self.modified_ns) = (0, 0);
            return;
        };
        if token <= self.token.max(idle.0) {
            (self.token, self.modified_ns) = (self.token.max(token), modified_ns);
        }
    }
}

/// A disk's stamp and its draft; `None` if the volume reports no reliable times.
fn stamp_files(volume: &VolumeRef, disk: &DiskPath) -> Option<[PrivatePath; 2]> {
    let name = xxh3_128(disk.as_str().as_bytes());
    let file = |suffix| PrivatePath::parse(&format!(".baton-stamps/{name:032x}.{suffix}")).ok();
    let has_times = matches!(volume.url.kind(), VolumeKind::Nfs | VolumeKind::Directory);
    has_times.then_some([file("json")?, file("new")?])
}

impl Store {
    /// Returns the trackers that have missed a write to a disk. A write since the last call makes all `trackers` stale.
    /// Baton must have stopped writing under all tokens up to `idle`; `None` means that it is about to write under the same one again.
    pub async fn stale_trackers(
        &self,
        volume: &VolumeRef,
        disk: &DiskPath,
        trackers: &[u64],
        idle: Option<Token>,
    ) -> Result<Vec<u64>, VolumeError> {
        let Some([file, draft]) = stamp_files(volume, disk) else {
            return Ok(Vec::new());
        };
        let stored: Option<Stamp> = match self.read_file(volume, &file, 0, FILE_BYTES_MAX).await {
            Err(VolumeError::NotFound { .. }) => Some(Stamp::default()),
            read => serde_json::from_slice(&read?).ok(),
        };
        // A damaged stamp may have listed any tracker.
        let mut stamp = stored.clone().unwrap_or_else(|| Stamp {
            stale: trackers.to_vec(),
            ..Stamp::default()
        });
        // The time before the token, so that a new owner's write is never seen with the old token.
        let modified_ns = self.open(volume).modified_ns(disk).await?;
        if let Some((modified_ns, (_, stat))) = modified_ns.zip(self.stat(volume, disk).await?) {
            let token = Token::from_gid(stat.gid).unwrap_or(Token::NONE);
            stamp.observe((token.0, modified_ns), trackers, idle);
        }
        let stored = stored.unwrap_or_default();
        if stamp != stored {
            let json = Bytes::from(serde_json::to_vec(&stamp).unwrap_or_default());
            let save = async {
                self.write_file(volume, &draft, stream::iter([(0, json)]))
                    .await?;
                self.rename_file(volume, &draft, &file).await
            };
            match save.await {
                // A full volume must not prevent a backup.
                Err(error) if stamp.stale == stored.stale && idle.is_some() => {
                    tracing::warn!(%disk, %error, "cannot store the disk's modification time, so backups may miss writes by other programs");
                }
                saved => saved?,
            }
        }
        Ok(stamp.stale)
    }

    /// Removes the stamp of a deleted disk. A failure is only logged.
    pub(super) async fn remove_stamp(&self, volume: &VolumeRef, disk: &DiskPath) {
        if let Some([file, _]) = stamp_files(volume, disk)
            && matches!(self.stat(volume, disk).await, Ok(None))
            && let Err(error) = self.remove_file(volume, &file).await
        {
            tracing::debug!(%disk, %error, "cannot remove a stamp");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_under_an_idle_token_makes_trackers_stale() {
        let mut stamp = Stamp::default();
        for (event, seen, idle, is_stale) in [
            ("stop", (1, 10), 1, false),
            ("start", (1, 10), 0, false),
            ("backup from an outdated state", (3, 20), 2, false),
            ("failover", (3, 30), 0, false),
            ("second stop", (4, 40), 4, false),
            ("start after an outside write", (4, 35), 0, true),
            ("third stop", (6, 50), 6, true),
        ] {
            stamp.observe(seen, &[7], Some(Token(idle)));
            assert_eq!(stamp.stale == [7], is_stale, "{event}");
        }
    }

    #[test]
    fn an_announced_write_under_the_same_token_makes_nothing_stale() {
        let (mut stamp, idle) = (Stamp::default(), Some(Token(1)));
        for (event, modified_ns, idle, is_stale) in [
            ("end of a pass", 10, idle, false),
            ("first part", 10, None, false),
            ("second part", 20, None, false),
            ("end of the next pass", 30, idle, false),
            ("first part after an outside write", 40, None, true),
        ] {
            stamp.observe((1, modified_ns), &[7], idle);
            assert_eq!(stamp.stale == [7], is_stale, "{event}");
        }
    }
}
