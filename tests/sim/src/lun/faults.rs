//! Injects faults, and plays the leader and the administrator who react to them.

use std::rc::Rc;

use cluster_model::{ClusterState, Command, Incarnation, Liveness, Why};

use super::array::PATHS;
use super::layout::Change;
use super::log::node_of;
use super::{Goal, HOSTS, World};

const CAPACITY_MAX: u32 = 64;

/// The probabilities of small faults, per mille. Each run has its own, so that some have much of one kind.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Weather {
    pub(super) is_faulty: bool,
    /// A command or a request is delayed for seconds.
    pub(super) stalls: u64,
    /// The array takes most of the settle time for a write.
    pub(super) slow_writes: u64,
    /// A write fails although the array has accepted it.
    pub(super) write_errors: u64,
    /// A path fails with an accepted write on it.
    failovers: u64,
    pub(super) stale_views: u64,
    /// A proposal is lost or late, or its reply is lost.
    pub(super) failed_proposals: u64,
    /// A client gives up its connection early.
    pub(super) reroutes: u64,
    /// A host is cut off and declared lost while its REGISTER is on the way.
    late_registers: u64,
    /// The array answers a preempt with a conflict, and removes nothing.
    pub(super) refused_preempts: u64,
}

impl Weather {
    /// Deletions and growth are rare, so their writes are hit more often.
    pub(super) fn failovers(&self, change: &Change) -> u64 {
        if change.is_deletion() || change.segment().is_none() {
            10 * self.failovers
        } else {
            self.failovers
        }
    }
}

impl World {
    /// Returns once the last fault has been injected. Each fault ends by itself, but one host may stay off.
    pub(super) async fn inject_faults(self: &Rc<World>, duration_ms: u64) {
        let level = |high: u64| [0, high / 5, high][self.pick(0..3) as usize];
        let weather = Weather {
            is_faulty: true,
            stalls: level(40),
            slow_writes: level(500),
            write_errors: level(50),
            failovers: level(30),
            stale_views: level(300),
            failed_proposals: level(300),
            reroutes: level(1_000),
            late_registers: level(300),
            refused_preempts: level(500),
        };
        self.trace(format_args!("fenced: {}, {weather:?}", self.is_fenced));
        self.weather.set(weather);
        self.spawn(self.clone().readmit());
        let (end, pause_ms_max) = (self.now() + duration_ms, self.pick(1_500..8_000));
        let (mut backup, has_recoveries) = (None, self.chance(400));
        while self.now() < end {
            self.pause(1..pause_ms_max).await;
            let (host, ms) = (self.any_host(), self.pick(200..8_000));
            match self.pick(0..15) {
                0..3 => self.lose(host),
                3 => self.isolate(host, ms),
                4 => self.freeze(host, ms),
                5 => (0..PATHS).for_each(|path| self.fail_path(host, path, ms)),
                6 => self.fail_path(host, self.pick(0..PATHS as u64) as usize, ms),
                7 | 8 => self.restart_broker(host),
                9 => self.spawn(self.clone().reboot(host, ms)),
                10 => {
                    let capacity = &mut self.array.borrow_mut().capacity;
                    *capacity = CAPACITY_MAX.min(*capacity + 4);
                }
                11 => backup = has_recoveries.then(|| self.log.borrow().state.clone()),
                12 | 13 if has_recoveries => self.recover(backup.take()),
                _ => {
                    self.isolate(host, ms);
                    self.lose(host);
                }
            }
        }
        self.weather.set(Weather::default());
        let host = self.any_host();
        if self.chance(250) && self.is_on(host) {
            self.reach(Goal::HostGone);
            self.power_off(host);
            self.lose(host);
            if !self.is_fenced {
                self.confirm_off(host);
            }
        }
    }

    /// Sometimes loses a host that is about to register, so that its key is evicted first.
    pub(super) async fn delay_register(self: &Rc<World>, host: usize) {
        if self.chance(self.weather.get().late_registers) {
            self.isolate(host, 6_000);
            self.lose(host);
            self.pause(100..3_000).await;
        }
    }

