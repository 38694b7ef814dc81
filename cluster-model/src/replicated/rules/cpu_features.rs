//! Describes how CPU features depend on each other, and which ones make up each x86-64 level.

/// The features that the x86-64 psABI adds at levels 2, 3 and 4.
const LEVELS: [&[&str]; 3] = [
    &[
        "cx16", "lahf-lm", "popcnt", "pni", "sse4.1", "sse4.2", "ssse3",
    ],
    &[
        "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "abm", "movbe", "xsave",
    ],
    &["avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"],
];

/// Prefixes of features that need CPUID leaves which only a model can supply.
pub(crate) const MODEL_BOUND: [&str; 4] = ["amx-", "apx", "avx10", "topoext"];

/// The x86-64 level, 1 to 4, of a CPU.
pub(crate) fn x86_64_level(has: impl Fn(&str) -> bool) -> u32 {
    let reached = LEVELS
        .iter()
        .take_while(|level| level.iter().all(|feature| has(feature)));
    reached.fold(1, |level, _| level + 1)
}

/// `feature`, followed by everything that it needs.
pub(crate) fn with_prerequisites(feature: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(feature), |feature| prerequisite(feature))
}

/// Without its prerequisite, either QEMU refuses a feature or the guest cannot use it.
fn prerequisite(feature: &str) -> Option<&'static str> {
    let begins = |prefixes: &[&str]| prefixes.iter().any(|prefix| feature.starts_with(prefix));
    Some(match feature {
        "avx" | "xsaveopt" | "xsavec" | "xsaves" | "xgetbv1" | "xfd" | "mpx" | "pku" => "xsave",
        "avx2" | "fma" | "f16c" | "vaes" | "vpclmulqdq" | "xop" | "fma4" => "avx",
        "avx512f" => "avx2",
        "avx10" => "avx512f",
        "amx-tile" => "xfd",
        "fred" => "lkgs",
        "split-lock-detect" => "core-capability",
        "kvm-asyncpf-int" => "kvm-asyncpf",
        "vmx-xsaves" => "xsaves",
        "vmx-rdrand-exit" => "rdrand",
        "vmx-rdseed-exit" => "rdseed",
        "vmx-rdtscp-exit" => "rdtscp",
        "vmx-invpcid-exit" => "invpcid",
        "vmx-exit-clear-bndcfgs" | "vmx-entry-load-bndcfgs" => "mpx",
        "vmx-enable-user-wait-pause" => "waitpkg",
        "ibrs-all" | "rsba" | "skip-l1dfl-vmentry" | "tsx-ctrl" | "fb-clear" | "rfds-clear" => {
            "arch-capabilities"
        }
        _ if feature.ends_with("-no") && !begins(&["srso", "tsa", "btc", "mcdt"]) => {
            "arch-capabilities"
        }
        _ if begins(&["avx512"]) => "avx512f",
        _ if begins(&["avx10"]) => "avx10",
        _ if begins(&["avx-"]) => "avx2",
        _ if begins(&["amx-"]) => "amx-tile",
        _ => return None,
    })
}
