//! Records the result of a repeated fence test, since a reconfigured server may no longer fence.

use super::{Applied, Entry};
use crate::ids::{VmId, VolumeId};
use crate::replicated::command::Command;
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::settings::SETTLE_MS_MAX;
use crate::replicated::state::{ClusterState, FenceClass, Key, Volume};
use crate::text::text;

impl Volume {
    /// Returns the command that records a changed test result. A quick test can miss late WRITEs, so it never shortens
    /// the settle time.
    pub fn certified(&self, fence: FenceClass, settle_ms: u32, thorough: bool) -> Option<Command> {
        let settle_ms = if thorough {
            settle_ms
        } else {
            settle_ms.max(self.settle_ms)
        };
        let differs = (fence, settle_ms) != (self.fence, self.settle_ms);
        differs.then_some(Command::CertifyVolume {
            volume: self.id,
            fence,
            settle_ms,
        })
    }
}

impl ClusterState {
    pub(super) fn certify_volume(
        &mut self,
        entry: &mut Entry<'_>,
        id: VolumeId,
        fence: FenceClass,
        settle_ms: u32,
    ) -> Applied {
        if settle_ms > SETTLE_MS_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitSettleTime).into(),
                max: u64::from(SETTLE_MS_MAX),
            });
        }
        let Some(volume) = self.volumes.get_mut(&id) else {
            return Err(Rejection::Unknown {
                kind: "volume".into(),
                what: id.to_string(),
            });
        };
        let before = std::mem::replace(&mut volume.fence, fence);
        let settled_ms = std::mem::replace(&mut volume.settle_ms, settle_ms);
        if (before, settled_ms) == (fence, settle_ms) {
            return Ok(Outcome::Nothing);
        }
        // Fence classes sort from strongest to weakest.
        let severity = if fence > before {
            Severity::Error
        } else {
            Severity::Info
        };
        let detail = text!(
            VolumeCertified,
            volume = volume.name,
            class = fence.as_str(),
            former_class = before.as_str(),
            settle_ms,
            settled_ms
        );
        let objects = vec![Object::Volume(id)];
        self.note(entry, severity, objects, "volume.fence", detail, None);
        // No disk is unfilled below level 4, so older logs replay unchanged.
        let unfilled: Vec<VmId> = self.vms.with(Key::Unfilled).map(|vm| vm.id).collect();
        for vm in unfilled {
            self.abort_export_without_fill(entry, vm);
        }
        Ok(Outcome::Nothing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::testing::World;

    #[test]
    fn failover_follows_certified_fence_class() {
        let mut world = World::new(3, 1_024);
        let vm = world.running("db", 64, NodeId(1));
        let volume = |world: &World| world.state.volumes[&world.volume()].clone();
        let known = volume(&world);
        assert_eq!(known.certified(known.fence, known.settle_ms, true), None);
        // A quick test never shortens the settle time.
        assert_eq!(known.certified(known.fence, 0, false), None);

        let lost = known.certified(FenceClass::None, 1_000, false);
        world.done(lost.expect("another class"));
        let allows = |world: &World| world.state.fence_allows_failover(world.vm(vm));
        assert!(!allows(&world));
        let back = volume(&world).certified(FenceClass::GidToken, 2_000, true);
        world.done(back.expect("another class"));
        assert!(allows(&world));
        assert_eq!(volume(&world).settle_ms, 2_000);
        world.refused(Command::CertifyVolume {
            volume: known.id,
            fence: FenceClass::GidToken,
            settle_ms: SETTLE_MS_MAX + 1,
        });
    }
}
