//! The messages that negotiate the switch to RDMA: 20 bytes from each side, then one.
//!
//! [`crate::agree`] exchanges these offers over the existing connection. Each describes a *queue pair*, the RDMA
//! equivalent of a socket. The peer's values are validated before they reach the device.

use std::io;

use crate::credits::RECEIVES_MIN;

pub const OFFER_BYTES: usize = 20;
/// `RDM`, and the handshake version.
const MAGIC: [u8; 4] = *b"RDM\x01";
/// Numbers of queue pairs and packets have 24 bits.
const NUMBER_MAX: u32 = (1 << 24) - 1;
/// The most peer buffers that are used, however many it offers.
const RECEIVES_MAX: u32 = 4_096;
/// Smaller buffers are not worth a message each.
const BUFFER_BYTES_MIN: u32 = 4_096;

/// One side's parameters for the RDMA connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The queue pair number.
    pub number: u32,
    /// The first packet sequence number.
    pub psn: u32,
    /// The port's MTU code; see [`Device::mtu`](crate::verbs::Device::mtu).
    pub mtu: u8,
    /// The number of posted receive buffers.
    pub receives: u32,
    pub buffer_bytes: u32,
}

impl Offer {
    /// Encodes an offer. `None` declines RDMA.
    pub fn encode(offer: Option<&Offer>) -> [u8; OFFER_BYTES] {
        let mut bytes = [0; OFFER_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        if let Some(offer) = offer {
            bytes[4..8].copy_from_slice(&offer.number.to_le_bytes());
            bytes[8..12].copy_from_slice(&offer.psn.to_le_bytes());
            bytes[11] = offer.mtu;
            bytes[12..16].copy_from_slice(&offer.receives.to_le_bytes());
            bytes[16..].copy_from_slice(&offer.buffer_bytes.to_le_bytes());
        }
        bytes
    }

    /// Decodes the peer's offer. Rejects other versions and invalid values.
    pub fn decode(bytes: &[u8; OFFER_BYTES]) -> io::Result<Option<Offer>> {
        let word = |at: usize| {
            u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        if bytes[..4] != MAGIC {
            return Err(wrong("the peer uses another version of the RDMA handshake"));
        }
        if bytes[4..].iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let offer = Offer {
            number: word(4),
            psn: word(8) & NUMBER_MAX,
            mtu: bytes[11],
            receives: word(12).min(RECEIVES_MAX),
            buffer_bytes: word(16),
        };
        let can_be = (1..=NUMBER_MAX).contains(&offer.number)
            && (1..=5).contains(&offer.mtu)
            && offer.receives >= RECEIVES_MIN
            && offer.buffer_bytes >= BUFFER_BYTES_MIN;
        if !can_be {
            return Err(wrong("the peer offered an invalid queue pair"));
        }
        Ok(Some(offer))
    }
}

fn wrong(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const OFFER: Offer = Offer {
        number: 17,
        psn: NUMBER_MAX,
        mtu: 3,
        receives: 32,
        buffer_bytes: 65_536,
    };

    #[test]
    fn offers_round_trip() {
        let there = |offer| Offer::decode(&Offer::encode(offer)).unwrap();
        assert_eq!(there(Some(&OFFER)), Some(OFFER));
        assert_eq!(there(None), None);
    }

    #[test]
    fn invalid_offers_are_rejected() {
        let bad = [
            Offer { number: 0, ..OFFER },
            Offer {
                number: 1 << 24,
                ..OFFER
            },
            Offer { mtu: 0, ..OFFER },
            Offer { mtu: 6, ..OFFER },
            Offer {
                receives: 3,
                ..OFFER
            },
            Offer {
                buffer_bytes: 0,
                ..OFFER
            },
        ];
        for offer in bad {
            assert!(
                Offer::decode(&Offer::encode(Some(&offer))).is_err(),
                "{offer:?}"
            );
        }
        assert!(Offer::decode(b"HTTP/1.1 400 Bad Req").is_err());
    }

    proptest! {
        #[test]
        fn decoded_offers_are_within_bounds(bytes in any::<[u8; OFFER_BYTES]>(), ours: bool) {
            let mut bytes = bytes;
            if ours {
                bytes[..4].copy_from_slice(&MAGIC);
            }
            if let Ok(Some(offer)) = Offer::decode(&bytes) {
                prop_assert!(offer.receives <= RECEIVES_MAX && offer.psn <= NUMBER_MAX);
                prop_assert!(offer.receives >= RECEIVES_MIN);
            }
        }
    }
}
