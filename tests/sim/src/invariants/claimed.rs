//! A VM runs or is cut over only under a token for which all its files were claimed.

use cluster_model::{Command, Reply};

use crate::storage::File;
use crate::world::World;

/// Checks a monitor that has just used a permit.
pub fn check(world: &mut World, node: usize, nonce: u64) {
    let Some(monitor) = world.hosts[node].monitors.get(&nonce) else {
        return;
    };
    let (vm, token) = (monitor.vm, monitor.token);
    let claimed = |file: &&File| world.truth.claimed.contains(&(**file, token));
    if let Some(file) = monitor.files.iter().find(|file| !claimed(file)) {
        let what = format!(
            "{vm} runs on n{} under {token}, to which {file:?} was never claimed",
            node + 1
        );
        world.violate("claim before run", what);
    }
}

/// Checks that the token of a committed `Activated` entry was set on each of the VM's files.
pub fn activated(world: &mut World, command: &Command, reply: Option<&Reply>) {
    let (Command::Activated { vm, token, .. }, Some(Reply::Done { .. })) = (command, reply) else {
        return;
    };
    let Some(vm) = world.truth.state.vms.get(vm) else {
        return;
    };
    if vm.ownership.token != *token {
        return; // A duplicate: the VM has a newer token, and perhaps other files.
    }
    let is_claimed = |file: &File| world.truth.claimed.contains(&(*file, *token));
    if let Some(file) = world.files(vm).into_iter().find(|file| !is_claimed(file)) {
        let what = format!(
            "{} is said to run under {token}, to which {file:?} was never claimed",
            vm.name
        );
        world.violate("what runs was claimed", what);
    }
}

/// Checks the entry that was just committed.
pub fn cut_over(world: &mut World, command: &Command, reply: Option<&Reply>) {
    let (
        Command::Cutover {
            migration, claimed, ..
        },
        Some(Reply::Done { .. }),
    ) = (command, reply)
    else {
        return;
    };
    let state = &world.truth.state;
    let vm = state.migrations.get(migration).map(|known| known.vm);
    let Some(vm) = vm.and_then(|vm| state.vms.get(&vm)) else {
        return;
    };
    if vm.ownership.token != *claimed {
        return; // A duplicate: the VM has a newer token, and perhaps other files.
    }
    let is_claimed = |file: &File| world.truth.claimed.contains(&(*file, *claimed));
    let files = world.files(vm);
    if let Some(file) = files.into_iter().find(|file| !is_claimed(file)) {
        let what = format!(
            "{} is cut over to {claimed}, to which {file:?} was never claimed",
            vm.name
        );
        world.violate("claim before cutover", what);
    }
}
