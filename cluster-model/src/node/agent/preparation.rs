//! Decides this node's actions for the stopped VMs whose disk files it creates, grows or fills.
//!
//! A preparation takes the actions of a start, for a VM without an owner: `Rekey` obtains a fencing token, `Start` uses
//! it once, and `Release` gives up a token that may have been used.

use super::{Act, NodeView};
use crate::replicated::command::ReleaseReason;
use crate::replicated::state::{ClusterState, Disk, Key, Teams, Vm};

/// Concurrent preparations that copy an image. Each competes with guests for storage bandwidth.
const COPIES_MAX: usize = 2;
/// Other concurrent preparations, which take a few storage calls each.
const OTHERS_MAX: usize = 16;

pub(super) fn next_acts(state: &ClusterState, view: &NodeView) -> impl Iterator<Item = Act> {
    let session = view.session(state).filter(|_| view.lease_valid);
    let is_mine = |vm: &&Vm| state.preparing_node(vm) == Some(view.me);
    let mut mine: Vec<&Vm> = state.vms.with(Key::Unprepared).filter(is_mine).collect();
    let has_begun = |vm: &Vm| vm.preparation.runner == Some(view.me);
    if mine.len() > COPIES_MAX {
        let (begun, waiting): (Vec<&Vm>, Vec<&Vm>) = mine.into_iter().partition(|vm| has_begun(vm));
        let active = begun.iter().map(|&vm| &vm.spec.tags);
        let waiting = waiting.into_iter().map(|vm| (&vm.spec.tags, vm));
        mine = Teams::new(state).take_turns(active, waiting);
        mine.extend(begun);
    }
    mine.sort_by_key(|vm| !has_begun(vm));
    let (mut copies, mut others) = (0, 0);
    mine.retain(|vm| {
        let is_copied = |disk: &Disk| disk.image.is_some() && disk.backing.is_none();
        let is_copy = vm.preparation_fills() || vm.disks.iter().any(is_copied);
        let (count, max) = if is_copy {
            (&mut copies, COPIES_MAX)
        } else {
            (&mut others, OTHERS_MAX)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Incarnation, LogIndex, NodeId};
    use crate::replicated::state::Backing;
    use crate::testing::{World, disk, name};

    #[test]
    fn teams_take_turns_at_copying_images() {
        let mut world = World::new(1, 1_024);
        let [_, _, last] = [("a", "shop"), ("b", "shop"), ("c", "hr")].map(|(label, team)| {
            let vm = world.create_stopped(label, disk(label));
            world.state.teams.insert(name(team), Default::default());
            let created = world.state.vms.get_mut(&vm).unwrap();
            created.spec.tags.insert(name(team));
            created.disks[0].image = Some("base".into());
            world.state.vms.reindex();
            vm
        });
        let view = NodeView {
            me: NodeId(1),
            incarnation: Incarnation(1),
            session_since: Some(LogIndex(6).min(world.state.applied)),
            lease_valid: true,
            ..NodeView::default()
        };
        let mut acts = next_acts(&world.state, &view);
        assert!(acts.any(|act| matches!(act, Act::Rekey { vm, .. } if vm == last)));
    }

    #[test]
    fn creating_a_backed_disk_takes_no_copy_slot() {
        for (is_backed, expected) in [(false, COPIES_MAX), (true, 3)] {
            let mut world = World::new(1, 1_024);
            for label in ["a", "b", "c"] {
                let vm = world.create_stopped(label, disk(label));
                let created = &mut world.state.vms.get_mut(&vm).unwrap().disks[0];
                created.image = Some("base".into());
                created.backing = is_backed.then(|| {
                    Box::new(Backing {
                        image: name("base"),
                        image_bytes: 1 << 20,
                        digest: "0123456789abcdef".into(),
                        linked: false,
                    })
                });
                world.state.vms.reindex();
            }
            let view = NodeView {
                me: NodeId(1),
                incarnation: Incarnation(1),
                session_since: Some(LogIndex(6).min(world.state.applied)),
                lease_valid: true,
                ..NodeView::default()
            };
            assert_eq!(next_acts(&world.state, &view).count(), expected);
        }
    }
}
