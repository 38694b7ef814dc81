//! Applies the [shared invariants](crate::invariants) to the steps of a run.

use std::path::PathBuf;

use host_util::lock::MutexExt;

use super::cluster::NFS_VOLUME;
use super::world::{SHARED_VOLUME, World};
use crate::invariants::recoverable::Watch;
use crate::invariants::{Request, privacy};

/// The name under which `--skip` leaves out the last step, which provokes losses and leaks.
pub const PROVOCATIONS: &str = "provocations";

impl World {
    fn socket(&self) -> PathBuf {
        self.cluster.local.nodes[0].folder.join("clusterd.sock")
    }

    /// Takes a new inventory, if the build can list one.
    pub fn start_watch(&mut self) -> anyhow::Result<()> {
        if self.features.file_records {
            let socket = self.socket();
            self.watch = Some(self.cluster.runtime.block_on(Watch::start(&socket))?);
        }
        Ok(())
    }

    /// Checks that the commands in the log, from `first_line` on, have asked for all that is gone.
    pub fn check_recoverable(&mut self, first_line: usize) -> anyhow::Result<()> {
        let Some(watch) = &mut self.watch else {
            return self.start_watch();
        };
        for line in &self.cluster.client.log.locked()[first_line..] {
            if let Some((_, command)) = line.split_once("clusterctl ") {
                watch.allow(&Request::command(command));
            }
        }
        self.cluster.runtime.block_on(watch.compare())?;
        watch.verdict()
    }

    /// Tries to lose and to leak data on the cluster that the run has left. The model does not follow this.
    pub fn provoke(&mut self) -> anyhow::Result<()> {
        let socket = self.socket();
        let (client, runtime) = (&self.cluster.client, &self.cluster.runtime);
        client.run("cluster set trash_retention_s=3d")?;
        let leaks = privacy::plant_and_search(client, NFS_VOLUME);
        let losses = runtime.block_on(async {
            let mut watch = Watch::start(&socket).await?;
            // The NFS volume may be lent to the other cluster, and then refuses chosen file names.
            watch.repeat_carelessly(client, SHARED_VOLUME).await?;
            watch.verdict()
        });
        crate::invariants::all([leaks, losses])
    }
}
