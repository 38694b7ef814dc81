//! The state of one node: its host, lease, monitor and current claim.

use crate::log::Token;

/// The nodes, by their role in the migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Node {
    /// Runs the VM initially.
    Source,
    Destination,
    /// Has no part in the migration, and may take over.
    Third,
}

impl Node {
    pub const ALL: [Node; 3] = [Node::Source, Node::Destination, Node::Third];
}

/// The state of a node's copy of the VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Guest {
    /// There is no monitor.
    None,
    /// Destination: memory arrives. A destination that is not complete is one that does not propose the cutover.
    Receiving,
    /// The guest executes.
    Running,
    /// The lease expired. The guest may thaw under its current token.
    Frozen,
    /// Refused by the server, or between two tokens: it runs again only under a newer one.
    Held,
    /// The source has sent *quiet*: its guest is paused and its writes are committed.
    Quiet,
}

/// The hypervisor's treatment of a guest without a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Hypervisor {
    /// Keeps the guest paused.
    Obeys,
    /// Runs the guest because of its own bug.
    Faulty,
    /// Got `cont` while receiving, and will run the guest once it has arrived.
    Armed,
    /// Runs the guest as a known consequence of the monitor's actions.
    Provoked,
}

/// The progress of one token's claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Flow {
    Idle,
    /// SETATTR was sent and not answered.
    Claiming,
    /// Every file acknowledged.
    Claimed,
    /// The writes that the server accepted before the claim have landed.
    Settled,
    /// A log read after the acknowledgement showed that the token is current.
    Confirmed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Host {
    /// Whether the host is alive.
    pub up: bool,
    /// Whether its node lease is valid, as the node itself counts.
    pub lease: bool,
    pub guest: Guest,
    /// Whether the guest executes without a permit.
    pub hypervisor: Hypervisor,
    /// The monitor's token, or 0 without a monitor.
    pub token: Token,
    /// The grant that began the monitor's image of memory; 0 without one.
    pub image: Token,
    pub flow: Flow,
    /// The token that the flow claims; 0 without a flow.
    pub claim: Token,
    /// Whether the flow must settle.
    pub settle: bool,
    /// Tokens up to this one may have been claimed by this node: none of them is ever claimed again.
    pub begun: Token,
    /// The VM's token when its monitor died here, which a `Release` gives up; otherwise 0.
    pub died_under: Token,
}

impl Host {
    /// A node without the VM.
    pub const IDLE: Host = Host {
        up: true,
        lease: true,
        guest: Guest::None,
        hypervisor: Hypervisor::Obeys,
        token: 0,
        image: 0,
        flow: Flow::Idle,
        claim: 0,
        settle: false,
        begun: 0,
        died_under: 0,
    };

    /// Abandons the flow. Its requests remain in the network.
    pub fn forget_flow(&mut self) {
        self.flow = Flow::Idle;
        self.claim = 0;
        self.settle = false;
    }

    /// Ends the monitor.
    pub fn end_guest(&mut self) {
        self.guest = Guest::None;
        self.token = 0;
        self.image = 0;
    }
}
