//! The traits that a monitor implements for the engine: memory to read or write, and a VM to pause, save and load.
//!
//! Methods that are not `async` may block (ioctls, page faults), so the engine calls them on blocking threads, several at once.
//! The `async` ones run in their own tasks and are never cancelled: on a timeout, the engine stops waiting and the task continues.

use crate::disks::{CopyStage, CopyStatus, DiskStreams};
use crate::error::HostError;
use crate::pages::Region;
use crate::stats::RoundStats;
use async_trait::async_trait;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// The memory of a machine that is to be sent.
///
/// Pages are named by (index into [`regions`](MemorySource::regions), page number within the region).
pub trait MemorySource: Send + Sync + 'static {
    /// The guest's memory, in the order that both sides use. It must not change during a migration.
    fn regions(&self) -> Vec<Region>;

    /// Turns dirty logging on, the hypervisor's and the monitor's own (device writes).
    ///
    /// When this returns, every later write to guest memory is logged. The engine's first round
    /// sends every page, so bits from before are of no use and an attempt that failed leaves nothing behind
    /// that a second one could miss.
    fn start_dirty_log(&self) -> Result<(), HostError>;

    /// The pages of `region` dirtied and not cleared yet: bit `p % 64` of word `p / 64` is page `p`.
    ///
    /// Must include what the monitor's devices wrote. For the hypervisor's log this only reads
    /// (KVM_GET_DIRTY_LOG under manual protect): bits go away in [`clear_dirty`](Self::clear_dirty).
    /// A bitmap of the monitor's own writes may be fetched-and-cleared here, since the engine sends
    /// every page reported or fails the attempt.
    fn harvest_dirty(&self, region: usize) -> Result<Vec<u64>, HostError>;

    /// Clears (re-protects) the set pages of `bits`, just before the engine reads them.
    ///
    /// `bits[0]` bit 0 is page `first_page`, a multiple of 64; `bits` covers whole words, or runs to
    /// the region's end (KVM_CLEAR_DIRTY_LOG's own alignment rule). Pages outside stay as they are.
    fn clear_dirty(&self, region: usize, first_page: u64, bits: &[u64]) -> Result<(), HostError>;

    /// Copies pages from `first_page` on into `buffer`, a whole number of pages long.
    ///
    /// The guest may be writing them at this moment: use volatile reads. A torn page is logged
    /// dirty and sent again.
    fn read_pages(
        &self,
        region: usize,
        first_page: u64,
        buffer: &mut [u8],
    ) -> Result<(), HostError>;

    /// Turns dirty logging off. Called once at the end of every attempt that turned it on, whatever came of it.
    fn stop_dirty_log(&self) -> Result<(), HostError>;

    /// Where the hypervisor sends this memory itself, and nothing above but [`regions`](MemorySource::regions) is asked for.
    fn stream(&self) -> Option<Arc<dyn OwnStream>> {
        None
    }
}

/// What a hypervisor says that sends its machine's memory itself.
#[derive(Debug)]
pub enum Streamed {
    /// The next of its stream, [`STREAM_BYTES_MAX`](crate::STREAM_BYTES_MAX) at most.
    Bytes(Vec<u8>),
    /// It has gone through all memory that was due, and looked at what is dirty since.
    Round(RoundStats),
    /// It has stopped the machine. What remains goes once it may.
    Stopped,
    /// That was all.
    Whole,
}

/// A hypervisor's stream with one lane and no post-copy. New drivers implement [`StreamSource`](crate::stream::StreamSource).
#[async_trait]
pub trait OwnStream: Send + Sync + 'static {
    /// Has the hypervisor begin, and the machine run on; its processors may rest for so much of the time, percent. When nobody listens
    /// any more the attempt is over: before [`let_rest_go`](OwnStream::let_rest_go) the hypervisor gives it up, and after it the rest goes
    /// nowhere, so that the hypervisor never finds a reason to let the machine run again.
    async fn begin(
        &self,
        slow_max_percent: u8,
    ) -> Result<mpsc::Receiver<Result<Streamed, HostError>>, HostError>;

    /// Has it stop the machine as soon as it can, whatever remains.
    async fn stop_now(&self) -> Result<(), HostError>;

    /// *Quiet* is being said: what remains may go. Must not block.
    fn let_rest_go(&self);
}

/// The machine that is to be sent.
#[async_trait]
pub trait MachineSource: Send + Sync + 'static {
    /// Has the processors rest for so much of the time, percent; 0: none. What is slower dirties less. Called from an
    /// attempt's rounds of copying, and with 0 at its end; must not block.
    fn slow_down(&self, percent: u8);

    /// Whether disks come along, and how far they are; [`CopyStage::Whole`] where none does.
    fn disks(&self) -> watch::Receiver<CopyStatus> {
        let whole = CopyStatus {
            stage: CopyStage::Whole,
            ..CopyStatus::default()
        };
        watch::Sender::new(whole).subscribe()
    }

    /// Stops every vCPU. Returns CLOCK_MONOTONIC, nanoseconds, of when the last one had stopped.
    async fn pause(&self) -> Result<u64, HostError>;

    /// Completes all disk I/O: every reply in, COMMIT done, nothing of it in flight afterwards.
    /// Called after [`pause`](Self::pause); may still write guest memory (and log it).
    async fn drain_disks(&self) -> Result<(), HostError>;

    /// Called right before the first byte of *Quiet* is handed to the network: from here on the
    /// machine may run only on the log's word. Must not block.
    ///
    /// It is the monitor's own record of the promise, so that not even a dropped future of
    /// [`send`](crate::send) loses it; and the monitor's last word on whether it can be given: the
    /// machine may have been taken out of the attempt's hands since it was stopped (its storage
    /// wanted a re-key, and it runs again). With an error nothing is promised and nothing said.
    fn mark_quiet(&self) -> Result<(), HostError>;

    /// The state of vCPUs, interrupt controllers and devices, in the monitor's own versioned form.
    /// Called after [`drain_disks`](Self::drain_disks). After it nothing may write guest memory.
    async fn save_device_state(&self) -> Result<Vec<u8>, HostError>;
}

