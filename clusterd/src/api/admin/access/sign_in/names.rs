//! Derives the name under which a person appears in tokens, events and the audit log.

use cluster_model::access::Sha256;
use cluster_model::replicated::state::sign_in::Realm;
use cluster_model::{ClusterState, Name};
use tonic::Status;

use crate::api::admin::error::invalid;

const NAME_BYTES_MAX: usize = 63;
/// The length of the hash that tells people with similar names apart, in hex digits.
const SUFFIX_DIGITS: usize = 10;
const DIRECTORY_PREFIX: &str = "ldap-";
const OIDC_PREFIX: &str = "sso-";

/// Parses the name of a local user.
pub(in crate::api::admin::access) fn local(text: &str) -> Result<String, Status> {
    let name = text.trim().to_ascii_lowercase();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    if name.len() > NAME_BYTES_MAX
        || !name.starts_with(|c: char| c.is_ascii_alphanumeric())
        || !name.chars().all(is_plain)
    {
        return Err(invalid(format!(
            "a user's name has up to {NAME_BYTES_MAX} letters, digits, dots, hyphens and underscores, and starts with a letter or digit"
        )));
    }
    if name.starts_with(DIRECTORY_PREFIX) || name.starts_with(OIDC_PREFIX) {
        return Err(invalid(format!(
            "names that start with {DIRECTORY_PREFIX} or {OIDC_PREFIX} are reserved for directory and OIDC users"
        )));
    }
    Ok(name)
}

/// Returns a person's name, and the identity for which it must be reserved. A name gets a hash of the identity if it
/// had to be changed, or if it belongs to someone else.
pub(super) fn of(
    state: &ClusterState,
    realm: Realm,
    subject: &str,
    login: &str,
) -> Result<(Name, Option<Sha256>), Status> {
    let (prefix, is_external) = match realm {
        Realm::Directory => (DIRECTORY_PREFIX, true),
        Realm::Oidc => (OIDC_PREFIX, true),
        Realm::Local | Realm::Token | Realm::Socket => ("", false),
    };
    let identity = Sha256(proto::tls::sha256(format!("{prefix}:{subject}").as_bytes()));
    let wanted = format!("{prefix}{}", login.to_ascii_lowercase());
    let hashed = hashed(&wanted, &identity)?;
    // A name that only looks hashed could be another person's.
    let looks_hashed = wanted.rsplit('-').next().is_some_and(|last| {
        last.len() == SUFFIX_DIGITS && last.bytes().all(|it| it.is_ascii_hexdigit())
    });
    Ok(match Name::new(wanted).ok().filter(|_| !looks_hashed) {
        Some(name) if !is_external => (name, None),
        Some(name) if state.may_claim_name(&name, &identity) => (name, Some(identity)),
        _ => (hashed, None),
    })
}

fn hashed(wanted: &str, identity: &Sha256) -> Result<Name, Status> {
    let words = wanted.split(|c: char| !c.is_ascii_alphanumeric());
    let mut stem = words
        .filter(|it| !it.is_empty())
        .collect::<Vec<_>>()
        .join("-");
    stem.truncate(NAME_BYTES_MAX - SUFFIX_DIGITS - 1);
    let stem = Some(stem.trim_end_matches('-')).filter(|it| !it.is_empty());
    let suffix = hex::encode(&identity.0[..SUFFIX_DIGITS / 2]);
    crate::api::admin::error::name(&format!("{}-{suffix}", stem.unwrap_or("user")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn different_people_never_share_a_name() {
        let mut state = ClusterState::default();
        let long = "a".repeat(99);
        let logins = [
            "ann", "Ann", "Иван", "田中", "ann.lee", "ann_lee", "ann-lee", "", &long, &long,
        ];
        let mut names = BTreeSet::new();
        for (subject, login) in logins.iter().enumerate() {
            let subject = subject.to_string();
            let (name, identity) = of(&state, Realm::Oidc, &subject, login).unwrap();
            (state.sign_in.names).extend(identity.map(|it| (name.clone(), it)));
            assert_eq!(of(&state, Realm::Oidc, &subject, login).unwrap().0, name);
            assert!(names.insert(name.to_string()), "{name}");
        }
        assert!(names.contains("sso-ann") && names.contains("sso-ann-lee"));
        for taken in &names {
            let login = taken.trim_start_matches(OIDC_PREFIX);
            let (name, _) = of(&state, Realm::Oidc, "impostor", login).unwrap();
            assert!(!names.contains(name.as_str()), "{name}");
        }
    }

    #[test]
    fn local_names_ignore_case_and_cannot_imitate_other_realms() {
        assert_eq!(local(" Ann.Lee ").unwrap(), "ann.lee");
        for refused in [
            "",
            "-a",
            "a b",
            "a@b",
            "CORP\\ann",
            "sso-ann",
            "LDAP-ann",
            "Иван",
        ] {
            assert!(local(refused).is_err(), "{refused}");
        }
    }
}
