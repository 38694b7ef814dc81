//! Finds the expiring certificates in the replicated state. The cluster's own root has the alert `root-ends`.

use cluster_model::ClusterState;

use super::{Fault, Validity};

/// Lists the certificates that expire soon or have expired.
pub(crate) fn expiring_in_state(state: &ClusterState, now_ms: u64) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut add = |subject: &str, validity: Option<Validity>, remedy: &str| {
        let expiring = validity.filter(|it| it.ends_soon(now_ms));
        faults.extend(expiring.map(|it| Fault::expiry(subject, it.ends_at_ms, now_ms, remedy)));
    };
    // The leader replaces the issuing CA long before the warning begins.
    let issuing = state.trust.authority.as_ref().map(|authority| Validity {
        starts_at_ms: 0,
        ends_at_ms: authority.issuing.ends_at_ms,
    });
    add(
        "the issuing CA",
        issuing,
        "it was not renewed automatically, so run: clusterctl cluster ca rotate",
    );
    if let Some(directory) = &state.sign_in.directory {
        add(
            "the directory's CA",
            Validity::of_authorities(&directory.ca_pem),
            "store the current one with: clusterctl auth directory set",
        );
    }
    if let Some(oidc) = &state.sign_in.oidc {
        add(
            "the OIDC provider's CA",
            Validity::of_authorities(&oidc.ca_pem),
            "store the current one with: clusterctl auth oidc set",
        );
    }
    for volume in state.volumes.values() {
        add(
            &format!("the TLS CA of volume {}", volume.name),
            volume.tls_ca.as_deref().and_then(Validity::of_authorities),
            "renew the server's certificate, then run: clusterctl volume set NAME --url URL --tls-ca FILE",
        );
    }
    for (name, cluster) in &state.trust.clusters {
        add(
            &format!("the root CA of trusted cluster {name}"),
            Validity::of_authorities(&cluster.root_pem),
            "rotate that cluster's root, then run `clusterctl cluster trust remove` and `add` here",
        );
    }
    for (name, peer) in &state.remotes.peers {
        add(
            &format!("the root CA of remote {name}"),
            Validity::of_authorities(&peer.identity.roots.join("\n")),
            "run on that cluster: clusterctl cluster ca rotate --root",
        );
    }
    faults
}

#[cfg(test)]
mod tests {
    use cluster_model::Name;
    use cluster_model::access::{Sha256, TrustedCluster};

    use super::*;
    use crate::base::faults::tests::{DAY_MS, YEAR_2030_MS, certificate};

    #[test]
    fn only_the_expiring_root_is_listed() {
        let mut state = ClusterState::default();
        for (name, until) in [("old", 2030), ("new", 2040)] {
            let cluster = TrustedCluster {
                root_pem: certificate(2020, until).0,
                fingerprint: Sha256([0; 32]),
            };
            (state.trust.clusters).insert(Name::new(name).unwrap(), cluster);
        }
        let faults = expiring_in_state(&state, YEAR_2030_MS - DAY_MS);
        let subjects = Vec::from_iter(faults.iter().map(|it| it.subject.as_str()));
        assert_eq!(subjects, ["the root CA of trusted cluster old"]);
    }
}
