//! Classifies the CPU features and ranks the models that a host's QEMU reports.
//!
//! The result is a fact that the node registers, so these lists can change without a new format level.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::replicated::rules::cpu_features::{with_prerequisites, x86_64_level};
use crate::replicated::state::{CatalogModel, CpuCatalog, FeatureMask};

// In these lists, a final `*` matches any suffix.

/// Features that depend on the host's configuration, or on state that does not migrate.
const UNUSABLE: &str = "acpi arch-lbr cmp-legacy ds ds-cpl dtes64 full-width-write ht intel-pt* invtsc lmce monitor pdcm pebs* \
    perfmon-v2 sgx* waitpkg";
/// Features that later CPUs, microcode or kernels have dropped. Linux clears the CPU's buffers with or without `fb-clear`.
/// It skips that without `rfds-clear` or `verw-clear`, so guests keep those two although immune CPUs lack them.
const WITHDRAWN: &str = "3dnow 3dnowext avx512-4fmaps avx512-4vnniw avx512er avx512pf core-capability fb-clear fma4 hle mpx \
    rsba rtm taa-no tbm tsx-ctrl tsx-ldtrk xop";
const INTEL_CONTROLS: &str = "spec-ctrl stibp ssbd md-clear flush-l1d arch-capabilities";
const AMD_CONTROLS: &str = "ibpb ibrs amd-stibp amd-ssbd virt-ssbd";
/// In addition to every feature whose name ends in `-no`.
const IMMUNITIES: &str = "amd-no-ssb amd-psfd bhi-ctrl ibpb-brtype ibrs-all intel-psfd ipred-ctrl rfds-clear rrsba-ctrl sbpb \
    skip-l1dfl-vmentry verw-clear";
const ACCELERATIONS: &str =
    "kvm-asyncpf-int kvm-poll-control kvm-pv-ipi kvm-pv-sched-yield kvm-pv-tlb-flush kvm-pv-unhalt";
const NESTED: &str = "vmx* svm* avic decodeassists flushbyasid gmet lbrv npt nrip-save pause-filter pfthreshold tsc-scale \
    v-vmsave-vmload vgif vmcb-clean vnmi";

/// The fallback for hosts that no other model describes.
const GENERIC_MODEL: &str = "qemu64-v1";
const AMD_MODELS: &str = "EPYC* Opteron*";
const OTHER_MODELS: &str = "Dhyana* KnightsMill* Shijidadao* YongFeng* core2duo* kvm64* phenom*";

/// Leaves room for the node's other facts in its registration. QEMU 10 needs about 15 KiB.
const CATALOG_BYTES_MAX: usize = 24 << 10;

/// QEMU's answers about the CPUs that it can provide on one host.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CpuInventory {
    /// Whether the host's CPU is from AMD or Hygon.
    pub amd: bool,
    /// Whether QEMU uses KVM.
    pub kvm: bool,
    /// Every feature that QEMU knows, and whether its `max` model has it.
    pub host: BTreeMap<String, bool>,
    /// The features that `max` loses without nested virtualization.
    pub nested: BTreeSet<String>,
    /// The features of each versioned 64-bit model, with nested virtualization turned on.
    pub models: BTreeMap<String, BTreeSet<String>>,
}

fn is_listed(list: &str, name: &str) -> bool {
    let matches = |entry: &str| {
        entry
            .strip_suffix('*')
            .map_or(entry == name, |prefix| name.starts_with(prefix))
    };
    list.split(' ').any(matches)
}

