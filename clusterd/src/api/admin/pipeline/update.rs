//! Completes the object in a request with the stored one, so that a request never removes what it does not mention.
//!
//! | Field in the request | Result |
//! |---|---|
//! | Unset, or with protobuf's default value | The stored value, unless `Change.clear` names the field |
//! | A message with fields | Completed in the same way |
//! | An empty message | Cleared |
//! | A list or a map | Replaces the stored one. An element that stands for a stored one is completed with it |

use std::collections::BTreeSet;

use cluster_model::Call;
use prost::Message;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor, ReflectMessage,
    Value,
};
use proto::admin as wire;
use proto::update::ALL;
use tonic::{Code, Status};

use super::schema;
use crate::api::admin::error::{invalid, status};

/// An object that requests update.
pub(in crate::api::admin) trait Updatable: Message + Default {
    const NAME: &'static str;
}

macro_rules! updatable {
    ($($message:ident)*) => {$(
        impl Updatable for wire::$message {
            const NAME: &'static str = concat!("baton.admin.v1.", stringify!($message));
        }
    )*};
}

updatable! {
    VmSpec DiskSpec Network Rule ScheduleSpec SnapshotScheduleSpec Quota TeamLists Allowance MailSettings
    DirectorySettings OidcSettings
}

/// The fields that identify an element of a list.
fn keys(element: &MessageDescriptor) -> &'static [&'static str] {
    match element.name() {
        "DiskSpec" => &["volume", "path"],
        "NicSpec" => &["mac"],
        "SanLun" => &["wwid"],
        "FcAdapter" => &["fabric"],
        "GroupAccess" => &["group"],
        _ => &[],
    }
}

/// The fields that a request clears.
#[derive(Debug, Default)]
pub(in crate::api::admin) struct Update {
    clear: BTreeSet<String>,
}

impl Update {
    pub(in crate::api::admin) fn of(change: Option<&wire::Change>) -> Update {
        let paths = change.into_iter().flat_map(|it| it.clear.iter().cloned());
        Update {
            clear: paths.collect(),
        }
    }

    /// Whether the request clears the field at `path`, or the whole object.
    pub(in crate::api::admin) fn clears(&self, path: &str) -> bool {
        self.clear.contains(ALL) || self.clear.contains(path)
    }

    /// Whether the request clears a field or an element inside the one at `path`.
    pub(in crate::api::admin) fn clears_within(&self, path: &str) -> bool {
        let mut rests = self.clear.iter().filter_map(|it| it.strip_prefix(path));
        rests.any(|rest| rest.starts_with(['.', '[']))
    }

    /// Returns the object that results from the request. `stored` is `None` for a new object.
    pub(in crate::api::admin) fn apply<T: Updatable>(
        &self,
        written: T,
        stored: Option<T>,
    ) -> Result<T, Status> {
        let encoded = stored.map(|it| it.encode_to_vec()).unwrap_or_default();
        let merged = self.merge_encoded(T::NAME, &written.encode_to_vec(), &encoded)?;
        T::decode(merged.as_slice()).map_err(internal)
    }

    /// Not generic, so that it is compiled once.
    fn merge_encoded(&self, name: &str, written: &[u8], stored: &[u8]) -> Result<Vec<u8>, Status> {
        let pool = schema::method(Call::Version).map(|it| it.parent_pool());
        let descriptor = pool.and_then(|it| it.get_message_by_name(name));
        let descriptor = descriptor.ok_or_else(|| internal(name))?;
        let mut paths = self.clear.iter();
        if let Some(path) = paths.find(|it| *it != ALL && !exists(&descriptor, it)) {
            return Err(invalid(format!(
                "cannot clear `{:.60}`: there is no such field; use the names of the JSON object, such as `tags`",
                user_text::escape::line(path)
            )));
        }
        let decode =
            |bytes: &[u8]| DynamicMessage::decode(descriptor.clone(), bytes).map_err(internal);
        let mut merged = decode(written)?;
        self.merge(&mut merged, &decode(stored)?, "");
        Ok(merged.encode_to_vec())
    }

