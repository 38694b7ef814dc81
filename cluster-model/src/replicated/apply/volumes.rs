//! Applies the commands that add, redirect and remove volumes.

use super::migrations::is_ticket;
use super::{Applied, Entry, name_taken};
use crate::feature_levels::{FILE_RECORDS, SAFE_DEFAULTS};
use crate::ids::{Name, NodeId, VolumeId};
use crate::replicated::event::AlertKind;
use crate::replicated::event::{Object, Severity, Why};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::settings::SETTLE_MS_MAX;
use crate::replicated::state::{Backing, ClusterState, Liveness, Redirect, Volume};
use crate::text::text;

/// The longest address or identity of a volume, bytes.
const URL_BYTES_MAX: usize = 2_048;

/// Bounds a volume's CA certificates, which are in every Raft snapshot and in the configuration of each VM on the
/// volume.
const TLS_CA_BYTES_MAX: usize = 16 << 10;

pub(super) fn check_limits(volume: &Volume) -> Result<(), Rejection> {
    if volume.url.len() > URL_BYTES_MAX || volume.uuid.len() > URL_BYTES_MAX {
        return Err(Rejection::TooLarge {
            what: text!(LimitVolumeUrl).into(),
            max: URL_BYTES_MAX as u64,
        });
    }
    if volume
        .tls_ca
        .as_ref()
        .is_some_and(|authority| authority.len() > TLS_CA_BYTES_MAX)
    {
        return Err(Rejection::TooLarge {
            what: text!(LimitVolumeCa).into(),
            max: TLS_CA_BYTES_MAX as u64,
        });
    }
    if volume.settle_ms > SETTLE_MS_MAX {
        return Err(Rejection::TooLarge {
            what: text!(LimitSettleTime).into(),
            max: u64::from(SETTLE_MS_MAX),
        });
    }
    Ok(())
}

impl ClusterState {
    /// Whether no node reaches a volume.
    pub(super) fn is_unreachable(&self, volume: VolumeId) -> bool {
        self.alerts
            .iter()
            .any(|it| it.kind == AlertKind::VolumeSilent(volume))
            || self
                .volumes
                .get(&volume)
                .is_some_and(|it| it.is_orphan(self))
    }

    /// Reattaches a volume whose nodes were all removed, keeping its disks.
    fn attach_again(&mut self, entry: &mut Entry<'_>, id: VolumeId, found: Volume) -> Applied {
        if let Some(known) = self.volumes.get_mut(&id) {
            *known = Volume {
                id: known.id,
                name: known.name.clone(),
                ..found.clone()
            };
        }
        self.rescan_lun(entry.index, id);
        self.note(
            entry,
            Severity::Info,
            vec![Object::Volume(id)],
            "volume.attached",
            text!(VolumeReattached, volume = found.name),
            None,
        );
        Ok(Outcome::Volume(id))
    }

    pub(super) fn add_volume(&mut self, entry: &mut Entry<'_>, volume: Volume) -> Applied {
        for node in &volume.nodes {
            self.node(*node)?;
        }
        let same = |known: &&Volume| known.uuid == volume.uuid && known.name == volume.name;
        let known = self.volumes.values().find(same);
        let again = known
            .filter(|known| known.is_orphan(self))
            .map(|known| known.id);
        if again.is_none() {
            if self.volume_named(&volume.name).is_some() {
                return Err(name_taken("volume", &volume.name));
            }
            let mut volumes = self.volumes.values();
            let same = |known: &&Volume| known.uuid == volume.uuid || known.is_same_device(&volume);
            if let Some(known) = volumes.find(same) {
                return Err(Rejection::BadSpec {
                    field: "url".into(),
                    problem: text!(StorageTaken, name = known.name, url = known.url),
                });
            }
        }
        check_limits(&volume)?;
        if let Some(problem) = self.passed_lun_conflict(&volume.url) {
            return super::specs::bad("url", problem);
        }
        if let Some(id) = again {
            return self.attach_again(entry, id, volume);
        }
        let id = volume.id;
        self.note(
            entry,
            Severity::Info,
            vec![Object::Volume(id)],
            "volume.added",
            text!(
                VolumeAdded,
                volume = volume.name,
                url = volume.url,
                class = volume.fence.as_str(),
                tls = match volume.tls_ca {
                    Some(_) => text!(TlsRequired),
                    None => "",
                }
            ),
            None,
        );
        self.volumes.insert(id, volume);
        self.rescan_lun(entry.index, id);
        Ok(Outcome::Volume(id))
    }

