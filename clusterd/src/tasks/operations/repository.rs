//! The VM backups on a volume: one private directory for each VM name.

use std::io;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::operations::{Repository, Retention};
use cluster_model::{ClusterState, Liveness, Node, NodeId, NodeRole, Volume};
use vm_backup::Directory;

use super::Fault;
use super::attempt::files_of;
use crate::member::Member;
use crate::resources::host::accounts;
use crate::resources::host::volume_files::{Chunks, VolumeFiles};

pub(super) const ROOT: &str = ".baton-vm-backups";

/// A node that reaches the volume: this one if it does.
pub(crate) fn node_reaching(state: &ClusterState, volume: &Volume, me: NodeId) -> Option<NodeId> {
    let is_able = |node: &&Node| {
        let is_up = node.id == me || node.liveness == Liveness::Up;
        is_up && node.role != NodeRole::Witness && volume.reaches(node.id)
    };
    let able = state.nodes.values().filter(is_able).map(|node| node.id);
    able.min_by_key(|node| *node != me)
}

pub(crate) async fn files(member: &Member, repository: &Repository) -> Result<VolumeFiles, Fault> {
    match repository {
        Repository::Volume(volume) => files_of(member, *volume),
        Repository::Foreign { url, .. } => {
            let (broker, state) = (&member.host.broker, member.state());
            Ok(match accounts::for_address(&state, &member.keeper, url)? {
                Some(account) => VolumeFiles::foreign_as(broker, url, account).await?,
                None => VolumeFiles::foreign(broker, &state, url).await?,
            })
        }
    }
}

/// The names of the VMs that have or had backups, sorted.
pub(crate) async fn vm_names(files: &VolumeFiles) -> Result<Vec<String>, Fault> {
    let names = files.list(ROOT).await?.into_iter().map(|(name, _)| name);
    Ok(names
        .filter(|name| cluster_model::Name::new(name).is_ok())
        .collect())
}

pub(super) fn directory_of(vm: &str) -> String {
    format!("{ROOT}/{vm}")
}

pub(crate) fn of_vm(files: VolumeFiles, vm: &str) -> vm_backup::Repository {
    let directory = directory_of(vm);
    vm_backup::Repository::new(VmDirectory { files, directory })
}

pub(crate) fn retention(retention: Retention) -> vm_backup::Retention {
    vm_backup::Retention {
        last: retention.last,
        daily: retention.daily,
        weekly: retention.weekly,
        monthly: retention.monthly,
    }
}

struct VmDirectory {
    files: VolumeFiles,
    directory: String,
}

impl VmDirectory {
    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }
}

#[async_trait]
impl Directory for VmDirectory {
    async fn list(&self) -> io::Result<Vec<(String, u64)>> {
        self.files.list(&self.directory).await
    }

    async fn read(&self, name: &str, offset: u64, length: u32) -> io::Result<Bytes> {
        self.files.read(&self.path(name), offset, length).await
    }

    async fn write(&self, name: &str, chunks: Chunks) -> io::Result<()> {
        self.files.write(&self.path(name), chunks).await
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.files.rename(&self.path(from), to).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.files.remove(&self.path(name)).await
    }
}
