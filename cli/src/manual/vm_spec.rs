//! Generates the reference for the file that `vm apply` reads, from `VmSpec` and its comments in admin.proto.

use std::fmt::Write;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet};
use proto::admin;

/// Field numbers in descriptor.proto, which make up the path of a comment.
const MESSAGE: i32 = 4;
const ENUM: i32 = 5;
const MEMBER: i32 = 2;

const EXAMPLE: &str = "\
name: web
spec:
  vcpus: 2
  memory_mib: 4GiB
  boot:
    disk:
      firmware: uefi
  disks:
    - volume: vol-a
      size_bytes: 20GiB
      image: debian
  nics:
    - bridge: prod
  tags: [shop]
";

const INTRODUCTION: &str = "\
`clusterctl vm apply -f FILE` creates or updates a VM from a YAML or JSON file, and `clusterctl vm show NAME -o yaml`
prints one. [Change a VM](../how-to/guests.md#change-a-vm) explains when changes take effect.
";

const RULES: &str = "\
- The file has two keys: `name`, the VM's name, and [`spec`](#spec). Unknown and duplicate keys are errors.
- Separate several VMs with `---`, or list them. All are validated before the first one changes. `-o json` then prints a list of
  objects with `name`, `created` and `changes`.
- `spec.boot` has exactly one of `disk`, `linux` and `self-check`.
- An omitted or `null` field keeps its value in an existing VM. In a new VM or device it gets its default, which is empty, 0 or `false`
  unless the table gives one.
- An [empty value](../how-to/api.md#updates) clears a field: `''` for any type, `[]` for a list. A list replaces the previous one.
- Sizes, rates and durations also accept [values with a unit](limits.md#spellings), such as `4GiB` or `5m`.
- NICs without a `mac` match the VM's existing ones by `nic_slots`, then by network if NICs are only added or only
  removed, then in order.
- Disks without a `path` match by `serial`, then by `slot`, then in order. If a disk's slot, serial number or size
  makes it unclear which disk to detach, the file is refused. Disks can only grow. A list that omits
  a disk needs `--detach-disks`, which detaches the disk and keeps its file. The NVRAM is added when it is needed, and stays even if omitted.
";

struct Api(FileDescriptorProto);

impl Api {
    fn load() -> Api {
        let mut files = FileDescriptorSet::decode(proto::DESCRIPTORS)
            .unwrap()
            .file
            .into_iter();
        Api(files.find(|it| it.name() == "admin.proto").unwrap())
    }

    /// The comment before an element, on one line. It omits what applies only below some format level.
    fn comment(&self, path: &[i32]) -> String {
        let locations = &self.0.source_code_info.as_ref().unwrap().location;
        let location = locations.iter().find(|it| it.path == path).unwrap();
        let words: Vec<&str> = location.leading_comments().split_whitespace().collect();
        let comment = words.join(" ");
        let sentences = comment.split_inclusive(". ");
        let is_about_levels = |it: &&str| !it.starts_with("From ") && super::names_a_level(it);
        let kept: String = sentences.filter(|it| !is_about_levels(it)).collect();
        kept.trim_end().to_owned()
    }

    /// Appends the table of a message, and then those of the messages that it contains.
    fn describe_message(&self, text: &mut String, key: &str, name: &str) {
        let mut messages = self.0.message_type.iter().zip(0..);
        let (message, index) = messages.find(|(it, _)| it.name() == name).unwrap();
        writeln!(text, "\n## {key}\n").unwrap();
        // The comment of the root is addressed to developers.
        if name != "VmSpec" {
            writeln!(text, "{}\n", self.comment(&[MESSAGE, index])).unwrap();
        }
        text.push_str("| Field | Type | Description |\n|---|---|---|\n");
        let mut nested = Vec::new();
        for (field, number) in message.field.iter().zip(0..) {
            let field_key = match field.oneof_index.filter(|_| !field.proto3_optional()) {
                Some(oneof) => {
                    let oneof = message.oneof_decl[usize::try_from(oneof).unwrap()].name();
                    format!("{oneof}.{}", field.name().replace('_', "-"))
                }
                None => field.name().to_owned(),
            };
            let mut description = self.comment(&[MESSAGE, index, MEMBER, number]);
            assert!(
                !description.is_empty(),
                "{name}.{field_key} needs a comment in admin.proto"
            );
            let kind = match field.r#type() {
                Type::Message => {
                    let heading = format!("{key}.{field_key}");
                    let link = format!("[object](#{})", super::anchor(&heading));
                    nested.push((heading, type_name(field)));
                    link
                }
                Type::Enum => {
                    description.push_str(&self.describe_values(type_name(field)));
                    "string".into()
                }
                Type::Bool => "boolean".into(),
                Type::String => "string".into(),
                Type::Uint32 | Type::Uint64 => "integer".into(),
                other => panic!("{name}.{field_key} has the unexpected type {other:?}"),
            };
            let list = if field.label() == Label::Repeated {
                " list"
            } else {
                ""
            };
            writeln!(text, "| `{field_key}` | {kind}{list} | {description} |").unwrap();
        }
        for (key, name) in nested {
            self.describe_message(text, &key, name);
        }
    }

    fn describe_values(&self, name: &str) -> String {
        let mut enums = self.0.enum_type.iter().zip(0..);
        let (descriptor, index) = enums.find(|(it, _)| it.name() == name).unwrap();
        let values = descriptor.value.iter().zip(0..).map(|(value, number)| {
            let default = if value.number() == 0 {
                " (default)"
            } else {
                ""
            };
            let comment = self.comment(&[ENUM, index, MEMBER, number]);
            let colon = if comment.is_empty() { "" } else { ": " };
            format!(
                "<br>`{}`{default}{colon}{comment}",
                spelling(name, value.number())
            )
        });
        values.collect()
    }
}

fn type_name(field: &FieldDescriptorProto) -> &str {
    field.type_name().rsplit('.').next().unwrap()
}

/// Returns the file's spelling of an enum value.
fn spelling(name: &str, number: i32) -> &'static str {
    macro_rules! of {
        ($($kind:ident),*) => {
            match name {
                $(stringify!($kind) => admin::$kind::try_from(number).unwrap().word(),)*
                _ => panic!("add {name} to this list"),
            }
        };
    }
    of!(
        Bus,
        CpuModel,
        Firmware,
        HotGuest,
        NicModel,
        OnEnd,
        OnIsolation,
        Os,
        Transport
    )
}

pub(super) fn reference() -> String {
    let mut text = format!("{INTRODUCTION}\n```yaml\n{EXAMPLE}```\n\n{RULES}");
    Api::load().describe_message(&mut text, "spec", "VmSpec");
    text
}

#[test]
fn the_example_parses() {
    crate::commands::vm::apply::Document::parse_all(EXAMPLE).unwrap();
}
