//! Ranks QEMU's CPU models, and finds what the host can add to them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cluster_model::replicated::state::CpuExtras;

/// Mitigation controls and immunities that depend on microcode or stepping, so that named models omit them.
const INTEL_FLAGS: &str = "spec-ctrl stibp ssbd md-clear flush-l1d bhi-ctrl arch-capabilities rdctl-no ibrs-all ssb-no mds-no \
    pschange-mc-no tsx-ctrl taa-no sbdr-ssdp-no fbsdp-no psdp-no fb-clear bhi-no pbrsb-no gds-no rfds-no rfds-clear";
/// KVM also emulates some of Intel's flags on AMD hosts. They are left out, because guests do not expect them there.
const AMD_FLAGS: &str =
    "ibpb ibrs amd-stibp amd-ssbd virt-ssbd amd-no-ssb amd-psfd sbpb ibpb-brtype srso-no";

/// Four-level nested paging maps no more, whatever the CPU reports.
const PHYS_BITS_MAX: u8 = 48;

/// Sorts models, given with their feature counts, best first: the richest family, and within it the highest version. Later
/// versions add mitigations and drop vulnerable features, so their own counts can be lower.
pub(super) fn ranked(mut models: Vec<(String, usize)>) -> Vec<String> {
    let split = |name: &str| {
        let (family, version) = name.rsplit_once("-v").unwrap_or((name, ""));
        (family.to_owned(), version.parse::<u8>().ok())
    };
    let mut richest = BTreeMap::new();
    for (name, count) in &models {
        let most = richest.entry(split(name).0).or_insert(0);
        *most = usize::max(*most, *count);
    }
    models.sort_by_cached_key(|(name, _)| {
        let (family, version) = split(name);
        (Reverse(richest[&family]), family, Reverse(version))
    });
    models.into_iter().map(|(name, _)| name).collect()
}

/// Derives the host's extras from the `features` of QEMU's `max` model under KVM, and from `/proc/cpuinfo`.
pub(super) fn extras(features: &[String], cpuinfo: &str) -> CpuExtras {
    let first_word = |key: &str| {
        let line = cpuinfo.lines().find(|line| line.starts_with(key))?;
        line.split_once(':')?.1.split_whitespace().next()
    };
    let wanted = match first_word("vendor_id") {
        Some("AuthenticAMD" | "HygonGenuine") => AMD_FLAGS,
        _ => INTEL_FLAGS,
    };
    let wanted = wanted.split_whitespace().map(str::to_owned);
    let phys_bits = first_word("address sizes").and_then(|bits| bits.parse::<u8>().ok());
    CpuExtras {
        flags: wanted.filter(|flag| features.contains(flag)).collect(),
        phys_bits: phys_bits.unwrap_or(0).min(PHYS_BITS_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_version_of_the_richest_family_is_best() {
        let models = [
            ("Broadwell-v4", 70),
            ("Skylake-Server-v1", 71),
            ("Skylake-Server-v2", 71),
            ("Skylake-Server-v3", 69),
        ];
        assert_eq!(
            ranked(models.map(|(name, count)| (name.to_owned(), count)).into()),
            [
                "Skylake-Server-v3",
                "Skylake-Server-v2",
                "Skylake-Server-v1",
                "Broadwell-v4"
            ]
        );
    }

    #[test]
    fn a_host_offers_the_mitigation_flags_of_its_vendor() {
        let features = ["avx", "md-clear", "amd-ssbd"].map(str::to_owned);
        for (vendor, bits, flag, expected) in [
            ("GenuineIntel", 46, "md-clear", 46),
            ("AuthenticAMD", 52, "amd-ssbd", 48),
        ] {
            let cpuinfo = format!(
                "vendor_id\t: {vendor}\naddress sizes\t: {bits} bits physical, 57 bits virtual\n"
            );
            let extras = extras(&features, &cpuinfo);
            assert_eq!(Vec::from_iter(extras.flags), [flag]);
            assert_eq!(extras.phys_bits, expected);
        }
    }
}
