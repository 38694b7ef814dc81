//! API calls that manage VM snapshots and read their disk contents.

use std::time::Duration;

use cluster_model::replicated::level::TEMPORARY_SNAPSHOTS;
use cluster_model::storage::snapshots::check_description;
use cluster_model::{
    ClusterState, Command, NodeId, Snapshot, SnapshotChange, SnapshotId, SnapshotKind, Vm,
};
use proto::admin::admin_client::AdminClient;
use proto::admin::{
    SnapshotAction, VmBackupPart, VmBackupRequest, VmReply, VmResizeRequest, VmSnapshotRequest,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::api::admin::backend::Wanted;
use crate::api::admin::error::{invalid, name, rejected, status};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, Answers, parse_change, vm_named};
use crate::api::admin::views;
use crate::resources::host::broker::DiskPart;

/// After this time, snapshots are listed without their sizes.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(5);

pub(in crate::api::admin) fn snapshot_named<'s>(
    vm: &'s Vm,
    text: &str,
) -> Result<&'s Snapshot, Status> {
    let mut wanted = vm.snapshots.iter().filter(|known| !known.deleted);
    let found = wanted.find(|known| known.name.as_str() == text);
    found.ok_or_else(|| {
        status(
            Code::NotFound,
            "E-NOTFOUND",
            format!(
                "{0} has no snapshot {text}; see: clusterctl vm snapshot list {0}",
                vm.name
            ),
        )
    })
}

impl AdminService {
    pub(in crate::api::admin) async fn vm_snapshot(
        &self,
        principal: &Principal,
        request: VmSnapshotRequest,
    ) -> Result<VmReply, Status> {
        if request.action() == SnapshotAction::Measure {
            return self.measure_snapshots(principal, request).await;
        }
        let change = parse_change(principal, request.change.clone())?;
        let state = self.cluster_state()?;
        let vm = vm_named(principal, &state, &request.name)?;
        let describe = |snapshot| Command::Snapshot {
            vm: vm.id,
            change: SnapshotChange::Describe {
                snapshot,
                description: request.description.clone(),
            },
        };
        let takes = matches!(
            request.action(),
            SnapshotAction::Take | SnapshotAction::TakeWithMemory
        );
        let describes = takes && !request.description.is_empty();
        if describes {
            // A description that would be refused must not leave a snapshot behind.
            check_description(&request.description)
                .and_then(|()| state.may_write(&describe(SnapshotId(0))))
                .map_err(|why| rejected(&state, &why))?;
        }
        if self.answered(&change)?.is_none() {
            let snapshot = || snapshot_named(vm, &request.snapshot).map(|known| known.id);
            // A backup's first snapshot tracks changes. Cleaning up before it frees room for both.
            if request.temporary || request.changes_only {
                for snapshot in vm.abandoned_snapshots(self.backend.wall_ms()) {
                    let command = Command::Snapshot {
                        vm: vm.id,
                        change: SnapshotChange::Delete { snapshot },
                    };
                    self.propose_part(&change, &snapshot.to_string(), command)
                        .await?;
                }
            }
            let temporary =
                request.temporary && !request.changes_only && state.level >= TEMPORARY_SNAPSHOTS;
            let wanted = match request.action() {
                SnapshotAction::Take if temporary => SnapshotChange::TakeTemporary {
                    name: name(&request.snapshot)?,
                },
                SnapshotAction::Take => SnapshotChange::Take {
                    name: name(&request.snapshot)?,
                    keeps: if request.changes_only {
                        SnapshotKind::Changes
                    } else {
                        SnapshotKind::Contents
                    },
                },
                SnapshotAction::Delete => SnapshotChange::Delete {
                    snapshot: snapshot()?,
                },
                SnapshotAction::Revert => SnapshotChange::Revert {
                    snapshot: snapshot()?,
                },
                SnapshotAction::TakeWithMemory => SnapshotChange::TakeWithMemory {
                    name: name(&request.snapshot)?,
                },
                SnapshotAction::Resume => SnapshotChange::Resume {
                    snapshot: snapshot()?,
                },
                SnapshotAction::Stay => SnapshotChange::Stay,
                SnapshotAction::Unknown | SnapshotAction::Measure => {
                    return Err(invalid("`action`: expected take, delete or revert"));
                }
            };
            let command = Command::Snapshot {
                vm: vm.id,
                change: wanted,
            };
            self.propose(&change, command).await?;
        }
        if let Some((index, _)) = self.answered(&change)?.filter(|_| describes) {
            let command = describe(SnapshotId::of(index));
            self.propose_part(&change, "description", command).await?;
        }
        self.vm_reply(vm.id).await
    }

