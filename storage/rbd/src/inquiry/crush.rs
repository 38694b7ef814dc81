//! Interprets the CRUSH tree, which groups OSDs into hosts, and the rules that place a pool's copies in it.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::monitors::{Monitors, Result};

/// The buckets, which have negative IDs, and the OSDs.
pub(super) struct Tree(BTreeMap<i64, Item>);

#[derive(Deserialize)]
struct Listing {
    nodes: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    id: i64,
    name: String,
    r#type: String,
    #[serde(default)]
    children: Vec<i64>,
    device_class: Option<String>,
    #[serde(default)]
    crush_weight: f64,
}

#[derive(Deserialize)]
pub(super) struct Rule {
    pub(super) rule_id: i64,
    steps: Vec<Step>,
}

#[derive(Deserialize)]
struct Step {
    /// The `BUCKET` or `BUCKET~CLASS` of a `take` step.
    item_name: Option<String>,
    /// The type of the items that a `choose` step selects.
    r#type: Option<String>,
    num: Option<i64>,
}

impl Tree {
    pub(super) fn read(monitors: &Monitors<'_>) -> Result<Tree> {
        let items = monitors.read::<Listing>("osd tree")?.nodes.into_iter();
        Ok(Tree(items.map(|it| (it.id, it)).collect()))
    }

    pub(super) fn has_host(&self, name: &str) -> bool {
        self.hosts().any(|it| it.name == name)
    }

    pub(super) fn hosts_by_osd(&self) -> BTreeMap<u32, String> {
        let mut hosts = BTreeMap::new();
        for host in self.hosts() {
            let osds = self.osds_below(host).into_keys();
            hosts.extend(osds.map(|id| (id, host.name.clone())));
        }
        hosts
    }

    /// Returns the OSDs that a rule can choose.
    pub(super) fn osds_of(&self, rule: &Rule) -> Option<BTreeSet<u32>> {
        let mut osds = BTreeSet::new();
        for taken in rule.steps.iter().filter_map(|it| it.item_name.as_deref()) {
            let mut parts = taken.split('~');
            let (name, class) = (parts.next()?, parts.next());
            let root = self.0.values().find(|it| it.name == name)?;
            for (id, osd) in self.osds_below(root) {
                let has_class = class.is_none() || osd.device_class.as_deref() == class;
                if has_class && osd.crush_weight > 0.0 {
                    osds.insert(id);
                }
            }
        }
        Some(osds)
    }

    fn hosts(&self) -> impl Iterator<Item = &Item> {
        self.0.values().filter(|it| it.r#type == "host")
    }

    fn osds_below<'a>(&'a self, root: &'a Item) -> BTreeMap<u32, &'a Item> {
        let (mut osds, mut seen, mut pending) = (BTreeMap::new(), BTreeSet::new(), vec![root]);
        while let Some(item) = pending.pop() {
            if let Ok(id) = u32::try_from(item.id) {
                osds.insert(id, item);
            } else if seen.insert(item.id) {
                pending.extend(item.children.iter().filter_map(|id| self.0.get(id)));
            }
        }
        osds
    }
}

impl Rule {
    /// Returns the type of the last step that chooses several items. A step that chooses one separates no copies.
    pub(super) fn failure_domain(&self) -> Option<String> {
        let choices = Vec::from_iter(self.steps.iter().filter(|it| it.r#type.is_some()));
        let separating = choices.iter().rfind(|it| it.num != Some(1));
        separating.or(choices.first())?.r#type.clone()
    }
}
