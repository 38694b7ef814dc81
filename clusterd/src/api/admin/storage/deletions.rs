//! Refuses a deletion that the trash cannot keep, and carries out one that bypasses the trash.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_model::storage::trash::{self, Deletion, NoRoom};
use cluster_model::{Command, DiskSpec, LogIndex, TrashCommand, VolumeId};
use tonic::{Code, Status};

use super::space::CHECK_TIMEOUT;
use crate::api::admin::AdminService;
use crate::api::admin::error::status;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::ChangeRequest;

/// After this time, the log refuses the name as that of a file that is being deleted.
const DELETION_TIMEOUT: Duration = Duration::from_secs(20);

impl AdminService {
    /// Checks that the deletion of `subject` can be undone. A volume that does not answer refuses nothing.
    pub(in crate::api::admin) async fn check_deletion(
        &self,
        principal: &Principal,
        subject: &str,
        deletion: Deletion,
    ) -> Result<(), Status> {
        let (state, mut space) = (self.state(), BTreeMap::new());
        let measure = async {
            for volume in deletion.volumes() {
                let found = self.measure_volume(principal, &state, volume, Vec::new());
                if let Some(found) = found.await {
                    space.insert(volume, (found.size_bytes, found.free_bytes));
                }
            }
        };
        let _ = tokio::time::timeout(CHECK_TIMEOUT, measure).await;
        deletion.check(&state, &space).map_err(|why| {
            let remedy = match why {
                NoRoom::NoTrash => "finalize it",
                NoRoom::TooManyFiles => "empty the trash",
                NoRoom::AlmostFull { .. } => "free some space",
            };
            let message = format!(
                "the deletion of {subject} could not be undone, because {why}; {remedy} first, or delete it permanently with --purge"
            );
            status(Code::FailedPrecondition, "E-STORAGE", message)
        })
    }

    /// Permanently deletes a file, if an entry up to `through` has put it into the trash.
    pub(in crate::api::admin) async fn purge_file(
        &self,
        change: &ChangeRequest<'_>,
        (volume, path): (VolumeId, String),
        through: LogIndex,
    ) -> Result<(), Status> {
        if self
            .state()
            .trash_on(volume)
            .any(|(file, _)| file.path == path)
        {
            let path = Some(path);
            let empty = TrashCommand::Empty {
                volume,
                through,
                path,
            };
            self.propose_part(change, "purge", Command::Trash(empty))
                .await?;
        }
        Ok(())
    }

    /// Waits for the purged files whose names these disks ask for, so that a script can replace a VM at once.
    /// Also waits for the comparison of the kept files among them.
    pub(in crate::api::admin) async fn await_names(&self, disks: &[DiskSpec]) {
        let mut states = self.backend.state();
        let free = states.wait_for(|state| {
            !trash::awaits_name(state, disks) && state.attachment_wait(disks).is_none()
        });
        let _ = tokio::time::timeout(DELETION_TIMEOUT, free).await;
    }
}
