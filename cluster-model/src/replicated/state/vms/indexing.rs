//! Derives the keys under which a VM is indexed.

use super::keys::{Key, digest};
use crate::replicated::state::{Desired, Disk, Vm, parse_mac};

pub(super) fn keys_of(vm: &Vm) -> impl Iterator<Item = Key> + '_ {
    let is_unowned = vm.desired == Desired::Running && vm.ownership.owner.is_none();
    let is_merging = vm.snapshots.iter().any(|known| known.merge.is_some());
    let is_unprepared = vm.preparation.runner.is_some()
        || (vm.is_preparation_due() && !vm.preparation.is_suspended);
    let single = [
        is_unprepared.then_some(Key::Unprepared),
        is_unowned.then_some(Key::Unowned),
        vm.is_held().then_some(Key::Held),
        vm.unfenced.map(|_| Key::Unfenced),
        is_merging.then_some(Key::Merging),
        vm.unfilled_disks().next().map(|_| Key::Unfilled),
        vm.remainder.as_ref().map(|left| Key::ServedBy(left.with)),
        vm.home.map(Key::Home),
        vm.replica.as_ref().map(|_| Key::Replicated),
        vm.replica.as_ref().map(|it| Key::Replica(it.id)),
        Some(Key::uuid(vm.uuid())),
    ];
    let nics = vm.specs().flat_map(|spec| &spec.nics).flat_map(|nic| {
        let bridge = Key::Bridge(digest(nic.bridge.as_bytes()));
        [parse_mac(&nic.mac).map(Key::Mac), Some(bridge)]
    });
    let sans = vm.specs().filter_map(|spec| Some(&spec.boot.pc()?.san));
    let san = sans.flat_map(|san| {
        let wwpns = san.adapters.iter().flat_map(|adapter| adapter.wwpns());
        let luns = san.luns.iter().map(|lun| Key::lun(&lun.wwid));
        luns.chain(wwpns.map(|wwpn| Key::Wwpn(wwpn.0)))
    });
    let snapshots = vm.snapshots.iter().flat_map(|known| &known.files);
    let maps = vm.held_disks().filter_map(Disk::map_file);
    let files = vm.held_disks().chain(snapshots);
    (single.into_iter().chain(nics).flatten())
        .chain(files.map(|disk| Key::file(disk.volume, &disk.path)))
        .chain((vm.left_behind.iter()).map(|left| Key::file(left.volume, &left.path)))
        .chain(maps.map(|map| Key::file(map.volume, &map.path)))
        .chain(vm.spec.tags.iter().map(Key::tag))
        .chain(san)
}
