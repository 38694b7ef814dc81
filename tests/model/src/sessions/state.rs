//! The state of the log, the server and the hosts.

use super::scenarios::Budget;

pub(super) type HostId = u8;
/// A fencing token. 0 stands for none.
pub(super) type Token = u8;
/// The contents of the disk's block: the number of a write, from 1 to 7.
pub(super) type Value = u8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(super) budget: Budget,
    pub(super) log: Log,
    pub(super) server: Server,
    pub(super) hosts: [Host; 3],
    pub(super) history: History,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Log {
    pub(super) token: Token,
    pub(super) owner: HostId,
    /// The host that claims `token`. It differs from the owner during a cutover.
    pub(super) claimant: HostId,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Server {
    pub(super) token: Token,
    pub(super) lock: Lock,
    pub(super) cached: Value,
    pub(super) stable: Value,
    /// An accepted write that has not landed. It outlives its session.
    pub(super) in_progress: Option<Accepted>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Lock {
    #[default]
    Free,
    Held(HostId),
    /// Held by a session that its broker no longer uses.
    Abandoned,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Accepted {
    pub(super) write: Call,
    /// The broker that waits for the write, unless the session has ended.
    pub(super) waiter: Option<(HostId, Channel)>,
}

/// The state that only the properties read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct History {
    /// The highest token whose claim was acknowledged.
    pub(super) claimed: Token,
    /// The last write of any guest.
    pub(super) written: Value,
    /// The last write that a successful flush has covered.
    pub(super) flushed: Value,
    pub(super) has_late_write: bool,
    pub(super) has_lowered_token: bool,
    pub(super) has_unclaimed_token: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Host {
    pub(super) claim: Claim,
    /// The token under which the broker believes that it has the lock.
    pub(super) locked: Token,
    /// An attempt to lock, which excludes the broker's other requests.
    pub(super) locking: Option<Locking>,
    pub(super) monitor: Monitor,
    /// The requests between the monitor and the broker, by [`Channel`].
    pub(super) calls: [Option<(Call, Stage)>; 4],
}

/// The node agent's progress with its newest token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Claim {
    #[default]
    None,
    Due(Token),
    Sent(Token),
    Acknowledged(Token),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Locking {
    pub(super) token: Token,
    pub(super) cause: Cause,
    pub(super) eviction: Eviction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Cause {
    Claim,
    Write(Channel),
    /// A write whose only modeled effect is the lock.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Eviction {
    None,
    Decided,
    Done,
}

/// A kind of request, of which a host has one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Channel {
    Write,
    Replay,
    /// A flush, or the release of a drained disk.
    Flush,
    /// A write whose reply nobody awaits.
    Orphan,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Call {
    pub(super) token: Token,
    /// The data of a write, or the last write that a flush covers.
    pub(super) value: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    Sent,
    Executing,
    Succeeded,
    /// Refused or lost, both of which need a re-key.
    Failed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Monitor {
    /// 0 if the host has no monitor.
    pub(super) token: Token,
    pub(super) phase: Phase,
    pub(super) is_connected: bool,
    /// The broker's record of the last lock that was lost during this connection.
    pub(super) lost: Token,
    pub(super) needs_rekey: bool,
    pub(super) has_written: bool,
    /// The guest's unfinished write, or 0.
    pub(super) pending: Value,
    /// The guest's last finished write.
    pub(super) acknowledged: Value,
    /// A set of values, one bit each.
    pub(super) journal: u8,
    /// The part of the journal's copy that the replay has yet to write.
    pub(super) replay: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    #[default]
    Running,
    Draining,
    Quiet,
}

impl State {
    /// Host 0 runs the VM. Its claim has ended and unlocked the disk, so its first write must lock.
    pub(super) fn new(budget: Budget) -> State {
        let mut state = State {
            budget,
            ..State::default()
        };
        (state.log.token, state.server.token, state.history.claimed) = (1, 1, 1);
        state.hosts[0].monitor.token = 1;
        state.hosts[0].monitor.is_connected = true;
        state
    }

    pub(super) fn host(&self, id: HostId) -> &Host {
        &self.hosts[usize::from(id)]
    }

    pub(super) fn host_mut(&mut self, id: HostId) -> &mut Host {
        &mut self.hosts[usize::from(id)]
    }

    /// Whether the broker believes in a lock that the server has taken away.
    pub(super) fn has_dead_session(&self, id: HostId) -> bool {
        self.host(id).locked != 0 && self.server.lock != Lock::Held(id)
    }

    /// Whether the broker waits for the server's answer to a write.
    pub(super) fn awaits_write(&self, id: HostId) -> bool {
        let waiter = self.server.in_progress.and_then(|it| it.waiter);
        waiter.is_some_and(|(host, _)| host == id)
    }
}

impl Host {
    pub(super) fn call(&self, channel: Channel) -> Option<(Call, Stage)> {
        self.calls[channel as usize]
    }

    /// Moves a request on. An answered orphan disappears.
    pub(super) fn advance(&mut self, channel: Channel, stage: Stage) {
        let is_answered = matches!(stage, Stage::Succeeded | Stage::Failed);
        let call = &mut self.calls[channel as usize];
        *call = call
            .filter(|_| !(is_answered && channel == Channel::Orphan))
            .map(|(call, _)| (call, stage));
    }
}
