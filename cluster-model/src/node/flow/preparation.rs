//! Lists the operations that create, grow or fill the disk files of a stopped VM.
//!
//! One attempt does one of these. Growing and filling need the claim, the settle time and the confirmation of a start: a
//! late resize call of an earlier attempt would truncate the file, and the last owner may still be writing the block map.

use super::op::{Op, propose};
use super::{Failure, Flow};
use crate::ids::Token;
use crate::node::agent::Act;
use crate::node::permit::Confirm;
use crate::replicated::command::{Command, PreparationStep};
use crate::replicated::state::Vm;

impl Flow {
    /// The VM, if it has no owner and the action is a step of its preparation.
    fn prepared_by(&self, act: &Act) -> Option<&Vm> {
        let is_step = matches!(
            act,
            Act::Rekey { .. } | Act::Start { .. } | Act::Release { .. }
        );
        let is_mine = |vm: &&Vm| is_step && self.state.preparing_node(vm) == Some(self.me);
        self.vm_record().filter(is_mine)
    }

    /// Returns the operations of an action that belongs to a preparation.
    pub(super) fn preparation_program(&self, act: &Act) -> Option<Vec<Op>> {
        let vm = self.prepared_by(act)?;
        let (node, expects) = (self.me, vm.ownership.token);
        let fills = vm.preparation_fills();
        let claims = fills || vm.growth().is_some();
        let finish = |disks| {
            self.report(PreparationStep::Finish {
                node,
                expects,
                disks,
            })
        };
        let mut ops = vec![Op::EnsureBroker];
        match *act {
            Act::Rekey { .. } => {
                ops.extend(claims.then_some(Op::ReadDiskTokens));
                ops.push(Op::BeginPreparation { expects });
            }
            Act::Start { .. } if fills && !self.state.may_continue_fill(vm) => {
                ops = vec![finish(Vec::new())];
            }
            Act::Start { token, settle, .. } if claims => {
                ops.push(Op::claim(token));
                ops.extend(self.settle(token, settle));
                let sizes = vm.disks.iter().filter_map(|it| Some((it.id, it.grows_to?)));
                ops.extend(confirmed_call(token));
                ops.push(finish(sizes.collect()));
            }
            Act::Start { token, .. } => {
                let missing = vm.disks.iter().filter(|disk| !disk.made);
                ops.extend(confirmed_call(token));
                ops.push(finish(missing.map(|it| (it.id, it.size_bytes)).collect()));
            }
            _ => ops = vec![self.abandon(expects, None)],
        }
        Some(ops)
    }

    /// See [`Op::BeginPreparation`].
    pub(super) fn begin_preparation(&self, expects: Token) -> Op {
        self.report(PreparationStep::Begin {
            node: self.me,
            expects,
            above: self.proofs.above,
        })
    }

    /// See [`Op::EndUnlessPreparing`].
    pub(super) fn is_still_preparing(&self, token: Token) -> bool {
        let state = self.proofs.confirm.as_ref().map(Confirm::state);
        let vm = state.and_then(|state| state.vms.get(&self.work.vm));
        vm.is_some_and(|vm| vm.ownership.token == token && vm.preparation.runner == Some(self.me))
    }

    /// Returns the report of a failed preparation. A failure of the log is not the attempt's, and is not counted.
    pub(super) fn preparation_failure(&self, op: &Op, failure: &Failure) -> Option<Op> {
        let vm = self.prepared_by(self.act.as_ref()?)?;
        let counts = !matches!(op, Op::Propose(_) | Op::Confirm);
        counts.then(|| self.abandon(vm.ownership.token, Some(failure.why.clone())))
    }

    fn abandon(&self, expects: Token, failure: Option<String>) -> Op {
        self.report(PreparationStep::Abandon {
            node: self.me,
            expects,
            failure,
        })
    }

    fn report(&self, step: PreparationStep) -> Op {
        let vm = self.work.vm;
        propose(Command::Prepare { vm, step })
    }
}

/// Creates, grows or fills the files, after a quorum has confirmed that the token is current.
fn confirmed_call(token: Token) -> [Op; 3] {
    [
        Op::Confirm,
        Op::EndUnlessPreparing { token },
        Op::prepare_disks(token),
    ]
}
