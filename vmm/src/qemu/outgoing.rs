//! Reads QEMU's outgoing migration stream and passes it to the migration engine.
//!
//! If the stream fails between the last pages and its end, QEMU resumes the guest on its own (migration_iteration_finish in
//! migration/migration.c). This end of the stream therefore never fails: it is read to the end even when the destination is gone,
//! and QEMU's migration is cancelled only before *quiet*.

use std::os::unix::net::UnixStream as StdStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use migration_core::{
    HostError, MemorySource, OwnStream, PAGE_SIZE, Region, RoundStats, STREAM_BYTES_MAX, Streamed,
};
use monitor_core::hypervisor::SENT_WHILE_PAUSED;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::mpsc;

use super::compatibility::Compatibility;
use super::consoles::on_runtime;
use super::guest::{QemuGuest, blocking};
use crate::no_memory::NoMemory;

/// Pieces that wait for the network at most.
const PIECES_MAX: usize = 2;
/// QEMU stops its machine by itself when the rest takes no longer than this, ms. With 0 it would not look for the last time.
const DOWNTIME_LEAST_MS: u64 = 1;
/// And this is the most that it takes (MAX_MIGRATE_DOWNTIME): it stops its machine at once.
const DOWNTIME_MOST_MS: u64 = 2_000_000;
/// More than any link carries: the engine's own cap holds.
const BYTES_S_MAX: u64 = 1 << 40;
/// How slow QEMU makes the guest first, and by how much more each time, percent.
const SLOW_FIRST_PERCENT: u8 = 20;
const SLOWER_PERCENT: u8 = 10;
/// How long QEMU may take to say how it went once its stream has ended.
const VERDICT_MAX: Duration = Duration::from_secs(5);

type Says = mpsc::Sender<Result<Streamed, HostError>>;

const ITS_OWN: NoMemory = NoMemory("QEMU sends this VM's memory itself");

/// Guest memory on the source, for one migration attempt.
pub struct OutgoingMemory {
    regions: Vec<Region>,
    sending: Arc<OutgoingStream>,
}

/// One migration stream from QEMU.
pub(super) struct OutgoingStream {
    guest: Arc<QemuGuest>,
    compatibility: Arc<Compatibility>,
    /// *Quiet* was said.
    quiet: Arc<AtomicBool>,
}

impl OutgoingStream {
    pub fn new(guest: Arc<QemuGuest>, compatibility: Arc<Compatibility>) -> OutgoingStream {
        OutgoingStream {
            guest,
            compatibility,
            quiet: Arc::default(),
        }
    }
}

/// Why QEMU would not send its machine, out of its answers to `query-status` and `query-migrate`.
pub(super) fn blocked(status: &Value, migration: &Value) -> Option<String> {
    /// Of what QEMU says: it rides in heartbeats.
    const SAID_MAX: usize = 200;
    if status["status"] == "postmigrate" {
        return Some(SENT_WHILE_PAUSED.into());
    }
    let reason = migration["blocked-reasons"][0].as_str()?;
    let reason = reason
        .chars()
        .filter(|letter| !letter.is_control())
        .take(SAID_MAX);
    Some(format!(
        "QEMU cannot migrate the VM: {}",
        reason.collect::<String>()
    ))
}

impl OutgoingMemory {
    /// Of the machine with that memory.
    pub(super) fn new(sending: OutgoingStream, regions: Vec<Region>) -> OutgoingMemory {
        OutgoingMemory {
            regions,
            sending: Arc::new(sending),
        }
    }
}

impl MemorySource for OutgoingMemory {
    fn regions(&self) -> Vec<Region> {
        self.regions.clone()
    }

    fn start_dirty_log(&self) -> Result<(), HostError> {
        ITS_OWN.refuse()
    }

    fn harvest_dirty(&self, _: usize) -> Result<Vec<u64>, HostError> {
        ITS_OWN.refuse()
    }

    fn clear_dirty(&self, _: usize, _: u64, _: &[u64]) -> Result<(), HostError> {
        ITS_OWN.refuse()
    }

    fn read_pages(&self, _: usize, _: u64, _: &mut [u8]) -> Result<(), HostError> {
        ITS_OWN.refuse()
    }

    fn stop_dirty_log(&self) -> Result<(), HostError> {
        ITS_OWN.refuse()
    }

    fn stream(&self) -> Option<Arc<dyn OwnStream>> {
        Some(self.sending.clone())
    }
}

