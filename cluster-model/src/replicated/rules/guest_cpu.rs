//! Chooses a QEMU guest's CPU: a model, plus and minus features.
//!
//! The features are chosen first, from the hosts that may run the VM. The model is the closest one, and supplies the
//! CPU's name and caches. The start records the result, and every destination builds exactly that CPU.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::cpu_features::{MODEL_BOUND, with_prerequisites, x86_64_level};
use crate::replicated::cpu::CpuModel;
use crate::replicated::settings::Settings;
use crate::replicated::state::{
    CatalogModel, CpuBaseline, CpuCatalog, CpuExtras, CpuFlags, HardwareRevision, Node, QemuConfig,
    QemuFacts, Vm,
};

type Features<'f> = BTreeSet<&'f str>;

/// A host that has reported a catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CpuHost<'f> {
    pub(crate) kvm: bool,
    pub(crate) phys_bits: u8,
    pub(crate) catalog: &'f CpuCatalog,
}

/// The inputs that decide a VM's CPU, apart from the hosts.
#[derive(Clone, Copy)]
pub(crate) struct CpuRequest<'f> {
    pub(crate) pc: &'f QemuConfig,
    /// `None` if the VM names a model or asks for the host's CPU.
    pub(crate) baseline: Option<&'f CpuBaseline>,
}

/// A chosen CPU.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GuestCpu<'f> {
    pub(crate) model: &'f str,
    pub(crate) extras: CpuExtras,
    pub(crate) features: Features<'f>,
}

/// The CPU of a VM that boots on `node`. `None` if it gets a plain model instead, or the CPU of its saved memory.
pub(crate) fn at_start<'f>(
    settings: &'f Settings,
    vm: &'f Vm,
    node: &'f Node,
    owners: impl Iterator<Item = &'f Node>,
) -> Option<GuestCpu<'f>> {
    let host = CpuHost::of_node(node)?;
    let request = CpuRequest::of_vm(settings, vm, host)?;
    let owners = owners.filter(|other| other.facts.cpu_vendor == node.facts.cpu_vendor);
    let owners: Vec<&QemuFacts> = owners
        .filter_map(|other| other.facts.qemu.as_deref())
        .collect();
    // A node that has been down since the upgrade to level 4 has no catalog, and only a plain model is known to fit it.
    let is_unknown = |facts: &&QemuFacts| facts.qemu.kvm && facts.hardware.cpu_catalog.is_none();
    if request.baseline.is_some() && !request.is_customized() && owners.iter().any(is_unknown) {
        return None;
    }
    request.resolve(host, owners.into_iter().filter_map(CpuHost::of))
}

impl<'f> CpuHost<'f> {
    pub(crate) fn of(facts: &'f QemuFacts) -> Option<CpuHost<'f>> {
        Some(CpuHost {
            kvm: facts.qemu.kvm,
            phys_bits: facts.hardware.cpu.phys_bits,
            catalog: facts.hardware.cpu_catalog.as_deref()?,
        })
    }

    pub(crate) fn of_node(node: &'f Node) -> Option<CpuHost<'f>> {
        CpuHost::of(node.facts.qemu.as_deref()?)
    }

    /// VMs migrate only between hosts of one group.
    pub(crate) fn migration_group(self) -> (bool, bool) {
        (self.kvm, self.catalog.amd)
    }

    pub(crate) fn baseline_in(self, settings: &Settings) -> &CpuBaseline {
        if self.catalog.amd {
            &settings.cpu_baseline_amd
        } else {
            &settings.cpu_baseline_intel
        }
    }

    /// The parts of a recorded CPU that this host cannot provide.
    pub(crate) fn lacks(self, model: &str, extras: &CpuExtras) -> Vec<String> {
        let catalog = self.catalog;
        let Some(model) = catalog.model(model) else {
            return vec![model.to_owned()];
        };
        let is_nested = extras.flags.contains(catalog.nesting_feature());
        let of_model = catalog.unsupported(model).filter(|feature| {
            !extras.disabled.contains(*feature)
                && (is_nested || !catalog.is_in(&catalog.nested, feature))
        });
        self.missing_of(
            of_model.chain(extras.flags.iter().map(String::as_str)),
            extras.phys_bits,
        )
    }

    fn missing_of<'n>(self, features: impl Iterator<Item = &'n str>, phys_bits: u8) -> Vec<String> {
        let missing: Features = features
            .filter(|feature| !self.catalog.supports(feature))
            .collect();
        let bits =
            (self.kvm && phys_bits > self.phys_bits).then(|| format!("phys-bits={phys_bits}"));
        missing.into_iter().map(str::to_owned).chain(bits).collect()
    }
}

impl<'f> CpuRequest<'f> {
    pub(crate) fn of_vm(
        settings: &'f Settings,
        vm: &'f Vm,
        host: CpuHost<'_>,
    ) -> Option<CpuRequest<'f>> {
        let resumes = vm
            .resumed()
            .is_some_and(|snapshot| snapshot.memory.is_some());
        let pc = vm.pc().filter(|_| !resumes)?;
        let is_common = pc.cpu.is_none() && vm.spec.cpu_model == CpuModel::Common;
        let baseline = is_common.then(|| host.baseline_in(settings));
        Some(CpuRequest { pc, baseline }).filter(|request| request.is_exact_on(host))
    }

