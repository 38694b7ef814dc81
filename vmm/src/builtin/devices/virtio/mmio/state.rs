//! The transport's saved state.

use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};
use virtio_queue::{Queue, QueueT};

use super::{Request, Transport, status};
use crate::builtin::devices::StateError;
use crate::builtin::devices::virtio::buffers::Buffers;

/// The driver's settings, and the pending interrupts and requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransportState {
    /// The status register.
    pub status: u32,
    /// Selects a half of the offered features.
    pub device_features_select: u32,
    /// Selects a half of the accepted features.
    pub driver_features_select: u32,
    /// The accepted features.
    pub driver_features: u64,
    /// The queue that the queue registers refer to.
    pub queue_select: u32,
    /// Interrupts that the driver has not acknowledged.
    pub interrupt_status: u32,
    /// Counts changes of the configuration space.
    pub config_generation: u32,
    pub queues: Vec<QueueState>,
    /// Requests that were taken but not served. An older monitor refuses a state that has any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub put_back: Vec<RequestState>,
}

/// A request that the device took out of its queue, and whose answer the driver waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestState {
    pub queue: u16,
    /// The first descriptor, which identifies the request to the driver.
    pub head: u16,
    /// The guest-physical address and length of each buffer that the device reads.
    pub readable: Vec<(u64, u32)>,
    /// The same for the buffers that the device writes.
    pub writable: Vec<(u64, u32)>,
}

/// One queue's ring addresses and positions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QueueState {
    /// The largest size offered.
    pub max_size: u16,
    /// The size chosen.
    pub size: u16,
    /// Whether the driver has set it up.
    pub ready: bool,
    /// Guest-physical address of the descriptor table.
    pub descriptors: u64,
    /// Guest-physical address of the available ring.
    pub available: u64,
    /// Guest-physical address of the used ring.
    pub used: u64,
    /// The next request to take.
    pub next_available: u16,
    /// The next place in the used ring.
    pub next_used: u16,
    /// Whether interrupts and notifications go by index.
    pub event_index: bool,
}

impl Transport {
    /// Saves the state. Fails unless the device is quiesced, so every request is completed, still available or
    /// requeued.
    pub fn save(&self) -> Result<TransportState, StateError> {
        let state = self.lock();
        if self.running.load(Ordering::SeqCst) || state.in_flight > 0 {
            return Err(StateError::NotQuiesced {
                kind: self.name().into(),
            });
        }
        Ok(TransportState {
            status: state.status,
            device_features_select: state.device_features_select,
            driver_features_select: state.driver_features_select,
            driver_features: state.driver_features,
            queue_select: state.queue_select,
            interrupt_status: state.interrupt_status,
            config_generation: state.config_generation,
            queues: state.queues.iter().map(save_queue).collect(),
            put_back: state.put_back.iter().map(save_request).collect(),
        })
    }

    /// Restores a saved state. An invalid state is refused and changes nothing.
    pub fn restore(&self, saved: &TransportState) -> Result<(), StateError> {
        let invalid = |reason: String| StateError::Invalid {
            kind: self.name().into(),
            reason,
        };
        let mut state = self.lock();
        if self.running.load(Ordering::SeqCst) || state.in_flight > 0 {
            return Err(StateError::NotQuiesced {
                kind: self.name().into(),
            });
        }
        if saved.status & !status::ALL != 0 {
            return Err(invalid(format!("status {:#x}", saved.status)));
        }
        let unknown = saved.driver_features & !self.description.features;
        if saved.status & status::FEATURES_OK != 0 && unknown != 0 {
            return Err(invalid(format!(
                "the guest uses features {unknown:#x}, which this monitor does not offer"
            )));
        }
        let known = self.description.queues_min..=state.queues.len();
        if !known.contains(&saved.queues.len()) {
            return Err(invalid(format!(
                "{} queues, not {}",
                saved.queues.len(),
                state.queues.len()
            )));
        }
        let mut queues = Vec::with_capacity(saved.queues.len());
        for (queue, own) in saved.queues.iter().zip(&state.queues) {
            if queue.max_size != own.max_size() {
                return Err(invalid(format!(
                    "a queue has the maximum size {}, expected {}",
                    queue.max_size,
                    own.max_size()
                )));
            }
            let queue = load_queue(queue).map_err(|error| invalid(error.to_string()))?;
            if queue.ready() && !queue.is_valid(self.memory.as_ref()) {
                return Err(invalid("a queue is outside guest memory".into()));
            }
            queues.push(queue);
        }
        for own in &state.queues[queues.len()..] {
            let fresh = Queue::new(own.max_size()).map_err(|error| invalid(error.to_string()))?;
            queues.push(fresh);
        }
        let put_back = saved.put_back.iter().map(|request| {
            let of = queues.get(usize::from(request.queue));
            if !of.is_some_and(|queue| queue.ready() && request.head < queue.size()) {
                return Err(invalid(format!(
                    "request {} belongs to no active queue",
                    request.head
                )));
            }
            let pieces = |pieces: &[(u64, u32)]| Buffers::from_pieces(pieces, &self.memory);
            Ok(Request {
                readable: pieces(&request.readable).map_err(|error| invalid(error.to_string()))?,
                writable: pieces(&request.writable).map_err(|error| invalid(error.to_string()))?,
                queue: request.queue.into(),
                head: request.head,
                epoch: state.epoch,
            })
        });
        let put_back = put_back.collect::<Result<_, _>>()?;
        state.status = saved.status;
        state.device_features_select = saved.device_features_select;
        state.driver_features_select = saved.driver_features_select;
        state.driver_features = saved.driver_features;
        state.queue_select = saved.queue_select;
        state.interrupt_status = saved.interrupt_status;
        state.config_generation = saved.config_generation;
        state.queues = queues;
        state.put_back = put_back;
        Ok(())
    }
}

fn save_request(request: &Request) -> RequestState {
    RequestState {
        queue: request.queue as u16,
        head: request.head,
        readable: request.readable.pieces(),
        writable: request.writable.pieces(),
    }
}

fn save_queue(queue: &Queue) -> QueueState {
    QueueState {
        max_size: queue.max_size(),
        size: queue.size(),
        ready: queue.ready(),
        descriptors: queue.desc_table(),
        available: queue.avail_ring(),
        used: queue.used_ring(),
        next_available: queue.next_avail(),
        next_used: queue.next_used(),
        event_index: queue.event_idx_enabled(),
    }
}

fn load_queue(saved: &QueueState) -> Result<Queue, virtio_queue::Error> {
    Queue::try_from(virtio_queue::QueueState {
        max_size: saved.max_size,
        next_avail: saved.next_available,
        next_used: saved.next_used,
        event_idx_enabled: saved.event_index,
        size: saved.size,
        ready: saved.ready,
        desc_table: saved.descriptors,
        avail_ring: saved.available,
        used_ring: saved.used,
    })
}
