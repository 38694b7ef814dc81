//! Optional protocol features, and their negotiation between source and destination.
//!
//! ```text
//!  source       Hello(versions, offered, required) ──►  destination: refuses if it lacks one of `required`
//!  both use     offered ∩ own                      ◄──  Accepted(version, offered ∩ own)
//! ```
//!
//! The version defines what every payload means. A capability is a feature that one side may use if the other supports it, so two
//! releases with different features can still migrate. A bit is assigned once and never reused. Unknown bits are ignored unless
//! they are *required*.

use serde::Serialize;
use std::fmt;

/// A set of capabilities, one per bit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Capabilities(pub u32);

impl Capabilities {
    pub const NONE: Capabilities = Capabilities(0);

    /// Memory may be compressed (`Packed` frames).
    pub const PACKED: Capabilities = Capabilities(1 << 0);

    /// The source may reconnect after a link failure, until it has paused the guest for the cutover (*Quiet*).
    pub const REJOIN: Capabilities = Capabilities(1 << 1);

    /// Resent pages may be delta-encoded (`Changes` frames).
    pub const CHANGES: Capabilities = Capabilities(1 << 2);

    /// Memory may be left with the source, to be fetched after the cutover (`Left` frames).
    pub const POST_COPY: Capabilities = Capabilities(1 << 3);

    /// A hypervisor may serialize the memory itself (`Stream` frames).
    pub const STREAM: Capabilities = Capabilities(1 << 4);

    /// Such a stream may come as numbered chunks on all channels (`Chunk` frames).
    pub const CHUNKS: Capabilities = Capabilities(1 << 5);

    /// The stream may consist of several parallel byte streams (*lanes*).
    pub const LANES: Capabilities = Capabilities(1 << 6);

    /// Chunks may omit the checksum of their data, because TLS protects it (`BareChunk` frames).
    pub(crate) const BARE_CHUNKS: Capabilities = Capabilities(1 << 7);

    /// The hypervisor may omit the description of its stream's format, which it would compose during the downtime.
    pub(crate) const NO_DESCRIPTION: Capabilities = Capabilities(1 << 8);

    /// The capabilities that only apply to a hypervisor's stream.
    pub(crate) const STREAMS: Capabilities = Capabilities(
        Capabilities::STREAM.0
            | Capabilities::CHUNKS.0
            | Capabilities::LANES.0
            | Capabilities::BARE_CHUNKS.0
            | Capabilities::NO_DESCRIPTION.0,
    );

    /// All capabilities of this release. A destination offers [`POST_COPY`](Self::POST_COPY) and
    /// [`STREAM`](Self::STREAM) only if its host and hypervisor support them.
    pub const OURS: Capabilities = Capabilities(
        Capabilities::PACKED.0
            | Capabilities::REJOIN.0
            | Capabilities::CHANGES.0
            | Capabilities::POST_COPY.0
            | Capabilities::STREAMS.0,
    );

    /// Returns the intersection.
    pub fn and(self, other: Capabilities) -> Capabilities {
        Capabilities(self.0 & other.0)
    }

    /// Returns the difference.
    pub fn except(self, other: Capabilities) -> Capabilities {
        Capabilities(self.0 & !other.0)
    }

    /// Whether this set includes all of `other`.
    pub fn has(self, other: Capabilities) -> bool {
        other.except(self).is_empty()
    }

    pub fn is_empty(self) -> bool {
        self == Capabilities::NONE
    }
}

impl fmt::Display for Capabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("none");
        }
        let bits = (0..u32::BITS).filter(|bit| self.0 >> bit & 1 == 1);
        for (place, bit) in bits.enumerate() {
            let comma = if place == 0 { "" } else { "," };
            write!(f, "{comma}{bit}")?;
        }
        Ok(())
    }
}

/// The negotiated protocol, which is the same on all channels of a migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Agreed {
    /// The protocol's version; 0 until it is known.
    pub version: u16,
    /// The capabilities that both sides support.
    pub capabilities: Capabilities,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_are_named_by_their_bits() {
        let named = [(0, "none"), (1, "0"), (0b1010, "1,3"), (1 << 31, "31")];
        for (bits, name) in named {
            assert_eq!(Capabilities(bits).to_string(), name);
        }
    }
}
