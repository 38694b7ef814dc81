//! The traits that a monitor implements for the engine: memory to read or write, and a VM to pause, save and load.
//!
//! Methods that are not `async` may block (ioctls, page faults), so the engine calls them on blocking threads, several at once.
//! The `async` ones run in their own tasks and are never cancelled: on a timeout, the engine stops waiting and the task continues.
//!
//! The source copies memory in *rounds* while the guest runs, then pauses it and sends *Quiet*: its promise not to
//! resume the guest unless the Raft log aborts the migration. No method here may start a guest.

use crate::disks::{CopyStage, CopyStatus, DiskStreams};
use crate::error::HostError;
use crate::pages::Region;
use crate::stats::RoundStats;
use async_trait::async_trait;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// The memory of an outgoing VM.
///
/// Pages are named by (index into [`regions`](MemorySource::regions), page number within the region).
pub trait MemorySource: Send + Sync + 'static {
    /// The guest's memory, in the order that both sides use. It must not change during a migration.
    fn regions(&self) -> Vec<Region>;

    /// Turns dirty logging on, the hypervisor's and the monitor's own (device writes).
    ///
    /// Every write to guest memory after this returns must be logged. The first round sends all pages, so earlier bits
    /// do not matter, even those that a failed attempt cleared.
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

    /// Turns dirty logging off. Called once at the end of every attempt that turned it on, including failed ones.
    fn stop_dirty_log(&self) -> Result<(), HostError>;

    /// Returns the stream if the hypervisor serializes the memory itself. The engine then calls only
    /// [`regions`](MemorySource::regions).
    fn stream(&self) -> Option<Arc<dyn OwnStream>> {
        None
    }
}

/// Output from a hypervisor that serializes the memory itself.
#[derive(Debug)]
pub enum Streamed {
    /// The next bytes of the stream, at most [`STREAM_BYTES_MAX`](crate::STREAM_BYTES_MAX).
    Bytes(Vec<u8>),
    /// The hypervisor has finished a round and read its dirty log.
    Round(RoundStats),
    /// The hypervisor has paused the VM, and waits for permission to send the rest.
    Stopped,
    /// The stream is complete.
    Whole,
}

/// A hypervisor's stream with one lane and no post-copy. New drivers implement [`StreamSource`](crate::stream::StreamSource).
#[async_trait]
pub trait OwnStream: Send + Sync + 'static {
    /// Starts the migration while the guest runs, throttled by up to `slow_max_percent`.
    ///
    /// Dropping the receiver ends the attempt. Before [`let_rest_go`](OwnStream::let_rest_go), the hypervisor cancels
    /// its migration. Afterwards the rest must be discarded without an error, so that the hypervisor has no reason to
    /// resume the guest.
    async fn begin(
        &self,
        slow_max_percent: u8,
    ) -> Result<mpsc::Receiver<Result<Streamed, HostError>>, HostError>;

    /// Asks the hypervisor to pause the VM as soon as possible, however much remains.
    async fn stop_now(&self) -> Result<(), HostError>;

    /// Lets the hypervisor send the rest, because *Quiet* is being sent. Must not block.
    fn let_rest_go(&self);
}

/// An outgoing VM.
#[async_trait]
pub trait MachineSource: Send + Sync + 'static {
    /// Throttles the vCPUs by `percent`, so that the guest dirties less memory. Called between rounds, and with 0 to
    /// end throttling. Must not block.
    fn slow_down(&self, percent: u8);

    /// Watches the storage migration. Without one, the stage is [`CopyStage::Whole`].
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

    /// Records the promise just before *Quiet* is sent. From now on, only the Raft log can let the VM run. Must not
    /// block.
    ///
    /// The monitor keeps this record so that it survives a dropped [`send`](crate::send) future. The monitor may also
    /// refuse, for example because the VM has resumed under a new fencing token. After an error, nothing is promised or
    /// sent.
    fn mark_quiet(&self) -> Result<(), HostError>;

    /// The state of vCPUs, interrupt controllers and devices, in the monitor's own versioned form.
    /// Called after [`drain_disks`](Self::drain_disks). After it nothing may write guest memory.
    async fn save_device_state(&self) -> Result<Vec<u8>, HostError>;
}

