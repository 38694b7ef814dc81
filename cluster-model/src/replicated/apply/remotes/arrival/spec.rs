//! Maps the networks, images and host files of a VM that another cluster offers to those of this cluster.
//!
//! The offer is untrusted, and may name only the networks and directories that its sender is allowed to use. Images are
//! matched by content, because the same name can mean different data in two clusters.

use super::super::{printable, refuse};
use super::Importer;
use crate::ids::Name;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{Boot, ImageKind, NicSpec, VmSpec};
use crate::text::text;

impl Importer<'_> {
    pub(super) fn map_spec(
        &self,
        offered: &VmSpec,
        mappings: &mut Vec<String>,
        warnings: &mut Vec<String>,
    ) -> Result<VmSpec, Rejection> {
        let mut spec = offered.clone();
        for nic in &mut spec.nics {
            let mapping = self.map_nic(nic)?;
            if !mappings.contains(&mapping) {
                mappings.push(mapping);
            }
        }
        spec.witness
            .iter()
            .try_for_each(|path| self.check_host_file(path))?;
        match &mut spec.boot {
            Boot::SelfCheck { .. } => {}
            Boot::Linux { kernel, initrd, .. } => {
                self.check_host_file(kernel)?;
                initrd
                    .iter()
                    .try_for_each(|path| self.check_host_file(path))?;
            }
            Boot::Disk(pc) => {
                let mut map = |name: &Name, kind| {
                    let found = self.find_image(name, kind)?;
                    mappings.push(text!(ImageMapped, name, found));
                    Some(found.clone())
                };
                if let Some(name) = &pc.firmware_image {
                    let found = map(name, ImageKind::Firmware);
                    pc.firmware_image = Some(found.map_or_else(|| lacks_image(name), Ok)?);
                }
                for name in std::mem::take(&mut pc.cdroms) {
                    match map(&name, ImageKind::Iso) {
                        Some(found) => pc.cdroms.push(found),
                        None if self.offer.is_live => return lacks_image(&name),
                        None => warnings.push(text!(CdEjected, name)),
                    }
                }
            }
        }
        Ok(spec)
    }

    pub(super) fn map_nic(&self, nic: &mut NicSpec) -> Result<String, Rejection> {
        let from = printable(&nic.bridge);
        if let Some(to) = self.offer.target.networks.get(&nic.bridge) {
            nic.bridge.clone_from(to);
        }
        let network = self.state.network_named(&nic.bridge);
        if network.is_some_and(|network| network.vlan.is_some()) {
            nic.vlan = None;
        }
        let mut tagged = nic.trunks.ids().map(|id| format!("{}:{id}", nic.bridge));
        let forbidden = tagged.find(|vlan| !self.allowance.networks.contains(vlan));
        let to = printable(&match nic.vlan {
            Some(vlan) => format!("{}:{vlan}", nic.bridge),
            None => nic.bridge.clone(),
        });
        if forbidden.is_some() || !self.allowance.networks.contains(&to) {
            let to = forbidden.map_or(to, |vlan| printable(&vlan));
            let allowed: Vec<&str> = self.allowance.networks.iter().map(String::as_str).collect();
            return refuse(if allowed.is_empty() {
                text!(NoNetworkAllowed, to)
            } else {
                text!(NetworkNotAllowed, to, allowed = allowed.join(", "), from)
            });
        }
        Ok(text!(NetworkMapped, from, to))
    }

    /// Finds an image with the same contents, preferably of the same name.
    fn find_image(&self, name: &Name, kind: ImageKind) -> Option<&Name> {
        let content = Some(*self.offer.images.get(name)?);
        let images = self.state.images.iter();
        let same = images.filter(|(_, image)| image.content == content && image.kind == kind);
        same.map(|(own, _)| own).min_by_key(|own| *own != name)
    }

    fn check_host_file(&self, path: &str) -> Result<(), Rejection> {
        let is_below = |directory: &String| {
            let rest = path.strip_prefix(directory.trim_end_matches('/'));
            rest.is_some_and(|rest| rest.starts_with('/') && rest.split('/').all(|it| it != ".."))
        };
        if self.allowance.directories.iter().any(is_below) {
            Ok(())
        } else {
            refuse(text!(HostFileNotAllowed, path = printable(path)))
        }
    }
}

fn lacks_image<T>(name: &Name) -> Result<T, Rejection> {
    refuse(text!(RemoteLacksImage, name))
}
