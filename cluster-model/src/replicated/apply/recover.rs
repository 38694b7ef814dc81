//! Recovers a cluster after quorum loss or from a backup.

use std::collections::BTreeSet;

use super::{Applied, Entry, clip};
use crate::feature_levels::{ASKS_FOR_DISKS, BACKED_DISKS, FILE_RECORDS, LOSSLESS_RECOVERY};
use crate::ids::{NodeId, Token, VmId};
use crate::replicated::event::{Object, Severity, counted};
use crate::replicated::reply::Outcome;
use crate::replicated::rules::file_names::has_generated_name;
use crate::replicated::state::recovery::{RecoveryNode, TOKENS_LEFT_OUT, UnknownTokens};
use crate::replicated::state::{ClusterState, Key, NodeRole, OwnershipCause, Vm, split_map_path};
use crate::safeguards::Safeguard;
use crate::text::text;

impl ClusterState {
    /// Skips a range of tokens and revokes every VM, because the lost nodes may have issued tokens, migrated VMs and
    /// written disks unknown to this log. Each VM restarts after its files are claimed and in-flight writes have
    /// settled. The storage then rejects any guest that still runs elsewhere.
    pub(super) fn recover(
        &mut self,
        entry: &mut Entry<'_>,
        gone: &BTreeSet<NodeId>,
        heir: Option<&RecoveryNode>,
        leaves_out: u32,
        says: &str,
    ) -> Applied {
        let last = self.token_last.0;
        let left_out = if entry.safeguards.hold(Safeguard::RecoveryLeavesTokensOut) {
            leaves_out.max(TOKENS_LEFT_OUT)
        } else {
            0
        };
        let left_out = left_out.min((Token::LIMIT - last) / 2);
        self.tokens_left(left_out as usize + self.vms.len())?;
        self.token_last = Token(last + left_out);
        let searches = self.snapshot_searches();
        self.distrust_ownership(entry);
        if self.level >= ASKS_FOR_DISKS {
            for vm in self.vms.values_mut() {
                let has_unique_names = if self.level >= LOSSLESS_RECOVERY {
                    vm.disks.iter().all(has_generated_name)
                } else {
                    vm.has_generated_disk_names()
                };
                if !has_unique_names {
                    // A VM that has not run since the previous recovery keeps that range of unknown tokens too.
                    let above = vm.unheard.map_or(Token(last), |unheard| unheard.above);
                    let up_to = self.token_last;
                    vm.unheard = Some(UnknownTokens { above, up_to });
                }
            }
        }
        self.forget_pending(entry);
        self.abandon_operations(entry);
        for volume in self.luns.keys().copied().collect::<Vec<_>>() {
            self.rescan_lun(entry.index, volume);
        }
        let before: Vec<NodeId> = self.nodes.keys().copied().collect();
        for node in before {
            self.abort_migrations_of(entry, node, text!(ClusterWasRecovered));
            self.revoke_vms_of(entry, node, OwnershipCause::NodeLost)?;
            if heir.is_some() || gone.contains(&node) {
                self.warn_of_forgotten_server(entry, node);
                self.forget_node(entry, node);
            }
        }
        let unowned: Vec<VmId> = self
            .vms
            .records()
            .filter(|vm| vm.ownership.since != entry.index)
            .map(|vm| vm.id)
            .collect();
        for vm in unowned {
            self.change_owner(entry, vm, None, OwnershipCause::NodeLost, true)?;
        }
        // A file that awaited deletion, or was in the trash, may have been reused since.
        for left in self.leftovers.values_mut() {
            // A block map awaits deletion only once its disk is complete or gone.
            if self.level >= BACKED_DISKS && split_map_path(&left.path).is_some() {
                continue;
            }
            left.keep = true;
            left.retained = left
                .deleted_image()
                .and(left.deletion())
                .cloned()
                .map(Box::new);
            // Its VM may have been restored since. A kept file in that VM's name would make its stored definition obsolete.
            if left.trash.take().is_some() {
                left.of = format!("trash/{}", left.of);
            }
        }
        let vms: Vec<VmId> = self.vms.records().map(|vm| vm.id).collect();
        let void = vms.into_iter().map(|vm| self.distrust_record(entry, vm));
        let void = match void.sum::<usize>() {
            0 => String::new(),
            count if self.level >= FILE_RECORDS => {
                text!(SnapshotsSetAside, snapshots = counted(count, "snapshot"))
            }
            count => text!(SnapshotsDiscarded, snapshots = counted(count, "snapshot")),
        };
        for (vm, search) in searches {
            if let Some(stale) = self.vms.get_mut(&vm).and_then(|vm| vm.stale.as_mut()) {
                stale.search = Some(search);
            }
        }
        if self.level >= LOSSLESS_RECOVERY {
            self.keep_every_file(entry);
            self.distrust_disk_sizes();
            self.search_for_uncreated_disks();
        }
        self.hold_unconfirmed();
        self.vms.update(Key::Replicated, Vm::distrust_replica);
        self.alerts.clear();
        let id = NodeId(entry.index.0);
        let outcome = match heir {
            None => Outcome::Nothing,
            Some(heir) => {
                let role = NodeRole::Voter;
                self.insert_node(id, &heir.name, &heir.address, role, Some(heir.key));
                if let Some(authority) = &mut self.trust.authority {
                    authority.issuing = heir.issuing.clone();
                }
                Outcome::Node(id)
            }
        };
        self.voters.retain(|node| self.nodes.contains_key(node));
        if heir.is_some() {
            self.voters = BTreeSet::from([id]);
        }
        self.note(
            entry,
            Severity::Error,
            vec![Object::Cluster],
            "cluster.recovered",
            text!(
                Recovered,
                summary = clip(says.to_owned(), 1_024),
                vms = counted(self.vms.len(), text!(NounVm)),
                token = last + left_out,
                void
            ),
            None,
        );
        Ok(outcome)
    }

