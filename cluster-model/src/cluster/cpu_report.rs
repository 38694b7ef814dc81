//! Reports the CPU that VMs get, previews changes of hosts, and checks an administrator's CPU choices.

use std::collections::{BTreeMap, BTreeSet};

use crate::feature_levels::CPU_BASELINES;
use crate::ids::NodeId;
use crate::replicated::rules::cpu_features::{MODEL_BOUND, x86_64_level};
use crate::replicated::rules::guest_cpu::{CpuHost, CpuRequest, GuestCpu};
use crate::replicated::rules::qemu;
use crate::replicated::settings::Settings;
use crate::replicated::state::{
    ClusterState, CpuBaseline, CpuExtras, CpuFlags, HardwareRevision, Node, NodeRole, QemuConfig,
    QemuFacts,
};

/// The hosts of one vendor and accelerator, and the default CPU of their VMs.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct CpuGroup {
    /// `amd` or `intel`.
    pub vendor: &'static str,
    /// Whether the hosts use KVM.
    pub kvm: bool,
    /// The vendor's cluster setting.
    pub baseline: String,
    /// The CPU's model; empty if no host meets the baseline.
    pub model: String,
    /// The differences from the model.
    pub extras: CpuExtras,
    /// The CPU's x86-64 level.
    pub level: u32,
    /// The features that the previewed change adds.
    pub gained: Vec<String>,
    /// The features that the previewed change removes.
    pub lost: Vec<String>,
    /// The baseline that selects this CPU both before and after new hosts join.
    pub pin: String,
    /// The models that all hosts can provide.
    pub models: Vec<String>,
    pub hosts: Vec<HostReport>,
}

/// One host of a [`CpuGroup`].
#[derive(Debug)]
#[non_exhaustive]
pub struct HostReport {
    /// The node's name, or the label of a previewed host.
    pub name: String,
    /// The model that is closest to the host's CPU.
    pub model: String,
    /// The host's x86-64 level.
    pub level: u32,
    /// Whether the host supports nested virtualization.
    pub nested: bool,
    /// The parts of the baseline that the host lacks.
    pub lacks: Vec<String>,
    /// The running VMs whose CPU the host cannot provide.
    pub blocked_vms: Vec<String>,
}

/// A CPU choice that the cluster's hosts cannot honor.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CpuChoiceError {
    /// A flag names no feature.
    #[error("unknown CPU feature {0}; for QEMU's names, see: qemu-system-x86_64 -cpu help")]
    UnknownFeature(String),
    /// A flag adds a feature that only a model can supply.
    #[error("the CPU feature {0} cannot be added to {1}; choose a model that has it")]
    NeedsModel(String, String),
    /// A flag removes a feature that QEMU needs for other parts of its group.
    #[error("the CPU feature {0} cannot be removed by itself; remove {1} instead")]
    Inseparable(String, &'static str),
    /// A flag removes a part of the x86-64 architecture.
    #[error("the CPU feature {0} cannot be removed, because every 64-bit guest needs it")]
    Essential(String),
    /// A baseline would apply to no node, so it can be neither used nor checked.
    #[error("cpu_baseline_{0} would apply to no node; to see the nodes' vendor: clusterctl cpu")]
    NoHosts(&'static str),
    /// A node lacks a part of a baseline.
    #[error(
        "{0} cannot provide {1}; choose a model that `clusterctl cpu --models` lists, or remove features with -FEATURE"
    )]
    Unsupported(String, String),
}

fn default_pc() -> QemuConfig {
    QemuConfig {
        hardware_revision: HardwareRevision::NEWEST,
        ..QemuConfig::default()
    }
}

fn members(state: &ClusterState) -> impl Iterator<Item = (&Node, CpuHost<'_>)> {
    let nodes = state
        .nodes
        .values()
        .filter(|node| node.role != NodeRole::Witness && !state.lacks_kvm(node));
    nodes.filter_map(|node| Some((node, CpuHost::of_node(node)?)))
}

fn shared_cpu<'f>(
    pc: &'f QemuConfig,
    baseline: &'f CpuBaseline,
    hosts: &[CpuHost<'f>],
) -> Option<GuestCpu<'f>> {
    let request = CpuRequest {
        pc,
        baseline: Some(baseline),
    };
    let first = hosts
        .iter()
        .find(|host| request.unmet_on(**host).is_empty())?;
    request.resolve(*first, hosts.iter().copied())
}

fn unmet(baseline: &CpuBaseline, host: CpuHost<'_>) -> Vec<String> {
    CpuRequest {
        pc: &default_pc(),
        baseline: Some(baseline),
    }
    .unmet_on(host)
}

/// The nodes that cannot provide their baseline, each with the missing parts.
pub(crate) fn below_baseline(state: &ClusterState) -> impl Iterator<Item = (&Node, Vec<String>)> {
    let all =
        members(state).map(|(node, host)| (node, unmet(host.baseline_in(&state.settings), host)));
    all.filter(|(_, lacks)| !lacks.is_empty())
}

