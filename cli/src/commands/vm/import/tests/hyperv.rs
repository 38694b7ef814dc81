//! The JSON of Hyper-V VMs.

use super::*;

pub(super) const APP: &str = r#"{
  "Name": "APP01", "State": "Off", "Generation": 2, "ProcessorCount": 4, "MemoryStartup": 8589934592, "DynamicMemoryEnabled": true,
  "SecureBoot": "On", "SecureBootTemplate": "MicrosoftWindows", "TpmEnabled": true,
  "BIOSGUID": "{0A0A0A0A-1111-4222-8333-444444444444}", "BIOSSerialNumber": "1234-5678",
  "BootOrder": ["File", "D:\\VMs\\os.vhdx", "Network"],
  "HardDrives": [
    {"Path": "D:\\VMs\\data.vhdx", "ControllerType": 1, "ControllerNumber": 0, "ControllerLocation": 0, "DiskNumber": null, "MaximumIOPS": 500},
    {"Path": "D:\\VMs\\os.vhdx", "ControllerType": "SCSI", "ControllerNumber": 0, "ControllerLocation": 1, "MaximumIOPS": 0}
  ],
  "DVDDrives": [],
  "NetworkAdapters": [
    {"SwitchName": "External", "MacAddress": "00155D010203", "IsLegacy": false, "VlanSetting": {"OperationMode": 1, "AccessVlanId": 20}},
    {"SwitchName": "External", "MacAddress": "00155D010204", "VlanSetting": {"OperationMode": "Trunk", "AccessVlanId": 0}}
  ]
}"#;

#[test]
fn a_generation_2_vm_keeps_its_firmware_and_boot_disk() {
    let utf16: Vec<u8> = "\u{feff}"
        .encode_utf16()
        .chain(APP.encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect();
    Source::new("hyperv", utf16).reports(
        "",
        &[
            "app01\n",
            "4 vCPUs, 8 GiB, OS windows-2025",
            "UEFI, Secure Boot, a TPM, a clock in local time",
            "UUID 0a0a0a0a-1111-4222-8333-444444444444",
            "serial number 1234-5678",
            "scsi0:1: DIR/os.vhdx, sata",
            "scsi0:0: DIR/data.vhdx",
            "External, 00:15:5d:01:02:03, e1000e, VLAN 20",
            "the limits of disk scsi0:0: 500 IOPS",
            "dynamic memory",
            "trunk",
        ],
    );
    for (state, is_on) in [("0", true), ("1", false), ("\"Off\"", false)] {
        assert_eq!(
            Source::new("hyperv", APP.replace("\"On\"", state))
                .vm("")
                .secure_boot,
            is_on
        );
    }
}

#[test]
fn windows_powershell_may_write_lists_as_objects() {
    let text = r#"[{"Name": "old", "State": 2, "Generation": 1, "ProcessorCount": 1, "MemoryStartup": 536870912, "SecureBoot": "", "BootOrder": [null],
        "HardDrives": {"Path": "C:\\old.vhd", "ControllerType": 0}, "DVDDrives": {},
        "NetworkAdapters": {"value": [{"SwitchName": "lan", "MacAddress": "000000000000", "VlanSetting": {"OperationMode": 0}}], "Count": 1}}]"#;
    Source::new("hyperv", text).reports(
        "--os linux",
        &[
            "OS linux",
            "BIOS\n",
            "ide0:0: DIR/old.vhd",
            "lan, with a new address, e1000e\n",
            "dropped  nothing",
            "not shut down",
        ],
    );
}

#[test]
fn checkpoint_and_vmcx_errors_give_advice() {
    Source::new("hyperv", APP.replace("os.vhdx", "os_1F.avhdx")).refuses("", "Remove-VMSnapshot");
    Source::new("hyperv", format!("[{APP}, {APP}]")).refuses("", "several VMs");
    let mut source = Source::new("hyperv", "").disk("export/Virtual Machines/1F.vmcx", 1);
    for path in ["export", "export/Virtual Machines/1F.vmcx"] {
        source.file = source.directory.path().join(path);
        source.refuses("", "PowerShell command");
    }
}

#[test]
fn vms_that_share_a_name_are_not_merged() {
    let merged = APP.replace("\"APP01\"", "[\"app\", \"app\"]");
    Source::new("hyperv", merged).refuses("", "Get-VM -Id");
}

#[test]
fn an_isolation_id_is_a_vlan_only_in_vlan_mode() {
    let isolated = |mode: &str| {
        let access = r#""VlanSetting": {"OperationMode": 1, "AccessVlanId": 20}"#;
        let setting = format!(
            r#""IsolationMode": "{mode}", "DefaultIsolationID": 30, "VlanSetting": {{"OperationMode": 0}}"#
        );
        Source::new("hyperv", APP.replace(access, &setting)).vm("")
    };
    assert_eq!(isolated("Vlan").nics[0].vlan, Some(30));
    let subnet = isolated("NativeVirtualSubnet");
    assert_eq!(subnet.nics[0].vlan, None);
    assert!(subnet.report().contains("DefaultIsolationID=30"));
}
