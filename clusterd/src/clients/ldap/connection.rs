//! Binds and searches on one server, each within a time limit. Referrals are ignored, so no password follows one.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use ldap3::asn1::{TagClass, parse_tag};
use ldap3::controls::RawControl;
use ldap3::{Ldap, Scope, SearchEntry, SearchOptions};
use rustls::ClientConfig;
use tokio::task::JoinSet;

use super::error::{DirectoryError, answer, within};
use super::server::Server;

/// The delay that a silent server adds before the next one is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const ANY_OBJECT: &str = "(objectClass=*)";
pub(super) const NO_ATTRIBUTES: &[&str] = &["1.1"];

// The result codes of RFC 4511, appendix A.
const SUCCESS: u32 = 0;
const SIZE_LIMIT_EXCEEDED: u32 = 4;
/// A referral, no such object, or an invalid name.
const ABSENT: [u32; 3] = [10, 32, 34];
/// Invalid credentials, and the codes with which some servers report a locked, disabled or passwordless account.
const ACCOUNT_REFUSED: [u32; 4] = [49, 19, 48, 53];

/// The control with which 389 Directory Server marks a password that has expired or was reset.
const PASSWORD_EXPIRED: &str = "2.16.840.1.113730.3.4.4";
/// The control of draft-behera-ldap-password-policy, which a server sends only on request.
const PASSWORD_POLICY: &str = "1.3.6.1.4.1.42.2.27.8.5.1";

pub(crate) struct Connection {
    ldap: Ldap,
    /// Owns the socket, and closes it when dropped.
    _driver: JoinSet<()>,
}

/// The verdict on a password.
pub(crate) enum Bind {
    Accepted,
    /// The password is right, but is good only for setting a new one.
    MustChangePassword,
    /// With the server's answer.
    Refused(String),
}

/// An object of the directory.
#[derive(Debug, Default)]
pub(super) struct Entry {
    pub(super) dn: String,
    /// By name in lower case.
    attributes: BTreeMap<String, Vec<Vec<u8>>>,
}

impl Connection {
    pub(super) async fn open(
        server: &Server,
        tls: Arc<ClientConfig>,
    ) -> Result<Connection, DirectoryError> {
        let (socket, ldap) = within(CONNECT_TIMEOUT, server.connect(tls)).await?;
        let mut driver = JoinSet::new();
        driver.spawn(async move {
            if let Err(error) = socket.drive().await {
                tracing::debug!(%error, "a connection to the directory failed");
            }
        });
        Ok(Connection {
            ldap,
            _driver: driver,
        })
    }

    pub(crate) async fn bind(&self, name: &str, password: &str) -> Result<Bind, DirectoryError> {
        if could_be_anonymous(name, password) {
            return Ok(Bind::Refused("the name or password is empty".to_owned()));
        }
        self.send_bind(name, password).await
    }

    pub(super) async fn bind_anonymously(&self) -> Result<Bind, DirectoryError> {
        self.send_bind("", "").await
    }

    async fn send_bind(&self, name: &str, password: &str) -> Result<Bind, DirectoryError> {
        let mut ldap = self.ldap.clone();
        request(async move {
            ldap.with_controls(RawControl {
                ctype: PASSWORD_POLICY.to_owned(),
                crit: false,
                val: None,
            });
            let result = ldap.simple_bind(name, password).await?;
            let must_change = result.ctrls.iter().any(|it| demands_new_password(&it.1));
            match result.rc {
                SUCCESS if must_change => Ok(Bind::MustChangePassword),
                SUCCESS => Ok(Bind::Accepted),
                code if ACCOUNT_REFUSED.contains(&code) => Ok(Bind::Refused(answer(&result))),
                _ => Err(DirectoryError::from(result)),
            }
        })
        .await
    }

    /// Returns the matching objects, or `None` if there are more than `count_max` or than the server returns.
    pub(super) async fn search(
        &self,
        (base, scope): (&str, Scope),
        filter: &str,
        attributes: &[&str],
        count_max: u16,
    ) -> Result<Option<Vec<Entry>>, DirectoryError> {
        let mut ldap = self.ldap.clone();
        // The extra entry reveals an excess even if the server reports none.
        ldap.with_search_options(SearchOptions::new().sizelimit(i32::from(count_max) + 1));
        let attributes: Vec<String> = attributes.iter().map(|it| (*it).to_owned()).collect();
        request(async move {
            let found = ldap.search(base, scope, filter, attributes).await?;
            match found.1.rc {
                SUCCESS if found.0.len() <= usize::from(count_max) => {
                    let entries = found.0.into_iter().map(SearchEntry::construct);
                    Ok(Some(entries.map(Entry::from).collect::<Vec<_>>()))
                }
                SUCCESS | SIZE_LIMIT_EXCEEDED => Ok(None),
                _ => Err(DirectoryError::from(found.1)),
            }
        })
        .await
    }

    /// Returns the object with this distinguished name, if it exists and matches the filter.
    pub(super) async fn read(
        &self,
        dn: &str,
        filter: &str,
        attributes: &[&str],
    ) -> Result<Option<Entry>, DirectoryError> {
        match self.search((dn, Scope::Base), filter, attributes, 1).await {
            Err(DirectoryError::Refused { code, .. }) if ABSENT.contains(&code) => Ok(None),
            found => Ok(found?.unwrap_or_default().pop()),
        }
    }
}

