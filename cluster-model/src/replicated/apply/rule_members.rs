//! Keeps a VM in its placement rules while it is deleted or in another cluster.
//!
//! A VM that returns has a new ID. Its rules keep the former one, and the VM is recognized by its UUID.

use std::collections::BTreeSet;

use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::VmId;
use crate::replicated::state::{AbsentMember, ClusterState};

impl ClusterState {
    /// Prepares the rules for the removal of a VM's record.
    pub(super) fn leave_rules(&mut self, id: VmId) {
        if self.level < SAFE_DEFAULTS {
            return self.rules.retain(|_, rule| rule.forget(id));
        }
        let is_named = (self.rules.values()).any(|it| it.terms().named_vms().any(|vm| vm == id));
        if let Some(vm) = self.vms.get(&id).filter(|_| is_named) {
            let (uuid, name) = (self.global_uuid(vm), vm.name.clone());
            (self.scheduling.absent_members).insert(id, AbsentMember { uuid, name });
        }
    }

    /// Applies the rules that a VM had before to its new record.
    pub(super) fn rejoin_rules(&mut self, id: VmId) {
        if let Some(former) = self.vms.get(&id).and_then(|vm| self.former_member_id(vm)) {
            self.replace_rule_member(former, id);
        }
    }

    /// Gives the rules of `former` to `vm`, if `former` is absent.
    pub(super) fn replace_rule_member(&mut self, former: VmId, vm: VmId) {
        if self.scheduling.absent_members.remove(&former).is_some() {
            for rule in self.rules.values_mut() {
                rule.replace(former, vm);
            }
        }
    }

    /// Forgets the absent VMs that no rule names any more.
    pub(super) fn forget_unnamed_members(&mut self) {
        let absent = &mut self.scheduling.absent_members;
        if !absent.is_empty() {
            let named = self.rules.values().flat_map(|it| it.terms().named_vms());
            let named: BTreeSet<VmId> = named.collect();
            absent.retain(|vm, _| named.contains(vm));
        }
    }
}
