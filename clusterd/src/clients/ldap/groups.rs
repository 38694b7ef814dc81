//! Finds the configured groups, and those of them that a person belongs to.
//!
//! Each configured name is first resolved to one object, and memberships are compared with that object's identifier. A
//! second group of the same name therefore gives nobody access, and neither does a later one.

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::replicated::state::sign_in::{Directory, Grant, GroupGrant};
use futures::future::try_join_all;
use ldap3::Scope;

use super::connection::{ANY_OBJECT, Entry, NO_ATTRIBUTES, equals};
use super::error::DirectoryError;
use super::people::{self, Person};
use super::tree::{Found, Layout, Tree};

const GROUPS: &str = "(|(objectClass=group)(objectClass=groupOfNames)(objectClass=groupOfUniqueNames)(objectClass=groupOfMembers)(objectClass=posixGroup))";
/// Saves round trips, and stays below the number of requests that servers queue for a connection.
const PARALLEL_SEARCHES_MAX: usize = 16;
/// The groups of one person. Active Directory has about the same limit.
const MEMBERSHIPS_MAX: u16 = 1_000;
/// Each level costs a search.
const DEPTH_MAX: usize = 16;

/// Identifies a group: its security identifier in Active Directory, and elsewhere its distinguished name in lower case.
type Key = Vec<u8>;

/// The configured groups on one server.
pub(crate) struct Groups {
    usable: Vec<(Key, GroupGrant)>,
    /// Describes the others, which give no access.
    pub(crate) problems: Vec<String>,
}

#[derive(Debug, PartialEq, thiserror::Error)]
enum Unusable {
    #[error("does not exist, or bind_user may not read it")]
    Missing,
    #[error("exists more than once; use its distinguished name")]
    Ambiguous,
    #[error("is not a security group")]
    Distribution,
    #[error("is outside base_dn")]
    OutsideBase,
    #[error(
        "was replaced by another of that name; to trust that one, remove the group from the settings and add it again"
    )]
    Replaced,
}

impl Groups {
    pub(crate) async fn resolve(
        tree: &Tree,
        settings: &Directory,
    ) -> Result<Groups, DirectoryError> {
        let (mut usable, mut problems) = (Vec::new(), Vec::new());
        for batch in settings.groups.chunks(PARALLEL_SEARCHES_MAX) {
            let searches: Vec<_> = batch.iter().map(|it| find(tree, &it.group)).collect();
            let results = try_join_all(searches).await?;
            for (group, found) in batch.iter().zip(results) {
                let known = settings.group_ids.get(&group.group);
                match key(&tree.layout, found) {
                    Ok(key) if known.is_some_and(|it| *it != hex::encode(&key)) => {
                        problems.push(format!("group `{}` {}", group.group, Unusable::Replaced));
                    }
                    Ok(key) => usable.push((key, group.clone())),
                    Err(why) => problems.push(format!("group `{}` {why}", group.group)),
                }
            }
        }
        Ok(Groups { usable, problems })
    }

    /// Returns the identifiers that the settings do not record yet, by group.
    pub(crate) fn ids_missing_from(&self, settings: &Directory) -> BTreeMap<String, String> {
        let usable = self.usable.iter();
        let new = usable.filter(|(_, it)| !settings.group_ids.contains_key(&it.group));
        new.map(|(key, it)| (it.group.clone(), hex::encode(key)))
            .collect()
    }

    /// Returns the groups that a person belongs to, directly or through other groups.
    pub(crate) async fn of(
        &self,
        tree: &Tree,
        person: &Person,
    ) -> Result<Vec<GroupGrant>, DirectoryError> {
        let keys = match tree.layout.domain {
            Some(_) => token_groups(tree, person).await?,
            None => enclosing_groups(tree, person).await?,
        };
        let joined = self.usable.iter().filter(|it| keys.contains(&it.0));
        Ok(joined.map(|it| it.1.clone()).collect())
    }
}

pub(crate) fn grant(groups: &[GroupGrant]) -> Option<Grant> {
    Grant::combine(groups.iter().map(|it| &it.grant))
}

/// Whether a person is in Active Directory's Protected Users, whose members cannot bind with a password.
pub(crate) async fn is_protected(tree: &Tree, person: &Person) -> Result<bool, DirectoryError> {
    /// The last part of the group's security identifier, which is the same in every domain and language.
    const RELATIVE_ID: [u8; 4] = 525_u32.to_le_bytes();
    if tree.layout.domain.is_none() {
        return Ok(false);
    }
    let identifiers = token_groups(tree, person).await?;
    Ok(identifiers.iter().any(|it| it.ends_with(&RELATIVE_ID)))
}

async fn find(tree: &Tree, group: &str) -> Result<Found<Entry>, DirectoryError> {
    const ATTRIBUTES: &[&str] = &["objectSid", "groupType"];
    if group.contains('=') {
        let entry = tree.connection.read(group, GROUPS, ATTRIBUTES).await?;
        return Ok(entry.map_or(Found::Nothing, Found::One));
    }
    let name = tree.without_domain(group).await?;
    // Unlike `cn`, `sAMAccountName` is unique in a domain.
    let (base, attribute) = match &tree.layout.domain {
        Some(domain) => (&domain.dn, "sAMAccountName"),
        None => (&tree.layout.base, "cn"),
    };
    let filter = format!("(&{GROUPS}{})", equals(attribute, name));
    tree.find_one(base, &filter, ATTRIBUTES).await
}

