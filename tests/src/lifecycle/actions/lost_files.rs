//! Actions that remove one auxiliary file from a volume. Its disk must then be identical, or be refused with the cause.

use std::fs;

use anyhow::{Context, bail, ensure};

use crate::lifecycle::client::{CommandError, items, text};
use crate::lifecycle::cluster::NFS_VOLUME;
use crate::lifecycle::stored_file::{DEFINITIONS, RECORDS, Store, StoredFile, record_of};
use crate::lifecycle::world::World;

/// A smaller hole is not worth a map.
const HOLE_BYTES: usize = 65 << 20;

/// A kind of file that a linked disk has besides its own.
#[derive(Clone, Copy, PartialEq)]
pub enum Auxiliary {
    BlockMap,
    /// The record of the disk or of its image.
    Record,
    Definition,
    Image,
}

/// The cluster's state after its recovery.
#[derive(Clone, Copy, PartialEq)]
enum Knowledge {
    Everything,
    Template,
    OtherVms,
    Nothing,
}

/// A file to lose.
struct Loss {
    file: StoredFile,
    /// The text that a refusal of the disk must contain, if the loss justifies one.
    cause: Option<&'static str>,
}

impl Loss {
    fn explains(&self, message: &str) -> bool {
        self.cause.is_some_and(|it| message.contains(it))
    }
}

impl World {
    pub fn lose_any_file(&mut self) -> anyhow::Result<()> {
        let kind = self.pick(&[
            Auxiliary::BlockMap,
            Auxiliary::Record,
            Auxiliary::Definition,
            Auxiliary::Image,
        ]);
        self.lose_file(kind)
    }

    /// Removes a file of a linked clone, and reads the disk before and after a recovery. An import must repair an image.
    pub fn lose_file(&mut self, kind: Auxiliary) -> anyhow::Result<()> {
        let mut choices = vec![Knowledge::Everything, Knowledge::Template];
        if self.features.file_records {
            choices.extend([Knowledge::OtherVms, Knowledge::Nothing]);
        }
        let ((source, volume), knowledge) = (self.choose_volumes(), self.pick(&choices));
        let mut state = None;
        let mut back_up_at = |world: &mut World, moment: Knowledge| {
            if moment == knowledge {
                state = Some(world.back_up_state()?);
            }
            anyhow::Ok(())
        };
        back_up_at(self, Knowledge::OtherVms)?;
        let template = self.new_template(source, 0)?;
        back_up_at(self, Knowledge::Template)?;
        let vm = self.new_clone(&template, volume)?;
        if self.one_in(2) {
            self.take_snapshot(&vm)?;
            self.write_to(&vm)?;
        }
        back_up_at(self, Knowledge::Everything)?;
        let mut unknown = self.vm_names();
        unknown.retain(|it| *it == vm || state.is_none());
        self.wait_until_described(&unknown)?;

        let loss = self.choose_loss(kind, &vm, (&template, source))?;
        if !matches!(loss.file.volume, Store::Lun(_))
            && self.features.file_records
            && self.one_in(2)
        {
            self.remove_stored(&loss.file)?;
            if let (Auxiliary::BlockMap | Auxiliary::Image, Some(cause)) = (kind, loss.cause) {
                let line = format!("vm prepare {vm}");
                let is_refused = self.cluster.client.is_refused(&line, cause)?;
                ensure!(is_refused, "`{line}` succeeded without {}", loss.file);
            }
            self.is_readable(&vm, &loss)?;
        }
        // The cluster may have written the file again.
        self.cluster.kill_all_nodes();
        self.remove_stored(&loss.file)?;
        let mut snapshots = std::mem::take(&mut self.vm(&vm).snapshots);
        match state {
            Some(file) => self.return_to(&file)?,
            None => self.discard_state()?,
        }

        if !self.is_recovered(&vm, &loss)? {
            self.refusals += 1;
            if kind == Auxiliary::BlockMap {
                if self.vm_exists(&vm)? {
                    self.discard_vm(&vm)?;
                }
                self.model.vms.remove(&vm);
                self.delete_unused_files()?;
                return self.delete_template(&template);
            }
            self.import_template(&template, source)?;
            let refused = self.scan_volumes()?;
            ensure!(refused.is_empty(), "the import did not repair {refused:?}");
        }
        // A snapshot may be lost, but one that is listed must be right.
        let view = self.cluster.client.query(&format!("vm show {vm}"))?;
        let listed = items(&view, "snapshots");
        snapshots.retain(|(name, _)| listed.iter().any(|it| text(it, "name") == name));
        self.vm(&vm).snapshots = snapshots;
        self.start_vm(&vm)?;
        self.delete_unused_files()?;
        self.delete_vm(&vm)?;
        self.delete_template(&template)
    }