    /// Revision 1 has only plain models. An emulated CPU is the same on all hosts, so it is left as it is by default.
    pub(crate) fn is_exact_on(self, host: CpuHost<'_>) -> bool {
        self.pc.hardware_revision >= HardwareRevision::V2 && (host.kvm || self.is_customized())
    }

    fn is_customized(self) -> bool {
        self.pc.has_cpu_options()
            || self
                .baseline
                .is_some_and(|baseline| *baseline != CpuBaseline::default())
    }

    /// The requested model or features that `host` cannot provide.
    pub(crate) fn unmet_on(self, host: CpuHost<'_>) -> Vec<String> {
        let catalog = host.catalog;
        let mut needed: Vec<&str> = self.added_features().collect();
        needed.extend(self.pc.nested.then(|| catalog.nesting_feature()));
        if let Some(name) = self.model_name() {
            let Some(model) = catalog.model(name) else {
                return vec![name.to_owned()];
            };
            needed.extend(catalog.unsupported(model).filter(|feature| {
                !catalog.is_in(&catalog.optional, feature)
                    && !catalog.is_in(&catalog.nested, feature)
                    && !self.removes(feature)
            }));
        }
        host.missing_of(needed.into_iter(), self.pinned_bits().unwrap_or(0))
    }

    /// The CPU of a VM that starts on `host`. Those of `others` that could never run it do not restrict it.
    pub(crate) fn resolve(
        self,
        host: CpuHost<'f>,
        others: impl Iterator<Item = CpuHost<'f>>,
    ) -> Option<GuestCpu<'f>> {
        let catalog = host.catalog;
        let mut hosts = vec![host];
        for other in others.filter(|other| {
            !self.is_host_model() && other.migration_group() == host.migration_group()
        }) {
            if !hosts.contains(&other) && self.unmet_on(other).is_empty() {
                hosts.push(other);
            }
        }
        let named = match self.model_name() {
            Some(name) => Some(catalog.model(name)?),
            None => None,
        };
        let mut features = self.wanted_features(&hosts, named);
        let model = named.or_else(|| closest_model(&hosts, &features))?;
        let of_model: Features = catalog.features(&model.features).collect();
        for prefix in MODEL_BOUND {
            if !of_model.iter().any(|feature| feature.starts_with(prefix)) {
                features.retain(|feature| !feature.starts_with(prefix));
            }
        }
        // The catalog lists models with nesting turned on. Its subfeatures disappear together with it.
        let nesting = catalog.nesting_feature();
        let added = features.difference(&of_model).chain(features.get(nesting));
        let removed = of_model.difference(&features).filter(|feature| {
            features.contains(nesting)
                || **feature == nesting
                || !catalog.is_in(&catalog.nested, feature)
        });
        let widths = hosts
            .iter()
            .map(|host| host.phys_bits)
            .chain(self.pinned_bits());
        let extras = CpuExtras {
            flags: added.map(|feature| (*feature).to_owned()).collect(),
            disabled: removed.map(|feature| (*feature).to_owned()).collect(),
            phys_bits: widths.min().unwrap_or(0),
        };
        Some(GuestCpu {
            model: &model.name,
            extras,
            features,
        })
    }

    fn wanted_features(self, hosts: &[CpuHost<'f>], named: Option<&CatalogModel>) -> Features<'f> {
        let catalog = hosts[0].catalog;
        let added: Features = self.added_features().collect();
        let nesting = catalog.nesting_feature();
        let is_nested = (self.pc.nested
            || self.is_host_model() && !self.removes(nesting)
            || added.contains(nesting))
            && catalog.supports(nesting);
        let is_wanted = |feature: &&str| {
            if catalog.is_in(&catalog.nested, feature) {
                is_nested && (*feature == nesting || !self.removes(feature))
            } else {
                added.contains(feature)
                    || self.has_by_default(catalog, named, feature) && !self.removes(feature)
            }
        };
        let is_shared = |feature: &&str| hosts.iter().all(|host| host.catalog.supports(feature));
        let wanted: Features = catalog
            .features(&catalog.supported)
            .filter(is_shared)
            .filter(is_wanted)
            .collect();
        let is_complete =
            |feature: &&str| with_prerequisites(feature).all(|needed| wanted.contains(needed));
        wanted.iter().copied().filter(is_complete).collect()
    }

    fn has_by_default(
        self,
        catalog: &CpuCatalog,
        named: Option<&CatalogModel>,
        feature: &str,
    ) -> bool {
        let is_revision_5 = self.pc.hardware_revision >= HardwareRevision::V5;
        let is_in_model = |model: &CatalogModel| catalog.is_in(&model.features, feature);
        if self.is_host_model() {
            // Performance counters differ between CPUs that have the same features.
            return feature != "pmu" || !is_revision_5;
        }
        if catalog.is_in(&catalog.optional, feature) {
            return !is_revision_5 && self.pc.cpu.is_some() && named.is_some_and(is_in_model);
        }
        if feature.starts_with("kvm") {
            return is_revision_5 || catalog.models.iter().any(is_in_model);
        }
        // A pinned baseline must also suit older hosts, which lack the immunities of the present ones.
        named.is_none_or(is_in_model)
            || catalog.is_in(&catalog.controls, feature)
            || self.pc.cpu.is_some() && catalog.is_in(&catalog.immunities, feature)
    }

    fn is_host_model(self) -> bool {
        self.baseline.is_none() && self.pc.cpu.is_none()
    }

    fn model_name(self) -> Option<&'f str> {
        self.pc
            .cpu
            .as_deref()
            .or_else(|| self.baseline?.model.as_deref())
    }

    fn pinned_bits(self) -> Option<u8> {
        self.baseline?.phys_bits
    }

    /// The features that flags add, with their prerequisites. The VM's flags override the baseline's.
    fn added_features(self) -> impl Iterator<Item = &'f str> {
        let own = &self.pc.cpu_flags;
        let inherited = self.baseline.into_iter().flat_map(|baseline| {
            baseline
                .flags
                .signed(true)
                .filter(|feature| !is_removed_by(&baseline.flags, feature))
        });
        let added = inherited.chain(own.signed(true));
        added
            .filter(|feature| !is_removed_by(own, feature))
            .flat_map(with_prerequisites)
    }

    fn removes(self, feature: &str) -> bool {
        let own = &self.pc.cpu_flags;
        let is_removed = |needed: &str| {
            let flag = own
                .0
                .get(needed)
                .or_else(|| self.baseline?.flags.0.get(needed));
            flag == Some(&false)
        };
        with_prerequisites(feature).any(is_removed)
    }
}

