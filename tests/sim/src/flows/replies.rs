//! Resumes flows on replies, applied entries and timeouts.

use cluster_model::node::flow::{Answer, Failure, FailureKind, Ready};
use cluster_model::{Reply, Token};

use super::{StorageOp, Wait, failed};
use crate::matrix::When;
use crate::mutants::Mutant;
use crate::storage;
use crate::world::{Message, S, World};

impl World {
    /// Passes a reply to the flow that waits for it.
    pub fn flow_answered(&mut self, node: usize, message: Message) {
        let rpc = match &message {
            Message::Proposed { rpc, .. }
            | Message::Confirmed { rpc, .. }
            | Message::Ready { rpc, .. }
            | Message::MonitorReply { rpc, .. }
            | Message::Answer { rpc, .. } => *rpc,
            _ => return,
        };
        if let Message::MonitorReply {
            said,
            view: Some(view),
            ..
        } = &message
        {
            self.described(node, *said, (**view).clone());
        }
        let Some(id) = self
            .daemon(node)
            .and_then(|daemon| daemon.rpcs.remove(&rpc))
        else {
            return;
        };
        let applied = self.daemon(node).map_or(0, |daemon| daemon.applied);
        let hasty = self.mutant == Some(Mutant::OneFileClaims);
        let mut in_part = false;
        let Some(flow) = self
            .daemon(node)
            .and_then(|daemon| daemon.flows.get_mut(&id))
        else {
            return;
        };
        let mark = flow.mark;
        let answer = match (&mut flow.waits, message) {
            (
                Wait::Command {
                    rpc: asked,
                    applies,
                    ..
                },
                Message::Proposed { answer, .. },
            ) if *asked == rpc => match answer {
                Some((index, Reply::Done { .. })) if applied < index => {
                    *applies = Some(index);
                    return;
                }
                Some((_, Reply::Done { .. })) => Answer::Done,
                Some((_, Reply::Rejected(why))) => {
                    failed(FailureKind::Log, &format!("refused: {why}"))
                }
                // The proposal is retried when the wait ends.
                None => return,
            },
            (
                Wait::Confirm {
                    rpc: asked,
                    applies,
                },
                Message::Confirmed { index, .. },
            ) if *asked == rpc => match index {
                Some(index) if applied < index => {
                    *applies = Some(index);
                    return;
                }
                Some(_) => return self.confirmed_flow(node, id),
                None => failed(FailureKind::Log, "no quorum confirms"),
            },
            (Wait::Ready { rpc: asked }, Message::Ready { nonce, .. }) if *asked == rpc => {
                match nonce {
                    Ok(Some(nonce)) => Answer::Ready(Ready {
                        addresses: vec![nonce.to_string()],
                        fingerprint: Vec::new(),
                    }),
                    Ok(None) => Answer::NotReady {
                        why: "it is still being built".into(),
                        for_good: false,
                    },
                    Err(why) => Answer::NotReady {
                        why: why.clone(),
                        for_good: true,
                    },
                }
            }
            (
                Wait::Monitor {
                    rpc: asked, view, ..
                },
                Message::MonitorReply {
                    refused, view: of, ..
                },
            ) if *asked == rpc => match (refused, of) {
                (Some(why), _) => failed(FailureKind::Host, &why),
                (None, Some(of)) if *view => Answer::Monitor(*of),
                (None, _) => Answer::Done,
            },
            (
                Wait::Calls {
                    asked,
                    open,
                    failures,
                    done,
                    newest,
                },
                Message::Answer { answer, .. },
            ) => {
                let Some(file) = open.remove(&rpc) else {
                    return;
                };
                match answer {
                    storage::Answer::Done { .. } => *done += 1,
                    storage::Answer::Found { token, .. } => *newest = token.max(*newest),
                    storage::Answer::Denied => {
                        let kind = FailureKind::RefusedForGood;
                        failures.insert(file, Failure::new(kind, "the storage refuses"));
                    }
                    _ => {
                        let kind = FailureKind::Burnt;
                        failures.insert(file, Failure::new(kind, "another group"));
                    }
                }
                // The mutant accepts one file's acknowledgement for all files.
                let hasty = hasty && *done > 0 && *asked == StorageOp::Claim;
                if !open.is_empty() && !hasty {
                    return;
                }
                in_part = *asked == StorageOp::Claim && *done > 0 && !failures.is_empty();
                // Report the first failed file, as the broker does.
                match failures.pop_first() {
                    Some((_, failure)) if !hasty => Answer::Failed(failure),
                    _ if *asked == StorageOp::Write => flow.written.take().unwrap_or(Answer::Done),
                    _ if *newest > Token(0) => Answer::Newest {
                        token: *newest,
                        apart: 1,
                    },
                    _ => Answer::Done,
                }
            }
            _ => return,
        };
        self.counts.claims_in_part += u64::from(in_part);
        if let Some(mark) = mark {
            self.marked(node, mark, When::Done);
        }
        self.answer(node, id, answer);
    }

