//! Resumes QEMU's guest under a run permit, and pauses it even when QEMU does not respond.
//!
//! The monitor's *gate* calls this implementation of its `Guest` trait. Without a permit, the guest must not execute or
//! reach its disks and network, because another node may own the VM. QEMU is not trusted to comply: a pause also takes
//! the tap links down and blocks disk requests, and falls back to SIGSTOP if QMP `stop` is not confirmed. A *freeze*,
//! the pause at lease expiry, always uses SIGSTOP.
//!
//! This module also tracks QEMU's events, including the progress of a migration.

use std::collections::BTreeSet;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::{Duration, Instant};

use host_util::lock::MutexExt;
use migration_core::HostError;
use migration_core::stream::StreamLayout;
use monitor_core::hypervisor::{Guest, MachineEvent, PauseTimedOut};
use serde_json::{Value, json};
use tokio::sync::{Notify, mpsc, watch};

use super::health::GuestHealth;
use super::idle_timer::{IdleTimer, SAMPLE_INTERVAL};
use super::kvmclock::ClockLatch;
use super::links::Links;
use crate::clock;
use crate::confine::{ThreadKind, narrow};
use crate::disk_server::RequestGate;
use crate::permit::RunPermit;
use crate::qemu_process::Process;
use crate::qemu_process::qmp::{PendingCommand, Qmp, QmpError, QmpMessage};

/// The limit for QEMU's startup, which is slow on a busy host. `clusterd` ends a start that makes no progress sooner.
const GREETING_TIMEOUT: Duration = Duration::from_secs(180);
/// The limit on idle time for commands that normally take milliseconds.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit for `stop` and `cont`, during which the gate is locked. `stop` waits for the disks, which may be held;
/// QEMU then gets SIGSTOP.
const GATE_TIMEOUT: Duration = Duration::from_millis(50);
/// The longest wait for QEMU to end an outgoing migration before the guest gets its permit.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The polling interval while waiting for a stop or a reset.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// After a longer pause, the guest's clock is set. Its own time service corrects smaller errors.
const CLOCK_BEHIND_NS: u64 = 1_000_000_000;

/// A QEMU process and its guest, as the gate controls them.
#[derive(Debug)]
pub(super) struct QemuGuest {
    pub qmp: Qmp,
    pub process: Process,
    /// Set while the VM is being built. `clusterd` then judges the progress of all of QEMU's threads.
    pub is_starting: AtomicBool,
    /// Set once the VM has had a CD or a pass-through LUN, for which QEMU's main loop may wait unnoticed.
    pub has_other_storage: AtomicBool,
    pub requests: Arc<RequestGate>,
    links: Mutex<Links>,
    /// The IDs of removed devices, until they are handled.
    pub deleted: watch::Sender<BTreeSet<String>>,
    /// The counter for [`Self::unique_name`].
    names: AtomicU64,
    pub reporter: Arc<OutcomeReporter>,
    /// Present while the guest may run. If QEMU resumes the guest without it, the guest is paused again.
    permitted: Mutex<Option<ResumePermission>>,
    /// The start of the current pause, whatever caused it (CLOCK_MONOTONIC); 0 while the guest runs.
    stopped_ns: AtomicU64,
    /// The time of QEMU's RESUME event (CLOCK_MONOTONIC); 0 from a `cont` until that event.
    resumed_ns: AtomicU64,
    /// Whether the guest's clock must be set after a long pause.
    pub clock_is_behind: AtomicBool,
    pub clock_latch: ClockLatch,
    health: Mutex<GuestHealth>,
    /// Wakes the task that polls QEMU and the guest agent.
    pub poll_wakeup: Notify,
    pub migration: watch::Sender<MigrationProgress>,
    /// Whether an outgoing migration is in progress or still being cleaned up.
    pub sending: watch::Sender<bool>,
}

/// The right to send `cont`. Only a run permit creates it, and it is dropped when the gate pauses the guest.
#[derive(Debug)]
struct ResumePermission(());

impl ResumePermission {
    fn by(_: &RunPermit) -> ResumePermission {
        ResumePermission(())
    }

    fn send_cont(&self, qmp: &Qmp) -> Result<PendingCommand, QmpError> {
        qmp.give("cont", Value::Null)
    }
}

