//! Encodes and decodes the control payloads. Every number is validated before it is used.
//!
//! The source opens each connection (*channel*) with *Hello*, and the destination answers *Accepted*. These two
//! payloads only grow at their end, so that different releases can negotiate. *Setup*, round marks and the device state
//! follow. Either side aborts with *Error*.

use super::{
    DEVICE_STATE_BYTES_MAX, Frame, Kind, REASON_BYTES_MAX, REGIONS_MAX, Reader, VERSION_MAX,
    VERSION_MIN,
};
use crate::capabilities::{Agreed, Capabilities};
use crate::error::FrameError;
use crate::options::{CHANNELS_MAX, Credentials, Ticket};
use crate::pages::{PAGE_SIZE, Region};

/// Role byte of channel 0: control, and memory too.
const ROLE_CONTROL: u8 = 1;
/// Role byte of the other channels: memory only.
const ROLE_DATA: u8 = 2;

pub(super) fn malformed(kind: Kind, what: &'static str) -> FrameError {
    FrameError::Malformed {
        kind: kind.label(),
        what,
    }
}

/// The first frame on a channel.
#[derive(Clone, Copy, Debug)]
pub struct Hello {
    /// The oldest version that the source supports.
    pub version_min: u16,
    pub version_max: u16,
    pub channel: u16,
    /// The total number of channels.
    pub channels: u16,
    /// The migration's ID and secret ticket.
    pub credentials: Credentials,
    pub offer: Offer,
    /// Numbers the set of connections: 0 at first, and higher for each attempt to reconnect.
    pub generation: u32,
}

/// The source's side of the capability negotiation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offer {
    /// The capabilities that the source supports.
    pub capabilities: Capabilities,
    /// The capabilities that the destination must support.
    pub required: Capabilities,
}

impl Hello {
    pub fn new(channel: u16, channels: u16, credentials: Credentials, offer: Offer) -> Hello {
        Hello {
            version_min: VERSION_MIN,
            version_max: VERSION_MAX,
            channel,
            channels,
            credentials,
            offer,
            generation: 0,
        }
    }

    pub fn encode(&self) -> Frame {
        let mut out = vec![
            if self.channel == 0 {
                ROLE_CONTROL
            } else {
                ROLE_DATA
            },
            0,
        ];
        for number in [
            self.version_min,
            self.version_max,
            self.channel,
            self.channels,
        ] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&self.credentials.migration_id.to_le_bytes());
        out.extend_from_slice(&self.credentials.ticket.0);
        // Omitted capabilities mean none.
        if self.offer != Offer::default() {
            for bits in [self.offer.capabilities, self.offer.required] {
                out.extend_from_slice(&bits.0.to_le_bytes());
            }
            // This is nonzero only if the destination has agreed to reconnects.
            if self.generation != 0 {
                out.extend_from_slice(&self.generation.to_le_bytes());
            }
        }
        Frame::new(Kind::Hello, &out)
    }

    /// Decodes the payload. The role must match the channel.
    pub fn decode(payload: &[u8]) -> Result<Hello, FrameError> {
        let mut reader = Reader::new(Kind::Hello.label(), payload);
        let [role, zero] = reader.array()?;
        let hello = Hello {
            version_min: reader.u16()?,
            version_max: reader.u16()?,
            channel: reader.u16()?,
            channels: reader.u16()?,
            credentials: Credentials {
                migration_id: reader.u64()?,
                ticket: Ticket(reader.array()?),
            },
            offer: if reader.rest.is_empty() {
                Offer::default()
            } else {
                Offer {
                    capabilities: Capabilities(reader.u32()?),
                    required: Capabilities(reader.u32()?),
                }
            },
            // Any bytes after this field come from a newer release.
            generation: if reader.rest.is_empty() {
                0
            } else {
                reader.u32()?
            },
        };
        let role_due = if hello.channel == 0 {
            ROLE_CONTROL
        } else {
            ROLE_DATA
        };
        if role != role_due || zero != 0 {
            return Err(malformed(
                Kind::Hello,
                "the role does not match the channel",
            ));
        }
        if hello.channels == 0
            || hello.channels > CHANNELS_MAX
            || hello.channel >= hello.channels
            || hello.version_min > hello.version_max
        {
            return Err(malformed(Kind::Hello, "invalid field values"));
        }
        Ok(hello)
    }

    /// Selects the newest common version and the common capabilities.
    pub fn agree(&self, ours: Capabilities) -> Result<Agreed, FrameError> {
        let version = pick(self.version_min, self.version_max, VERSION_MIN, VERSION_MAX)?;
        Ok(Agreed {
            version,
            capabilities: self.offer.meet(ours)?,
        })
    }
}

pub(super) fn pick(
    theirs_min: u16,
    theirs_max: u16,
    ours_min: u16,
    ours_max: u16,
) -> Result<u16, FrameError> {
    let version = theirs_max.min(ours_max);
    if version >= theirs_min.max(ours_min) {
        Ok(version)
    } else {
        Err(FrameError::Version {
            theirs_min,
            theirs_max,
            ours_min,
            ours_max,
        })
    }
}

impl Offer {
    /// Returns the common capabilities, or fails if a required one is missing.
    fn meet(&self, theirs: Capabilities) -> Result<Capabilities, FrameError> {
        let lacking = self.required.except(theirs);
        if !lacking.is_empty() {
            let required = self.required;
            return Err(FrameError::Capabilities { required, lacking });
        }
        Ok(self.capabilities.and(theirs))
    }
}