fn key(layout: &Layout, found: Found<Entry>) -> Result<Key, Unusable> {
    let group = match found {
        Found::One(group) => group,
        Found::Nothing => return Err(Unusable::Missing),
        Found::Several => return Err(Unusable::Ambiguous),
    };
    if layout.domain.is_none() {
        let (dn, base) = (group.dn.to_lowercase(), layout.base.to_lowercase());
        let is_inside = dn.ends_with(&format!(",{base}"));
        return is_inside
            .then(|| dn.into_bytes())
            .ok_or(Unusable::OutsideBase);
    }
    // The sign bit marks a security group.
    if group.number("groupType").is_some_and(|it| it >= 0) {
        return Err(Unusable::Distribution);
    }
    let identifier = group.values("objectSid").first();
    identifier.cloned().ok_or(Unusable::Missing)
}

/// Lets the domain controller expand nested groups. The result always has the primary group, which `member` omits.
async fn token_groups(tree: &Tree, person: &Person) -> Result<BTreeSet<Key>, DirectoryError> {
    const ATTRIBUTES: &[&str] = &["tokenGroups"];
    let entry = tree.connection.read(&person.dn, ANY_OBJECT, ATTRIBUTES);
    let entry = entry.await?.unwrap_or_default();
    match entry.values("tokenGroups") {
        [] => Err(DirectoryError::HiddenGroups(person.login.clone())),
        identifiers => Ok(identifiers.iter().cloned().collect()),
    }
}

async fn enclosing_groups(tree: &Tree, person: &Person) -> Result<BTreeSet<Key>, DirectoryError> {
    let mut members = member_filter(&person.dn);
    if let Some(uid) = &person.uid {
        // An account must not get the groups of another one by having its `uid` too.
        let owner = people::matching(tree, &equals("uid", uid)).await?;
        if matches!(owner, Found::One(it) if it.subject == person.subject) {
            members += &equals("memberUid", uid);
        }
    }
    let too_many = || DirectoryError::TooManyGroups(person.login.clone());
    let (subtree, mut walk) = ((tree.layout.base.as_str(), Scope::Subtree), Walk::default());
    while !members.is_empty() {
        let filter = format!("(&{GROUPS}(|{members}))");
        let search = (tree.connection).search(subtree, &filter, NO_ATTRIBUTES, MEMBERSHIPS_MAX);
        let groups = search.await?.ok_or_else(too_many)?;
        members = walk.ascend(&groups).ok_or_else(too_many)?;
    }
    Ok(walk.seen)
}

fn member_filter(dn: &str) -> String {
    equals("member", dn) + &equals("uniqueMember", dn)
}

/// The groups that enclose a person, level by level.
#[derive(Default)]
struct Walk {
    seen: BTreeSet<Key>,
    depth: usize,
}

impl Walk {
    /// Adds a level, and returns the filters for the next one, which are empty at the top. `None` beyond the limits.
    fn ascend(&mut self, groups: &[Entry]) -> Option<String> {
        let mut members = String::new();
        for group in groups {
            if self.seen.insert(group.dn.to_lowercase().into_bytes()) {
                members += &member_filter(&group.dn);
            }
        }
        self.depth += usize::from(!members.is_empty());
        let fits = self.depth <= DEPTH_MAX && self.seen.len() <= usize::from(MEMBERSHIPS_MAX);
        fits.then_some(members)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tree::Domain;
    use super::*;

    fn group(dn: &str) -> Entry {
        Entry::of(dn, &[])
    }

    #[test]
    fn a_cycle_ends_the_walk() {
        let mut walk = Walk::default();
        let next = walk.ascend(&[group("cn=a(1)")]).unwrap();
        assert_eq!(next, r"(member=cn=a\281\29)(uniqueMember=cn=a\281\29)");
        let next = walk.ascend(&[group("cn=b"), group("CN=A(1)")]).unwrap();
        assert_eq!(next, "(member=cn=b)(uniqueMember=cn=b)");
        assert_eq!(walk.ascend(&[group("cn=a(1)")]).unwrap(), "");
        assert_eq!(walk.seen.len(), 2);
    }

    #[test]
    fn the_walk_is_bounded_in_depth_and_width() {
        let groups: Vec<Entry> = (0..=MEMBERSHIPS_MAX)
            .map(|it| group(&format!("cn={it}")))
            .collect();
        let mut walk = Walk::default();
        let levels = groups.chunks(1).map_while(|it| walk.ascend(it));
        assert_eq!(levels.count(), DEPTH_MAX);
        assert!(Walk::default().ascend(&groups[1..]).is_some());
        assert!(Walk::default().ascend(&groups).is_none());
    }

    #[test]
    fn only_one_object_that_can_have_members_is_a_usable_group() {
        let mut layout = Layout {
            base: "dc=Corp".to_owned(),
            user_attribute: "uid".to_owned(),
            domain: None,
        };
        let one = |dn: &str| Found::One(group(dn));
        assert_eq!(key(&layout, one("cn=A,dc=corp")).unwrap(), b"cn=a,dc=corp");
        assert_eq!(key(&layout, one("cn=a,dc=x")), Err(Unusable::OutsideBase));
        assert_eq!(key(&layout, Found::Several), Err(Unusable::Ambiguous));
        layout.domain = Some(Domain {
            dn: String::new(),
            configuration_dn: String::new(),
        });
        let of_type =
            |kind: &str| Found::One(Entry::of("", &[("objectSid", "S"), ("groupType", kind)]));
        assert_eq!(key(&layout, of_type("-2147483646")).unwrap(), b"S");
        assert_eq!(key(&layout, of_type("2")), Err(Unusable::Distribution));
    }
}