impl CpuInventory {
    /// The models, best first: by x86-64 level, then the richest family, and within it the highest version. Later versions
    /// add mitigations and drop vulnerable features, so their own feature counts can be lower.
    pub fn ranked_models(&self) -> Vec<&str> {
        fn split(name: &str) -> (&str, Option<u8>) {
            let (family, version) = name.rsplit_once("-v").unwrap_or((name, ""));
            (family, version.parse().ok())
        }
        let mut nested: BTreeSet<&String> = self.models.values().flatten().collect();
        nested.retain(|feature| self.is_nested(feature));
        let mut families = BTreeMap::new();
        for (name, features) in &self.models {
            let count = features
                .iter()
                .filter(|feature| !nested.contains(feature))
                .count();
            let rank = (x86_64_level(|feature| features.contains(feature)), count);
            let best = families.entry(split(name).0).or_insert(rank);
            *best = rank.max(*best);
        }
        let mut names: Vec<&str> = self.models.keys().map(String::as_str).collect();
        names.sort_by_cached_key(|name| {
            let (family, version) = split(name);
            (Reverse(families[family]), family, Reverse(version))
        });
        names
    }

    /// Builds the catalog that the node registers.
    pub fn to_catalog(&self) -> CpuCatalog {
        let in_models: BTreeSet<&str> =
            self.models.values().flatten().map(String::as_str).collect();
        let mut names = in_models.clone();
        names.extend(self.host.keys().map(String::as_str).chain(["pmu"]));
        let names: Vec<String> = names.into_iter().map(str::to_owned).collect();
        // KVM emulates some of the other vendor's controls, depending on its version.
        let (controls, foreign) = if self.amd {
            (AMD_CONTROLS, INTEL_CONTROLS)
        } else {
            (INTEL_CONTROLS, AMD_CONTROLS)
        };
        let is_immunity = |name: &str| name.ends_with("-no") || is_listed(IMMUNITIES, name);
        let is_dropped = |name: &str| {
            [UNUSABLE, WITHDRAWN, foreign]
                .iter()
                .any(|list| is_listed(list, name))
        };
        // A feature that is in no model and on no list may have requirements that we do not know.
        let is_established = |name: &str| {
            !self.kvm
                || in_models.contains(name)
                || is_immunity(name)
                || is_listed(controls, name)
                || is_listed(ACCELERATIONS, name)
        };
        let mut catalog = CpuCatalog {
            amd: self.amd,
            supported: FeatureMask::new(&names, |name| self.can_provide(name)),
            optional: FeatureMask::new(&names, |name| {
                !is_established(name) || with_prerequisites(name).any(is_dropped)
            }),
            controls: FeatureMask::new(&names, |name| is_listed(controls, name)),
            immunities: FeatureMask::new(&names, is_immunity),
            nested: FeatureMask::new(&names, |name| self.is_nested(name)),
            models: Vec::new(),
            names,
        };
        self.add_models(&mut catalog);
        catalog
    }

    fn add_models(&self, catalog: &mut CpuCatalog) {
        let gaps = |catalog: &CpuCatalog, model: &CatalogModel| {
            let is_needed = |name: &&str| {
                !catalog.is_in(&catalog.optional, name) && !catalog.is_in(&catalog.nested, name)
            };
            catalog.unsupported(model).filter(is_needed).count()
        };
        for name in self.ranked_models() {
            let is_native =
                is_listed(AMD_MODELS, name) == self.amd && !is_listed(OTHER_MODELS, name);
            let features = &self.models[name];
            let model = CatalogModel {
                name: name.to_owned(),
                automatic: name == GENERIC_MODEL || self.kvm && is_native,
                features: FeatureMask::new(&catalog.names, |feature| features.contains(feature)),
            };
            if model.automatic || gaps(catalog, &model) == 0 {
                catalog.models.push(model);
            }
        }
        while serde_json::to_vec(catalog).is_ok_and(|json| json.len() > CATALOG_BYTES_MAX)
            && let Some(worst) =
                (0..catalog.models.len()).max_by_key(|at| gaps(catalog, &catalog.models[*at]))
        {
            catalog.models.remove(worst);
        }
    }

    fn can_provide(&self, feature: &str) -> bool {
        match feature {
            // QEMU always accepts these two under KVM, but does not list them for `max`.
            "topoext" => self.kvm && self.amd,
            "pmu" => self.kvm,
            _ => self.host.get(feature) == Some(&true) && !is_listed(UNUSABLE, feature),
        }
    }

    fn is_nested(&self, feature: &str) -> bool {
        self.nested.contains(feature) || is_listed(NESTED, feature)
    }
}
