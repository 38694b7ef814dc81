//! Images, linked disks and snapshots survive the loss of the cluster's state or of a file, and copies leave room for others.

mod advice;
mod lost_files;
mod recovery;
mod space;
mod upkeep;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use serde_json::json;
use tests::cluster::{Setup, TestCluster};

use super::operations::{json, text};

const MIB: usize = 1 << 20;
const PC: &str = "--firmware bios --memory 64 --no-nic";

/// A disk of 2 MiB whose boot sector halts. Each half is filled with one byte.
fn contents(first: u8, second: u8) -> Vec<u8> {
    let mut disk = [vec![first; MIB], vec![second; MIB]].concat();
    // cli; hlt; jmp to the hlt
    disk[..4].copy_from_slice(&[0xfa, 0xf4, 0xeb, 0xfd]);
    disk[510..512].copy_from_slice(&[0x55, 0xaa]);
    disk
}

/// One node with a trash.
struct Site {
    cluster: TestCluster,
}

impl Site {
    async fn start() -> anyhow::Result<Option<Site>> {
        if !tests::counter::has_qemu() || super::run("qemu-io", &["--version"]).is_err() {
            host_util::skip!("volume_records", "QEMU and its tools are not installed");
            return Ok(None);
        }
        let cluster = TestCluster::start(Setup {
            trash: true,
            ..Setup::default()
        })
        .await?;
        Ok(Some(Site { cluster }))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.local.plan.folder.join(name)
    }

    async fn does(&self, line: &str) -> anyhow::Result<String> {
        self.cluster.does(&format!("-y {line}")).await
    }

    async fn refuses(&self, line: &str, words: &str) -> anyhow::Result<()> {
        self.cluster.refuses(&format!("-y {line}"), words).await
    }

    /// Adds a directory volume on all nodes.
    async fn add_volume(&self, name: &str) -> anyhow::Result<PathBuf> {
        let path = self.path(name);
        fs::create_dir_all(&path)?;
        self.does(&format!("volume add {name} dir:{}", path.display()))
            .await?;
        Ok(path)
    }

    /// The command that imports `contents(byte, byte)`.
    fn import_line(&self, name: &str, byte: u8, volume: &str) -> anyhow::Result<String> {
        let source = self.path(&format!("source-{byte}.raw"));
        fs::write(&source, contents(byte, byte))?;
        Ok(format!(
            "image import {} --name {name} --volume {volume}",
            source.display()
        ))
    }

    /// Imports an image, and returns the name of its file.
    async fn import(&self, name: &str, byte: u8, volume: &str) -> anyhow::Result<String> {
        let image = json(&self.cluster, &self.import_line(name, byte, volume)?).await?;
        Ok(text(&image, "path").to_owned())
    }

    /// Creates a stopped VM whose disk `VM.raw` on `vol-a` is linked to an image.
    async fn link(&self, vm: &str, image: &str) -> anyhow::Result<()> {
        let disk = json!({ "volume": "vol-a", "path": format!("{vm}.raw"), "size_bytes": 2 * MIB, "image": image, "linked": true });
        let spec = json!({ "vcpus": 1, "memory_mib": 64, "boot": { "disk": { "firmware": "bios" } }, "disks": [disk] });
        let file = self.path("vm.json");
        fs::write(&file, json!({ "name": vm, "spec": spec }).to_string())?;
        self.does(&format!("vm apply --no-start -f {}", file.display()))
            .await
            .map(drop)
    }

    async fn export(&self, vm: &str, command: &str) -> anyhow::Result<()> {
        let output = self
            .cluster
            .ctl(&["vm", "export", vm, "--run", command])
            .await?;
        output.ended(0).map(drop)
    }

    /// Overwrites the second half of a stopped VM's disk.
    async fn write(&self, vm: &str, byte: u8) -> anyhow::Result<()> {
        let write = format!("qemu-io -f raw -c 'write -P {byte} 1M 1M' -c flush \"$DISK0\"");
        self.export(vm, &write).await
    }

    async fn check(&self, vm: &str, first: u8, second: u8) -> anyhow::Result<()> {
        let copy = self.path("copy.raw");
        let read = format!(
            "qemu-img convert -f raw -O raw \"$DISK0\" {}",
            copy.display()
        );
        self.export(vm, &read).await?;
        ensure!(
            fs::read(copy)? == contents(first, second),
            "{vm} has other data"
        );
        Ok(())
    }

    /// Waits until the record of a file on `vol-a` contains these words.
    async fn wait_recorded(&self, file: &str, words: &str) -> anyhow::Result<()> {
        let path = self
            .cluster
            .local
            .nfs_root()
            .join(format!(".baton-files/{file}.json"));
        let is_stored = async || Ok(fs::read_to_string(&path)?.contains(words).then_some(()));
        wait_until(&format!("the record of {file}"), is_stored).await
    }

    /// The file of a VM's definition on `vol-a`.
    async fn definition(&self, vm: &str) -> anyhow::Result<PathBuf> {
        let spec = self.cluster.vm(vm).await?.spec.context("no spec")?;
        let root = self.cluster.local.nfs_root();
        Ok(root.join(format!(".baton-vms/{}.json", spec.uuid())))
    }

    /// Waits until a VM's definition on `vol-a` has a value at that JSON pointer.
    async fn wait_defined(&self, vm: &str, pointer: &str) -> anyhow::Result<()> {
        let path = self.definition(vm).await?;
        let is_stored = async || {
            let stored: serde_json::Value = serde_json::from_slice(&fs::read(&path)?)?;
            Ok(stored
                .pointer(pointer)
                .is_some_and(|it| !it.is_null())
                .then_some(()))
        };
        wait_until(&format!("the definition of {vm}"), is_stored).await
    }
}
