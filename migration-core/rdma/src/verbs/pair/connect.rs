//! Connects a queue pair to its peer: the state transitions, timeouts and retry counts.

use std::ffi::c_int;
use std::io;

use super::super::abi::{Address, PairAttributes, field, state};
use super::{QueuePair, done};

/// Routers that a packet may pass.
const HOPS_MAX: u8 = 64;
/// How long no acknowledgement is waited for: 4.096 µs × 2^14, 67 ms; cards may take up to four times that.
const TIMEOUT: u8 = 14;
/// How often a packet is sent again before the connection counts as broken: the most there is, half a second and more.
const RETRIES: u8 = 7;
/// How long a peer without a posted buffer is given, as the verbs count it: 0.64 ms. Credits see to it that it does not happen.
const NOT_READY_TIMER: u8 = 12;
const NOT_READY_RETRIES: u8 = 6;

/// The other side's end, as it said itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its address.
    pub gid: [u8; 16],
    /// The number of its queue pair.
    pub number: u32,
    /// The number of the first packet that it sends.
    pub psn: u32,
    /// The largest packet that both can: see [`Device::mtu`](crate::verbs::Device::mtu).
    pub mtu: u8,
}

impl QueuePair {
    fn modify(&mut self, what: &str, mut to: PairAttributes, fields: c_int) -> io::Result<()> {
        // SAFETY: this object's queue pair, and a whole structure.
        let failed = unsafe { (self.device.library.modify_qp)(self.pair, &raw mut to, fields) };
        done(what, failed)
    }

    /// From here on buffers can be posted. Nobody may read or write this host's memory from afar.
    pub(super) fn set_up(&mut self) -> io::Result<()> {
        let to = PairAttributes {
            state: state::INIT,
            port: self.at.port,
            ..PairAttributes::default()
        };
        let fields = field::STATE | field::PARTITION_INDEX | field::PORT | field::ACCESS;
        self.modify("initialize a queue pair", to, fields)
    }

    /// Connects it to the peer's; `psn` is the number of the first packet from here, which the peer was told.
    ///
    /// # Errors
    /// When the address cannot be reached from this device, or the peer said what cannot be.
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
