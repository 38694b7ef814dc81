//! `clusterctl vm set` and `vm rename`: change an existing VM.

use std::process::ExitCode;

use proto::admin::vm_spec::Boot;
use proto::admin::{Bus, HotGuest, OnEnd, OnIsolation, Transport, VmChange, VmSetRequest, VmSpec};

use super::create::{hot_guest, on_end, on_isolation, transport};
use super::device_options::{DeviceEdit, is_link_down};
use super::devices::{self, Disk, Nic, Profile, QemuArgs, qemu_config};
use super::scheduling::SchedulingArgs;
use super::sizes::parse_mib;
use super::{changes, find, power};
use crate::Context;
use crate::client::{CliError, Connection};
use crate::value_error::ValueError;

/// `vm set`.
#[derive(Debug, clap::Args)]
pub struct SetArgs {
    /// Number of vCPUs. An increase applies immediately if the VM started with --max-cpu.
    #[arg(long, value_name = "COUNT")]
    cpu: Option<u32>,
    /// Memory size, such as 512MiB or 4GiB.
    ///
    /// On QEMU, a size below the VM's size at start applies
    /// immediately if the guest has a balloon driver. An increase applies immediately if the VM
    /// started with --max-memory.
    #[arg(long, value_name = "SIZE", value_parser = parse_mib)]
    memory: Option<u64>,
    /// Priority from 0 to 1000. VMs with a higher priority are started, migrated and kept running
    /// first.
    #[arg(long)]
    priority: Option<u16>,
    /// Restart the VM on another node when its node is lost (high availability).
    #[arg(long, value_name = "BOOL")]
    failover: Option<bool>,
    /// Protect the VM from deletion. Use --protected=false to allow it again.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    protected: Option<bool>,
    /// Action when the guest reboots: restart or stop.
    #[arg(long, value_name = "ACTION", value_parser = on_end)]
    on_reboot: Option<OnEnd>,
    /// Action when the guest or its VMM process crashes: restart or stop.
    ///
    /// A QEMU guest reports panics and watchdog expiry from hardware revision 5 on.
    #[arg(long, value_name = "ACTION", value_parser = on_end)]
    on_crash: Option<OnEnd>,
    /// Maximum downtime during live migration, in milliseconds.
    #[arg(long, value_parser = crate::span::millis_u32)]
    downtime_max_ms: Option<u32>,
    /// Convergence policy for a guest that writes memory faster than a migration can copy it: slow,
    /// leave, stop or post-copy.
    ///
    /// `slow` throttles the guest. `leave` abandons the migration. `stop` pauses the guest for up
    /// to a minute. `post-copy` switches over immediately and fetches the remaining memory on
    /// demand; until that completes, a failure of either node loses the running VM.
    #[arg(long = "convergence", value_name = "POLICY", value_parser = hot_guest)]
    hot_guest: Option<HotGuest>,
    /// Memory transport for live migration: tcp, compression, multichannel or rdma.
    #[arg(long, value_name = "TRANSPORT", value_parser = transport)]
    migration_transport: Option<Transport>,
    /// The guest's CPU model: common, host or, for a VM with firmware, a QEMU model.
    #[arg(long, value_name = "MODEL")]
    cpu_model: Option<String>,
    /// Action when the VM's node loses its lease: freeze or run-until-fenced.
    #[arg(long = "on-lease-loss", value_name = "ACTION", value_parser = on_isolation)]
    on_isolation: Option<OnIsolation>,
    /// Add a disk, such as vol-a:100GiB, in the format of `vm create --disk`.
    #[arg(long, value_name = "DISK", value_parser = devices::disk)]
    add_disk: Vec<Disk>,
    /// Allow the self-checking test guest to OVERWRITE disks that have contents. To boot from such a disk instead, use
    /// --os or --firmware.
    #[arg(long, conflicts_with_all = ["os", "firmware"])]
    self_check: bool,
    /// Detach a disk, by its number in `vm show` or its file name. The file is retained.
    #[arg(long, value_name = "NUMBER|FILE")]
    remove_disk: Vec<String>,
    /// Set a disk's bus, such as 0=virtio, 0=scsi or 0=sata.
    #[arg(long, value_name = "NUMBER=BUS", value_parser = |text: &str| device_value(text, "0=virtio", devices::bus))]
    disk_bus: Vec<(String, Bus)>,
    /// Set a disk's serial number, such as 1=DATA01. An empty value restores the default.
    #[arg(long, value_name = "NUMBER=TEXT", value_parser = |text: &str| device_value(text, "1=DATA01", |serial| Ok(serial.to_owned())))]
    disk_serial: Vec<(String, String)>,
    /// Make a disk read-only or writable, such as 1=true. SATA disks cannot be read-only.
    #[arg(long, value_name = "NUMBER=BOOL", value_parser = |text: &str| device_value(text, "1=true", devices::boolean))]
    disk_read_only: Vec<(String, bool)>,
    /// Limit a disk's I/O, such as 0,iops=500,rate=50MB/s. Applies immediately.
    ///
    /// The limits are iops and rate, or read-iops, write-iops, read-rate and write-rate. The value `off` removes one, and
    /// `0,off` removes all.
    #[arg(long, value_name = "NUMBER,LIMITS", value_parser = DeviceEdit::of_disk)]
    disk_limit: Vec<DeviceEdit>,
    /// Change a network interface, such as 0,network=dmz,rate=100Mbit/s.
    ///
    /// The options are network and those of `vm create --nic`. The value `off` removes a VLAN, trunk, rate or MTU. A running
    /// guest keeps its interface, except when mac, mtu or model changes.
    #[arg(long, value_name = "NUMBER,OPTIONS", value_parser = DeviceEdit::of_nic)]
    edit_nic: Vec<DeviceEdit>,
    /// Connect or disconnect a network interface, such as 0=up or 0=down.
    #[arg(long, value_name = "NUMBER=STATE", value_parser = |text: &str| device_value(text, "0=up", is_link_down))]
    nic_link: Vec<(String, bool)>,
    /// Add a network interface, such as prod, in the format of `vm create --nic`.
    #[arg(long, value_name = "NIC", value_parser = devices::nic)]
    add_nic: Vec<Nic>,
    /// Remove a network interface, by its number in `vm show` or its MAC address.
    #[arg(long, value_name = "NUMBER|MAC")]
    remove_nic: Vec<String>,
    /// Add a tag.
    #[arg(long, value_name = "TAG", value_delimiter = ',')]
    add_tag: Vec<String>,
    /// Remove a tag.
    #[arg(long, value_name = "TAG", value_delimiter = ',')]
    remove_tag: Vec<String>,
    /// Eject all CDs.
    #[arg(long, conflicts_with = "cdrom")]
    eject: bool,
    /// Reset the UEFI and TPM state. The VM loses its boot entries and keys, including disk
    /// encryption keys. The old NVRAM file is retained.
    #[arg(long)]
    new_nvram: bool,
    #[command(flatten)]
    pc: QemuArgs,
    #[command(flatten)]
    san: super::san::SanChanges,
    #[command(flatten)]
    notes: super::notes::NotesArgs,
    #[command(flatten)]
    cloud_init: super::cloud_init::CloudInitChanges,
    /// Only show the changes and when each would apply.
    #[arg(long)]
    dry_run: bool,
    /// Confirm that the VM has the right disks, and that their files belong to no other VM or
    /// cluster.
    #[arg(long)]
    accept_disks: bool,
    #[command(flatten)]
    scheduling: SchedulingArgs,
}

