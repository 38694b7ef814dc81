//! The constants and fixed-size messages of the NBD protocol (`doc/proto.md`, "Handshake", "Transmission", "Values").

/// The port that IANA reserved for NBD.
pub const PORT: u16 = 10809;

/// The largest READ or WRITE, which every server and client should accept ("Size constraints").
pub const PAYLOAD_BYTES_MAX: u32 = 32 << 20;

/// The longest name of an export, in bytes ("Conventions" on strings).
pub(crate) const NAME_BYTES_MAX: usize = 4096;

/// The preferred block size.
pub(crate) const PREFERRED_BYTES: u32 = 4096;

/// The only metadata context known here.
pub(crate) const ALLOCATION: &str = "base:allocation";

/// Magic numbers.
pub(crate) mod magic {
    pub(crate) const GREETING: u64 = 0x4e42_444d_4147_4943;
    pub(crate) const OPTION: u64 = 0x4948_4156_454f_5054;
    pub(crate) const OPTION_REPLY: u64 = 0x0003_e889_0455_65a9;
    pub(crate) const REQUEST: u32 = 0x2560_9513;
    pub(crate) const SIMPLE_REPLY: u32 = 0x6744_6698;
    pub(crate) const CHUNK: u32 = 0x668e_33ef;
}

/// Handshake flags, of both sides.
pub(crate) mod handshake {
    pub(crate) const FIXED_NEWSTYLE: u16 = 1 << 0;
    pub(crate) const NO_ZEROES: u16 = 1 << 1;
}

/// Options.
pub(crate) mod option {
    pub(crate) const EXPORT_NAME: u32 = 1;
    pub(crate) const ABORT: u32 = 2;
    pub(crate) const LIST: u32 = 3;
    pub(crate) const STARTTLS: u32 = 5;
    pub(crate) const INFO: u32 = 6;
    pub(crate) const GO: u32 = 7;
    pub(crate) const STRUCTURED_REPLY: u32 = 8;
    pub(crate) const LIST_META_CONTEXT: u32 = 9;
    pub(crate) const SET_META_CONTEXT: u32 = 10;
}

/// Replies to options. Those from [`ERROR`](reply::ERROR) on are errors.
pub(crate) mod reply {
    pub(crate) const ACK: u32 = 1;
    pub(crate) const SERVER: u32 = 2;
    pub(crate) const INFO: u32 = 3;
    pub(crate) const META_CONTEXT: u32 = 4;
    pub(crate) const ERROR: u32 = 1 << 31;
    pub(crate) const UNSUPPORTED: u32 = ERROR + 1;
    pub(crate) const INVALID: u32 = ERROR + 3;
    pub(crate) const TLS_REQUIRED: u32 = ERROR + 5;
    pub(crate) const UNKNOWN: u32 = ERROR + 6;
}

/// The information types in an [`INFO`](reply::INFO) reply.
pub(crate) mod info {
    pub(crate) const EXPORT: u16 = 0;
    pub(crate) const BLOCK_SIZE: u16 = 3;
}

/// Transmission flags.
pub(crate) mod export {
    pub(crate) const HAS_FLAGS: u16 = 1 << 0;
    pub(crate) const READ_ONLY: u16 = 1 << 1;
    pub(crate) const FLUSH: u16 = 1 << 2;
    pub(crate) const FUA: u16 = 1 << 3;
    pub(crate) const TRIM: u16 = 1 << 5;
    pub(crate) const WRITE_ZEROES: u16 = 1 << 6;
    pub(crate) const DONT_FRAGMENT: u16 = 1 << 7;
    pub(crate) const MULTI_CONN: u16 = 1 << 8;
}

/// Commands.
pub(crate) mod command {
    pub(crate) const READ: u16 = 0;
    pub(crate) const WRITE: u16 = 1;
    pub(crate) const DISCONNECT: u16 = 2;
    pub(crate) const FLUSH: u16 = 3;
    pub(crate) const TRIM: u16 = 4;
    pub(crate) const WRITE_ZEROES: u16 = 6;
    pub(crate) const BLOCK_STATUS: u16 = 7;
}

/// Command flags.
pub(crate) mod flag {
    pub(crate) const FUA: u16 = 1 << 0;
    pub(crate) const NO_HOLE: u16 = 1 << 1;
    pub(crate) const DONT_FRAGMENT: u16 = 1 << 2;
    pub(crate) const ONE_EXTENT: u16 = 1 << 3;
}

