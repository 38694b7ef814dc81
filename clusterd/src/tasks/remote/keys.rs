//! Converts the key of a move between its model and wire forms.

use cluster_model::MigrationId;
use cluster_model::remote::MoveKey;
use proto::peer as wire;

pub(crate) fn to_wire(key: MoveKey) -> wire::MoveKey {
    wire::MoveKey {
        epoch: key.epoch,
        migration_id: key.migration.0,
    }
}

pub(crate) fn from_wire(key: Option<wire::MoveKey>) -> MoveKey {
    let key = key.unwrap_or_default();
    MoveKey {
        epoch: key.epoch,
        migration: MigrationId(key.migration_id),
    }
}
