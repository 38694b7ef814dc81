//! The log entries that change a node's liveness, or the VM's owner, token or disks.

use super::state::{Disks, HostId, Liveness, Log, Migration, State};
use super::step::{Entry, Recovery};
use super::{Rule, StorageLeases};

impl StorageLeases {
    pub(super) fn offer_entries(&self, state: &State, offer: &mut impl FnMut(Entry)) {
        let (log, budget) = (&state.log, &state.budget);
        for (id, host) in state.hosts.iter().enumerate().take(self.scenario.hosts) {
            let is_involved = log.owner == Some(id) || log.migration.is_some_and(|it| it.to == id);
            match host.liveness {
                Liveness::Up if is_involved && host.lease == 0 && budget.losses > 0 => {
                    offer(Entry::Lose(id))
                }
                Liveness::Up if log.owner.is_none() && budget.starts > 0 => {
                    offer(Entry::Assign(id))
                }
                Liveness::Lost if budget.returns > 0 => offer(Entry::Register(id)),
                Liveness::Up | Liveness::Lost | Liveness::Foreign => {}
            }
        }
        if log.is_taking {
            offer(Entry::Take);
        }
        if log.is_enabled && budget.may_disable {
            offer(Entry::Disable);
        }
        let has_quorum = state.hosts.iter().any(|host| host.lease > 0);
        if let Some(recovery) = self.scenario.recovery
            && budget.recoveries > 0
            && !(has_quorum && self.keeps(Rule::RecoverAfterNodeLeases))
        {
            offer(Entry::Recover(recovery));
        }
        match log.owner {
            None => self.offer_changes(state, offer),
            Some(_) if log.migration.is_some() => offer(Entry::Abort),
            Some(owner) if state.is_up(owner) => self.offer_requests(state, owner, offer),
            Some(_) => {}
        }
    }

    /// Offers the changes to a VM that has no owner.
    fn offer_changes(&self, state: &State, offer: &mut impl FnMut(Entry)) {
        let is_revoked = state.log.former.is_none();
        if state.budget.disk_changes > 0 && (is_revoked || !self.keeps(Rule::DisksAwaitRevocation))
        {
            offer(Entry::ReplaceDisks);
            state
                .log
                .disks
                .iter()
                .map(Entry::Detach)
                .for_each(&mut *offer);
        }
        if state.budget.exports > 0 && (is_revoked || !self.keeps(Rule::MoveAwaitsRevocation)) {
            offer(Entry::Export);
        }
    }

    /// Offers the entries that need a working owner.
    fn offer_requests(&self, state: &State, owner: HostId, offer: &mut impl FnMut(Entry)) {
        let budget = &state.budget;
        if budget.rekeys > 0 {
            offer(Entry::Rekey);
        }
        let permitted = state.current(owner).and_then(|monitor| monitor.permitted);
        if permitted.is_none() && budget.stops > 0 {
            offer(Entry::ReleaseUnstarted);
        }
        if permitted == Some(state.log.token) && budget.migrations > 0 {
            for to in (0..self.scenario.hosts).filter(|&to| to != owner && state.is_up(to)) {
                let copies = self.scenario.copies_disks;
                offer(Entry::Migrate { to, copies });
            }
        }
    }

    pub(super) fn apply(&self, state: &mut State, entry: Entry) {
        let State {
            log, budget, hosts, ..
        } = state;
        match entry {
            Entry::Lose(id) => {
                budget.losses -= 1;
                hosts[id].liveness = Liveness::Lost;
                log.abort_migration();
                log.is_taking |= log.owner == Some(id);
            }
            Entry::Take => {
                if log.is_enabled || self.keeps(Rule::RecordIgnoresSetting) {
                    log.former = Some(log.token);
                }
                log.settles = true;
                log.change_owner(None);
            }
            Entry::Register(id) => {
                budget.returns -= 1;
                hosts[id].liveness = Liveness::Up;
                log.is_taking &= log.owner != Some(id) || !self.keeps(Rule::TakeOnlyWhileLost);
            }
            Entry::Assign(id) => {
                budget.starts -= 1;
                log.change_owner(Some(id));
                log.former
                    .take_if(|_| !self.keeps(Rule::RecordSurvivesAssignment));
            }
            Entry::ReleaseUnstarted => {
                budget.stops -= 1;
                log.change_owner(None);
                log.settles &= self.keeps(Rule::WaitSurvivesRelease);
            }
            Entry::Rekey => {
                budget.rekeys -= 1;
                log.token += 1;
                log.settles &= self.keeps(Rule::WaitSurvivesRekey);
            }
            Entry::Migrate { to, copies } => {
                budget.migrations -= 1;
                log.migration = Some(Migration {
                    to,
                    disks: if copies { Disks::OTHER } else { log.disks },
                    is_quiet: false,
                });
            }
            Entry::Abort => log.abort_migration(),
            Entry::Detach(disk) => {
                budget.disk_changes -= 1;
                log.disks = log.disks.without(disk);
            }
            Entry::ReplaceDisks => {
                budget.disk_changes -= 1;
                log.disks = Disks::OTHER;
            }
            // The other log knows nothing about former owners, but its first start waits.
            Entry::Export => {
                budget.exports -= 1;
                log.change_owner(None);
                (log.former, log.settles) = (None, true);
            }
            Entry::Disable => log.is_enabled = false,
            Entry::Recover(recovery) => self.recover(state, recovery),
        }
    }

    fn recover(&self, state: &mut State, recovery: Recovery) {
        state.budget.recoveries -= 1;
        let log = &mut state.log;
        log.abort_migration();
        if let Some(owner) = log.owner {
            state.hosts[owner].liveness = Liveness::Foreign;
        }
        log.former = self.keeps(Rule::RecoveryRecords).then_some(log.token);
        log.settles = self.keeps(Rule::RecoveryWaits);
        log.is_enabled = false;
        log.change_owner(None);
        if recovery == Recovery::Restore {
            log.disks = if self.keeps(Rule::BackupSharesDisk) {
                Disks::ONE
            } else {
                Disks::OTHER
            };
        }
    }
}

impl Log {
    pub(super) fn change_owner(&mut self, owner: Option<HostId>) {
        self.token += 1;
        (self.owner, self.image, self.is_taking) = (owner, self.token, false);
    }

    /// Also re-keys the source, above the token that the migration had reserved.
    fn abort_migration(&mut self) {
        if self.migration.take().is_some() {
            self.token += 2;
        }
    }
}
