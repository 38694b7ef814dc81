//! Converts a VM's LUNs and Fibre Channel adapters between the API and the replicated state.

use std::str::FromStr;

use cluster_model::replicated::state::{FcAdapter, InvalidSanName, PassedLun, San, Wwn, WwpnSet};
use cluster_model::{Vm, VmSpec};
use proto::admin as wire;
use tonic::Status;

use crate::api::admin::error::{invalid, name};

/// Gives adapters without names those of the VM's `current` specification, or generates them.
pub(super) fn complete(spec: &mut wire::VmSpec, current: Option<&VmSpec>) {
    let current = current.and_then(describe);
    let Some(san) = &mut spec.san else {
        return;
    };
    let known = current.unwrap_or_default().adapters;
    for adapter in san.adapters.iter_mut().take(San::ADAPTERS_MAX + 1) {
        let known = known.iter().find(|it| it.fabric == adapter.fabric);
        for (asked, known) in [
            (&mut adapter.wwnn, known.map(|it| &it.wwnn)),
            (&mut adapter.wwpn_a, known.map(|it| &it.wwpn_a)),
            (&mut adapter.wwpn_b, known.map(|it| &it.wwpn_b)),
        ] {
            if asked.is_empty() {
                *asked = known.cloned().unwrap_or_else(random_wwn);
            }
        }
    }
}

/// The first digit, 3, marks a locally assigned name, which no vendor's adapter has.
fn random_wwn() -> String {
    Wwn((3 << 60) | (rand::random::<u64>() >> 4)).to_string()
}

pub(super) fn parse(san: wire::San) -> Result<San, Status> {
    fn field<T: FromStr<Err = InvalidSanName>>(field: &str, text: &str) -> Result<T, Status> {
        text.parse()
            .map_err(|error| invalid(format!("san.{field}: {error}")))
    }
    // The log refuses a list that is too long, so the rest of it does not matter.
    let luns = san.luns.iter().take(San::LUNS_MAX + 1).zip(0..);
    let luns = luns.map(|(lun, at)| {
        Ok(PassedLun {
            wwid: field(&format!("luns[{at}].wwid"), &lun.wwid)?,
            shared: lun.shared,
            reservations: lun.reservations,
        })
    });
    let adapters = san.adapters.iter().take(San::ADAPTERS_MAX + 1).zip(0..);
    let adapters = adapters.map(|(adapter, at)| {
        Ok(FcAdapter {
            fabric: name(&adapter.fabric)?,
            wwnn: field(&format!("adapters[{at}].wwnn"), &adapter.wwnn)?,
            wwpn_a: field(&format!("adapters[{at}].wwpn_a"), &adapter.wwpn_a)?,
            wwpn_b: field(&format!("adapters[{at}].wwpn_b"), &adapter.wwpn_b)?,
        })
    });
    Ok(San {
        luns: luns.collect::<Result<_, Status>>()?,
        adapters: adapters.collect::<Result<_, Status>>()?,
    })
}

pub(super) fn describe(spec: &VmSpec) -> Option<wire::San> {
    let san = &spec.boot.pc()?.san;
    let luns = san.luns.iter().map(|lun| wire::SanLun {
        wwid: lun.wwid.to_string(),
        shared: lun.shared,
        reservations: lun.reservations,
    });
    let adapters = san.adapters.iter().map(|adapter| wire::FcAdapter {
        fabric: adapter.fabric.to_string(),
        wwnn: adapter.wwnn.to_string(),
        wwpn_a: adapter.wwpn_a.to_string(),
        wwpn_b: adapter.wwpn_b.to_string(),
    });
    (!san.is_empty()).then(|| wire::San {
        luns: luns.collect(),
        adapters: adapters.collect(),
    })
}

/// Names the active set of port names, if the VM has adapters.
pub(in crate::api::admin) fn active_set(vm: &Vm) -> Option<String> {
    vm.spec.boot.pc()?.san.adapters.first()?;
    let set = match vm.wwpn_set {
        WwpnSet::A => "a",
        WwpnSet::B => "b",
    };
    Some(set.into())
}

/// Warns that a clone or backup lacks the VM's LUNs.
pub(in crate::api::admin) fn copy_warning(vm: &Vm) -> Option<String> {
    let name = &vm.name;
    vm.has_passed_luns()
        .then(|| format!("the pass-through LUNs of {name} are not copied; copy them on the array"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::spec;
    use super::*;

    fn written(san: Value, current: Option<&VmSpec>) -> Result<VmSpec, Status> {
        let spec = json!({"boot": {"disk": {}}, "san": san});
        let mut spec = serde_json::from_value(spec).unwrap();
        complete(&mut spec, current);
        Ok(spec::parse(spec)?.0)
    }

    #[test]
    fn generated_names_last_until_the_adapter_is_removed() {
        let san = json!({"luns": [{"wwid": "0x5001405abcdef012"}], "adapters": [{"fabric": "a"}]});
        let first = written(san.clone(), None).unwrap();
        let shown = describe(&first).unwrap();
        assert_eq!(shown.luns[0].wwid, "naa.5001405abcdef012");
        assert_ne!(shown.adapters[0].wwpn_a, shown.adapters[0].wwpn_b);
        assert_eq!(written(san, Some(&first)).unwrap(), first);
        assert_eq!(describe(&written(json!({}), Some(&first)).unwrap()), None);
    }

    #[test]
    fn errors_name_the_field() {
        let error = written(json!({"luns": [{"wwid": "sda"}]}), None).unwrap_err();
        assert!(error.message().starts_with("san.luns[0].wwid"), "{error}");
        let built_in =
            json!({"boot": {"self-check": {}}, "san": {"luns": [{"wwid": "5001405abcdef012"}]}});
        let error = spec::parse(serde_json::from_value(built_in).unwrap()).unwrap_err();
        assert!(error.message().contains("firmware"), "{error}");
    }
}
