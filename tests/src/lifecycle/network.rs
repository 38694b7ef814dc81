//! NICs, on a bridge in a private network namespace.

use std::process::Command;

use anyhow::{Context, ensure};
use nix::sched::{CloneFlags, unshare};
use rand::RngExt;

use super::world::World;

/// The network of every cluster, and its bridge.
pub const NETWORK: &str = "lan";
pub const BRIDGE: &str = "br0";
const NICS_MAX: usize = 2;

/// Moves this thread to a new network namespace with the bridge, which needs CAP_SYS_ADMIN.
pub fn create_bridge() -> anyhow::Result<()> {
    // Without `ip`, the new namespace would have no loopback address.
    ip("link show lo")?;
    unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace")?;
    ip("link set lo up")?;
    ip(&format!("link add {BRIDGE} type bridge"))?;
    ip(&format!("link set {BRIDGE} up")).map(drop)
}

fn ip(line: &str) -> anyhow::Result<String> {
    let output = Command::new("ip").args(line.split(' ')).output();
    let output = output.context("cannot start ip; install iproute2")?;
    ensure!(output.status.success(), "`ip {line}` failed: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

impl World {
    /// Adds a NIC, also to a running VM, or removes one. The bridge must then have a port for each NIC that runs.
    pub fn change_nic(&mut self) -> anyhow::Result<()> {
        let name = self.any_vm()?;
        let nics = self.vm(&name).devices.nics;
        let (option, nics) = if nics == 0 || (nics < NICS_MAX && self.one_in(2)) {
            (format!("--add-nic {NETWORK}"), nics + 1)
        } else {
            // The guest never releases a device.
            self.stop(&name)?;
            let nic = self.random.random_range(0..nics);
            (format!("--remove-nic {nic}"), nics - 1)
        };
        self.cluster
            .client
            .run(&format!("vm set {name} {option}"))?;
        self.vm(&name).devices.nics = nics;
        self.start_vm(&name)?;

        let vms = self
            .model
            .vms
            .values()
            .chain(self.other().model.vms.values());
        let expected: usize = vms.filter(|vm| vm.running).map(|vm| vm.devices.nics).sum();
        self.cluster.client.eventually(|| {
            let ports = ip(&format!("-brief link show master {BRIDGE}"))?;
            ensure!(
                ports.lines().count() == expected,
                "the bridge should have {expected} ports: {ports}"
            );
            Ok(())
        })
    }
}
