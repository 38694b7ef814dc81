//! Checks a VM specification before it is proposed: on its own, and then against the caller and the nodes.
//!
//! Text is checked only where it is new. A VM keeps what an older release accepted through changes, clones and restores.

#[cfg(test)]
mod tests;

use cluster_model::access::TAGS_MAX;
use cluster_model::replicated::limits::CLOUD_INIT_BYTES_MAX;
use cluster_model::scheduling::address_layout::addresses_spec;
use cluster_model::{
    Boot, ClusterState, DiskSource, DiskSpec, Leftover, Liveness, NicSpec, Node, NodeId, NodeRole,
    VmSpec,
};
use proto::admin as wire;
use proto::cloud_init::{password, ssh_keys, user_data};
use tonic::{Code, Status};

use super::{printable, san, spec};
use crate::api::admin::error::{invalid, not_found, rejected, status};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, node_named};

/// Runs the checks of a new VM that need no cluster state.
pub(in crate::api::admin) fn check_input(written: &wire::VmSpec) -> Result<(), Status> {
    // Clients clone and restore a VM by uploading its disks, and then creating it around them.
    let is_copy = !written.disks.is_empty() && written.disks.iter().all(|disk| disk.existing);
    if is_copy {
        check_import(written)
    } else {
        check_new(written, "")
    }
}

/// Like [`check_input`], for a VM that existed before, and so keeps its user data.
pub(in crate::api::admin) fn check_import(written: &wire::VmSpec) -> Result<(), Status> {
    check_new(written, cloud_init(written).map_or("", |it| &it.user_data))
}

fn check_new(written: &wire::VmSpec, stored_user_data: &str) -> Result<(), Status> {
    spec::check_bounds(written)?;
    if written.tags.len() > TAGS_MAX {
        return Err(bad_spec(format!("tags: use at most {TAGS_MAX} tags")));
    }
    let mut written = written.clone();
    crate::api::admin::access::user_data::refuse_hidden(&mut written)?;
    check_cloud_init(&written, stored_user_data)?;
    proto::os_profile::apply(&mut written).map_err(|error| invalid(error.to_string()))?;
    san::complete(&mut written, None);
    spec::generate_cloud_init(&mut written)?;
    let (spec, disks) = spec::parse(written)?;
    printable::check(&spec, &disks, None)
}

/// Refuses another VM's CD or firmware, as if that image did not exist.
fn check_private_images(
    state: &ClusterState,
    principal: &Principal,
    (spec, disks): (&VmSpec, &[DiskSpec]),
) -> Result<(), Status> {
    let inserted = spec.boot.pc().into_iter().flat_map(|pc| pc.images());
    let copied = disks.iter().filter_map(DiskSpec::image);
    let mut images = inserted.map(|name| name.as_str()).chain(copied);
    match images.find(|name| !state.offers_image(principal.who(), name)) {
        Some(name) => Err(not_found(state, "image", name)),
        None => Ok(()),
    }
}

/// Refuses SSH keys, password hashes and user data that a guest could not use, unless the VM's `stored` user data already has them.
pub(in crate::api::admin) fn check_cloud_init(
    written: &wire::VmSpec,
    stored: &str,
) -> Result<(), Status> {
    let Some(cloud_init) = cloud_init(written) else {
        return Ok(());
    };
    let keys = cloud_init.options.iter().flat_map(|it| &it.ssh_keys);
    let texts = [&cloud_init.user_data, &cloud_init.network_config];
    if keys.clone().chain(texts).map(String::len).sum::<usize>() > CLOUD_INIT_BYTES_MAX {
        return Err(bad_spec(format!(
            "cloud_init: the user data, SSH keys and network configuration may have {} KiB together; use `#include` to fetch the rest",
            CLOUD_INIT_BYTES_MAX >> 10
        )));
    }
    // Generated user data has each key and the hash as a JSON string.
    let is_stored = |text: &str| stored.contains(&serde_json::Value::from(text).to_string());
    if let Some(options) = &cloud_init.options
        && !is_stored(options.password())
    {
        password::check(options.password()).map_err(|error| bad_spec(error.to_string()))?;
    }
    for (index, key) in keys.enumerate() {
        if let Err(error) = ssh_keys::parse(key)
            && !is_stored(key)
        {
            let field = format!("cloud_init.options.ssh_keys[{index}]");
            return Err(bad_spec(format!("{field}: {error}")));
        }
    }
    if !cloud_init.user_data.is_empty() && cloud_init.user_data != stored {
        user_data::check(&cloud_init.user_data)
            .map_err(|error| bad_spec(format!("cloud_init.user_data: {error}")))?;
    }
    Ok(())
}

fn cloud_init(spec: &wire::VmSpec) -> Option<&wire::CloudInit> {
    match &spec.boot {
        Some(wire::vm_spec::Boot::Disk(boot)) => boot.cloud_init.as_ref(),
        _ => None,
    }
}

fn bad_spec(problem: String) -> Status {
    status(Code::InvalidArgument, "E-SPEC", problem)
}

