//! The gRPC contract at run time, and the JSON names of its fields and enum values.
//!
//! The names are those of `clusterctl -o json` and of VM files, so that output of one is valid input for the other.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost_reflect::{
    DescriptorPool, EnumValueDescriptor, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor,
    MethodDescriptor, OneofDescriptor,
};

const PACKAGE: &str = "baton.admin.v1";

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(proto::DESCRIPTORS).expect("the build wrote valid descriptors")
});

/// The members of each message, by its full name.
static MEMBERS: LazyLock<HashMap<String, Vec<Member>>> = LazyLock::new(|| {
    let messages = POOL.all_messages();
    messages
        .map(|message| (message.full_name().to_owned(), list_members(&message)))
        .collect()
});

/// A member of a message's JSON object.
#[derive(Debug)]
pub struct Member {
    pub name: String,
    pub source: Source,
}

/// The part of a message that a member stands for.
#[derive(Debug)]
pub enum Source {
    Field(FieldDescriptor),
    /// An object with one key, which is the name of the alternative.
    Oneof(OneofDescriptor),
}

/// All calls of the administration API.
pub fn calls() -> impl Iterator<Item = MethodDescriptor> {
    let services = POOL
        .services()
        .filter(|service| service.package_name() == PACKAGE);
    services.flat_map(|service| service.methods().collect::<Vec<_>>())
}

/// A message of the administration API.
pub fn message(name: &str) -> Option<MessageDescriptor> {
    POOL.get_message_by_name(&format!("{PACKAGE}.{name}"))
}

/// A message's members. `change` is not one: headers supply it.
pub fn members(message: &MessageDescriptor) -> &'static [Member] {
    MEMBERS.get(message.full_name()).map_or(&[], Vec::as_slice)
}

fn list_members(message: &MessageDescriptor) -> Vec<Member> {
    let fields = message.fields().filter(|field| !is_change(field));
    let members = fields.filter_map(|field| {
        match field
            .containing_oneof()
            .filter(|oneof| !oneof.is_synthetic())
        {
            None => Some(Member {
                name: json_name(&field).to_owned(),
                source: Source::Field(field),
            }),
            Some(oneof) => (oneof.fields().next() == Some(field)).then(|| Member {
                name: oneof.name().to_owned(),
                source: Source::Oneof(oneof.clone()),
            }),
        }
    });
    members.collect()
}

pub fn is_change(field: &FieldDescriptor) -> bool {
    message_of(field).is_some_and(|message| message.name() == "Change")
}

/// The message type of a field that is not a map.
pub fn message_of(field: &FieldDescriptor) -> Option<MessageDescriptor> {
    match field.kind() {
        Kind::Message(message) if !field.is_map() => Some(message),
        _ => None,
    }
}

/// Whether the field is a time in milliseconds, which JSON shows as RFC 3339 text.
pub fn is_instant(field: &FieldDescriptor) -> bool {
    field.name() == "at_ms" || field.name().ends_with("_at_ms")
}

/// Whether the field is a random 64-bit number, which JSON shows in hexadecimal because many readers would round it.
pub fn is_hexadecimal(field: &FieldDescriptor) -> bool {
    field.name() == "incarnation"
}

fn json_name(field: &FieldDescriptor) -> &str {
    if is_instant(field) {
        field.name().trim_end_matches("_ms")
    } else {
        field.name()
    }
}

/// The key of an alternative of a oneof.
pub fn alternative_name(field: &FieldDescriptor) -> String {
    field.name().replace('_', "-")
}

/// The word for an enum value, such as `take-with-memory` for `SNAPSHOT_ACTION_TAKE_WITH_MEMORY`.
pub fn word(value: &EnumValueDescriptor) -> String {
    let enumeration = value.parent_enum();
    if let Some(word) = proto::words::of_number(enumeration.name(), value.number()) {
        return word.to_owned();
    }
    let prefix_words = enumeration.name().matches(char::is_uppercase).count();
    let words: Vec<&str> = value.name().split('_').skip(prefix_words).collect();
    words.join("-").to_lowercase()
}

/// The comment of the element at `path` in a proto file, as one line.
pub fn comment(file: &FileDescriptor, path: &[i32]) -> Option<String> {
    let source = file.file_descriptor_proto().source_code_info.as_ref()?;
    let location = source
        .location
        .iter()
        .find(|location| location.path == path)?;
    let words: Vec<&str> = location
        .leading_comments
        .as_ref()?
        .split_whitespace()
        .collect();
    Some(words.join(" "))
}
