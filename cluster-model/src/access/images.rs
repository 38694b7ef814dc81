//! Decides who may use an image.
//!
//! A CD or a firmware file that is given to one VM is stored like an image, but is not published to teams. Its name marks
//! it, because the name is all that a volume's records, a backup and another cluster know of it.

use crate::access::CallerIdentity;
use crate::replicated::state::ClusterState;

const PRIVATE_PREFIX: &str = "private-";
const MARK_DIGITS: usize = 16;

/// Names the private image of a file, from the file's name and a hash of its contents.
pub fn private_image_name(stem: &str, mark: u64) -> String {
    format!("{PRIVATE_PREFIX}{stem:.36}-{mark:0MARK_DIGITS$x}")
}

/// Whether the name is one that [`private_image_name`] gives.
pub fn is_private_image(name: &str) -> bool {
    let is_mark = |it: &str| it.len() == MARK_DIGITS && it.bytes().all(|it| it.is_ascii_hexdigit());
    let rest = name.strip_prefix(PRIVATE_PREFIX);
    rest.and_then(|it| it.rsplit_once('-'))
        .is_some_and(|(_, mark)| is_mark(mark))
}

impl ClusterState {
    /// Whether the caller may list the image and give it to a VM. A team has a private image only through its own VMs.
    pub fn offers_image(&self, who: &CallerIdentity, name: &str) -> bool {
        let own = self.vms.records().filter(|vm| who.sees(vm));
        let mut pcs = own
            .flat_map(|vm| vm.specs())
            .filter_map(|spec| spec.boot.pc());
        who.narrowed_to().is_none()
            || !is_private_image(name)
            || pcs.any(|pc| pc.images().any(|image| image.as_str() == name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Name;

    #[test]
    fn only_generated_names_are_private() {
        for stem in ["", "win11", &"x".repeat(60)] {
            let name = private_image_name(stem, 7);
            assert!(
                is_private_image(&name) && Name::new(&name).is_ok(),
                "{name}"
            );
        }
        for name in ["private-cloud", "private-cloud-2024", "cd-0123456789abcdef"] {
            assert!(!is_private_image(name), "{name}");
        }
    }
}
