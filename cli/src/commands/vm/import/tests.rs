//! Imports definitions up to their report. Each source system has its cases in a file of its own.

mod hyperv;
mod libvirt;
mod ovf;
mod properties;
mod proxmox;
mod vmx;

use clap::Parser;

use super::source_vm::Os;
use super::*;

const MIB: u64 = 1 << 20;

/// A directory with a definition and sparse raw disks.
struct Source {
    directory: tempfile::TempDir,
    system: &'static str,
    file: PathBuf,
}

impl Source {
    fn new(system: &'static str, definition: impl AsRef<[u8]>) -> Source {
        let directory = tempfile::tempdir().unwrap();
        let ending = <System as clap::ValueEnum>::from_str(system, false)
            .unwrap()
            .ending();
        let file = directory.path().join(format!("100.{ending}"));
        std::fs::write(&file, definition).unwrap();
        Source {
            directory,
            system,
            file,
        }
    }

    fn disk(self, name: &str, size_mib: u64) -> Source {
        let path = self.directory.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        File::create(path).unwrap().set_len(size_mib * MIB).unwrap();
        self
    }

    /// `DIR` stands for the directory, in the options and in the errors.
    fn import(&self, options: &str) -> Result<Import, String> {
        #[derive(Parser)]
        struct Line {
            #[command(flatten)]
            args: ImportArgs,
        }
        let directory = self.directory.path().to_str().unwrap();
        let options = options.replace("DIR", directory);
        let line = ["import", self.system, self.file.to_str().unwrap()];
        let args = Line::parse_from(line.into_iter().chain(options.split_whitespace())).args;
        let import = Import::read(&args).and_then(|mut import| {
            networks::map(
                &mut import.vm,
                &args.bridge,
                &["a-network-of-the-cluster".into()],
            )?;
            Ok(import)
        });
        import.map_err(|error| error.to_string().replace(directory, "DIR"))
    }

    #[track_caller]
    fn vm(&self, options: &str) -> SourceVm {
        self.import(options).unwrap().vm
    }

    /// Checks that the report has these fragments, in this order.
    #[track_caller]
    fn reports(&self, options: &str, fragments: &[&str]) {
        let report = self
            .vm(options)
            .report()
            .replace(self.directory.path().to_str().unwrap(), "DIR")
            + "\n";
        let mut rest = report.as_str();
        for fragment in fragments {
            let Some((_, after)) = rest.split_once(fragment) else {
                panic!("no `{fragment}` in:\n{report}");
            };
            rest = after;
        }
    }

    #[track_caller]
    fn refuses(&self, options: &str, words: &str) {
        let why = self.import(options).unwrap_err();
        assert!(why.contains(words), "{why}");
    }
}

/// A valid definition for each importer.
const SAMPLES: [(&str, &str); 7] = [
    ("libvirt", libvirt::DESK),
    ("proxmox", proxmox::DB),
    ("ova", ovf::VMWARE),
    ("ova", ovf::VIRTUALBOX),
    ("ova", ovf::OVIRT),
    ("vmx", vmx::MAIL),
    ("hyperv", hyperv::APP),
];

#[test]
fn a_file_for_another_importer_names_that_importer() {
    for (right, definition) in SAMPLES {
        for (wrong, _) in SAMPLES.into_iter().filter(|(system, _)| *system != right) {
            Source::new(wrong, definition)
                .refuses("", &format!("use: clusterctl vm import {right}"));
        }
    }
    Source::new("libvirt", b"QFI\xfb\0\0\0\x03").refuses("", "vm create NAME --image");
}

#[test]
fn a_guest_os_is_known_in_any_spelling() {
    for (os, names) in [
        (
            Some(Os::Linux),
            "l26 debian/12 ubuntu64Guest RedHat_64 other5xLinux64Guest",
        ),
        (
            Some(Os::Windows11),
            "win11 win/10 windows9_64Guest Windows11_64 wxp",
        ),
        (
            Some(Os::Windows2025),
            "win/2k22 windows9Server64Guest Windows2022_64 w2k8",
        ),
        (
            Some(Os::Other),
            "other darwin20_64Guest freebsd/14.0 Solaris11_64 armbian",
        ),
        (
            None,
            "arm-ubuntu-64 Ubuntu_arm64 rhel_8ppc/ppc64 sles_12_s390x",
        ),
    ] {
        for name in names.split(' ') {
            let mut vm = SourceVm::default();
            assert_eq!(vm.set_os(name).ok().map(|()| vm.os), os, "{name}");
        }
    }
}

