//! Baton's wire protocols: the code generated from `proto/*.proto`, and helpers for connections.

#![forbid(unsafe_code)]

/// What `clusterd` says to a monitor.
#[allow(missing_docs, clippy::all)]
pub mod monitor {
    tonic::include_proto!("baton.monitor.v1");
}

/// What `clusterd` asks of the storage broker.
#[allow(missing_docs, clippy::all)]
pub mod broker {
    tonic::include_proto!("baton.broker.v1");
}

/// What nodes say to each other.
#[allow(missing_docs, clippy::all)]
pub mod peer {
    tonic::include_proto!("baton.peer.v1");
}

/// What `clusterctl` says to a node.
#[allow(missing_docs, clippy::all)]
pub mod admin {
    tonic::include_proto!("baton.admin.v1");
}

/// All protobuf files, as an encoded `google.protobuf.FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.binpb"));

/// The metadata key of a reply whose change succeeded, but deserves a warning. Its value is ASCII text.
pub const WARNING_KEY: &str = "baton-warning";

pub mod address;
pub mod cloud_init;
mod compat;
pub mod confirm;
mod hardware;
pub mod instant;
pub mod machine_file;
pub mod os_profile;
pub mod pages;
pub mod pipe;
pub mod plans;
pub mod tls;
pub mod token;
pub mod typeahead;
mod unary;
pub mod unix;
pub mod words;

pub use compat::*;

#[cfg(test)]
mod tests {
    use crate::monitor::{MigrationProgress, MonitorStatus};

    #[test]
    fn what_an_older_release_leaves_out_is_not_missed() {
        let progress: MigrationProgress = serde_json::from_str(r#"{"round": 3}"#).unwrap();
        assert_eq!((progress.round, progress.links_lost), (3, 0));
        assert!(serde_json::from_str::<MonitorStatus>("{}").is_ok());
    }
}
