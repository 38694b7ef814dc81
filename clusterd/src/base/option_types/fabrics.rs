//! Maps the names of Fibre Channel fabrics to this host's adapters.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use cluster_model::Name;
use cluster_model::replicated::state::Wwn;
use serde::Deserialize;

/// The WWPN of this host's physical port in each fabric.
#[derive(Clone, Debug, Default)]
pub struct Fabrics(BTreeMap<Name, Wwn>);

#[derive(Debug, thiserror::Error)]
pub(crate) enum FabricError {
    #[error("`{0}` is not a fabric mapping; use NAME=WWPN, such as a=10:00:00:90:fa:12:34:56")]
    Malformed(String),
    #[error("fabric {0} is listed twice; give each adapter's fabric its own name")]
    Repeated(Name),
}

impl Fabrics {
    pub(crate) fn new(mappings: &[Fabric]) -> Result<Fabrics, FabricError> {
        let mut fabrics = BTreeMap::new();
        for Fabric(name, port) in mappings {
            if fabrics.insert(name.clone(), *port).is_some() {
                return Err(FabricError::Repeated(name.clone()));
            }
        }
        Ok(Fabrics(fabrics))
    }

    pub(crate) fn port(&self, fabric: &Name) -> Option<Wwn> {
        self.0.get(fabric).copied()
    }

    pub(crate) fn names(&self) -> BTreeSet<Name> {
        self.0.keys().cloned().collect()
    }
}

/// One value of `--fabric`.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Fabric(Name, Wwn);

impl FromStr for Fabric {
    type Err = FabricError;

    fn from_str(text: &str) -> Result<Fabric, FabricError> {
        let parse =
            |(name, port): (&str, &str)| Some(Fabric(Name::new(name).ok()?, port.parse().ok()?));
        let fabric = text.split_once('=').and_then(parse);
        fabric.ok_or_else(|| FabricError::Malformed(text.to_owned()))
    }
}

impl TryFrom<String> for Fabric {
    type Error = FabricError;

    fn try_from(text: String) -> Result<Fabric, FabricError> {
        text.parse()
    }
}
