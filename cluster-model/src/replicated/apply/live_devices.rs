//! Applies the disk and NIC options that change while a QEMU guest runs, without hot-plugging.
//!
//! The record changes at once, so a failover or migration uses the new values. The owner passes them to the monitor like a
//! power action, and a migration waits for that. A NIC change that the monitor cannot take now is left pending instead,
//! as it is below level 4.

use crate::feature_levels::LIVE_DEVICE_OPTIONS;
use crate::ids::LogIndex;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, Definition, NicSpec, Vm};

/// Whether two NICs look the same to the guest.
fn is_same_hardware(one: &NicSpec, other: &NicSpec) -> bool {
    (&one.mac, one.model, one.slot, one.mtu) == (&other.mac, other.model, other.slot, other.mtu)
}

impl ClusterState {
    /// Gives the disks of `vm` their wanted limits, and its NICs their wanted network, VLANs, link state and rate.
    /// `asked` has the NICs of `wanted` as the command states them.
    pub(super) fn apply_live_device_changes(
        &self,
        index: LogIndex,
        vm: &mut Vm,
        wanted: &Definition,
        asked: &[NicSpec],
    ) -> Result<(), Rejection> {
        // The host enforces port security without the monitor, so it changes at once for every kind of VM.
        for nic in &mut vm.spec.nics {
            let mut nics = wanted.spec.nics.iter();
            if let Some(new) =
                nics.find(|it| it.bridge == nic.bridge && it.mac.eq_ignore_ascii_case(&nic.mac))
            {
                nic.security.clone_from(&new.security);
                nic.guards = new.guards;
            }
        }
        if self.level < LIVE_DEVICE_OPTIONS || vm.pc().is_none() || wanted.spec.boot.pc().is_none()
        {
            return Ok(());
        }
        let mut has_changed = false;
        for disk in &mut vm.disks {
            if let Some(new) = wanted.disks.iter().find(|new| new.id == disk.id) {
                has_changed |= std::mem::replace(&mut disk.limits, new.limits) != new.limits;
            }
        }
        let is_running = vm.ownership.owner.is_some();
        let is_busy = is_running && self.check_accepts_power_action(vm).is_err();
        for nic in &mut vm.spec.nics {
            let mut nics = wanted.spec.nics.iter().zip(asked);
            let Some((new, asked)) = nics.find(|(new, _)| is_same_hardware(new, nic)) else {
                continue;
            };
            // A new rate or trunk is not worth unplugging the NIC, so it is refused while the VM is busy.
            let may_wait = (new.rate_bytes_s, &new.trunks) == (nic.rate_bytes_s, &nic.trunks);
            // A tap that moved late, or failed to move, would be on one network with the rules of another.
            let needs_new_tap = new.bridge != nic.bridge
                && (self.has_port_security(nic) || self.has_port_security(new));
            let waits = asked.replug || (is_running && needs_new_tap) || (is_busy && may_wait);
            if !waits {
                has_changed |= std::mem::replace(nic, new.clone()) != *new;
            }
        }
        if has_changed && is_running {
            self.check_accepts_power_action(vm)?;
            vm.wishes.since = index;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::ids::{NodeId, VmId};
    use crate::replicated::command::Command;
    use crate::replicated::state::{DiskLimits, NicSpec, PortGuard, VlanSet, VmSpec};
    use crate::testing::{World, disk, pc, qemu};

    fn running() -> (World, VmId) {
        let mut world = World::with_qemus(&[Some(qemu(10)), Some(qemu(10))]);
        let mut spec = pc(|_| ());
        spec.nics.push(NicSpec {
            bridge: "br0".into(),
            mac: "52:54:00:00:00:01".into(),
            ..NicSpec::default()
        });
        let vm = world.running_with("a", spec, NodeId(1));
        (world, vm)
    }

    fn change(world: &World, vm: VmId, edit: fn(&mut NicSpec, &mut DiskLimits)) -> Command {
        let known = world.vm(vm);
        let (mut spec, mut disk): (VmSpec, _) = (known.wanted().spec, disk("a"));
        edit(&mut spec.nics[0], &mut disk.limits);
        Command::DefineVm {
            vm,
            expects: known.defined,
            name: known.name.clone(),
            spec,
            disks: vec![disk],
        }
    }

    #[test]
    fn limits_and_networks_change_at_once_but_not_during_a_migration() {
        let (mut world, vm) = running();
        world.done(change(&world, vm, |nic, limits| {
            (nic.bridge, nic.rate_bytes_s, limits.iops) = ("br1".into(), Some(1 << 20), 100);
        }));
        let known = world.vm(vm);
        assert_eq!((&known.pending, known.wishes.since), (&None, known.defined));
        assert_eq!(known.spec.nics[0].bridge, "br1");
        assert_eq!(known.disks[0].limits.iops, 100);
        world.migrate(vm, NodeId(2));
        world.refused(change(&world, vm, |_, limits| limits.iops = 200));
    }

    #[test]
    fn a_nic_change_is_pending_for_an_old_monitor_and_during_a_migration() {
        let (mut world, vm) = running();
        let (since, nics) = (world.vm(vm).wishes.since, world.vm(vm).spec.nics.clone());
        world.done(change(&world, vm, |nic, _| {
            (nic.link_down, nic.replug) = (true, true);
        }));
        let (known, wanted) = (world.vm(vm), world.vm(vm).wanted().spec.nics);
        assert_eq!((known.wishes.since, &known.spec.nics), (since, &nics));
        assert!(wanted[0].link_down && !wanted[0].replug);

        world.migrate(vm, NodeId(2));
        world.done(change(&world, vm, |nic, _| nic.bridge = "br1".into()));
        assert_eq!(world.vm(vm).spec.nics, nics);
        assert_eq!(world.vm(vm).wanted().spec.nics[0].bridge, "br1");
    }

    #[test]
    fn port_security_changes_at_once_and_keeps_a_tap_on_its_network() {
        let (mut world, vm) = running();
        world.done(change(&world, vm, |nic, _| {
            nic.security.guards.extend(PortGuard::ALL)
        }));
        let nics = world.vm(vm).spec.nics.clone();
        assert!(world.vm(vm).pending.is_none() && !nics[0].security.is_empty());
        world.done(change(&world, vm, |nic, _| {
            (nic.bridge, nic.security) = ("br1".into(), Default::default());
        }));
        assert_eq!(world.vm(vm).spec.nics, nics);
        world.refused(change(&world, vm, |nic, _| {
            nic.security.rules = vec!["deny".parse().unwrap(); 33];
        }));
    }

    #[test]
    fn below_level_4_a_nic_change_is_pending() {
        let (mut world, vm) = running();
        world.state.level = 3;
        world.done(change(&world, vm, |nic, _| nic.link_down = true));
        assert!(world.vm(vm).pending.is_some() && !world.vm(vm).spec.nics[0].link_down);
    }

    #[test]
    fn invalid_limits_and_trunks_are_refused() {
        let (mut world, vm) = running();
        let edits: [fn(&mut NicSpec, &mut DiskLimits); 5] = [
            |_, limits| limits.write_iops = 9,
            |_, limits| limits.bytes_s = 50,
            |_, limits| (limits.iops, limits.read_iops) = (100, 100),
            |nic, _| nic.rate_bytes_s = Some(100),
            |nic, _| nic.trunks = VlanSet(vec![(10, 4_095)]),
        ];
        for edit in edits {
            world.refused(change(&world, vm, edit));
        }
    }
}