    /// The lost voters may have completed a storage move that this log aborts. Its copies are then the only disks left.
    fn keep_every_file(&mut self, entry: &mut Entry<'_>) {
        let moves = self
            .migrations
            .values()
            .filter(|known| !known.disks.is_empty());
        for (id, vm) in moves.map(|known| (known.id, known.vm)).collect::<Vec<_>>() {
            if self.leave_copies(entry, id).is_ok() {
                let detail = text!(RecoveryKeepsCopies, id, vm = self.vm_label(vm));
                let objects = vec![Object::Migration(id), Object::Vm(vm)];
                self.note(entry, Severity::Warn, objects, "file.kept", detail, None);
            }
        }
        for left in self.leftovers.values_mut() {
            left.keep = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::command::Command;
    use crate::replicated::state::{Desired, DiskSpec};
    use crate::replicated::trust::Issuing;
    use crate::testing::{World, hash, name};

    fn recover(gone: &[NodeId], heir: Option<RecoveryNode>) -> Command {
        Command::Recover {
            gone: gone.iter().copied().collect(),
            heir,
            leaves_out: 0,
            says: "it burnt down".into(),
        }
    }

    #[test]
    fn recovery_revokes_vms_and_skips_tokens() {
        let mut world = World::new(3, 1_024);
        let nodes: Vec<NodeId> = world.state.nodes.keys().copied().collect();
        let (here, there) = (world.create("here", 64), world.create("there", 64));
        world.start(here, nodes[0]);
        world.start(there, nodes[1]);
        let last = world.state.token_last;
        world.done(recover(&nodes[1..], None));
        for vm in [here, there] {
            let ownership = &world.vm(vm).ownership;
            assert_eq!(ownership.owner, None);
            assert!(ownership.settle && ownership.token.0 > last.0 + TOKENS_LEFT_OUT);
        }
        let left: Vec<NodeId> = world.state.nodes.keys().copied().collect();
        assert_eq!(left, nodes[..1]);
        assert!(world.state.voters.iter().all(|node| left.contains(node)));
    }

    #[test]
    fn possibly_reused_disk_is_not_deleted() {
        let mut world = World::new(2, 1_024);
        let by_hand = world.create("by-hand", 64);
        let found = Command::CreateVm {
            name: name("found"),
            spec: world.vm(by_hand).spec.clone(),
            disks: vec![DiskSpec {
                path: String::new(),
                ..crate::testing::disk("found")
            }],
            desired: Desired::Stopped,
        };
        let Outcome::Vm(found) = world.done(found) else {
            panic!("a machine");
        };
        let last = world.state.token_last;
        world.done(recover(&[], None));
        world.done(recover(&[], None));
        let unheard = world.vm(by_hand).unheard.expect("it has to be asked for");
        assert_eq!(unheard.above, last, "of neither recovery");
        assert_eq!(world.vm(found).unheard, None, "nobody else has such a name");
        for vm in [by_hand, found] {
            // As if the record had been compared with the storage; until then, every file is kept.
            world.state.vms.get_mut(&vm).expect("the VM").stale = None;
            world.done(Command::DeleteVm {
                vm,
                keep_disks: false,
            });
        }
        let kept: Vec<bool> = world
            .state
            .leftovers
            .values()
            .map(|left| left.keep)
            .collect();
        assert_eq!(kept, [true, false]);
    }

    #[test]
    fn the_copies_of_an_unfinished_storage_move_are_kept() {
        let mut world = World::new(3, 1_024);
        let target = world.add_local_volume("target", NodeId(3));
        let vm = world.running("db", 64, NodeId(2));
        let migration = world.move_storage(vm, NodeId(3), target);
        world.done(recover(&[NodeId(1), NodeId(2)], None));
        // The surviving destination reports the end of its part.
        world.done(Command::LeaveCopies { migration });
        let files = world.state.leftovers.values();
        let files: Vec<_> = files.map(|file| (file.volume, file.keep)).collect();
        assert_eq!(files, [(target, true)]);
    }

    #[test]
    fn recovery_node_replaces_all_nodes() {
        let mut world = World::new(3, 1_024);
        let before: Vec<NodeId> = world.state.nodes.keys().copied().collect();
        let heir = RecoveryNode {
            name: name("n1"),
            address: "10.0.0.9:7440".into(),
            key: hash("key"),
            issuing: Issuing {
                generation: 9,
                key: hash("issuing"),
                ends_at_ms: 1,
                made_by: NodeId(9),
            },
        };
        let Outcome::Node(id) = world.done(recover(&[], Some(heir))) else {
            panic!("a node");
        };
        assert!(!before.contains(&id));
        assert_eq!(world.state.nodes.keys().copied().collect::<Vec<_>>(), [id]);
        assert_eq!(world.state.voters, BTreeSet::from([id]));
    }

    #[test]
    fn rekey_passes_a_token_found_on_storage() {
        let mut world = World::new(1, 1_024);
        let vm = world.running("a", 64, NodeId(1));
        let mut rekey = |above| {
            let expects = world.token(vm);
            let taken = world.done(Command::Rekey {
                vm,
                node: NodeId(1),
                expects,
                above: Some(above),
                settle: true,
                reason: "test".into(),
            });
            let Outcome::Token(token) = taken else {
                panic!("{taken:?}");
            };
            token
        };
        let foreign = Token(3 * TOKENS_LEFT_OUT);
        assert_eq!(rekey(foreign), Token(foreign.0 + 1));
        // No node can use all tokens up at once.
        assert_eq!(rekey(Token(Token::LIMIT - 2)), Token(foreign.0 + 2));
    }
}
