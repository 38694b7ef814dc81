//! Bounds the event history, while `why` can still explain a VM that has not moved for years.

use crate::feature_levels::RETAINED_EVENTS;
use crate::replicated::event::Object;
use crate::replicated::state::{ClusterState, EVENTS_MAX};

/// The decisions that a VM retains. Each takes about 1 KiB in every replica and snapshot.
const DECISIONS_MAX: usize = 3;

impl ClusterState {
    /// Drops the oldest events. Each VM retains its latest event and its last few decisions.
    pub(super) fn trim_events(&mut self) {
        while self.events.len() > EVENTS_MAX
            && let Some(event) = self.events.pop_front()
        {
            for object in &event.objects {
                if let Object::Vm(id) = object
                    && self.level >= RETAINED_EVENTS
                    && let Some(vm) = self.vms.get_mut(id)
                {
                    let retained = &mut vm.retained_events;
                    retained.retain(|older| older.why.is_some());
                    if event.why.is_some() && retained.len() >= DECISIONS_MAX {
                        retained.remove(0);
                    }
                    vm.retained_events.push(event.clone());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::testing::World;

    #[test]
    fn placement_survives_history_overflow() {
        for level in [RETAINED_EVENTS - 1, RETAINED_EVENTS] {
            let mut world = World::new(1, 1_024);
            world.state.level = level;
            let first = world.running("first", 64, NodeId(1));
            let busy = world.running("busy", 64, NodeId(1));
            for _ in 0..EVENTS_MAX + 10 {
                world.rekey(busy, false);
            }
            let decision = world
                .vm(first)
                .retained_events
                .iter()
                .any(|event| event.why.is_some());
            assert_eq!(decision, level == RETAINED_EVENTS);
            assert!(world.vm(busy).retained_events.len() <= DECISIONS_MAX + 1);
        }
    }
}
