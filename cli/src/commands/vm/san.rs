//! Parses and formats the options for pass-through LUNs and virtual Fibre Channel adapters.

use cluster_model::replicated::state::{Wwid, Wwn};
use proto::admin::{FcAdapter, San, SanLun, VmSpec};

use super::devices::boolean;
use crate::client::CliError;
use crate::value_error::ValueError;

const HEADING: &str = "Pass-through LUNs (QEMU guests)";

/// The options that `vm create` and `vm set` share.
#[derive(Debug, Default, clap::Args)]
pub(super) struct SanArgs {
    /// Pass a LUN through as a SCSI device. `shared` lets other VMs have it too, and `reservations`
    /// allows persistent reservations. Can be repeated. Needs the role admin.
    #[arg(long, help_heading = HEADING, value_name = "WWID[,shared][,reservations]", value_parser = lun)]
    lun: Vec<SanLun>,
    /// Reach the LUNs through a virtual Fibre Channel port in this fabric. Its names are generated,
    /// unless you add wwnn=, wwpn-a= and wwpn-b=. Can be repeated. Needs the role admin.
    #[arg(long, help_heading = HEADING, value_name = "FABRIC[,OPTION…]", value_parser = adapter)]
    fc_adapter: Vec<FcAdapter>,
}

/// The options of `vm set`.
#[derive(Debug, Default, clap::Args)]
pub(super) struct SanChanges {
    #[command(flatten)]
    added: SanArgs,
    /// Detach a pass-through LUN. Its data stays.
    #[arg(long, help_heading = HEADING, value_name = "WWID")]
    remove_lun: Vec<Wwid>,
    /// Remove the virtual Fibre Channel adapter in this fabric, and forget its names.
    #[arg(long, help_heading = HEADING, value_name = "FABRIC")]
    remove_fc_adapter: Vec<String>,
}

impl SanArgs {
    pub(super) fn are_given(&self) -> bool {
        !self.lun.is_empty() || !self.fc_adapter.is_empty()
    }

    /// Adds the LUNs and adapters, or replaces those that the VM already has.
    pub(super) fn apply(&self, spec: &mut VmSpec) {
        for lun in &self.lun {
            let luns = &mut spec.san.get_or_insert_default().luns;
            put(luns, lun, |it| &it.wwid);
        }
        for adapter in &self.fc_adapter {
            let adapters = &mut spec.san.get_or_insert_default().adapters;
            put(adapters, adapter, |it| &it.fabric);
        }
    }
}

impl SanChanges {
    pub(super) fn apply(&self, spec: &mut VmSpec) -> Result<(), CliError> {
        for wwid in &self.remove_lun {
            let luns = &mut spec.san.get_or_insert_default().luns;
            remove(luns, ("LUN", &wwid.to_string()), |it| &it.wwid)?;
        }
        for fabric in &self.remove_fc_adapter {
            let adapters = &mut spec.san.get_or_insert_default().adapters;
            remove(adapters, ("adapter in fabric", fabric), |it| &it.fabric)?;
        }
        self.added.apply(spec);
        Ok(())
    }
}

fn put<T: Clone>(all: &mut Vec<T>, new: &T, key: fn(&T) -> &String) {
    match all.iter_mut().find(|it| key(it) == key(new)) {
        Some(known) => *known = new.clone(),
        None => all.push(new.clone()),
    }
}

fn remove<T>(
    all: &mut Vec<T>,
    (kind, name): (&str, &str),
    key: fn(&T) -> &String,
) -> Result<(), CliError> {
    let missing = || {
        CliError::Local(format!(
            "the VM has no {kind} {name}; see: clusterctl vm show"
        ))
    };
    let at = all.iter().position(|it| key(it) == name);
    all.remove(at.ok_or_else(missing)?);
    Ok(())
}

