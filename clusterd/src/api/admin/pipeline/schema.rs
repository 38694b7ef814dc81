//! Reads any message of the API through its protobuf descriptor.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use cluster_model::Call;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};

const PACKAGE: &str = "baton.admin.v1";

static METHODS: LazyLock<BTreeMap<Call, MethodDescriptor>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(proto::DESCRIPTORS).expect("the build checks the contract");
    let mut methods = BTreeMap::new();
    for service in pool.services() {
        if service.package_name() == PACKAGE {
            let calls = service.methods();
            methods.extend(calls.filter_map(|it| Some((Call::parse(it.name())?, it))));
        }
    }
    methods
});

pub(super) fn method(call: Call) -> Option<&'static MethodDescriptor> {
    METHODS.get(&call)
}

/// A field of an encoded message. Each element of a list or map is one, except in lists of numbers.
pub(super) struct Field<'b> {
    pub(super) descriptor: FieldDescriptor,
    /// The whole field, with its key.
    pub(super) encoded: &'b [u8],
    /// The text, bytes or nested message. Empty for a number.
    pub(super) content: &'b [u8],
}

/// Lists the fields of a message that this node has encoded. Unlike decoding, this needs no memory for large lists.
pub(super) fn fields<'b>(
    message: &MessageDescriptor,
    mut bytes: &'b [u8],
) -> impl Iterator<Item = Field<'b>> + use<'b> {
    let message = message.clone();
    std::iter::from_fn(move || {
        let start = bytes;
        if start.is_empty() {
            return None;
        }
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        let mut content: &'b [u8] = &[];
        if wire_type == WireType::LengthDelimited {
            let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
            (content, bytes) = bytes.split_at_checked(length)?;
        } else {
            skip_field(wire_type, number, &mut bytes, DecodeContext::default()).ok()?;
        }
        Some(Field {
            descriptor: message.get_field(number)?,
            encoded: &start[..start.len() - bytes.len()],
            content,
        })
    })
}

/// Calls `visit` with every text in an encoded message.
pub(super) fn visit_texts(message: &MessageDescriptor, bytes: &[u8], visit: &mut dyn FnMut(&str)) {
    for field in fields(message, bytes) {
        match field.descriptor.kind() {
            Kind::Message(nested) => visit_texts(&nested, field.content, visit),
            Kind::String => visit(std::str::from_utf8(field.content).unwrap_or_default()),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_admin_method_has_a_role() {
        let pool = DescriptorPool::decode(proto::DESCRIPTORS).unwrap();
        let services = pool.services().filter(|it| it.package_name() == PACKAGE);
        let mut roleless = Vec::new();
        for service in services {
            let methods = service.methods().map(|it| it.name().to_owned());
            roleless.extend(methods.filter(|name| Call::parse(name).is_none()));
        }
        // These start a session, so their caller has no role yet.
        assert_eq!(roleless, ["SignInMethods", "SignIn"]);
    }

    #[test]
    fn every_call_has_a_method() {
        for call in Call::ALL {
            assert!(method(*call).is_some(), "{call}");
        }
    }
}
