//! The effects of the broker's and the server's steps.

use super::state::{
    Accepted, Cause, Channel, Claim, Eviction, HostId, Lock, Locking, Phase, Stage, State, Token,
};
use super::{Rule, Sessions};

impl Sessions {
    /// Drops the file, as `Slot::close` does.
    pub(super) fn close(&self, state: &mut State, id: HostId) {
        if state.server.lock == Lock::Held(id) {
            self.end_session(state, Lock::Abandoned);
        }
        let host = state.host_mut(id);
        let token = std::mem::take(&mut host.locked);
        if token != 0 && host.monitor.is_connected && self.keeps(Rule::RecordLoss) {
            host.monitor.lost = token;
        }
    }

    /// Separates the lock from its holder. A write in progress fails, but may still land.
    pub(super) fn end_session(&self, state: &mut State, lock: Lock) {
        state.server.lock = lock;
        let accepted = state.server.in_progress.as_mut();
        if let Some((id, channel)) = accepted.and_then(|it| it.waiter.take()) {
            state.host_mut(id).advance(channel, Stage::Failed);
            self.close(state, id);
        }
    }

    /// Begins `Slot::lock`. The stored token can change after this check.
    pub(super) fn begin_lock(&self, state: &mut State, id: HostId, token: Token, cause: Cause) {
        state.host_mut(id).locking = Some(Locking {
            token,
            cause,
            eviction: Eviction::None,
        });
        if !self.accepts_stored(state, token, cause) {
            self.fail_lock(state, id);
        }
    }

    fn accepts_stored(&self, state: &State, token: Token, cause: Cause) -> bool {
        let may_raise = cause == Cause::Claim || !self.keeps(Rule::OnlyClaimRaises);
        state.server.token == token || (may_raise && state.server.token < token)
    }

    /// Whether `File::lock` would return now.
    pub(super) fn lock_returns(&self, state: &State, id: HostId) -> bool {
        let waits = state.server.in_progress.is_some() && self.keeps(Rule::LockAwaitsWrites);
        match state.server.lock {
            Lock::Free => !waits,
            Lock::Held(holder) if holder == id => true,
            Lock::Held(_) | Lock::Abandoned => false,
        }
    }

    /// Checks the stored token after a failed attempt, and decides to evict.
    pub(super) fn find_locked(&self, state: &mut State, id: HostId, mut locking: Locking) {
        if state.has_dead_session(id) {
            self.close(state, id);
        }
        locking.eviction = Eviction::Decided;
        state.host_mut(id).locking = Some(locking);
        if !self.accepts_stored(state, locking.token, locking.cause) {
            self.fail_lock(state, id);
        }
    }

    pub(super) fn evict(&self, state: &mut State, id: HostId, mut locking: Locking) {
        if !self.scenario.ignores_evictions {
            self.end_session(state, Lock::Free);
        }
        locking.eviction = Eviction::Done;
        state.host_mut(id).locking = Some(locking);
        if locking.cause == Cause::Claim && !self.keeps(Rule::LockProvesEviction) {
            acknowledge(state, id, locking.token);
        }
    }

    pub(super) fn lock(&self, state: &mut State, id: HostId, locking: Locking) {
        let Locking { token, cause, .. } = locking;
        if state.has_dead_session(id) {
            self.close(state, id);
        }
        if state.server.token > token && self.keeps(Rule::CheckUnderLock) {
            return self.fail_lock(state, id);
        }
        state.history.has_lowered_token |= token < state.server.token;
        state.history.has_unclaimed_token |= token > state.server.token && cause != Cause::Claim;
        let server = &mut state.server;
        (server.lock, server.token, server.stable) = (Lock::Held(id), token, server.cached);
        let host = state.host_mut(id);
        (host.locked, host.locking) = (token, None);
        match cause {
            Cause::Claim => acknowledge(state, id, token),
            Cause::Write(channel) => accept(state, id, channel),
            Cause::Other => {}
        }
    }

    /// Ends an attempt to lock. A failed claim burns its token.
    pub(super) fn fail_lock(&self, state: &mut State, id: HostId) {
        let host = state.host_mut(id);
        match host.locking.take().map(|it| (it.cause, it.token)) {
            Some((Cause::Claim, token)) if host.claim == Claim::Sent(token) => {
                host.claim = Claim::None;
            }
            Some((Cause::Write(channel), _)) => host.advance(channel, Stage::Failed),
            _ => {}
        }
    }

    /// Executes a request, as `Writer::run` and `Writer::release` do.
    pub(super) fn execute(&self, state: &mut State, id: HostId, channel: Channel, token: Token) {
        let host = *state.host(id);
        // An orphan's connection may also have seen a loss. Ignoring that only adds histories.
        let is_lost = channel != Channel::Orphan && token <= host.monitor.lost;
        let is_other = host.locked != 0 && host.locked != token;
        let stage = if is_lost || (is_other && self.keeps(Rule::CheckEachRequest)) {
            Stage::Failed
        } else if state.has_dead_session(id) {
            self.close(state, id);
            Stage::Failed
        } else if channel == Channel::Flush {
            match (host.locked, host.monitor.phase) {
                (0, _) => {}
                (_, Phase::Draining) => self.unlock(state, id),
                _ => state.server.stable = state.server.cached,
            }
            Stage::Succeeded
        } else if host.locked == 0 {
            state.host_mut(id).advance(channel, Stage::Executing);
            return self.begin_lock(state, id, token, Cause::Write(channel));
        } else {
            return accept(state, id, channel);
        };
        state.host_mut(id).advance(channel, stage);
    }

    /// The server drops what it could not store, and reports that only once.
    pub(super) fn fail_flush(&self, state: &mut State, id: HostId) {
        state.server.cached = state.server.stable;
        if self.keeps(Rule::FailedFlushIsLoss) {
            state.host_mut(id).advance(Channel::Flush, Stage::Failed);
            self.close(state, id);
        }
    }

    pub(super) fn unlock(&self, state: &mut State, id: HostId) {
        if self.keeps(Rule::FlushBeforeUnlock) {
            state.server.stable = state.server.cached;
        }
        state.server.lock = Lock::Free;
        state.host_mut(id).locked = 0;
    }

    pub(super) fn land(&self, state: &mut State) {
        let Some(Accepted { write, waiter }) = state.server.in_progress.take() else {
            return;
        };
        state.history.has_late_write |= write.token < state.history.claimed;
        state.server.cached = write.value;
        if !self.scenario.needs_flush {
            state.server.stable = write.value;
        }
        if let Some((id, channel)) = waiter {
            state.host_mut(id).advance(channel, Stage::Succeeded);
        }
    }
}

fn acknowledge(state: &mut State, id: HostId, token: Token) {
    state.history.claimed = state.history.claimed.max(token);
    let host = state.host_mut(id);
    if host.claim == Claim::Sent(token) {
        host.claim = Claim::Acknowledged(token);
    }
}

fn accept(state: &mut State, id: HostId, channel: Channel) {
    state.host_mut(id).advance(channel, Stage::Executing);
    let (call, waiter) = (state.host(id).call(channel), Some((id, channel)));
    state.server.in_progress = call.map(|(write, _)| Accepted { write, waiter });
}
