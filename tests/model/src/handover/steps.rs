//! The steps of the two clusters, of the storage server, and the faults.

use super::{Backup, Export, Guest, Handover, Import, Message, Rule, State, Token};

const WRITES_MAX: u8 = 2;
const CRASHES_MAX: u8 = 2;
/// A restored cluster skips the tokens that it may have issued since its backup.
const RESTORE_GAP: Token = 20;

/// The possible successors of one state.
struct Steps<'s> {
    from: &'s State,
    all: Vec<(&'static str, Box<State>)>,
}

impl Steps<'_> {
    /// Adds a step if it is enabled and changes something.
    fn add(&mut self, name: &'static str, enabled: bool, change: impl FnOnce(&mut State)) {
        if enabled {
            let mut next = self.from.clone();
            change(&mut next);
            if next != *self.from {
                self.all.push((name, Box::new(next)));
            }
        }
    }
}

impl State {
    fn send(&mut self, message: Message) {
        self.sent.insert(message);
    }

    fn has(&self, message: Message) -> bool {
        self.sent.contains(&message)
    }

    fn is_open(&self) -> bool {
        matches!(self.source.export, Export::Open { .. })
    }

    fn new_source_token(&mut self) -> Token {
        self.source.last_token += 1;
        self.source.owned = Some(self.source.last_token);
        self.source.last_token
    }

    fn discard_import(&mut self) {
        self.destination.import = Import::Discarded;
        (self.guests[1], self.files[1]) = (Guest::Off, None);
    }
}

impl Handover {
    /// Claims a side's file and runs its guest, from memory if there is any. A claim that the server refuses would leave the
    /// guest unable to write, which the properties detect.
    fn run(&self, state: &mut State, side: usize, token: Token) {
        let sees = match state.guests[side] {
            Guest::Paused { sees, .. } => sees,
            _ => state.files[self.file_of(side)].unwrap_or(u8::MAX),
        };
        state.fence = state.fence.max(token);
        state.guests[side] = Guest::Running { token, sees };
    }

    /// The steps that a move needs in order to end.
    pub(super) fn progress(&self, from: &State) -> Vec<(&'static str, Box<State>)> {
        let all = Vec::new();
        let mut steps = Steps { from, all };
        self.source_steps(&mut steps);
        self.destination_steps(&mut steps);
        for message in &from.sent {
            self.deliver(&mut steps, *message);
        }
        steps.all
    }

    fn source_steps(&self, steps: &mut Steps<'_>) {
        let state = steps.from;
        let (log, guest) = (state.source, state.guests[0]);
        let may_run = log.owned.is_some() && !log.must_ask;
        steps.add(
            "the source aborts",
            state.is_open() && !log.must_ask,
            |next| {
                next.source.export = Export::Aborted;
            },
        );
        let is_free = !state.is_open() || !self.keeps(Rule::QuietBinds);
        let is_quiet = matches!(guest, Guest::Paused { .. });
        steps.add(
            "the source resumes",
            may_run && is_quiet && is_free,
            |next| {
                let token = next.new_source_token();
                self.run(next, 0, token);
            },
        );
        steps.add(
            "the source restarts",
            may_run && guest == Guest::Off,
            |next| {
                if next.is_open() && self.keeps(Rule::RestartAborts) {
                    next.source.export = Export::Aborted;
                }
                let token = next.new_source_token();
                self.run(next, 0, token);
            },
        );
        steps.add(
            "the source ends its monitor",
            log.owned.is_none() && is_quiet,
            |next| {
                next.guests[0] = Guest::Off;
            },
        );
        let is_asked = matches!(state.destination.import, Import::Prepared(_));
        steps.add("the source reports", !log.must_ask, |next| {
            match log.export {
                Export::Committed => next.send(Message::Committed),
                Export::Aborted => next.send(Message::Aborted),
                Export::None | Export::Forgotten if is_asked => next.send(Message::Unknown),
                Export::None | Export::Forgotten | Export::Open { .. } => {}
            }
        });
        steps.add("the restored source asks", log.must_ask, |next| {
            next.send(Message::WhoOwns);
        });
    }