#[async_trait]
impl OwnStream for OutgoingStream {
    async fn begin(
        &self,
        slow_max_percent: u8,
    ) -> Result<mpsc::Receiver<Result<Streamed, HostError>>, HostError> {
        // A task of its own: an attempt that is given up meanwhile leaves no stream without a reader.
        let (guest, compatibility) = (self.guest.clone(), self.compatibility.clone());
        let quiet = self.quiet.clone();
        tokio::spawn(begin(guest, compatibility, quiet, slow_max_percent)).await?
    }

    async fn stop_now(&self) -> Result<(), HostError> {
        let guest = self.guest.clone();
        let limit = json!({ "downtime-limit": DOWNTIME_MOST_MS });
        blocking(move || guest.ask("migrate-set-parameters", limit).map(drop)).await
    }

    fn let_rest_go(&self) {
        self.quiet.store(true, Ordering::SeqCst);
        // It may have been the kernel that stopped it.
        if let Err(error) = self.guest.process.thaw() {
            tracing::warn!(%error, "cannot resume the QEMU process");
        }
        let state = json!({ "state": "pre-switchover" });
        if let Err(error) = self.guest.qmp.give("migrate-continue", state) {
            tracing::warn!(%error, "QEMU did not send the remaining state");
        }
    }
}

async fn begin(
    guest: Arc<QemuGuest>,
    compatibility: Arc<Compatibility>,
    quiet: Arc<AtomicBool>,
    slow_max_percent: u8,
) -> Result<mpsc::Receiver<Result<Streamed, HostError>>, HostError> {
    // One that was given up may still be ending.
    let mut sends = guest.sends.subscribe();
    let over = sends.wait_for(|sends| !sends);
    if tokio::time::timeout(VERDICT_MAX, over).await.is_err() {
        return Err("QEMU is still ending the previous migration".into());
    }
    let (stream, far) = StdStream::pair()?;
    let asked = guest.clone();
    let compatibility = blocking(move || {
        if asked.runs() {
            compatibility.qemu.lets_go()?;
        }
        let query = |command| asked.ask(command, Value::Null);
        if let Some(why) = blocked(&query("query-status")?, &query("query-migrate")?) {
            return Err(why.into());
        }
        asked.begin_to_send(&far, slow_max_percent)?;
        Ok::<_, HostError>(serde_json::to_vec(&*compatibility)?)
    });
    let compatibility = compatibility.await?;
    let stream = on_runtime(stream)?;
    let (says, said) = mpsc::channel(PIECES_MAX);
    // There is room for it.
    let _ = says.try_send(Ok(Streamed::Bytes(compatibility)));
    tokio::spawn(follow(guest.clone(), says.clone()));
    tokio::spawn(pump(stream, guest, quiet, says));
    Ok(said)
}

impl QemuGuest {
    fn begin_to_send(&self, to: &StdStream, slow_max_percent: u8) -> Result<(), HostError> {
        let slows = slow_max_percent >= SLOW_FIRST_PERCENT;
        self.set_capabilities(&[
            ("events", true),
            ("pause-before-switchover", true),
            ("auto-converge", slows),
        ])?;
        let mut parameters = json!({
            "downtime-limit": DOWNTIME_LEAST_MS,
            "max-bandwidth": BYTES_S_MAX,
        });
        if slows {
            parameters["cpu-throttle-initial"] = SLOW_FIRST_PERCENT.into();
            parameters["cpu-throttle-increment"] = SLOWER_PERCENT.into();
            parameters["max-cpu-throttle"] = slow_max_percent.min(99).into();
        }
        self.ask("migrate-set-parameters", parameters)?;
        self.lend("machine", to)?;
        self.passage.send_replace(Default::default());
        self.sends.send_replace(true);
        let begun = self.ask("migrate", json!({ "uri": "fd:machine" }));
        if begun.is_err() {
            self.sends.send_replace(false);
        }
        begun.map(drop)
    }
}

/// Reads the stream to its end, whoever listens.
async fn pump(mut stream: UnixStream, guest: Arc<QemuGuest>, quiet: Arc<AtomicBool>, says: Says) {
    let mut listens = true;
    loop {
        let mut bytes = Vec::with_capacity(STREAM_BYTES_MAX);
        let read = tokio::select! {
            read = stream.read_buf(&mut bytes) => read,
            () = says.closed(), if listens => {
                listens = false;
                if !quiet.load(Ordering::SeqCst) {
                    let guest = guest.clone();
                    let told = blocking(move || guest.ask("migrate_cancel", Value::Null)).await;
                    if let Err(error) = told {
                        tracing::warn!(error = &*error, "cannot cancel QEMU's migration");
                    }
                }
                continue;
            }
        };
        match read {
            Ok(0) | Err(_) => break,
            Ok(_) if listens => drop(says.send(Ok(Streamed::Bytes(bytes))).await),
            Ok(_) => {}
        }
    }
    let mut passage = guest.passage.subscribe();
    let over = passage.wait_for(|passage| passage.is_over());
    let _ = tokio::time::timeout(VERDICT_MAX, over).await;
    let whole = passage.borrow().status == "completed";
    guest.sends.send_replace(false);
    guest.stirred.notify_one();
    let last = if whole {
        Ok(Streamed::Whole)
    } else {
        let why = blocking(move || Ok::<_, HostError>(guest.why_it_failed())).await;
        why.and_then(|why| Err(why.into()))
    };
    // Nobody may listen any more.
    let _ = says.send(last).await;
}

