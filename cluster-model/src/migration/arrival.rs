//! Decides how a destination answers a source that asks for its incoming monitor.

use crate::ids::{MigrationId, NodeId};
use crate::replicated::state::{ClusterState, MigrationState};

/// Why a node permanently rejects an incoming migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArrivalRefusal {
    /// It goes elsewhere.
    #[error("the destination of {migration} is not {node}")]
    Elsewhere {
        /// Which migration.
        migration: MigrationId,
        /// Who was asked.
        node: NodeId,
    },
    /// Only the node that has the machine may say which monitor sends it.
    #[error("the source of {migration} is {source_node}")]
    OtherSource {
        /// Which migration.
        migration: MigrationId,
        /// Who may ask.
        source_node: NodeId,
    },
    /// It was cut over or aborted.
    #[error("{0} has ended")]
    Ended(MigrationId),
    /// It was forgotten, or never was.
    #[error("there is no migration {0}")]
    Unknown(MigrationId),
}

impl ClusterState {
    /// Whether that migration may arrive at `node`, for `asker` who would send it. `false`: not yet, as far as
    /// this replica knows.
    ///
    /// # Errors
    /// It never may.
    pub fn may_arrive(
        &self,
        migration: MigrationId,
        node: NodeId,
        asker: NodeId,
    ) -> Result<bool, ArrivalRefusal> {
        let Some(known) = self.migrations.get(&migration) else {
            // Its number is that of an entry, which may not have come here yet.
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

// Public paths of earlier releases.
#[doc(hidden)]
pub use self::ArrivalRefusal as NoArrival;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::state::MigrationCause;
    use crate::testing::World;

    #[test]
    fn a_migration_arrives_where_it_goes_from_where_it_comes_while_it_is_under_way() {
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
    fn a_migration_that_this_replica_has_not_heard_of_may_still_arrive() {
        let world = World::new(2, 1_024);
        let applied = world.state.applied.0;
        let asked = |id| world.state.may_arrive(id, NodeId(2), NodeId(1));
        assert_eq!(asked(MigrationId(applied + 1)), Ok(false));
        let passed = MigrationId(applied);
        assert_eq!(asked(passed), Err(ArrivalRefusal::Unknown(passed)));
    }
}