/// Parses `DEVICE=VALUE`.
fn device_value<T>(
    text: &str,
    example: &'static str,
    parse: fn(&str) -> Result<T, ValueError>,
) -> Result<(String, T), ValueError> {
    let (device, value) = text
        .split_once('=')
        .ok_or(ValueError::DeviceValue { example })?;
    Ok((device.to_owned(), parse(value)?))
}

/// Finds a device's index in `wanted`, given its name or its number in `shown`. `name` returns a device's volume or
/// network, and its name there.
fn device_index<T>(
    (kind, text): (&str, &str),
    (shown, wanted): (&[T], &[T]),
    name: impl Fn(&T) -> (&str, &str),
) -> Result<usize, CliError> {
    let numbered = text
        .parse()
        .ok()
        .and_then(|number: usize| shown.get(number));
    let is_selected = |one: &T| numbered.map_or(name(one).1 == text, |it| name(it) == name(one));
    if wanted.iter().filter(|one| is_selected(one)).count() > 1 {
        return Err(CliError::Local(format!(
            "several devices match `{text}`; use the number from: clusterctl vm show"
        )));
    }
    let found = wanted.iter().position(is_selected);
    found.ok_or_else(|| CliError::Local(format!("the VM has no {kind} `{text}`, or its removal is already pending. A pending addition has no number: use its file name or MAC address. See: clusterctl vm show")))
}

/// The stored spelling of a NIC's address, if the text is any spelling of it.
fn stored_mac(text: &str, nics: &[proto::admin::NicSpec]) -> String {
    let address = user_text::mac::with_colons(text);
    let nic = nics.iter().find(|it| it.mac.eq_ignore_ascii_case(&address));
    let is_exact = nics.iter().any(|it| it.mac == text);
    nic.filter(|_| !is_exact)
        .map_or(text, |nic| &nic.mac)
        .to_owned()
}

