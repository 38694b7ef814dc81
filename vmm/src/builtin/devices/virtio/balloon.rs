//! A memory balloon (virtio 1.2, section 5.5) that implements only free page reporting (section 5.5.6.7).
//!
//! The host reclaims the pages that the guest reports as free. They then read as zeroes, so a migration need not send their
//! contents. The guest may reuse them at any time.

use std::sync::Arc;

use async_trait::async_trait;

use super::mmio::{Description, Transport, TransportState};
use super::{FEATURE_INDIRECT, FEATURE_VERSION_1, Tasks};
use crate::builtin::devices::{
    BusDevice, DeviceContext, ExitContext, Migratable, StateError, decode_state, encode_state,
};
use crate::builtin::memory;

const DEVICE_ID: u32 = 5;
/// Free page reporting, on its own queue. A guest that relies on the contents of free pages declines it.
const FEATURE_REPORTING: u64 = 1 << 5;
/// Every driver has the inflate and deflate queues, which this device never asks it to use.
const INFLATE: usize = 0;
const DEFLATE: usize = 1;
const REPORTING: usize = 2;
/// Requests that a driver can queue; it waits for each.
const QUEUE_SIZE_MAX: u16 = 64;
/// The configuration: target pages, actual pages, an unused command, and the poison value.
const CONFIG_BYTES: usize = 16;
/// The version of the saved state.
const VERSION: u32 = 1;

#[derive(Debug)]
pub struct Balloon {
    transport: Arc<Transport>,
    _tasks: Tasks,
}

impl Balloon {
    /// Creates a quiesced device with its registers at `address`.
    pub fn new(
        context: &DeviceContext,
        address: u64,
        irq: u32,
    ) -> Result<Arc<Balloon>, virtio_queue::Error> {
        let description = Description {
            name: "virtio-balloon".into(),
            device_id: DEVICE_ID,
            features: FEATURE_VERSION_1 | FEATURE_INDIRECT | FEATURE_REPORTING,
            queue_sizes: vec![QUEUE_SIZE_MAX; 3],
            queues_min: 3,
            // Reported ranges are not copied, so their size needs no limit.
            request_bytes_max: u64::MAX,
            config: vec![0; CONFIG_BYTES],
        };
        let mut tasks = Tasks::default();
        let transport = Transport::new(context, address, irq, description, &mut tasks)?;
        for queue in [INFLATE, DEFLATE, REPORTING] {
            tasks.spawn(&context.runtime, serve(transport.clone(), queue));
        }
        Ok(Arc::new(Balloon {
            transport,
            _tasks: tasks,
        }))
    }
}

async fn serve(transport: Arc<Transport>, queue: usize) {
    loop {
        while let Some(request) = transport.take(queue) {
            if queue == REPORTING {
                for (address, bytes) in request.writable.pieces() {
                    let given = memory::give_back(transport.memory(), address, bytes.into());
                    if let Err(error) = given {
                        tracing::debug!(%error, "cannot reclaim free guest memory");
                    }
                }
            }
            transport.complete(&request, |_| 0);
        }
        transport.kicked(queue).await;
    }
}

impl BusDevice for Balloon {
    fn read(&self, offset: u64, data: &mut [u8], _: &ExitContext<'_>) {
        self.transport.read(offset, data);
    }

    fn write(&self, offset: u64, data: &[u8], _: &ExitContext<'_>) {
        self.transport.write(offset, data);
    }
}

#[async_trait]
impl Migratable for Balloon {
    fn kind(&self) -> String {
        self.transport.name().into()
    }

    fn version(&self) -> u32 {
        VERSION
    }

    /// Guests that booted under an older monitor have no balloon.
    fn may_be_absent(&self) -> bool {
        true
    }

    fn save(&self) -> Result<Vec<u8>, StateError> {
        encode_state(&self.kind(), &self.transport.save()?)
    }

    fn restore(&self, version: u32, state: &[u8]) -> Result<(), StateError> {
        if version != VERSION {
            return Err(StateError::Version {
                kind: self.kind(),
                found: version,
                known: VERSION,
            });
        }
        let state: TransportState = decode_state(&self.kind(), state)?;
        self.transport.restore(&state)
    }

    async fn quiesce(&self) {
        self.transport.quiesce().await;
    }

    fn resume(&self) {
        self.transport.resume();
    }

    fn reset(&self) {
        self.transport.reset();
    }
}

#[cfg(test)]
mod tests {
    use vm_memory::{Bytes, GuestAddress, GuestMemoryBackend, GuestMemoryRegion};

    use super::*;
    use crate::builtin::devices::testing::Bench;
    use crate::builtin::devices::virtio::driver::{BUFFERS, Driver};
    use crate::builtin::layout::PAGE_BYTES;

    #[tokio::test]
    async fn only_reported_pages_are_zeroed() {
        use vm_memory::bitmap::Bitmap;
        let bench = Bench::new();
        let balloon = Balloon::new(&bench.context, 0xd000_0000, 5).unwrap();
        balloon.resume();
        let memory = balloon.transport.memory().clone();
        let page = |number: u64| GuestAddress(BUFFERS + number * PAGE_BYTES);
        for number in 0..6 {
            memory.write_obj(number + 1, page(number)).unwrap();
        }
        // The driver sets up its queues before it reports readiness.
        let _first = Driver::start(&balloon.transport, FEATURE_REPORTING);
        let mut driver = Driver::queue(&balloon.transport, REPORTING as u64);
        let region = memory.iter().next().unwrap();
        std::ops::Deref::deref(region).bitmap().reset();
        // Two whole pages, and an unaligned range that covers no whole page.
        let bytes = PAGE_BYTES as u32;
        driver.chain(
            0,
            &[(page(1).0, 2 * bytes, true), (page(4).0 + 8, bytes, true)],
        );
        driver.offer(0);
        driver.notify();
        assert_eq!(driver.wait_used().await, (0, 0));
        let found = (0..6).map(|number| memory.read_obj::<u64>(page(number)).unwrap());
        assert_eq!(found.collect::<Vec<_>>(), [1, 0, 0, 4, 5, 6]);
        let dirty = |number: u64| region.bitmap().dirty_at(page(number).0 as usize);
        assert!(
            dirty(1) && dirty(2),
            "a migration under way sends them again"
        );
        assert!(!dirty(0) && !dirty(4));
    }
}
