//! Decides how a migration's destination answers a source that asks for the incoming monitor (the process that receives
//! the VM). Only the source recorded in the log may send, and only while the migration is active.

use crate::ids::{MigrationId, NodeId};
use crate::replicated::state::{ClusterState, MigrationState};

/// The reason that a node permanently rejects an incoming migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArrivalRefusal {
    #[error("the destination of {migration} is not {node}")]
    Elsewhere {
        migration: MigrationId,
        node: NodeId,
    },
    /// Only the migration's source may name the sending monitor.
    #[error("the source of {migration} is {source_node}")]
    OtherSource {
        migration: MigrationId,
        source_node: NodeId,
    },
    /// The migration was cut over or aborted.
    #[error("{0} has ended")]
    Ended(MigrationId),
    /// The migration never existed, or its record was pruned.
    #[error("there is no migration {0}")]
    Unknown(MigrationId),
}

impl ClusterState {
    /// Checks whether `asker` may send the migration to `node`. `Ok(false)` means not yet; an error is final.
    pub fn may_arrive(
        &self,
        migration: MigrationId,
        node: NodeId,
        asker: NodeId,
    ) -> Result<bool, ArrivalRefusal> {
        let Some(known) = self.migrations.get(&migration) else {
            // A migration's ID is a log index, which this replica may not have applied yet.
            return if migration.0 <= self.applied.0 {
                Err(ArrivalRefusal::Unknown(migration))
            } else {
                Ok(false)
            };
        };
        if known.to != node {
            return Err(ArrivalRefusal::Elsewhere { migration, node });
        }
        if known.from != asker {
            return Err(ArrivalRefusal::OtherSource {
                migration,
                source_node: known.from,
            });
        }
        match known.state {
            MigrationState::Queued => Ok(false),
            MigrationState::Active { .. } => Ok(true),
            MigrationState::CutOver { .. } | MigrationState::Aborted { .. } => {
                Err(ArrivalRefusal::Ended(migration))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::state::MigrationCause;
    use crate::testing::World;

    #[test]
    fn arrival_needs_a_matching_active_migration() {
        let (source, destination, third) = (NodeId(1), NodeId(2), NodeId(3));
        let mut world = World::new(3, 1_024);
        let vm = world.running("a", 64, source);
        let id = world.queue(vm, destination, MigrationCause::Asked);
        let asked = |world: &World| world.state.may_arrive(id, destination, source);
        assert_eq!(asked(&world), Ok(false), "it is queued");
        world.done(world.start_command(id));
        assert_eq!(asked(&world), Ok(true));
        for (node, asker, refused) in [
            (third, source, "the destination of"),
            (destination, third, "the source of"),
        ] {
            let why = world.state.may_arrive(id, node, asker).unwrap_err();
            assert!(why.to_string().contains(refused), "{why}");
        }
        world.cutover(id);
        assert_eq!(asked(&world), Err(ArrivalRefusal::Ended(id)));
    }

    #[test]
    fn unapplied_migration_may_still_arrive() {
        let world = World::new(2, 1_024);
        let applied = world.state.applied.0;
        let asked = |id| world.state.may_arrive(id, NodeId(2), NodeId(1));
        assert_eq!(asked(MigrationId(applied + 1)), Ok(false));
        let passed = MigrationId(applied);
        assert_eq!(asked(passed), Err(ArrivalRefusal::Unknown(passed)));
    }
}
