//! Finds the host's address width, and the flags that a cluster below level 4 adds to a CPU model.

use cluster_model::replicated::state::CpuExtras;

/// Mitigation controls and immunities that depend on microcode or stepping, so that named models omit them.
const INTEL_FLAGS: &str = "spec-ctrl stibp ssbd md-clear flush-l1d bhi-ctrl arch-capabilities rdctl-no ibrs-all ssb-no mds-no \
    pschange-mc-no tsx-ctrl taa-no sbdr-ssdp-no fbsdp-no psdp-no fb-clear bhi-no pbrsb-no gds-no rfds-no rfds-clear";
/// KVM also emulates some of Intel's flags on AMD hosts. They are left out, because guests do not expect them there.
const AMD_FLAGS: &str =
    "ibpb ibrs amd-stibp amd-ssbd virt-ssbd amd-no-ssb amd-psfd sbpb ibpb-brtype srso-no";

/// Four-level nested paging maps no more, whatever the CPU reports.
const PHYS_BITS_MAX: u8 = 48;

/// Whether `/proc/cpuinfo` describes a CPU from AMD or Hygon.
pub(super) fn is_amd(cpuinfo: &str) -> bool {
    matches!(
        first_word(cpuinfo, "vendor_id"),
        Some("AuthenticAMD" | "HygonGenuine")
    )
}

fn first_word<'t>(cpuinfo: &'t str, key: &str) -> Option<&'t str> {
    let line = cpuinfo.lines().find(|line| line.starts_with(key))?;
    line.split_once(':')?.1.split_whitespace().next()
}

/// Derives the host's extras from the `features` of QEMU's `max` model under KVM, and from `/proc/cpuinfo`.
pub(super) fn extras(features: &[String], cpuinfo: &str) -> CpuExtras {
    let wanted = if is_amd(cpuinfo) {
        AMD_FLAGS
    } else {
        INTEL_FLAGS
    };
    let wanted = wanted.split_whitespace().map(str::to_owned);
    let phys_bits = first_word(cpuinfo, "address sizes").and_then(|bits| bits.parse::<u8>().ok());
    CpuExtras {
        flags: wanted.filter(|flag| features.contains(flag)).collect(),
        phys_bits: phys_bits.unwrap_or(0).min(PHYS_BITS_MAX),
        ..CpuExtras::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
