//! No file of an existing VM is removed.

use cluster_model::Token;

use crate::storage::File;
use crate::world::World;

/// Checks a file that was removed while it had `token`.
pub fn check(world: &mut World, file: File, token: Token) {
    if world.belongs_to_vm(file, token) {
        let what = format!("{file:?} under {token} was removed, and is a machine's");
        world.violate("files go with their machine", what);
    }
}
