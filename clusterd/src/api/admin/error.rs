//! Converts rejections to gRPC statuses with stable error codes.

use cluster_model::{ClusterState, Name, NameError, Rejection, TrustRefusal};
use tonic::{Code, Status};

/// Builds a status with a stable code, which scripts can compare and users can look up.
pub fn status(code: Code, stable: &'static str, message: impl Into<String>) -> Status {
    let mut status = Status::new(code, message.into());
    status.metadata_mut().insert(
        "baton-code",
        tonic::metadata::MetadataValue::from_static(stable),
    );
    status
}

/// Whether a status has this stable code.
pub(crate) fn has_code(status: &Status, stable: &str) -> bool {
    let code = status.metadata().get("baton-code");
    code.is_some_and(|code| code == stable)
}

pub fn invalid(message: impl Into<String>) -> Status {
    status(Code::InvalidArgument, "E-INVALID", message)
}

/// The VM no longer has the revision on which a request is based.
pub fn changed_meanwhile(vm: &Name) -> Status {
    let message =
        format!("{vm} has changed since it was read; read it again, and repeat the change");
    status(Code::Aborted, "E-STALE", message)
}

/// Reports a missing object, and suggests a similar name.
pub fn not_found(state: &ClusterState, kind: &str, name: &str) -> Status {
    if let Some(node) = state.node_formerly_named(name).filter(|_| kind == "node") {
        let message = format!("there is no node {name}; it was renamed to {}", node.name);
        return status(Code::NotFound, "E-NOTFOUND", message);
    }
    status(
        Code::NotFound,
        "E-NOTFOUND",
        match meant(known(state, kind), name) {
            _ if name.is_empty() => {
                format!("the {kind} name is empty; try: clusterctl {kind} list")
            }
            Some(meant) => format!("there is no {kind} {name}; did you mean {meant}?"),
            None => format!("there is no {kind} {name}; try: clusterctl {kind} list"),
        },
    )
}

fn known(state: &ClusterState, kind: &str) -> Vec<String> {
    match kind {
        "image" => (state.images.iter())
            .filter(|(name, image)| !image.is_retired(name))
            .filter(|(name, _)| !cluster_model::access::is_private_image(name.as_str()))
            .map(|(name, _)| name.to_string())
            .collect(),
        "node" => state
            .nodes
            .values()
            .map(|node| node.name.to_string())
            .collect(),
        "vm" => state.vms.records().map(|vm| vm.name.to_string()).collect(),
        "volume" => state
            .volumes
            .values()
            .map(|volume| volume.name.to_string())
            .collect(),
        "remote" => state
            .remotes
            .peers
            .keys()
            .map(ToString::to_string)
            .collect(),
        "rule" => state.rules.keys().map(ToString::to_string).collect(),
        _ => Vec::new(),
    }
}

/// The known name that a misspelt one is closest to, if it is close at all.
fn meant(known: Vec<String>, name: &str) -> Option<String> {
    // No name is close to a longer text, and comparing would take time for each VM.
    if name.len() > 2 * cluster_model::ids::NAME_BYTES_MAX {
        return None;
    }
    let far = 1 + name.len() / 4;
    known
        .into_iter()
        .map(|candidate| (distance(&candidate, name), candidate))
        .filter(|&(distance, _)| distance <= far && distance < name.len())
        .min()
        .map(|(_, candidate)| candidate)
}

/// Computes the edit distance: insertions, deletions, substitutions and adjacent transpositions.
fn distance(one: &str, other: &str) -> usize {
    let (one, other): (Vec<char>, Vec<char>) = (one.chars().collect(), other.chars().collect());
    let mut before_last: Vec<usize> = Vec::new();
    let mut last: Vec<usize> = (0..=other.len()).collect();
    for (i, a) in one.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, b) in other.iter().enumerate() {
            let mut least = (last[j] + usize::from(a != b))
                .min(last[j + 1] + 1)
                .min(row[j] + 1);
            if i > 0 && j > 0 && *a == other[j - 1] && one[i - 1] == *b {
                least = least.min(before_last[j - 1] + 1);
            }
            row.push(least);
        }
        before_last = std::mem::replace(&mut last, row);
    }
    last[other.len()]
}

