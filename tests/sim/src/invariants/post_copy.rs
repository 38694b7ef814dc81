//! A post-copy source is not ended before the destination has all memory.

use cluster_model::node::phase::Phase;
use cluster_model::{Arrival, Side};

use crate::world::World;

/// Checks a monitor that its node is about to end because of the log.
pub fn check(world: &mut World, node: usize, nonce: u64) {
    let Some(monitor) = world.hosts[node].monitors.get(&nonce) else {
        return;
    };
    let Some(part) = monitor
        .part
        .as_ref()
        .filter(|part| part.side == Side::Source)
    else {
        return;
    };
    // A failed monitor no longer serves pages.
    if monitor.phase == Phase::Failed {
        return;
    }
    let vm = monitor.vm;
    let record = world.truth.state.vms.get(&vm);
    let left = record.and_then(|vm| vm.remainder.as_ref());
    let awaited = left.is_some_and(|left| left.migration == part.id && left.lost.is_none());
    let there = world.hosts[part.peer]
        .monitors
        .get(&part.peer_nonce.unwrap_or(0));
    let misses = there.is_some_and(|there| {
        let comes = there.part.as_ref().map(|part| part.memory);
        !matches!(there.phase, Phase::Stopped | Phase::Failed) && comes != Some(Arrival::Whole)
    });
    if awaited && misses {
        let peer = part.peer + 1;
        let what = format!(
            "n{} ends its monitor of {vm}, whose memory n{peer} lacks",
            node + 1
        );
        world.violate("memory is served to the end", what);
    }
}
