//! Models the guest's WRITEs and the server's fencing check.

use super::Protocol;
use super::hypervisor::{self, Gate};
use crate::host::{Guest, Node};
use crate::state::State;
use crate::step::Step;
use crate::storage::Write;

/// Adds the enabled steps.
pub fn offer(protocol: &Protocol, state: &State, steps: &mut Vec<Step>) {
    let under_way = state.storage.writes().count();
    for node in Node::ALL {
        let room = under_way < usize::from(protocol.bounds.writes);
        let executes = state.runs(node) || state.runs_by_itself(node);
        if executes && room && !state.unanswered(node) {
            steps.push(Step::WriteSent(node));
        }
    }
    for write in state.storage.writes() {
        steps.push(if write.checked {
            Step::WriteLands(write)
        } else {
            Step::WriteChecked(write)
        });
    }
}

/// Sends a WRITE under the guest's token. A held WRITE is equivalent to one issued after the next permit.
pub fn sent(protocol: &Protocol, state: &mut State, node: Node) {
    if !hypervisor::passes(protocol, state, node, Gate::Disks) {
        return;
    }
    let token = state.host(node).token;
    state.storage.send(Write {
        node,
        token,
        group: protocol.group(node, token),
        checked: false,
    });
}

/// Checks a WRITE against the file's group, once. A rejected guest pauses until it has a newer token.
pub fn checked(state: &mut State, write: Write) {
    state.storage.take(write);
    if write.group == state.storage.group {
        state.storage.send(Write {
            checked: true,
            ..write
        });
        return;
    }
    let host = state.host_mut(write.node);
    if matches!(host.guest, Guest::Running | Guest::Frozen) && host.token == write.token {
        host.guest = Guest::Held;
    }
}

/// The file changes, whatever its group is by now.
pub fn lands(state: &mut State, write: Write) {
    state.storage.take(write);
    state.landed_late |= write.token < state.newest_run;
}
