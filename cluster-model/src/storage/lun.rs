//! Decides what one host of a shared LUN may write, and what it has to do next.
//!
//! The storage broker and the simulation both act on these decisions. A host's copy of the record may be old. That is
//! safe, because nothing that it holds passes on before it has drained its writes, or the array refuses them.

mod difference;

use std::collections::BTreeSet;

pub use self::difference::LunDifference;
use crate::ids::{LogIndex, NodeId, Token, VmId, VolumeId};
pub use crate::replicated::command::{FoundFile, LunStep};
use crate::replicated::state::{ClusterState, Disk, Vm, VolumeKind};
pub use crate::replicated::state::{
    FileStage, HostKey, LunFile, LunFileId, LunHost, LunRecord, SegmentSet, Standing,
};

/// The answer to a request for a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The host may write, unless it has offered to unlock what it got at this entry.
    Held {
        since: LogIndex,
    },
    /// The host may read, and must lock the file to write.
    Unheld,
    /// The file has this other token.
    Refused {
        token: Token,
    },
    Missing,
}

/// Work that the record asks of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Duty {
    /// Preempt the key if the LUN is fenced, wait for its accepted writes, and report [`LunStep::Evicted`].
    Evict(HostKey),
    /// Check the evicted key's pool on the LUN, and report [`LunStep::Reclaimed`].
    Reclaim(HostKey),
    /// Drain the writes to a file that another host wants, and report [`LunStep::Unlock`].
    Yield(LunFileId),
    /// Drain the writes to a file, delete it on the LUN, and report [`LunStep::Deleted`].
    Delete(LunFileId),
    /// Propose [`LunStep::Keep`].
    Keep,
    Scan,
    /// Format the LUN up to [`LunRecord::common_capacity`], and report [`LunStep::Grown`].
    Grow,
}

impl LunRecord {
    /// Decides on a request that the host with `key` has received under `token`.
    pub fn access(&self, key: HostKey, file: LunFileId, token: Token) -> Access {
        match self.file(file).filter(|file| !file.is_deleted()) {
            None => Access::Missing,
            Some(file) if file.token != token => Access::Refused { token: file.token },
            Some(file) if file.holder == Some(key) && self.is_member(key) => Access::Held {
                since: file.held_since,
            },
            Some(_) => Access::Unheld,
        }
    }

    /// Lists the work of a member. Several hosts may get the same duty, and the first report counts.
    pub fn duties(&self, key: HostKey, is_fenced: bool) -> Vec<Duty> {
        let mut duties = Vec::new();
        if !self.is_member(key) {
            return duties;
        }
        for (other, host) in &self.hosts {
            if host.standing.can_be_evicted(is_fenced) {
                duties.push(Duty::Evict(*other));
            } else if host.standing == Standing::Evicted && !self.is_deleting() {
                duties.push(Duty::Reclaim(*other));
            }
        }
        let is_quiet = self
            .hosts
            .values()
            .all(|it| it.standing == Standing::Member);
        // A host without a size cannot reach the LUN. As the keeper, it would block the growth until its paths return.
        let has_size = self.sized_hosts().any(|(other, _)| *other == key);
        match (self.keeper, self.is_scanned) {
            (None, false) if is_quiet => duties.push(Duty::Keep),
            (None, true) if has_size && self.common_capacity() > self.segments => {
                duties.push(Duty::Keep)
            }
            (Some(keeper), false) if keeper == key && is_quiet => duties.push(Duty::Scan),
            (Some(keeper), true) if keeper == key => duties.push(Duty::Grow),
            _ => {}
        }
        let held = self.files.values().filter(|file| file.holder == Some(key));
        for file in held.filter(|_| self.is_scanned) {
            if file.is_deleted() {
                duties.push(Duty::Delete(file.id));
            } else if file.successor.is_some() {
                duties.push(Duty::Yield(file.id));
            }
        }
        duties
    }

    /// The segments that every member can reach. A host learns of a larger LUN only when it is rescanned.
    pub fn common_capacity(&self) -> u32 {
        self.sized_hosts()
            .map(|(_, it)| it.capacity)
            .min()
            .unwrap_or(0)
    }

    /// Lists the members that keep the LUN from growing to the size that another member sees.
    pub fn smaller_hosts(&self) -> impl Iterator<Item = (HostKey, NodeId)> {
        let largest = self.sized_hosts().map(|(_, it)| it.capacity).max();
        self.sized_hosts()
            .filter(move |(_, host)| Some(host.capacity) < largest)
            .map(|(key, host)| (*key, host.node))
    }

    /// A host that cannot reach the LUN has no size, and must not keep the others from growing it.
    fn sized_hosts(&self) -> impl Iterator<Item = (&HostKey, &LunHost)> {
        let hosts = self.hosts.iter();
        hosts.filter(|(_, host)| host.standing == Standing::Member && host.capacity > 0)
    }

    /// Whether the LUN is full, and the host neither holds nor awaits a file that could use its pool.
    pub fn wants_pool_of(&self, key: HostKey) -> bool {
        self.free.is_empty()
            && !self.may_be_writing(key)
            && self.files.values().all(|it| it.successor != Some(key))
    }

    /// Returns the step with which a node that has no write in flight replaces its keys.
    pub fn join_step(&self, node: NodeId) -> LunStep {
        let own = self.hosts.iter().filter(|(_, host)| host.node == node);
        LunStep::Join {
            drained: own.map(|(key, _)| *key).collect(),
        }
    }