#[test]
fn the_json_report_keeps_its_keys() {
    let json = serde_json::json!(Source::new("ova", ovf::VMWARE).vm(""));
    let keys = "name vcpus memory_mib uefi secure_boot tpm os rtc_local cd_drive tags changed dropped disks/0/bus \
        disks/0/content/packed/has_checksum disks/1/content/empty/size_bytes nics/0/bridge nics/0/mac nics/0/vlan nics/0/model";
    for key in keys.split_whitespace() {
        assert!(json.pointer(&format!("/{key}")).is_some(), "{key}: {json}");
    }
}

#[test]
fn the_manual_has_the_powershell_command() {
    let page = include_str!("../../../../../docs/how-to/import.md");
    assert!(page.contains(super::hyperv::COMMAND));
}

#[test]
fn an_unknown_firmware_type_is_refused() {
    for (system, definition) in [
        ("proxmox", "bios: ovmf # uefi"),
        ("vmx", "memsize = 64\nfirmware = uefi"),
        (
            "libvirt",
            "<domain><name>a</name><memory>65536</memory><os firmware='uefi'><type>hvm</type></os></domain>",
        ),
    ] {
        Source::new(system, definition).refuses("", "firmware type");
    }
}

#[test]
fn a_disk_with_large_sectors_is_refused() {
    let large = libvirt::DESK.replace("</disk>", "<blockio logical_block_size='4096'/></disk>");
    Source::new("libvirt", large).refuses("", "512-byte sectors");
}

#[test]
fn a_declared_encoding_is_used() {
    for (bytes, end) in [
        (&b"<?xml version='1.0' encoding='ISO-8859-1'?>\xfc"[..], "ü"),
        (b".encoding = \"windows-1252\"\n\x80\x9f", "€Ÿ"),
        (b".encoding = \"Shift_JIS\"\n\x95\x5c\\", "表\\"),
        (b".encoding = \"windows-949-2000\"\n\xc7\xd1", "한"),
        (b"<?xml version='1.0' encoding='utf-16'?>\xc3\xbc", "ü"),
    ] {
        assert!(decode(bytes).unwrap().ends_with(end), "{end}");
    }
    Source::new("vmx", b".encoding = \"other\"\n\xfc").refuses("", "declared encoding");
}

#[test]
fn a_suspended_vm_is_refused() {
    let saved = hyperv::APP.replace("\"State\": \"Off\"", "\"State\": \"Saved\"");
    let exported = ovf::VIRTUALBOX.replace("<vbox:Machine", "<vbox:Machine stateFile='a.sav'");
    for (system, definition) in [
        ("vmx", "memsize = 64\ncheckpoint.vmState = \"a.vmss\""),
        ("proxmox", "memory: 64\nvmstate: local:state"),
        ("hyperv", saved.as_str()),
        ("ova", exported.as_str()),
    ] {
        Source::new(system, definition).refuses("", "is suspended");
    }
    Source::new("vmx", "memsize = 64\ncheckpoint.vmState = \"\"").vm("");
    Source::new("proxmox", "memory: 64\n[old]\nvmstate: local:state").vm("");
}

#[test]
fn booting_from_a_host_device_is_explained() {
    let direct = "bios: ovmf\nboot: order=hostpci0\nhostpci0: 0000:05:00.0\n";
    Source::new("proxmox", direct).refuses("", "boots from the host device hostpci0");
    Source::new("proxmox", format!("{direct}scsi0: tank:data"))
        .reports("", &["booting from the host device hostpci0"]);
}

#[test]
fn converted_values_are_reported_with_both_numbers() {
    let decimal = libvirt::DESK.replace("'GiB'", "'GB'");
    let odd_disk = ovf::VMWARE.replace("2^30", "10^6");
    for (system, definition, words) in [
        (
            "libvirt",
            decimal.as_str(),
            "8000000000 bytes is rounded up to 7630 MiB",
        ),
        (
            "ova",
            odd_disk.as_str(),
            "disk spool is rounded up from 10000000 to 1000",
        ),
        (
            "hyperv",
            hyperv::APP,
            "500 IOPS of 8 KiB each, becomes 500 IOPS",
        ),
        (
            "proxmox",
            "cores: 2\ncpuunits: 50000",
            "cpuunits 50000 for the whole VM, assuming a host default of 100, becomes the CPU weight 5000 ",
        ),
    ] {
        Source::new(system, definition).reports("", &["changed", words]);
    }
}
