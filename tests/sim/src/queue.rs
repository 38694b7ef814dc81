//! The event queue. The heap holds only indexes, so that large events are not moved.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::event::Event;

#[derive(Default)]
pub struct Queue {
    /// The time, a sequence number that keeps simultaneous events in order, and an index into `events`.
    heap: BinaryHeap<Reverse<(u64, u64, usize)>>,
    /// Pending events. `free` lists the empty slots.
    events: Vec<Option<Event>>,
    free: Vec<usize>,
    sequence: u64,
}

impl Queue {
    /// Schedules an event at `at` µs.
    pub fn push(&mut self, at: u64, event: Event) {
        self.sequence += 1;
        let place = match self.free.pop() {
            Some(place) => {
                self.events[place] = Some(event);
                place
            }
            None => {
                self.events.push(Some(event));
                self.events.len() - 1
            }
        };
        self.heap.push(Reverse((at, self.sequence, place)));
    }

    /// Removes the next event, and returns it with its time.
    pub fn pop(&mut self) -> Option<(u64, Event)> {
        let Reverse((at, _, place)) = self.heap.pop()?;
        self.free.push(place);
        let event = self.events[place].take()?;
        Some((at, event))
    }
}
