//! Builds a monitor's configuration file ([`proto::machine_file`]) from a VM's record. The monitor validates it again.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_model::replicated::level::{DISCARDS, FREE_PAGES, GUEST_ANNOUNCES};
use cluster_model::replicated::state::Compute;
use cluster_model::{Bus, ClusterState, Name, NodeId, Snapshot, Token, Vm, VmId, VmUuid, VolumeId};
pub use proto::machine_file::Incoming;
use proto::machine_file::{
    self, MachineDevices, MachineDisk, MachineImage, MachineNic, MachineQemu, MachineRelay,
    MachineSnapshot, MachineWishes,
};

use crate::resources::host::broker::{self, BrokerError};
use crate::resources::host::cgroups::{self, Limits};
use crate::resources::host::confine::Confinement;
use crate::resources::host::relays::Relays;

/// A monitor's configuration without its confinement, which is known only when the process starts.
#[derive(Clone, Debug)]
pub struct MachineFile {
    pub vm: VmId,
    pub limits: Limits,
    contents: machine_file::MachineFile,
}

impl MachineFile {
    pub(crate) fn nics(&self) -> &[MachineNic] {
        &self.contents.nics
    }

    /// Returns the extra startup time for loading a snapshot's memory, if any.
    pub fn loads_for(&self) -> Duration {
        /// The read rate of a slow volume.
        const MIB_S: u64 = 20;
        /// The monitor's own limit for checking that a disk is blank.
        const DISK_CHECK: Duration = Duration::from_secs(45);
        if self.contents.needs_blank_disk {
            return DISK_CHECK;
        }
        let loads = self
            .contents
            .qemu
            .as_ref()
            .is_some_and(|qemu| qemu.memory.is_some());
        Duration::from_secs(if loads {
            self.contents.memory_mib / MIB_S
        } else {
            0
        })
    }

    pub(crate) fn set_lun_devices(&mut self, devices: Vec<Vec<PathBuf>>) {
        if let Some(qemu) = &mut self.contents.qemu {
            qemu.lun_devices = devices;
        }
    }

    /// Adds the confinement and serializes the file.
    pub fn confined(mut self, confinement: &Confinement) -> Vec<u8> {
        self.contents.confinement = confinement.clone();
        self.contents.to_json()
    }
}

/// The settings of the host that will run the VM.
#[derive(Clone, Copy, Debug)]
pub struct HostContext<'r> {
    pub node: NodeId,
    /// The source address for storage connections.
    pub address: IpAddr,
    pub relays: &'r Relays,
    pub qemu: &'r Path,
}

/// Finds a VM's files for its monitor.
#[derive(Clone, Copy)]
struct Files<'s> {
    state: &'s ClusterState,
    vm: &'s Vm,
    relays: &'s Relays,
}

