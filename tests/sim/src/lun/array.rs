//! The array, and the way of a command through a host's kernel to it.
//!
//! ```text
//!  queued in the kernel ─► checked against the path's registration ─► accepted ─► landed
//!   outlasts kills and preempts                                         at most the settle time; no preempt aborts it
//! ```

use std::collections::BTreeSet;
use std::io::{Error, ErrorKind, Result};
use std::rc::Rc;

use cluster_model::storage::lun::HostKey;
use lun_server::Registrations;

use super::broker::Process;
use super::layout::Write;
use super::{Goal, HOSTS, Invariant, Mutant, SETTLE_MS, World};

pub(super) const PATHS: usize = 2;
/// The segments of a new LUN. This is more than a reader of one file reads ahead.
pub(super) const CAPACITY_MIN: u32 = 40;

pub(super) struct Array {
    /// The segments that fit on the device.
    pub(super) capacity: u32,
    pub(super) paths: [[Path; PATHS]; HOSTS],
    /// Whether only registered paths may write.
    is_reserved: bool,
    /// The keys that a mutant wrongly takes for preempted.
    hidden: BTreeSet<HostKey>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Path {
    key: Option<HostKey>,
    pub(super) down_until: u64,
}

impl Default for Array {
    fn default() -> Array {
        Array {
            capacity: CAPACITY_MIN,
            paths: Default::default(),
            is_reserved: false,
            hidden: BTreeSet::new(),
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

    /// Most commands are reads and flushes. They stall less often, so that a request still has a chance to end.
    async fn travel(&self, stalls_often: bool) {
        let stalls = self.chance(self.weather.get().stalls / if stalls_often { 1 } else { 8 });
        self.pause(if stalls { 100..12_000 } else { 1..5 }).await;
    }

    /// Checks the registration of the path on which a write or a flush has arrived.
    pub(super) fn admit(&self, host: usize, path: usize) -> Result<()> {
        let array = self.array.borrow();
        if array.is_reserved && array.paths[host][path].key.is_none() {
            Err(Error::from_raw_os_error(libc::EBADE))
        } else {
            Ok(())
        }
    }

    /// Waits for a working path, as multipath does.
    pub(super) async fn queue(&self, host: usize, stalls_often: bool) -> usize {
        self.travel(stalls_often).await;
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

    pub(super) async fn submit(self: &Rc<World>, host: usize, write: Write) -> Result<()> {
        let process = self.hosts[host].process();
        self.in_kernel(host, self.clone().deliver(host, write, process))
            .await
    }

    async fn deliver(
        self: Rc<World>,
        host: usize,
        write: Write,
        process: Rc<Process>,
    ) -> Result<()> {
        loop {
            let (path, weather) = (self.queue(host, true).await, self.weather.get());
            self.admit(host, path).inspect_err(|_| {
                self.trace(format_args!("the array refuses host {host}: {write}"));
                self.reach(Goal::WriteFenced);
            })?;
            // The server cannot see the failure of a path that it has not seen working.
            let is_watched = process.watched.borrow().contains(&path);
            let loses_path = is_watched && self.chance(weather.failovers(&write.change));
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
                world.trace(format_args!("host {host}'s write lands: {accepted}"));
                world.check_write(&accepted);
                world.layout.borrow_mut().apply(&accepted.change);
                world.check_segments();
            });
            if fails {
                // A full array has certainly not accepted the write, so the server does not wait for it.
                return Err(if self.is(Mutant::NoSettleAfterError) {
                    ErrorKind::StorageFull.into()
                } else {
                    ErrorKind::TimedOut.into()
                });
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
            world.travel(true).await;
            let paths = Some(world.paths(host)).filter(|it| !it.is_empty());
            paths
                .map(|it| execute(&world, it))
                .ok_or(ErrorKind::NotConnected.into())
        };
        let result = self.in_kernel(host, command).await;
        self.travel(true).await;
        result
    }

    pub(super) async fn read_keys(self: &Rc<World>, host: usize) -> Result<Registrations> {
        let read = |world: &World, _| {
            let array = world.array.borrow();
            let keys = array.paths.iter().flatten().filter_map(|it| it.key);
            Registrations {
                keys: keys.filter(|it| !array.hidden.contains(it)).collect(),
                is_reserved: array.is_reserved,
            }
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
            if world.is(Mutant::NoPreempt) || world.chance(world.weather.get().refused_preempts) {
                if world.is(Mutant::NoPreempt) || world.is(Mutant::NoReadBack) {
                    array.hidden.insert(victim);
                }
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
