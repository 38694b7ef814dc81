//! Every later owner sees a guest's flushed writes, and no write lands after a newer owner got a reply.

use cluster_model::{Token, VmId};

use crate::world::World;

/// Reports wrong data that a guest read.
pub fn lost(world: &mut World, wrong: String) {
    world.violate("a flushed write is never lost", wrong);
}

/// Reports a write that landed after a request under `newer` was answered.
pub fn late(world: &mut World, vm: VmId, token: Token, newer: Token) {
    let what = format!("{vm}: a write of {token} landed after {newer} was answered");
    world.violate("late landing", what);
}
