//! Lists everything that a cluster says it can still recover.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use proto::admin::admin_client::AdminClient;
use proto::admin::operations_client::OperationsClient;
use proto::admin::replicas_client::ReplicasClient;
use proto::admin::templates_client::TemplatesClient;
use proto::admin::{
    FileState, ReplicaListRequest, Retention, ScheduleListRequest, SnapshotScheduleListRequest,
    TrashListRequest, VmBackupListRequest, VmListRequest, VolumeFilesRequest, VolumeListRequest,
};
use tonic::transport::Channel;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A disk's file, wherever it is.
    File,
    Snapshot,
    Backup,
    RecoveryPoint,
    /// One `keep` rule of a schedule. Without it, the next run deletes what it has kept.
    Rule(&'static str),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// In use. For a file, the number is the ID of its VM.
    Live(u64),
    Retained,
    /// The number tells one deletion from another of the same name.
    Trashed(u64),
}

#[derive(Clone, Debug)]
pub struct Item {
    pub kind: Kind,
    pub place: Place,
    /// The names by which a request can select it: its own, and its VM's.
    pub names: Vec<String>,
    /// Whether a schedule's rules decide when it goes.
    pub is_scheduled: bool,
    /// The stated end of its time in the trash.
    pub expires: Option<Instant>,
}

#[derive(Debug, Default)]
pub struct Inventory {
    /// By a description that identifies the item.
    pub items: BTreeMap<String, Item>,
    pub trash_retention: Duration,
}

impl Inventory {
    /// Asks the node at `socket`. The tests' clusters are small enough for one page of each list.
    pub async fn take(socket: &Path) -> anyhow::Result<Inventory> {
        let channel = proto::unix::channel(socket.to_owned());
        let mut inventory = Inventory::default();
        inventory.add_vms(&channel).await?;
        inventory.add_volumes(&channel).await?;
        inventory.add_rules(&channel).await?;
        inventory.add_points(&channel).await?;
        Ok(inventory)
    }

    fn add(&mut self, key: String, kind: Kind, place: Place, names: &[&String]) -> &mut Item {
        let names = names.iter().filter(|it| !it.is_empty());
        let item = Item {
            kind,
            place,
            names: names.map(|it| it.to_string()).collect(),
            is_scheduled: false,
            expires: None,
        };
        self.items.entry(key).insert_entry(item).into_mut()
    }

    async fn add_vms(&mut self, channel: &Channel) -> anyhow::Result<()> {
        let mut admin = AdminClient::new(channel.clone());
        let reply = admin.vm_list(VmListRequest::default()).await?;
        for vm in reply.into_inner().vms {
            for disk in &vm.disks {
                let key = file(&disk.volume, &disk.path);
                self.add(key, Kind::File, Place::Live(vm.id), &[&vm.name, &disk.path]);
            }
            // A replica's snapshots are its recovery points.
            let snapshots = vm.snapshots.iter().filter(|_| vm.replica_of.is_none());
            let snapshots = snapshots.filter(|it| !it.temporary && !it.changes_only);
            for it in snapshots.filter(|it| it.taken && !it.deleting) {
                let key = format!("the snapshot {} of VM {}", it.name, vm.id);
                self.add(key, Kind::Snapshot, Place::Live(it.id), &[&vm.name])
                    .is_scheduled = !it.schedule.is_empty();
            }
        }
        Ok(())
    }

