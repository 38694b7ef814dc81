//! Models an external hypervisor, and the two defenses that keep its guest from having effects without a permit.
//!
//! ```text
//!  first    it is given no reason to run: its stream never fails after *quiet*, `cont` comes with a permit alone
//!  second   if it runs all the same, its disks are held and its taps have no carrier
//! ```

use super::Protocol;
use crate::host::{Guest, Hypervisor, Node};
use crate::mutants::Mutant;
use crate::state::State;
use crate::step::Step;

/// A barrier for a guest's effects.
#[derive(Clone, Copy, Debug)]
pub enum Gate {
    /// Holds disk writes.
    Disks,
    /// Blocks network frames.
    Carrier,
}

/// Adds the enabled steps.
pub fn offer(protocol: &Protocol, state: &State, steps: &mut Vec<Step>) {
    if !protocol.bounds.runs_by_itself {
        return;
    }
    for node in Node::ALL {
        if state.runs(node) {
            steps.push(Step::FrameSent(node));
        } else if state.runs_by_itself(node) {
            steps.extend([Step::FrameSent(node), Step::StoppedAgain(node)]);
        } else if state.host(node).guest != Guest::None {
            steps.push(Step::RunsByItself(node));
        }
    }
    if state.host(Node::Source).guest == Guest::Quiet {
        steps.push(Step::StreamBreaks);
    }
    let destination = state.host(Node::Destination);
    if destination.guest == Guest::Receiving && protocol.without(Mutant::ContBeforeCompleted) {
        steps.push(Step::ContSentEarly);
    }
    if destination.hypervisor == Hypervisor::Armed && state.log.migration.quiet {
        steps.push(Step::StartsOnArrival);
    }
}

/// Returns whether an effect of the guest on `node` passes its gate.
pub fn passes(protocol: &Protocol, state: &mut State, node: Node, gate: Gate) -> bool {
    let host = state.host(node);
    let provoked = host.hypervisor == Hypervisor::Provoked;
    let open = match host.guest {
        Guest::None => false,
        Guest::Running => true,
        // The monitor opens the gates before it sends `cont`.
        Guest::Receiving => provoked,
        Guest::Frozen | Guest::Held | Guest::Quiet => protocol.without(match gate {
            Gate::Disks => Mutant::DisksLeftOpen,
            Gate::Carrier => Mutant::CarrierLeftOn,
        }),
    };
    state.gates_alone |= provoked && !open;
    open
}

/// Sends a frame. Frames carry no token, so nothing beyond the tap can reject one.
pub fn frame_sent(protocol: &Protocol, state: &mut State, node: Node) {
    if passes(protocol, state, node, Gate::Carrier) {
        state.stray_frame |= !state.is_live(node);
    }
}

/// Breaks the stream. The source's monitor discards the rest, which hides the failure from its hypervisor.
pub fn stream_breaks(protocol: &Protocol, state: &mut State) {
    if protocol.without(Mutant::NoSwallow) {
        state.host_mut(Node::Source).hypervisor = Hypervisor::Provoked;
    }
}

/// A hypervisor that still receives does not refuse `cont`: it remembers it.
pub fn cont_sent_early(state: &mut State) {
    state.host_mut(Node::Destination).hypervisor = Hypervisor::Armed;
}

/// Executes the remembered `cont`, regardless of the log.
pub fn starts_on_arrival(state: &mut State) {
    state.host_mut(Node::Destination).hypervisor = Hypervisor::Provoked;
}

/// A hypervisor dies with its monitor, and one whose guest has got a permit no longer runs by itself.
pub fn follow_monitors(state: &mut State) {
    for host in &mut state.hosts {
        if matches!(host.guest, Guest::None | Guest::Running) {
            host.hypervisor = Hypervisor::Obeys;
        }
    }
}
