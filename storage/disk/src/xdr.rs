//! Decodes XDR (RFC 4506) with a limit on every length that the peer chooses.
//!
//! `nfs3_types` allocates as much memory as a length field claims before it reads the data. It is therefore used only for fixed-size
//! structures, and variable-length data is decoded here.

use bytes::{Buf, Bytes};
use nfs3_types::xdr_codec::{Pack, Unpack};

/// A failure to decode or encode a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum XdrError {
    #[error("the message ends in the middle of a field")]
    Short,
    #[error("a field of {length} bytes exceeds the limit of {bound}")]
    TooLong { length: u32, bound: u32 },
    #[error("invalid enum value")]
    BadValue,
    #[error("trailing bytes after the message")]
    Trailing,
}

/// Consumes fields from the front of a message.
#[derive(Debug)]
pub struct Decoder(pub Bytes);

impl Decoder {
    pub fn u32(&mut self) -> Result<u32, XdrError> {
        self.0.try_get_u32().map_err(|_| XdrError::Short)
    }

    /// Decodes a boolean, which must be 0 or 1.
    pub fn bool(&mut self) -> Result<bool, XdrError> {
        match self.u32()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(XdrError::BadValue),
        }
    }

    /// Decodes a byte string of at most `bound` bytes, without copying it.
    pub fn opaque(&mut self, bound: u32) -> Result<Bytes, XdrError> {
        let length = self.u32()?;
        if length > bound {
            return Err(XdrError::TooLong { length, bound });
        }
        let padded = (length as usize).next_multiple_of(4);
        if self.0.len() < padded {
            return Err(XdrError::Short);
        }
        let mut field = self.0.split_to(padded);
        field.truncate(length as usize);
        Ok(field)
    }

    /// Decodes a structure that contains no length chosen by the peer.
    pub fn fixed<T: Unpack>(&mut self) -> Result<T, XdrError> {
        let mut rest: &[u8] = &self.0;
        let (value, used) = T::unpack(&mut rest).map_err(|error| match error {
            nfs3_types::xdr_codec::Error::Io(_) => XdrError::Short,
            _ => XdrError::BadValue,
        })?;
        self.0.advance(used);
        Ok(value)
    }

    /// Decodes an optional structure of fixed size.
    pub fn optional<T: Unpack>(&mut self) -> Result<Option<T>, XdrError> {
        if self.bool()? {
            self.fixed().map(Some)
        } else {
            Ok(None)
        }
    }

    /// Checks that no bytes remain.
    pub fn end(&self) -> Result<(), XdrError> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(XdrError::Trailing)
        }
    }
}

/// Appends a value to a message.
pub fn encode(message: &mut Vec<u8>, value: &impl Pack) -> Result<(), XdrError> {
    value
        .pack(message)
        .map(|_| ())
        .map_err(|_| XdrError::BadValue)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excessive_length_is_refused() {
        let mut decoder = Decoder(Bytes::from_static(&[0xff, 0xff, 0xff, 0xff, 1, 2, 3, 4]));
        assert!(matches!(decoder.opaque(64), Err(XdrError::TooLong { .. })));
        let mut decoder = Decoder(Bytes::from_static(&[0, 0, 0, 9, 1, 2, 3, 4]));
        assert_eq!(decoder.opaque(64), Err(XdrError::Short));
    }

    #[test]
    fn padding_is_skipped() {
        let mut decoder = Decoder(Bytes::from_static(&[
            0, 0, 0, 5, 1, 2, 3, 4, 5, 0, 0, 0, 0, 0, 0, 1,
        ]));
        assert_eq!(decoder.opaque(64).unwrap(), &[1, 2, 3, 4, 5][..]);
        assert!(decoder.bool().unwrap());
        decoder.end().unwrap();
    }
}
