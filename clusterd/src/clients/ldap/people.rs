//! Finds a person's account by a typed name or by its permanent identifier, and tells whether it is disabled.

use super::connection::{ANY_OBJECT, Entry, equals};
use super::error::DirectoryError;
use super::tree::{Found, Layout, Tree, dns_name};

/// Excludes computers, contacts and trusts.
const DOMAIN_USERS: &str = "(sAMAccountType=805306368)";
const OTHER_USERS: &str = "(|(objectClass=person)(objectClass=inetOrgPerson)(objectClass=posixAccount)(objectClass=account))";
/// The attributes that identify an account for good, in order of preference.
const IDENTIFIERS: [&str; 3] = ["objectGUID", "entryUUID", "nsUniqueId"];
const DETAILS: [&str; 11] = [
    "sAMAccountName",
    "uid",
    "userAccountControl",
    "accountExpires",
    "msDS-UserAccountDisabled",
    "nsAccountLock",
    "pwdAccountLockedTime",
    "shadowExpire",
    "krbPrincipalExpiration",
    "krbPasswordExpiration",
    COMPUTED_FLAGS,
];

const COMPUTED_FLAGS: &str = "msDS-User-Account-Control-Computed";
/// The flag in [`COMPUTED_FLAGS`], which is also set if the password must be changed at the next sign-in.
const PASSWORD_EXPIRED: i64 = 0x80_0000;

/// The flag in `userAccountControl`.
const ACCOUNT_DISABLED: i64 = 2;
/// The `pwdAccountLockedTime` with which an administrator locks an OpenLDAP account.
const LOCKED_FOR_GOOD: &str = "000001010000Z";
/// Windows counts time from 1601, in units of 100 ns.
const WINDOWS_EPOCH_MS: i64 = -11_644_473_600_000;
const DAY_MS: i64 = 86_400_000;

/// A person's account.
#[derive(Debug)]
pub(crate) struct Person {
    pub(crate) dn: String,
    /// `ATTRIBUTE:HEX`, with one of [`IDENTIFIERS`].
    pub(crate) subject: String,
    pub(crate) login: String,
    /// The name in the member lists of POSIX groups.
    pub(crate) uid: Option<String>,
    is_switched_off: bool,
    expires_at_ms: Option<i64>,
    password_expires_at_ms: Option<i64>,
}

/// Looks up `user`, `DOMAIN\user` or `user@domain`.
pub(crate) async fn by_name(tree: &Tree, typed: &str) -> Result<Found<Person>, DirectoryError> {
    // Samba ends a value at a null character.
    if typed.contains(user_text::escape::is_control) {
        return Ok(Found::Nothing);
    }
    let filter = match tree.without_domain(typed).await? {
        name if name != typed => equals("sAMAccountName", name),
        _ => name_filter(&tree.layout, typed),
    };
    matching(tree, &filter).await
}

/// Looks up the account of a session. The subject of another kind of directory matches nothing.
pub(crate) async fn by_subject(
    tree: &Tree,
    subject: &str,
) -> Result<Found<Person>, DirectoryError> {
    match subject_filter(subject) {
        Some(filter) => matching(tree, &filter).await,
        None => Ok(Found::Nothing),
    }
}

/// Returns the subject of the account that a bind with this name uses. `None` if that account cannot be read, in which
/// case no sign-in finds it either.
pub(super) async fn subject_of_bind_name(
    tree: &Tree,
    name: &str,
) -> Result<Option<String>, DirectoryError> {
    const INSUFFICIENT_ACCESS: u32 = 50;
    if name.contains('=') {
        return match tree.connection.read(name, ANY_OBJECT, &IDENTIFIERS).await {
            Err(DirectoryError::Refused {
                code: INSUFFICIENT_ACCESS,
                ..
            }) => Ok(None),
            entry => Ok(entry?.as_ref().and_then(subject_of)),
        };
    }
    let bare = name.rsplit_once('\\').map_or(name, |(_, user)| user);
    let bare = bare.rsplit_once('@').map_or(bare, |(user, _)| user);
    // Active Directory prefers an explicit principal name to the implicit one of another account.
    let (base, filters) = match &tree.layout.domain {
        Some(domain) => (
            &domain.dn,
            [
                equals("userPrincipalName", name),
                equals("sAMAccountName", bare),
            ],
        ),
        None => (
            &tree.layout.base,
            [name_filter(&tree.layout, name), equals("uid", bare)],
        ),
    };
    for filter in filters {
        if let Found::One(entry) = tree.find_one(base, &filter, &IDENTIFIERS).await? {
            return Ok(subject_of(&entry));
        }
    }
    Ok(None)
}