    /// Routes a node's storage traffic through another node, or directly again.
    pub(super) fn redirect(
        &mut self,
        entry: &mut Entry<'_>,
        (id, node): (VolumeId, NodeId),
        through: Option<NodeId>,
        ticket: &str,
        why: &Why,
    ) -> Applied {
        let node_name = self.node(node)?.name.clone();
        let bad = |field: &str, problem: &str| Rejection::BadSpec {
            field: field.into(),
            problem: problem.into(),
        };
        let relay = match through {
            None => None,
            Some(through) if through == node => {
                return Err(bad("through", text!(RelayIsSameNode)));
            }
            Some(through) => Some(self.node(through)?.clone()),
        };
        let Some(volume) = self.volumes.get_mut(&id) else {
            return Err(Rejection::Unknown {
                kind: "volume".into(),
                what: id.to_string(),
            });
        };
        let (severity, kind, detail) = if let Some(relay) = relay {
            if !volume.can_be_redirected() {
                return Err(bad("volume", text!(VolumeNotRelayable)));
            }
            if !is_ticket(ticket) {
                return Err(bad("ticket", text!(InvalidRelayTicket)));
            }
            if relay.liveness != Liveness::Up || volume.redirected.contains_key(&relay.id) {
                return Err(bad("through", text!(RelayLacksPath)));
            }
            let way = Redirect {
                through: relay.id,
                ticket: ticket.to_owned(),
                since_ms: entry.at_ms,
            };
            volume.redirected.insert(node, way);
            let detail = text!(
                Redirected,
                node_name,
                volume = volume.name,
                relay = relay.name
            );
            (Severity::Warn, "volume.redirected", detail)
        } else if volume.redirected.remove(&node).is_some() {
            let detail = text!(RedirectEnded, node_name, volume = volume.name);
            (Severity::Info, "volume.direct", detail)
        } else {
            return Ok(Outcome::Nothing);
        };
        let objects = vec![Object::Volume(id), Object::Node(node)];
        self.note(entry, severity, objects, kind, detail, Some(why.clone()));
        Ok(Outcome::Nothing)
    }

