//! The copies that the storage broker performs itself, while this daemon records their checkpoints.

use std::pin::pin;

use tokio::sync::mpsc;

use super::target::Target;
use super::{Fault, Source, repository, source};
use crate::resources::host::broker::Writer;
use crate::resources::host::volume_files::copies::{BrokerCopy, CopyEvent, ImagePart};

/// Chunks that wait for slow storage.
const QUEUED_MAX: usize = 4;

/// Passes an uploaded image to the broker, which computes its checksum while it writes.
pub(super) async fn fill_image(target: &Target<'_>, mut upload: Source) -> Result<(), Fault> {
    let (send, parts) = mpsc::channel(QUEUED_MAX);
    let started = target.volume.fill_image(&target.file, target.uid, parts);
    let copy = started.await?;
    // If the broker stops receiving, its report has the reason.
    let feed = async move {
        let mut position = 0;
        while let Some(extent) = upload.next().await? {
            position = target.check(&extent, position)?;
            let offset = position - extent.data.len() as u64;
            if send
                .send(ImagePart::Chunk(offset, extent.data))
                .await
                .is_err()
            {
                return Ok(());
            }
            target.set_progress(position);
        }
        let _ = send.send(ImagePart::End).await;
        Ok::<_, Fault>(())
    };
    let mut followed = pin!(follow(target, copy));
    tokio::select! {
        followed = &mut followed => followed,
        // After an interruption, the broker still reports a checkpoint.
        fed = feed => fed.and(followed.await),
    }
}

/// Has the broker restore a disk, if this node reaches the backup and that is not encrypted: the broker gets no keys.
///
/// Otherwise it returns `None`, and has copied nothing.
pub(super) async fn restore(target: &Target<'_>) -> Result<Option<()>, Fault> {
    let (member, operation) = (&target.attempt.member, &target.attempt.operation);
    let me = member.me.node;
    let Some((backup, from)) = operation.task.backup_read() else {
        return Ok(None);
    };
    if source::reader(&member.state(), operation, target.index, me) != Some(me) {
        return Ok(None);
    }
    let (files, vm) = (
        repository::files(member, from).await?,
        source::vm_of(backup),
    );
    let backups = repository::of_vm(files.clone(), vm);
    let manifest = backups.manifest(backup).await?;
    if manifest.key_id().is_some() {
        return Ok(None);
    }
    let disk = source::disk_of(&manifest, target.index)?;

    // The broker needs no data from this daemon, so only the lease stops it if the daemon hangs.
    let mut lease = member.lease.watch();
    while !member.lease_is_valid() && lease.changed().await.is_ok() {}
    let writer = Writer {
        uid: target.uid,
        deadline_ns: member.lease.view().deadline_ns,
        lease_id: rand::random(),
    };
    let directory = repository::directory_of(vm);
    let (volume, location) = (&target.volume, (&files, directory.as_str()));
    let started = volume.restore_disk(&target.file, writer, location, disk);
    let copy = started.await?;
    let (broker, followed) = (&member.host.broker, follow(target, copy));
    broker
        .renewing(&member.lease, writer, followed)
        .await
        .map(Some)
}

/// Records the broker's reports until the file is complete.
async fn follow(target: &Target<'_>, mut copy: BrokerCopy) -> Result<(), Fault> {
    loop {
        match copy.next().await.map_err(|it| target.write_fault(it))? {
            CopyEvent::Progress(offset) => target.set_progress(offset),
            CopyEvent::Checkpoint(offset) => target.checkpoint(offset, false).await?,
            CopyEvent::Complete(checksum) => {
                if let Some(checksum) = checksum {
                    let images = &target.attempt.member.host.images;
                    images.remember_checksum(target.file.token, checksum);
                }
                target.set_progress(target.file.size_bytes);
                return target.checkpoint(target.file.size_bytes, true).await;
            }
        }
    }
}