fn is_removed_by(flags: &CpuFlags, feature: &str) -> bool {
    with_prerequisites(feature).any(|needed| flags.0.get(needed) == Some(&false))
}

/// The model that all hosts know with the highest x86-64 level that `features` reach, and then the fewest differences.
fn closest_model<'f>(hosts: &[CpuHost<'f>], features: &Features<'_>) -> Option<&'f CatalogModel> {
    /// Guests infer features from a model's name, so an older model with additions is safer than a newer one with gaps.
    const GAP_COST: usize = 3;
    let catalog = hosts[0].catalog;
    let level = x86_64_level(|feature| features.contains(feature));
    let wanted: Vec<bool> = catalog
        .names
        .iter()
        .map(|name| features.contains(name.as_str()))
        .collect();
    let is_known = |model: &&CatalogModel| {
        model.automatic
            && hosts
                .iter()
                .all(|host| host.catalog.model(&model.name).is_some())
    };
    catalog.models.iter().filter(is_known).min_by_key(|model| {
        let cost = |(index, wanted): (usize, &bool)| match (model.features.contains(index), *wanted)
        {
            _ if catalog.nested.contains(index) => 0,
            (true, false) if !catalog.optional.contains(index) => GAP_COST,
            (has, wanted) => usize::from(has != wanted),
        };
        let own = x86_64_level(|feature| catalog.is_in(&model.features, feature));
        (
            own > level,
            Reverse(own),
            wanted.iter().enumerate().map(cost).sum::<usize>(),
        )
    })
}
