//! Gives a real server the simulation's time, tasks, threads and random numbers.
//!
//! A blocking thread is a coroutine, which yields to the executor whenever it waits for the array. A whole run thus has
//! one real thread. The server's traits are `Send`, so their implementations find the world through that thread.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use generator::{Generator, Gn};
use lun_server::{Runtime, Safeguard, Task};

use super::layout::Origin;
use super::{HOSTS, Mutant, World};

/// 2 MiB, as for a real thread.
const STACK_WORDS: usize = 1 << 18;

pub(super) static RUNTIMES: [Simulated; HOSTS] = [Simulated(0), Simulated(1), Simulated(2)];

thread_local! {
    pub(super) static WORLD: RefCell<Option<Rc<World>>> = const { RefCell::new(None) };
    /// The coroutines that have ended. Mapping a new stack would take longer than most work.
    static IDLE: RefCell<Vec<Coroutine>> = const { RefCell::new(Vec::new()) };
}

type Coroutine = Generator<'static, Kill, ()>;

/// Tells a waiting thread that its process has ended.
struct Kill;

/// The runtime of a host's current broker.
pub(super) struct Simulated(usize);

pub(super) fn world() -> Rc<World> {
    WORLD.with_borrow(Clone::clone).expect("a run has begun")
}

/// Blocks the calling thread of a broker until the future is ready.
pub(super) fn wait<T>(future: impl Future<Output = T>) -> T {
    let (mut future, mut context) = (pin!(future), Context::from_waker(Waker::noop()));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return output;
        }
        #[expect(deprecated, reason = "a scope cannot be passed through the server")]
        if let Some(Kill) = generator::yield_(()) {
            // The library's own cancellation swaps the panic hook, which parallel tests share.
            std::panic::resume_unwind(Box::new(generator::Error::Cancel));
        }
    }
}

impl Runtime for Simulated {
    fn now(&self) -> Instant {
        let world = world();
        world.epoch + Duration::from_millis(world.now())
    }

    fn sleep_until(&self, deadline: Instant) -> Task {
        let end = deadline.duration_since(world().epoch).as_millis() as u64;
        let mut is_set = false;
        Box::pin(poll_fn(move |_| world().executor.alarm(end, &mut is_set)))
    }

    fn spawn(&self, task: Task) {
        let world = world();
        let process = world.hosts[self.0].process();
        world.executor.spawn(&process.scope, task);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        let world = world();
        let process = world.hosts[self.0].process();
        let thread = world.clone().run_thread(self.0, world.origin.get(), work);
        world.executor.spawn(&process.scope, thread);
    }

    fn sleep_blocking(&self, duration: Duration) {
        wait(world().sleep(duration.as_millis() as u64));
    }

    /// The low half keeps the numbers unique.
    fn random(&self) -> u64 {
        let world = world();
        world.pick(0..256) << 32 | u64::from(world.next_number())
    }

    fn omits(&self, safeguard: Safeguard) -> bool {
        world().mutant.and_then(Mutant::safeguard) == Some(safeguard)
    }
}

/// A broker's thread, once it has begun to run. Dropping it unwinds its stack.
struct Thread(Option<Coroutine>);

impl Drop for Thread {
    fn drop(&mut self) {
        if let Some(mut coroutine) = self.0.take().filter(|_| !std::thread::panicking()) {
            coroutine.raw_send(Some(Kill));
            IDLE.with_borrow_mut(|idle| idle.push(coroutine));
        }
    }
}

impl World {
    /// Polls a future of the server, which works for a client's request.
    pub(super) async fn on_behalf<T>(
        &self,
        origin: Option<Origin>,
        future: impl Future<Output = T>,
    ) -> T {
        let mut future = pin!(future);
        poll_fn(|context| {
            self.origin.set(origin);
            let polled = future.as_mut().poll(context);
            self.origin.set(None);
            polled
        })
        .await
    }

    /// A file's writer holds a mutex during all I/O other than that of data, and a coroutine must not block on it. So
    /// while one thread waits for such I/O, the others of that file do not run.
    async fn run_thread(
        self: Rc<World>,
        host: usize,
        origin: Option<Origin>,
        work: Box<dyn FnOnce() + Send>,
    ) {
        let stalls = self.chance(self.weather.get().stalls / 4);
        self.pause(if stalls { 100..6_000 } else { 0..1 }).await;
        let process = self.hosts[host].process();
        // A coroutine cannot wait for the writer's real mutex, so the file's other threads pause instead.
        let mutex = origin.map(|it| process.file_mutex(it.target.file, &self.executor));
        let (mut work, mut thread, mut has_mutex) = (Some(work), Thread(None), false);
        let run = poll_fn(|_| {
            if let Some(mutex) = mutex.as_ref().filter(|it| it.is_locked.get() && !has_mutex) {
                mutex.unlocked.subscribe();
                return Poll::Pending;
            }
            if let Some(work) = work.take() {
                let idle = IDLE.with_borrow_mut(Vec::pop);
                let coroutine = idle.unwrap_or_else(|| Gn::new_opt(STACK_WORDS, || ()));
                thread.0.insert(coroutine).init_code(work);
            }
            let coroutine = thread.0.as_mut().expect("the thread has begun");
            self.is_metadata_io.set(has_mutex);
            coroutine.resume();
            has_mutex = self.is_metadata_io.get() && !coroutine.is_done();
            if let Some(mutex) = &mutex
                && mutex.is_locked.replace(has_mutex)
                && !has_mutex
            {
                mutex.unlocked.notify();
            }
            if coroutine.is_done() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        self.on_behalf(origin, run).await;
    }
}