impl SetArgs {
    /// Applies to `spec` the options that depend on the VM's configuration. Device numbers refer to `now`.
    async fn edit(
        &self,
        c: &Context,
        connection: &mut Connection,
        now: &VmSpec,
        spec: &mut VmSpec,
    ) -> Result<(), CliError> {
        let volume = spec.disks.first().map(|disk| disk.volume.clone());
        if self.pc.select_a_guest() && matches!(spec.boot, Some(Boot::SelfCheck(_))) {
            let profile = Profile::of(self.pc.os.unwrap_or_default());
            spec.boot = Some(Boot::Disk(devices::disk_boot(&profile)));
        }
        if self.pc.are_given() {
            self.pc
                .apply(c, connection, qemu_config(spec)?, volume.as_deref())
                .await?;
        }
        if self.self_check && !matches!(spec.boot, Some(Boot::SelfCheck(_))) {
            return Err(CliError::Local(
                "--self-check applies only to the test guest, which this VM does not run".into(),
            ));
        }
        // An added disk with contents needs the option, even if the VM has the permission for its other disks.
        if let Some(Boot::SelfCheck(guest)) = &mut spec.boot
            && (self.self_check || !self.add_disk.is_empty())
        {
            guest.overwrite_disks = self.self_check;
        }
        self.san.apply(spec)?;
        if self.eject {
            qemu_config(spec)?.cdroms.clear();
        }
        if let Some(word) = &self.cpu_model {
            devices::set_cpu_model(spec, word)?;
        }
        spec.on_isolation = self.on_isolation.map_or(spec.on_isolation, i32::from);
        spec.protected = self.protected.or(spec.protected);
        spec.tags.retain(|tag| !self.remove_tag.contains(tag));
        spec.tags.extend(self.add_tag.iter().cloned());
        if self.scheduling.are_given() {
            self.scheduling.apply(spec);
        }
        self.notes.apply(spec)?;
        self.edit_devices(now, spec)?;
        self.cloud_init.apply(spec)
    }

    fn edit_devices(&self, now: &VmSpec, spec: &mut VmSpec) -> Result<(), CliError> {
        let (bus, model) =
            Profile::of(qemu_config(spec).map(|pc| pc.os()).unwrap_or_default()).devices;
        let VmSpec { disks, nics, .. } = spec;
        for (text, bus) in &self.disk_bus {
            let at = device_index(("disk", text), (&now.disks, disks), |disk| {
                (&disk.volume, &disk.path)
            })?;
            disks[at].set_bus(*bus);
        }
        for (text, serial) in &self.disk_serial {
            let at = device_index(("disk", text), (&now.disks, disks), |disk| {
                (&disk.volume, &disk.path)
            })?;
            disks[at].serial = Some(serial.clone());
        }
        for (text, read_only) in &self.disk_read_only {
            let at = device_index(("disk", text), (&now.disks, disks), |disk| {
                (&disk.volume, &disk.path)
            })?;
            disks[at].read_only = Some(*read_only);
        }
        for (text, is_down) in &self.nic_link {
            let at = device_index(("interface", text), (&now.nics, nics), |nic| {
                (&nic.bridge, &nic.mac)
            })?;
            nics[at].link_down = Some(*is_down);
        }
        for edit in &self.disk_limit {
            let at = device_index(("disk", &edit.device), (&now.disks, disks), |disk| {
                (&disk.volume, &disk.path)
            })?;
            let limits = disks[at].limits.get_or_insert_default();
            edit.apply_to_limits(limits).map_err(CliError::local)?;
        }
        for edit in &self.edit_nic {
            let text = &stored_mac(&edit.device, nics);
            let at = device_index(("interface", text), (&now.nics, nics), |nic| {
                (&nic.bridge, &nic.mac)
            })?;
            edit.apply_to_nic(&mut nics[at]).map_err(CliError::local)?;
        }
        for text in &self.remove_disk {
            if disks
                .remove(device_index(("disk", text), (&now.disks, disks), |disk| {
                    (&disk.volume, &disk.path)
                })?)
                .bus()
                == Bus::Nvram
                && self.add_disk.is_empty()
            {
                return Err(CliError::Local(
                    "the NVRAM cannot be removed; to reset it, use --new-nvram".into(),
                ));
            }
        }
        for disk in disks
            .iter_mut()
            .filter(|disk| self.new_nvram && disk.bus() == Bus::Nvram)
        {
            (disk.path, disk.existing) = (String::new(), false);
        }
        for text in &self.remove_nic {
            let text = &stored_mac(text, nics);
            nics.remove(device_index(
                ("interface", text),
                (&now.nics, nics),
                |nic| (&nic.bridge, &nic.mac),
            )?);
        }
        disks.extend(self.add_disk.iter().map(|disk| disk.to_spec(bus)));
        nics.extend(self.add_nic.iter().map(|nic| nic.to_spec(model)));
        Ok(())
    }
}

