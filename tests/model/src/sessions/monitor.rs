//! The effects of a monitor's steps.

use super::state::{Call, Cause, Channel, HostId, Monitor, Phase, Stage, State, Token, Value};
use super::{Rule, Sessions};

impl Sessions {
    /// Whether the monitor may send a request for the guest, as `LinkState::usable` decides.
    pub(super) fn is_usable(&self, monitor: &Monitor) -> bool {
        let is_due = monitor.replay == 0 || !self.keeps(Rule::ReplayFirst);
        monitor.is_connected && !monitor.needs_rekey && is_due
    }

    /// Returns the next write of a replay.
    pub(super) fn next_replay(&self, monitor: &Monitor) -> Option<Value> {
        let mut values = (1..8).filter(|value| monitor.replay & (1 << value) != 0);
        if self.keeps(Rule::ReplayInOrder) {
            values.next()
        } else {
            values.next_back()
        }
    }

    pub(super) fn send(&self, state: &mut State, id: HostId, channel: Channel, value: Value) {
        let host = state.host_mut(id);
        if channel == Channel::Write {
            host.monitor.pending = value;
        }
        host.monitor.has_written |= channel != Channel::Flush;
        let token = host.monitor.token;
        host.calls[channel as usize] = Some((Call { token, value }, Stage::Sent));
    }

    pub(super) fn receive(&self, state: &mut State, id: HostId, channel: Channel) {
        let host = &mut state.hosts[usize::from(id)];
        let Some((Call { token, value }, stage)) = host.calls[channel as usize].take() else {
            return;
        };
        let monitor = &mut host.monitor;
        let is_current = token == monitor.token;
        match channel {
            _ if stage == Stage::Failed => monitor.needs_rekey |= is_current,
            Channel::Write if !self.scenario.needs_flush => {
                (monitor.pending, monitor.acknowledged) = (0, value);
            }
            Channel::Write if is_current || !self.keeps(Rule::RepeatWriteAfterRekey) => {
                (monitor.pending, monitor.acknowledged) = (0, value);
                monitor.journal |= 1 << value;
            }
            Channel::Flush if is_current || !self.keeps(Rule::RepeatFlushAfterRekey) => {
                monitor.journal &= if self.keeps(Rule::MarkAtSend) {
                    u8::MAX << (value + 1)
                } else {
                    0
                };
                state.history.flushed = state.history.flushed.max(value);
                if monitor.phase == Phase::Draining {
                    monitor.phase = Phase::Quiet;
                }
            }
            Channel::Replay => monitor.replay &= !(1 << value),
            Channel::Write | Channel::Flush | Channel::Orphan => {}
        }
    }

    /// Starts a monitor under a claimed token, or re-keys the one that the host has.
    pub(super) fn run(&self, state: &mut State, id: HostId, token: Token) {
        let source = std::mem::replace(&mut state.log.owner, id);
        let inherited = state.host(source).monitor.acknowledged;
        orphan(state, id, Channel::Replay);
        let monitor = &mut state.host_mut(id).monitor;
        if monitor.token == 0 {
            (monitor.is_connected, monitor.acknowledged) = (true, inherited);
        }
        (monitor.token, monitor.phase) = (token, Phase::Running);
        (monitor.needs_rekey, monitor.has_written) = (false, false);
        if self.keeps(Rule::Replay) {
            monitor.replay = monitor.journal;
        }
    }

    pub(super) fn disconnect(&self, state: &mut State, id: HostId) {
        let host = state.host_mut(id);
        let writes = [Channel::Write, Channel::Replay];
        let is_in_doubt = writes.iter().any(|&it| host.call(it).is_some());
        let has_written = host.monitor.has_written && self.keeps(Rule::RekeyAfterReconnect);
        host.monitor.needs_rekey |= is_in_doubt || has_written;
        (host.monitor.is_connected, host.monitor.lost) = (false, 0);
        host.calls[Channel::Flush as usize] = None;
        for channel in writes {
            orphan(state, id, channel);
        }
    }
}

/// Stops waiting for a write, which the broker still executes. Of several such writes, the most advanced one is kept.
fn orphan(state: &mut State, id: HostId, channel: Channel) {
    let host = &mut state.hosts[usize::from(id)];
    let call = host.calls[channel as usize].take();
    let kept = &mut host.calls[Channel::Orphan as usize];
    match call {
        Some((_, Stage::Sent)) if kept.is_none() => *kept = call,
        Some((_, Stage::Executing)) => {
            *kept = call;
            if let Some(locking) = &mut host.locking
                && locking.cause == Cause::Write(channel)
            {
                locking.cause = Cause::Write(Channel::Orphan);
            }
            if let Some(accepted) = &mut state.server.in_progress
                && accepted.waiter == Some((id, channel))
            {
                accepted.waiter = Some((id, Channel::Orphan));
            }
        }
        _ => {}
    }
}
