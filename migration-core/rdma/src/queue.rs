//! A queue pair whose completions a task can wait for.
//!
//! A *queue pair* is the RDMA equivalent of a socket, and a *completion* reports a finished send or receive. The RDMA
//! stream polls through this type. The device signals only once per request (*arming*), so the queue is polled again
//! after arming, and no wakeup is lost.

use std::io;
use std::os::fd::OwnedFd;
use std::task::{Context, Poll};

use tokio::io::unix::AsyncFd;

use crate::verbs::{QueuePair, WorkCompletion};

/// A queue pair and its events.
#[derive(Debug)]
pub struct Queue {
    events: AsyncFd<OwnedFd>,
    pub pair: QueuePair,
    /// Whether the next completion raises an event.
    armed: bool,
}

impl Queue {
    /// Must be called within a tokio runtime.
    pub fn new(pair: QueuePair) -> io::Result<Queue> {
        let events = pair.events()?;
        Ok(Queue {
            events,
            pair,
            armed: false,
        })
    }

    /// Appends all completions to `done`, and registers the task to be woken for more.
    pub fn take(&mut self, cx: &mut Context<'_>, done: &mut Vec<WorkCompletion>) -> io::Result<()> {
        loop {
            loop {
                let before = done.len();
                self.pair.poll_completions(done)?;
                if done.len() == before {
                    break;
                }
            }
            if !self.armed {
                self.pair.arm()?;
                self.armed = true;
                // A completion just before arming raises no event.
                continue;
            }
            let Poll::Ready(ready) = self.events.poll_read_ready(cx) else {
                return Ok(());
            };
            let mut ready = ready?;
            if self.pair.take_event()? {
                self.armed = false;
            } else {
                ready.clear_ready();
            }
        }
    }
}