/// The MAC addresses of removed NICs that the cloud-init network configuration still names.
fn removed_static_nics(before: &VmSpec, after: &VmSpec) -> Vec<String> {
    let Some(Boot::Disk(boot)) = &after.boot else {
        return Vec::new();
    };
    let config = boot
        .cloud_init
        .as_ref()
        .map(|it| it.network_config.to_ascii_lowercase());
    let macs = before.nics.iter().map(|nic| nic.mac.to_ascii_lowercase());
    macs.filter(|mac| config.as_ref().is_some_and(|config| config.contains(mac)))
        .filter(|mac| {
            !after
                .nics
                .iter()
                .any(|nic| nic.mac.eq_ignore_ascii_case(mac))
        })
        .collect()
}

pub(super) async fn rename(
    c: &Context,
    name: String,
    rename: String,
) -> Result<ExitCode, CliError> {
    let words = format!(
        "✔ renamed {name} to {rename}; its files keep their names, and cloud-init gets the new name at the next start"
    );
    let request = VmSetRequest {
        change: c.change(),
        name,
        rename,
        ..VmSetRequest::default()
    };
    let mut connection = c.connect().await?;
    c.print(
        &connection.api.vm_set(request).await?.into_inner().vm,
        words,
    )
}

pub(super) async fn run(c: &Context, name: String, args: &SetArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let before = find(&mut connection, &name).await?;
    let mut spec = changes::desired_spec(&before);
    args.edit(
        c,
        &mut connection,
        &before.spec.clone().unwrap_or_default(),
        &mut spec,
    )
    .await?;
    // Omit an unchanged specification, so that a retry of the command sends an identical request.
    let spec = (spec != changes::desired_spec(&before)).then_some(spec);
    let request = VmSetRequest {
        change: c.replacement(),
        name: name.clone(),
        defined: spec.as_ref().map_or(0, |_| before.defined),
        spec,
        if_defined: None,
        detach_disks: !args.remove_disk.is_empty(),
        rename: String::new(),
        dry_run: args.dry_run,
        vm: Some(VmChange {
            vcpus: args.cpu,
            memory_mib: args.memory,
            priority: args.priority.map(u32::from),
            failover: args.failover,
            on_reboot: args.on_reboot.map(i32::from),
            on_crash: args.on_crash.map(i32::from),
            downtime_max_ms: args.downtime_max_ms,
            hot_guest: args.hot_guest.unwrap_or_default().into(),
            migration_transport: args.migration_transport.unwrap_or_default().into(),
            cpu_model: None,
            accept_disks: args.accept_disks,
        }),
    };
    let after = connection
        .api
        .vm_set(request)
        .await?
        .into_inner()
        .vm
        .unwrap_or_default();
    let latest = match args.dry_run {
        true => after.clone(),
        false if after.node.is_empty() && super::disks::are_extended(&before, &after) => {
            super::disks::await_files(c, &mut connection, after.clone()).await?
        }
        false => super::hotplug::wait(c, &mut connection, &before, &after).await?,
    };
    let (all, after) = (changes::as_of(&before, &after, &latest), latest);
    let words = if args.accept_disks {
        format!("✔ accepted the disk files of {name}")
    } else {
        changes::describe(&after, &all, args.dry_run)
    };
    for mac in removed_static_nics(
        &changes::desired_spec(&before),
        &changes::desired_spec(&after),
    ) {
        eprintln!(
            "warning: the cloud-init network configuration of {name} still names the removed NIC {mac}, so no NIC gets its address; configure the address in the guest, or add a NIC with that MAC address: clusterctl vm set {name} --add-nic NETWORK,{mac}"
        );
    }
    if !args.dry_run {
        power::await_live_changes(c, &mut connection, &before, &after).await?;
    }
    c.print(&after, words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_device_is_named_by_its_kind() {
        let disks = [("vol-a", "boot.raw")];
        let error = device_index(("disk", "7"), (&disks, &disks), |it| *it).unwrap_err();
        assert!(error.to_string().contains("has no disk `7`"), "{error}");
    }
}
