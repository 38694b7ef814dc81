//! Baton's wire protocols: the code generated from `proto/*.proto`, and helpers for connections.
//!
//! | Module | Purpose |
//! |---|---|
//! | `field_count` | Bounds a request before it is decoded |
//! | `unary` | Shared code for the generated unary RPCs |
//! | [`address`] | Parses `host:port` |
//! | [`nat`] | The NAT network of a local cluster |
//! | [`instant`] | Timestamps in JSON |
//! | [`words`] | Names of enum values in JSON and tables |
//! | `hardware` | Converts hardware options to and from the model |
//! | `secrets` | Hides secrets from debug output |
//! | [`confirm`] | Metadata for quorum-confirmed reads |
//! | [`update`] | The fields that a JSON object mentions |
//! | [`pages`] | Reads paginated lists |
//! | [`pipe`] | Byte streams over gRPC |
//! | [`typeahead`] | Resends console input after a migration |
//! | [`unix`] | gRPC on Unix sockets |
//! | [`tls`] | TLS between cluster members |
//! | [`ca_file`] | Reads CA certificates in PEM or DER |
//! | [`token`] | Join, pairing and access tokens |
//! | [`machine_file`] | A VM's description for its monitor |
//! | [`yaml_nesting`] | Limits the depth of YAML before it is parsed |
//! | [`cloud_init`] | Generates and checks cloud-init data |
//! | [`os_profile`] | Default hardware by operating system |
//! | [`plans`] | Converts the planners' results to API messages |

#![forbid(unsafe_code)]

/// The API of a VM's monitor, which `clusterd` calls.
#[allow(missing_docs, clippy::all)]
pub mod monitor {
    tonic::include_proto!("baton.monitor.v1");
}

/// The API of the storage broker, which `clusterd` calls.
#[allow(missing_docs, clippy::all)]
pub mod broker {
    tonic::include_proto!("baton.broker.v1");
}

/// The API between nodes.
#[allow(missing_docs, clippy::all)]
pub mod peer {
    tonic::include_proto!("baton.peer.v1");
}

/// The administration API, which `clusterctl` and the console call.
#[allow(missing_docs, clippy::all)]
pub mod admin {
    tonic::include_proto!("baton.admin.v1");
}

/// All protobuf files, as an encoded `google.protobuf.FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.binpb"));

/// The metadata key of a reply whose change succeeded, but deserves a warning. Its value is ASCII text.
pub const WARNING_KEY: &str = "baton-warning";

/// Replaces a value that is hidden from viewers. No specification may contain it.
pub const HIDDEN_TEXT: &str = "(hidden from viewers)";

pub mod address;
pub mod ca_file;
pub mod cloud_init;
pub mod confirm;
mod field_count;
mod hardware;
pub mod instant;
pub mod machine_file;
pub mod nat;
pub mod os_profile;
pub mod pages;
pub mod pipe;
pub mod plans;
mod secrets;
pub mod tls;
pub mod token;
pub mod typeahead;
mod unary;
pub mod unix;
pub mod update;
pub mod words;
pub mod yaml_nesting;

#[cfg(test)]
mod tests {
    use crate::monitor::{MigrationProgress, MonitorStatus};

    #[test]
    fn missing_status_fields_get_defaults() {
        let progress: MigrationProgress = serde_json::from_str(r#"{"round": 3}"#).unwrap();
        assert_eq!((progress.round, progress.links_lost), (3, 0));
        assert!(serde_json::from_str::<MonitorStatus>("{}").is_ok());
    }
}