    fn destination_steps(&self, steps: &mut Steps<'_>) {
        let state = steps.from;
        match (state.destination.import, state.guests[1]) {
            (Import::Prepared(token), Guest::Paused { .. }) => {
                steps.add("the destination claims", self.shared, |next| {
                    next.send(Message::Claim(token));
                });
                let is_claimed =
                    !self.shared || state.fence == token || !self.keeps(Rule::ClaimBeforeCommit);
                steps.add("the destination asks to commit", is_claimed, |next| {
                    next.send(Message::MayCommit(token));
                });
            }
            (Import::Owned(token), Guest::Paused { sees, .. }) => {
                steps.add("the destination resumes", true, |next| {
                    next.guests[1] = Guest::Running { token, sees };
                });
            }
            (Import::Owned(_), Guest::Off) => steps.add("the destination restarts", true, |next| {
                next.destination.last_token += 1;
                let token = next.destination.last_token;
                next.destination.import = Import::Owned(token);
                self.run(next, 1, token);
            }),
            _ => {}
        }
    }

    fn deliver(&self, steps: &mut Steps<'_>, message: Message) {
        let state = steps.from;
        let (log, import) = (state.source, state.destination.import);
        let prepared = match import {
            Import::Prepared(token) => Some(token),
            _ => None,
        };
        match message {
            Message::Offer { last_token } => {
                steps.add("the import is prepared", import == Import::None, |next| {
                    let floor = if self.keeps(Rule::ReserveAbove) {
                        last_token
                    } else {
                        0
                    };
                    // The destination's other VMs have taken some tokens too.
                    let token = next.destination.last_token.max(floor) + 1 + floor.min(2);
                    next.destination.last_token = token;
                    next.destination.import = Import::Prepared(token);
                    next.send(Message::Prepared(token));
                });
            }
            Message::Prepared(token) => {
                let waits = log.export == Export::Open { reserved: None } && !log.must_ask;
                steps.add("the source records the token", waits, |next| {
                    let reserved = Some(token);
                    next.source.export = Export::Open { reserved };
                    if self.keeps(Rule::RecordReservation) {
                        next.source.last_token = log.last_token.max(token);
                    }
                });
            }
            Message::Contents { sees } => {
                // The stream ends with the destination's monitor.
                if let Some(token) = prepared.filter(|_| !state.destination.restored) {
                    let has_asked = state.has(Message::MayCommit(token));
                    let waits = state.guests[1] == Guest::Off && !has_asked;
                    steps.add("the VM arrives", waits, |next| {
                        next.guests[1] = Guest::Paused { token, sees };
                        next.files[1] = (!self.shared).then_some(sees);
                    });
                }
            }
            Message::Claim(token) => steps.add("a claim is executed", true, |next| {
                next.fence = next.fence.max(token);
            }),
            Message::MayCommit(token) => {
                let reserved = Some(token);
                let is_open = log.export == Export::Open { reserved } && !log.must_ask;
                steps.add("the source commits", is_open, |next| {
                    (next.source.export, next.source.owned) = (Export::Committed, None);
                });
            }
            Message::Committed => steps.add("the commit is recorded", true, |next| {
                if let Some(token) = prepared {
                    next.destination.import = Import::Owned(token);
                }
                if matches!(next.destination.import, Import::Owned(_)) {
                    next.send(Message::Acknowledged);
                }
            }),
            Message::Aborted => steps.add("the abort is recorded", true, |next| {
                if matches!(
                    import,
                    Import::None | Import::Prepared(_) | Import::Discarded
                ) {
                    next.discard_import();
                    next.send(Message::Acknowledged);
                }
            }),
            Message::Unknown => steps.add("the move is unknown", prepared.is_some(), |next| {
                if next.destination.restored && self.keeps(Rule::RestoredDestinationKeeps) {
                    next.destination.import = Import::Held
                } else {
                    next.discard_import()
                }
            }),
            Message::Acknowledged => self.forget(steps),
            Message::WhoOwns => steps.add("the destination answers", true, |next| {
                if matches!(import, Import::Owned(_)) {
                    return next.send(Message::DestinationOwns);
                }
                if self.keeps(Rule::DiscardBeforeDenying) {
                    next.discard_import();
                }
                next.send(Message::DestinationDoesNot);
            }),
            Message::DestinationOwns => steps.add("the source lets go", log.must_ask, |next| {
                (next.source.owned, next.source.must_ask) = (None, false);
                next.source.export = Export::Committed;
            }),
            Message::DestinationDoesNot => steps.add("the source keeps it", log.must_ask, |next| {
                next.source.must_ask = false;
                next.source.export = Export::Aborted;
                next.new_source_token();
            }),
        }
    }

