//! Sends snapshot updates and power actions to a monitor, and passes it the files that it cannot open itself.

use std::io::{IoSlice, Read};
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::time::Duration;

use cluster_model::{ClusterState, Snapshot, SnapshotId, SnapshotKind, Token, Vm};
use proto::machine_file::MachineWishes;
use proto::monitor as wire;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use storage_disk::disk::{DiskSpec, LocalDisk};
use storage_disk::volume::VolumeAddress;

use super::directory::socket;
use super::monitor::CALL_TIMEOUT;
use super::{Monitor, MonitorError};

/// The time allowed for a snapshot, in addition to the VM's freeze timeout.
const KEEP_TIMEOUT: Duration = Duration::from_secs(15);

impl Monitor {
    /// Sends the VM's power requests and CD-ROM list.
    pub async fn tell_wishes(&self, wanted: &MachineWishes) -> Result<(), MonitorError> {
        for image in &wanted.cdroms {
            // The monitor reports a missing CD itself, and applies the other changes.
            if let Err(error) = self.hand_over(&image.file.volume, &image.file.path).await {
                tracing::warn!(%error, "cannot pass a CD image to the monitor");
            }
        }
        let request = wire::TellWishesRequest {
            nonce: self.nonce(),
            token: self.token().0,
            wishes: serde_json::to_vec(wanted).unwrap_or_default(),
        };
        let reply = self.call(
            "apply the requested changes",
            CALL_TIMEOUT,
            |mut client| async move { client.tell_wishes(request).await },
        );
        reply.await.map(drop)
    }

    /// Atomically sets the snapshots that the monitor maintains, and notifies the guest of grown disks.
    pub async fn keep_snapshots(
        &self,
        state: &ClusterState,
        vm: &Vm,
        snapshots: &[&Snapshot],
    ) -> Result<(), MonitorError> {
        let known = &self.status.snapshots;
        let ids: Vec<SnapshotId> = snapshots.iter().map(|snapshot| snapshot.id).collect();
        let retired: Vec<&Snapshot> = vm.retired_after(&ids).collect();
        let before = vm.first_pending_snapshot();
        let before = before.filter(|pending| ids.iter().all(|id| id < pending));
        // A monitor that still writes a retired snapshot opens them all again.
        let resumes = retired.iter().any(|it| known.contains(&it.id.0));
        let new = snapshots.iter().filter(|new| !known.contains(&new.id.0));
        for snapshot in new.chain(retired.iter().filter(|_| resumes)) {
            // An unused descriptor would keep a deleted file's space occupied.
            let is_saving = vm.saving().is_some_and(|saving| saving.id == snapshot.id);
            let files = (0..vm.disks.len()).filter_map(|number| Some(snapshot.file_of(number)?.0));
            let files = files.chain(snapshot.memory_file().filter(|_| is_saving));
            for file in Vec::from_iter(files) {
                let volume = state.volumes.get(&file.volume);
                self.hand_over(volume.map_or("", |volume| &volume.url), &file.path)
                    .await?;
            }
        }
        let to_wire = |snapshot: &&Snapshot| {
            let of_disk = |number| match snapshot.file_of(number) {
                Some((file, disk_bytes)) => (file.path.clone(), disk_bytes),
                None => (String::new(), 0),
            };
            let (mut files, disk_bytes): (Vec<_>, Vec<_>) =
                (0..vm.disks.len()).map(of_disk).unzip();
            files.extend(snapshot.memory_file().map(|file| file.path.clone()));
            wire::KeptSnapshot {
                id: snapshot.id.0,
                changes_only: snapshot.keeps == SnapshotKind::Changes,
                memory: vm.saving().is_some_and(|saving| saving.id == snapshot.id),
                files,
                disk_bytes,
            }
        };
        let grown = vm.disks.iter().zip(0..);
        let grown = grown.filter(|(disk, _)| disk.grows_to == Some(disk.size_bytes));
        let grown = grown.map(|(disk, number)| wire::GrownDisk {
            disk: number,
            size_bytes: disk.size_bytes,
        });
        let freeze_timeout_s = vm.freeze_timeout_s();
        let timeout = KEEP_TIMEOUT + Duration::from_secs(freeze_timeout_s.unwrap_or(0).into());
        let request = wire::KeepSnapshotsRequest {
            nonce: self.nonce(),
            token: vm.ownership.token.0,
            snapshots: snapshots.iter().map(to_wire).collect(),
            retired: retired.iter().map(to_wire).collect(),
            before: before.map(|id| id.0),
            grown: grown.collect(),
            entry: state.applied.0,
            freeze_timeout_s,
            skips_freeze: vm.skips_freeze(),
        };
        let what = "update its snapshots";
        let kept = self.call(what, timeout, |mut client| async move {
            client.keep_snapshots(request).await
        });
        kept.await.map(drop)
    }

    /// Passes the descriptor of a local file, which the sandbox cannot open. Monitors open served files themselves.
    pub(crate) async fn hand_over(&self, volume: &str, file: &str) -> Result<(), MonitorError> {
        let refused = |why: String| MonitorError::Refused {
            vm: self.vm(),
            pid: self.pid,
            what: "accept a file",
            status: Box::new(tonic::Status::internal(why)),
        };
        let url: VolumeAddress = volume
            .parse()
            .map_err(|error| refused(format!("{error}")))?;
        if url.kind().is_served() {
            return Ok(());
        }
        let path = file.parse().map_err(|error| refused(format!("{error}")))?;
        let spec = DiskSpec::new(url, path, 0, Token::NONE);
        let (name, socket) = (
            file.to_owned(),
            socket(&self.folder).with_extension("files"),
        );
        let handed = host_util::spawn_blocking(move || {
            let opened = LocalDisk::open_file(&spec).map_err(std::io::Error::other)?;
            let opened =
                opened.ok_or_else(|| std::io::Error::other("the file is not on a local volume"))?;
            let opened = opened.into_file();
            let connection = std::os::unix::net::UnixStream::connect(socket)?;
            let files = [opened.as_fd()];
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut beside = SendAncillaryBuffer::new(&mut space);
            if !beside.push(SendAncillaryMessage::ScmRights(&files)) {
                return Err(std::io::Error::other("cannot attach the file descriptor"));
            }
            let name = [IoSlice::new(name.as_bytes())];
            sendmsg(&connection, &name, &mut beside, SendFlags::NOSIGNAL)?;
            // The monitor closes the connection once it has the descriptor.
            connection.set_read_timeout(Some(CALL_TIMEOUT))?;
            (&connection)
                .read_exact(&mut [0])
                .or_else(|error| match error.kind() {
                    std::io::ErrorKind::UnexpectedEof => Ok(()),
                    _ => Err(error),
                })
        });
        let handed: std::io::Result<()> = match handed.await {
            Ok(handed) => handed,
            Err(error) => Err(std::io::Error::other(error)),
        };
        handed.map_err(|error| refused(format!("{file}: {error}")))
    }
}
