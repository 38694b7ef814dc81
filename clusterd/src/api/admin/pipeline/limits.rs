//! Bounds the size of any request, the length of its texts and the number of elements in its lists.
//!
//! This bounds the work of handlers. They and the log may have tighter limits, which depend on other values.

use cluster_model::access::TAGS_MAX;
use cluster_model::replicated::limits::{
    CDROMS, CLOUD_INIT_BYTES_MAX, NICS_MAX, NOTES_BYTES_MAX, PATH_BYTES_MAX,
};
use cluster_model::replicated::state::{PortSecurity, San};
use prost_reflect::{Kind, MessageDescriptor};
use tonic::{Code, Status};

use super::schema;
use crate::api::admin::error::status;

/// All texts of a request together, apart from a manifest. It equals the limit of a JSON body.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Twice the longest path or URL.
const TEXT_BYTES_MAX: usize = 4 << 10;
/// A certificate, key or report. A longer one would not fit into a log entry.
const DOCUMENT_BYTES_MAX: usize = 64 << 10;
/// The largest manifest that a backup repository reads.
const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// Several times the number of nodes in the largest cluster.
const ELEMENTS_MAX: usize = 4_096;
/// More VM IDs than fit into a log entry.
const SCHEDULED_VMS_MAX: usize = 16_384;
/// The operation's record keeps their names.
const PURGED_BACKUPS_MAX: usize = 256;

fn bytes_max(message: &str, field: &str) -> usize {
    match (message, field) {
        ("CloudInit", "user_data" | "network_config") => CLOUD_INIT_BYTES_MAX,
        ("LinuxBoot", "kernel" | "initrd") | ("VmSpec", "witness") => PATH_BYTES_MAX,
        ("VmSpec", "notes") => NOTES_BYTES_MAX,
        ("VmRestoreRequest", "manifest_json") => MANIFEST_BYTES_MAX,
        ("StorageCredentials" | "OperationFailed" | "BackupFinished", _)
        | (_, "tls_ca" | "ca_pem" | "root_pem" | "ssh_keys" | "token" | "trusted_proxies") => {
            DOCUMENT_BYTES_MAX
        }
        _ => TEXT_BYTES_MAX,
    }
}

fn elements_max(message: &str, field: &str) -> usize {
    match (message, field) {
        // `spec::check_bounds` limits the disks, because their list may also hold the NVRAM.
        ("VmSpec", "nics") => NICS_MAX,
        ("VmSpec" | "TokenCreateRequest", "tags") => TAGS_MAX,
        ("VmCloneRequest", "tags") => TAGS_MAX,
        ("PortSecurity", _) => PortSecurity::ITEMS_MAX,
        ("DiskBoot", "cdroms") => CDROMS,
        ("San", "luns") => San::LUNS_MAX,
        ("San", "adapters") => San::ADAPTERS_MAX,
        ("ScheduleSpec", "vms") => SCHEDULED_VMS_MAX,
        ("VmBackupPurgeRequest", "backups") => PURGED_BACKUPS_MAX,
        _ => ELEMENTS_MAX,
    }
}

/// A value above its limit.
#[derive(Debug, thiserror::Error)]
#[error("{field} has {actual} {unit}; the limit is {max}")]
struct Excess {
    field: String,
    actual: usize,
    max: usize,
    unit: &'static str,
    /// The code with which the log or the handler refuses other errors in the same part of the request.
    code: &'static str,
}

impl Excess {
    fn new(field: &str, actual: usize, max: usize, unit: &'static str) -> Excess {
        Excess {
            field: field.to_owned(),
            actual,
            max,
            unit,
            code: "E-LARGE",
        }
    }
}

/// Checks an encoded request.
pub(super) fn check(request: &MessageDescriptor, bytes: &[u8]) -> Result<(), Status> {
    let excess = match measure(request, bytes) {
        Ok(size) if size <= REQUEST_BYTES_MAX => return Ok(()),
        Ok(size) => Excess::new("the request", size, REQUEST_BYTES_MAX, "bytes"),
        Err(excess) => excess,
    };
    let message = excess.to_string();
    Err(status(Code::InvalidArgument, excess.code, message))
}

