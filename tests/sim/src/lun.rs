//! Simulates three hosts that share a LUN.
//!
//! Each host runs the real `lun-server` on the real layout, and the log applies the real steps.
//!
//! ```text
//!  clients.rs ─► lun-server ─► device.rs ─► array.rs ─► layout.rs ─► invariants.rs
//!                  │    │                   a host's kernel, its paths and their registrations
//!                  │    └─► log.rs          late and lost proposals, stale views
//!                  └─► runtime.rs ─► executor.rs
//! ```
//!
//! Node leases play no part: a replaced guest keeps writing until it is refused.
//!
//! Besides the gaps that `docs/design/verification.md` lists, it omits heartbeats, the fence test, files that replace
//! others, and reports of several pages.

mod array;
mod broker;
mod clients;
mod device;
mod executor;
mod faults;
mod invariants;
mod layout;
mod log;
mod mutants;
mod runtime;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::{Duration, Instant};

use lun_server::View;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::array::Array;
use self::broker::Host;
use self::executor::{Executor, Scope};
use self::faults::Weather;
use self::invariants::Promises;
pub use self::invariants::{Goal, Invariant};
use self::layout::{Layout, Origin};
use self::log::Log;
pub use self::mutants::Mutant;
use self::runtime::WORLD;

const HOSTS: usize = 3;
/// The time for which the array may still execute a write that it has accepted.
const SETTLE_MS: u64 = 1_000;
const FAULTY_MS: u64 = 60_000;
/// The time after the last fault within which all work must be done.
const CALM_MS_MAX: u64 = 120_000;
/// Far more than any run needs. A task that spins stops the clock, and would otherwise hang the run.
const STEPS_MAX: usize = 2_000_000;

/// The result of one run.
pub struct History {
    pub violation: Option<Violation>,
    pub goals: BTreeSet<Goal>,
    /// The events with their times in milliseconds, if the run was traced.
    pub timeline: Vec<(u64, String)>,
}

/// A broken invariant. Its text includes the command that replays the run.
#[derive(Clone, Debug)]
pub struct Violation {
    pub invariant: Invariant,
    detail: String,
    seed: u64,
    mutant: Option<Mutant>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (invariant, detail, seed) = (self.invariant, &self.detail, self.seed);
        write!(
            f,
            "{invariant:?}: {detail}; replay it: cargo xtask sim --lun --seed {seed}"
        )?;
        self.mutant
            .map_or(Ok(()), |it| write!(f, " --mutants {it:?}"))
    }
}

impl History {
    /// Runs one seed. Every third seed has a LUN without a fence.
    pub fn run(seed: u64, mutant: Option<Mutant>, is_traced: bool) -> History {
        let world = Rc::new(World::new(seed, mutant, is_traced));
        WORLD.set(Some(world.clone()));
        world.spawn(world.clone().direct());
        let has_ended = |_| !world.executor.step() || world.is_over.get();
        match catch_unwind(AssertUnwindSafe(|| (0..STEPS_MAX).any(has_ended))) {
            Ok(true) => {}
            Ok(false) => world.violate(Invariant::Progress, "a task spins".into()),
            Err(_) => world.violate(Invariant::Progress, "a task has panicked".into()),
        }
        world.executor.clear();
        WORLD.take();
        History {
            violation: world.violation.take(),
            goals: world.goals.take(),
            timeline: world
                .timeline
                .as_ref()
                .map(RefCell::take)
                .unwrap_or_default(),
        }
    }
}

struct World {
    seed: u64,
    mutant: Option<Mutant>,
    is_fenced: bool,
    random: RefCell<StdRng>,
    executor: Rc<Executor>,
    /// The instant that servers see at the time 0.
    epoch: Instant,
    /// The request for which the running task works.
    origin: Cell<Option<Origin>>,
    /// Whether the last command of the running thread was for anything but a file's data.
    is_metadata_io: Cell<bool>,
    /// The scope of the tasks that no fault ends.
    outside: Rc<Scope>,
    weather: Cell<Weather>,
    log: RefCell<Log>,
    array: RefCell<Array>,
    layout: RefCell<Layout>,
    hosts: [Host; HOSTS],
    promises: RefCell<Promises>,
    /// The source of tokens, keys, nonces and sequence numbers.
    counter: Cell<u32>,
    goals: RefCell<BTreeSet<Goal>>,
    violation: RefCell<Option<Violation>>,
    timeline: Option<RefCell<Vec<(u64, String)>>>,
    is_over: Cell<bool>,
}

impl World {
    fn new(seed: u64, mutant: Option<Mutant>, is_traced: bool) -> World {
        let (executor, is_fenced) = (Rc::new(Executor::default()), !seed.is_multiple_of(3));
        let view = View {
            record: Default::default(),
            is_fenced,
            settle: Duration::from_millis(SETTLE_MS),
        };
        World {
            seed,
            mutant,
            is_fenced,
            random: RefCell::new(StdRng::seed_from_u64(seed)),
            epoch: Instant::now(),
            origin: Cell::default(),
            is_metadata_io: Cell::default(),
            outside: Rc::default(),
            weather: Cell::default(),
            log: RefCell::new(Log::new(is_fenced)),
            array: RefCell::default(),
            layout: RefCell::new(Layout::new()),
            hosts: std::array::from_fn(|_| Host::new(&executor, view.clone())),
            executor,
            promises: RefCell::default(),
            counter: Cell::default(),
            goals: RefCell::default(),
            violation: RefCell::default(),
            timeline: is_traced.then(RefCell::default),
            is_over: Cell::default(),
        }
    }

    /// Starts the cluster, injects faults, and then waits for it to recover.
    async fn direct(self: Rc<World>) {
        (0..HOSTS).for_each(|host| self.start_broker(host));
        self.start_clients().await;
        self.inject_faults(FAULTY_MS).await;
        self.await_recovery(CALM_MS_MAX).await;
        self.is_over.set(true);
    }

    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn now(&self) -> u64 {
        self.executor.now()
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.executor.spawn(&self.outside, task);
    }

    async fn sleep(&self, ms: u64) {
        self.executor.sleep(ms).await;
    }

    async fn pause(&self, ms: Range<u64>) {
        self.sleep(self.pick(ms)).await;
    }

    fn pick(&self, range: Range<u64>) -> u64 {
        self.random.borrow_mut().random_range(range)
    }

    fn any_host(&self) -> usize {
        self.pick(0..HOSTS as u64) as usize
    }

    fn chance(&self, per_mille: u64) -> bool {
        per_mille > 0 && self.pick(0..1_000) < per_mille
    }

    fn next_number(&self) -> u32 {
        self.counter.set(self.counter.get() + 1);
        self.counter.get()
    }

    fn trace(&self, line: fmt::Arguments<'_>) {
        if let Some(timeline) = &self.timeline {
            timeline.borrow_mut().push((self.now(), line.to_string()));
        }
    }

    fn reach(&self, goal: Goal) {
        self.goals.borrow_mut().insert(goal);
    }

    fn violate(&self, invariant: Invariant, detail: String) {
        self.violation.borrow_mut().get_or_insert(Violation {
            invariant,
            detail,
            seed: self.seed,
            mutant: self.mutant,
        });
        self.is_over.set(true);
    }
}
