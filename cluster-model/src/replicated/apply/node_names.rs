//! Renames nodes.
//!
//! The state refers to nodes by ID, but each host's configuration selects fence agents by name. A former name therefore
//! keeps selecting its node's agent, and no other node may take it: that node's loss would power off the wrong host.

use super::specs::bad;
use super::{Applied, Entry, name_taken};
use crate::ids::{Name, NodeId};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::rules::membership;
use crate::replicated::state::{ClusterState, Liveness};
use crate::text::text;

/// The former names kept for each node. A configuration is unlikely to be more renames behind.
const FORMER_NAMES_MAX: usize = 8;

impl ClusterState {
    /// Checks that no node other than `taker` has this name or has reserved it.
    pub(super) fn check_node_name(
        &self,
        name: &Name,
        taker: Option<NodeId>,
    ) -> Result<(), Rejection> {
        if self.node_named(name).is_some_and(|it| Some(it.id) != taker) {
            return Err(name_taken("node", name));
        }
        let holder = self.node_formerly_named(name.as_str());
        match holder.filter(|it| Some(it.id) != taker) {
            Some(holder) => bad("name", text!(NodeNameReserved, name, node = holder.name)),
            None => Ok(()),
        }
    }

    pub(super) fn rename_node(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        name: &Name,
        frees_old_names: bool,
    ) -> Applied {
        let known = self.node(node)?;
        let before = known.name.clone();
        // It may repeat its join, with a token for its current name.
        if known.liveness == Liveness::Joining {
            let reason = text!(NodeStillJoining).into();
            return Err(Rejection::NodeInUse { node, reason });
        }
        self.check_node_name(name, Some(node))?;
        let grows = name.as_str().len() > before.as_str().len();
        if grows && !membership::list_has_room(self, name.as_str(), "") {
            return Err(Rejection::TooLarge {
                what: text!(LimitMembership).into(),
                max: self.nodes.len() as u64,
            });
        }
        let all = &mut self.scheduling.former_names;
        let mut former = all.remove(&node).unwrap_or_default();
        former.push(before.clone());
        former.retain(|it| it != name && !frees_old_names);
        former.drain(..former.len().saturating_sub(FORMER_NAMES_MAX));
        if !former.is_empty() {
            all.insert(node, former);
        }
        if before != *name {
            self.node_mut(node)?.name = name.clone();
            let (objects, detail) = (vec![Object::Node(node)], text!(NodeRenamed, before, name));
            self.note(entry, Severity::Info, objects, "node.renamed", detail, None);
        }
        Ok(Outcome::Nothing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::command::Command;
    use crate::replicated::state::NodeRole;
    use crate::testing::{World, join_token, name};

    fn rename(node: u64, to: &str, frees_old_names: bool) -> Command {
        Command::RenameNode {
            node: NodeId(node),
            name: name(to),
            frees_old_names,
        }
    }

    #[test]
    fn former_name_is_reserved_until_it_is_freed() {
        let mut world = World::new(3, 1_024);
        assert_eq!(rename(2, "a", false).level(), 4);
        world.refused(rename(2, "n3", false));
        world.done(rename(2, "a", false));
        assert_eq!(world.state.node_label(NodeId(2)), "a");
        let mut join = join_token("n2", NodeRole::Voter);
        if let Command::CreateJoinToken { id, .. } = &mut join {
            *id = "another".into();
        }
        for taker in [rename(3, "n2", false), join] {
            let refused = world.refused(taker).in_words(&world.state);
            assert!(refused.contains("rename a a --free-old-names"), "{refused}");
        }
        world.done(rename(2, "n2", false));
        assert!(world.state.former_names(NodeId(2)).eq([&name("a")]));
        world.done(rename(2, "n2", true));
        world.done(rename(3, "a", false));
        world.done(Command::RemoveNode { node: NodeId(3) });
        assert!(world.state.scheduling.former_names.is_empty());
    }

    #[test]
    fn former_name_selects_the_fence_agent() {
        let mut world = World::new(2, 1_024);
        let agents = [("n1".to_owned(), 1), ("n2".to_owned(), 2)].into();
        let agent = |world: &World| {
            let node = &world.state.nodes[&NodeId(2)];
            world.state.configured_for(node, &agents).copied()
        };
        world.done(rename(2, "a", false));
        world.done(rename(2, "b", false));
        assert_eq!(agent(&world), Some(2));
        world.done(rename(2, "b", true));
        assert_eq!(agent(&world), None);
    }

    #[test]
    fn former_names_are_bounded() {
        let mut world = World::new(1, 1_024);
        for number in 0..100 {
            world.done(rename(1, &format!("host-{number}"), false));
        }
        let former: Vec<_> = world.state.former_names(NodeId(1)).collect();
        assert_eq!(
            (former.len(), former[0]),
            (FORMER_NAMES_MAX, &name("host-98"))
        );
    }

    #[test]
    fn joining_node_keeps_its_name() {
        let mut world = World::new(1, 1_024);
        let node = world.let_in("new", NodeRole::Voter);
        world.refused(rename(node.0, "other", false));
    }
}