    fn merge(&self, written: &mut DynamicMessage, stored: &DynamicMessage, prefix: &str) {
        for (field, value) in stored.fields() {
            let path = format!("{prefix}{}", name_of(&field));
            let oneof = oneof_of(&field);
            let is_replaced = oneof.as_ref().is_some_and(|oneof| {
                self.clears(&format!("{prefix}{}", oneof.name()))
                    || oneof
                        .fields()
                        .any(|it| it != field && written.has_field(&it))
            });
            if is_replaced || self.clears(&path) {
                continue;
            }
            if !written.has_field(&field) {
                written.set_field(&field, self.kept(value, &path));
                continue;
            }
            match (written.get_field_mut(&field), value) {
                (Value::Message(written), Value::Message(stored)) => {
                    // An empty alternative only selects itself, as in `boot: {disk: {}}`.
                    let is_empty = written.fields().next().is_none() && oneof.is_none();
                    if !is_empty || self.clears_within(&path) {
                        self.merge(written, stored, &format!("{path}."));
                    }
                }
                (Value::List(written), Value::List(stored)) => {
                    for (at, element) in written.iter_mut().enumerate() {
                        let path = format!("{path}[{at}]");
                        if let Value::Message(element) = element
                            && let Some(stored) = counterpart(element, stored)
                            && !self.clears(&path)
                        {
                            self.merge(element, stored, &format!("{path}."));
                        }
                    }
                }
                _ => {}
            }
        }
    }

    /// A stored value without the parts that the request clears.
    fn kept(&self, stored: &Value, path: &str) -> Value {
        match stored {
            Value::Message(stored) => {
                let mut kept = DynamicMessage::new(stored.descriptor());
                if !self.clears(path) {
                    self.merge(&mut kept, stored, &format!("{path}."));
                }
                Value::Message(kept)
            }
            Value::List(stored) if self.clears_within(path) => {
                let elements = stored.iter().enumerate();
                let kept = elements.map(|(at, it)| self.kept(it, &format!("{path}[{at}]")));
                Value::List(kept.collect())
            }
            _ => stored.clone(),
        }
    }
}

/// The stored element that a written one stands for. Of several with the same key, it is the most similar one.
fn counterpart<'s>(written: &DynamicMessage, stored: &'s [Value]) -> Option<&'s DynamicMessage> {
    let keys = keys(&written.descriptor());
    let key_of = |element: &DynamicMessage| -> Vec<Option<String>> {
        let text = |key: &&str| {
            Some(
                element
                    .get_field_by_name(key)?
                    .as_str()?
                    .trim()
                    .to_lowercase(),
            )
        };
        keys.iter().map(text).collect()
    };
    let similarity = |other: &DynamicMessage| {
        let fields = written.fields();
        fields
            .filter(|(field, value)| *other.get_field(field) == **value)
            .count()
    };
    let key = key_of(written);
    let elements = stored.iter().filter_map(Value::as_message);
    elements
        .filter(|it| !keys.is_empty() && key_of(it) == key)
        .max_by_key(|it| similarity(it))
}

fn oneof_of(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field.containing_oneof().filter(|it| !it.is_synthetic())
}

/// The field's name in JSON, such as `vcpus` or `boot.self-check`.
fn name_of(field: &FieldDescriptor) -> String {
    match oneof_of(field) {
        Some(oneof) => format!("{}.{}", oneof.name(), field.name().replace('_', "-")),
        None => field.name().to_owned(),
    }
}

fn exists(message: &MessageDescriptor, path: &str) -> bool {
    let is_below = |field: FieldDescriptor| {
        let Some(mut rest) = path.strip_prefix(&name_of(&field)) else {
            return oneof_of(&field).is_some_and(|it| it.name() == path);
        };
        let Kind::Message(nested) = field.kind() else {
            return rest.is_empty();
        };
        if field.is_list() && !rest.is_empty() {
            match rest.strip_prefix('[').and_then(|it| it.split_once(']')) {
                Some((index, after)) if index.parse::<u16>().is_ok() => rest = after,
                _ => return false,
            }
        }
        let inner = rest.strip_prefix('.').filter(|_| !field.is_map());
        rest.is_empty() || inner.is_some_and(|it| exists(&nested, it))
    };
    message.fields().any(is_below)
}

fn internal(cause: impl std::fmt::Display) -> Status {
    let message = format!("cannot complete the request with the stored object: {cause}");
    status(Code::Internal, "E-INTERNAL", message)
}