/// Refuses to start a VM in huge pages if the node `on`, or else every node, lacks a pool of their size.
pub(super) fn check_huge_pages(
    state: &ClusterState,
    spec: &VmSpec,
    on: Option<NodeId>,
) -> Result<(), Status> {
    let Some(page_mib) = spec.compute().huge_page_mib else {
        return Ok(());
    };
    let has_pool = |node: &Node| {
        let mut pools = node.facts.huge_pages().by_size().into_iter();
        pools.any(|(size_mib, total_mib)| size_mib == page_mib && total_mib != 0)
    };
    let lack = match on.and_then(|node| state.nodes.get(&node)) {
        Some(node) if !has_pool(node) => format!("{} has no", node.name),
        None if !hosts(state).any(has_pool) => "no node has".to_owned(),
        Some(_) | None => return Ok(()),
    };
    let why = format!(
        "{lack} huge pages of {page_mib} MiB; reserve a pool on the host, or turn off the VM's huge pages"
    );
    Err(status(Code::FailedPrecondition, "E-QEMU", why))
}

/// Refuses a NIC that the NAT network cannot serve, unless the VM had such a NIC `before`.
fn check_nat(state: &ClusterState, spec: &VmSpec, before: Option<&VmSpec>) -> Result<(), Status> {
    let unsupported = |spec: &VmSpec| {
        spec.nics.iter().position(|nic| {
            let (bridge, vlan) = state.port_of(nic, NodeId::default());
            bridge == proto::nat::BRIDGE
                && (spec.boot.pc().is_none() || vlan.is_some() || !nic.trunks.is_empty())
        })
    };
    match (unsupported(spec), before.and_then(unsupported)) {
        (Some(number), None) => Err(invalid(format!(
            "nics[{number}]: the NAT network has no VLANs, and needs a VM with firmware"
        ))),
        _ => Ok(()),
    }
}

impl AdminService {
    /// Checks that a specification and its new disks are permitted and feasible. Host files that the VM named `before`
    /// are not checked again.
    pub(in crate::api::admin) fn check_spec(
        &self,
        principal: &Principal,
        (spec, disks): (&VmSpec, &[DiskSpec]),
        before: Option<&VmSpec>,
    ) -> Result<(), Status> {
        // Other names refer to the cluster's images, which the log checks.
        let mut images = disks
            .iter()
            .filter_map(DiskSpec::image)
            .filter(|path| path.starts_with('/'));
        let known = before.map(kernels).unwrap_or_default();
        let new = kernels(spec)
            .into_iter()
            .filter(|path| !known.contains(path));
        let witness = spec
            .witness
            .clone()
            .filter(|_| before.is_none_or(|it| it.witness != spec.witness));
        crate::api::admin::access::teams::check(&self.state(), principal.who(), before, spec)?;
        principal.may_create(
            &self.state(),
            before,
            (
                &VmSpec {
                    witness,
                    ..spec.clone()
                },
                disks,
            ),
            new.chain(images.clone()),
        )?;
        check_private_images(&self.state(), principal, (spec, disks))?;
        self.fits_some_node(self.state().new_footprint_mib(spec))?;
        check_nat(&self.state(), spec, before)?;
        match images.find(|path| !std::path::Path::new(path).is_file()) {
            None => Ok(()),
            Some(path) => Err(status(
                Code::NotFound,
                "E-IMAGE",
                format!(
                    "there is no image {path} on this node ({}); specify a raw or qcow2 file that exists on every node, or import one: clusterctl image import",
                    self.backend.name()
                ),
            )),
        }
    }

    /// Refuses a VM that no node's hypervisor can run, because it would wait forever.
    pub(in crate::api::admin) fn has_qemu(&self, spec: &VmSpec) -> Result<(), Status> {
        let state = self.cluster_state()?;
        let Some(pc) = spec.boot.pc() else {
            if hosts(&state).next().is_some() && !hosts(&state).any(|node| node.facts.kvm) {
                let why = "no node has /dev/kvm, which the built-in VMM needs; a VM that boots from a disk (--image) runs on QEMU without it";
                return Err(status(Code::FailedPrecondition, "E-KVM", why));
            }
            return Ok(());
        };
        let offers = hosts(&state)
            .filter(|node| !state.lacks_kvm(node))
            .map(|node| (node, cluster_model::scheduling::qemu::offers(node, pc)));
        match offers.min_by_key(|(node, offer)| (offer.is_err(), node.facts.qemu.is_none())) {
            Some((node, Err(why))) => Err(no_node_runs(node, &why)),
            Some((_, Ok(_))) | None => Ok(()),
        }
    }

    /// Refuses more memory than any node can address.
    pub(in crate::api::admin) fn check_address_width(&self, spec: &VmSpec) -> Result<(), Status> {
        let state = self.cluster_state()?;
        let verdicts = hosts(&state)
            .filter(|node| node.facts.qemu.is_some() && !state.lacks_kvm(node))
            .map(|node| (node, addresses_spec(&state, node, spec)));
        match verdicts.min_by_key(|(_, verdict)| verdict.is_err()) {
            Some((node, Err(why))) => Err(no_node_runs(node, &why)),
            Some((_, Ok(()))) | None => Ok(()),
        }
    }

