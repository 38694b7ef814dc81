//! Recognizes a file that was given to the wrong importer.

use std::path::Path;

use super::args::System;
use super::error::ImportError;

const VMCX: (&str, &str) = (
    "a binary Hyper-V configuration",
    "export the VM's settings as JSON with the PowerShell command in: clusterctl vm import --help",
);

/// Names the file's format and its importer, if that is not `tried`. `head` is the beginning of the file.
pub(super) fn other_format(path: &Path, head: &[u8], tried: System) -> Option<ImportError> {
    // Dropping the zeros makes UTF-16 readable enough.
    let text: String = head
        .iter()
        .filter(|byte| matches!(byte, 1..=127))
        .map(|byte| char::from(*byte).to_ascii_lowercase())
        .collect();
    let text = text.trim_start();
    let ending = path.extension().unwrap_or_default().to_ascii_lowercase();
    let has_line = |starts: &[&str]| {
        text.lines()
            .any(|line| starts.iter().any(|it| line.starts_with(it)))
    };
    let has_tag = |tag| text.starts_with('<') && text.contains(tag);
    let images: [&[u8]; 5] = [
        b"QFI\xfb",
        b"KDMV",
        b"vhdxfile",
        b"conectix",
        b"# Disk DescriptorFile",
    ];
    let (system, (format, remedy)) = if ending == "vmcx" || ending == "vmrs" {
        (None, VMCX)
    } else if images.iter().any(|signature| head.starts_with(signature)) {
        (
            None,
            (
                "a disk image",
                "create a VM from it: clusterctl vm create NAME --image FILE",
            ),
        )
    } else if head.starts_with(b"VMA\0") {
        (
            None,
            (
                "a Proxmox VE backup",
                "unpack it with `vma extract`, and import its qemu-server.conf",
            ),
        )
    } else if has_tag("envelope") || head.get(257..262) == Some(b"ustar") {
        (
            Some(System::Ova),
            (
                "an OVF descriptor or an archive",
                "use: clusterctl vm import ova",
            ),
        )
    } else if has_tag("<virtualbox") {
        (
            None,
            (
                "a VirtualBox settings file",
                "export the VM with `VBoxManage export`, and use: clusterctl vm import ova",
            ),
        )
    } else if has_tag("<domain") {
        (
            Some(System::Libvirt),
            ("a libvirt domain", "use: clusterctl vm import libvirt"),
        )
    } else if text.starts_with(['{', '[']) && text.contains("\"processorcount\"") {
        (
            Some(System::Hyperv),
            ("a Hyper-V VM", "use: clusterctl vm import hyperv"),
        )
    } else if has_line(&["config.version", "virtualhw.version", "memsize"]) {
        (
            Some(System::Vmx),
            ("a VMware .vmx file", "use: clusterctl vm import vmx"),
        )
    } else if has_line(&["memory:", "cores:", "ostype:", "scsihw:"]) {
        (
            Some(System::Proxmox),
            (
                "a Proxmox VE configuration",
                "use: clusterctl vm import proxmox",
            ),
        )
    } else {
        return None;
    };
    (system != Some(tried)).then_some(ImportError::OtherFormat { format, remedy })
}

/// Finds the definition in a VM's directory, by its ending.
pub(super) fn definition_in(
    directory: &Path,
    ending: &str,
) -> Result<std::path::PathBuf, ImportError> {
    let mut files = Vec::new();
    for entry in directory.read_dir()? {
        let path = entry?.path();
        let is_hidden = path
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if !is_hidden
            && path
                .extension()
                .is_some_and(|it| it.eq_ignore_ascii_case(ending))
        {
            files.push(path);
        }
    }
    match (files.pop(), files.is_empty()) {
        (Some(file), true) => Ok(file),
        (None, _) if directory.join("Virtual Machines").is_dir() => Err(ImportError::OtherFormat {
            format: "a Hyper-V export",
            remedy: VMCX.1,
        }),
        _ => Err(ImportError::Malformed(format!(
            "the directory does not contain exactly one .{ending} file; name the file itself"
        ))),
    }
}
