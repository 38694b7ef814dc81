//! Describes a gRPC API as one line per method, message, field and enum value. A missing line is a breaking change.

use std::collections::BTreeSet;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

/// Describes an encoded `FileDescriptorSet`.
pub fn describe(encoded: &[u8]) -> anyhow::Result<BTreeSet<String>> {
    let mut lines = BTreeSet::new();
    for file in FileDescriptorSet::decode(encoded)?.file {
        let package = file.package();
        types(package, &file.message_type, &file.enum_type, &mut lines);
        for service in &file.service {
            let stream = |streaming| if streaming { "stream " } else { "" };
            lines.extend(service.method.iter().map(|method| {
                format!(
                    "rpc {package}.{}.{}({}{}) returns ({}{})",
                    service.name(),
                    method.name(),
                    stream(method.client_streaming()),
                    method.input_type(),
                    stream(method.server_streaming()),
                    method.output_type()
                )
            }));
        }
    }
    Ok(lines)
}

fn types(
    scope: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    lines: &mut BTreeSet<String>,
) {
    for enumeration in enums {
        for value in &enumeration.value {
            let (name, number) = (value.name(), value.number());
            lines.insert(format!(
                "value {scope}.{}.{name} = {number}",
                enumeration.name()
            ));
        }
    }
    for message in messages {
        let scope = format!("{scope}.{}", message.name());
        lines.insert(format!("message {scope}"));
        for field in &message.field {
            // `optional` fields are in a oneof of their own.
            let label = match (field.label(), field.oneof_index) {
                (Label::Repeated, _) => " repeated".to_owned(),
                (_, Some(at)) => format!(" oneof {}", message.oneof_decl[at as usize].name()),
                (_, None) => String::new(),
            };
            let (name, number, kind) = (field.name(), field.number(), field.r#type());
            lines.insert(format!(
                "field {scope}.{name} = {number}{label} {kind:?}{}",
                field.type_name()
            ));
        }
        types(&scope, &message.nested_type, &message.enum_type, lines);
    }
}

#[test]
fn only_breaking_changes_are_reported() {
    type File = prost_types::FileDescriptorProto;
    fn fields(file: &mut File) -> &mut Vec<prost_types::FieldDescriptorProto> {
        let mut messages = file.message_type.iter_mut();
        &mut messages.find(|it| it.name() == "VmView").unwrap().field
    }
    let old = describe(proto::DESCRIPTORS).unwrap();
    let breaks = |change: fn(&mut File)| {
        let mut set = FileDescriptorSet::decode(proto::DESCRIPTORS).unwrap();
        let mut files = set.file.iter_mut();
        change(files.find(|it| it.name() == "admin.proto").unwrap());
        !old.is_subset(&describe(&set.encode_to_vec()).unwrap())
    };
    assert!(breaks(|it| fields(it).truncate(1)));
    assert!(breaks(|it| fields(it)[0].number = Some(999)));
    assert!(breaks(|it| fields(it)[0].name = Some("renamed".into())));
    assert!(breaks(|it| fields(it)[0].set_type(Type::String)));
    assert!(breaks(|it| fields(it)[0].set_label(Label::Repeated)));
    assert!(breaks(|it| it.enum_type[0].value[0].number = Some(999)));
    assert!(breaks(|it| it.service[0].method.truncate(1)));
    assert!(breaks(
        |it| it.service[0].method[0].client_streaming = Some(true)
    ));
    assert!(!breaks(|it| fields(it).push(Default::default())));
}