/// Tells how far QEMU has come, until it has stopped its machine.
async fn follow(guest: Arc<QemuGuest>, says: Says) {
    let mut passage = guest.passage.subscribe();
    let (mut pass, mut counted) = (1, Counted::default());
    loop {
        let now = passage.borrow_and_update().clone();
        if now.is_over() {
            return;
        }
        let stopped = now.status == "pre-switchover";
        if stopped || now.pass > pass {
            pass = now.pass;
            let asked = guest.clone();
            let Ok(told) = blocking(move || asked.ask("query-migrate", Value::Null)).await else {
                return;
            };
            let round = counted.round(&told);
            // It may have stopped as a round ended, which has been told.
            let is_news = round.pages > 0 || round.number == 1;
            if is_news && says.send(Ok(Streamed::Round(round))).await.is_err() {
                return;
            }
        }
        if stopped {
            let _ = says.send(Ok(Streamed::Stopped)).await;
            return;
        }
        tokio::select! {
            changed = passage.changed() => if changed.is_err() { return },
            () = says.closed() => return,
        }
    }
}

/// What QEMU has counted by the end of its last round.
struct Counted {
    rounds: u32,
    at: Instant,
    pages: u64,
    zero_pages: u64,
    bytes: u64,
}

impl Default for Counted {
    fn default() -> Counted {
        Counted {
            rounds: 0,
            at: Instant::now(),
            pages: 0,
            zero_pages: 0,
            bytes: 0,
        }
    }
}

impl Counted {
    /// The round that has ended, out of the answer to `query-migrate`.
    fn round(&mut self, told: &Value) -> RoundStats {
        let count = |name: &str| told["ram"][name].as_u64().unwrap_or_default();
        let now = Counted {
            rounds: self.rounds + 1,
            at: Instant::now(),
            pages: count("normal").saturating_add(count("duplicate")),
            zero_pages: count("duplicate"),
            bytes: count("transferred"),
        };
        let before = std::mem::replace(self, now);
        let slowed = told["cpu-throttle-percentage"].as_u64().unwrap_or_default();
        RoundStats {
            number: self.rounds,
            pages: self.pages.saturating_sub(before.pages),
            zero_pages: self.zero_pages.saturating_sub(before.zero_pages),
            bytes: self.bytes.saturating_sub(before.bytes),
            duration_us: u64::try_from((self.at - before.at).as_micros()).unwrap_or(u64::MAX),
            dirty_pages_after: count("remaining") / PAGE_SIZE as u64,
            slowed_percent: u8::try_from(slowed).unwrap_or(100),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_blocks_a_migration_is_told_in_qemus_words() {
        let runs = json!({ "status": "running" });
        assert_eq!(blocked(&runs, &json!({})), None);
        let why = blocked(
            &runs,
            &json!({ "blocked-reasons": ["non-migratable CPU (invtsc)"] }),
        );
        assert_eq!(
            why.unwrap(),
            "QEMU cannot migrate the VM: non-migratable CPU (invtsc)"
        );
    }

    #[test]
    fn a_round_is_what_qemu_has_counted_since_the_one_before() {
        let mut counted = Counted::default();
        let told = |normal: u64, duplicate: u64, remaining: u64| json!({ "ram": { "normal": normal, "duplicate": duplicate, "transferred": normal * 4096, "remaining": remaining } });
        let first = counted.round(&told(100, 900, 40_960));
        assert_eq!(
            (
                first.number,
                first.pages,
                first.zero_pages,
                first.dirty_pages_after
            ),
            (1, 1000, 900, 10)
        );
        let mut told = told(110, 900, 0);
        told["cpu-throttle-percentage"] = 20.into();
        let second = counted.round(&told);
        assert_eq!((second.number, second.pages, second.zero_pages), (2, 10, 0));
        assert_eq!((second.bytes, second.slowed_percent), (40_960, 20));
        // A QEMU that says nothing of the kind has done nothing.
        assert_eq!(counted.round(&Value::Null).pages, 0);
    }
}