fn lun(text: &str) -> Result<SanLun, ValueError> {
    let mut parts = text.split(',');
    let mut lun = SanLun {
        wwid: parts
            .next()
            .unwrap_or_default()
            .parse::<Wwid>()?
            .to_string(),
        ..SanLun::default()
    };
    for part in parts {
        match part.split_once('=').unwrap_or((part, "true")) {
            ("shared", word) => lun.shared = boolean(word)?,
            ("reservations", word) => lun.reservations = boolean(word)?,
            _ => return Err(ValueError::Expected("the option shared or reservations")),
        }
    }
    Ok(lun)
}

fn adapter(text: &str) -> Result<FcAdapter, ValueError> {
    let mut parts = text.split(',');
    let mut adapter = FcAdapter {
        fabric: parts.next().unwrap_or_default().into(),
        ..FcAdapter::default()
    };
    for part in parts {
        let (field, name) = match part.split_once('=') {
            Some(("wwnn", name)) => (&mut adapter.wwnn, name),
            Some(("wwpn-a", name)) => (&mut adapter.wwpn_a, name),
            Some(("wwpn-b", name)) => (&mut adapter.wwpn_b, name),
            _ => return Err(ValueError::Expected("the option wwnn=, wwpn-a= or wwpn-b=")),
        };
        *field = name.parse::<Wwn>()?.to_string();
    }
    Ok(adapter)
}

fn describe_lun(lun: &SanLun) -> String {
    let access = if lun.shared { "shared" } else { "exclusive" };
    let reservations = if lun.reservations {
        ", reservations"
    } else {
        ""
    };
    format!("{access}{reservations}")
}

/// Returns a name and a value for each item that a list of changes compares.
pub(super) fn fields(san: &San) -> impl Iterator<Item = (String, String)> + '_ {
    let luns = (san.luns.iter()).map(|lun| (format!("lun {}", lun.wwid), describe_lun(lun)));
    luns.chain(san.adapters.iter().flat_map(|it| {
        let names = [
            ("wwnn", &it.wwnn),
            ("wwpn-a", &it.wwpn_a),
            ("wwpn-b", &it.wwpn_b),
        ];
        names.map(|(field, name)| (format!("fabric {} {field}", it.fabric), name.clone()))
    }))
}

/// Returns the lines of `vm show`.
pub(super) fn lines(san: &San, active_set: &str) -> Vec<String> {
    let lun = |lun: &SanLun| format!("lun          {} {}", lun.wwid, describe_lun(lun));
    let mut lines: Vec<String> = san.luns.iter().map(lun).collect();
    if !lines.is_empty() {
        lines.push("             not in snapshots, backups or clones; fence class none".into());
    }
    for adapter in &san.adapters {
        lines.push(format!(
            "fc adapter   fabric {}, WWNN {}",
            adapter.fabric, adapter.wwnn
        ));
        for (set, wwpn) in [("a", &adapter.wwpn_a), ("b", &adapter.wwpn_b)] {
            let active = if set == active_set { " (active)" } else { "" };
            lines.push(format!("             WWPN {set} {wwpn}{active}"));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lun_is_replaced_and_removed_under_any_spelling() {
        let mut spec = VmSpec::default();
        for text in [
            "0x5001405abcdef012",
            "35001405abcdef012,shared,reservations",
        ] {
            let added = SanArgs {
                lun: vec![lun(text).unwrap()],
                fc_adapter: vec![adapter("a,wwpn-b=3000000000000002").unwrap()],
            };
            added.apply(&mut spec);
        }
        let shown = lines(spec.san.as_ref().unwrap(), "b");
        assert_eq!(shown.len(), 5);
        assert!(shown[0].ends_with("naa.5001405abcdef012 shared, reservations"));
        assert!(shown[4].ends_with("30:00:00:00:00:00:00:02 (active)"));
        let removal = SanChanges {
            remove_lun: vec!["5001405abcdef012".parse().unwrap()],
            ..SanChanges::default()
        };
        assert!(removal.apply(&mut spec).is_ok());
        assert!(removal.apply(&mut spec).is_err());
    }
}