pub fn name(text: &str) -> Result<Name, Status> {
    Name::new(text).map_err(|error| bad_name(&error))
}

/// Reports an invalid name, and suggests a valid one.
fn bad_name(error: &NameError) -> Status {
    let message = match user_text::name::suggest(&error.text) {
        Some(name) => format!("{error}; did you mean {name}?"),
        None => error.to_string(),
    };
    status(Code::InvalidArgument, "E-NAME", message)
}

/// Converts a rejection to a status, with names in place of IDs.
pub fn rejected(state: &ClusterState, rejection: &Rejection) -> Status {
    if let Rejection::Unknown { kind, what } = rejection {
        return not_found(state, kind, what);
    }
    let (code, stable) = match rejection {
        Rejection::AlreadyInitialised(_) => (Code::AlreadyExists, "E-INITIALISED"),
        Rejection::NotInitialised => (Code::FailedPrecondition, "E-NOCLUSTER"),
        Rejection::NameTaken { .. } => (Code::AlreadyExists, "E-EXISTS"),
        Rejection::Unknown { .. } => (Code::NotFound, "E-NOTFOUND"),
        Rejection::BadSpec { .. } => (Code::InvalidArgument, "E-SPEC"),
        Rejection::BadSettings(_) => (Code::InvalidArgument, "E-SETTING"),
        Rejection::Stale { .. } | Rejection::ChangedMeanwhile => (Code::Aborted, "E-STALE"),
        Rejection::Owned { .. } => (Code::FailedPrecondition, "E-RUNNING"),
        Rejection::NotRunning { .. } | Rejection::NotDesired { .. } => {
            (Code::FailedPrecondition, "E-STOPPED")
        }
        Rejection::Held { .. } => (Code::FailedPrecondition, "E-HELD"),
        Rejection::NodeUnfit { .. } => (Code::FailedPrecondition, "E-NODE"),
        Rejection::NoRoom { .. } => (Code::ResourceExhausted, "E-ROOM"),
        Rejection::VolumeUnreachable { .. } => (Code::FailedPrecondition, "E-VOLUME"),
        Rejection::CpuDiffers { .. } | Rejection::CpuLacks { .. } => {
            (Code::FailedPrecondition, "E-CPU")
        }
        Rejection::VersionsDiffer { .. } => (Code::FailedPrecondition, "E-VERSION"),
        Rejection::SameNode { .. } => (Code::InvalidArgument, "E-SAMENODE"),
        Rejection::AlreadyMigrating { .. } => (Code::FailedPrecondition, "E-MIGRATING"),
        Rejection::TooManyMigrations { .. } => (Code::ResourceExhausted, "E-BUSY"),
        Rejection::MigrationState { .. } => (Code::FailedPrecondition, "E-MIGRATION"),
        Rejection::RenewalsUsedUp { .. } => (Code::FailedPrecondition, "E-CLAIM"),
        Rejection::OtherIncarnation { .. } => (Code::Aborted, "E-STALE"),
        Rejection::NodeInUse { .. } => (Code::FailedPrecondition, "E-NODE"),
        Rejection::VolumeInUse { .. } => (Code::FailedPrecondition, "E-VOLUME"),
        Rejection::DrainState { .. } => (Code::FailedPrecondition, "E-DRAIN"),
        Rejection::RuleForbids { .. } => (Code::FailedPrecondition, "E-RULE"),
        Rejection::BridgeMissing { .. } => (Code::NotFound, "E-BRIDGE"),
        Rejection::NoFence { .. } => (Code::FailedPrecondition, "E-FENCE"),
        Rejection::Exported { .. } => (Code::FailedPrecondition, "E-EXPORTED"),
        Rejection::Hypervisor { .. } => (Code::FailedPrecondition, "E-QEMU"),
        Rejection::HasSnapshots { .. } | Rejection::Saving { .. } => {
            (Code::FailedPrecondition, "E-SNAPSHOT")
        }
        Rejection::Remote { .. } | Rejection::RemoteBusy { .. } => {
            (Code::FailedPrecondition, "E-REMOTE")
        }
        Rejection::Quota { .. } => (Code::ResourceExhausted, "E-QUOTA"),
        Rejection::TokensUsedUp => (Code::ResourceExhausted, "E-TOKENS"),
        Rejection::Trust(refusal) => trust(refusal),
        Rejection::TooLarge { .. } => (Code::InvalidArgument, "E-LARGE"),
        Rejection::TooNew { .. } | Rejection::TooOld { .. } => {
            (Code::FailedPrecondition, "E-LEVEL")
        }
        Rejection::RequestTaken { .. } => (Code::AlreadyExists, "E-REQUEST"),
    };
    let mut words = rejection.in_words(state);
    if matches!(rejection, Rejection::NoRoom { .. }) {
        words.push_str("; choose another node, or free some capacity: clusterctl node list");
    }
    status(code, stable, words)
}