    /// Describes a VM with all of its snapshots, deleted ones included, and their sizes if the storage answers.
    async fn measure_snapshots(
        &self,
        principal: &Principal,
        mut request: VmSnapshotRequest,
    ) -> Result<VmReply, Status> {
        let state = self.cluster_state()?;
        let vm = vm_named(principal, &state, &request.name)?;
        request.name = views::vm_reference(&state, vm.id);
        let me = self.backend.node().ok().and_then(|node| node.member());
        let reaches = |node: NodeId| {
            let mut volumes = vm.disks.iter().map(|disk| state.volumes.get(&disk.volume));
            volumes.all(|volume| volume.is_some_and(|volume| volume.reaches(node)))
        };
        let is_local = me.is_some_and(|member| reaches(member.me.node));
        if !is_local
            && !vm.snapshots.is_empty()
            && let Some(node) = state.merging_node(vm).filter(|node| reaches(*node))
            && let Some(reply) = self.measure_on(node, principal, request).await
        {
            return Ok(reply);
        }
        let (state, mut all) = (&*state, vm.clone());
        for snapshot in &mut all.snapshots {
            snapshot.deleted = false;
        }
        let listed = views::snapshots(state, &all).into_iter().zip(&vm.snapshots);
        let listed = listed.map(|(mut view, snapshot)| async move {
            view.deleting = snapshot.deleted;
            if is_local {
                view.used_bytes = self.used_bytes(state, vm, snapshot).await;
            }
            view
        });
        let snapshots = futures::future::join_all(listed.collect::<Vec<_>>()).await;
        let mut reply = self.vm_reply(vm.id).await?;
        if let Some(view) = &mut reply.vm {
            view.snapshots = snapshots;
        }
        Ok(reply)
    }

    async fn used_bytes(&self, state: &ClusterState, vm: &Vm, snapshot: &Snapshot) -> Option<u64> {
        let broker = self.backend.broker().ok()?;
        broker.measure(state, vm.id, snapshot).await.ok()
    }

    /// Forwards the request to a node that reaches the VM's volumes.
    async fn measure_on(
        &self,
        node: NodeId,
        principal: &Principal,
        request: VmSnapshotRequest,
    ) -> Option<VmReply> {
        let channel = self.backend.node().ok()?.node_channel(node).ok()?;
        let mut forwarded = tonic::Request::new(request);
        principal.forward_credentials(forwarded.metadata_mut());
        let mut client = AdminClient::new(channel);
        let reply = tokio::time::timeout(MEASURE_TIMEOUT, client.vm_snapshot(forwarded));
        Some(reply.await.ok()?.ok()?.into_inner())
    }

    pub(in crate::api::admin) async fn vm_resize(
        &self,
        principal: &Principal,
        request: VmResizeRequest,
    ) -> Result<VmReply, Status> {
        let change = parse_change(principal, request.change)?;
        let state = self.cluster_state()?;
        let known = vm_named(principal, &state, &request.name)?;
        let vm = known.id;
        if self.answered(&change)?.is_none() {
            self.check_monitor_resizes(known).await?;
            let command = Command::GrowDisk {
                vm,
                disk: request.disk,
                size_bytes: request.size_bytes,
            };
            self.propose(&change, command).await?;
        }
        self.prepared_reply(vm).await
    }

    /// Refuses a resize that would wait for another monitor, and block snapshots and backups meanwhile.
    async fn check_monitor_resizes(&self, vm: &Vm) -> Result<(), Status> {
        let mut snapshots = vm.snapshots.iter();
        let has_snapshots = snapshots.any(|it| it.keeps == SnapshotKind::Contents && !it.deleted);
        let Some(owner) = vm.ownership.owner.filter(|_| has_snapshots) else {
            return Ok(());
        };
        let soft = self.backend.soft_of(&[vm.id]).await;
        match soft.monitor(owner, vm.id) {
            Some(monitor) if !monitor.follows_snapshot_layouts => Err(status(
                Code::FailedPrecondition,
                "E-REFUSED",
                "the VM's monitor is too old to resize a disk that has snapshots; migrate or restart the VM",
            )),
            _ => Ok(()),
        }
    }

    pub(in crate::api::admin) async fn vm_backup(
        &self,
        principal: &Principal,
        request: VmBackupRequest,
    ) -> Result<Answers<VmBackupPart>, Status> {
        let (wanted, request) = self.wanted_part(principal, request)?;
        let parts = self.backend.disk_parts(principal, wanted, request).await?;
        Ok(Box::pin(ReceiverStream::new(parts)))
    }

    /// Resolves a request to a snapshot, a disk and an offset.
    pub(in crate::api::admin) fn wanted_part(
        &self,
        principal: &Principal,
        request: VmBackupRequest,
    ) -> Result<(Wanted, VmBackupRequest), Status> {
        let state = self.cluster_state()?;
        let vm = vm_named(principal, &state, &request.name)?;
        let snapshot = snapshot_named(vm, &request.snapshot)?;
        if snapshot.keeps == SnapshotKind::Changes || !snapshot.taken {
            return Err(invalid(format!(
                "{} only tracks changes, or has not been taken yet",
                snapshot.name
            )));
        }
        let since = match request.since.as_str() {
            "" => None,
            text => {
                let since = snapshot_named(vm, text)?;
                // A snapshot with contents stops tracking changes when the next one is taken.
                if since.keeps != SnapshotKind::Changes || !since.taken || since.id >= snapshot.id {
                    return Err(invalid(format!(
                        "{text} does not track the changes up to {}",
                        snapshot.name
                    )));
                }
                Some(since.id)
            }
        };
        let disk = request.disk as usize;
        if disk >= snapshot.disk_bytes.len() {
            return Err(invalid(format!("{} has no disk {disk}", vm.name)));
        }
        let wanted = Wanted {
            vm: vm.id,
            part: DiskPart {
                disk,
                snapshot: snapshot.id,
                since,
                offset: request.offset,
            },
        };
        Ok((wanted, request))
    }
}
