//! A virtio network interface on a tap device (virtio 1.x, section 5.1), without offloads.
//!
//! ```text
//!  tap ── frame ──► receive task ──► queue 0 ──► guest
//!  tap ◄── frame ── send task ◄───── queue 1 ◄── guest
//! ```
//!
//! A frame for which the guest has no buffer waits in the tap's queue, and is dropped if that is full. The tap's link is up exactly
//! while the device is not quiesced. Whenever the VM starts or resumes, the device announces it on the tap (see [`announce`]) and
//! asks the guest, which knows all its addresses, to do the same (section 5.1.6.5.4).

pub mod announce;
mod state;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use host_util::lock::MutexExt;

use super::buffers::REQUEST_BYTES_MAX;
use super::mmio::{Description, Request, Transport};
use super::{FEATURE_EVENT_INDEX, FEATURE_INDIRECT, FEATURE_VERSION_1, Tasks};
use crate::builtin::devices::{BusDevice, DeviceContext, ExitContext, Migratable, StateError};
use crate::tap::Tap;
pub use announce::MacAddress;

/// Frames that a driver can queue in each direction.
pub const QUEUE_SIZE_MAX: u16 = 256;

/// The largest frame: an Ethernet header and 65,535 bytes.
pub const FRAME_BYTES_MAX: usize = 14 + 65_535;

const RECEIVE: usize = 0;
const SEND: usize = 1;
const CONTROL: usize = 2;
/// Commands that a driver can queue: it waits for each.
const CONTROL_SIZE_MAX: u16 = 16;
const DEVICE_ID: u32 = 1;
const FEATURE_MAC: u64 = 1 << 5;
const FEATURE_STATUS: u64 = 1 << 16;
const FEATURE_CONTROL: u64 = 1 << 17;
const FEATURE_GUEST_ANNOUNCE: u64 = 1 << 21;
/// The offset of the status in the configuration space, after the MAC address.
const STATUS_AT: usize = 6;
const STATUS_LINK_UP: u16 = 1;
const STATUS_ANNOUNCE: u16 = 2;
/// The guest's acknowledgement of [`STATUS_ANNOUNCE`].
const COMMAND_ANNOUNCED: [u8; 2] = [3, 0];
const CONTROL_OK: u8 = 0;
const CONTROL_ERROR: u8 = 1;
/// The limit for remembered IPv6 addresses. A guest typically has two or three per interface.
const IPV6_MAX: usize = 8;
/// `struct virtio_net_hdr` with `num_buffers`, which is all zeroes but that count.
const HEADER_BYTES: usize = 12;
const HEADER: [u8; HEADER_BYTES] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetConfig {
    /// The position among the VM's NICs.
    pub index: usize,
    /// Guest-physical address of its registers.
    pub address: u64,
    pub irq: u32,
    pub mac: MacAddress,
    /// Whether to offer guest announcements. Every monitor that the VM may migrate to must support them.
    pub guest_announces: bool,
}

#[derive(Debug)]
pub struct Net {
    transport: Arc<Transport>,
    port: Arc<Port>,
    guest_announces: bool,
    _tasks: Tasks,
}

