//! The steps, their conditions and their descriptions.

use std::fmt;

use super::state::{
    Cause, Channel, Claim, Eviction, Host, HostId, Lock, Monitor, Phase, Stage, State, Token, Value,
};
use super::{Rule, Sessions};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Host(HostId, Action),
    Land,
    EndSession,
    CrashServer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    TakeOver,
    Rekey,
    Migrate,
    Claim(Token),
    Run(Token),
    Write(Value),
    Drain,
    Send(Channel, Value),
    Receive(Channel),
    Reconnect,
    Execute(Channel, Token),
    FindLocked,
    Evict,
    Lock,
    GiveUp,
    NoticeLoss,
    Unlock,
    Disconnect,
    CrashBroker,
    FailFlush,
    WriteEarly(Token),
}

impl Sessions {
    pub(super) fn offer(&self, state: &State, steps: &mut Vec<Step>) {
        for id in 0..self.scenario.hosts {
            let mut offer = |is_possible: bool, action| {
                steps.extend(is_possible.then_some(Step::Host(id, action)));
            };
            offer_log(state, id, &mut offer);
            self.offer_monitor(state, id, &mut offer);
            self.offer_broker(state, id, &mut offer);
        }
        let (server, may_fail) = (&state.server, state.budget.faults > 0);
        steps.extend(server.in_progress.map(|_| Step::Land));
        if may_fail && server.lock != Lock::Free {
            steps.push(Step::EndSession);
        }
        if may_fail && (server.cached != server.stable || server.in_progress.is_some()) {
            steps.push(Step::CrashServer);
        }
    }

    fn offer_monitor(&self, state: &State, id: HostId, offer: &mut impl FnMut(bool, Action)) {
        let (host, budget) = (state.host(id), state.budget);
        let monitor = &host.monitor;
        if let Claim::Acknowledged(token) = host.claim {
            offer(token == state.log.token, Action::Run(token));
        }
        if monitor.token == 0 {
            return;
        }
        let may_send = |channel| self.is_usable(monitor) && host.call(channel).is_none();
        if monitor.pending != 0 {
            let again = Action::Send(Channel::Write, monitor.pending);
            offer(may_send(Channel::Write), again);
        } else if monitor.phase == Phase::Running {
            let write = Action::Write(state.history.written + 1);
            offer(budget.writes > 0 && may_send(Channel::Write), write);
            let may_drain = budget.migrations > 0 && state.log.owner == id;
            offer(may_drain && may_send(Channel::Flush), Action::Drain);
        }
        let has_work = monitor.acknowledged > state.history.flushed || monitor.journal != 0;
        let flushes = has_work || monitor.phase == Phase::Draining;
        let flush = Action::Send(Channel::Flush, monitor.acknowledged);
        offer(flushes && may_send(Channel::Flush), flush);
        if let Some(value) = self.next_replay(monitor) {
            let may_replay = monitor.is_connected && !monitor.needs_rekey;
            let is_idle = host.call(Channel::Replay).is_none();
            offer(may_replay && is_idle, Action::Send(Channel::Replay, value));
        }
        for channel in [Channel::Write, Channel::Replay, Channel::Flush] {
            let stage = host.call(channel).map(|(_, stage)| stage);
            let is_answered = matches!(stage, Some(Stage::Succeeded | Stage::Failed));
            offer(is_answered, Action::Receive(channel));
        }
        offer(!monitor.is_connected, Action::Reconnect);
        offer(
            monitor.is_connected && budget.faults > 0,
            Action::Disconnect,
        );
    }

    fn offer_broker(&self, state: &State, id: HostId, offer: &mut impl FnMut(bool, Action)) {
        let (host, may_fail) = (state.host(id), state.budget.faults > 0);
        let is_busy = host.locked != 0 || host.locking.is_some();
        offer(may_fail && is_busy, Action::CrashBroker);
        if let Some(locking) = host.locking {
            let is_taken = ![Lock::Free, Lock::Held(id)].contains(&state.server.lock);
            return match locking.eviction {
                Eviction::Decided => offer(true, Action::Evict),
                Eviction::None if is_taken => offer(true, Action::FindLocked),
                Eviction::Done if is_taken => offer(true, Action::GiveUp),
                _ => offer(self.lock_returns(state, id), Action::Lock),
            };
        }
        let is_drained = !state.awaits_write(id);
        if let Claim::Due(token) = host.claim {
            offer(
                is_drained || !self.keeps(Rule::ClaimDrains),
                Action::Claim(token),
            );
            offer(may_fail && host.locked == 0, Action::WriteEarly(token));
        }
        for channel in [
            Channel::Write,
            Channel::Replay,
            Channel::Flush,
            Channel::Orphan,
        ] {
            if let Some((call, Stage::Sent)) = host.call(channel) {
                let is_flush = channel == Channel::Flush;
                let may_overlap = is_flush && host.monitor.phase == Phase::Running;
                offer(
                    is_drained || may_overlap,
                    Action::Execute(channel, call.token),
                );
                let is_dirty = state.server.cached != state.server.stable;
                let is_held = state.server.lock == Lock::Held(id) && host.locked == call.token;
                offer(
                    may_fail && is_flush && is_held && is_dirty,
                    Action::FailFlush,
                );
            }
        }
        offer(state.has_dead_session(id), Action::NoticeLoss);
        let has_writers = host.monitor.is_connected || host.call(Channel::Orphan).is_some();
        offer(
            state.server.lock == Lock::Held(id) && !has_writers,
            Action::Unlock,
        );
    }