/// The progress of a migration, as QEMU reports it.
#[derive(Clone, Debug, Default)]
pub(super) struct MigrationProgress {
    /// QEMU's `MigrationStatus`.
    pub status: String,
    /// The number of dirty bitmap synchronizations.
    pub pass: u64,
    /// Whether QEMU has resumed the guest since the migration began.
    pub has_resumed: bool,
    /// Whether the migration may be unable to end without a permit, because QEMU is suspended or waits for blocked disks.
    needs_permit: bool,
}

impl MigrationProgress {
    /// Whether the source waits for `migrate-continue`.
    pub fn is_paused(&self) -> bool {
        self.status == "pre-switchover"
    }

    pub fn is_over(&self) -> bool {
        ["completed", "failed", "cancelled"].contains(&self.status.as_str())
    }
}

/// The guest's end since the last reset, if any.
#[derive(Clone, Debug, Default)]
pub(super) struct GuestOutcome {
    /// The guest's first shutdown, reset or crash. It migrates with the VM.
    pub asked: Option<MachineEvent>,
    /// The reason that QEMU or swtpm cannot continue. It does not migrate, because a destination with the complete
    /// state is unaffected.
    pub broken: Option<String>,
}

impl GuestOutcome {
    pub fn event(&self) -> Option<MachineEvent> {
        let broken = self.broken.clone().map(MachineEvent::Failed);
        broken.or_else(|| self.asked.clone())
    }
}

/// Records the guest's outcome and reports it to the monitor.
#[derive(Debug)]
pub(super) struct OutcomeReporter {
    pub outcome: watch::Sender<GuestOutcome>,
    events: mpsc::Sender<MachineEvent>,
}

impl OutcomeReporter {
    pub fn new(events: mpsc::Sender<MachineEvent>) -> OutcomeReporter {
        OutcomeReporter {
            outcome: watch::Sender::default(),
            events,
        }
    }

    pub(super) fn request(&self, event: MachineEvent) {
        self.outcome
            .send_modify(|outcome| outcome.asked = outcome.asked.take().or(Some(event)));
        self.repeat();
    }

    pub fn fail(&self, why: String) {
        self.outcome
            .send_modify(|outcome| outcome.broken = outcome.broken.take().or(Some(why)));
        self.repeat();
    }

    fn repeat(&self) {
        if let Some(event) = self.outcome.borrow().event() {
            // A full queue already contains an event.
            let _ = self.events.try_send(event);
        }
    }
}

impl QemuGuest {
    /// Waits for QEMU's greeting on `socket`, and then handles its events. `last_lines` returns its error output after
    /// it has exited.
    pub fn greet(
        (process, socket): (Process, UnixStream),
        (requests, links): (Arc<RequestGate>, Links),
        reporter: Arc<OutcomeReporter>,
        last_lines: impl Fn() -> Option<String> + Send + 'static,
    ) -> Result<Arc<QemuGuest>, QmpError> {
        let known = Arc::<OnceLock<Weak<QemuGuest>>>::default();
        let (reader, exit_reporter) = (known.clone(), reporter.clone());
        let qmp = Qmp::start_with_ages(socket, GREETING_TIMEOUT, move |message, age| {
            match (message, reader.get().and_then(Weak::upgrade)) {
                (QmpMessage::Event(name, data), Some(guest)) => {
                    let at_ns = clock::monotonic_ns().saturating_sub(age.as_nanos() as u64);
                    guest.on_event(&name, &data, at_ns);
                }
                (QmpMessage::Event(..), None) => {}
                (QmpMessage::Ended(why), guest) => {
                    // Wake the tasks that wait for the end of a migration.
                    if let Some(guest) = guest.filter(|it| !it.migration.borrow().is_over()) {
                        guest
                            .migration
                            .send_modify(|migration| migration.status = "failed".into());
                    }
                    exit_reporter.fail(format!("QEMU has exited: {}", last_lines().unwrap_or(why)));
                }
            }
        })?;
        let guest = Arc::new(QemuGuest {
            qmp,
            process,
            requests,
            links: Mutex::new(links),
            is_starting: AtomicBool::new(true),
            has_other_storage: AtomicBool::new(false),
            deleted: watch::Sender::default(),
            names: AtomicU64::new(0),
            reporter,
            permitted: Mutex::default(),
            stopped_ns: AtomicU64::new(0),
            resumed_ns: AtomicU64::new(0),
            clock_is_behind: AtomicBool::new(false),
            clock_latch: ClockLatch::default(),
            health: Mutex::default(),
            poll_wakeup: Notify::new(),
            migration: watch::Sender::default(),
            sending: watch::Sender::new(false),
        });
        known.get_or_init(|| Arc::downgrade(&guest));
        Ok(guest)
    }