impl Files<'_> {
    fn missing(self, volume: String) -> BrokerError {
        BrokerError::NoVolume {
            vm: self.vm.id,
            volume,
        }
    }

    fn file(
        self,
        volume: VolumeId,
        path: &str,
        size_bytes: u64,
    ) -> Result<MachineDisk, BrokerError> {
        let known = self.state.volumes.get(&volume);
        let known = known.ok_or_else(|| self.missing(volume.to_string()))?;
        let volume = broker::volume(self.state, known, self.relays);
        Ok(MachineDisk {
            volume: volume.url,
            path: path.to_owned(),
            cluster_id: volume.cluster_id,
            broker_uid: volume.broker_uid,
            fence_class: volume.fence_class,
            size_bytes,
            exact_size: false,
            tls_ca: volume.tls_ca,
            relay: volume.relay.map(|relay| MachineRelay {
                address: relay.address,
                certificate: relay.certificate,
                ticket: relay.ticket,
            }),
            snapshots: Vec::new(),
            backing: None,
            bus: Bus::default(),
            slot: None,
            serial: None,
            read_only: false,
            limits: Default::default(),
        })
    }

    /// `may_be_larger`: an interrupted resize may have left a file larger than recorded.
    fn disks(self, may_be_larger: bool) -> Result<Vec<MachineDisk>, BrokerError> {
        let vm = self.vm;
        let disks = vm.disks.iter().map(|disk| {
            let file = self.file(disk.volume, &disk.path, disk.size_bytes)?;
            Ok(MachineDisk {
                bus: disk.bus,
                slot: disk.slot,
                serial: disk.serial.clone(),
                read_only: disk.read_only,
                limits: disk.limits,
                exact_size: may_be_larger && self.state.may_be_larger(vm, disk),
                backing: self.backing(disk)?,
                ..file
            })
        });
        let mut disks: Vec<MachineDisk> = disks.collect::<Result<_, BrokerError>>()?;
        for (number, disk) in disks.iter_mut().enumerate() {
            for (snapshot, file, disk_bytes) in vm.written_snapshots_of(number) {
                disk.snapshots.push(MachineSnapshot {
                    id: snapshot.id,
                    keeps: snapshot.keeps,
                    path: file.path.clone(),
                    disk_bytes: Some(disk_bytes).filter(|bytes| *bytes != disk.size_bytes),
                });
            }
        }
        Ok(disks)
    }

    fn backing(
        self,
        disk: &cluster_model::Disk,
    ) -> Result<Option<Box<machine_file::MachineBacking>>, BrokerError> {
        let (Some(backing), Some(map)) = (&disk.backing, disk.map_file()) else {
            return Ok(None);
        };
        Ok(Some(Box::new(machine_file::MachineBacking {
            image: self.image(&backing.image)?,
            map: map.path,
        })))
    }

    fn image(self, name: &Name) -> Result<MachineImage, BrokerError> {
        let image = self.state.images.get(name);
        let image = image.ok_or_else(|| self.missing(format!("of image {name}")))?;
        Ok(MachineImage {
            file: self.file(image.volume, &image.path, image.size_bytes)?,
            token: image.token,
        })
    }

    fn qemu(
        self,
        host_context: HostContext<'_>,
        token: Token,
    ) -> Result<Option<MachineQemu>, BrokerError> {
        let Some(pc) = self.vm.pc() else {
            return Ok(None);
        };
        // Use the registered facts, on which the placement was based.
        let facts = self
            .state
            .nodes
            .get(&host_context.node)
            .and_then(|node| node.facts.qemu.as_ref());
        let memory = self.vm.resumed().and_then(Snapshot::memory_file);
        let memory = memory.map(|it| self.file(it.volume, &it.path, it.size_bytes));
        Ok(Some(MachineQemu {
            program: host_context.qemu.to_owned(),
            kvm: facts.is_some_and(|facts| facts.qemu.kvm),
            cpu: self.vm.qemu_cpu.clone(),
            cpu_extras: self.vm.qemu_cpu_extras.clone(),
            firmware: pc
                .firmware_image
                .as_ref()
                .map(|name| self.image(name))
                .transpose()?,
            memory: memory.transpose()?.map(|file| MachineImage { file, token }),
            uuid: self.vm.spec.uuid.map(VmUuid::in_guest),
            generation_id: Some(self.generation_id()),
            lun_devices: Vec::new(),
        }))
    }

    /// A restored or cloned VM was created under a new number or in another cluster, and a reverted one has a new generation.
    fn generation_id(self) -> VmUuid {
        let birth = self.state.birth_of(self.vm.id);
        let generation = self.vm.generation.unwrap_or(Token::NONE);
        let source = format!("{}/{}/{}", birth.cluster, birth.vm.0, generation.0);
        VmUuid(xxhash_rust::xxh3::xxh3_128(source.as_bytes()).max(1))
    }
}

