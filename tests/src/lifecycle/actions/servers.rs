//! Actions on the SMB share and the RBD pool, while a VM runs on them.

use std::collections::BTreeMap;

use anyhow::ensure;

use crate::lifecycle::client::text;
use crate::lifecycle::servers::SHARE_VOLUME;
use crate::lifecycle::world::{Victim, World};

impl World {
    /// Crashes and restarts the SMB server, which may only delay I/O.
    pub fn crash_smb_server(&mut self) -> anyhow::Result<()> {
        let vm = self.running_vm_on(SHARE_VOLUME)?;
        self.without_restarts(|world| world.kill_near(&vm, Victim::SmbServer))?;
        self.sometimes_compare(&vm)
    }

    /// Replaces a volume's credentials, and revokes the old ones.
    pub fn change_credentials(&mut self) -> anyhow::Result<()> {
        let volume = self.pick(&self.cluster.servers.names());
        let vm = self.running_vm_on(volume)?;
        self.without_restarts(|world| match volume {
            SHARE_VOLUME => world.cluster.change_password(),
            _ => world.cluster.change_ceph_client(),
        })?;
        self.cluster.wait_until_healthy()?;
        self.sometimes_compare(&vm)
    }

    /// Kills a storage broker, usually the one that performs a VM's I/O.
    pub fn kill_broker(&mut self) -> anyhow::Result<()> {
        let volume = self.pick(&self.cluster.servers.names());
        let vm = self.running_vm_on(volume)?;
        self.kill_near(&vm, Victim::Process("storage-broker"))?;
        self.wait_for_guest(&vm)?;
        self.sometimes_compare(&vm)
    }

    /// A running VM whose guest writes to `volume`. It is created if there is none.
    fn running_vm_on(&mut self, volume: &'static str) -> anyhow::Result<String> {
        let mut names = self.vm_names();
        names.retain(|name| self.model.vms[name].volumes[0] == volume);
        if names.is_empty() {
            let name = self.make_room("")?;
            self.create_vm(&name, volume, 1 << 20)?;
            names.push(name);
        }
        let name = self.pick(&names);
        self.start_vm(&name)?;
        Ok(name)
    }

    /// Runs `action`, after which every guest must write again without having been restarted.
    fn without_restarts(
        &mut self,
        action: impl FnOnce(&mut World) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.settle()?;
        let before = self.monitor_pids()?;
        action(self)?;
        self.settle()?;
        let after = self.monitor_pids()?;
        ensure!(
            after == before,
            "a VM was restarted: the monitors are {after:?} instead of {before:?}"
        );
        Ok(())
    }

    /// The process ID of each running VM's monitor.
    fn monitor_pids(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        let client = &self.cluster.client;
        // A node reports the ID some time after the start.
        client.eventually(|| {
            let mut pids = BTreeMap::new();
            for (name, _) in self.model.vms.iter().filter(|(_, vm)| vm.running) {
                let view = client.query(&format!("vm show {name}"))?;
                let pid = view["monitor_pid"].as_u64().unwrap_or(0);
                ensure!(
                    pid != 0,
                    "{name} is {} without a monitor",
                    text(&view, "state")
                );
                pids.insert(name.clone(), pid);
            }
            Ok(pids)
        })
    }

    /// A comparison stops the VM, and later steps should also meet the sessions that survived.
    fn sometimes_compare(&mut self, vm: &str) -> anyhow::Result<()> {
        if self.one_in(2) {
            self.compare(vm)
        } else {
            Ok(())
        }
    }
}
