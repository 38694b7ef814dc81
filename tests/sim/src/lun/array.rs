//! The array, and the way of a command through a host's kernel to it.
//!
//! ```text
//!  queued in the kernel ─► checked against the path's registration ─► accepted ─► landed
//!   outlasts kills and preempts                                         at most the settle time; no preempt aborts it
//! ```

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use cluster_model::storage::lun::HostKey;

use super::layout::Write;
use super::{Failure, Goal, HOSTS, Invariant, Result, SETTLE_MS, World};

pub(super) const PATHS: usize = 2;

/// The paths that worked when the gate last looked.
pub(super) type Watched = Rc<RefCell<Vec<usize>>>;

pub(super) struct Array {
    /// The segments that fit on the device.
    pub(super) capacity: u32,
    pub(super) paths: [[Path; PATHS]; HOSTS],
    /// Whether only registered paths may write.
    is_reserved: bool,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Path {
    key: Option<HostKey>,
    pub(super) down_until: u64,
}

impl Default for Array {
    fn default() -> Array {
        Array {
            capacity: 40,
            paths: Default::default(),
            is_reserved: false,
        }
    }
}

impl World {
    /// Lists a host's working paths.
    pub(super) fn paths(&self, host: usize) -> Vec<usize> {
        let paths = self.array.borrow().paths[host];
        (0..PATHS)
            .filter(|it| paths[*it].down_until <= self.now())
            .collect()
    }

    pub(super) fn fail_path(&self, host: usize, path: usize, ms: u64) {
        self.trace(format_args!("host {host} loses path {path} for {ms} ms"));
        let until = &mut self.array.borrow_mut().paths[host][path].down_until;
        *until = (self.now() + ms).max(*until);
    }

    async fn travel(&self) {
        let stalls = self.chance(self.weather.get().stalls);
        self.pause(if stalls { 100..12_000 } else { 1..5 }).await;
    }

    /// Waits for a working path, as multipath does.
    pub(super) async fn queue(&self, host: usize) -> usize {
        self.travel().await;
        loop {
            match self.paths(host).as_slice() {
                [] => self.sleep(200).await,
                paths => return paths[self.pick(0..paths.len() as u64) as usize],
            }
        }
    }

    /// Runs a command that only a reboot ends. The next broker cannot open the device before it has.
    async fn in_kernel<T: 'static>(
        self: &Rc<World>,
        host: usize,
        command: impl Future<Output = T> + 'static,
    ) -> T {
        let (kernel, device) = self.hosts[host].kernel();
        let command = self.executor.start(&kernel, async move {
            let _open = device;
            command.await
        });
        command.result().await
    }

    /// Sends a write. Only the `watched` paths can fail with it, because the gate cannot see another one fail.
    pub(super) async fn submit(
        self: &Rc<World>,
        host: usize,
        write: Write,
        watched: Watched,
    ) -> Result<()> {
        self.in_kernel(host, self.clone().deliver(host, write, watched))
            .await
    }

    async fn deliver(self: Rc<World>, host: usize, write: Write, watched: Watched) -> Result<()> {
        loop {
            let (path, weather) = (self.queue(host).await, self.weather.get());
            let is_registered = self.array.borrow().paths[host][path].key.is_some();
            if self.array.borrow().is_reserved && !is_registered {
                self.trace(format_args!("the array refuses host {host}: {write:?}"));
                self.reach(Goal::WriteFenced);
                return Err(Failure::Conflict);
            }
            let loses_path =
                watched.borrow().contains(&path) && self.chance(weather.failovers(&write));
            let fails = self.chance(weather.write_errors);
            let is_slow = loses_path || fails || self.chance(weather.slow_writes);
            let ms = self.pick(if is_slow {
                SETTLE_MS / 2..SETTLE_MS
            } else {
                1..3
            });
            let (world, accepted) = (self.clone(), write.clone());
            self.spawn(async move {
                world.sleep(ms).await;
                world.trace(format_args!("host {host}'s write lands: {accepted:?}"));
                world.check_write(&accepted);
                world.layout.borrow_mut().apply(accepted);
                world.check_segments();
            });
            if fails {
                return Err(Failure::Unavailable);
            } else if !loses_path {
                self.sleep(ms + 1).await;
                return Ok(());
            }
            // The kernel sends the write again, while the array still has the original.
            self.reach(Goal::WriteRetriedOnAnotherPath);
            self.fail_path(host, path, self.pick(2_000..6_000));
            self.pause(50..150).await;
        }
    }

    /// Sends a reservation command, which fails at once without a path.
    async fn command<T: 'static>(
        self: &Rc<World>,
        host: usize,
        execute: impl FnOnce(&World, Vec<usize>) -> T + 'static,
    ) -> Result<T> {
        let world = self.clone();
        let command = async move {
            world.travel().await;
            let paths = Some(world.paths(host)).filter(|it| !it.is_empty());
            paths
                .map(|it| execute(&world, it))
                .ok_or(Failure::Unavailable)
        };
        let result = self.in_kernel(host, command).await;
        self.travel().await;
        result
    }

    pub(super) async fn read_keys(self: &Rc<World>, host: usize) -> Result<BTreeSet<HostKey>> {
        let read = |world: &World, _| {
            let paths = world.array.borrow().paths;
            paths.iter().flatten().filter_map(|it| it.key).collect()
        };
        self.command(host, read).await
    }

    pub(super) async fn register(self: &Rc<World>, host: usize, key: HostKey) -> Result<()> {
        let register = move |world: &World, paths: Vec<usize>| {
            world.trace(format_args!(
                "host {host} registers {key} on paths {paths:?}"
            ));
            let mut array = world.array.borrow_mut();
            array.is_reserved = true;
            for path in paths {
                array.paths[host][path].key = Some(key);
            }
        };
        self.delay_register(host).await;
        self.command(host, register).await
    }

    /// Removes the victim's registrations, if the host's own key is registered on a working path.
    pub(super) async fn preempt(
        self: &Rc<World>,
        (host, key): (usize, HostKey),
        victim: HostKey,
    ) -> Result<()> {
        let preempt = move |world: &World, paths: Vec<usize>| {
            let mut array = world.array.borrow_mut();
            if !paths
                .iter()
                .any(|it| array.paths[host][*it].key == Some(key))
            {
                return;
            }
            if world.chance(world.weather.get().refused_preempts) {
                return;
            }
            world.trace(format_args!("host {host} preempts {victim}"));
            if world.record().is_member(victim) {
                let detail = format!("{key} has preempted the member {victim}");
                world.violate(Invariant::MembersStayRegistered, detail);
            }
            for path in array.paths.iter_mut().flatten() {
                path.key.take_if(|it| *it == victim);
            }
        };
        self.command(host, preempt).await
    }
}
