//! The messages of rejections as levels 0 to 2 store them, in audit records and hold reasons.
//!
//! Never change these texts: old log entries would replay to a different state.

use super::Rejection;
use crate::access::TrustRefusal;
use crate::replicated::settings::SettingsError;

pub(super) fn message(rejection: &Rejection) -> String {
    match rejection {
        Rejection::AlreadyInitialised(name) => {
            format!("this node already belongs to the cluster `{name}`")
        }
        Rejection::NotInitialised => {
            "there is no cluster yet; try: clusterctl cluster init".to_owned()
        }
        Rejection::NameTaken { kind, name } => {
            format!("there is a {kind} named `{name}` already; choose another name")
        }
        Rejection::Unknown { kind, what } => {
            format!("there is no {kind} {what}; try: clusterctl {kind} list")
        }
        Rejection::BadSpec { field, problem } => format!("{field}: {problem}"),
        // Does not occur below level 3.
        Rejection::BridgeMissing { .. } => rejection.to_string(),
        Rejection::BadSettings(error) => settings(error),
        Rejection::Stale {
            vm,
            owner,
            token,
            expected,
        } => format!(
            "{vm} is owned by {} under {token}, not as you believe ({expected}); look again: clusterctl vm show",
            owner.map_or("nobody".to_owned(), |node| node.to_string())
        ),
        Rejection::Owned { vm, owner } => {
            format!("{vm} is on {owner}; stop it first: clusterctl vm stop")
        }
        Rejection::NotRunning { vm } => {
            format!("{vm} does not run; start it first: clusterctl vm start")
        }
        Rejection::NotDesired { vm } => {
            format!("{vm} should be stopped; to run it: clusterctl vm start")
        }
        Rejection::Held { vm, reason } => {
            format!("{vm} is held: {reason}; to try again: clusterctl vm start")
        }
        Rejection::NodeUnfit { node, reason } => format!("{node} takes no machines: {reason}"),
        Rejection::Hypervisor { vm, node, why } => format!("{node} cannot take {vm}: {why}"),
        Rejection::Saving { vm } => format!(
            "the memory of {vm} is being saved for a snapshot; ask again when that is taken"
        ),
        Rejection::NoRoom {
            node,
            what,
            needs,
            free,
        } => format!("{node} has no room: it needs {needs} of {what}, {free} is free"),
        Rejection::VolumeUnreachable { node, volume } => format!(
            "{node} does not reach volume `{volume}`; choose a node that does (clusterctl volume list), or move its disks along: --with-storage"
        ),
        Rejection::CpuDiffers {
            from,
            to,
            ours,
            theirs,
        } => format!(
            "{to} has a CPU of {theirs}, {from} of {ours}: a running machine cannot move between makers; stop it and start it there"
        ),
        Rejection::CpuLacks { vm, node, lacks } => format!(
            "the CPU of {node} lacks what the guest of {vm} was told of when it started ({lacks}): move it to a node that has that, or stop it and start it there"
        ),
        Rejection::VersionsDiffer {
            from,
            to,
            ours,
            theirs,
        } => format!(
            "{to} runs an older Baton ({theirs}) that does not read what {from} ({ours}) sends; upgrade it first"
        ),
        Rejection::SameNode { vm, node } => {
            format!("{vm} is on {node} already; choose another node with --to")
        }
        Rejection::AlreadyMigrating { vm, migration } => format!(
            "{vm} is already migrating ({migration}); wait for it, or: clusterctl migration cancel {migration}"
        ),
        Rejection::TooManyMigrations {
            node,
            direction,
            running,
            max,
        } => format!(
            "{node} has {running} of {max} migrations {direction} under way; it waits in the queue"
        ),
        Rejection::MigrationState {
            migration,
            is,
            cannot,
        } => format!("{migration} is {is}, so {cannot}"),
        Rejection::RenewalsUsedUp { migration, tries } => format!(
            "{migration}: the destination's storage did not acknowledge {tries} claims; the migration must be aborted"
        ),
        Rejection::OtherIncarnation { node } => {
            format!("{node} registered anew since; look again: clusterctl node show")
        }
        Rejection::NodeInUse { node, reason } => format!("{node} {reason}"),
        Rejection::VolumeInUse { volume, vms } => format!(
            "volume `{volume}` carries disks of {vms}; delete them first: clusterctl vm delete, image delete"
        ),
        Rejection::DrainState { node, is, hint } => format!("{node} is {is}; {hint}"),
        Rejection::RuleForbids { rule, vm, node } => {
            format!("rule `{rule}` keeps {vm} off {node}; change the rule, or choose another node")
        }
        Rejection::NoFence { vm } => format!(
            "{vm} lies on a volume of fence class none: its lost owner cannot be stopped from writing; make sure that its host is off, then: clusterctl node confirm-off (for this machine alone: clusterctl vm start)"
        ),
        Rejection::Exported { vm } => format!(
            "the disks of {vm} are being served to programs; stop it first: clusterctl vm stop"
        ),
        Rejection::HasSnapshots { vm } => format!(
            "{vm} has snapshots, which do not go along with its disks; delete them first (clusterctl vm snapshot list), or move it without its disks"
        ),
        Rejection::Remote { problem } | Rejection::RemoteBusy { problem } => problem.clone(),
        Rejection::TokensUsedUp => {
            "all 2^30 fencing tokens were granted; restore into a new cluster".to_owned()
        }
        Rejection::Trust(error) => trust(error),
        Rejection::TooNew { needs, level } => format!(
            "this takes level {needs}, and the cluster works at level {level} until every node has a clusterd for it and that is finalized; look: clusterctl cluster upgrade status"
        ),
        Rejection::TooOld { node, level } => format!(
            "{node} cannot work at level {level}: its clusterd is too old, or not heard of yet; upgrade it first"
        ),
        Rejection::RequestTaken { request } => format!(
            "the request id `{}` was used for another request before; ask again under a new one",
            request.0
        ),
        Rejection::TooLarge { what, max } => format!("{what} is over its bound of {max}"),
    }
}