/// The model and features that a new VM without restrictions gets on `node`. `None` is QEMU's `max`.
pub fn default_cpu(state: &ClusterState, node: NodeId) -> Option<(String, CpuExtras)> {
    let (pc, host) = (default_pc(), CpuHost::of_node(state.nodes.get(&node)?)?);
    let request = CpuRequest {
        pc: &pc,
        baseline: Some(host.baseline_in(&state.settings)),
    };
    let cpu = request.resolve(host, members(state).map(|(_, host)| host))?;
    request
        .is_exact_on(host)
        .then(|| (cpu.model.to_owned(), cpu.extras))
}

/// Describes the cluster as it would be with the `added` hosts and without the `removed` nodes.
pub fn cpu_groups(
    state: &ClusterState,
    added: &BTreeMap<String, QemuFacts>,
    removed: &BTreeSet<NodeId>,
) -> Vec<CpuGroup> {
    let kept = members(state).filter(|(node, _)| !removed.contains(&node.id));
    let kept = kept.filter_map(|(node, _)| Some((node.name.as_str(), node.facts.qemu.as_deref()?)));
    let mut groups: BTreeMap<_, (Vec<_>, Vec<_>)> = BTreeMap::new();
    for (name, facts) in kept.chain(added.iter().map(|(name, facts)| (name.as_str(), facts))) {
        if let Some(host) = CpuHost::of(facts) {
            let (hosts, reports) = groups.entry(host.migration_group()).or_default();
            hosts.push(host);
            reports.push(describe_host(state, name, facts, host));
        }
    }
    let describe = |(hosts, reports): (Vec<_>, _)| CpuGroup {
        hosts: reports,
        ..describe_group(state, &hosts)
    };
    groups.into_values().map(describe).collect()
}

