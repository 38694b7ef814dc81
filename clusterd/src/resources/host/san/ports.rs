//! Creates and deletes virtual Fibre Channel ports (NPIV).
//!
//! A file records each port before it is created. A restarted daemon thus finds the ports of VMs that have been deleted
//! since, and leaves those of other programs alone. A reboot removes all ports, so the files need no sync.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cluster_model::replicated::state::{VirtualPort, Wwn};
use tokio::sync::Notify;

use super::SanError;
use super::sysfs::{Sysfs, Vport};
use crate::base::option_types::Fabrics;

#[derive(Debug)]
pub(super) struct Ports {
    sysfs: Sysfs,
    fabrics: Fabrics,
    /// Has a file for each virtual port, named by its WWPN, with the WWPN of the physical port.
    records: PathBuf,
    created: Notify,
}

impl Ports {
    pub(super) fn new(sysfs: Sysfs, fabrics: Fabrics, data_dir: &Path) -> Ports {
        Ports {
            sysfs,
            fabrics,
            records: data_dir.join("virtual-ports"),
            created: Notify::new(),
        }
    }

    pub(super) fn recorded(&self) -> Vec<Wwn> {
        let records = fs::read_dir(&self.records).into_iter().flatten().flatten();
        let wwpns = records.filter_map(|it| it.file_name().to_str()?.parse().ok());
        wwpns.collect()
    }

    /// A directory that cannot be read may have some.
    pub(super) fn may_have_records(&self) -> bool {
        match fs::read_dir(&self.records) {
            Ok(mut records) => records.next().is_some(),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        }
    }

    /// Waits until a port is recorded.
    pub(super) async fn created(&self) {
        self.created.notified().await;
    }

    fn record(&self, wwpn: Wwn) -> PathBuf {
        self.records.join(format!("{:016x}", wwpn.0))
    }

    fn find(&self, parent: u32, wwpn: Wwn) -> Option<Vport> {
        let mut vports = self.sysfs.vports().into_iter();
        vports.find(|it| it.parent == parent && it.wwpn == wwpn)
    }

    /// Creates a port unless it exists.
    pub(super) fn create(&self, port: &VirtualPort) -> Result<(), SanError> {
        let physical = self.fabrics.port(&port.fabric);
        let physical = physical.ok_or_else(|| SanError::NoFabric(port.fabric.clone()))?;
        let parent = self.sysfs.host(physical);
        let (parent, wwpn) = (parent.ok_or(SanError::NoAdapter(physical))?, port.wwpn);
        let failed = |source| SanError::Create { wwpn, source };
        let existing = self.find(parent, wwpn);
        if existing.is_some_and(|it| it.wwnn == port.wwnn) && self.record(wwpn).exists() {
            return Ok(());
        }
        // The VM's adapter may have changed since this name was last used.
        self.delete(wwpn)?;
        fs::create_dir_all(&self.records).map_err(failed)?;
        fs::write(self.record(wwpn), physical.to_string()).map_err(failed)?;
        self.created.notify_one();
        if let Err(error) = self.sysfs.command(parent, "vport_create", wwpn, port.wwnn) {
            // The name may belong to another program's port.
            let _ = fs::remove_file(self.record(wwpn));
            return Err(failed(error));
        }
        tracing::info!(%wwpn, fabric = %port.fabric, "created a virtual port");
        Ok(())
    }

    /// Deletes recorded ports, and returns whether all are gone.
    pub(super) fn delete_all(&self, wwpns: &[Wwn]) -> bool {
        let errors = wwpns.iter().filter_map(|wwpn| self.delete(*wwpn).err());
        let errors = errors.inspect(|error| tracing::warn!(%error, "a virtual port remains"));
        errors.count() == 0
    }

    fn delete(&self, wwpn: Wwn) -> Result<(), SanError> {
        let failed = |source| SanError::Delete { wwpn, source };
        let physical = match fs::read_to_string(self.record(wwpn)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            read => read.map_err(failed)?,
        };
        let parent = physical.parse().ok().and_then(|it| self.sysfs.host(it));
        if let Some(port) = parent.and_then(|parent| self.find(parent, wwpn)) {
            (self
                .sysfs
                .command(port.parent, "vport_delete", wwpn, port.wwnn))
            .map_err(failed)?;
            tracing::info!(%wwpn, "deleted a virtual port");
        }
        fs::remove_file(self.record(wwpn)).map_err(failed)
    }
}
