//! The same VM on plain QEMU. The hardware comes from the command line of Baton's QEMU, so the two cannot drift apart.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use tests::qemu::{MigrationOptions, QemuVm};

use super::baton_vm::BatonVm;

/// Any user but root, whom the NFS server squashes.
const NFS_USER: u32 = 5000;

/// Plain QEMU's side of a comparison.
pub struct PlainQemu {
    folder: tempfile::TempDir,
    arguments: Vec<String>,
}

impl PlainQemu {
    /// Copies the configuration of Baton's running VM, with a local disk file.
    pub async fn of(ours: &BatonVm) -> anyhow::Result<PlainQemu> {
        PlainQemu::with_disk(ours, None).await
    }

    /// Copies the configuration of Baton's running VM. With `export`, a directory that an NFS server exports on
    /// 127.0.0.1, QEMU's NFS driver accesses the disk.
    pub async fn with_disk(ours: &BatonVm, export: Option<&Path>) -> anyhow::Result<PlainQemu> {
        let folder = tempfile::tempdir()?;
        let disk = export.unwrap_or(folder.path()).join("plain.raw");
        let mut convert = Command::new("qemu-img");
        convert.arg("convert").args([&ours.image, &disk]);
        ensure!(convert.status()?.success(), "{convert:?} failed");
        let file = match export {
            Some(_) => {
                std::os::unix::fs::chown(&disk, Some(NFS_USER), None)?;
                format!("nfs://127.0.0.1{}?uid={NFS_USER}", disk.display())
            }
            None => disk.display().to_string(),
        };

        let qemu = ours.process("qemu").await?;
        let mut arguments = hardware(&qemu.arguments()?, qemu.uses_kvm()?);
        let drive = format!("if=none,id=own,format=raw,file={file}");
        let device = "virtio-blk-pci,drive=own,bootindex=0";
        arguments.extend(["-drive", &drive, "-device", device].map(Into::into));
        Ok(PlainQemu { folder, arguments })
    }

    /// Connects its NIC to a tap of that name, which QEMU creates with offloads.
    pub fn add_tap(&mut self, name: &str) {
        let tap = format!("tap,id=net0,ifname={name},script=no,downscript=no");
        self.arguments.extend(["-netdev".into(), tap]);
    }

    /// Boots the VM and waits until the guest prints `ready`.
    pub async fn boot(&self, ready: &str) -> anyhow::Result<QemuVm> {
        let mut machine = QemuVm::start(self.folder.path(), self.arguments.clone()).await?;
        machine.wait_for(ready).await?;
        Ok(machine)
    }
}

/// One connection with TLS.
pub fn with_tls(downtime_ms: u32) -> MigrationOptions {
    MigrationOptions {
        multifd: 0,
        zstd: false,
        tls: true,
        downtime_ms,
    }
}

/// Keeps the QEMU arguments that work without a monitor.
fn hardware(arguments: &[String], kvm: bool) -> Vec<String> {
    let mut kept = Vec::new();
    for (name, value) in arguments.iter().zip(&arguments[1..]) {
        let value = match name.as_str() {
            "-accel" if value.starts_with("kvm") != kvm => continue,
            "-device" if value.contains("drive=") => continue,
            "-accel" | "-device" | "-machine" | "-cpu" | "-smp" | "-m" | "-global" | "-rtc"
            | "-object" | "-boot" => value.clone(),
            "-chardev" => {
                let id = value.split(',').find(|part| part.starts_with("id="));
                format!("null,{}", id.unwrap_or_default())
            }
            _ => continue,
        };
        kept.extend([name.clone(), value]);
    }
    kept
}
