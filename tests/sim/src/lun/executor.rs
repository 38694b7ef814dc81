//! Runs tasks in virtual time, in an order that depends only on the seed. Times are in milliseconds.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use host_util::lock::MutexExt;

type TaskId = usize;

#[derive(Default)]
pub(super) struct Executor {
    now: Cell<u64>,
    /// The time, a sequence number that keeps simultaneous wake-ups in order, and the task.
    wakeups: RefCell<BinaryHeap<Reverse<(u64, u64, TaskId)>>>,
    sequence: Cell<u64>,
    tasks: RefCell<Vec<Option<Task>>>,
    current: Cell<TaskId>,
    /// The tasks whose wakers have been called. tokio's `watch` calls them in a random order, so they are sorted.
    woken: Arc<Mutex<BTreeSet<TaskId>>>,
}

struct Task {
    scope: Rc<Scope>,
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
}

struct TaskWaker(TaskId, Arc<Mutex<BTreeSet<TaskId>>>);

impl Wake for TaskWaker {
    fn wake(self: Arc<TaskWaker>) {
        self.1.locked().insert(self.0);
    }
}

/// Tasks that freeze and end together, such as those of a process.
#[derive(Default)]
pub(super) struct Scope {
    parent: Option<Rc<Scope>>,
    is_cancelled: Cell<bool>,
    pub(super) frozen_until: Cell<u64>,
}

impl Scope {
    pub(super) fn child(self: &Rc<Scope>) -> Rc<Scope> {
        Rc::new(Scope {
            parent: Some(self.clone()),
            ..Scope::default()
        })
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.is_cancelled.get() || self.parent.as_ref().is_some_and(|it| it.is_cancelled())
    }

    fn thaws_at(&self) -> u64 {
        let parent = self.parent.as_ref().map_or(0, |it| it.thaws_at());
        parent.max(self.frozen_until.get())
    }
}

impl Executor {
    pub(super) fn now(&self) -> u64 {
        self.now.get()
    }

    pub(super) fn spawn(&self, scope: &Rc<Scope>, future: impl Future<Output = ()> + 'static) {
        let (scope, future) = (scope.clone(), Box::pin(future));
        let mut tasks = self.tasks.borrow_mut();
        self.wake(tasks.len(), self.now());
        let waker = Arc::new(TaskWaker(tasks.len(), self.woken.clone())).into();
        tasks.push(Some(Task {
            scope,
            future,
            waker,
        }));
    }

    /// Starts a task that continues if its caller is dropped.
    pub(super) fn start<T: 'static>(
        self: &Rc<Executor>,
        scope: &Rc<Scope>,
        future: impl Future<Output = T> + 'static,
    ) -> Pending<T> {
        let shared = Rc::new((RefCell::new(None), Signal::new(self)));
        let pending = Pending(shared.clone());
        self.spawn(scope, async move {
            let result = future.await;
            shared.0.replace(Some(result));
            shared.1.notify();
        });
        pending
    }

    /// Drops the scope's tasks.
    pub(super) fn cancel(&self, scope: &Scope) {
        scope.is_cancelled.set(true);
        for (id, task) in self.tasks.borrow().iter().enumerate() {
            if task.as_ref().is_some_and(|it| it.scope.is_cancelled()) {
                self.wake(id, self.now());
            }
        }
    }

    /// Runs the next task until it waits. Returns `false` if there is none.
    pub(super) fn step(&self) -> bool {
        while let Some(id) = self.woken.locked().pop_first() {
            self.wake(id, self.now());
        }
        let Some(Reverse((at, _, id))) = self.wakeups.borrow_mut().pop() else {
            return false;
        };
        self.now.set(at);
        self.current.set(id);
        let task = self.tasks.borrow_mut()[id].take();
        let Some(mut task) = task.filter(|it| !it.scope.is_cancelled()) else {
            return true;
        };
        let mut context = Context::from_waker(&task.waker);
        if task.scope.thaws_at() > at {
            self.wake(id, task.scope.thaws_at());
        } else if task.future.as_mut().poll(&mut context).is_ready() {
            return true;
        }
        self.tasks.borrow_mut()[id] = Some(task);
        true
    }

    /// Drops all tasks, which would otherwise keep their world alive.
    pub(super) fn clear(&self) {
        drop(self.tasks.take());
    }

    pub(super) async fn sleep(&self, ms: u64) {
        let (end, mut is_set) = (self.now() + ms, false);
        poll_fn(|_| self.alarm(end, &mut is_set)).await;
    }

    /// Polls a timer of the running task.
    pub(super) fn alarm(&self, end: u64, is_set: &mut bool) -> Poll<()> {
        if self.now() >= end {
            return Poll::Ready(());
        }
        if !std::mem::replace(is_set, true) {
            self.wake(self.current.get(), end);
        }
        Poll::Pending
    }

    fn wake(&self, task: TaskId, at: u64) {
        let sequence = self.sequence.replace(self.sequence.get() + 1);
        self.wakeups
            .borrow_mut()
            .push(Reverse((at, sequence, task)));
    }
}

/// Wakes the tasks that wait for a condition.
pub(super) struct Signal {
    executor: Rc<Executor>,
    waiting: RefCell<Vec<TaskId>>,
}

impl Signal {
    pub(super) fn new(executor: &Rc<Executor>) -> Signal {
        Signal {
            executor: executor.clone(),
            waiting: RefCell::default(),
        }
    }

    pub(super) fn notify(&self) {
        for task in self.waiting.take() {
            self.executor.wake(task, self.executor.now());
        }
    }

    /// Makes the next notification wake the running task.
    pub(super) fn subscribe(&self) {
        let (task, mut waiting) = (self.executor.current.get(), self.waiting.borrow_mut());
        if !waiting.contains(&task) {
            waiting.push(task);
        }
    }

    pub(super) async fn until(&self, holds: impl Fn() -> bool) {
        poll_fn(|_| {
            if holds() {
                return Poll::Ready(());
            }
            self.subscribe();
            Poll::Pending
        })
        .await;
    }

    /// Waits for the condition, but no longer than `ms`.
    async fn within(&self, ms: u64, holds: impl Fn() -> bool) {
        if !holds() {
            let end = self.executor.now() + ms;
            self.executor.wake(self.executor.current.get(), end);
            self.until(|| holds() || self.executor.now() >= end).await;
        }
    }
}

/// The result of a task. It never arrives if the task is cancelled.
pub(super) struct Pending<T>(Rc<(RefCell<Option<T>>, Signal)>);

impl<T> Pending<T> {
    pub(super) async fn result(self) -> T {
        let (result, signal) = &*self.0;
        signal.until(|| result.borrow().is_some()).await;
        result.take().expect("the task has ended")
    }

    pub(super) async fn within(&self, ms: u64) -> Option<T> {
        let (result, signal) = &*self.0;
        signal.within(ms, || result.borrow().is_some()).await;
        result.take()
    }
}
