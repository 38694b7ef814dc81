//! The structures from `infiniband/verbs.h` that this crate uses.
//!
//! These layouts have not changed since version 1.1 of the library (2007), because every installed program relies on them.
//! Structures that the library allocates are declared only up to the last field that is read.

use std::ffi::{c_int, c_uint, c_void};

/// `struct ibv_device`; opaque.
pub enum DeviceEntry {}
/// `struct ibv_pd`; opaque.
pub enum Domain {}
/// `struct ibv_cq`; opaque.
pub enum CompletionQueue {}

/// The beginning of `struct ibv_context`.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Context {
    pub device: *mut DeviceEntry,
    pub operations: Operations,
}

/// `struct ibv_context_ops`: the driver's user-space operations. The unnamed slots are obsolete.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Operations {
    before_poll: [*mut c_void; 11],
    pub poll: unsafe extern "C" fn(*mut CompletionQueue, c_int, *mut Completion) -> c_int,
    pub notify: unsafe extern "C" fn(*mut CompletionQueue, c_int) -> c_int,
    before_send: [*mut c_void; 12],
    pub post_send:
        unsafe extern "C" fn(*mut PairEntry, *mut SendRequest, *mut *mut SendRequest) -> c_int,
    pub post_receive: unsafe extern "C" fn(
        *mut PairEntry,
        *mut ReceiveRequest,
        *mut *mut ReceiveRequest,
    ) -> c_int,
    after: [*mut c_void; 5],
}

/// The beginning of `struct ibv_mr`.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Region {
    context: *mut c_void,
    domain: *mut c_void,
    address: *mut c_void,
    length: usize,
    handle: u32,
    pub local_key: u32,
}

/// The beginning of `struct ibv_comp_channel`.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct EventChannel {
    context: *mut c_void,
    pub descriptor: c_int,
}

/// The beginning of `struct ibv_qp`.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct PairEntry {
    pointers: [*mut c_void; 6],
    handle: u32,
    pub number: u32,
}

/// `struct ibv_gid_entry`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct GidEntry {
    pub gid: [u8; 16],
    pub index: u32,
    pub port: u32,
    pub kind: u32,
    interface: u32,
}

/// `IBV_GID_TYPE_ROCE_V2`.
pub const GID_ROCE_V2: u32 = 2;

/// `struct ibv_port_attr`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct PortAttributes {
    pub state: c_uint,
    mtu_max: c_uint,
    pub mtu: c_uint,
    rest: [u32; 10],
}

/// `IBV_PORT_ACTIVE`.
pub const PORT_ACTIVE: c_uint = 4;

/// `struct ibv_qp_cap`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct Capacity {
    pub sends: u32,
    pub receives: u32,
    pub send_parts: u32,
    pub receive_parts: u32,
    pub inline_bytes: u32,
}

/// `struct ibv_qp_init_attr`.
#[repr(C)]
pub struct PairInit {
    pub user: *mut c_void,
    pub send_queue: *mut CompletionQueue,
    pub receive_queue: *mut CompletionQueue,
    pub shared_receives: *mut c_void,
    pub capacity: Capacity,
    pub kind: c_uint,
    pub signal_all: c_int,
}

/// `IBV_QPT_RC`: reliable and connected.
pub const KIND_RELIABLE: c_uint = 2;

/// `struct ibv_ah_attr`, the route in it included.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct Address {
    pub gid: [u8; 16],
    pub flow_label: u32,
    pub gid_index: u8,
    pub hops_max: u8,
    pub traffic_class: u8,
    // `struct ibv_global_route` ends at a multiple of eight, as the GID's two halves may be read as numbers.
    pub route_end: u8,
    pub lid: u16,
    pub service_level: u8,
    pub path_bits: u8,
    pub static_rate: u8,
    pub is_global: u8,
    pub port: u8,
    pub end: u8,
}

/// `struct ibv_qp_attr`.
#[repr(C, align(8))]
#[derive(Clone, Copy, Default)]
pub struct PairAttributes {
    pub state: c_uint,
    pub current_state: c_uint,
    pub mtu: c_uint,
    pub migration_state: c_uint,
    pub queue_key: u32,
    pub receive_psn: u32,
    pub send_psn: u32,
    pub peer_number: u32,
    pub access: c_uint,
    pub capacity: Capacity,
    pub address: Address,
    pub other_address: Address,
    pub partition_index: u16,
    pub other_partition_index: u16,
    pub notify_drained: u8,
    pub is_draining: u8,
    pub reads_max: u8,
    pub peer_reads_max: u8,
    pub not_ready_timer: u8,
    pub port: u8,
    pub timeout: u8,
    pub retries: u8,
    pub not_ready_retries: u8,
    pub other_port: u8,
    pub other_timeout: u8,
    pub rate_limit: u32,
}

