//! Completes the specification in a request with that of the existing VM.

use cluster_model::replicated::state::Wwid;
use proto::admin::vm_spec::Boot;
use proto::admin::{CloudInit, DiskSpec, NicSpec, VmSpec};
use proto::cloud_init::options_of;
use tonic::Status;

use crate::api::admin::pipeline::Update;

/// Returns the specification that results from a request. Disks match by their files, and NICs by their addresses.
pub(in crate::api::admin) fn apply(
    update: &Update,
    mut written: VmSpec,
    stored: &VmSpec,
) -> Result<VmSpec, Status> {
    for nic in &mut written.nics {
        nic.mac = user_text::mac::with_colons(&nic.mac);
    }
    for lun in written.san.iter_mut().flat_map(|san| &mut san.luns) {
        if let Ok(wwid) = lun.wwid.parse::<Wwid>() {
            lun.wwid = wwid.to_string();
        }
    }
    let mut stored = stored.clone();
    if !written.disks.is_empty() {
        stored.disks.iter_mut().for_each(omit_source);
    }
    match &mut stored.boot {
        // In a request, the permission also covers the disks that it adds. The VM keeps it for its other disks.
        Some(Boot::SelfCheck(guest)) => guest.overwrite_disks = false,
        Some(Boot::Disk(boot)) => {
            // The log keeps these as long as they fit the rest of the hardware.
            (boot.machine_type, boot.flash_kib) = (None, None);
            let cloud_init = match &written.boot {
                Some(Boot::Disk(it)) => it.cloud_init.clone().unwrap_or_default(),
                _ => CloudInit::default(),
            };
            if cloud_init.options.is_some() || update.clears_within("boot.disk.cloud_init.options")
            {
                let as_options = |it: CloudInit| as_options(it, &stored.nics, &cloud_init);
                boot.cloud_init = boot.cloud_init.take().map(as_options);
            }
        }
        Some(Boot::Linux(_)) | None => {}
    }
    let trusted = stored.nics.iter().filter(|nic| nic.trusted());
    let trusted: Vec<String> = trusted.map(|nic| nic.mac.clone()).collect();
    let mut spec = update.apply(written, Some(stored))?;
    // Without a value, a NIC would keep its trust although the request has cleared it.
    for nic in &mut spec.nics {
        if trusted.iter().any(|mac| mac.eq_ignore_ascii_case(&nic.mac)) {
            nic.trusted.get_or_insert(false);
        }
    }
    Ok(spec)
}

/// Removes the origin of a disk's contents, which is not a setting and would contradict the one in a request.
pub(in crate::api::admin) fn omit_source(disk: &mut DiskSpec) {
    (disk.image, disk.existing, disk.linked) = (String::new(), false, None);
}

/// Describes stored cloud-init data by its options, except for the parts that `written` replaces with text.
fn as_options(mut stored: CloudInit, nics: &[NicSpec], written: &CloudInit) -> CloudInit {
    if !written.user_data.is_empty() {
        stored.user_data.clear();
    }
    if !written.network_config.is_empty() {
        stored.network_config.clear();
    }
    options_of(&stored, nics)
}