    pub(super) fn remove_volume(&mut self, entry: &mut Entry<'_>, volume: VolumeId) -> Applied {
        let Some(known) = self.volumes.get(&volume) else {
            return Err(Rejection::Unknown {
                kind: "volume".into(),
                what: volume.to_string(),
            });
        };
        let name = known.name.clone();
        let images = self.images.iter();
        let images =
            images.filter(|(name, image)| image.volume == volume && !self.serves_only_trash(name));
        let images = images.map(|(name, image)| {
            let users = image
                .is_retired(name)
                .then(|| self.image_users(name, |_| true));
            match users.flatten() {
                Some(users) => text!(RetiredImageLabel, users),
                None => text!(ImageLabel, name),
            }
        });
        let users: Vec<String> = self
            .vms
            .records()
            .filter(|vm| {
                let coming = self.active_migration(vm.id).map(|known| known.disks.iter());
                let mut disks = vm.held_disks().chain(coming.into_iter().flatten());
                disks.any(|disk| disk.volume == volume)
            })
            .map(|vm| vm.name.to_string())
            .chain(images)
            .collect();
        if !users.is_empty() {
            return Err(Rejection::VolumeInUse {
                volume: name,
                vms: users.join(", "),
            });
        }
        self.check_not_lent(volume)?;
        // Nothing would keep the file's image from being deleted.
        let mut kept = self
            .leftovers
            .values()
            .filter(|it| it.volume == volume && it.keep && it.trash.is_none());
        if let Some(file) = kept.find(|it| {
            self.level >= FILE_RECORDS
                && (it.backing.is_some() || self.adopted_map(volume, &it.path).is_some())
        }) && !self.is_unreachable(volume)
        {
            return super::specs::bad(
                text!(FieldVolume),
                text!(KeptFileNeedsImage, path = file.path, volume = name),
            );
        }
        if self.level >= SAFE_DEFAULTS {
            self.check_no_dependants(volume, &name)?;
        }
        self.forget_images_on(volume);
        self.volumes.remove(&volume);
        self.luns.remove(&volume);
        self.accounts.remove(&volume);
        self.volume_servers.remove(&volume);
        self.abandon_noout_flags(entry);
        self.remotes.shares.remove(&volume);
        let mut left = self.forget_files_on(volume).unwrap_or_default();
        self.release_retired_images(entry);
        if self.settings.backup_volume == name.as_str() {
            self.settings.backup_volume.clear();
            left.push_str(text!(BackupVolumeRemoved));
        }
        self.note(
            entry,
            Severity::Info,
            vec![Object::Volume(volume)],
            "volume.removed",
            format!("{name}{left}"),
            None,
        );
        Ok(Outcome::Nothing)
    }

