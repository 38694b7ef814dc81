//! Bounds the memory that decoding a request takes. An empty list element has two bytes on the wire, but hundreds in
//! memory, and a request is decoded before its caller is known.

use prost::encoding::{WireType, decode_key, decode_varint};
use tonic::Status;
use tonic::metadata::MetadataValue;

/// Several times the number in the largest valid request.
const FIELDS_MAX: usize = 1 << 17;
/// Deeper than any message of the API.
const DEPTH_MAX: usize = 12;

pub(crate) fn check(message: &[u8]) -> Result<(), Status> {
    if count(message, DEPTH_MAX) <= FIELDS_MAX {
        return Ok(());
    }
    let mut refusal = Status::invalid_argument(format!(
        "the request has too many fields; the limit is {FIELDS_MAX}"
    ));
    (refusal.metadata_mut()).insert("baton-code", MetadataValue::from_static("E-LARGE"));
    Err(refusal)
}

/// Counts the texts and messages up to the first malformed field. Without the schema, a text counts as a message for as
/// long as it looks like one, which can only raise the result.
fn count(mut bytes: &[u8], depth: usize) -> usize {
    let mut total = 0;
    while total <= FIELDS_MAX
        && let Some(content) = next_field(&mut bytes)
    {
        if let Some(content) = content {
            total += 1 + depth
                .checked_sub(1)
                .map_or(0, |depth| count(content, depth));
        }
    }
    total
}

/// Skips one field, and returns its content if it has a length.
fn next_field<'b>(bytes: &mut &'b [u8]) -> Option<Option<&'b [u8]>> {
    let (_, wire_type) = decode_key(bytes).ok()?;
    let length = match wire_type {
        WireType::Varint => decode_varint(bytes).map(|_| 0).ok()?,
        WireType::LengthDelimited => usize::try_from(decode_varint(bytes).ok()?).ok()?,
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::StartGroup | WireType::EndGroup => 0,
    };
    let content = bytes.split_off(..length)?;
    Some((wire_type == WireType::LengthDelimited).then_some(content))
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::admin::{VmCreateRequest, VmSpec};

    #[test]
    fn many_empty_elements_are_refused_before_they_are_decoded() {
        let with_disks = |count| {
            let spec = VmSpec {
                disks: vec![Default::default(); count],
                ..VmSpec::default()
            };
            let request = VmCreateRequest {
                spec: Some(spec),
                ..VmCreateRequest::default()
            };
            request.encode_to_vec()
        };
        assert!(check(&with_disks(20_000)).is_ok());
        let mut large = with_disks(FIELDS_MAX);
        assert!(check(&large).is_err());
        large.push(0xff);
        assert!(check(&large).is_err());
    }
}