    /// Selects the registered keys to preempt. The record must have been confirmed *after* the keys were read. A key
    /// that was registered then and is no member now never becomes one, so a late preempt is harmless.
    pub fn keys_to_preempt(&self, registered: &BTreeSet<HostKey>) -> BTreeSet<HostKey> {
        let keys = registered.iter().copied();
        keys.filter(|key| !self.is_member(*key)).collect()
    }

    /// Whether another cluster, such as one restored from this cluster's backup, has preempted all hosts of this one.
    /// The host that evicts a key is registered itself, so a known key always remains otherwise.
    pub fn is_taken_over(&self, registered: &BTreeSet<HostKey>) -> bool {
        let is_known = registered.iter().any(|key| self.hosts.contains_key(key));
        self.is_scanned && !registered.is_empty() && !is_known
    }
}

impl ClusterState {
    /// Lists the volume, path and size of each of these disks, and of each image behind them, that is on a LUN and so
    /// large that loading its block map needs time of its own.
    pub fn large_maps<'a>(&'a self, disks: &[&'a Disk]) -> BTreeSet<(VolumeId, &'a str, u64)> {
        /// A smaller file has fewer than 256 records.
        const LARGE_BYTES: u64 = 8 << 30;
        let mut files = BTreeSet::new();
        for &disk in disks {
            if disk.made {
                files.insert((disk.volume, disk.path.as_str(), disk.size_bytes));
            }
            let image = (disk.backing.as_ref()).and_then(|it| self.images.get(&it.image));
            files.extend(image.map(|it| (it.volume, it.path.as_str(), it.size_bytes)));
        }
        files.retain(|(volume, _, size_bytes)| {
            let kind = self.volumes.get(volume).map(|it| it.kind());
            *size_bytes >= LARGE_BYTES && kind == Some(VolumeKind::Lun)
        });
        files
    }

    /// Describes each LUN that cannot grow until some hosts rescan it.
    pub(crate) fn delayed_lun_growth(&self) -> impl Iterator<Item = (VolumeId, String)> {
        self.luns.iter().filter_map(|(id, record)| {
            let nodes = Vec::from_iter(record.smaller_hosts().map(|(_, it)| self.node_label(it)));
            let (volume, nodes) = (self.volume_label(*id), nodes.join(", "));
            let remedy = "rescan it there, and resize its multipath map";
            (!nodes.is_empty()).then(|| {
                let says =
                    format!("volume {volume} cannot grow: its LUN is smaller on {nodes}; {remedy}");
                (*id, says)
            })
        })
    }

    /// Whether a VM's monitor gets the route to a volume. A broker's ticket opens all its files, and a monitor from before
    /// level 4 rejects a list that has one.
    pub fn may_know_route(&self, vm: VmId, volume: VolumeId) -> bool {
        let is_used = |vm: &Vm| {
            let moving = self
                .active_migration(vm.id)
                .into_iter()
                .flat_map(|it| &it.disks);
            let cdroms = vm.pc().into_iter().flat_map(|pc| &pc.cdroms);
            let backings = vm.disks.iter().filter_map(|disk| disk.backing.as_deref());
            let names = cdroms.chain(backings.map(|backing| &backing.image));
            let mut images = names.filter_map(|name| self.images.get(name));
            vm.reserved_disks()
                .chain(moving)
                .any(|disk| disk.volume == volume)
                || images.any(|image| image.volume == volume)
        };
        let known = self.volumes.get(&volume);
        let has_account = known.is_some_and(|it| it.capabilities().has_account);
        !(has_account || self.luns.contains_key(&volume)) || self.vms.get(&vm).is_some_and(is_used)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::state::{Backing, Image};
    use crate::testing::World;

    #[test]
    fn only_large_files_and_images_on_a_lun_have_large_maps() {
        let mut world = World::new(1, 4_096);
        let vm = world.running("a", 64, NodeId(1));
        let mut disk = world.vm(vm).disks[0].clone();
        let name = crate::Name::new("base").unwrap();
        let image = Image {
            kind: Default::default(),
            volume: disk.volume,
            path: "base.raw".into(),
            size_bytes: 8 << 30,
            token: Token(1),
            through: NodeId(1),
            at_ms: 1,
            content: None,
            fault: None,
        };
        disk.backing = Some(Box::new(Backing {
            image: name.clone(),
            image_bytes: image.size_bytes,
            digest: String::new(),
            linked: true,
        }));
        world.state.images.insert(name, image);
        for (url, made, size_bytes, count) in [
            ("lun:/dev/sdb", true, 8 << 30, 2),
            ("lun:/dev/sdb", false, 8 << 30, 1),
            ("lun:/dev/sdb", true, 1 << 30, 1),
            ("dev:/dev/sdb?fence=scsi-pr", true, 8 << 30, 0),
            ("dir:/srv", true, 8 << 30, 0),
        ] {
            world.state.volumes.get_mut(&disk.volume).unwrap().url = url.into();
            (disk.made, disk.size_bytes) = (made, size_bytes);
            assert_eq!(world.state.large_maps(&[&disk]).len(), count, "{url}");
        }
    }

    #[test]
    fn only_a_host_that_reaches_the_lun_grows_it() {
        let host = |capacity| LunHost {
            node: NodeId(1),
            standing: Standing::Member,
            capacity,
            pool: Default::default(),
            grants: 0,
            granted: Default::default(),
            trimming: Default::default(),
            trims: 0,
        };
        let record = LunRecord {
            is_scanned: true,
            segments: 100,
            hosts: [(HostKey(1), host(200)), (HostKey(2), host(0))].into(),
            ..LunRecord::default()
        };
        assert_eq!(record.duties(HostKey(1), true), [Duty::Keep]);
        assert_eq!(record.duties(HostKey(2), true), []);
    }
}