    /// Refuses a removal that would end scheduled backups, or let the image of a disk in the trash be deleted.
    fn check_no_dependants(&self, id: VolumeId, volume: &Name) -> Result<(), Rejection> {
        if self.settings.backup_volume == volume.as_str() {
            return super::specs::bad(text!(FieldVolume), text!(VolumeHasClusterBackups, volume));
        }
        let mut schedules = self.operations.schedules.iter();
        if let Some((schedule, _)) = schedules.find(|(_, it)| it.spec.volume == id) {
            let problem = text!(VolumeHasSchedule, volume, schedule);
            return super::specs::bad(text!(FieldVolume), problem);
        }
        for (file, _) in self.trash_on(id).filter(|_| !self.is_unreachable(id)) {
            if let Some(Backing { image, .. }) = file.backing.as_deref()
                && (self.images.get(image)).is_some_and(|it| !it.is_retired(image))
            {
                let problem = text!(TrashedFileNeedsImage, path = file.path, volume, image);
                return super::specs::bad(text!(FieldVolume), problem);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::ids::{NodeId, VmId};
    use crate::replicated::command::Command;
    use crate::replicated::rejection::Rejection;
    use crate::replicated::reply::Outcome;
    use crate::replicated::state::{Desired, DiskSource, DiskSpec, FenceClass};
    use crate::scheduling::drain::{self, Step};
    use crate::scheduling::fleet::Observed;
    use crate::scheduling::placement::preflight;
    use crate::testing::{World, name, spec};

    const BYTES: u64 = 1 << 30;

    fn device(label: &str, id: &str, nodes: &[u64]) -> Command {
        Command::AddVolume {
            name: name(label),
            url: format!("dev:/dev/disk/by-id/{label}?id={id}"),
            uuid: label.into(),
            fence: FenceClass::None,
            settle_ms: 0,
            size_bytes: BYTES,
            nodes: nodes.iter().copied().map(NodeId).collect(),
            tls_ca: None,
        }
    }

    fn on(vm: &str, volume: &str, disk: impl FnOnce(&mut DiskSpec)) -> Command {
        let mut asked = DiskSpec::new(name(volume), String::new(), 0);
        disk(&mut asked);
        Command::CreateVm {
            name: name(vm),
            spec: spec(64),
            disks: vec![asked],
            desired: Desired::Stopped,
        }
    }

    fn created(world: &mut World, command: Command) -> VmId {
        match world.done(command) {
            Outcome::Vm(vm) => vm,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn device_belongs_to_one_vm_and_is_kept() {
        let mut world = World::new(2, 1_024);
        world.done(device("lun-7", "naa.7", &[]));
        let db = created(&mut world, on("db", "lun-7", |_| ()));
        assert_eq!(world.vm(db).disks[0].size_bytes, BYTES);
        assert!(world.vm(db).disks_made(), "nothing is ever made on it");
        let second = world.refused(on("web", "lun-7", |_| ())).to_string();
        assert!(second.contains("db already uses"), "{second}");
        let keep_disks = false;
        world.done(Command::DeleteVm { vm: db, keep_disks });
        assert!(
            world.state.leftovers.is_empty(),
            "there is no file to delete"
        );
        let detail = crate::worded(&world.state.events.back().expect("an event").detail);
        assert!(detail.contains("lun-7 keeps its content"), "{detail}");
        created(
            &mut world,
            on("web", "lun-7", |disk| disk.size_bytes = BYTES / 2),
        );
    }

    #[test]
    fn invalid_device_disks_are_rejected() {
        let mut world = World::new(2, 1_024);
        world.done(device("lun-7", "naa.7", &[]));
        let image = DiskSource::Image("/img".into());
        for (asked, word) in [
            (
                on("a", "lun-7", |disk| disk.size_bytes = BYTES + 512),
                "has 1073741824",
            ),
            (
                on("a", "lun-7", |disk| disk.path = "a.raw".into()),
                "no files",
            ),
            (on("a", "lun-7", |disk| disk.source = image), "yourself"),
        ] {
            let refused = world.refused(asked).to_string();
            assert!(refused.contains(word), "{refused}");
        }
    }

    #[test]
    fn device_cannot_be_added_twice() {
        let mut world = World::new(3, 1_024);
        world.done(device("here", "size-512", &[1]));
        world.done(device("there", "size-512", &[2]));
        let again = world
            .refused(device("again", "size-512", &[2, 3]))
            .to_string();
        assert!(again.contains("`there` already"), "{again}");
        let everywhere = world.refused(device("again", "size-512", &[]));
        assert!(everywhere.to_string().contains("`here` already"));
    }

    #[test]
    fn migration_needs_access_to_the_device() {
        let mut world = World::new(3, 1_024);
        world.done(device("lun-7", "naa.7", &[1, 2]));
        let vm = created(&mut world, on("db", "lun-7", |_| ()));
        world.desire(vm, Desired::Running);
        let state = &world.state;
        let refusals = |to| {
            let nodes = (&state.nodes[&NodeId(1)], &state.nodes[&NodeId(to)]);
            let checks = preflight(state, world.vm(vm), nodes.0, nodes.1);
            let refused = checks.filter_map(|(_, result)| result.err());
            refused.collect::<Vec<Rejection>>()
        };
        assert_eq!(refusals(2), []);
        let message = refusals(3)[0].in_words(state);
        assert_eq!(
            message,
            "`lun-7` is the device /dev/disk/by-id/lun-7 of n1, n2, which n3 cannot reach; a pass-through disk can migrate only between nodes that both reach it"
        );
    }

    #[test]
    fn drain_explains_a_pinning_device() {
        let mut world = World::new(2, 1_024);
        world.done(device("disk-1", "naa.1", &[1]));
        let vm = created(&mut world, on("db", "disk-1", |_| ()));
        world.desire(vm, Desired::Running);
        world.start(vm, NodeId(1));
        world.activate(vm);
        let observed = Observed::default();
        let plan = drain::plan(&world.state, NodeId(1), &observed, 1 << 30, None).expect("a plan");
        let Step::Stays { reason } = &plan.machines[0].step else {
            panic!("{plan:?}");
        };
        assert!(
            reason.contains("a pass-through disk can migrate only"),
            "{reason}"
        );
    }
}