    fn choose_loss(
        &mut self,
        kind: Auxiliary,
        vm: &str,
        (template, source): (&str, &str),
    ) -> anyhow::Result<Loss> {
        let view = self.cluster.client.query(&format!("vm show {vm}"))?;
        let (disk, image) = (
            self.disk_file(&view["disks"][0])?,
            self.image_path(template)?,
        );
        let volume = text(&view["disks"][0], "volume");
        let is_of_image = self.one_in(2);
        let (volume, path, cause) = match kind {
            Auxiliary::BlockMap => {
                let mut files = disk.volume.top_files()?.into_iter();
                let map = files.find(|it| it.starts_with(&disk.name) && it.ends_with(".fill"));
                (
                    volume,
                    map.context("the disk has no block map")?,
                    Some(".fill"),
                )
            }
            Auxiliary::Record if is_of_image => (source, record_of(&image), Some("image")),
            Auxiliary::Record => (volume, record_of(&disk.name), None),
            Auxiliary::Definition => {
                let uuid = text(&view["spec"], "uuid");
                (volume, format!("{DEFINITIONS}{uuid}.json"), None)
            }
            Auxiliary::Image => (source, image, Some("image")),
        };
        let file = self.stored_file(volume, &path)?;
        ensure!(file.size_bytes()?.is_some(), "{file} does not exist");
        Ok(Loss { file, cause })
    }

    pub(super) fn remove_stored(&self, file: &StoredFile) -> anyhow::Result<()> {
        self.cluster.client.note(format!("remove {file}"));
        self.cluster.client.eventually(|| file.remove())
    }

    /// Scans the volumes, and compares a VM. Returns false if either is refused because of the loss.
    fn is_recovered(&mut self, vm: &str, loss: &Loss) -> anyhow::Result<bool> {
        let refused = self.scan_volumes()?;
        for (name, why) in &refused {
            ensure!(
                name == vm && loss.explains(why),
                "the scan refused {name}: {why}"
            );
        }
        Ok(refused.is_empty() && self.is_readable(vm, loss)?)
    }

    /// Compares a stopped VM's disk, or returns false if the export or the VM's status names the loss.
    ///
    /// Another process reads the disk, because a read may wait for as long as the file is missing.
    fn is_readable(&mut self, vm: &str, loss: &Loss) -> anyhow::Result<bool> {
        let client = &self.cluster.client;
        let copy = r#"qemu-img convert -f raw -O raw "$DISK0" disk.raw"#;
        client.note(format!("clusterctl vm export {vm} --run '{copy}'"));
        let mut export = client.spawn_args(&["vm", "export", vm, "--run", copy])?;
        let (has_exited, mut reasons) = client.eventually(|| {
            let has_exited = export.child.try_wait()?.is_some();
            let view = client.query(&format!("vm show {vm}"))?;
            let reasons = ["held", "retrying", "storage_says"]
                .map(|it| text(&view, it))
                .concat();
            ensure!(
                has_exited || loss.explains(&reasons),
                "{vm} waits without naming the cause: {view}"
            );
            Ok((has_exited, reasons))
        })?;
        if has_exited {
            let Err(error) = export.finish() else {
                let data = fs::read(self.cluster.folder.join("disk.raw"))?;
                self.comparisons += 1;
                let compared = self.vm(vm).contents.compare(&[data]);
                compared.with_context(|| format!("VM {vm} without {}", loss.file))?;
                return Ok(true);
            };
            let error = error.downcast::<CommandError>()?;
            // The errors of qemu-img may speak of an image too.
            reasons.extend(
                error
                    .message
                    .lines()
                    .filter(|it| !it.starts_with("qemu-img")),
            );
            if !loss.explains(&reasons) {
                bail!("the loss of {} does not explain that {error}", loss.file);
            }
        }
        client.note(format!("refused: {reasons}"));
        client.run(&format!("vm stop {vm} --force"))?;
        Ok(false)
    }

    /// Removes any other file that came with a sparse template and its clone on NFS. A copy must still have all data.
    pub fn lose_data_map(&mut self) -> anyhow::Result<()> {
        let store = Store::Directory(self.cluster.volumes[NFS_VOLUME].clone());
        let before = store.all_files()?;
        let template = self.new_template(NFS_VOLUME, HOLE_BYTES)?;
        let vm = self.new_clone(&template, NFS_VOLUME)?;
        let view = self.cluster.client.query(&format!("vm show {vm}"))?;
        let (disk, image) = (text(&view["disks"][0], "path"), self.image_path(&template)?);
        let mut maps = Vec::from_iter(&store.all_files()? - &before);
        maps.retain(|path| {
            let directories = [
                RECORDS,
                DEFINITIONS,
                ".baton-stamps/",
                ".baton-heartbeats/",
                ".baton-nfs/",
            ];
            let is_data = path == disk || *path == image || path.ends_with(".fill");
            !is_data && !directories.iter().any(|it| path.starts_with(it))
        });
        ensure!(!maps.is_empty(), "the sparse files have no map");
        let map = self.pick(&maps);
        self.remove_stored(&self.stored_file(NFS_VOLUME, &map)?)?;
        if self.one_in(2) {
            // A map that begins only now would lack the earlier writes.
            self.write_to(&vm)?;
        }
        self.cluster
            .client
            .run(&format!("vm clone {vm} copy --no-start"))?;
        let copy = self.vm(&vm).clone();
        self.model.vms.insert("copy".into(), copy);
        self.delete_vm("copy")?;
        self.discard_vm(&vm)?;
        self.delete_template(&template)
    }
}
