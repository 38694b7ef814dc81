//! A connection together with the server's kind, and the subtree that has the users.

use cluster_model::replicated::state::sign_in::Directory;
use ldap3::Scope;

use super::connection::{ANY_OBJECT, Connection, Entry, NO_ATTRIBUTES, equals};
use super::error::DirectoryError;

/// The capability that Active Directory's domain controllers announce.
const ACTIVE_DIRECTORY: &[u8] = b"1.2.840.113556.1.4.800";

pub(crate) struct Tree {
    pub(crate) connection: Connection,
    pub(super) layout: Layout,
}

pub(crate) struct Layout {
    /// The distinguished name of the subtree, as the server spells it.
    pub(super) base: String,
    pub(crate) user_attribute: String,
    /// Set in Active Directory.
    pub(super) domain: Option<Domain>,
}

/// An Active Directory domain.
pub(crate) struct Domain {
    pub(super) dn: String,
    pub(super) configuration_dn: String,
}

/// The result of a search that must match one object.
pub(crate) enum Found<T> {
    Nothing,
    One(T),
    Several,
}

impl Tree {
    pub(super) async fn open(
        connection: Connection,
        settings: &Directory,
    ) -> Result<Tree, DirectoryError> {
        let root = root(&connection).await?;
        let base = match settings.base_dn.as_str() {
            "" => default_base(&root).ok_or(DirectoryError::NoBase)?,
            base => base,
        };
        let entry = connection.read(base, ANY_OBJECT, NO_ATTRIBUTES).await?;
        let entry = entry.ok_or_else(|| DirectoryError::UnknownBase(base.to_owned()))?;
        let domain = Domain::of(&root);
        let user_attribute = match (settings.user_attribute.as_str(), &domain) {
            ("", Some(_)) => "sAMAccountName",
            ("", None) => "uid",
            (attribute, _) => attribute,
        };
        let layout = Layout {
            base: entry.dn,
            user_attribute: user_attribute.to_owned(),
            domain,
        };
        Ok(Tree { connection, layout })
    }

    pub(super) async fn find_one(
        &self,
        base: &str,
        filter: &str,
        attributes: &[&str],
    ) -> Result<Found<Entry>, DirectoryError> {
        let subtree = (base, Scope::Subtree);
        let found = self.connection.search(subtree, filter, attributes, 1);
        Ok(match found.await? {
            Some(mut entries) => entries.pop().map_or(Found::Nothing, Found::One),
            None => Found::Several,
        })
    }

    /// Returns the `name` of `DOMAIN\name` in this Active Directory domain. Any other text is returned whole, and then
    /// matches nothing, because Active Directory allows no backslash in a name.
    pub(super) async fn without_domain<'t>(
        &self,
        text: &'t str,
    ) -> Result<&'t str, DirectoryError> {
        let (Some(domain), Some((prefix, name))) = (&self.layout.domain, text.split_once('\\'))
        else {
            return Ok(text);
        };
        if prefix.is_empty() || name.is_empty() {
            return Ok(text);
        }
        let dns_name = dns_name(&domain.dn);
        if prefix.eq_ignore_ascii_case(&dns_name) {
            return Ok(name);
        }
        let partitions = format!("CN=Partitions,{}", domain.configuration_dn);
        let (root, short) = (equals("dnsRoot", dns_name), equals("nETBIOSName", prefix));
        let filter = format!("(&(objectClass=crossRef){root}{short})");
        let found = self.find_one(&partitions, &filter, NO_ATTRIBUTES).await?;
        Ok(match found {
            Found::One(_) => name,
            Found::Nothing | Found::Several => text,
        })
    }
}

impl Domain {
    pub(super) fn of(root: &Entry) -> Option<Domain> {
        let capabilities = root.values("supportedCapabilities");
        capabilities.iter().find(|it| *it == ACTIVE_DIRECTORY)?;
        Some(Domain {
            dn: root.text("defaultNamingContext")?.to_owned(),
            configuration_dn: root.text("configurationNamingContext")?.to_owned(),
        })
    }
}

/// Reads the server's description of itself, which is empty if the server hides it.
pub(super) async fn root(connection: &Connection) -> Result<Entry, DirectoryError> {
    const ATTRIBUTES: &[&str] = &[
        "supportedCapabilities",
        "defaultNamingContext",
        "configurationNamingContext",
        "namingContexts",
    ];
    let root = connection.read("", ANY_OBJECT, ATTRIBUTES).await?;
    Ok(root.unwrap_or_default())
}

fn default_base(root: &Entry) -> Option<&str> {
    let is_alone = root.values("namingContexts").len() == 1;
    let only = root.text("namingContexts").filter(|_| is_alone);
    let base = root.text("defaultNamingContext").or(only);
    base.filter(|it| !it.is_empty())
}

/// Returns `example.com` for `OU=Staff,DC=example,DC=com`.
pub(super) fn dns_name(dn: &str) -> String {
    let dn = dn.to_ascii_lowercase();
    let labels = dn.split(',').filter_map(|it| it.trim().strip_prefix("dc="));
    labels.collect::<Vec<_>>().join(".")
}