/// Builds the power requests and CD-ROM list for a VM's monitor.
pub fn wishes(
    state: &ClusterState,
    vm: &Vm,
    relays: &Relays,
) -> Result<MachineWishes, BrokerError> {
    let files = Files { state, vm, relays };
    let cdroms = vm.pc().into_iter().flat_map(|pc| &pc.cdroms);
    Ok(MachineWishes {
        wishes: vm.wishes,
        added: vm.hotplug.added.clone(),
        devices: None,
        agent_timeout_s: vm.pc().and_then(|pc| pc.agent_timeout_s),
        cdroms: cdroms
            .map(|name| files.image(name))
            .collect::<Result<_, _>>()?,
    })
}

pub(super) fn nics(
    state: &ClusterState,
    vm: &Vm,
    (node, token): (NodeId, Token),
    bridges: &BTreeMap<String, String>,
) -> Vec<MachineNic> {
    let nics = if vm.exported { &[][..] } else { &vm.spec.nics };
    let has_vlan = |name: &str| {
        let mut networks = state.networks.iter();
        networks.any(|(it, network)| it.as_str() == name && network.vlan.is_some())
    };
    nics.iter()
        .map(|nic| (nic, state.port_of(nic, node)))
        .enumerate()
        .map(|(number, (nic, (bridge, vlan)))| MachineNic {
            tap: tap_name(token, number),
            bridge: bridges
                .get(bridge)
                .map_or(bridge, String::as_str)
                .to_owned(),
            vlan,
            model: nic.model,
            mtu: nic.mtu,
            link_down: nic.link_down,
            // A network that has since been given a VLAN confines its guests to it.
            trunks: if has_vlan(&nic.bridge) {
                Default::default()
            } else {
                nic.trunks.clone()
            },
            rate_bytes_s: nic.rate_bytes_s,
            slot: nic.slot,
            mac: nic.mac.clone(),
            guest_announces: state.level >= GUEST_ANNOUNCES,
        })
        .collect()
}

/// Describes a running VM's devices for its monitor.
pub(crate) fn devices(
    state: &ClusterState,
    vm: &Vm,
    host_context: HostContext<'_>,
    bridges: &BTreeMap<String, String>,
) -> Result<MachineDevices, BrokerError> {
    let relays = host_context.relays;
    Ok(MachineDevices {
        disks: Files { state, vm, relays }.disks(false)?,
        nics: nics(state, vm, (host_context.node, vm.ownership.token), bridges),
        removed: state.device_changes(vm).removed,
        attaching: vm.hotplug.attaching,
        problem: None,
    })
}