pub(super) async fn matching(tree: &Tree, filter: &str) -> Result<Found<Person>, DirectoryError> {
    let layout = &tree.layout;
    let users = match layout.domain {
        Some(_) => DOMAIN_USERS,
        None => OTHER_USERS,
    };
    let filter = format!("(&{users}{filter})");
    let mut attributes: Vec<&str> = [&IDENTIFIERS[..], &DETAILS[..]].concat();
    if !attributes.contains(&layout.user_attribute.as_str()) {
        attributes.push(&layout.user_attribute);
    }
    let entry = match tree.find_one(&layout.base, &filter, &attributes).await? {
        Found::One(entry) => entry,
        Found::Nothing => return Ok(Found::Nothing),
        Found::Several => return Ok(Found::Several),
    };
    let person = Person::of(&entry, layout);
    if person.is_none() {
        let dn = entry.dn.as_str();
        tracing::warn!(dn, "cannot read an account's login name or entryUUID");
    }
    Ok(person.map_or(Found::Nothing, Found::One))
}

/// Matches every account that the name could denote, so that a search reveals an ambiguous one.
fn name_filter(layout: &Layout, typed: &str) -> String {
    let mut forms = equals(&layout.user_attribute, typed);
    if let Some((user, suffix)) = typed.rsplit_once('@') {
        let (attribute, domain_dn) = match &layout.domain {
            Some(domain) => {
                forms += &equals("userPrincipalName", typed);
                ("sAMAccountName", &domain.dn)
            }
            None => (layout.user_attribute.as_str(), &layout.base),
        };
        let is_own = !suffix.is_empty() && suffix.eq_ignore_ascii_case(&dns_name(domain_dn));
        if is_own && !user.is_empty() {
            forms += &equals(attribute, user);
        }
    }
    format!("(|{forms})")
}

fn subject_of(entry: &Entry) -> Option<String> {
    IDENTIFIERS.iter().find_map(|attribute| {
        let value = entry.values(attribute).first()?;
        Some(format!("{attribute}:{}", hex::encode(value)))
    })
}

fn subject_filter(subject: &str) -> Option<String> {
    let (attribute, value) = subject.split_once(':')?;
    let value = hex::decode(value).ok()?;
    (IDENTIFIERS.contains(&attribute)).then(|| equals(attribute, value))
}

impl Person {
    fn of(entry: &Entry, layout: &Layout) -> Option<Person> {
        let subject = subject_of(entry)?;
        let login = (entry.text(&layout.user_attribute)).or(entry.text("sAMAccountName"))?;
        let is_true = |name: &str| {
            entry
                .text(name)
                .is_some_and(|it| it.eq_ignore_ascii_case("true"))
        };
        let positive = |name: &str| entry.number(name).filter(|it| *it > 0);
        let expiries = [
            positive("accountExpires").map(|it| WINDOWS_EPOCH_MS + it / 10_000),
            positive("shadowExpire").map(|days| days.saturating_mul(DAY_MS)),
            entry.time_ms("krbPrincipalExpiration"),
        ];
        Some(Person {
            dn: entry.dn.clone(),
            subject,
            login: login.to_owned(),
            uid: entry.text("uid").map(str::to_owned),
            is_switched_off: entry.number("userAccountControl").unwrap_or(0) & ACCOUNT_DISABLED
                != 0
                || is_true("msDS-UserAccountDisabled")
                || is_true("nsAccountLock")
                || entry.text("pwdAccountLockedTime") == Some(LOCKED_FOR_GOOD),
            expires_at_ms: expiries.into_iter().flatten().min(),
            password_expires_at_ms: match entry.number(COMPUTED_FLAGS) {
                Some(flags) if flags & PASSWORD_EXPIRED != 0 => Some(0),
                _ => entry.time_ms("krbPasswordExpiration"),
            },
        })
    }

    pub(crate) fn must_change_password(&self, now_ms: u64) -> bool {
        self.password_expires_at_ms
            .is_some_and(|it| it <= now_ms as i64)
    }

