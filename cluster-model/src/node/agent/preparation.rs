//! Decides this node's actions for the stopped VMs whose disk files it creates, grows or fills.
//!
//! A preparation takes the actions of a start, for a VM without an owner: `Rekey` obtains a fencing token, `Start` uses
//! it once, and `Release` gives up a token that may have been used.

use super::{Act, NodeView};
use crate::replicated::command::ReleaseReason;
use crate::replicated::state::{ClusterState, Key, Vm};

/// Concurrent preparations that copy an image. Each competes with guests for storage bandwidth.
const COPIES_MAX: usize = 2;
/// Other concurrent preparations, which take a few storage calls each.
const OTHERS_MAX: usize = 16;

pub(super) fn next_acts(state: &ClusterState, view: &NodeView) -> impl Iterator<Item = Act> {
    let session = view.session(state).filter(|_| view.lease_valid);
    let is_mine = |vm: &&Vm| state.preparing_node(vm) == Some(view.me);
    let mut mine: Vec<&Vm> = state.vms.with(Key::Unprepared).filter(is_mine).collect();
    let has_begun = |vm: &Vm| vm.preparation.runner == Some(view.me);
    mine.sort_by_key(|vm| !has_begun(vm));
    let (mut copies, mut others) = (0, 0);
    mine.retain(|vm| {
        let is_copy = vm.preparation_fills() || vm.disks.iter().any(|disk| disk.image.is_some());
        let (count, max) = match is_copy {
            true => (&mut copies, COPIES_MAX),
            false => (&mut others, OTHERS_MAX),
        };
        *count += 1;
        (has_begun(vm) || *count <= max) && !view.flows.contains_key(&vm.id)
    });
    mine.into_iter().filter_map(move |record| {
        let (vm, ownership) = (record.id, &record.ownership);
        let (token, settle) = (ownership.token, ownership.settle);
        let is_fresh = ownership.since > session? && !view.begun.contains(&(vm, token));
        Some(match (has_begun(record), is_fresh) {
            (false, _) => Act::Rekey {
                vm,
                expects: token,
                settle,
                reason: "its disks must be prepared".to_owned(),
            },
            (true, true) => Act::Start { vm, token, settle },
            (true, false) => Act::Release {
                vm,
                expects: token,
                reason: ReleaseReason::Stopped,
            },
        })
    })
}