    fn forget(&self, steps: &mut Steps<'_>) {
        let log = steps.from.source;
        let is_decided = matches!(log.export, Export::Committed | Export::Aborted);
        steps.add("the source forgets", is_decided && !log.must_ask, |next| {
            if log.export == Export::Committed && !self.shared {
                next.files[0] = None;
            }
            next.source.export = Export::Forgotten;
        });
    }

    /// The steps that may or may not happen.
    pub(super) fn disturbances(&self, state: &State) -> Vec<(&'static str, Box<State>)> {
        let mut steps = Steps {
            from: state,
            all: Vec::new(),
        };
        let log = state.source;
        let is_first = log.export == Export::None && state.sent.is_empty();
        steps.add(
            "the export opens",
            is_first && Self::runs(state, 0),
            |next| {
                next.source.export = Export::Open { reserved: None };
                let last_token = log.last_token;
                next.send(Message::Offer { last_token });
            },
        );
        for (side, guest) in state.guests.into_iter().enumerate() {
            let may_crash = guest != Guest::Off && state.crashes < CRASHES_MAX;
            steps.add("a monitor dies", may_crash, |next| {
                next.guests[side] = Guest::Off;
                next.crashes += 1;
            });
            let Guest::Running { token, sees } = guest else {
                continue;
            };
            steps.add("a guest writes", state.written < WRITES_MAX, |next| {
                next.written += 1;
                let sees = next.written;
                next.files[self.file_of(side)] = Some(sees);
                next.guests[side] = Guest::Running { token, sees };
            });
            let may_send = side == 0 && matches!(log.export, Export::Open { reserved: Some(_) });
            steps.add("the guest becomes quiet", may_send, |next| {
                next.guests[0] = Guest::Paused { token, sees };
                next.send(Message::Contents { sees });
            });
        }
        if let Import::Prepared(token) = state.destination.import {
            let starts = state.guests[1] != Guest::Off && !self.keeps(Rule::PreparedNeverStarts);
            steps.add("the import starts", starts, |next| {
                next.destination.import = Import::Owned(token);
            });
            let expires = !self.keeps(Rule::PreparedNeverExpires);
            steps.add("the import expires", expires, State::discard_import);
        }
        if !self.keeps(Rule::KeepDecision) {
            self.forget(&mut steps);
        }
        self.backups(&mut steps);
        steps.all
    }

    fn backups(&self, steps: &mut Steps<'_>) {
        let state = steps.from;
        match state.backup {
            Backup::None => {
                steps.add("the source is backed up", true, |next| {
                    next.backup = Backup::Source(next.source);
                });
                steps.add("the destination is backed up", true, |next| {
                    next.backup = Backup::Destination(next.destination);
                });
            }
            Backup::Source(mut log) => steps.add("the source is restored", true, |next| {
                log.last_token += RESTORE_GAP;
                log.must_ask = log.owned.is_some() && self.keeps(Rule::RestoredSourceAsks);
                (next.source, next.guests[0], next.backup) = (log, Guest::Off, Backup::Used);
            }),
            Backup::Destination(mut log) => {
                steps.add("the destination is restored", true, |next| {
                    log.last_token += RESTORE_GAP;
                    log.restored = true;
                    (next.destination, next.guests[1]) = (log, Guest::Off);
                    next.backup = Backup::Used;
                });
            }
            Backup::Used => {}
        }
    }
}