    /// Whether the account is disabled or has expired. A lockout does not count, or anyone could end a person's sessions
    /// with wrong passwords.
    pub(crate) fn is_disabled(&self, now_ms: u64) -> bool {
        self.is_switched_off || self.expires_at_ms.is_some_and(|it| it <= now_ms as i64)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tree::Domain;
    use super::*;

    fn layout(user_attribute: &str, is_domain: bool) -> Layout {
        Layout {
            base: "OU=Staff,DC=Corp,DC=test".to_owned(),
            user_attribute: user_attribute.to_owned(),
            domain: is_domain.then(|| Domain {
                dn: "DC=Corp,DC=test".to_owned(),
                configuration_dn: String::new(),
            }),
        }
    }

    #[test]
    fn only_the_directorys_own_suffix_is_removed() {
        let (domain, other) = (layout("mail", true), layout("uid", false));
        for (layout, typed, forms) in [
            (&other, "ann", "(uid=ann)"),
            (&other, "ann@corp.TEST", "(uid=ann@corp.TEST)(uid=ann)"),
            (&other, "ann@x.test", "(uid=ann@x.test)"),
            (&other, "*)(", r"(uid=\2a\29\28)"),
            (
                &domain,
                "a@x.test",
                "(mail=a@x.test)(userPrincipalName=a@x.test)",
            ),
            (
                &domain,
                "a@corp.test",
                "(mail=a@corp.test)(userPrincipalName=a@corp.test)(sAMAccountName=a)",
            ),
        ] {
            assert_eq!(name_filter(layout, typed), format!("(|{forms})"));
        }
    }

    #[test]
    fn an_account_needs_an_identifier_that_finds_it_again() {
        let person = |attributes: &[(&str, &str)]| {
            Person::of(&Entry::of("uid=ann", attributes), &layout("uid", false))
        };
        let ann = person(&[("UID", "Ann"), ("entryuuid", "12-ab")]).unwrap();
        assert_eq!(ann.login, "Ann");
        assert_eq!(subject_filter(&ann.subject).unwrap(), "(entryUUID=12-ab)");
        assert!(person(&[("uid", "ann")]).is_none());
        assert_eq!(subject_filter("uid:616e6e"), None);
    }

    #[test]
    fn each_servers_way_to_disable_an_account_is_known() {
        // 2024-01-01, which is day 19,723.
        let now_ms = 1_704_067_200_000;
        for (attribute, value, is_disabled) in [
            ("userAccountControl", "512", false),
            ("userAccountControl", "514", true),
            ("accountExpires", "0", false),
            ("accountExpires", "9223372036854775807", false),
            ("accountExpires", "133485408000000000", true),
            ("accountExpires", "133485408010000000", false),
            ("nsAccountLock", "TRUE", true),
            ("nsAccountLock", "false", false),
            ("pwdAccountLockedTime", "000001010000Z", true),
            ("pwdAccountLockedTime", "20231231235900Z", false),
            ("krbPrincipalExpiration", "20240101000000Z", true),
            ("krbPrincipalExpiration", "20240101000001Z", false),
            ("krbPrincipalExpiration", "19700101000000Z", false),
            ("krbPasswordExpiration", "20230101000000Z", false),
            ("shadowExpire", "-1", false),
            ("shadowExpire", "19723", true),
            ("shadowExpire", "19724", false),
        ] {
            let entry = Entry::of("", &[("uid", "a"), ("entryUUID", "1"), (attribute, value)]);
            let person = Person::of(&entry, &layout("uid", false)).unwrap();
            assert_eq!(
                person.is_disabled(now_ms),
                is_disabled,
                "{attribute} {value}"
            );
        }
    }

    #[test]
    fn an_expired_password_is_recognized() {
        for (attribute, value, expected) in [
            (COMPUTED_FLAGS, "8388608", true),
            (COMPUTED_FLAGS, "16", false),
            ("krbPasswordExpiration", "20231231235959Z", true),
            ("krbPasswordExpiration", "20240102000000Z", false),
        ] {
            let entry = Entry::of("", &[("uid", "a"), ("entryUUID", "1"), (attribute, value)]);
            let person = Person::of(&entry, &layout("uid", false)).unwrap();
            assert_eq!(
                person.must_change_password(1_704_067_200_000),
                expected,
                "{value}"
            );
        }
    }
}