    pub(super) fn health(&self) -> MutexGuard<'_, GuestHealth> {
        self.health.locked()
    }

    pub fn links(&self) -> MutexGuard<'_, Links> {
        self.links.locked()
    }

    /// A name for a new block node, backend or descriptor.
    pub fn unique_name(&self) -> String {
        format!("added{}", self.names.fetch_add(1, Ordering::Relaxed))
    }

    /// Sends a command whose result does not matter.
    pub fn post(&self, command: &'static str, arguments: Value) {
        if let Err(error) = self.qmp.give(command, arguments) {
            tracing::warn!(%error, command, "cannot send a command to QEMU");
        }
    }

    /// Handles an event on the QMP reader thread, and so must not wait for a reply.
    fn on_event(self: Arc<Self>, event: &str, data: &Value, at_ns: u64) {
        let end = self.health().on_event(event, data);
        if let Some(end) = end {
            self.reporter.request(end);
        }
        match event {
            "VSERPORT_CHANGE" => self.poll_wakeup.notify_one(),
            "DEVICE_DELETED" => {
                if let Some(id) = data["device"].as_str() {
                    self.deleted.send_if_modified(|all| all.insert(id.into()));
                }
            }
            "STOP" => self.note_stop(at_ns),
            "RESUME" => {
                self.resumed_ns.store(at_ns, Ordering::SeqCst);
                self.migration.send_modify(|it| it.has_resumed = true);
                self.resumed();
            }
            "MIGRATION" => {
                self.migration.send_modify(|migration| {
                    migration.status = data["status"].as_str().unwrap_or_default().to_owned();
                });
                // QEMU may have refused `cont` during the migration.
                let is_over = self.migration.borrow().is_over();
                if is_over {
                    self.retry_resume();
                }
            }
            "MIGRATION_PASS" => self.migration.send_modify(|migration| {
                migration.pass = data["pass"].as_u64().unwrap_or_default();
            }),
            _ => {}
        }
    }

    /// Sends `cont` again if the guest may run. The next poll checks the result.
    pub(crate) fn retry_resume(&self) {
        if let Some(permitted) = &*self.permitted() {
            let _ = permitted.send_cont(&self.qmp);
        }
    }

    /// Continues a QEMU that something else has suspended, if its guest may run.
    pub(super) fn wake(&self) {
        if let Some(_permitted) = &*self.permitted() {
            let _ = self.process.thaw();
        }
    }

    fn note_stop(&self, at_ns: u64) {
        // Keep the earliest time.
        let _ = (self.stopped_ns).compare_exchange(0, at_ns, Ordering::SeqCst, Ordering::SeqCst);
    }

    /// Returns whether the guest has been paused for so long that its clock must be set.
    pub(crate) fn has_paused_long(&self) -> bool {
        let since = self.stopped_ns.load(Ordering::SeqCst);
        since != 0 && clock::monotonic_ns().saturating_sub(since) > CLOCK_BEHIND_NS
    }

    fn resumed(self: Arc<Self>) {
        let is_latching = self.clock_latch.note_start(&self.qmp);
        let permitted = self.permitted();
        if permitted.is_some() {
            self.clock_is_behind
                .fetch_or(self.has_paused_long(), Ordering::SeqCst);
            self.stopped_ns.store(0, Ordering::SeqCst);
            return self.poll_wakeup.notify_one();
        }
        if is_latching {
            // The latch pauses the VM by itself; this only guards against a QEMU that behaves differently.
            self.post("stop", Value::Null);
            return self.poll_wakeup.notify_one();
        }
        tracing::warn!("QEMU resumed the guest unexpectedly; pausing it again");
        let stop = self.qmp.give("stop", Value::Null);
        drop(permitted);
        // The reply arrives on this thread, so another one must wait for it.
        let watched = std::thread::Builder::new().spawn(move || {
            if stop
                .and_then(|pending| pending.answer(GATE_TIMEOUT))
                .is_err()
            {
                let permitted = self.permitted();
                if permitted.is_none() {
                    let _ = self.suspend_process(GATE_TIMEOUT, Duration::ZERO);
                }
            }
            // QEMU resumes the guest when its switchover is cancelled.
            self.migration.send_modify(|it| it.needs_permit = true);
        });
        if let Err(error) = watched {
            tracing::warn!(%error, "cannot verify that QEMU has paused the guest");
        }
    }

    fn permitted(&self) -> MutexGuard<'_, Option<ResumePermission>> {
        self.permitted.locked()
    }

    /// Returns whether the guest is permitted to run.
    pub fn runs(&self) -> bool {
        self.permitted().is_some()
    }

    /// Takes the links down and revokes the permission to run. No `cont` can be sent while the guard is held.
    fn revoke(&self) -> MutexGuard<'_, Option<ResumePermission>> {
        self.links().set_running(false);
        let mut permitted = self.permitted();
        *permitted = None;
        permitted
    }

    /// Revokes the permission to run, and sends `stop`.
    fn send_stop(&self) -> Result<PendingCommand, QmpError> {
        let _revoked = self.revoke();
        self.qmp.give("stop", Value::Null)
    }

    fn suspend_process(&self, timeout: Duration, grace: Duration) -> Result<(), PauseTimedOut> {
        self.process
            .freeze_patiently(timeout, grace)
            .map_err(|error| {
                tracing::error!(%error, "cannot pause QEMU");
                PauseTimedOut {
                    index: 0,
                    waited: timeout,
                }
            })
    }

    /// Blocks disk requests, and suspends QEMU unless it has confirmed the stop. Returns the start of the pause.
    fn finish_pause(
        &self,
        stop_confirmed: bool,
        timeout: Duration,
        grace: Duration,
    ) -> Result<u64, PauseTimedOut> {
        self.requests.forbid();
        if !stop_confirmed {
            self.suspend_process(timeout.saturating_sub(GATE_TIMEOUT), grace)?;
        }
        self.note_stop(clock::monotonic_ns());
        Ok(self.stopped_ns.load(Ordering::SeqCst))
    }

    /// Waits until an outgoing migration no longer keeps the guest from resuming. This times out at most once per
    /// migration, because the caller's permit may expire meanwhile.
    pub(super) async fn wait_until_resumable(&self) {
        let (mut sending, mut progress) = (self.sending.subscribe(), self.migration.subscribe());
        tokio::select! {
            _ = sending.wait_for(|sending| !sending) => {}
            _ = progress.wait_for(|it| it.needs_permit) => {}
            // If the guest reboots at the switchover, QEMU can flush again after the disks are blocked.
            () = tokio::time::sleep(SETTLE_TIMEOUT) => {
                tracing::warn!("QEMU is still sending the VM after the migration ended");
                self.migration.send_modify(|it| it.needs_permit = true);
            }
        }
    }

    /// Sets the capabilities that both sides of a migration need, and `more`. QEMU keeps those of earlier migrations.
    pub fn configure_migration(
        &self,
        layout: StreamLayout,
        more: &[(&str, bool)],
    ) -> Result<(), HostError> {
        let multifd = layout.lanes > 1;
        if multifd {
            let channels = json!({ "multifd-channels": layout.lanes - 1 });
            self.ask("migrate-set-parameters", channels)?;
        }
        let common = [
            ("events", true),
            ("multifd", multifd),
            ("postcopy-ram", layout.post_copy),
        ];
        let each = common.iter().chain(more);
        let each = each.map(|(name, on)| json!({ "capability": name, "state": on }));
        let all = json!({ "capabilities": each.collect::<Vec<_>>() });
        self.ask("migrate-set-capabilities", all).map(drop)
    }

    /// Sets whether the migration stream ends without QEMU's JSON description of the device state. Only analysis tools
    /// read it, and composing it takes milliseconds of the downtime. Both sides must agree.
    pub fn omit_description(&self, omit: bool) -> Result<(), HostError> {
        let property = json!({ "path": "/machine", "property": "suppress-vmdesc", "value": omit });
        self.ask("qom-set", property).map(drop)
    }

    /// Returns a function that tells whether QEMU has been idle for `limit`. Call it at least once per [`SAMPLE_INTERVAL`].
    pub(super) fn idle_timeout(&self, limit: Duration) -> impl FnMut() -> bool {
        let mut timer = IdleTimer::new(limit, Instant::now());
        move || {
            let is_busy = self.is_starting.load(Ordering::SeqCst) || self.process.is_busy();
            timer.sample(is_busy, Instant::now())
        }
    }

    fn reply(&self, pending: &PendingCommand) -> Result<Value, HostError> {
        let (mut has_expired, begun) = (self.idle_timeout(COMMAND_TIMEOUT), Instant::now());
        loop {
            let reply = pending.answer(SAMPLE_INTERVAL);
            let Err(QmpError::Silent { command, .. }) = reply else {
                return Ok(reply?);
            };
            if has_expired() {
                let waited = begun.elapsed();
                return Err(QmpError::Silent { command, waited }.into());
            }
        }
    }

    pub fn lend(&self, name: &str, file: impl AsFd) -> Result<(), HostError> {
        self.reply(&self.qmp.send_descriptor(name, file.as_fd())?)
            .map(drop)
    }

    /// Executes a command for a migration or a reset. Wakes a suspended QEMU first, which is safe because it was sent
    /// `stop` before its suspension.
    pub fn ask(&self, command: &'static str, arguments: Value) -> Result<Value, HostError> {
        self.process.thaw()?;
        self.reply(&self.qmp.give(command, arguments)?)
    }

    /// Executes any other command. A suspended QEMU stays suspended, and the command times out.
    pub async fn call(
        self: &Arc<Self>,
        command: &'static str,
        arguments: Value,
    ) -> Result<Value, HostError> {
        let guest = self.clone();
        blocking(move || guest.reply(&guest.qmp.give(command, arguments)?)).await
    }

    /// Creates a connection, and passes its other end to QEMU as `name`.
    pub async fn connect(self: &Arc<Self>, name: &str) -> Result<UnixStream, HostError> {
        let (near, far) = UnixStream::pair()?;
        let (guest, name) = (self.clone(), name.to_owned());
        blocking(move || guest.lend(&name, far)).await?;
        Ok(near)
    }

    pub fn status(&self) -> Result<String, HostError> {
        let status = self.ask("query-status", Value::Null)?;
        Ok(status["status"].as_str().unwrap_or_default().to_owned())
    }

    /// Resets a paused guest to its power-on state.
    pub fn reset(&self) -> Result<(), HostError> {
        let on_reboot = |what| json!({ "reboot": what });
        self.ask("set-action", on_reboot("reset"))?;
        // A migration continues across a reset, unless QEMU has already begun its switchover.
        while !self.try_reset()? {
            self.ask("migrate_cancel", Value::Null)?;
            let mut has_expired = self.idle_timeout(COMMAND_TIMEOUT);
            // `sending` stays set until the engine drops its lanes, and the engine waits for this reset.
            while !self.migration.borrow().is_over() {
                if has_expired() {
                    return Err("QEMU did not cancel its migration".into());
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        self.ask("set-action", on_reboot("shutdown"))?;
        *self.health() = GuestHealth::default();
        self.reporter
            .outcome
            .send_modify(|outcome| outcome.asked = None);
        Ok(())
    }

    /// Returns `false` if a migration's switchover prevents the reset.
    fn try_reset(&self) -> Result<bool, HostError> {
        self.ask("system_reset", Value::Null)?;
        let mut has_expired = self.idle_timeout(COMMAND_TIMEOUT);
        while !has_expired() {
            match self.status()?.as_str() {
                "prelaunch" => return Ok(true),
                "finish-migrate" if *self.sending.borrow() => return Ok(false),
                _ => std::thread::sleep(POLL_INTERVAL),
            }
        }
        Err("QEMU did not reset the VM".into())
    }
}

impl Guest for QemuGuest {
    fn let_go(&self, permit: &RunPermit) -> u64 {
        self.requests.allow();
        self.clock_latch.close(&self.qmp);
        self.links().set_running(true);
        self.resumed_ns.store(0, Ordering::SeqCst);
        // The migration may end between QEMU's refusal and its handling here.
        let was_sending = *self.sending.borrow();
        let sent = {
            let mut permitted = self.permitted();
            let thawed = self.process.thaw().map_err(|_| QmpError::Ended);
            thawed.and_then(|()| {
                permitted
                    .insert(ResumePermission::by(permit))
                    .send_cont(&self.qmp)
            })
        };
        // Wait only briefly, because the locked gate cannot enforce its deadline. A slow QEMU may still resume later.
        match sent.map(|pending| pending.answer(GATE_TIMEOUT)) {
            Ok(Ok(_)) => {}
            Ok(Err(error @ QmpError::Silent { .. })) => {
                tracing::info!(%error, "QEMU is slow to resume the guest")
            }
            Ok(Err(error)) if was_sending || *self.sending.borrow() => {
                tracing::info!(%error, "QEMU will resume the guest when its migration has ended");
            }
            // A guest that has shut down or requested a reset cannot resume.
            Ok(Err(QmpError::Refused { .. })) if self.reporter.outcome.borrow().asked.is_some() => {
            }
            Ok(Err(error)) | Err(error) => self.reporter.fail(error.to_string()),
        }
        self.reporter.repeat();
        // The event precedes the reply.
        match self.resumed_ns.load(Ordering::SeqCst) {
            0 => clock::monotonic_ns(),
            resumed_ns => resumed_ns,
        }
    }

    fn pause(&self, timeout: Duration) -> Result<u64, PauseTimedOut> {
        // QEMU has paused and flushed for the switchover. `stop` would flush again, within the downtime and to disks
        // that are being blocked.
        if self.migration.borrow().is_paused() {
            drop(self.revoke());
            return self.finish_pause(true, timeout, Duration::ZERO);
        }
        let answered = self
            .send_stop()
            .and_then(|pending| pending.answer(GATE_TIMEOUT));
        // The locked gate cannot hold the disks, so the wait must end with the lease.
        let left_ns = self
            .links()
            .deadline_ns()
            .saturating_sub(clock::boottime_ns());
        self.finish_pause(answered.is_ok(), timeout, Duration::from_nanos(left_ns))
    }

    fn freeze(&self, timeout: Duration) -> Result<u64, PauseTimedOut> {
        // Send `stop` first, so that the guest's clock stops. Wait for its event, which precedes the flush: the reply
        // never comes while the disks are held.
        let (pending, begun) = (self.send_stop(), Instant::now());
        while pending.is_ok()
            && self.stopped_ns.load(Ordering::SeqCst) == 0
            && begun.elapsed() < GATE_TIMEOUT
        {
            std::thread::sleep(POLL_INTERVAL);
        }
        // The disks are held and the links are down.
        self.finish_pause(false, timeout, Duration::MAX)
    }

    /// Pauses a guest that keeps its permit. Safety does not depend on the timing, so QEMU may take as long as its
    /// disks need.
    fn stand(&self, permit: &RunPermit, _: Duration) -> Result<(), PauseTimedOut> {
        self.requests.allow();
        if let Err(error) = self.clock_latch.trigger(&self.qmp, permit) {
            tracing::warn!(error = &*error, "cannot latch the guest's clock");
        }
        let thawed = self.process.thaw().map_err(|_| QmpError::Ended);
        if let Err(error) = thawed.and_then(|()| self.send_stop()) {
            self.reporter.fail(error.to_string());
        }
        self.note_stop(clock::monotonic_ns());
        self.poll_wakeup.notify_one();
        self.reporter.repeat();
        Ok(())
    }

    fn set_deadline(&self, deadline_ns: u64) {
        self.links().set_deadline(deadline_ns);
    }

    fn lease_thread_begins(&self) {
        narrow(ThreadKind::Lease);
    }
}

/// Runs work that waits for QEMU on a blocking thread.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, HostError> + Send + 'static,
) -> Result<T, HostError> {
    host_util::spawn_blocking(work).await?
}

#[cfg(test)]
mod tests;