/// Like [`rejected`], for a change to a VM's definition, which needs capacity only to grow a running VM.
pub(super) fn redefinition_rejected(state: &ClusterState, rejection: &Rejection) -> Status {
    if !matches!(rejection, Rejection::NoRoom { .. }) {
        return rejected(state, rejection);
    }
    let message = format!(
        "{}; the amount needed is the addition with its overhead; migrate the VM first, or stop other VMs on its node; see: clusterctl node list",
        rejection.in_words(state)
    );
    status(Code::ResourceExhausted, "E-ROOM", message)
}

fn trust(refusal: &TrustRefusal) -> (Code, &'static str) {
    match refusal {
        TrustRefusal::JoinTokenWrong
        | TrustRefusal::JoinTokenExpired { .. }
        | TrustRefusal::JoinTokenUsed { .. }
        | TrustRefusal::JoinTokenForOther { .. } => (Code::PermissionDenied, "E-JOINTOKEN"),
        TrustRefusal::UnknownRoot { .. }
        | TrustRefusal::UnknownJoinToken { .. }
        | TrustRefusal::UnknownAccessToken { .. }
        | TrustRefusal::UnknownCluster { .. } => (Code::NotFound, "E-NOTFOUND"),
        TrustRefusal::AlreadyFounded
        | TrustRefusal::TokenIdTaken { .. }
        | TrustRefusal::JoinTokenStands { .. }
        | TrustRefusal::KeyTaken { .. }
        | TrustRefusal::ClusterNameTaken { .. }
        | TrustRefusal::RootTrustedAs { .. } => (Code::AlreadyExists, "E-EXISTS"),
        TrustRefusal::BadAuthority { .. }
        | TrustRefusal::BadTokenId { .. }
        | TrustRefusal::ExpiredAtOnce => (Code::InvalidArgument, "E-INVALID"),
        TrustRefusal::AuthorityMoved { .. } => (Code::Aborted, "E-STALE"),
        TrustRefusal::NotFounded | TrustRefusal::OnlyRoot => (Code::FailedPrecondition, "E-CA"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_addition_has_its_own_advice() {
        let rejection = Rejection::NoRoom {
            node: cluster_model::NodeId(3),
            what: "memory (MiB)".into(),
            needs: 3_598,
            free: 3_310,
        };
        let refused = redefinition_rejected(&ClusterState::default(), &rejection);
        let expected = "3310 free; the amount needed is the addition with its overhead; migrate";
        assert!(has_code(&refused, "E-ROOM"));
        assert!(refused.message().contains(expected), "{refused}");
    }

    #[test]
    fn only_similar_names_are_suggested() {
        let known = || vec!["web-1".to_owned(), "db-1".to_owned(), "n1".to_owned()];
        for (typed, expected) in [
            ("wbe-1", Some("web-1")),
            ("web1", Some("web-1")),
            ("bd-1", Some("db-1")),
            ("n9", Some("n1")),
            ("build-7", None),
            ("x", None),
        ] {
            assert_eq!(meant(known(), typed).as_deref(), expected, "{typed}");
        }
    }
}
