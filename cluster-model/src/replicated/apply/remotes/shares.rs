//! Applies the log entries that share a volume between paired clusters, so that VMs can move without copying disks.
//!
//! The owning cluster *lends* the volume, and its peer *borrows* it. Only a volume whose server enforces fencing tokens
//! can be lent, because the server must reject the former cluster's writes after a move.

use std::collections::BTreeSet;

use super::super::{Applied, Entry};
use super::refuse;
use crate::ids::VolumeId;
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::remotes::{Share, VolumeOwner};
use crate::replicated::state::{ClusterState, Volume};
use crate::text::text;

impl ClusterState {
    pub(super) fn lend(
        &mut self,
        entry: &mut Entry<'_>,
        id: VolumeId,
        cluster: &str,
        is_lent: bool,
    ) -> Applied {
        let volume = self.volumes.get(&id).ok_or_else(|| Rejection::Unknown {
            kind: "volume".into(),
            what: id.to_string(),
        })?;
        let (name, peer) = (&volume.name, self.remotes.label(cluster));
        let mut borrowers = match self.remotes.shares.get(&id) {
            None => BTreeSet::new(),
            Some(Share::Lent(borrowers)) => borrowers.clone(),
            Some(Share::Borrowed(owner)) => {
                let owner = self.remotes.label(&owner.cluster);
                return refuse(text!(VolumeOfOtherCluster, name, owner));
            }
        };
        let detail = if is_lent {
            self.paired(cluster)?;
            if !volume.fence.stores_tokens() {
                return refuse(text!(
                    VolumeNotShareable,
                    name,
                    class = volume.fence.as_str()
                ));
            }
            borrowers.insert(cluster.to_owned());
            text!(SharingStarted, name, peer)
        } else if borrowers.remove(cluster) {
            text!(SharingEnded, name, peer)
        } else {
            return refuse(text!(NotShared, name, peer));
        };
        if borrowers.is_empty() {
            self.remotes.shares.remove(&id)
        } else {
            self.remotes.shares.insert(id, Share::Lent(borrowers))
        };
        let objects = vec![Object::Volume(id)];
        self.note(
            entry,
            Severity::Info,
            objects,
            "volume.shared",
            detail,
            None,
        );
        Ok(Outcome::Volume(id))
    }

    pub(super) fn borrow_volume(
        &mut self,
        entry: &mut Entry<'_>,
        volume: &Volume,
        owner: &VolumeOwner,
    ) -> Applied {
        self.paired(&owner.cluster)?;
        let volume = Volume {
            id: VolumeId(entry.index.0),
            ..volume.clone()
        };
        let outcome = self.add_volume(entry, volume)?;
        if let Outcome::Volume(id) = outcome {
            self.remotes
                .shares
                .insert(id, Share::Borrowed(owner.clone()));
        }
        Ok(outcome)
    }

    /// Refuses images and backups on a borrowed volume, because their file names are not unique among clusters.
    pub(in super::super) fn check_not_borrowed(&self, volume: VolumeId) -> Result<(), Rejection> {
        if self.is_borrowed(volume) {
            refuse(text!(VolumeBorrowed, volume = self.volume_label(volume)))
        } else {
            Ok(())
        }
    }

    /// Refuses to forget that a volume is lent, because the borrowers' files would then look like orphans.
    pub(in super::super) fn check_not_lent(&self, volume: VolumeId) -> Result<(), Rejection> {
        if self.is_shared(volume) && !self.is_borrowed(volume) {
            refuse(text!(VolumeLent, volume = self.volume_label(volume)))
        } else {
            Ok(())
        }
    }
}
