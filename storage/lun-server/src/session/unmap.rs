//! Returns a deleted file's segments to a thin array, without delaying guests.

use std::time::Instant;

use cluster_model::storage::lun::SegmentSet;

use super::Session;
use crate::error::Result;

/// The segments in one step, 256 MiB. Concurrent deletions alternate between steps.
const STEP_SEGMENTS: usize = 8;

impl Session {
    /// Stops at a failure, or if the LUN is full after `deadline`. Each thread owns `lock`, because it can outlive the job.
    pub(super) async fn unmap<L: Send + 'static>(
        &self,
        mut lock: L,
        segments: &SegmentSet,
        deadline: Instant,
    ) -> Result<L> {
        let segments: Vec<u32> = segments.iter().collect();
        for step in segments.chunks(STEP_SEGMENTS) {
            if self.runtime.now() >= deadline && self.record().free.is_empty() {
                break;
            }
            let step: SegmentSet = step.iter().copied().collect();
            let unmapped = self.work_on(&self.unmap_threads, move |content| {
                Ok((content.unmap(&step), lock))
            });
            match unmapped.await? {
                (true, returned) => lock = returned,
                (false, returned) => return Ok(returned),
            }
        }
        Ok(lock)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::{Context, Waker};
    use std::time::Duration;

    use cluster_model::NodeId;
    use cluster_model::storage::lun::HostKey;
    use storage_disk::volume::{DeviceUrl, LunUrl};
    use tokio::sync::watch;

    use super::*;
    use crate::array::Attach;
    use crate::content::Content;
    use crate::gate::Gate;
    use crate::host_device::{HostDevice, Use};
    use crate::ledger::{LocalLedger, View};
    use crate::runtime::Tokio;
    use crate::session::{THREADS_MAX, UNMAP_THREADS_MAX};

    const HOUR: Duration = Duration::from_secs(3_600);

    fn session(free_segments: u32) -> Session {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(1 << 20).unwrap();
        let device = DeviceUrl {
            path: file.path().into(),
            id: None,
        };
        let url = LunUrl {
            device,
            is_whole: false,
        };
        let usage = Use::Read;
        let array = HostDevice { url, usage }.attach().unwrap();
        let gate = Arc::new(Gate::new(&Tokio, array));
        let mut view = View::default();
        Arc::make_mut(&mut view.record).free = (0..free_segments).into();
        let ledger = Arc::new(LocalLedger {
            node: NodeId(1),
            view: watch::Sender::new(view),
        });
        Session::new(
            &Tokio,
            HostKey(1),
            gate.clone(),
            Content::Whole(gate),
            ledger,
        )
    }

    #[tokio::test]
    async fn only_a_full_lun_stops_unmapping_at_the_deadline() {
        for (free, left, stops) in [
            (0, Duration::ZERO, true),
            (0, HOUR, false),
            (1, Duration::ZERO, false),
        ] {
            let (session, segments) = (session(free), SegmentSet::from(1..100));
            session.unmap_threads.forget_permits(UNMAP_THREADS_MAX);
            let unmap = std::pin::pin!(session.unmap((), &segments, Instant::now() + left));
            let polled = unmap.poll(&mut Context::from_waker(Waker::noop()));
            assert_eq!(polled.is_ready(), stops, "{free} {left:?}");
        }
    }

    #[tokio::test]
    async fn unmapping_takes_no_thread_of_the_guests() {
        let (session, segments) = (session(1), SegmentSet::from(1..100));
        session.threads.forget_permits(THREADS_MAX);
        let unmap = session.unmap((), &segments, Instant::now());
        tokio::time::timeout(Duration::from_secs(60), unmap)
            .await
            .unwrap()
            .unwrap();
    }
}
