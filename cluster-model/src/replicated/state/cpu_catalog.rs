//! Records the CPU features and models that a node's QEMU can give to guests.
//!
//! The node also classifies each feature. That knowledge changes with every CPU generation, so it is data in the log
//! instead of a rule that `apply` would have to keep for each level.

use serde::{Deserialize, Serialize};

use crate::replicated::cpu_options::is_cpu_name;

/// The CPU features and models of one node, by QEMU's names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuCatalog {
    /// Whether the CPU is from AMD or Hygon. All others count as Intel.
    pub(crate) amd: bool,
    /// Every feature that QEMU knows, sorted. The masks index this list.
    pub(crate) names: Vec<String>,
    /// Features that the host can provide.
    pub(crate) supported: FeatureMask,
    /// Features that a guest gets only on request, because newer hosts may lack them.
    pub(crate) optional: FeatureMask,
    /// Mitigation controls that microcode updates added to all generations.
    pub(crate) controls: FeatureMask,
    /// Immunities and mitigations that only some generations have.
    pub(crate) immunities: FeatureMask,
    /// `vmx`, `svm` and their subfeatures.
    pub(crate) nested: FeatureMask,
    /// The models. Of two that fit equally well, the earlier one is chosen.
    pub(crate) models: Vec<CatalogModel>,
}

/// A versioned CPU model, including the features that the host lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CatalogModel {
    pub(crate) name: String,
    /// Whether the model may be chosen without being named.
    pub(crate) automatic: bool,
    pub(crate) features: FeatureMask,
}

/// A subset of a catalog's features, four to a hexadecimal digit. Lists of names would not fit into a log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FeatureMask(String);

impl FeatureMask {
    pub(crate) fn new(names: &[String], contains: impl Fn(&str) -> bool) -> FeatureMask {
        let digit = |four: &[String]| {
            let bits = four.iter().enumerate();
            char::from_digit(
                bits.map(|(bit, name)| u32::from(contains(name)) << bit)
                    .sum(),
                16,
            )
        };
        FeatureMask(names.chunks(4).filter_map(digit).collect())
    }

    pub(crate) fn contains(&self, index: usize) -> bool {
        let digit = self.0.as_bytes().get(index / 4);
        let digit = digit.and_then(|digit| char::from(*digit).to_digit(16));
        digit.is_some_and(|digit| digit & (1 << (index % 4)) != 0)
    }
}

impl CpuCatalog {
    /// Whether the names are sorted, and safe on a command line.
    pub fn is_well_formed(&self) -> bool {
        let models = self.models.iter().map(|model| &model.name);
        self.names.is_sorted()
            && self
                .names
                .iter()
                .chain(models)
                .all(|name| is_cpu_name(name))
    }

    pub(crate) fn index_of(&self, feature: &str) -> Option<usize> {
        self.names
            .binary_search_by(|name| name.as_str().cmp(feature))
            .ok()
    }

    pub(crate) fn is_in(&self, mask: &FeatureMask, feature: &str) -> bool {
        self.index_of(feature)
            .is_some_and(|index| mask.contains(index))
    }

    pub(crate) fn supports(&self, feature: &str) -> bool {
        self.is_in(&self.supported, feature)
    }

    pub(crate) fn features<'c>(&'c self, mask: &'c FeatureMask) -> impl Iterator<Item = &'c str> {
        self.features_where(|index| mask.contains(index))
    }

    /// The features of `model` that the host lacks.
    pub(crate) fn unsupported<'c>(
        &'c self,
        model: &'c CatalogModel,
    ) -> impl Iterator<Item = &'c str> {
        self.features_where(|index| {
            model.features.contains(index) && !self.supported.contains(index)
        })
    }

    fn features_where(&self, wanted: impl Fn(usize) -> bool) -> impl Iterator<Item = &str> {
        let names = self.names.iter().enumerate();
        names.filter_map(move |(index, name)| wanted(index).then_some(name.as_str()))
    }

    pub(crate) fn model(&self, name: &str) -> Option<&CatalogModel> {
        self.models
            .iter()
            .find(|model| model.name.eq_ignore_ascii_case(name))
    }

    /// The feature that enables nested virtualization. QEMU's emulation has `svm` on every host.
    pub(crate) fn nesting_feature(&self) -> &'static str {
        if self.amd || self.supports("svm") {
            "svm"
        } else {
            "vmx"
        }
    }
}
