//! Sets the VLANs of a bridge's port, as `bridge vlan add` does.

use std::io;

use cluster_model::replicated::state::VlanSet;

use super::netlink::{self, attribute, describe, find, index_of};

/// The numbers that IEEE 802.1Q leaves to VLANs.
const VLAN_MIN: u16 = 1;
const VLAN_MAX: u16 = 4094;

/// Constants from linux/if_link.h and linux/if_bridge.h.
const IFLA_BR_VLAN_FILTERING: u16 = 7;
const IFLA_BR_VLAN_DEFAULT_PVID: u16 = 39;
const IFLA_BRIDGE_VLAN_INFO: u16 = 2;
const VLAN_INFO_PVID: u16 = 1 << 1;
const VLAN_INFO_UNTAGGED: u16 = 1 << 2;
const VLAN_INFO_RANGE_BEGIN: u16 = 1 << 3;
const VLAN_INFO_RANGE_END: u16 = 1 << 4;

#[derive(Debug, thiserror::Error)]
pub enum VlanError {
    #[error("VLAN IDs range from {VLAN_MIN} to {VLAN_MAX}")]
    Number,
    /// The bridge would accept the setting, but forward every frame untagged.
    #[error(
        "VLAN filtering is disabled on the bridge {0}; enable it (`ip link set {0} type bridge vlan_filtering 1`) and \
         allow the VLAN on its uplink (`bridge vlan add dev UPLINK vid VLAN`), or remove the VLAN from the interface"
    )]
    NoFiltering(String),
    #[error(
        "the tap is attached to a bridge other than {0}; detach it (`ip link set TAP nomaster`)"
    )]
    OtherBridge(String),
    #[error(transparent)]
    Host(#[from] io::Error),
}

/// Leaves `port` in `vlan` and in no other, its frames without tags.
pub(super) fn make_access_port(port: &str, bridge: &str, vlan: u16) -> Result<(), VlanError> {
    if !(VLAN_MIN..=VLAN_MAX).contains(&vlan) {
        return Err(VlanError::Number);
    }
    let port = index_of(port)?;
    if find(&describe(port)?, &[libc::IFLA_MASTER]) != Some(&index_of(bridge)?.to_ne_bytes()[..]) {
        return Err(VlanError::OtherBridge(bridge.into()));
    }
    default_vlan(bridge)?;
    // Remove all VLANs: the bridge's default need not be 1, and an existing tap may be in any.
    change(libc::RTM_DELLINK, port, &range((VLAN_MIN, VLAN_MAX)))?;
    Ok(make_native(port, vlan)?)
}

/// Lets `port` carry the tagged frames of `trunks`. Untagged frames stay in `native`, or else in the bridge's default VLAN.
pub(super) fn add_trunks(
    port: &str,
    bridge: &str,
    native: Option<u16>,
    trunks: &VlanSet,
) -> Result<(), VlanError> {
    let (port, native) = (index_of(port)?, native.or(default_vlan(bridge)?));
    let vlans: Vec<(u16, u16)> = trunks.0.iter().copied().flat_map(range).collect();
    change(libc::RTM_SETLINK, port, &vlans)?;
    // A range that includes the native VLAN has cleared its flags.
    Ok(native.map_or(Ok(()), |vlan| make_native(port, vlan))?)
}

/// Returns the VLAN of a bridge's new ports. Fails unless the bridge filters VLANs.
pub(super) fn default_vlan(bridge: &str) -> Result<Option<u16>, VlanError> {
    let described = describe(index_of(bridge)?)?;
    let option = |kind: u16| {
        find(
            &described,
            &[libc::IFLA_LINKINFO, libc::IFLA_INFO_DATA, kind],
        )
    };
    if option(IFLA_BR_VLAN_FILTERING) != Some(&[1_u8][..]) {
        return Err(VlanError::NoFiltering(bridge.into()));
    }
    let bytes = option(IFLA_BR_VLAN_DEFAULT_PVID).and_then(|it| it.first_chunk::<2>().copied());
    Ok(bytes.map(u16::from_ne_bytes).filter(|vlan| *vlan != 0))
}

fn make_native(port: u32, vlan: u16) -> io::Result<()> {
    let native = [(VLAN_INFO_PVID | VLAN_INFO_UNTAGGED, vlan)];
    change(libc::RTM_SETLINK, port, &native)
}

/// Describes a range for [`change`]. The kernel refuses a range of one VLAN.
fn range((first, last): (u16, u16)) -> Vec<(u16, u16)> {
    if first == last {
        vec![(0, first)]
    } else {
        vec![(VLAN_INFO_RANGE_BEGIN, first), (VLAN_INFO_RANGE_END, last)]
    }
}

/// Adds VLANs to a port or takes them from it, each by its flags and number.
fn change(kind: u16, index: u32, vlans: &[(u16, u16)]) -> io::Result<()> {
    let each = vlans.iter().map(|&(flags, vlan)| {
        let info = [flags, vlan].map(u16::to_ne_bytes);
        attribute(IFLA_BRIDGE_VLAN_INFO, info.as_flattened())
    });
    let all = netlink::nested(libc::IFLA_AF_SPEC, &each.collect::<Vec<_>>());
    let head = netlink::link(libc::AF_BRIDGE, index, None);
    netlink::ask(kind, 0, &head, &[all]).map(drop)
}
