//! Computes the digest by which the log recognizes a repeated request.
//!
//! The hash is fast, and the state and its backups store it. It therefore omits secrets, which could be guessed from it.
//! A handler instead compares a repeated request's secret with the stored one.

use cluster_model::Call;
use cluster_model::replicated::level::SIGN_IN;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{Kind, MessageDescriptor};
use tonic::{Code, Status};
use xxhash_rust::xxh3::xxh3_64;

use super::schema;
use crate::api::admin::error::status;

/// From this format level, the digest covers the call, because a start and a stop have the same encoding. Below it, an
/// older node must recognize a retry.
const CALL_IN_DIGEST_LEVEL: u32 = 3;

/// A field holds a secret if its name ends with one of these.
pub(super) const SECRETS: [&str; 7] = [
    "password",
    "secret",
    "token",
    "keytab",
    "keyring",
    "recovery_key",
    "backup_key",
];

/// Returns the digest of an encoded request in a cluster of this format level.
pub(in crate::api::admin) fn digest(call: Call, level: u32, request: &[u8]) -> u64 {
    let of_call = if level >= CALL_IN_DIGEST_LEVEL {
        xxh3_64(call.as_str().as_bytes())
    } else {
        0
    };
    // Nodes of older releases hash the whole request, but they do not serve `Accounts`.
    let method = schema::method(call)
        .filter(|method| level >= SIGN_IN || method.parent_service().name() == "Accounts");
    let of_request = match method {
        Some(method) => xxh3_64(&without_secrets(&method.input(), request)),
        None => xxh3_64(request),
    };
    of_call ^ of_request
}

/// Refuses a repeated request whose secret is not the stored one.
pub(in crate::api::admin) fn other_secret() -> Status {
    let message = "the request ID was already used with another password or key, so this one was not stored; repeat the request with a new ID";
    status(Code::AlreadyExists, "E-REQUEST", message)
}

/// Empties the secrets of an encoded message, and keeps every other byte.
fn without_secrets(message: &MessageDescriptor, bytes: &[u8]) -> Vec<u8> {
    let mut kept = Vec::with_capacity(bytes.len());
    for field in schema::fields(message, bytes) {
        let name = field.descriptor.name();
        let content = match field.descriptor.kind() {
            Kind::Message(nested) => without_secrets(&nested, field.content),
            Kind::String | Kind::Bytes if SECRETS.iter().any(|it| name.ends_with(it)) => Vec::new(),
            _ => {
                kept.extend_from_slice(field.encoded);
                continue;
            }
        };
        let number = field.descriptor.number();
        encode_key(number, WireType::LengthDelimited, &mut kept);
        encode_varint(content.len() as u64, &mut kept);
        kept.extend(content);
    }
    kept
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::admin::*;

    use super::*;

    /// Requests whose secrets are all `secret`, and whose other texts are `name`.
    fn requests(name: &str, secret: &str) -> Vec<(Call, Vec<u8>)> {
        let change = Some(Change {
            request_id: name.into(),
            ..Change::default()
        });
        macro_rules! request {
            ($call:ident, $request:ident { $($field:ident: $value:expr),* }) => {{
                let mut request = $request::default();
                request.change.clone_from(&change);
                $(request.$field = $value;)*
                (Call::$call, request.encode_to_vec())
            }};
        }
        let credentials = StorageCredentials {
            user: name.into(),
            password: secret.into(),
            keytab: secret.into(),
            keyring: secret.into(),
        };
        vec![
            request!(
                VolumeAdd,
                VolumeAddRequest {
                    credentials: Some(credentials)
                }
            ),
            request!(
                RemoteAdd,
                RemoteAddRequest {
                    token: secret.into()
                }
            ),
            request!(
                CaRotate,
                CaRotateRequest {
                    recovery_key: secret.into()
                }
            ),
            request!(
                UserAdd,
                UserAddRequest {
                    password: secret.into()
                }
            ),
            request!(
                UserSet,
                UserSetRequest {
                    password: Some(secret.into())
                }
            ),
            request!(
                DirectorySet,
                DirectorySetRequest {
                    bind_password: Some(secret.into())
                }
            ),
            request!(
                OidcSet,
                OidcSetRequest {
                    client_secret: Some(secret.into())
                }
            ),
        ]
    }

    fn digests(level: u32, name: &str, secret: &str) -> Vec<u64> {
        let requests = requests(name, secret).into_iter();
        let digests = requests.map(|(call, request)| digest(call, level, &request));
        digests.collect()
    }

    #[test]
    fn the_digest_covers_everything_but_secrets() {
        let first = digests(SIGN_IN, "a", "one");
        assert_eq!(first, digests(SIGN_IN, "a", "another"));
        let renamed = digests(SIGN_IN, "b", "one");
        assert!(first.iter().zip(renamed).all(|(a, b)| *a != b));
    }

    #[test]
    fn older_nodes_compute_the_same_digest() {
        let released =
            |call: Call, request: &[u8]| xxh3_64(call.as_str().as_bytes()) ^ xxh3_64(request);
        let (call, request) = requests("a", "one").remove(1);
        assert_eq!(digest(call, 3, &request), released(call, &request));

        // A request without secrets can be repeated across the change of level.
        let request = NodeLabelRequest {
            change: Some(Change::default()),
            node: "n1".into(),
            set: [("a".into(), "1".into()), ("b".into(), String::new())].into(),
            remove: vec!["c".into()],
        };
        let (call, request) = (Call::NodeLabel, request.encode_to_vec());
        assert_eq!(digest(call, SIGN_IN, &request), released(call, &request));
    }
}