    pub(super) fn take(&self, state: &mut State, step: Step) {
        match step {
            Step::Host(id, action) => self.act(state, id, action),
            Step::Land => self.land(state),
            Step::EndSession => {
                state.budget.faults -= 1;
                self.end_session(state, Lock::Free);
            }
            Step::CrashServer => {
                state.budget.faults -= 1;
                self.end_session(state, Lock::Free);
                (state.server.cached, state.server.in_progress) = (state.server.stable, None);
            }
        }
    }

    fn act(&self, state: &mut State, id: HostId, action: Action) {
        let locking = state.host(id).locking;
        let locking = || locking.expect("the step is offered only during an attempt to lock");
        match action {
            Action::TakeOver => {
                state.budget.takeovers -= 1;
                self.end_monitor(state, id);
                state.log.owner = id;
                issue_token(state, id);
            }
            Action::Rekey => {
                state.budget.rekeys -= 1;
                issue_token(state, id);
            }
            Action::Migrate => {
                state.budget.migrations -= 1;
                self.end_monitor(state, id);
                issue_token(state, id);
            }
            Action::Claim(token) => {
                state.host_mut(id).claim = Claim::Sent(token);
                self.begin_lock(state, id, token, Cause::Claim);
            }
            Action::Run(token) => {
                state.host_mut(id).claim = Claim::None;
                self.run(state, id, token);
            }
            Action::Write(value) => {
                state.budget.writes -= 1;
                state.history.written = value;
                self.send(state, id, Channel::Write, value);
            }
            Action::Drain => state.host_mut(id).monitor.phase = Phase::Draining,
            Action::Send(channel, value) => self.send(state, id, channel, value),
            Action::Receive(channel) => self.receive(state, id, channel),
            Action::Reconnect => state.host_mut(id).monitor.is_connected = true,
            Action::Execute(channel, token) => self.execute(state, id, channel, token),
            Action::FindLocked => self.find_locked(state, id, locking()),
            Action::Evict => self.evict(state, id, locking()),
            Action::Lock => self.lock(state, id, locking()),
            Action::GiveUp => self.fail_lock(state, id),
            Action::NoticeLoss => self.close(state, id),
            Action::Unlock => self.unlock(state, id),
            Action::Disconnect => {
                state.budget.faults -= 1;
                self.disconnect(state, id);
            }
            Action::CrashBroker => {
                state.budget.faults -= 1;
                self.disconnect(state, id);
                self.fail_lock(state, id);
                self.close(state, id);
                state.host_mut(id).calls = Host::default().calls;
            }
            Action::FailFlush => {
                state.budget.faults -= 1;
                self.fail_flush(state, id);
            }
            Action::WriteEarly(token) => {
                state.budget.faults -= 1;
                self.begin_lock(state, id, token, Cause::Other);
            }
        }
    }

    fn end_monitor(&self, state: &mut State, id: HostId) {
        self.disconnect(state, id);
        state.host_mut(id).monitor = Monitor::default();
    }
}

/// The log may issue a token at any time. A re-key during a cutover is the migration's abort.
fn offer_log(state: &State, id: HostId, offer: &mut impl FnMut(bool, Action)) {
    let (log, budget) = (state.log, state.budget);
    if log.owner == id {
        return offer(budget.rekeys > 0, Action::Rekey);
    }
    offer(budget.takeovers > 0, Action::TakeOver);
    let is_quiet = state.host(log.owner).monitor.phase == Phase::Quiet;
    let may_migrate = budget.migrations > 0 && log.claimant == log.owner;
    offer(may_migrate && is_quiet, Action::Migrate);
}

fn issue_token(state: &mut State, id: HostId) {
    state.log.token += 1;
    state.log.claimant = id;
    state.host_mut(id).claim = Claim::Due(state.log.token);
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Host(id, action) => write!(f, "h{id} {action}"),
            Step::Land => write!(f, "the write in progress lands"),
            Step::EndSession => write!(f, "the server ends the session that has the lock"),
            Step::CrashServer => write!(f, "the server crashes and loses its cache"),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::TakeOver => write!(f, "gets the VM and a new token"),
            Action::Rekey => write!(f, "gets a new token"),
            Action::Migrate => write!(f, "learns that the source is quiet"),
            Action::Claim(token) => write!(f, "begins to claim token {token}"),
            Action::Run(token) => write!(f, "gives token {token} to its monitor"),
            Action::Write(value) => write!(f, "sends the guest's write {value}"),
            Action::Drain => write!(f, "drains the disk"),
            Action::Send(Channel::Flush, value) => write!(f, "sends a flush after write {value}"),
            Action::Send(Channel::Replay, value) => write!(f, "replays write {value}"),
            Action::Send(_, value) => write!(f, "repeats write {value}"),
            Action::Receive(channel) => write!(f, "receives the reply to the {channel}"),
            Action::Reconnect => write!(f, "reconnects its monitor"),
            Action::Execute(channel, token) => {
                write!(f, "handles the {channel} under token {token}")
            }
            Action::FindLocked => write!(f, "finds the disk locked and checks the stored token"),
            Action::Evict => write!(f, "evicts the holder"),
            Action::Lock => write!(f, "takes the lock"),
            Action::GiveUp => write!(f, "gives up waiting for the lock"),
            Action::NoticeLoss => write!(f, "notices that its session has ended"),
            Action::Unlock => write!(f, "unlocks the disk, which has no client"),
            Action::Disconnect => write!(f, "loses its monitor's connection"),
            Action::CrashBroker => write!(f, "restarts its broker after a crash"),
            Action::FailFlush => write!(f, "gets an error from a flush, which drops the cache"),
            Action::WriteEarly(token) => write!(f, "handles a write under unclaimed token {token}"),
        }
    }
}

impl fmt::Display for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Channel::Write => "write",
            Channel::Replay => "replayed write",
            Channel::Flush => "flush",
            Channel::Orphan => "abandoned write",
        })
    }
}