    async fn add_volumes(&mut self, channel: &Channel) -> anyhow::Result<()> {
        let mut admin = AdminClient::new(channel.clone());
        let volumes = admin.volume_list(VolumeListRequest {}).await?;
        for volume in volumes.into_inner().volumes {
            let request = VolumeFilesRequest {
                name: volume.name.clone(),
                ..Default::default()
            };
            let files = admin.volume_files(request).await?.into_inner().files;
            for it in files.iter().filter(|it| it.state() == FileState::Kept) {
                let key = file(&volume.name, &it.path);
                self.add(key, Kind::File, Place::Retained, &[&it.path]);
            }
            // Only these kinds of volume can hold backups.
            if ["nfs", "dir", "smb"].map(|it| volume.url.starts_with(it)) != [false; 3] {
                self.add_backups(channel, &volume.name).await?;
            }
        }
        let asked = Instant::now();
        let trash = admin.trash_list(TrashListRequest::default()).await?;
        let trash = trash.into_inner();
        self.trash_retention = Duration::from_secs(trash.retention_s.into());
        for it in &trash.files {
            let (key, place) = (file(&it.volume, &it.path), Place::Trashed(it.deletion));
            let kind = if it.reason == "snapshot" {
                Kind::Snapshot
            } else {
                Kind::File
            };
            self.add(key, kind, place, &[&it.vm, &it.path]).expires =
                Some(expiry(asked, it.expires_in_s));
        }
        Ok(())
    }

    async fn add_backups(&mut self, channel: &Channel, volume: &str) -> anyhow::Result<()> {
        let mut operations = OperationsClient::new(channel.clone());
        for trashed in [false, true] {
            let request = VmBackupListRequest {
                from: volume.into(),
                trashed,
                ..Default::default()
            };
            let asked = Instant::now();
            let reply = operations.vm_backup_list(request).await?;
            for it in reply.into_inner().backups {
                let key = format!("the backup {} on {volume}", it.name);
                let trash = it.trashed.as_ref();
                let place = trash.map_or(Place::Live(0), |it| Place::Trashed(it.deleted_at_ms));
                let item = self.add(key, Kind::Backup, place, &[&it.vm, &it.name]);
                item.is_scheduled = !it.schedule.is_empty();
                item.expires = trash.map(|it| expiry(asked, it.expires_in_s));
            }
        }
        Ok(())
    }

    async fn add_rules(&mut self, channel: &Channel) -> anyhow::Result<()> {
        let mut add = |what: &str, name: String, keep: Option<Retention>| {
            let keep = keep.unwrap_or_default();
            let counts = [keep.last, keep.daily, keep.weekly, keep.monthly];
            let rules = ["last", "daily", "weekly", "monthly"].into_iter();
            for (rule, _) in rules.zip(counts).filter(|(_, count)| *count > 0) {
                let key = format!("the {what} that `--keep-{rule}` of the schedule {name} keeps");
                self.add(key, Kind::Rule(rule), Place::Live(0), &[&name]);
            }
        };
        let mut operations = OperationsClient::new(channel.clone());
        let reply = operations.schedule_list(ScheduleListRequest {}).await?;
        for it in reply.into_inner().schedules {
            add("backups", it.name, it.spec.and_then(|it| it.retention));
        }
        let mut templates = TemplatesClient::new(channel.clone());
        let request = SnapshotScheduleListRequest {};
        let reply = templates.snapshot_schedule_list(request).await?;
        for it in reply.into_inner().schedules {
            add("snapshots", it.name, it.spec.and_then(|it| it.retention));
        }
        Ok(())
    }

    /// New points replace old ones, so the promise is their number, up to what the retention keeps.
    async fn add_points(&mut self, channel: &Channel) -> anyhow::Result<()> {
        let mut replicas = ReplicasClient::new(channel.clone());
        let reply = replicas.replica_list(ReplicaListRequest::default()).await?;
        for listed in reply.into_inner().replicas {
            let request = ReplicaListRequest { vm: listed.vm };
            for it in replicas.replica_list(request).await?.into_inner().replicas {
                let keep = it.retention.and_then(|it| it.keep).unwrap_or(0).max(1);
                for number in 1..=it.points.len().min(keep as usize) {
                    let key = format!("recovery point {number} of {}", it.vm);
                    self.add(key, Kind::RecoveryPoint, Place::Live(0), &[&it.vm]);
                }
            }
        }
        Ok(())
    }
}

fn file(volume: &str, path: &str) -> String {
    format!("the file {path} on {volume}")
}

/// The earliest end that an answer allows, because it is rounded to seconds.
fn expiry(asked: Instant, left_s: u32) -> Instant {
    asked + Duration::from_secs(left_s.saturating_sub(1).into())
}