    /// Fills in the size of a kept file that becomes a disk. Any other disk, except a device, must specify a size.
    pub(in crate::api::admin) fn measure(&self, disk: &mut DiskSpec) -> Result<(), Status> {
        let state = self.cluster_state()?;
        if disk.source != DiskSource::Existing {
            let volume = state.volume_named(&disk.volume);
            return match volume.filter(|volume| disk.size_bytes == 0 && !volume.is_device()) {
                None => Ok(()),
                Some(volume) => Err(invalid(format!(
                    "the disk on {0} needs a size, such as --disk {0}:40GiB (only device volumes have a size of their own)",
                    volume.name
                ))),
            };
        }
        let volume = state.volume_named(&disk.volume);
        let known =
            volume.and_then(|volume| state.leftovers.get(&Leftover::key(volume.id, &disk.path)));
        if let Some(known) = known {
            disk.size_bytes = known.size_bytes;
        } else if disk.size_bytes == 0 && !volume.is_some_and(|volume| volume.is_device()) {
            if let Some(volume) = volume
                && state.disk_user(volume.id, &disk.path).is_none()
                && state.image_at(volume.id, &disk.path).is_none()
            {
                let problem = format!(
                    "{} was not found among the kept files of {1}; see: clusterctl volume files {1}",
                    user_text::escape::line(&disk.path),
                    volume.name
                );
                let field = "disks".to_owned();
                return Err(rejected(
                    &state,
                    &cluster_model::Rejection::BadSpec { field, problem },
                ));
            }
            // The log checks sizes first. With a valid one, it names the missing volume or the file's user.
            disk.size_bytes = 1 << 20;
        }
        Ok(())
    }

    /// Refuses a start for which this node, taken as typical, lacks something. The VM would fail three times and then
    /// be held.
    pub(in crate::api::admin) fn check_startable(&self, spec: &VmSpec) -> Result<(), Status> {
        let here = self.backend.name();
        if let Some(path) = kernels(spec)
            .into_iter()
            .find(|path| !std::path::Path::new(path).is_file())
        {
            let what = format!(
                "there is no {path} on this node ({here}); the kernel and initramfs must have the same path on every node. Use --no-start to create the VM anyway"
            );
            return Err(status(Code::NotFound, "E-KERNEL", what));
        }
        self.check_cpu_flags(spec)?;
        self.has_qemu(spec)?;
        self.check_address_width(spec)?;
        check_huge_pages(&self.state(), spec, None)?;
        self.has_bridges(spec.nics.iter())
    }

    pub(in crate::api::admin) fn has_bridges<'n>(
        &self,
        nics: impl Iterator<Item = &'n NicSpec>,
    ) -> Result<(), Status> {
        let (state, here) = (self.cluster_state()?, self.backend.name());
        let me = node_named(&state, &here).ok();
        // A witness runs no VMs, so its bridges are irrelevant.
        if me.is_some_and(|node| node.role == NodeRole::Witness) {
            return Ok(());
        }
        let me = me.map(|node| node.id).unwrap_or_default();
        for nic in nics {
            let (bridge, _) = state.port_of(nic, me);
            if !self.backend.has_bridge(bridge) {
                let what = format!(
                    "there is no bridge {bridge} on this node ({here}); create it on every node, or define a network for it: clusterctl network add. `vm create --no-start` skips this check"
                );
                return Err(status(Code::NotFound, "E-BRIDGE", what));
            }
        }
        Ok(())
    }

    /// Refuses a VM that is larger than every node. A VM that only has to wait for capacity is accepted.
    pub(in crate::api::admin) fn fits_some_node(&self, memory_mib: u64) -> Result<(), Status> {
        let state = self.cluster_state()?;
        let largest = hosts(&state).max_by_key(|node| node.facts.memory_mib);
        match largest {
            Some(node) if node.facts.memory_mib < memory_mib => Err(status(
                Code::ResourceExhausted,
                "E-ROOM",
                format!(
                    "no node has capacity for {} MiB of memory: the largest, {}, offers {} MiB (QEMU overhead counts too); reduce the memory, or add a node: clusterctl node add",
                    memory_mib, node.name, node.facts.memory_mib
                ),
            )),
            _ => Ok(()),
        }
    }
}

/// Returns the registered nodes that run VMs.
fn hosts(state: &ClusterState) -> impl Iterator<Item = &Node> {
    state
        .nodes
        .values()
        .filter(|node| node.role != NodeRole::Witness && node.liveness != Liveness::Joining)
}

fn no_node_runs(example: &Node, why: &str) -> Status {
    let message = format!("no node can run this VM; on {}: {why}", example.name);
    status(Code::FailedPrecondition, "E-QEMU", message)
}

/// Returns the host files that a VM boots from.
fn kernels(spec: &VmSpec) -> Vec<&str> {
    match &spec.boot {
        Boot::SelfCheck { .. } | Boot::Disk(_) => Vec::new(),
        Boot::Linux { kernel, initrd, .. } => std::iter::once(kernel)
            .chain(initrd)
            .map(String::as_str)
            .collect(),
    }
}
