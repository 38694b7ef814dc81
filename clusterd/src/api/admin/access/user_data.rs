//! Hides the parts of a VM that can hold secrets from viewers.
//!
//! Each value is replaced by a placeholder that no request may contain. A viewer's copy of a specification therefore
//! cannot overwrite the real values. Viewers receive specifications only in VM views and backup manifests.

use proto::HIDDEN_TEXT;
use proto::admin::vm_spec::Boot;
use proto::admin::{VmBackupView, VmSpec, VmView};
use serde_json::Value;
use tonic::{Code, Status};

use crate::api::admin::error::status;

/// The secret fields in the JSON form of a specification.
const POINTERS: [&str; 4] = [
    "/boot/disk/cloud_init/user_data",
    "/boot/disk/cloud_init/network_config",
    "/boot/disk/smbios_serial",
    "/boot/linux/cmdline",
];

/// Lists the same fields as [`POINTERS`].
fn secrets(spec: &mut VmSpec) -> Vec<&mut String> {
    match &mut spec.boot {
        Some(Boot::Disk(boot)) => {
            let cloud_init = boot.cloud_init.iter_mut();
            let texts = cloud_init.flat_map(|it| [&mut it.user_data, &mut it.network_config]);
            texts.chain(&mut boot.smbios_serial).collect()
        }
        Some(Boot::Linux(linux)) => vec![&mut linux.cmdline],
        Some(Boot::SelfCheck(_)) | None => Vec::new(),
    }
}

fn hide(text: &mut String) {
    if !text.is_empty() {
        HIDDEN_TEXT.clone_into(text);
    }
}

pub(in crate::api::admin) fn hide_in_vm(vm: &mut VmView) {
    vm.cloud_init = None;
    let specs = vm.spec.iter_mut().chain(&mut vm.next);
    specs.flat_map(secrets).for_each(hide);
}

pub(in crate::api::admin) fn hide_in_backup(backup: &mut VmBackupView) {
    let Ok(Value::Object(mut manifest)) = serde_json::from_str::<Value>(&backup.manifest_json)
    else {
        backup.manifest_json.clear();
        return;
    };
    // The checksum would confirm a guess of the hidden text.
    manifest.remove("checksum");
    if let Some(spec) = manifest.get_mut("spec") {
        for pointer in POINTERS {
            if let Some(Value::String(text)) = spec.pointer_mut(pointer) {
                hide(text);
            }
        }
    }
    backup.manifest_json = Value::Object(manifest).to_string();
}

/// Refuses a specification that was read by a viewer.
pub(in crate::api::admin) fn refuse_hidden(spec: &mut VmSpec) -> Result<(), Status> {
    if secrets(spec).iter().any(|text| text.contains(HIDDEN_TEXT)) {
        let message = format!(
            "the specification has the placeholder `{HIDDEN_TEXT}`; read it again as an operator, or fill in the real values"
        );
        return Err(status(Code::InvalidArgument, "E-SPEC", message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_secret_is_hidden_and_cannot_be_written_back() {
        for boot in [
            json!({"disk": {"cloud_init": {"user_data": "hunter2"}}}),
            json!({"disk": {"cloud_init": {"network_config": "hunter2"}}}),
            json!({"disk": {"smbios_serial": "hunter2"}}),
            json!({"linux": {"kernel": "/vmlinux", "cmdline": "hunter2"}}),
        ] {
            let mut spec: VmSpec = serde_json::from_value(json!({ "boot": boot })).unwrap();
            refuse_hidden(&mut spec).unwrap();
            let mut backup = VmBackupView {
                manifest_json: json!({"spec": spec, "checksum": "hunter2"}).to_string(),
                ..VmBackupView::default()
            };
            let mut vm = VmView {
                spec: Some(spec.clone()),
                next: Some(spec),
                ..VmView::default()
            };
            hide_in_vm(&mut vm);
            hide_in_backup(&mut backup);
            let shown = format!("{vm:?} {backup:?}");
            assert!(!shown.contains("hunter2"), "{shown}");
            let manifest: Value = serde_json::from_str(&backup.manifest_json).unwrap();
            assert_eq!(manifest["spec"], json!(vm.spec));
            let refusal = refuse_hidden(&mut vm.spec.unwrap()).unwrap_err();
            assert!(refusal.message().contains("placeholder"), "{refusal}");
        }
    }
}
