//! Connects a queue pair to its peer: the state transitions, timeouts and retry counts.
//!
//! A *queue pair* is the RDMA equivalent of a socket. It enters `INIT` on creation, then `READY_TO_RECEIVE` and
//! `READY_TO_SEND` once the peers have exchanged their parameters. It never grants remote access to memory.

use std::ffi::c_int;
use std::io;

use super::super::abi::{Address, PairAttributes, field, state};
use super::{QueuePair, done};

/// Routers that a packet may pass.
const HOPS_MAX: u8 = 64;
/// The acknowledgement timeout: 4.096 µs × 2^14, or 67 ms. Cards may take up to four times as long.
const TIMEOUT: u8 = 14;
/// Retransmissions before the connection fails. This maximum lasts at least half a second.
const RETRIES: u8 = 7;
/// The retry delay if the receiver has no buffer: code 12 is 0.64 ms. Flow control prevents this case.
const NOT_READY_TIMER: u8 = 12;
const NOT_READY_RETRIES: u8 = 6;

/// The peer's connection parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The peer's address.
    pub gid: [u8; 16],
    /// The peer's queue pair number.
    pub number: u32,
    /// The peer's first packet sequence number.
    pub psn: u32,
    /// The MTU code that both sides support; see [`Device::mtu`](crate::verbs::Device::mtu).
    pub mtu: u8,
}

impl QueuePair {
    fn modify(&mut self, what: &str, mut to: PairAttributes, fields: c_int) -> io::Result<()> {
        // SAFETY: this object's queue pair, and a whole structure.
        let failed = unsafe { (self.device.library.modify_qp)(self.pair, &raw mut to, fields) };
        done(what, failed)
    }

    /// Enters `INIT`, in which buffers can be posted. The empty access flags forbid remote reads and writes.
    pub(super) fn set_up(&mut self) -> io::Result<()> {
        let to = PairAttributes {
            state: state::INIT,
            port: self.at.port,
            ..PairAttributes::default()
        };
        let fields = field::STATE | field::PARTITION_INDEX | field::PORT | field::ACCESS;
        self.modify("initialize a queue pair", to, fields)
    }

    /// Connects to the peer. `psn` is the first packet sequence number that this side announced.
    ///
    /// # Errors
    /// If the peer is unreachable from this device, or its parameters are invalid.
    pub fn connect(&mut self, peer: &Peer, psn: u32) -> io::Result<()> {
        let to = PairAttributes {
            state: state::READY_TO_RECEIVE,
            mtu: peer.mtu.into(),
            receive_psn: peer.psn,
            peer_number: peer.number,
            not_ready_timer: NOT_READY_TIMER,
            address: Address {
                gid: peer.gid,
                gid_index: self.at.index,
                hops_max: HOPS_MAX,
                is_global: 1,
                port: self.at.port,
                ..Address::default()
            },
            ..PairAttributes::default()
        };
        let fields = field::STATE
            | field::ADDRESS
            | field::MTU
            | field::PEER_NUMBER
            | field::RECEIVE_PSN
            | field::PEER_READS_MAX
            | field::NOT_READY_TIMER;
        self.modify("connect to the peer's queue pair", to, fields)?;
        let to = PairAttributes {
            state: state::READY_TO_SEND,
            send_psn: psn,
            timeout: TIMEOUT,
            retries: RETRIES,
            not_ready_retries: NOT_READY_RETRIES,
            ..PairAttributes::default()
        };
        let fields = field::STATE
            | field::TIMEOUT
            | field::RETRIES
            | field::NOT_READY_RETRIES
            | field::SEND_PSN
            | field::READS_MAX;
        self.modify("enable sending on a queue pair", to, fields)
    }
}