    fn confirmed_flow(&mut self, node: usize, id: u64) {
        let state = self.daemon(node).map(|daemon| daemon.state.clone());
        if let Some(state) = state {
            self.answer(node, id, Answer::Confirmed(state));
        }
    }

    /// Resumes the flows whose entries have been applied.
    pub fn flows_applied(&mut self, node: usize) {
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        let applied = daemon.applied;
        let due = |index: &Option<usize>| index.is_some_and(|index| index <= applied);
        let mut ready: Vec<(u64, bool)> = Vec::new();
        for flow in daemon.flows.values() {
            match &flow.waits {
                Wait::Command { applies, .. } if due(applies) => ready.push((flow.id, false)),
                Wait::Confirm { applies, .. } if due(applies) => ready.push((flow.id, true)),
                _ => {}
            }
        }
        for (id, confirms) in ready {
            if confirms {
                self.confirmed_flow(node, id)
            } else {
                self.advance_flow(node, id, Answer::Done)
            }
        }
    }

    /// Handles the expiry of a flow's timer.
    pub fn flow_waited(&mut self, node: usize, id: u64, wait: u64) {
        let Some(mut flow) = self.take(node, id) else {
            return;
        };
        if flow.wait != wait {
            return self.keep(node, flow);
        }
        let answer = match std::mem::replace(&mut flow.waits, Wait::Nothing) {
            Wait::Nothing => return self.keep(node, flow),
            Wait::Time(answer) => answer,
            Wait::Held(step) => return self.carry_out(node, flow, step),
            Wait::Command {
                envelope,
                until,
                rpc,
                applies: Some(index),
            } => {
                // The leader has applied the entry, so this replica will too.
                let waits = Wait::Command {
                    envelope,
                    until,
                    rpc,
                    applies: Some(index),
                };
                let later = self.now + S;
                return self.wait_for(node, flow, waits, later);
            }
            Wait::Command {
                envelope, until, ..
            } if self.now < until => return self.ask_leader(node, flow, envelope, until),
            Wait::Command { .. } => failed(FailureKind::Log, "nobody knows what became of it"),
            // Without a reply, the claim may or may not have executed.
            Wait::Calls {
                asked: StorageOp::Claim,
                done,
                ..
            } => {
                self.counts.claims_in_part += u64::from(done > 0);
                failed(FailureKind::Burnt, "no answer")
            }
            Wait::Calls { .. } => failed(FailureKind::Storage, "the storage does not answer"),
            Wait::Confirm { .. } => failed(FailureKind::Log, "no quorum confirms"),
            Wait::Monitor { lenient: true, .. } => Answer::Done,
            Wait::Monitor { .. } => failed(FailureKind::Host, "the monitor does not answer"),
            Wait::Ready { .. } => Answer::NotReady {
                why: "it does not answer".into(),
                for_good: false,
            },
            Wait::End(nonce) => {
                crate::invariants::ends(self, node, nonce);
                self.end_monitor(node, nonce, "as the log says");
                if let Some(daemon) = self.daemon(node) {
                    daemon.sight.remove(&nonce);
                }
                Answer::Done
            }
            Wait::Pause(ended) => return self.end_flow(node, ended),
        };
        self.keep(node, flow);
        self.advance_flow(node, id, answer);
    }
}