/// Reads a control of a successful bind. A policy's value is a sequence of an optional warning and an optional error.
fn demands_new_password(control: &RawControl) -> bool {
    const ERROR_TAG: u64 = 1;
    if control.ctype != PASSWORD_POLICY {
        return control.ctype == PASSWORD_EXPIRED;
    }
    let value = control.val.as_deref().and_then(|it| parse_tag(it).ok());
    let parts = value.and_then(|(_, it)| it.expect_constructed());
    (parts.iter().flatten()).any(|it| it.class == TagClass::Context && it.id == ERROR_TAG)
}

/// Servers accept an empty name or password as an anonymous bind, and some end both at a null character.
fn could_be_anonymous(name: &str, password: &str) -> bool {
    let is_unfit = |text: &str| text.is_empty() || text.contains('\0');
    is_unfit(name) || is_unfit(password)
}

/// Limits a request's time. Also contains the panic with which ldap3 reacts to a malformed answer.
async fn request<T>(
    work: impl Future<Output = Result<T, DirectoryError>>,
) -> Result<T, DirectoryError> {
    let contained = AssertUnwindSafe(within(REQUEST_TIMEOUT, work)).catch_unwind();
    contained.await.unwrap_or(Err(DirectoryError::Malformed))
}

impl Entry {
    pub(super) fn values(&self, attribute: &str) -> &[Vec<u8>] {
        let values = self.attributes.get(&attribute.to_ascii_lowercase());
        values.map_or(&[], Vec::as_slice)
    }

    /// Returns an attribute's first value.
    pub(super) fn text(&self, attribute: &str) -> Option<&str> {
        std::str::from_utf8(self.values(attribute).first()?).ok()
    }

    pub(super) fn number(&self, attribute: &str) -> Option<i64> {
        self.text(attribute)?.parse().ok()
    }

    /// Reads a time in the form that Kerberos stores, in ms since the Unix epoch. The epoch itself means never.
    pub(super) fn time_ms(&self, attribute: &str) -> Option<i64> {
        let time = jiff::civil::DateTime::strptime("%Y%m%d%H%M%SZ", self.text(attribute)?);
        let time = jiff::tz::TimeZone::UTC.to_timestamp(time.ok()?);
        Some(time.ok()?.as_millisecond()).filter(|it| *it > 0)
    }

    #[cfg(test)]
    pub(super) fn of(dn: &str, attributes: &[(&str, &str)]) -> Entry {
        let pair = |(name, value): &(&str, &str)| (name.to_string(), vec![value.to_string()]);
        Entry::from(SearchEntry {
            dn: dn.to_owned(),
            attrs: attributes.iter().map(pair).collect(),
            bin_attrs: Default::default(),
        })
    }
}

impl From<SearchEntry> for Entry {
    /// ldap3 returns a binary value as text whenever it happens to be valid UTF-8, so both kinds are merged.
    fn from(entry: SearchEntry) -> Entry {
        let mut attributes = BTreeMap::new();
        for (name, values) in entry.attrs {
            let values = values.into_iter().map(String::into_bytes);
            attributes.insert(name.to_ascii_lowercase(), values.collect());
        }
        for (name, values) in entry.bin_attrs {
            attributes.insert(name.to_ascii_lowercase(), values);
        }
        Entry {
            dn: entry.dn,
            attributes,
        }
    }
}

/// Builds a filter that matches exactly this value.
pub(super) fn equals(attribute: &str, value: impl AsRef<[u8]>) -> String {
    let escape = |byte: &u8| {
        if byte.is_ascii_alphanumeric() || b" ,-.=@_".contains(byte) {
            char::from(*byte).to_string()
        } else {
            format!("\\{byte:02x}")
        }
    };
    let value: String = value.as_ref().iter().map(escape).collect();
    format!("({attribute}={value})")
}

#[cfg(test)]
mod tests {
    use ldap3::asn1::{ASNTag, PL};

    use super::*;

    #[test]
    fn any_value_stays_the_value_of_one_equality_filter() {
        const EQUALITY_MATCH: u64 = 3;
        let every_byte: Vec<u8> = (0..=255).collect();
        let texts = ["*", "a)(uid=*", "\\2a", "cn=Lee\\, Ann (ext)", "Иван"];
        let values = texts.map(|it| it.as_bytes().to_vec());
        for value in values.into_iter().chain([every_byte]) {
            let filter = ldap3::parse_filter(equals("uid", &value)).unwrap();
            let filter = filter.into_structure().match_id(EQUALITY_MATCH).unwrap();
            let parts = filter.expect_constructed().unwrap();
            assert_eq!(parts[1].payload, PL::P(value));
        }
    }

    #[test]
    fn a_password_that_a_server_could_take_for_empty_is_not_sent() {
        for (name, password) in [("cn=ann", ""), ("cn=ann", "\0x"), ("", "secret")] {
            assert!(could_be_anonymous(name, password), "{name} {password:?}");
        }
        assert!(!could_be_anonymous("cn=ann", " "));
    }

    #[test]
    fn a_policy_error_demands_a_new_password_but_a_warning_does_not() {
        let demands = |ctype: &str, value: &[u8]| {
            demands_new_password(&RawControl {
                ctype: ctype.to_owned(),
                crit: false,
                val: Some(value.to_vec()),
            })
        };
        assert!(demands(PASSWORD_EXPIRED, b"0"));
        assert!(demands(PASSWORD_POLICY, &[0x30, 3, 0x81, 1, 2]));
        assert!(!demands(PASSWORD_POLICY, &[0x30, 5, 0xa0, 3, 0x81, 1, 2]));
        assert!(!demands(PASSWORD_POLICY, &[0x30, 0]));
        assert!(!demands("2.16.840.1.113730.3.4.5", b"3600"));
    }
}