/// Checks the fields of a message, and returns the bytes that count towards [`REQUEST_BYTES_MAX`].
fn measure(message: &MessageDescriptor, bytes: &[u8]) -> Result<usize, Excess> {
    let (mut size, mut previous, mut position) = (0, 0, 0);
    for field in schema::fields(message, bytes) {
        let (name, number) = (field.descriptor.name(), field.descriptor.number());
        // The elements of a list are adjacent.
        position = if number == previous { position + 1 } else { 0 };
        previous = number;
        let count_max = elements_max(message.name(), name);
        if position == count_max {
            let all = schema::fields(message, bytes);
            let count = all.filter(|it| it.descriptor.number() == number).count();
            return Err(Excess::new(name, count, count_max, "elements"));
        }
        let label = || {
            if field.descriptor.is_list() {
                format!("{name}[{position}]")
            } else {
                name.to_owned()
            }
        };
        let (length, length_max) = (field.content.len(), bytes_max(message.name(), name));
        size += match field.descriptor.kind() {
            Kind::Message(nested) => measure(&nested, field.content).map_err(|excess| Excess {
                field: format!("{}.{}", label(), excess.field),
                code: match nested.name() {
                    "VmSpec" => "E-SPEC",
                    "Change" => "E-INVALID",
                    _ => excess.code,
                },
                ..excess
            })?,
            // Disk contents are only passed on.
            Kind::Bytes => 0,
            _ if length > length_max => {
                return Err(Excess::new(&label(), length, length_max, "bytes"));
            }
            _ if length_max > REQUEST_BYTES_MAX => 0,
            _ => field.encoded.len(),
        };
    }
    Ok(size)
}

#[cfg(test)]
mod tests {
    use cluster_model::Call;
    use prost::Message;
    use proto::admin::{NodeLabelRequest, VmCreateRequest, VmRestoreRequest};
    use serde_json::json;

    use super::*;

    fn verdict(call: Call, request: &impl Message) -> String {
        let input = schema::method(call).unwrap().input();
        match check(&input, &request.encode_to_vec()) {
            Ok(()) => "ok".to_owned(),
            Err(refusal) => {
                assert_eq!(refusal.code(), Code::InvalidArgument);
                let code = refusal.metadata().get("baton-code").unwrap();
                format!("{}: {}", code.to_str().unwrap(), refusal.message())
            }
        }
    }

    #[test]
    fn a_refusal_names_the_field_and_its_limit() {
        let user_data =
            |bytes| json!({"boot": {"disk": {"cloud_init": {"user_data": "x".repeat(bytes)}}}});
        for (spec, expected) in [
            (user_data(32 << 10), "ok"),
            (
                user_data(70_000),
                "E-SPEC: spec.disk.cloud_init.user_data has 70000 bytes; the limit is 32768",
            ),
            (json!({"tags": vec!["a"; 32]}), "ok"),
            (
                json!({"tags": vec!["a"; 9_000]}),
                "E-SPEC: spec.tags has 9000 elements; the limit is 32",
            ),
            (
                json!({"disks": [{}, {"path": "x".repeat(5_000)}]}),
                "E-SPEC: spec.disks[1].path has 5000 bytes; the limit is 4096",
            ),
        ] {
            let request = VmCreateRequest {
                spec: Some(serde_json::from_value(spec).unwrap()),
                ..VmCreateRequest::default()
            };
            assert_eq!(verdict(Call::VmCreate, &request), expected);
        }
    }

    #[test]
    fn many_valid_texts_exceed_the_size_of_a_request() {
        let request = NodeLabelRequest {
            remove: vec!["x".repeat(1_021); 1_025],
            ..NodeLabelRequest::default()
        };
        assert_eq!(
            verdict(Call::NodeLabel, &request),
            "E-LARGE: the request has 1049600 bytes; the limit is 1048576"
        );
        let request = VmRestoreRequest {
            manifest_json: "x".repeat(2 << 20),
            ..VmRestoreRequest::default()
        };
        assert_eq!(verdict(Call::VmRestore, &request), "ok");
    }
}