    fn isolate(&self, host: usize, ms: u64) {
        self.trace(format_args!(
            "host {host} is cut off from the log for {ms} ms"
        ));
        self.hosts[host].cut_until.set(self.now() + ms);
    }

    fn freeze(&self, host: usize, ms: u64) {
        self.trace(format_args!("host {host} freezes for {ms} ms"));
        self.hosts[host]
            .boot
            .borrow()
            .frozen_until
            .set(self.now() + ms);
    }

    fn known_incarnation(&self, host: usize) -> Incarnation {
        self.log.borrow().state.nodes[&node_of(host)].incarnation
    }

    fn lose(self: &Rc<World>, host: usize) {
        self.trace(format_args!("host {host} is declared lost"));
        self.commit(Command::NodeLost {
            node: node_of(host),
            incarnation: self.known_incarnation(host),
            why: Why::rule("simulation"),
        });
    }

    pub(super) fn is_on(&self, host: usize) -> bool {
        !self.hosts[host].boot.borrow().is_cancelled()
    }

    fn register_node(self: &Rc<World>, host: usize) {
        self.trace(format_args!("host {host} registers with the log"));
        let command = self
            .log
            .borrow()
            .registration(host, self.hosts[host].incarnation.get());
        self.commit(command);
    }

    /// Lets each lost node that is running register again.
    async fn readmit(self: Rc<World>) {
        loop {
            self.pause(200..2_000).await;
            for host in 0..HOSTS {
                let is_up = self.log.borrow().state.nodes[&node_of(host)].liveness == Liveness::Up;
                if !is_up && self.is_on(host) && self.hosts[host].cut_until.get() <= self.now() {
                    self.register_node(host);
                }
            }
        }
    }

    fn restart_broker(self: &Rc<World>, host: usize) {
        if self.is_on(host) {
            self.trace(format_args!("host {host}'s broker is killed"));
            self.kill_broker(host);
            self.start_broker(host);
        }
    }

    fn power_off(&self, host: usize) {
        self.trace(format_args!("host {host} loses power"));
        self.kill_broker(host);
        self.executor.cancel(&self.hosts[host].boot.borrow());
    }

    fn confirm_off(self: &Rc<World>, host: usize) {
        self.trace(format_args!("host {host} is confirmed off"));
        self.reach(Goal::HostOff);
        self.commit(Command::HostOff {
            node: node_of(host),
            incarnation: self.known_incarnation(host),
            says: String::new(),
        });
    }

    async fn reboot(self: Rc<World>, id: usize, ms: u64) {
        if !self.is_on(id) {
            return;
        }

        let (host, incarnation) = (&self.hosts[id], self.hosts[id].incarnation.get());
        self.power_off(id);
        if self.chance(500) {
            self.pause(1..1_000).await;
            self.lose(id);
            self.confirm_off(id);
        }
        self.sleep(ms).await;
        host.boot.take();
        host.incarnation.set(Incarnation(incarnation.0 + 1));
        self.register_node(id);
        self.start_broker(id);
    }

    /// Recovers the cluster while its hosts keep writing. Without a fence, only a current state can stop them.
    fn recover(self: &Rc<World>, backup: Option<ClusterState>) {
        let backup = backup.filter(|_| self.is_fenced);
        self.trace(format_args!(
            "the cluster is recovered; from a backup: {}",
            backup.is_some()
        ));
        self.log.borrow_mut().recoveries += 1;
        if let Some(backup) = backup {
            self.log.borrow_mut().state = backup;
        }
        self.commit(Command::Recover {
            gone: Default::default(),
            heir: None,
            leaves_out: 0,
            says: String::new(),
        });
        (0..HOSTS)
            .filter(|host| self.is_on(*host))
            .for_each(|host| self.register_node(host));
    }
}
