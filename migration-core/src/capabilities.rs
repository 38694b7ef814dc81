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

/// A set of bits, one a capability.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Capabilities(pub u32);

impl Capabilities {
    /// None of them.
    pub const NONE: Capabilities = Capabilities(0);

    /// Memory may come packed (`Packed` frames).
    pub const PACKED: Capabilities = Capabilities(1 << 0);

    /// A source whose connections broke before *Quiet* may come back with new ones.
    pub const REJOIN: Capabilities = Capabilities(1 << 1);

    /// Pages that go again may come as what has changed in them (`Changes` frames).
    pub const CHANGES: Capabilities = Capabilities(1 << 2);

    /// Memory may be left with the source, to be fetched after the cutover (`Left` frames).
    pub const POST_COPY: Capabilities = Capabilities(1 << 3);

    /// A hypervisor may send its machine's memory itself (`Stream` frames).
    pub const STREAM: Capabilities = Capabilities(1 << 4);

    /// Such a stream may come as numbered chunks on all channels (`Chunk` frames).
    pub const CHUNKS: Capabilities = Capabilities(1 << 5);

    /// It may have several lanes.
    pub const LANES: Capabilities = Capabilities(1 << 6);

    /// The capabilities that only apply to a hypervisor's stream.
    pub(crate) const STREAMS: Capabilities =
        Capabilities(Capabilities::STREAM.0 | Capabilities::CHUNKS.0 | Capabilities::LANES.0);

    /// Those of this release. A destination has [`POST_COPY`](Self::POST_COPY) where its memory can be waited for, and
    /// [`STREAM`](Self::STREAM) where its hypervisor takes one.
    pub const OURS: Capabilities = Capabilities(
        Capabilities::PACKED.0
            | Capabilities::REJOIN.0
            | Capabilities::CHANGES.0
            | Capabilities::POST_COPY.0
            | Capabilities::STREAMS.0,
    );

    /// Those that are in both.
    pub fn and(self, other: Capabilities) -> Capabilities {
        Capabilities(self.0 & other.0)
    }

    /// Those that are in this and not in the other.
    pub fn except(self, other: Capabilities) -> Capabilities {
        Capabilities(self.0 & !other.0)
    }

    /// Whether all of the other are in this.
    pub fn has(self, other: Capabilities) -> bool {
        other.except(self).is_empty()
    }

    /// Whether there is none.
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

/// What both sides of a migration speak; all its channels the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Agreed {
    /// The protocol's version; 0 until it is known.
    pub version: u16,
    /// What either side may use.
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
