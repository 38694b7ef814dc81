//! Reads the `Machine` section that VirtualBox adds to an OVF descriptor.

use super::super::error::ImportError;
use super::super::settings::Setting;
use super::super::source_vm::{Nic, SourceVm};

/// Settings of the old host, and those that the descriptor's items repeat.
const IGNORED_OF_MACHINE: &str = "@* ExtraData MediaRegistry StorageControllers";
const IGNORED_OF_HARDWARE: &str = "@version CPU Memory Boot BIOS Firmware Chipset Paravirt HID Display IO USB USBController GuestProperties \
    Guest StorageControllers AudioAdapter RemoteDisplay VideoCapture";

pub(super) fn read(vm: &mut SourceVm, machine: &Setting) -> Result<(), ImportError> {
    if let Some(architecture) = machine
        .text("Platform/@architecture")
        .filter(|it| *it != "x86")
    {
        return Err(ImportError::Architecture(architecture.into()));
    }
    if machine.peek("@stateFile").is_some() {
        return Err(ImportError::Suspended);
    }
    vm.uefi = machine
        .text("Hardware/Firmware/@type")
        .is_some_and(|kind| kind.starts_with("EFI"));
    vm.tpm = machine
        .text("Hardware/TrustedPlatformModule/@type")
        .is_some_and(|kind| kind != "None");
    vm.set_uuid(machine.text("Hardware/@uuid").or(machine.peek("@uuid")));
    // Version 7.1 moved the clock to `Platform`.
    vm.rtc_local = machine.text("*/RTC/@localOrUTC") != Some("UTC");
    vm.rtc_follows_os = false;
    if vm.uefi {
        vm.changed
            .push("Secure Boot is off: VirtualBox does not export that setting".into());
    }
    for adapter in machine.all("Hardware/Network/Adapter") {
        match adapter.flag("@enabled") {
            Some(true) => interface(vm, adapter)?,
            _ => adapter.ignore_all(),
        }
    }
    machine.ignore(IGNORED_OF_MACHINE);
    for section in machine
        .all("Hardware")
        .into_iter()
        .chain(machine.all("Platform"))
    {
        section.ignore(IGNORED_OF_HARDWARE);
    }
    machine.ignore_where(&|it| {
        it.peek("@enabled") == Some("false") || it.peek("@mode") == Some("Disabled")
    });
    Ok(())
}

fn interface(vm: &mut SourceVm, adapter: &Setting) -> Result<(), ImportError> {
    let mode = adapter
        .children
        .iter()
        .find(|it| !it.is("@*") && !it.is("DisabledModes"));
    let network = mode.map(|mode| {
        mode.read();
        mode.text("@name").unwrap_or(&mode.name)
    });
    let nic = Nic {
        bridge: network.unwrap_or_default().to_owned(),
        mac: adapter.text("@MACAddress").map(str::to_owned),
        link_down: adapter.flag("@cable") == Some(false),
        ..Nic::default()
    };
    adapter.label(format!("the interface on {}", nic.bridge));
    adapter.ignore("@slot @speed DisabledModes NAT/DNS NAT/Alias");
    vm.add_nic(nic, adapter.text("@type").unwrap_or("Am79C973"))
}