fn settings(
    SettingsError {
        setting,
        value,
        must,
    }: &SettingsError,
) -> String {
    format!("{setting} = {value} cannot be: {must}")
}

fn trust(refusal: &TrustRefusal) -> String {
    match refusal {
TrustRefusal::NotFounded => "the cluster has no certificate authority; try: clusterctl cluster init".to_owned(),
TrustRefusal::AlreadyFounded => "the cluster has a certificate authority already; to change it: clusterctl cluster ca rotate".to_owned(),
TrustRefusal::BadAuthority { problem } => format!("the certificate authority cannot be so: {problem}"),
TrustRefusal::AuthorityMoved { expected, is } => format!("the issuing CA is of generation {is}, not {expected}: it was rotated meanwhile; look: clusterctl cluster ca show"),
TrustRefusal::UnknownRoot { fingerprint } => format!("no trusted root has the fingerprint {fingerprint}; look: clusterctl cluster ca show"),
TrustRefusal::OnlyRoot => "this is the only root, every certificate leads to it; make a new one first: clusterctl cluster ca rotate --root".to_owned(),
TrustRefusal::BadTokenId { max } => format!("a token's id has 1 to {max} letters, digits, '-' and '_'"),
TrustRefusal::TokenIdTaken { id } => format!("there is another token with the id {id}; draw a new id and try again"),
TrustRefusal::ExpiredAtOnce => "the token would be worth nothing from the start; give it a longer time: --ttl".to_owned(),
TrustRefusal::JoinTokenStands { node, id } => format!("a join token for `{node}` stands already; use it, or revoke it first: clusterctl join-tokens revoke {id}"),
TrustRefusal::UnknownJoinToken { id } => format!("there is no join token {id}; try: clusterctl join-tokens list"),
TrustRefusal::JoinTokenWrong => "this join token lets nobody in; have another one made on a member: clusterctl node add".to_owned(),
TrustRefusal::JoinTokenExpired { node } => format!("the join token for `{node}` has expired; have another one made on a member: clusterctl node add {node}"),
TrustRefusal::JoinTokenUsed { node } => format!("the join token for `{node}` was used already; if that was not you, remove the node (clusterctl node remove {node}) and have another token made"),
TrustRefusal::JoinTokenForOther { node, name } => format!("the join token is for the node `{node}`, not for `{name}`; join as `{node}`"),
TrustRefusal::KeyTaken { node } => format!("this key is that of the node `{node}` already; remove the key files that were copied here, and join again"),
TrustRefusal::UnknownAccessToken { id } => format!("there is no access token {id}; try: clusterctl token list"),
TrustRefusal::ClusterNameTaken { name } => format!("another cluster is trusted as `{name}`; choose another name, or first: clusterctl cluster trust remove {name}"),
TrustRefusal::RootTrustedAs { name } => format!("that root is trusted as the cluster `{name}` already"),
TrustRefusal::UnknownCluster { name } => format!("no cluster is trusted as `{name}`; try: clusterctl cluster trust list"),
}
}