/// The memory that a machine arrives in. It must be fresh: zero pages of the first round are not written.
pub trait MemorySink: Send + Sync + 'static {
    /// The guest's memory; must equal the source's regions, in order, start and length.
    fn regions(&self) -> Vec<Region>;

    /// Writes whole pages from `first_page` on. The engine has checked the range against the regions.
    fn write_pages(&self, region: usize, first_page: u64, data: &[u8]) -> Result<(), HostError>;

    /// Reads whole pages as they have arrived, from `first_page` on.
    fn arrived_pages(
        &self,
        region: usize,
        first_page: u64,
        buffer: &mut [u8],
    ) -> Result<(), HostError>;

    /// Makes `count` pages zero. Only called for pages that were written before in this migration.
    fn zero_pages(&self, region: usize, first_page: u64, count: u64) -> Result<(), HostError>;

    /// Whether this memory comes in a stream that its hypervisor reads itself ([`OwnStream`]).
    fn takes_stream(&self) -> bool {
        false
    }

    /// Hands the next of that stream on.
    fn take_stream(&self, bytes: &[u8]) -> Result<(), HostError> {
        let _ = bytes;
        Err("the hypervisor does not accept a migration stream".into())
    }

    /// How the machine can run before all of its memory is there; `None`: it cannot.
    fn late_pages(&self) -> Option<Arc<dyn PostCopyPages>> {
        None
    }

    /// A round is in memory, as far as one channel goes, and more will follow: what comes after *Quiet* is told
    /// of by [`load_device_state`](MachineSink::load_device_state) alone. The source waits for the answer.
    fn round_arrived(&self, round: u32) -> Result<(), HostError> {
        let _ = round;
        Ok(())
    }
}

/// Memory whose pages may arrive after the guest has resumed. A thread that touches a missing page waits for it (userfaultfd(2)).
///
/// Pages are addressed as in [`MemorySink`].
pub trait PostCopyPages: Send + Sync + 'static {
    /// From now on whoever touches one of the pages that are set waits; what was there of them is dropped. Sets the bits of others
    /// whose contents are dropped with them. Called once, before the device state is loaded.
    fn await_pages(&self, missing: &mut [Vec<u64>]) -> Result<(), HostError>;

    /// Pages that somebody has begun to wait for, each told once; when there are none for `wait`, none.
    fn touched(&self, wait: Duration) -> Result<Vec<(usize, u64)>, HostError>;

    /// Puts whole pages into their place, from `first_page` on, and lets go who waits for them. What is there already stays as it is.
    fn put_pages(&self, region: usize, first_page: u64, data: &[u8]) -> Result<(), HostError>;

    /// The same with `count` pages that are zero.
    fn put_zeroes(&self, region: usize, first_page: u64, count: u64) -> Result<(), HostError>;

    /// Nobody has to wait any more.
    fn all_there(&self) -> Result<(), HostError>;
}

/// When a VM left its source and reached its destination, each by that host's clock, so that the elapsed time can be
/// computed without comparing two hosts' clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransferTimes {
    /// CLOCK_MONOTONIC of the source when it sent the last of it, ns.
    pub sent_ns: u64,
    /// CLOCK_MONOTONIC here when that had come, ns.
    pub received_ns: u64,
}

impl TransferTimes {
    /// How long it is since the source's clock said `since_ns`, when ours says `now_ns`. The last message's way over the
    /// network, which neither clock sees, is not in it.
    pub fn elapsed_ns(&self, since_ns: u64, now_ns: u64) -> u64 {
        let there = self.sent_ns.saturating_sub(since_ns);
        there.saturating_add(now_ns.saturating_sub(self.received_ns))
    }
}

/// The machine that is to arrive.
#[async_trait]
pub trait MachineSink: Send + Sync + 'static {
    /// Where connections go that disks come along on, for [`take_disks`](crate::take_disks); `None`: none do.
    fn disks(&self) -> Option<DiskStreams> {
        None
    }

    /// Loads the device state, after all memory has arrived and verified. It must check everything
    /// it can and must not let the machine run: *Complete* is said only when this returns `Ok`.
    async fn load_device_state(
        &self,
        state: Vec<u8>,
        passage: TransferTimes,
    ) -> Result<(), HostError>;
}

/// Everything [`send`](crate::send) needs.
pub trait MigrationSource: MemorySource + MachineSource {}
impl<T: MemorySource + MachineSource> MigrationSource for T {}

/// Everything [`receive`](crate::receive) needs.
pub trait MigrationSink: MemorySink + MachineSink {}
impl<T: MemorySink + MachineSink> MigrationSink for T {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn how_long_a_machine_was_away_does_not_depend_on_how_far_the_clocks_are_apart() {
        // Stopped for 3 ms there and 2 ms here; the other host's clock began an age earlier, or later.
        for (there_ns, here_ns) in [(1_000_000_000, 5), (5, 1_000_000_000), (7, 7)] {
            let passage = TransferTimes {
                sent_ns: there_ns + 3_000_000,
                received_ns: here_ns,
            };
            assert_eq!(passage.elapsed_ns(there_ns, here_ns + 2_000_000), 5_000_000);
        }
        // A source that says nonsense makes no time.
        assert_eq!(TransferTimes::default().elapsed_ns(u64::MAX, 0), 0);
    }
}
