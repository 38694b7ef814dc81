//! Gives a NIC's tap its bridge, VLANs and rate, when the tap is created and while a guest uses it.
//!
//! A confined monitor cannot configure interfaces, so `clusterd` runs `vmm --configure-tap` for a change. The tap's alias
//! records its bridge and VLANs. It is written last, so a repeated call completes an interrupted one, and leaves an
//! unchanged port alone.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;

use proto::machine_file::MachineNic;

use super::netlink::{self, attribute, index_of};
use super::{PluggedTap, TapError, TapMode, VlanError, mtu_of, rate, relay, socket, vlan};

/// A NIC that cannot be connected as requested.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PortError {
    #[error(transparent)]
    Tap(#[from] TapError),
    #[error("cannot connect the NIC {mac} to {bridge}: {source}")]
    Bridge {
        mac: String,
        bridge: String,
        source: io::Error,
    },
    #[error("cannot set the VLANs of the NIC {mac}: {source}")]
    Vlans { mac: String, source: VlanError },
    #[error("the NIC has MTU {needed}, but bridge {bridge} has MTU {found}")]
    Mtu {
        bridge: String,
        needed: u16,
        found: u16,
    },
    #[error(
        "cannot limit the rate of the NIC {mac}: {source}; the kernel needs the modules ifb, sch_tbf, sch_ingress, cls_u32 and act_mirred"
    )]
    Rate { mac: String, source: io::Error },
    #[error("the NAT network has no VLANs, and needs a VM with firmware")]
    UnsupportedOnNat,
    #[error("a running NIC cannot move between the NAT network and a bridge; restart the VM")]
    OtherKind,
}

impl PluggedTap {
    /// Opens the tap of a NIC, or its connection to the NAT network.
    pub(crate) fn open_nic(nic: &MachineNic, mode: TapMode) -> Result<PluggedTap, PortError> {
        if let Some(switch) = proto::nat::socket(&nic.bridge) {
            check_untagged(nic)?;
            let switch = relay::connect(switch, &nic.mac);
            return (switch.and_then(PluggedTap::relayed)).map_err(bridge_error(nic));
        }
        let tap = PluggedTap::open_with(&nic.tap, &nic.bridge, nic.vlan, mode)?;
        add_trunks(nic)?;
        finish(nic)?;
        set_rate(nic, tap.mtu())?;
        Ok(tap)
    }
}

/// Makes the existing tap of `nic` match it. An empty tap name stands for a connection to the NAT network.
pub(crate) fn configure(nic: &MachineNic) -> Result<(), PortError> {
    match (proto::nat::socket(&nic.bridge), nic.tap.is_empty()) {
        (Some(_), true) => return check_untagged(nic),
        (None, false) => {}
        _ => return Err(PortError::OtherKind),
    }
    let mtu = socket().and_then(|control| mtu_of(&control, &nic.bridge));
    let mtu = mtu.map_err(bridge_error(nic))?;
    let described = index_of(&nic.tap).and_then(netlink::describe);
    let described = described.map_err(bridge_error(nic))?;
    let alias = netlink::find(&described, &[libc::IFLA_IFALIAS]).unwrap_or_default();
    // The alias outlives a bridge that is deleted and created again.
    let is_attached = netlink::find(&described, &[libc::IFLA_MASTER]).is_some();
    if !is_attached || alias.strip_suffix(&[0]) != Some(label(nic).as_bytes()) {
        move_port(nic, mtu)?;
    }
    finish(nic)?;
    set_rate(nic, mtu)
}

/// Reattaches the tap. The checks come first, so that a refused change leaves the guest connected.
fn move_port(nic: &MachineNic, mtu: u16) -> Result<(), PortError> {
    if let Some(needed) = nic.mtu.filter(|needed| *needed > mtu) {
        return Err(PortError::Mtu {
            bridge: nic.bridge.clone(),
            needed,
            found: mtu,
        });
    }
    if is_tagged(nic) {
        vlan::default_vlan(&nic.bridge).map_err(vlan_error(nic))?;
    }
    let number = |kind: u16, value: u32| attribute(kind, &value.to_ne_bytes());
    let attach = || -> io::Result<()> {
        let (tap, bridge) = (index_of(&nic.tap)?, index_of(&nic.bridge)?);
        // A new port is in the bridge's default VLAN at first, so the tap stays down until its VLANs are set.
        let detached = [
            attribute(libc::IFLA_IFALIAS, &[]),
            number(libc::IFLA_MASTER, 0),
        ];
        netlink::set_link(tap, Some(false), &detached)?;
        let attached = [
            number(libc::IFLA_MTU, mtu.into()),
            number(libc::IFLA_MASTER, bridge),
        ];
        netlink::set_link(tap, None, &attached)
    };
    attach().map_err(bridge_error(nic))?;
    if let Some(id) = nic.vlan {
        vlan::make_access_port(&nic.tap, &nic.bridge, id).map_err(vlan_error(nic))?;
    }
    add_trunks(nic)
}

fn add_trunks(nic: &MachineNic) -> Result<(), PortError> {
    if nic.trunks.is_empty() {
        return Ok(());
    }
    vlan::add_trunks(&nic.tap, &nic.bridge, nic.vlan, &nic.trunks).map_err(vlan_error(nic))
}

/// Brings the tap up, and records its port.
fn finish(nic: &MachineNic) -> Result<(), PortError> {
    let alias = [attribute(libc::IFLA_IFALIAS, label(nic).as_bytes())];
    let finished = index_of(&nic.tap).and_then(|tap| netlink::set_link(tap, Some(true), &alias));
    finished.map_err(bridge_error(nic))
}

fn set_rate(nic: &MachineNic, mtu: u16) -> Result<(), PortError> {
    if let Err(error) = rate::remove_unused_devices() {
        tracing::debug!(%error, "cannot remove the IFB devices of former taps");
    }
    rate::set(&nic.tap, mtu, nic.rate_bytes_s).map_err(|source| PortError::Rate {
        mac: nic.mac.clone(),
        source,
    })
}

/// The VLANs are hashed because an alias has at most 255 bytes. Another hash after an upgrade only attaches the tap once more.
/// `clusterd` reads the MAC address from it, for port security.
fn label(nic: &MachineNic) -> String {
    let mut hasher = DefaultHasher::new();
    (nic.vlan, &nic.trunks.0).hash(&mut hasher);
    format!("{} on {} ({:x})", nic.mac, nic.bridge, hasher.finish())
}

fn is_tagged(nic: &MachineNic) -> bool {
    nic.vlan.is_some() || !nic.trunks.is_empty()
}

fn check_untagged(nic: &MachineNic) -> Result<(), PortError> {
    if is_tagged(nic) {
        Err(PortError::UnsupportedOnNat)
    } else {
        Ok(())
    }
}

fn bridge_error(nic: &MachineNic) -> impl FnOnce(io::Error) -> PortError {
    |source| PortError::Bridge {
        mac: nic.mac.clone(),
        bridge: nic.bridge.clone(),
        source,
    }
}

fn vlan_error(nic: &MachineNic) -> impl FnOnce(VlanError) -> PortError {
    |source| PortError::Vlans {
        mac: nic.mac.clone(),
        source,
    }
}
