//! Limits the number of monitors that start at once. Their flows claim and settle the disks meanwhile.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use cluster_model::replicated::state::DEFAULT_PRIORITY;
use cluster_model::{Token, Vm, VmId};
use tokio::sync::watch;

/// A place in the queue. Tokens follow the scheduler's order, in which teams take turns up to the default priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn {
    /// Otherwise two important VMs whose starts hang would take the slot in turn for ever.
    has_failed: bool,
    priority: Reverse<u16>,
    token: Token,
    vm: VmId,
}

impl Turn {
    pub(crate) fn of(vm: &Vm, has_failed: bool) -> Turn {
        Turn {
            has_failed,
            priority: Reverse(vm.spec.priority.max(DEFAULT_PRIORITY)),
            token: vm.ownership.token,
            vm: vm.id,
        }
    }
}

#[derive(Debug, Default)]
struct Turns {
    waiting: BTreeSet<Turn>,
    starting: BTreeSet<Turn>,
}

#[derive(Debug)]
pub(super) struct StartQueue(watch::Sender<Turns>);

/// Leaves the queue when it is dropped.
pub(crate) struct StartSlot<'q> {
    queue: &'q StartQueue,
    turn: Turn,
}

impl StartQueue {
    pub(super) fn new() -> StartQueue {
        StartQueue(watch::channel(Turns::default()).0)
    }

    /// Waits until `turn` is the first, and fewer than `limit` monitors are starting. 0 is unlimited.
    pub(super) async fn enter(&self, turn: Turn, limit: impl Fn() -> u32) -> StartSlot<'_> {
        let slot = StartSlot { queue: self, turn };
        self.0.send_modify(|turns| {
            turns.waiting.insert(turn);
        });
        let mut changes = self.0.subscribe();
        let mut is_logged = false;
        loop {
            let slots = limit() as usize;
            let is_admitted = self.0.send_if_modified(|turns| {
                let is_free = slots == 0 || turns.starting.len() < slots;
                let is_next = is_free && turns.waiting.first() == Some(&turn);
                if is_next {
                    turns.waiting.remove(&turn);
                    turns.starting.insert(turn);
                }
                is_next
            });
            if is_admitted {
                return slot;
            }
            if !std::mem::replace(&mut is_logged, true) {
                tracing::info!(vm = %turn.vm, "waiting for other VMs to start");
            }
            // The sender outlives this call.
            let _ = changes.changed().await;
        }
    }

    pub(super) fn waiting(&self) -> Vec<VmId> {
        self.0.borrow().waiting.iter().map(|turn| turn.vm).collect()
    }
}

impl Drop for StartSlot<'_> {
    fn drop(&mut self) {
        self.queue.0.send_modify(|turns| {
            turns.waiting.remove(&self.turn);
            turns.starting.remove(&self.turn);
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn turn(number: u32, priority: u16, has_failed: bool) -> Turn {
        Turn {
            has_failed,
            priority: Reverse(priority),
            token: Token(number),
            vm: VmId(number.into()),
        }
    }

    #[test]
    fn a_failed_start_goes_last() {
        assert!(turn(2, 500, false) < turn(1, 1_000, true));
    }

    #[test]
    fn a_free_slot_goes_to_the_most_important_vm_that_still_waits() {
        let queue = StartQueue::new();
        let enter =
            |number: u32, priority: u16| Box::pin(queue.enter(turn(number, priority, false), || 2));
        let first = enter(1, 1).now_or_never().unwrap();
        let _second = enter(2, 1).now_or_never().unwrap();
        let (mut low, mut high) = (enter(3, 1), enter(4, 2));
        assert!(low.as_mut().now_or_never().is_none());
        assert!(high.as_mut().now_or_never().is_none());
        // This start is cancelled.
        assert!(enter(5, 3).now_or_never().is_none());
        assert_eq!(queue.waiting(), [VmId(4), VmId(3)]);

        drop(first);
        assert!(low.as_mut().now_or_never().is_none());
        let third = high.now_or_never().unwrap();
        assert!(low.as_mut().now_or_never().is_none());
        drop(third);
        assert!(low.now_or_never().is_some());
    }
}