/// The values of `enum ibv_qp_state` that this crate uses.
pub mod state {
    pub const INIT: u32 = 1;
    pub const READY_TO_RECEIVE: u32 = 2;
    pub const READY_TO_SEND: u32 = 3;
}

/// `enum ibv_qp_attr_mask`: which fields of [`PairAttributes`] are meant.
pub mod field {
    pub const STATE: i32 = 1;
    pub const ACCESS: i32 = 1 << 3;
    pub const PARTITION_INDEX: i32 = 1 << 4;
    pub const PORT: i32 = 1 << 5;
    pub const ADDRESS: i32 = 1 << 7;
    pub const MTU: i32 = 1 << 8;
    pub const TIMEOUT: i32 = 1 << 9;
    pub const RETRIES: i32 = 1 << 10;
    pub const NOT_READY_RETRIES: i32 = 1 << 11;
    pub const RECEIVE_PSN: i32 = 1 << 12;
    pub const READS_MAX: i32 = 1 << 13;
    pub const NOT_READY_TIMER: i32 = 1 << 15;
    pub const SEND_PSN: i32 = 1 << 16;
    pub const PEER_READS_MAX: i32 = 1 << 17;
    pub const PEER_NUMBER: i32 = 1 << 20;
}

/// `struct ibv_sge`: a piece of registered memory.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Part {
    pub address: u64,
    pub length: u32,
    pub local_key: u32,
}

/// `struct ibv_send_wr`.
#[repr(C)]
pub struct SendRequest {
    pub id: u64,
    pub next: *mut SendRequest,
    pub parts: *mut Part,
    pub part_count: c_int,
    pub operation: c_uint,
    pub flags: c_uint,
    /// In network byte order.
    pub immediate: u32,
    /// Fields for operations other than SEND.
    pub others: [u64; 11],
}

/// `IBV_WR_SEND_WITH_IMM`.
pub const SEND_WITH_IMMEDIATE: c_uint = 3;
/// `IBV_SEND_SIGNALED`: the send generates a completion.
pub const SIGNALED: c_uint = 2;

/// `struct ibv_recv_wr`.
#[repr(C)]
pub struct ReceiveRequest {
    pub id: u64,
    pub next: *mut ReceiveRequest,
    pub parts: *mut Part,
    pub part_count: c_int,
}

/// `struct ibv_wc`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct Completion {
    pub id: u64,
    pub status: c_uint,
    pub operation: c_uint,
    pub vendor_error: u32,
    pub bytes: u32,
    /// In network byte order.
    pub immediate: u32,
    pair: u32,
    source_pair: u32,
    pub flags: c_uint,
    partition_index: u16,
    source_lid: u16,
    service_level: u8,
    path_bits: u8,
}

/// `IBV_WC_WITH_IMM`.
pub const WITH_IMMEDIATE: c_uint = 2;
/// `IBV_ACCESS_LOCAL_WRITE`: the card may write there for its own host; no peer may.
pub const LOCAL_WRITE: c_int = 1;

#[cfg(test)]
mod tests {
    use super::*;
    use std::mem::{offset_of, size_of};

    #[test]
    fn layouts_match_the_64_bit_c_header() {
        let sizes = [
            (size_of::<SendRequest>(), 128),
            (size_of::<ReceiveRequest>(), 32),
            (size_of::<Part>(), 16),
            (size_of::<Completion>(), 48),
            (size_of::<PairAttributes>(), 144),
            (size_of::<PairInit>(), 64),
            (size_of::<Address>(), 32),
            (size_of::<GidEntry>(), 32),
            (size_of::<PortAttributes>(), 52),
            (size_of::<Operations>(), 256),
        ];
        for (at, (ours, theirs)) in sizes.into_iter().enumerate() {
            assert_eq!(ours, theirs, "{at}");
        }
        assert_eq!(offset_of!(SendRequest, immediate), 36);
        assert_eq!(offset_of!(Completion, immediate), 24);
        assert_eq!(offset_of!(PairAttributes, address), 56);
        assert_eq!(offset_of!(PairAttributes, timeout), 130);
        assert_eq!(offset_of!(Operations, poll), 88);
        assert_eq!(offset_of!(Operations, post_send), 200);
        assert_eq!(offset_of!(Context, operations), 8);
        assert_eq!(offset_of!(Region, local_key), 36);
        assert_eq!(offset_of!(PairEntry, number), 52);
        assert_eq!(offset_of!(EventChannel, descriptor), 8);
    }
}