/// The memory of an incoming VM. It must start as all zeros, because the first round's zero pages are not written.
pub trait MemorySink: Send + Sync + 'static {
    /// The guest's memory; must equal the source's regions, in order, start and length.
    fn regions(&self) -> Vec<Region>;

    /// Writes whole pages from `first_page` on. The engine has checked the range against the regions.
    fn write_pages(&self, region: usize, first_page: u64, data: &[u8]) -> Result<(), HostError>;

    /// Reads back received pages, as the base for deltas.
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

    /// Passes the next bytes of that stream to the hypervisor.
    fn take_stream(&self, bytes: &[u8]) -> Result<(), HostError> {
        let _ = bytes;
        Err("the hypervisor does not accept a migration stream".into())
    }

    /// Returns the post-copy interface, if the VM can run before all of its memory has arrived.
    fn late_pages(&self) -> Option<Arc<dyn PostCopyPages>> {
        None
    }

    /// Reports that one channel's part of a round is in memory. The source waits until this returns. The last round is
    /// reported only through [`load_device_state`](MachineSink::load_device_state).
    fn round_arrived(&self, round: u32) -> Result<(), HostError> {
        let _ = round;
        Ok(())
    }
}

/// Memory whose pages may arrive after the guest has resumed. A thread that touches a missing page waits for it (userfaultfd(2)).
///
/// Pages are addressed as in [`MemorySink`].
pub trait PostCopyPages: Send + Sync + 'static {
    /// Discards the pages in `missing`, so that accessing them blocks. Adds any other pages that are discarded with
    /// them. Called once, before the device state is loaded.
    fn await_pages(&self, missing: &mut [Vec<u64>]) -> Result<(), HostError>;

    /// Returns the pages with new faults, reporting each once. Returns none if no fault occurs within `wait`.
    fn touched(&self, wait: Duration) -> Result<Vec<(usize, u64)>, HostError>;

    /// Installs missing pages and wakes their waiters. Pages that are already present stay unchanged.
    fn put_pages(&self, region: usize, first_page: u64, data: &[u8]) -> Result<(), HostError>;

    /// Like [`put_pages`](Self::put_pages), for `count` zero pages.
    fn put_zeroes(&self, region: usize, first_page: u64, count: u64) -> Result<(), HostError>;

    /// Ends fault handling, because all pages have arrived.
    fn all_there(&self) -> Result<(), HostError>;
}

/// The times at which a VM left its source and reached its destination, each on that host's clock. They give the
/// elapsed time without comparing the two clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransferTimes {
    /// The source's CLOCK_MONOTONIC when it sent its last frame.
    pub sent_ns: u64,
    /// The destination's CLOCK_MONOTONIC when that frame arrived.
    pub received_ns: u64,
}

impl TransferTimes {
    /// Returns the time from `since_ns` on the source's clock to `now_ns` on the destination's. It excludes the last
    /// frame's transit time, which neither clock sees.
    pub fn elapsed_ns(&self, since_ns: u64, now_ns: u64) -> u64 {
        let there = self.sent_ns.saturating_sub(since_ns);
        there.saturating_add(now_ns.saturating_sub(self.received_ns))
    }
}

/// An incoming VM.
#[async_trait]
pub trait MachineSink: Send + Sync + 'static {
    /// Returns the queue to [`take_disks`](crate::take_disks), if the migration includes disks.
    fn disks(&self) -> Option<DiskStreams> {
        None
    }

    /// Loads the device state after the received memory is verified. Must validate as much as possible and must not
    /// start the guest. The destination sends *Complete* only if this succeeds.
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
    fn elapsed_time_ignores_clock_offset() {
        // The VM is paused for 3 ms on the source and 2 ms here, with various clock offsets.
        for (there_ns, here_ns) in [(1_000_000_000, 5), (5, 1_000_000_000), (7, 7)] {
            let passage = TransferTimes {
                sent_ns: there_ns + 3_000_000,
                received_ns: here_ns,
            };
            assert_eq!(passage.elapsed_ns(there_ns, here_ns + 2_000_000), 5_000_000);
        }
        // An impossible source timestamp adds no time.
        assert_eq!(TransferTimes::default().elapsed_ns(u64::MAX, 0), 0);
    }
}
