//! Encodes KVM structures as hexadecimal text for the saved state.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::pod::{self, Pod};

/// Bytes, written as hexadecimal text.
#[derive(Clone, PartialEq, Eq)]
pub struct Hex(pub Vec<u8>);

/// A part of the saved state has an unexpected size or order.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this monitor cannot restore the saved `{part}`")]
pub struct StateFormatError {
    pub part: &'static str,
}

impl Hex {
    /// A kernel structure's bytes.
    pub fn of<T: Pod>(value: &T) -> Hex {
        Hex(pod::to_bytes(value))
    }

    /// Decodes a kernel structure. Fails if the length differs.
    pub fn pod<T: Pod>(&self, part: &'static str) -> Result<T, StateFormatError> {
        pod::from_bytes(&self.0).ok_or(StateFormatError { part })
    }
}

impl fmt::Debug for Hex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{} bytes>", self.0.len())
    }
}

impl Serialize for Hex {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex::encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Hex {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Hex, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        hex::decode(text.as_bytes())
            .map(Hex)
            .map_err(|_| de::Error::custom("not hexadecimal text"))
    }
}