fn describe_group(state: &ClusterState, hosts: &[CpuHost<'_>]) -> CpuGroup {
    let (pc, first) = (default_pc(), hosts[0]);
    let baseline = first.baseline_in(&state.settings);
    let plain = |model: &str| CpuBaseline {
        model: Some(model.to_owned()),
        ..CpuBaseline::default()
    };
    let models = first.catalog.models.iter().map(|model| model.name.clone());
    let mut group = CpuGroup {
        vendor: if first.catalog.amd { "amd" } else { "intel" },
        kvm: first.kvm,
        baseline: baseline.to_string(),
        models: models
            .filter(|model| {
                hosts
                    .iter()
                    .all(|host| unmet(&plain(model), *host).is_empty())
            })
            .collect(),
        ..CpuGroup::default()
    };
    let Some(cpu) = shared_cpu(&pc, baseline, hosts) else {
        return group;
    };
    let present = members(state)
        .map(|(_, host)| host)
        .filter(|host| host.migration_group() == first.migration_group());
    let present: Vec<_> = present.collect();
    if let Some(before) = shared_cpu(&pc, baseline, &present) {
        (group.gained, group.lost) = (only_in(&cpu, &before), only_in(&before, &cpu));
    }
    group.level = x86_64_level(|feature| cpu.features.contains(feature));
    group.pin = pin_of(&cpu, first, &present).to_string();
    let request = CpuRequest {
        pc: &pc,
        baseline: Some(baseline),
    };
    (group.model, group.extras) = if request.is_exact_on(first) {
        (cpu.model.to_owned(), cpu.extras)
    } else {
        ("max".to_owned(), CpuExtras::default())
    };
    group
}

fn only_in(cpu: &GuestCpu<'_>, other: &GuestCpu<'_>) -> Vec<String> {
    let bits = cpu.extras.phys_bits;
    let bits = (bits > other.extras.phys_bits).then(|| format!("phys-bits={bits}"));
    cpu.features
        .difference(&other.features)
        .map(|feature| (*feature).to_owned())
        .chain(bits)
        .collect()
}

fn pin_of(cpu: &GuestCpu<'_>, host: CpuHost<'_>, present: &[CpuHost<'_>]) -> CpuBaseline {
    // A pinned model also gets the controls and accelerations of the present hosts, unless they are removed.
    let implied = present.iter().flat_map(|host| {
        let catalog = host.catalog;
        let supported = catalog.features(&catalog.supported);
        supported.filter(|feature| {
            feature.starts_with("kvm") || catalog.is_in(&catalog.controls, feature)
        })
    });
    let catalog = host.catalog;
    let removed = implied
        .chain(cpu.extras.disabled.iter().map(String::as_str))
        .filter(|feature| {
            !cpu.features.contains(feature)
                && !catalog.is_in(&catalog.optional, feature)
                && !catalog.is_in(&catalog.nested, feature)
        });
    let added = cpu.extras.flags.iter().filter(|feature| {
        *feature == catalog.nesting_feature() || !catalog.is_in(&catalog.nested, feature)
    });
    let requested = cpu.features.iter().filter(|feature| {
        catalog.is_in(&catalog.optional, feature) && !catalog.is_in(&catalog.nested, feature)
    });
    let added = added
        .map(String::as_str)
        .chain(requested.copied())
        .map(|feature| (feature.to_owned(), true));
    CpuBaseline {
        model: Some(cpu.model.to_owned()),
        flags: CpuFlags(
            added
                .chain(removed.map(|feature| (feature.to_owned(), false)))
                .collect(),
        ),
        phys_bits: Some(cpu.extras.phys_bits).filter(|bits| *bits != 0),
    }
}

fn describe_host(
    state: &ClusterState,
    name: &str,
    facts: &QemuFacts,
    host: CpuHost<'_>,
) -> HostReport {
    let (pc, automatic) = (default_pc(), CpuBaseline::default());
    let own = shared_cpu(&pc, &automatic, &[host]);
    let blocked = members(state).flat_map(|(node, owner)| {
        state.owned_by(node.id).filter(move |vm| {
            vm.pc().is_some()
                && (owner.migration_group() != host.migration_group()
                    || !qemu::provides_cpu(facts, vm.qemu_cpu.as_ref(), &vm.qemu_cpu_extras))
        })
    });
    HostReport {
        name: name.to_owned(),
        model: own.map(|cpu| cpu.model.to_owned()).unwrap_or_default(),
        level: x86_64_level(|feature| host.catalog.supports(feature)),
        nested: host.catalog.supports(host.catalog.nesting_feature()),
        lacks: unmet(host.baseline_in(&state.settings), host),
        blocked_vms: blocked.map(|vm| vm.name.to_string()).collect(),
    }
}

/// Checks that each flag would have an effect on `model`.
///
/// # Errors
/// For the first flag that would not.
pub fn check_cpu_flags(
    state: &ClusterState,
    model: Option<&str>,
    flags: &CpuFlags,
) -> Result<(), CpuChoiceError> {
    for feature in flags.signed(false) {
        let group = match feature {
            "vmx-ept" | "vmx-vpid" | "vmx-vmfunc" | "vmx-secondary-ctls" => "vmx",
            "avx10-128" | "avx10-256" | "avx10-512" => "avx10",
            "lm" | "cmov" | "cx8" | "fpu" | "fxsr" | "mmx" | "msr" | "pae" | "sse" | "sse2"
            | "syscall" => return Err(CpuChoiceError::Essential(feature.to_owned())),
            _ => continue,
        };
        if flags.0.get(group) != Some(&false) {
            return Err(CpuChoiceError::Inseparable(feature.to_owned(), group));
        }
    }
    let catalogs = || members(state).map(|(_, host)| host.catalog);
    let is_unknown =
        |feature: &&String| catalogs().all(|catalog| catalog.index_of(feature).is_none());
    if let Some(feature) = flags
        .0
        .keys()
        .find(is_unknown)
        .filter(|_| catalogs().next().is_some())
    {
        return Err(CpuChoiceError::UnknownFeature(feature.clone()));
    }
    let Some((catalog, model)) =
        catalogs().find_map(|catalog| Some((catalog, catalog.model(model?)?)))
    else {
        return Ok(());
    };
    let needs_model = |feature: &&str| {
        let prefix = MODEL_BOUND
            .into_iter()
            .find(|prefix| feature.starts_with(prefix));
        prefix.is_some_and(|prefix| {
            !catalog
                .features(&model.features)
                .any(|own| own.starts_with(prefix))
        })
    };
    match flags.signed(true).find(needs_model) {
        Some(feature) => Err(CpuChoiceError::NeedsModel(
            feature.to_owned(),
            model.name.clone(),
        )),
        None => Ok(()),
    }
}

/// Checks that every node can provide the baselines that `settings` change.
///
/// # Errors
/// For the first node that cannot.
pub fn check_baselines(state: &ClusterState, settings: &Settings) -> Result<(), CpuChoiceError> {
    let before = &state.settings;
    for (amd, old, new) in [
        (
            false,
            &before.cpu_baseline_intel,
            &settings.cpu_baseline_intel,
        ),
        (true, &before.cpu_baseline_amd, &settings.cpu_baseline_amd),
    ] {
        let is_set = new != old && *new != CpuBaseline::default();
        if is_set
            && state.level >= CPU_BASELINES
            && !members(state).any(|(_, host)| host.catalog.amd == amd)
        {
            return Err(CpuChoiceError::NoHosts(if amd { "amd" } else { "intel" }));
        }
    }
    for (node, host) in members(state) {
        let baseline = host.baseline_in(settings);
        if baseline == host.baseline_in(&state.settings) {
            continue;
        }
        check_cpu_flags(state, baseline.model.as_deref(), &baseline.flags)?;
        let lacks = unmet(baseline, host);
        if !lacks.is_empty() {
            return Err(CpuChoiceError::Unsupported(
                node.name.to_string(),
                lacks.join(", "),
            ));
        }
    }
    Ok(())
}