/// The state that the device's tasks share.
#[derive(Debug)]
struct Port {
    tap: Tap,
    mac: MacAddress,
    /// The addresses that the guest claimed as its own, for the announcement.
    claimed: Mutex<Claimed>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Claimed {
    /// The most recent address.
    ipv4: Option<Ipv4Addr>,
    /// Most recent first.
    ipv6: Vec<Ipv6Addr>,
}

#[derive(Debug, thiserror::Error)]
pub enum NetError {
    #[error("cannot create a queue: {0}")]
    Queue(#[from] virtio_queue::Error),
    #[error("cannot use the tap device: {0}")]
    Tap(#[from] io::Error),
}

impl Net {
    /// Creates a quiesced NIC on `tap`.
    pub fn new(
        context: &DeviceContext,
        config: &NetConfig,
        tap: Tap,
    ) -> Result<Arc<Self>, NetError> {
        let mut space = config.mac.0.to_vec();
        space.extend(STATUS_LINK_UP.to_le_bytes());
        let mut features = FEATURE_VERSION_1
            | FEATURE_INDIRECT
            | FEATURE_EVENT_INDEX
            | FEATURE_MAC
            | FEATURE_STATUS;
        let mut queue_sizes = vec![QUEUE_SIZE_MAX; 2];
        if config.guest_announces {
            features |= FEATURE_CONTROL | FEATURE_GUEST_ANNOUNCE;
            queue_sizes.push(CONTROL_SIZE_MAX);
        }
        let description = Description {
            name: format!("virtio-net:{}", config.index),
            device_id: DEVICE_ID,
            features,
            queue_sizes,
            queues_min: CONTROL,
            request_bytes_max: REQUEST_BYTES_MAX,
            config: space,
        };
        let mut tasks = Tasks::default();
        let transport =
            Transport::new(context, config.address, config.irq, description, &mut tasks)?;
        let port = Arc::new(Port {
            tap,
            mac: config.mac,
            claimed: Mutex::default(),
        });
        tasks.spawn(&context.runtime, receive(transport.clone(), port.clone()));
        tasks.spawn(&context.runtime, send(transport.clone(), port.clone()));
        if config.guest_announces {
            tasks.spawn(&context.runtime, control(transport.clone()));
        }
        Ok(Arc::new(Self {
            transport,
            port,
            guest_announces: config.guest_announces,
            _tasks: tasks,
        }))
    }

    /// The registers and queues.
    pub fn transport(&self) -> &Arc<Transport> {
        &self.transport
    }

    fn set_link(&self, up: bool) {
        if let Err(error) = self.port.tap.set_link(up) {
            tracing::error!(device = self.transport.name(), up, %error, "cannot set the tap device's link state");
        }
    }

    /// Announces the VM's location with a RARP, and with a gratuitous ARP and neighbor advertisements for its known
    /// addresses. A guest that can announce itself is asked on every call, because a frame may be lost.
    pub async fn announce(&self) -> io::Result<()> {
        let Port { tap, mac, .. } = &*self.port;
        tap.write(&announce::rarp(*mac)).await?;
        let claimed = self.port.claimed().clone();
        if let Some(address) = claimed.ipv4 {
            tap.write(&announce::gratuitous_arp(*mac, address)).await?;
        }
        let wants = FEATURE_CONTROL | FEATURE_GUEST_ANNOUNCE;
        if self.transport.features() & wants == wants {
            // Only the guest knows which addresses it still has.
            let status = STATUS_LINK_UP | STATUS_ANNOUNCE;
            self.transport
                .change_config(STATUS_AT, &status.to_le_bytes(), true);
            return Ok(());
        }
        for address in claimed.ipv6 {
            let frame = announce::neighbour_advertisement(*mac, address);
            tap.write(&frame).await?;
        }
        Ok(())
    }
}

impl Port {
    fn claimed(&self) -> MutexGuard<'_, Claimed> {
        self.claimed.locked()
    }

    /// Forgets an address that another interface now claims, because service addresses move between hosts.
    fn observe_incoming(&self, frame: &[u8]) {
        let Some(from) = frame.get(6..12).and_then(|from| from.try_into().ok()) else {
            return;
        };
        let from = MacAddress(from);
        if from == self.mac {
            return;
        }
        if let Some(address) = announce::claimed_address(frame, from) {
            self.claimed().ipv4.take_if(|ours| *ours == address);
        } else if let Some(address) = announce::claimed_ipv6(frame, from) {
            self.claimed().ipv6.retain(|ours| *ours != address);
        }
    }

    /// Records the address that a frame from the guest claims.
    fn observe_outgoing(&self, frame: &[u8]) {
        if let Some(address) = announce::claimed_address(frame, self.mac) {
            self.claimed().ipv4 = Some(address);
        } else if let Some(address) = announce::claimed_ipv6(frame, self.mac) {
            let known = &mut self.claimed().ipv6;
            known.retain(|one| *one != address);
            known.insert(0, address);
            known.truncate(IPV6_MAX);
        }
    }
}

/// Delivers frames to the guest.
async fn receive(transport: Arc<Transport>, port: Arc<Port>) {
    let mut frame = vec![0; FRAME_BYTES_MAX];
    loop {
        // A buffer is taken only when there is a frame for it: a quiesced device holds no request.
        if let Err(error) = port.tap.readable().await {
            tracing::error!(device = transport.name(), %error, "the tap device has disappeared; no more frames will be received");
            return;
        }
        let Some(request) = transport.take(RECEIVE) else {
            transport.kicked(RECEIVE).await;
            continue;
        };
        // Exactly one read for the buffer taken; when it fails the buffer goes back empty.
        let length = port.tap.try_read(&mut frame).unwrap_or(0);
        port.observe_incoming(&frame[..length]);
        transport.complete(&request, |memory| {
            let room = request.writable.len().saturating_sub(HEADER_BYTES);
            if length == 0 || length > room {
                return 0;
            }
            let header = request.writable.write(memory, 0, &HEADER);
            let payload = request
                .writable
                .write(memory, HEADER_BYTES, &frame[..length]);
            if header.is_ok() && payload.is_ok() {
                HEADER_BYTES + length
            } else {
                0
            }
        });
    }
}

/// Sends the guest's frames.
async fn send(transport: Arc<Transport>, port: Arc<Port>) {
    let mut frame = vec![0; HEADER_BYTES + FRAME_BYTES_MAX];
    loop {
        let Some(request) = transport.take(SEND) else {
            transport.kicked(SEND).await;
            continue;
        };
        if let Some(frame) = outgoing(&request, &transport, &mut frame)
            && transport.is_current(&request)
        {
            port.observe_outgoing(frame);
            if let Err(error) = port.tap.write(frame).await {
                tracing::debug!(device = transport.name(), %error, "dropped a frame");
            }
        }
        transport.complete(&request, |_| 0);
    }
}

/// Serves the control queue, whose only command acknowledges an announcement request.
async fn control(transport: Arc<Transport>) {
    loop {
        let Some(request) = transport.take(CONTROL) else {
            transport.kicked(CONTROL).await;
            continue;
        };
        let mut command = [0; 2];
        let read = request.readable.read(transport.memory(), 0, &mut command);
        let known = read.is_ok_and(|length| length == 2) && command == COMMAND_ANNOUNCED;
        if known {
            transport.change_config(STATUS_AT, &STATUS_LINK_UP.to_le_bytes(), false);
        }
        let answer = if known { CONTROL_OK } else { CONTROL_ERROR };
        transport.complete(&request, |memory| {
            let written = request.writable.write(memory, 0, &[answer]);
            usize::from(written.is_ok())
        });
    }
}

/// Returns a request's frame without its virtio header, or `None` if it is malformed.
fn outgoing<'a>(request: &Request, transport: &Transport, frame: &'a mut [u8]) -> Option<&'a [u8]> {
    if request.readable.len() > frame.len() {
        return None;
    }
    let length = request.readable.read(transport.memory(), 0, frame).ok()?;
    frame
        .get(HEADER_BYTES..length)
        .filter(|frame| frame.len() >= announce::ETHERNET_HEADER_BYTES)
}

impl BusDevice for Net {
    fn read(&self, offset: u64, data: &mut [u8], _: &ExitContext<'_>) {
        self.transport.read(offset, data);
    }

    fn write(&self, offset: u64, data: &[u8], _: &ExitContext<'_>) {
        self.transport.write(offset, data);
    }
}

#[async_trait]
impl Migratable for Net {
    fn kind(&self) -> String {
        self.transport.name().into()
    }

    fn version(&self) -> u32 {
        state::VERSION
    }

    fn save(&self) -> Result<Vec<u8>, StateError> {
        state::save(self)
    }

    fn restore(&self, version: u32, state: &[u8]) -> Result<(), StateError> {
        state::restore(self, version, state)
    }

    async fn quiesce(&self) {
        self.transport.quiesce().await;
        self.set_link(false);
    }

    fn resume(&self) {
        self.set_link(true);
        self.transport.resume();
    }

    fn reset(&self) {
        self.transport.reset();
    }
}

#[cfg(test)]
mod tests;