/// Builds the configuration of a monitor that runs `vm` under `token`. `bridges` maps bridge names to this host's.
pub fn write(
    state: &ClusterState,
    vm: &Vm,
    token: Token,
    host_context: HostContext<'_>,
    bridges: &BTreeMap<String, String>,
    incoming: Option<Incoming>,
) -> Result<MachineFile, BrokerError> {
    let files = Files {
        state,
        vm,
        relays: host_context.relays,
    };
    let disks = files.disks(incoming.is_none())?;
    let nics = nics(state, vm, (host_context.node, token), bridges);
    let has_vlan =
        (vm.spec.nics.iter()).any(|nic| state.port_of(nic, host_context.node).1.is_some());
    let has_device_options = vm.pc().is_some_and(|pc| pc.smbios_serial.is_some())
        || disks
            .iter()
            .any(|disk| disk.serial.is_some() || disk.read_only)
        || nics.iter().any(|nic| nic.link_down);
    let has_limits = disks.iter().any(|disk| !disk.limits.is_unlimited())
        || (nics.iter()).any(|nic| nic.rate_bytes_s.is_some() || !nic.trunks.is_empty());
    let version = match vm.written_snapshots().next() {
        _ if disks.iter().any(|it| it.backing.is_some()) => machine_file::VERSION_WITH_BACKING,
        _ if has_limits => machine_file::VERSION_WITH_LIMITS,
        _ if vm.exported => machine_file::VERSION_OF_EXPORTS,
        _ if vm.pc().is_some_and(|pc| !pc.san.is_empty()) => machine_file::VERSION_WITH_SAN,
        _ if has_device_options => machine_file::VERSION_WITH_DEVICE_OPTIONS,
        _ if vm.pc().is_some() && vm.spec.uuid.is_some() => machine_file::VERSION_WITH_UUID,
        _ if vm.pc().is_some() || has_vlan || vm.wishes.paused => machine_file::VERSION_OF_PCS,
        None => machine_file::VERSION,
        Some(_) => machine_file::VERSION_WITH_SNAPSHOTS,
    };
    let contents = machine_file::MachineFile {
        version,
        vm_id: vm.id,
        birth_id: Some(state.birth_of(vm.id).vm).filter(|id| *id != vm.id),
        vm_name: vm.name.as_str().to_owned(),
        node_id: host_context.node,
        node_uid: state
            .nodes
            .get(&host_context.node)
            .map_or(0, |node| node.uid),
        node_address: (!host_context.address.is_unspecified()).then_some(host_context.address),
        token,
        memory_mib: vm.spec.memory_mib,
        vcpus: vm.spec.vcpus,
        cpu: vm.cpu.clone(),
        boot: vm.spec.boot.clone(),
        disks,
        nics,
        free_pages: state.level >= FREE_PAGES,
        discards: state.level >= DISCARDS,
        exported: vm.exported,
        needs_blank_disk: incoming.is_none() && vm.needs_blank_disk(state.level),
        witness: vm.spec.witness.as_ref().map(Into::into),
        on_isolation: vm.spec.on_isolation,
        on_reboot: vm.spec.on_reboot,
        wishes: wishes(state, vm, host_context.relays)?,
        qemu: files.qemu(host_context, token)?,
        incoming,
        // Monitors inherit the daemon's log filter from the environment.
        log: None,
        // `confined` fills this in.
        confinement: Confinement::default(),
    };
    Ok(MachineFile {
        vm: vm.id,
        limits: limits(vm),
        contents,
    })
}

/// Returns the limits for the control groups of a VM's monitor.
pub(crate) fn limits(vm: &Vm) -> Limits {
    // While storage stalls, the monitor buffers QEMU's requests for each disk.
    let disks = vm.disks.len() as u64
        + if vm.supports_hotplug() {
            SPARE_DISKS
        } else {
            0
        };
    let held_mib = vm.pc().map_or(0, |_| NBD_HELD_MIB * disks);
    let limits = cgroups::limits(vm.spec.memory_mib + held_mib, vm.spec.vcpus);
    let weight = vm.spec.compute().cpu_weight.unwrap_or(Compute::CPU_WEIGHT);
    Limits {
        cpu_us: limits.cpu_us * u64::from(weight) / u64::from(Compute::CPU_WEIGHT),
        ..limits
    }
}

/// The most data that one NBD connection buffers.
const NBD_HELD_MIB: u64 = 64;

/// The hot-added disks that a memory limit allows for. More of them fit unless all have their queues full of large requests.
const SPARE_DISKS: u64 = 8;

