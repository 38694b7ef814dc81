//! Maps the networks of an imported VM to networks and bridges of this cluster.

use std::collections::{BTreeMap, BTreeSet};

use ring::digest::{SHA256, digest};

use super::error::ImportError;
use super::source_vm::{Nic, SourceVm, plain};

/// The longest name of a Linux network interface.
const BRIDGE_BYTES_MAX: usize = 15;
/// The name in `--bridge` that matches a NIC without a network.
const NO_NETWORK: &str = "none";

impl Nic {
    /// The names that `--bridge` can match, the most specific first.
    fn names(&self) -> Vec<String> {
        let own = if self.bridge.is_empty() {
            NO_NETWORK
        } else {
            &self.bridge
        };
        let others = self.mac.iter().chain(&self.aliases).cloned();
        others.chain([own.to_owned()]).collect()
    }
}

/// Applies the `--bridge` options, and gives the other networks valid names. `networks` are those of the cluster.
pub(super) fn map(
    vm: &mut SourceVm,
    mappings: &[(String, String)],
    networks: &[String],
) -> Result<(), ImportError> {
    let known: BTreeSet<String> = vm.nics.iter().flat_map(Nic::names).collect();
    let is_match = |old: &str, name: &str| {
        old == name || user_text::mac::parse(old).is_some_and(|mac| mac == name)
    };
    if let Some((old, _)) = mappings
        .iter()
        .find(|(old, _)| !known.iter().any(|name| is_match(old, name)))
    {
        return Err(ImportError::unmatched("--bridge", old, known.iter()));
    }
    let defaults = default_names(&vm.nics, networks);
    for mut nic in std::mem::take(&mut vm.nics) {
        let mapping = |name: &String| mappings.iter().rfind(|(old, _)| is_match(old, name));
        let (old, new) = match nic.names().iter().find_map(mapping) {
            Some((old, new)) => (old.clone(), new.clone()),
            None if nic.bridge.is_empty() => {
                let mac = nic.mac.as_deref().unwrap_or("without an address");
                vm.dropped.push(format!("the interface {mac}, which has no network; to keep it: --bridge {NO_NETWORK}=NEW"));
                continue;
            }
            None => (nic.bridge.clone(), defaults[&nic.bridge].clone()),
        };
        let note = format!("network {old} maps to the bridge {new} (--bridge OLD=NEW)");
        if new != nic.bridge && !vm.changed.contains(&note) {
            vm.changed.push(note);
        }
        nic.bridge = new;
        vm.nics.push(nic);
    }
    vm.check_network_boot();
    Ok(())
}

/// Chooses a valid name for each source network. Different networks never get the same one.
fn default_names(nics: &[Nic], networks: &[String]) -> BTreeMap<String, String> {
    let sources: BTreeSet<&String> = nics.iter().map(|nic| &nic.bridge).collect();
    let is_usable = |name: &String| {
        let fits = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
        networks.contains(name)
            || ((1..=BRIDGE_BYTES_MAX).contains(&name.len()) && name.chars().all(fits))
    };
    let choose = |source: &String| {
        let name = plain(source);
        let is_ambiguous = sources
            .iter()
            .any(|other| *other != source && plain(other) == name);
        if is_usable(source) {
            source.clone()
        } else if is_usable(&name) && !is_ambiguous {
            name
        } else {
            // The hash depends only on the source's name, so all VMs of that network get the same bridge.
            let hash = digest(&SHA256, source.as_bytes());
            let stem = if name.is_empty() { "network" } else { &name };
            let stem = stem[..stem.len().min(BRIDGE_BYTES_MAX - 5)].trim_end_matches('-');
            format!("{stem}-{:02x}{:02x}", hash.as_ref()[0], hash.as_ref()[1])
        }
    };
    sources
        .iter()
        .map(|source| ((*source).clone(), choose(source)))
        .collect()
}
