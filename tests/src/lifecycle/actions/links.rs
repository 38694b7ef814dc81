//! Actions on the disks that still depend on an image.

use anyhow::ensure;

use crate::lifecycle::client::{items, text};
use crate::lifecycle::world::World;

impl World {
    /// The images that hold blocks of a VM's disks.
    fn images_behind(&self, name: &str) -> anyhow::Result<Vec<String>> {
        let view = self.cluster.client.query(&format!("vm show {name}"))?;
        let disks = items(&view["image_disks"], "disks").iter();
        let backed = disks.filter(|disk| disk["state"] != "copying");
        Ok(backed.map(|disk| text(disk, "image").to_owned()).collect())
    }

    pub fn unlink(&mut self) -> anyhow::Result<()> {
        let name = self.any_vm()?;
        self.make_independent(&name)?;
        self.compare(&name)
    }

    /// Fills a VM's disks while its guest writes, or else while they are exported.
    pub fn make_independent(&mut self, name: &str) -> anyhow::Result<()> {
        if self.images_behind(name)?.is_empty() {
            return Ok(());
        }
        let export = if self.vm(name).running {
            None
        } else {
            Some(self.open_and_compare(name)?)
        };
        self.cluster.client.eventually(|| {
            // A fill may end on its own at any moment, and the command is then refused.
            let unlinked = self.cluster.client.run(&format!("vm unlink {name}"));
            ensure!(self.images_behind(name)?.is_empty(), "{unlinked:?}");
            Ok(())
        })?;
        export.map_or(Ok(()), |export| export.close())
    }

    /// Unlinks the disks that share an image, whose deletion must be refused until then. Unfilled disks do not prevent it.
    pub fn release_image(&mut self, image: &str) -> anyhow::Result<()> {
        for name in self.vm_names() {
            let view = self.cluster.client.query(&format!("vm show {name}"))?;
            let mut disks = items(&view["image_disks"], "disks").iter();
            if !disks.any(|disk| disk["state"] == "linked" && text(disk, "image") == image) {
                continue;
            }
            let deleted = self.cluster.client.run(&format!("image delete {image}"));
            ensure!(deleted.is_err(), "{image} was deleted under {name}");
            self.make_independent(&name)?;
        }
        self.empty_trash()
    }
}
