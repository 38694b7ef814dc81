//! The DNS names and IP addresses in a node's certificate, by which browsers and stock clients verify it.

use cluster_model::Node;
use rustls::pki_types::ServerName;

/// The limit on `tls-names`.
pub const EXTRA_NAMES_MAX: usize = 16;

/// Whether a certificate can have this name.
pub fn is_valid(name: &str) -> bool {
    ServerName::try_from(name).is_ok() && !name.ends_with('.')
}

/// The names that every node has: its advertised host and its own name.
pub fn basic(name: &str, address: &str) -> Vec<String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    valid([host.trim_matches(['[', ']']).trim_end_matches('.'), name])
}

/// The names that `node` gets when it asks for `extra` ones. A learner gets none of those, because it could pose as
/// another host to anyone who trusts the cluster's root. A voter holds the issuing key anyway.
pub fn of(node: &Node, extra: &[String]) -> Vec<String> {
    let allowed = if node.role.may_lead() {
        EXTRA_NAMES_MAX
    } else {
        0
    };
    let basic = basic(node.name.as_str(), &node.address);
    valid(
        basic
            .iter()
            .chain(extra.iter().take(allowed))
            .map(String::as_str),
    )
}

fn valid<'n>(names: impl IntoIterator<Item = &'n str>) -> Vec<String> {
    let names = names.into_iter().filter(|name| is_valid(name));
    let mut names: Vec<String> = names.map(str::to_ascii_lowercase).collect();
    names.sort();
    names.dedup();
    names
}

/// Whether the first certificate of a chain has all of `names`.
pub fn are_in(chain_pem: &str, names: &[String]) -> bool {
    let chain = proto::tls::certificates(chain_pem).unwrap_or_default();
    let leaf = chain.first().map(webpki::EndEntityCert::try_from);
    let Some(Ok(leaf)) = leaf else { return false };
    let mut names = names
        .iter()
        .flat_map(|name| ServerName::try_from(name.as_str()));
    names.all(|name| leaf.verify_is_valid_for_subject_name(&name).is_ok())
}

#[cfg(test)]
mod tests {
    use cluster_model::{NodeId, NodeRole};

    use super::*;
    use crate::resources::certificates::RecoveryKey;
    use crate::resources::certificates::authority::{PublicKey, RootKey, identity, new_key};

    #[test]
    fn certificate_has_host_and_identity() {
        let root = RootKey::make(&RecoveryKey::new().unwrap(), 1).unwrap();
        let issuing = root.issue(1, NodeId(1), 1).unwrap();
        let node = identity("c", NodeId(1), NodeRole::Voter);
        let key = PublicKey::of(&new_key().unwrap()).unwrap();
        for (address, host) in [
            ("10.0.0.1:7440", "10.0.0.1"),
            ("[fd00::1]:7440", "fd00::1"),
            ("N1.Example.com.:7440", "n1.example.com"),
        ] {
            let certified = issuing
                .certify_named(&node, &basic("n1", address), &key, 1)
                .unwrap();
            assert!(
                are_in(&certified.chain_pem, &[host.into(), "n1".into()]),
                "{address}"
            );
            assert!(!are_in(&certified.chain_pem, &["n2".into()]));
            let chain = proto::tls::certificates(&certified.chain_pem).unwrap();
            assert_eq!(proto::tls::Identity::of(&chain[0]).unwrap(), node);
        }
    }
}
