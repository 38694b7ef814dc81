//! Derives a person's name, groups and access from the claims of a verified ID token.

use cluster_model::replicated::state::sign_in::{Grant, OidcProvider};
use serde_json::Value;

use super::error::OidcError;
use crate::error::quoted;

/// The claims that can hold the login name, in order of preference. AD FS sends only the last two.
const USER_CLAIMS: [&str; 4] = ["preferred_username", "email", "upn", "unique_name"];
/// OpenID Connect allows 255 characters.
const SUBJECT_BYTES_MAX: usize = 1_024;
/// Names in one log line. A token can have hundreds of groups.
const LOGGED_NAMES_MAX: usize = 64;

/// A person who may sign in.
#[derive(Debug, PartialEq, Eq)]
pub struct OidcUser {
    /// The issuer and `sub`, which together identify the person permanently.
    pub subject: String,
    /// The name to show.
    pub login: String,
    /// The access that the person's groups give.
    pub grant: Grant,
}

/// The claims about one person, as one provider's settings interpret them.
pub struct Claims<'p> {
    pub provider: &'p OidcProvider,
    pub values: Value,
}

impl Claims<'_> {
    fn groups_claim(&self) -> &str {
        match self.provider.groups_claim.as_str() {
            "" => "groups",
            name => name,
        }
    }

    /// Returns `None` if the claim is absent. It is a key, or a dotted path such as `realm_access.roles`.
    fn groups(&self) -> Option<Vec<&str>> {
        let name = self.groups_claim();
        let nested = || (name.split('.')).try_fold(&self.values, |value, key| value.get(key));
        match self.values.get(name).or_else(nested)? {
            Value::Array(groups) => Some(groups.iter().filter_map(Value::as_str).collect()),
            // AD FS sends a single group as a string.
            Value::String(group) => Some(vec![group.as_str()]),
            // Zitadel sends roles as the keys of an object.
            Value::Object(roles) => Some(roles.keys().map(String::as_str).collect()),
            Value::Null | Value::Bool(_) | Value::Number(_) => None,
        }
    }

    /// Whether Entra ID has replaced the groups by a reference to another service, as it does above 200 groups.
    fn omits_groups(&self) -> bool {
        let name = self.groups_claim();
        let is_referenced = self.values["_claim_names"].get(name).is_some();
        let is_flagged = name == "groups" && self.values.get("hasgroups").is_some();
        self.groups().is_none() && (is_referenced || is_flagged)
    }

    pub(crate) fn lacks_groups(&self) -> bool {
        self.groups().is_none() && !self.omits_groups()
    }

    pub fn login(&self) -> Option<&str> {
        let text = |key: &str| self.values.get(key)?.as_str().filter(|it| !it.is_empty());
        match self.provider.user_claim.as_str() {
            "" => USER_CLAIMS.into_iter().find_map(text),
            key => text(key),
        }
    }

    /// Describes the groups for the log, or else the claims that the provider sent instead.
    pub fn describe_groups(&self) -> String {
        let list = |names: Vec<&str>| {
            let shown: Vec<_> = names
                .iter()
                .take(LOGGED_NAMES_MAX)
                .map(|it| quoted(it))
                .collect();
            format!("{} in all: {}", names.len(), shown.join(", "))
        };
        self.groups().map(list).unwrap_or_else(|| {
            let keys = self.values.as_object().into_iter().flat_map(|it| it.keys());
            let claims = list(keys.map(String::as_str).collect());
            format!("no claim {}; claims: {claims}", quoted(self.groups_claim()))
        })
    }

    pub fn user(&self) -> Result<OidcUser, OidcError> {
        let subject = self.values["sub"].as_str().unwrap_or_default();
        if !(1..=SUBJECT_BYTES_MAX).contains(&subject.len()) {
            let cause = "the ID token's subject is empty or too long";
            return Err(OidcError::Unusable(cause.into()));
        }
        let login = self.login().unwrap_or(subject);
        if self.omits_groups() {
            return Err(OidcError::TooManyGroups(quoted(login)));
        }
        let own = self.groups().unwrap_or_default();
        // Keycloak writes a top-level group as `/admins`. A nested one, `/other/admins`, is a different group.
        let is_member = |group: &str| {
            (own.iter()).any(|it| *it == group || it.strip_prefix('/') == Some(group))
        };
        let matching = (self.provider.groups.iter()).filter(|it| is_member(&it.group));
        let grant = Grant::combine(matching.map(|it| &it.grant));
        Ok(OidcUser {
            subject: format!("{} {subject}", self.provider.issuer),
            login: login.to_owned(),
            grant: grant.ok_or_else(|| OidcError::NoRole(quoted(login)))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use cluster_model::access::Role::{Admin, Viewer};
    use serde_json::json;

    use super::*;
    use crate::session::oidc::OidcConfig;

    fn provider(groups_claim: &str) -> OidcProvider {
        let table = json!({
            "issuer": "https://id.example", "client-id": "baton", "groups-claim": groups_claim,
            "admin-groups": ["admins", "/it/ops"], "viewer-groups": ["staff"],
        });
        let config: OidcConfig = serde_json::from_value(table).unwrap();
        config.provider().unwrap()
    }

    fn user(groups_claim: &str, mut values: Value) -> Result<OidcUser, OidcError> {
        values["sub"] = "u1".into();
        let provider = &provider(groups_claim);
        Claims { provider, values }.user()
    }

    #[test]
    fn the_highest_mapped_group_decides_the_role() {
        let (path, url) = ("realm.roles", "https://a.example/groups");
        for (key, claims, role) in [
            ("", json!({"groups": ["staff", "admins"]}), Some(Admin)),
            ("", json!({"groups": "staff"}), Some(Viewer)),
            ("", json!({"groups": ["Admins", "admins2"]}), None),
            ("", json!({"roles": ["admins"]}), None),
            ("", json!({"groups": ["/admins"]}), Some(Admin)),
            ("", json!({"groups": ["/it/ops"]}), Some(Admin)),
            ("", json!({"groups": ["/other/admins", "/admins/a"]}), None),
            ("", json!({"groups": ["//admins", "ops", "it/ops"]}), None),
            (
                "",
                json!({"groups": {"staff": {"admins": "a"}}}),
                Some(Viewer),
            ),
            (path, json!({"realm": {"roles": ["admins"]}}), Some(Admin)),
            (url, json!({url: ["staff"]}), Some(Viewer)),
        ] {
            let found = user(key, claims.clone()).ok().map(|it| it.grant.role);
            assert_eq!(found, role, "{claims}");
        }
    }

    #[test]
    fn omitted_groups_are_reported_unless_another_claim_is_used() {
        let claims = json!({"upn": "ann", "_claim_names": {"groups": "src1"}, "roles": ["staff"]});
        let error = OidcError::TooManyGroups("`ann`".into());
        assert_eq!(user("groups", claims.clone()), Err(error));
        let ann = user("roles", claims).unwrap();
        assert_eq!(
            (&*ann.subject, &*ann.login),
            ("https://id.example u1", "ann")
        );
    }

    #[test]
    fn the_log_names_the_groups_or_the_other_claims() {
        let provider = &provider("groups");
        let describe = |values| Claims { provider, values }.describe_groups();
        assert_eq!(describe(json!({"groups": ["a\n"]})), "1 in all: `a\\n`");
        let absent = "no claim `groups`; claims: 1 in all: `role`";
        assert_eq!(describe(json!({"role": "a"})), absent);
    }
}
