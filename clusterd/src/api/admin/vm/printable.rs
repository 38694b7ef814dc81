//! Refuses control characters in reasons and in the free text of a VM specification, which events, logs and other
//! users' terminals would repeat.
//!
//! The replicated state does not check this, because older log entries must replay unchanged.

use cluster_model::{Boot, DiskSpec, VmSpec};
use tonic::Status;
use user_text::escape;

use crate::api::admin::error::invalid;

/// The limit on the reason for a change.
const REASON_BYTES_MAX: usize = 1_024;

/// Whether the text can be the reason for a change.
pub(in crate::api::admin) fn is_reason(text: &str) -> bool {
    text.len() <= REASON_BYTES_MAX && !text.contains(escape::is_control)
}

/// Checks a VM's notes, which may have tabs and line ends.
pub(super) fn notes(text: String) -> Result<String, Status> {
    if escape::lines(&text) == text {
        Ok(text)
    } else {
        Err(invalid(
            "notes may contain no control characters other than tabs and line ends",
        ))
    }
}

/// Checks a specification and its new disks. Text that the VM had `before` is accepted, so the VM can still be changed.
pub(in crate::api::admin) fn check(
    spec: &VmSpec,
    new_disks: &[DiskSpec],
    before: Option<&VmSpec>,
) -> Result<(), Status> {
    let known = before.map(texts).unwrap_or_default();
    let mut new = texts(spec);
    new.retain(|text| !known.contains(text));
    for disk in new_disks {
        new.push(("path", &disk.path));
        new.extend(disk.image().map(|image| ("image", image)));
    }
    for (field, text) in new {
        if let Some(character) = text.chars().find(|&it| escape::is_control(it)) {
            return Err(invalid(format!(
                "{field} contains the control character {}; remove it",
                character.escape_default()
            )));
        }
    }
    Ok(())
}

fn texts(spec: &VmSpec) -> Vec<(&'static str, &str)> {
    let mut texts = vec![("witness", spec.witness.as_ref())];
    match &spec.boot {
        Boot::Linux {
            kernel,
            initrd,
            cmdline,
        } => texts.extend([
            ("kernel", Some(kernel)),
            ("initrd", initrd.as_ref()),
            ("cmdline", Some(cmdline)),
        ]),
        Boot::Disk(pc) => texts.extend([
            ("machine_type", pc.machine_type.as_ref()),
            ("cpu", pc.cpu.as_ref()),
        ]),
        Boot::SelfCheck { .. } => {}
    }
    texts.extend(spec.nics.iter().map(|nic| ("bridge", Some(&nic.bridge))));
    let texts = texts.into_iter();
    texts
        .filter_map(|(field, text)| Some((field, text?.as_str())))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn linux(kernel: &str, cmdline: &str) -> VmSpec {
        let spec = serde_json::json!({"boot": {"linux": {"kernel": kernel, "cmdline": cmdline}}});
        let spec = serde_json::from_value(spec).unwrap();
        crate::api::admin::vm::spec::parse(spec).unwrap().0
    }

    #[test]
    fn only_new_control_characters_are_refused() {
        let forged = linux("/k\x1b[31m\nFAKE", "");
        let error = check(&forged, &[], None).unwrap_err();
        assert!(error.message().starts_with("kernel contains"), "{error}");
        assert!(check(&forged, &[], Some(&forged)).is_ok());
        assert!(check(&linux("/é k", "quiet\n"), &[], None).is_ok());
        assert!(check(&linux("/k", "quiet\x07"), &[], None).is_err());
    }
}