/// The answer to Hello.
pub fn accepted(agreed: Agreed) -> Frame {
    let mut out = agreed.version.to_le_bytes().to_vec();
    // Omitted capabilities mean none.
    if !agreed.capabilities.is_empty() {
        out.extend_from_slice(&agreed.capabilities.0.to_le_bytes());
    }
    Frame::new(Kind::Accepted, &out)
}

/// Decodes the destination's choice, which must have a supported version and all required capabilities.
pub fn decode_accepted(payload: &[u8], offer: Offer) -> Result<Agreed, FrameError> {
    let mut reader = Reader::new(Kind::Accepted.label(), payload);
    let version = reader.u16()?;
    let theirs = if reader.rest.is_empty() {
        Capabilities::NONE
    } else {
        Capabilities(reader.u32()?)
    };
    Ok(Agreed {
        version: pick(version, version, VERSION_MIN, VERSION_MAX)?,
        capabilities: offer.meet(theirs)?,
    })
}

/// The source's memory layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    pub regions: Vec<Region>,
}

impl Setup {
    pub fn encode(&self) -> Frame {
        let mut out = Vec::with_capacity(8 + self.regions.len() * 16);
        out.extend_from_slice(&(PAGE_SIZE as u32).to_le_bytes());
        out.extend_from_slice(&(self.regions.len() as u32).to_le_bytes());
        for region in &self.regions {
            out.extend_from_slice(&region.guest_address.to_le_bytes());
            out.extend_from_slice(&region.pages.to_le_bytes());
        }
        Frame::new(Kind::Setup, &out)
    }

    /// Decodes the payload. The caller compares the regions with its own.
    pub fn decode(payload: &[u8]) -> Result<Setup, FrameError> {
        let mut reader = Reader::new(Kind::Setup.label(), payload);
        if reader.u32()? as usize != PAGE_SIZE {
            return Err(malformed(Kind::Setup, "unsupported page size"));
        }
        let count = reader.u32()? as usize;
        if count == 0 || count > REGIONS_MAX {
            return Err(malformed(Kind::Setup, "invalid number of regions"));
        }
        let regions = (0..count)
            .map(|_| {
                Ok(Region {
                    guest_address: reader.u64()?,
                    pages: reader.u64()?,
                })
            })
            .collect::<Result<_, _>>()?;
        reader.end()?;
        Ok(Setup { regions })
    }
}

/// Marks or acknowledges the end of a copy round, or of a portion of it, on one channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoundMark {
    pub round: u32,
    /// Nothing but the device state and *Final* follows.
    pub last: bool,
    /// The number of completed portions if the round continues, or 0 at its end. Portions are used only if the
    /// destination supports reconnects.
    pub portion: u32,
}

impl RoundMark {
    /// Marks the end of a round that is not the last.
    pub fn end(round: u32) -> RoundMark {
        RoundMark {
            round,
            ..RoundMark::default()
        }
    }

    /// Encodes a *RoundEnd* or *RoundAck*.
    pub fn encode(&self, kind: Kind) -> Frame {
        let mut out = [0; 8];
        out[..4].copy_from_slice(&self.round.to_le_bytes());
        out[4..].copy_from_slice(&(self.portion << 1 | u32::from(self.last)).to_le_bytes());
        Frame::new(kind, &out)
    }

    /// Decodes a *RoundEnd* or *RoundAck*.
    pub fn decode(kind: Kind, payload: &[u8]) -> Result<RoundMark, FrameError> {
        let mut reader = Reader::new(kind.label(), payload);
        let (round, rest) = (reader.u32()?, reader.u32()?);
        reader.end()?;
        let mark = RoundMark {
            round,
            last: rest & 1 == 1,
            portion: rest >> 1,
        };
        if mark.last && mark.portion != 0 {
            return Err(malformed(kind, "trailing data"));
        }
        Ok(mark)
    }
}

/// A piece of the device state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceStateChunk<'a> {
    /// The length of the whole state.
    pub total: u64,
    /// The position of this piece. Pieces arrive in order.
    pub offset: u64,
    /// Never empty.
    pub bytes: &'a [u8],
}

impl<'a> DeviceStateChunk<'a> {
    pub fn encode(&self) -> Frame {
        let mut out = Vec::with_capacity(16 + self.bytes.len());
        out.extend_from_slice(&self.total.to_le_bytes());
        out.extend_from_slice(&self.offset.to_le_bytes());
        out.extend_from_slice(self.bytes);
        Frame::new(Kind::DeviceState, &out)
    }

    /// Decodes the piece that follows the first `arrived` bytes.
    pub fn decode(payload: &'a [u8], arrived: usize) -> Result<DeviceStateChunk<'a>, FrameError> {
        let kind = Kind::DeviceState;
        let mut reader = Reader::new(kind.label(), payload);
        let (total, offset) = (reader.u64()?, reader.u64()?);
        let bytes = reader.rest;
        if total > DEVICE_STATE_BYTES_MAX as u64 {
            return Err(malformed(kind, "the device state is too large"));
        }
        if offset != arrived as u64 || bytes.is_empty() || offset + bytes.len() as u64 > total {
            return Err(malformed(kind, "chunk out of order"));
        }
        Ok(DeviceStateChunk {
            total,
            offset,
            bytes,
        })
    }
}

/// Encodes an *Error*. A long reason is truncated at a character boundary.
pub fn encode_error(reason: &str) -> Frame {
    let mut end = reason.len().min(REASON_BYTES_MAX);
    while !reason.is_char_boundary(end) {
        end -= 1;
    }
    Frame::new(Kind::Error, &reason.as_bytes()[..end])
}

/// The reason in an *Error*, safe to print: no control characters, whatever the peer sent.
pub fn decode_error(payload: &[u8]) -> String {
    String::from_utf8_lossy(payload)
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}
