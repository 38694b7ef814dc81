//! Imports images and VMs into a cluster below format level 3.

use proto::admin::{ImageKind, ImageView};

use crate::Context;
use crate::client::{CliError, Connection};
use crate::commands::vm::import::source_vm::SourceVm;
use crate::upload::{self, Destination, LocalImage};

/// Uploads an image in one request, which cannot be resumed.
pub(crate) async fn upload_image(
    c: &Context,
    connection: &mut Connection,
    name: String,
    volume: String,
    kind: ImageKind,
    local: LocalImage,
) -> Result<ImageView, CliError> {
    let to = Destination {
        name,
        volume,
        as_disk: false,
        kind,
    };
    upload::file(c, connection, &to, local).await
}

/// Removes what a cluster below format level 3 cannot record. A disconnected NIC must not come up, so it is refused.
pub(crate) fn drop_level_3_settings(vm: &mut SourceVm) -> Result<(), CliError> {
    if vm.nics.iter().any(|nic| nic.link_down) {
        return Err(CliError::Local(
            "the VM has a disconnected NIC, which needs format level 3; remove the NIC from the definition, or see: clusterctl explain E-LEVEL".into(),
        ));
    }
    let mut lost = Vec::new();
    lost.extend(vm.uuid.take().map(|_| "the UUID".to_owned()));
    lost.extend(
        vm.smbios_serial
            .take()
            .map(|_| "the SMBIOS serial number".to_owned()),
    );
    for disk in &mut vm.disks {
        lost.extend(
            disk.serial
                .take()
                .map(|_| format!("the serial number of disk {}", disk.id)),
        );
        lost.extend(
            std::mem::take(&mut disk.read_only)
                .then(|| format!("the read-only flag of disk {}", disk.id)),
        );
    }
    for nic in &mut vm.nics {
        lost.extend(
            nic.mtu
                .take()
                .map(|_| format!("the MTU of the interface on {}", nic.bridge)),
        );
    }
    vm.dropped.extend(
        lost.iter()
            .map(|what| format!("{what}, which needs format level 3")),
    );
    Ok(())
}