/// Chunks of structured replies. Those from [`ERROR`](chunk::ERROR) on are errors.
pub(crate) mod chunk {
    /// Marks the last chunk of a reply.
    pub(crate) const DONE: u16 = 1 << 0;
    pub(crate) const NONE: u16 = 0;
    pub(crate) const DATA: u16 = 1;
    pub(crate) const HOLE: u16 = 2;
    pub(crate) const BLOCK_STATUS: u16 = 5;
    pub(crate) const ERROR: u16 = 1 << 15;
    pub(crate) const ERROR_PLAIN: u16 = ERROR + 1;
}

/// The extent flags of the `base:allocation` context.
pub(crate) mod state {
    pub(crate) const HOLE: u32 = 1 << 0;
    pub(crate) const ZERO: u32 = 1 << 1;
}

/// Error values.
pub(crate) mod errno {
    pub(crate) const PERM: u32 = 1;
    pub(crate) const IO: u32 = 5;
    pub(crate) const INVAL: u32 = 22;
    pub(crate) const NOSPC: u32 = 28;
    pub(crate) const SHUTDOWN: u32 = 108;
}

/// A client's request, without its payload ("Request message").
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) flags: u16,
    pub(crate) command: u16,
    pub(crate) cookie: u64,
    pub(crate) offset: u64,
    pub(crate) length: u32,
}

impl Request {
    /// The encoded size.
    pub(crate) const BYTES: usize = 28;

    pub(crate) fn encode(&self) -> Head {
        Head::default()
            .u32(magic::REQUEST)
            .u16(self.flags)
            .u16(self.command)
            .u64(self.cookie)
            .u64(self.offset)
            .u32(self.length)
    }

    /// Returns `None` if the magic number is wrong.
    pub(crate) fn decode(bytes: &[u8; Request::BYTES]) -> Option<Request> {
        let mut fields = Fields(bytes);
        (fields.u32()? == magic::REQUEST).then_some(())?;
        Some(Request {
            flags: fields.u16()?,
            command: fields.u16()?,
            cookie: fields.u64()?,
            offset: fields.u64()?,
            length: fields.u32()?,
        })
    }
}

/// The fixed part of a message, built field by field: 32 bytes at most.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Head {
    bytes: [u8; 32],
    length: usize,
}

impl Head {
    fn put(mut self, field: &[u8]) -> Head {
        self.bytes[self.length..self.length + field.len()].copy_from_slice(field);
        self.length += field.len();
        self
    }

    pub(crate) fn u16(self, value: u16) -> Head {
        self.put(&value.to_be_bytes())
    }

    pub(crate) fn u32(self, value: u32) -> Head {
        self.put(&value.to_be_bytes())
    }

    pub(crate) fn u64(self, value: u64) -> Head {
        self.put(&value.to_be_bytes())
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// Consumes fields from the front of a message. Each method returns `None` if the message is too short.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Fields<'a> {
    fn array<const LENGTH: usize>(&mut self) -> Option<[u8; LENGTH]> {
        let (field, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*field)
    }

    pub(crate) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_be_bytes)
    }

    /// Decodes a string with a 32-bit length prefix. Invalid UTF-8 yields `None`.
    pub(crate) fn text(&mut self) -> Option<&'a str> {
        let length = self.u32()? as usize;
        let (text, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        std::str::from_utf8(text).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_round_trips() {
        let request = Request {
            flags: flag::FUA,
            command: command::WRITE,
            cookie: 7,
            offset: 1 << 40,
            length: 512,
        };
        let head = request.encode();
        let mut bytes: [u8; Request::BYTES] = head.as_bytes().try_into().unwrap();
        assert_eq!(Request::decode(&bytes), Some(request));
        bytes[0] ^= 1;
        assert_eq!(Request::decode(&bytes), None);
    }

    #[test]
    fn truncated_or_invalid_text_is_rejected() {
        assert_eq!(Fields(&[0, 0, 0, 2, b'a', b'b', 1]).text(), Some("ab"));
        assert_eq!(Fields(&[0, 0, 0, 3, b'a', b'b']).text(), None);
        assert_eq!(Fields(&[0xff; 4]).text(), None);
        assert_eq!(Fields(&[0, 0, 0, 1, 0xff]).text(), None);
    }
}
