//! Converts I/O limits, VLAN trunks and network boot between the API and the replicated state, and adapts live changes
//! to a VM's monitor.

use cluster_model::replicated::state::{DiskLimits, NetworkBoot, VlanSet};
use cluster_model::{ClusterState, DiskSpec, LogIndex, NicSpec, NodeId, Vm, VmSpec};
use proto::admin as wire;
use tonic::Status;

use crate::api::admin::error::invalid;
use crate::api::admin::service::AdminService;

pub(super) fn parse_limits(limits: wire::DiskLimits) -> DiskLimits {
    DiskLimits {
        iops: limits.iops(),
        read_iops: limits.read_iops(),
        write_iops: limits.write_iops(),
        bytes_s: limits.bytes_s(),
        read_bytes_s: limits.read_bytes_s(),
        write_bytes_s: limits.write_bytes_s(),
    }
}

/// Parses the trunk of each NIC.
pub(super) fn parse_trunks(nics: &[wire::NicSpec]) -> Result<Vec<VlanSet>, Status> {
    let parse = |(number, nic): (usize, &wire::NicSpec)| {
        VlanSet::parse(nic.trunks()).ok_or_else(|| {
            invalid(format!(
                "nics[{number}].trunks: expected VLANs and ranges, such as 10,20-29"
            ))
        })
    };
    nics.iter().enumerate().map(parse).collect()
}

pub(super) fn parse_network_boot(word: &str) -> Result<NetworkBoot, Status> {
    match word {
        "" | "off" => Ok(NetworkBoot::Off),
        "first" => Ok(NetworkBoot::First),
        "last" => Ok(NetworkBoot::Last),
        _ => Err(invalid("network_boot: expected first, last or off")),
    }
}

pub(super) fn describe_network_boot(place: NetworkBoot) -> Option<String> {
    match place {
        NetworkBoot::Off => None,
        NetworkBoot::First => Some("first".into()),
        NetworkBoot::Last => Some("last".into()),
    }
}

/// Has the NICs replugged that move to or from the NAT network, which a tap cannot do.
fn replug_across_nat(
    state: &ClusterState,
    node: NodeId,
    before: &[NicSpec],
    after: &mut [NicSpec],
) {
    let is_nat = |nic: &NicSpec| state.port_of(nic, node).0 == proto::nat::BRIDGE;
    for nic in after {
        let old = before
            .iter()
            .find(|old| old.mac.eq_ignore_ascii_case(&nic.mac));
        nic.replug |= old.is_some_and(|old| is_nat(old) != is_nat(nic));
    }
}

impl AdminService {
    /// Has changed NICs replugged unless the VM's monitor is known to change them in place, and refuses the options
    /// that an old monitor would ignore.
    pub(in crate::api::admin) async fn adapt_to_monitor(
        &self,
        (state, vm): (&ClusterState, &Vm),
        spec: &mut VmSpec,
        disks: &[DiskSpec],
    ) -> Result<(), Status> {
        let next = LogIndex(state.applied.0 + 1);
        // The proposal reports an invalid definition.
        let (Some(owner), Ok(after)) = (
            vm.pc().and(vm.ownership.owner),
            state.redefinition(next, vm.id, &vm.name, (&*spec, disks)),
        ) else {
            return Ok(());
        };
        // A NIC that is removed and added again must not be lost in between, so pending changes count too.
        let (before, wanted) = (vm.wanted().spec.nics, after.wanted().spec.nics);
        self.check_nic_changes(state, owner, &before, &wanted)
            .await?;
        let has_limits = (after.reserved_disks()).any(|disk| !disk.limits.is_unlimited());
        let changes_in_place = after.spec.nics != vm.spec.nics;
        if !has_limits && !changes_in_place {
            return Ok(());
        }
        replug_across_nat(state, owner, &vm.spec.nics, &mut spec.nics);
        let soft = self.backend.soft_of(&[vm.id]).await;
        let is_current = soft.monitor(owner, vm.id).map(|it| it.taps.is_some());
        let has_new_options = has_limits
            || (after.spec.nics.iter())
                .any(|nic| nic.rate_bytes_s.is_some() || !nic.trunks.is_empty());
        match (is_current, has_new_options) {
            (Some(true), _) | (None, true) => {}
            (Some(false), true) => {
                return Err(invalid(format!(
                    "the monitor of {} is too old for limits and trunks; migrate or restart the VM first",
                    vm.name
                )));
            }
            (Some(false) | None, false) => {
                for nic in &mut spec.nics {
                    nic.replug = true;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_move_to_or_from_nat_replugs_a_nic() {
        let on = |bridge: &str| {
            [NicSpec {
                bridge: bridge.into(),
                mac: "52:54:00:00:00:01".into(),
                ..NicSpec::default()
            }]
        };
        let nat = proto::nat::BRIDGE;
        for (from, to, expected) in [
            (nat, "br0", true),
            ("br0", nat, true),
            ("br0", "br1", false),
        ] {
            let mut after = on(to);
            replug_across_nat(&ClusterState::default(), NodeId(1), &on(from), &mut after);
            assert_eq!(after[0].replug, expected, "{from} to {to}");
        }
    }
}
