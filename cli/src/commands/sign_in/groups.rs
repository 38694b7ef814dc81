//! The flags that give roles and tags to the groups of an identity provider.
//!
//! A group's name is always a whole argument, because a distinguished name contains commas and equal signs.

use proto::admin::GroupAccess;

use crate::client::CliError;
use crate::output;

/// Changes to the groups. Groups that are not named keep their access.
#[derive(Debug, clap::Args)]
pub(super) struct GroupArgs {
    /// Give this group's members the admin role. Can be repeated. Other groups keep their roles.
    #[arg(long, value_name = "GROUP")]
    admin_group: Vec<String>,
    /// Give this group's members the operator role. Can be repeated.
    #[arg(long, value_name = "GROUP")]
    operator_group: Vec<String>,
    /// Give this group's members the viewer role. Can be repeated.
    #[arg(long, value_name = "GROUP")]
    viewer_group: Vec<String>,
    /// Limit a group's role to VMs with one of these tags. Takes two values: the group, and its
    /// comma-separated tags. Can be repeated.
    #[arg(long, num_args = 2, value_names = ["GROUP", "TAGS"])]
    group_tags: Vec<String>,
    /// Extend a group's role to all VMs and the cluster again. Can be repeated.
    #[arg(long, value_name = "GROUP")]
    clear_group_tags: Vec<String>,
    /// Take away a group's role. Can be repeated.
    #[arg(long, value_name = "GROUP")]
    remove_group: Vec<String>,
}

/// Whether two names mean the same group.
pub(super) type SameGroup = fn(&str, &str) -> bool;

impl GroupArgs {
    /// Applies the flags. A group keeps its tags when its role changes, and a misspelled name is an error, so that no
    /// mistake leaves a group with more access than intended.
    pub(super) fn apply(
        &self,
        groups: &mut Vec<GroupAccess>,
        is_same: SameGroup,
    ) -> Result<(), CliError> {
        for name in &self.remove_group {
            named(groups, name, is_same)?;
            groups.retain(|it| !is_same(&it.group, name.trim()));
        }
        let mut given: Vec<&str> = Vec::new();
        for (role, names) in [
            ("admin", &self.admin_group),
            ("operator", &self.operator_group),
            ("viewer", &self.viewer_group),
        ] {
            for name in names.iter().map(|name| name.trim()) {
                if given.iter().any(|it| is_same(it, name)) {
                    return Err(CliError::Local(format!(
                        "the group `{name}` is given a role twice"
                    )));
                }
                given.push(name);
                if !groups.iter().any(|it| is_same(&it.group, name)) {
                    groups.push(GroupAccess {
                        group: name.to_owned(),
                        ..GroupAccess::default()
                    });
                }
                for group in named(groups, name, is_same)? {
                    group.role = role.to_owned();
                }
            }
        }
        for name in &self.clear_group_tags {
            for group in named(groups, name, is_same)? {
                group.tags.clear();
            }
        }
        for [name, tags] in self.group_tags.as_chunks::<2>().0 {
            let tags: Vec<String> = tags.split(',').map(|it| it.trim().to_owned()).collect();
            if tags.iter().any(String::is_empty) {
                return Err(CliError::Local(format!(
                    "a tag of the group `{name}` is empty; to remove its tags, use --clear-group-tags"
                )));
            }
            for group in named(groups, name, is_same)? {
                group.tags.clone_from(&tags);
            }
        }
        if groups.is_empty() {
            Err(CliError::local(
                "no group has a role, so nobody could sign in; use --admin-group, --operator-group or --viewer-group",
            ))
        } else {
            Ok(())
        }
    }
}

/// Returns a group's entries, of which the API allows several.
fn named<'g>(
    groups: &'g mut [GroupAccess],
    name: &str,
    is_same: SameGroup,
) -> Result<Vec<&'g mut GroupAccess>, CliError> {
    let entries = groups.iter_mut();
    let entries: Vec<_> = entries
        .filter(|it| is_same(&it.group, name.trim()))
        .collect();
    if entries.is_empty() {
        Err(CliError::Local(format!(
            "the group `{name}` has no role; see: clusterctl auth show"
        )))
    } else {
        Ok(entries)
    }
}

pub(super) fn table(groups: &[GroupAccess]) -> String {
    let row = |it: &GroupAccess| vec![it.role.clone(), it.tags.join(","), it.group.clone()];
    let table = output::table_string(&["ROLE", "TAGS", "GROUP"], groups.iter().map(row).collect());
    format!("  {}", table.replace('\n', "\n  "))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    const SHOP: &str = "CN=Shop\\, East,OU=a=b,DC=example";

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        groups: GroupArgs,
    }

    /// Applies each command line in turn, and describes the resulting groups.
    fn after(lines: &[&[&str]]) -> Result<Vec<String>, CliError> {
        let mut groups = Vec::new();
        for line in lines {
            let line = Line::parse_from(["set"].iter().chain(line.iter()));
            line.groups.apply(&mut groups, str::eq_ignore_ascii_case)?;
        }
        let text = |it: &GroupAccess| format!("{} {} {}", it.group, it.role, it.tags.join("+"));
        Ok(groups.iter().map(text).collect())
    }

    #[test]
    fn flags_change_only_the_named_groups() {
        let first: &[&str] = &["--group-tags", SHOP, "shop, web", "--operator-group", SHOP];
        let second: &[&str] = &[
            "--admin-group",
            "it",
            "--viewer-group",
            &SHOP.to_lowercase(),
        ];
        assert_eq!(
            after(&[first, second, &[]]).unwrap(),
            [format!("{SHOP} viewer shop+web"), "it admin ".to_owned()]
        );
        let third: &[&str] = &["--remove-group", "IT", "--clear-group-tags", SHOP];
        assert_eq!(
            after(&[first, second, third]).unwrap(),
            [format!("{SHOP} viewer ")]
        );
    }

    #[test]
    fn a_mistake_never_widens_access() {
        let cases: [(&[&str], &str); 5] = [
            (&["--group-tags", "shpo", "shop"], "`shpo` has no role"),
            (&["--remove-group", "shpo"], "`shpo` has no role"),
            (&["--group-tags", "shop", ""], "is empty"),
            (&["--admin-group", "a", "--viewer-group", "A"], "twice"),
            (&["--remove-group", "shop"], "nobody could sign in"),
        ];
        for (line, words) in cases {
            let error = after(&[&["--operator-group", "shop"], line]).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }
}
