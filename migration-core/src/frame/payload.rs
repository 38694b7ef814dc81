//! Encodes and decodes the control payloads. Every number is validated before it is used.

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

/// How a connection introduces itself.
#[derive(Clone, Copy, Debug)]
pub struct Hello {
    /// The oldest version the source speaks.
    pub version_min: u16,
    /// The newest.
    pub version_max: u16,
    /// Which channel this is.
    pub channel: u16,
    /// How many there will be.
    pub channels: u16,
    /// Which migration, and the right to it.
    pub credentials: Credentials,
    /// What the source can do.
    pub offer: Offer,
    /// How often the source's connections have broken before.
    pub life: u32,
}

/// What a source can do, and what of it the destination must be able to do too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offer {
    /// What it can do.
    pub capabilities: Capabilities,
    /// What it cannot do without.
    pub required: Capabilities,
}

impl Hello {
    /// The introduction of one of this side's channels.
    pub fn new(channel: u16, channels: u16, credentials: Credentials, offer: Offer) -> Hello {
        Hello {
            version_min: VERSION_MIN,
            version_max: VERSION_MAX,
            channel,
            channels,
            credentials,
            offer,
            life: 0,
        }
    }

    /// As a frame.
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
        // Left out is none.
        if self.offer != Offer::default() {
            for bits in [self.offer.capabilities, self.offer.required] {
                out.extend_from_slice(&bits.0.to_le_bytes());
            }
            // Said only to who has agreed to it.
            if self.life != 0 {
                out.extend_from_slice(&self.life.to_le_bytes());
            }
        }
        Frame::new(Kind::Hello, &out)
    }

    /// From a payload; the role must be that of the channel.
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
            // What is behind it is a newer release's.
            life: if reader.rest.is_empty() {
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

    /// The newest version that both sides speak, and what both can do; `ours` is what this side can.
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
    /// What both sides can do, if that is all that is required.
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
    // Left out is none.
    if !agreed.capabilities.is_empty() {
        out.extend_from_slice(&agreed.capabilities.0.to_le_bytes());
    }
    Frame::new(Kind::Accepted, &out)
}

/// What the destination picked: a version that was offered, and of the capabilities those that were, all that are
/// required among them.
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

/// The memory that will be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// In order.
    pub regions: Vec<Region>,
}

impl Setup {
    /// As a frame.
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

    /// From a payload. That the regions are the machine's own is for the caller to compare.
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

/// The end of a round, or of a portion of it, on one channel, and its acknowledgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoundMark {
    /// The round.
    pub round: u32,
    /// Nothing but the device state and *Final* follows.
    pub last: bool,
    /// So many portions of it have ended, and more of it follows; 0 at the end of the round itself. Said only to who lets a
    /// source come back.
    pub portion: u32,
}

impl RoundMark {
    /// The end of that round; others follow.
    pub fn end(round: u32) -> RoundMark {
        RoundMark {
            round,
            ..RoundMark::default()
        }
    }

    /// As a frame of `kind` RoundEnd or RoundAck.
    pub fn encode(&self, kind: Kind) -> Frame {
        let mut out = [0; 8];
        out[..4].copy_from_slice(&self.round.to_le_bytes());
        out[4..].copy_from_slice(&(self.portion << 1 | u32::from(self.last)).to_le_bytes());
        Frame::new(kind, &out)
    }

    /// From a payload of RoundEnd or RoundAck.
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
    /// Length of the whole.
    pub total: u64,
    /// Where this piece begins; pieces come in order.
    pub offset: u64,
    /// Its bytes; never empty.
    pub bytes: &'a [u8],
}

impl<'a> DeviceStateChunk<'a> {
    /// As a frame.
    pub fn encode(&self) -> Frame {
        let mut out = Vec::with_capacity(16 + self.bytes.len());
        out.extend_from_slice(&self.total.to_le_bytes());
        out.extend_from_slice(&self.offset.to_le_bytes());
        out.extend_from_slice(self.bytes);
        Frame::new(Kind::DeviceState, &out)
    }

    /// From a payload; `arrived` bytes came before.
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

/// Says why this side gives up; a long reason is cut at a character.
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