/// Returns a NIC's tap name, of at most 15 bytes. Tokens are unique, so a migration's two sides never collide, even on
/// one host.
pub fn tap_name(token: Token, number: usize) -> String {
    format!("bt{}n{number}", token.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster_model::{
        Command, Desired, DiskSpec, Envelope, FenceClass, LogIndex, MigrationId, Name, RequestId,
    };
    use proto::machine_file::Measure;
    use serde_json::json;

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    /// A cluster with one VM, which has one disk and one NIC.
    fn state() -> ClusterState {
        let spec = json!({
            "memory_mib": 64, "vcpus": 2, "priority": 500, "witness": "/w",
            "boot": {"self-check": {"working_set_mib": 16, "dirty_mib_s": 0}},
            "nics": [{"bridge": "lan", "mac": "52:54:00:12:34:56"}],
        });
        let commands = [
            Command::InitCluster {
                id: "c".into(),
                name: name("c"),
                broker_uid: 60_000,
                node_name: name("n1"),
                address: "127.0.0.1:1".into(),
                level: GUEST_ANNOUNCES,
            },
            Command::AddVolume {
                name: name("vol"),
                url: "nfs://127.0.0.1/export".into(),
                uuid: "v".into(),
                fence: FenceClass::GidToken,
                settle_ms: 0,
                size_bytes: 1 << 50,
                nodes: Default::default(),
                tls_ca: None,
            },
            Command::CreateVm {
                name: name("db"),
                spec: serde_json::from_value(spec).unwrap(),
                disks: vec![DiskSpec::new(name("vol"), "0.raw".into(), 16_777_216)],
                desired: Desired::Running,
            },
        ];
        let mut state = ClusterState::default();
        for (index, command) in (1..).zip(commands) {
            let envelope = Envelope {
                request: RequestId(format!("{index}")),
                actor: "test".into(),
                at_ms: 1,
                asked: None,
                command,
            };
            state.apply(LogIndex(index), &envelope);
        }
        state
    }

    #[test]
    fn file_reflects_record_and_confinement() {
        let state = state();
        let vm = state.vms.records().next().expect("the machine was let in");
        let host_context = HostContext {
            node: NodeId(1),
            address: "127.0.0.9".parse().unwrap(),
            relays: &Relays::default(),
            qemu: "qemu".as_ref(),
        };
        let bridges = BTreeMap::from([("lan".to_owned(), "br7".to_owned())]);
        let incoming = Incoming {
            source_migration_id: None,
            migration_id: MigrationId(9),
            ticket: "ab".repeat(32),
            listen: vec!["127.0.0.9:0".parse().unwrap()],
            post_copy: false,
            disks: vec![0],
        };
        let file = write(
            &state,
            vm,
            Token(5),
            host_context,
            &bridges,
            Some(incoming.clone()),
        )
        .unwrap();
        let confinement = Confinement {
            uid: Some(805_306_375),
            measures: vec![Measure::missing("cpu-limit", "no controller")],
        };
        let written = file.confined(&confinement);
        let read = machine_file::MachineFile::from_json(&written).unwrap();
        assert_eq!((read.vm_id, read.vm_name.as_str()), (vm.id, "db"));
        assert_eq!((read.token, read.memory_mib, read.vcpus), (Token(5), 64, 2));
        assert_eq!(read.boot, vm.spec.boot);
        assert_eq!(read.witness.as_deref(), Some("/w".as_ref()));
        assert_eq!(read.node_address, Some(host_context.address));
        let disk = &read.disks[0];
        assert_eq!(
            (disk.volume.as_str(), disk.path.as_str()),
            ("nfs://127.0.0.1/export", "0.raw")
        );
        assert_eq!((disk.size_bytes, disk.broker_uid), (16_777_216, 60_000));
        assert_eq!(
            read.nics,
            [MachineNic {
                tap: tap_name(Token(5), 0),
                bridge: "br7".into(),
                mac: "52:54:00:12:34:56".into(),
                guest_announces: true,
                model: Default::default(),
                slot: None,
                vlan: None,
                mtu: None,
                link_down: false,
                trunks: Default::default(),
                rate_bytes_s: None,
            }]
        );
        assert_eq!(read.incoming, Some(incoming));
        assert_eq!(read.confinement, confinement);
    }

    #[test]
    fn a_network_with_a_vlan_confines_a_trunk() {
        use cluster_model::replicated::state::{Network, VlanSet};

        let mut state = state();
        let mut vm = Vm::clone(state.vms.records().next().unwrap());
        vm.spec.nics[0].trunks = VlanSet(vec![(10, 20)]);
        for (vlan, is_trunk) in [(None, true), (Some(30), false)] {
            let network = Network {
                bridge: "br0".into(),
                elsewhere: BTreeMap::new(),
                security: Default::default(),
                vlan,
            };
            state.networks.insert(name("lan"), network);
            let nic = &nics(&state, &vm, (NodeId(1), Token(5)), &BTreeMap::new())[0];
            assert_eq!((nic.vlan, !nic.trunks.is_empty()), (vlan, is_trunk));
        }
    }
}
