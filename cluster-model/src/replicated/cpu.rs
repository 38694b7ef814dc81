//! Represents the CPU features that a guest may see, and computes the features common to several nodes.
//!
//! A guest reads its CPU features once at boot and uses them until it stops. It is therefore offered only features
//! that all possible destinations have, and migrates only to nodes that have them. Names follow /proc/cpuinfo
//! (`arch/x86/include/asm/cpufeatures.h`). Leaves follow Intel's SDM, volume 2, CPUID, and AMD's APM, volume 3,
//! appendix E.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Selects the CPU features that a guest sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CpuModel {
    /// The features common to all possible owners, so that the VM can migrate between them.
    #[default]
    Common,
    /// All features of the starting node. The VM can migrate only to nodes that have them.
    Host,
}

impl CpuModel {
    /// Whether this is the default, which is not serialized because older nodes lack the field.
    pub fn is_usual(&self) -> bool {
        *self == CpuModel::default()
    }
}

/// A register of CPUID's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Register {
    Eax,
    Ebx,
    Ecx,
    Edx,
}

/// A register of a leaf whose bits are features.
#[derive(Debug)]
pub struct Word {
    /// The leaf, and its sub-leaf.
    pub leaf: (u32, u32),
    pub register: Register,
    /// Bits that compatibility checks ignore: they mirror guest settings, give performance hints, or report an absence.
    /// Older kernels omit some of them on the same CPU.
    pub idle: u32,
    names: &'static [(u32, &'static str)],
}

const fn word(leaf: (u32, u32), register: Register, names: &'static [(u32, &'static str)]) -> Word {
    let idle = match (leaf, register) {
        // OSXSAVE.
        ((1, 0), Register::Ecx) => 1 << 27,
        // APIC; HTT, which says how many processors there are.
        ((1, 0), Register::Edx) => 1 << 9 | 1 << 28,
        // FDP_EXCPTN_ONLY, ERMS, ZERO_FCS_FDS.
        ((7, 0), Register::Ebx) => 1 << 6 | 1 << 9 | 1 << 13,
        // OSPKE.
        ((7, 0), Register::Ecx) => 1 << 4,
        // FSRM; FLUSH_L1D, which only hypervisors use.
        ((7, 0), Register::Edx) => 1 << 4 | 1 << 28,
        // FZRM, FSRS, FSRC.
        ((7, 1), Register::Eax) => 0b111 << 10,
        // IBRS_ALWAYS_ON, STIBP_ALWAYS_ON, IBRS_PREFERRED, IBRS_SAME_MODE, SSB_NO, BTC_NO, IBPB_RET.
        ((0x8000_0008, 0), Register::Ebx) => 0b1111 << 16 | 1 << 26 | 1 << 29 | 1 << 30,
        _ => 0,
    };
    Word {
        leaf,
        register,
        idle,
        names,
    }
}

/// The words, in the order in which records have them. From level 3 on `IA32_ARCH_CAPABILITIES` follows them.
pub const WORDS: &[Word] = &[
    word(
        (1, 0),
        Register::Ecx,
        &[
            (0, "pni"),
            (1, "pclmulqdq"),
            (9, "ssse3"),
            (12, "fma"),
            (13, "cx16"),
            (17, "pcid"),
            (19, "sse4_1"),
            (20, "sse4_2"),
            (21, "x2apic"),
            (22, "movbe"),
            (23, "popcnt"),
            (25, "aes"),
            (26, "xsave"),
            (28, "avx"),
            (29, "f16c"),
            (30, "rdrand"),
        ],
    ),
    word((1, 0), Register::Edx, &[(19, "clflush"), (26, "sse2")]),
    word(
        (7, 0),
        Register::Ebx,
        &[
            (0, "fsgsbase"),
            (3, "bmi1"),
            (5, "avx2"),
            (7, "smep"),
            (8, "bmi2"),
            (10, "invpcid"),
            (16, "avx512f"),
            (17, "avx512dq"),
            (18, "rdseed"),
            (19, "adx"),
            (20, "smap"),
            (21, "avx512ifma"),
            (23, "clflushopt"),
            (24, "clwb"),
            (28, "avx512cd"),
            (29, "sha_ni"),
            (30, "avx512bw"),
            (31, "avx512vl"),
        ],
    ),
    word(
        (7, 0),
        Register::Ecx,
        &[
            (1, "avx512vbmi"),
            (2, "umip"),
            (3, "pku"),
            (6, "avx512_vbmi2"),
            (8, "gfni"),
            (9, "vaes"),
            (10, "vpclmulqdq"),
            (11, "avx512_vnni"),
            (12, "avx512_bitalg"),
            (14, "avx512_vpopcntdq"),
            (16, "la57"),
            (22, "rdpid"),
        ],
    ),
    word(
        (7, 0),
        Register::Edx,
        &[
            (10, "md_clear"),
            (14, "serialize"),
            (23, "avx512_fp16"),
            (26, "spec_ctrl"),
            (27, "intel_stibp"),
            (29, "arch_capabilities"),
            (31, "spec_ctrl_ssbd"),
        ],
    ),
    word(
        (7, 1),
        Register::Eax,
        &[(4, "avx_vnni"), (5, "avx512_bf16")],
    ),
    word(
        (7, 1),
        Register::Edx,
        &[
            (4, "avx_vnni_int8"),
            (5, "avx_ne_convert"),
            (10, "avx_vnni_int16"),
        ],
    ),
    word(
        (0xd, 1),
        Register::Eax,
        &[(0, "xsaveopt"), (1, "xsavec"), (3, "xsaves")],
    ),
    word(
        (0x8000_0001, 0),
        Register::Ecx,
        &[
            (5, "abm"),
            (6, "sse4a"),
            (8, "3dnowprefetch"),
            (11, "xop"),
            (16, "fma4"),
        ],
    ),
    word(
        (0x8000_0001, 0),
        Register::Edx,
        &[(20, "nx"), (26, "pdpe1gb"), (27, "rdtscp")],
    ),
    word(
        (0x8000_0008, 0),
        Register::Ebx,
        &[
            (0, "clzero"),
            (9, "wbnoinvd"),
            (12, "ibpb"),
            (14, "ibrs"),
            (15, "stibp"),
        ],
    ),
    // Kinds of registers that XSAVE saves for the guest's programs, and for its kernel.
    word(
        STATES,
        Register::Eax,
        &[
            (2, "AVX registers"),
            (5, "AVX-512 masks"),
            (6, "AVX-512 registers 0 to 15"),
            (7, "AVX-512 registers 16 to 31"),
            (9, "protection keys' register"),
        ],
    ),
    word((STATES.0, 1), Register::Ecx, &[]),
];

/// The leaf that says which registers XSAVE saves.
pub const STATES: (u32, u32) = (0xd, 0);

/// Leaf 1, ECX: Intel VT-x.
pub const VMX: u32 = 1 << 5;
/// Leaf 0x80000001, ECX: AMD-V.
const SVM: u32 = 1 << 2;

/// RSBA and RRSBA in `IA32_ARCH_CAPABILITIES` report a weakness, where the other bits report an immunity or a control. They
/// are stored inverted, so that the baseline of several hosts is still a bitwise AND.
const ARCH_WEAKNESSES: u32 = 1 << 2 | 1 << 19;

/// The parser's limit, above the word count of any level.
const WORDS_MAX: usize = 64;
/// Hexadecimal digits of a word.
const DIGITS: usize = 8;

/// A set of CPU features, which is *unknown* until reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CpuFeatures(Vec<u32>);

/// A malformed feature string.
#[derive(Debug, thiserror::Error)]
#[error("CPU features must be at most {WORDS_MAX} words of {DIGITS} hexadecimal digits")]
pub struct InvalidCpuFeatures;

impl CpuFeatures {
    /// Builds the set by calling `register` for each of [`WORDS`].
    pub fn read(register: impl FnMut(&'static Word) -> u32) -> CpuFeatures {
        CpuFeatures(WORDS.iter().map(register).collect())
    }

    /// Whether no features have been reported.
    pub fn is_unknown(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns each word with its bits, which are zero if an older record lacks the word.
    pub fn words(&self) -> impl Iterator<Item = (&'static Word, u32)> + '_ {
        let bits = self.0.iter().copied().chain(std::iter::repeat(0));
        WORDS.iter().zip(bits)
    }

    /// The low half of the MSR `IA32_ARCH_CAPABILITIES`, if it is recorded.
    pub fn arch_capabilities(&self) -> Option<u32> {
        self.0.get(WORDS.len()).map(|bits| bits ^ ARCH_WEAKNESSES)
    }

    /// Records or removes that MSR.
    #[must_use]
    pub fn with_arch_capabilities(mut self, value: Option<u32>) -> CpuFeatures {
        if self.0.len() >= WORDS.len() {
            self.0.truncate(WORDS.len());
            self.0.extend(value.map(|bits| bits ^ ARCH_WEAKNESSES));
        }
        self
    }

    /// Removes VMX and SVM: the built-in VMM does not migrate the state of nested guests.
    #[must_use]
    pub fn without_nesting(mut self) -> CpuFeatures {
        for (word, bits) in WORDS.iter().zip(&mut self.0) {
            match (word.leaf, word.register) {
                ((1, 0), Register::Ecx) => *bits &= !VMX,
                ((0x8000_0001, 0), Register::Ecx) => *bits &= !SVM,
                _ => {}
            }
        }
        self
    }

    /// Intersects two sets, ignoring an unknown one.
    #[must_use]
    pub fn common(self, other: &CpuFeatures) -> CpuFeatures {
        if self.is_unknown() {
            return other.clone();
        }
        if other.is_unknown() {
            return self;
        }
        let both = self.0.iter().zip(&other.0);
        CpuFeatures(both.map(|(one, other)| one & other).collect())
    }

    /// Names the features that `host` lacks. Returns none if either set is unknown.
    pub fn missing_on(&self, host: &CpuFeatures) -> Vec<String> {
        if self.is_unknown() || host.is_unknown() {
            return Vec::new();
        }
        let of_word = |((word, required), (_, there)): ((&'static Word, u32), (_, u32))| {
            let missing = required & !there & !word.idle;
            let bits = (0..u32::BITS).filter(move |bit| missing & 1 << bit != 0);
            bits.map(|bit| word.name(bit))
        };
        let capabilities = self.0.get(WORDS.len()).zip(host.0.get(WORDS.len()));
        let capabilities = capabilities.map_or(0, |(required, there)| required & !there);
        let capabilities =
            (capabilities != 0).then(|| format!("ARCH_CAPABILITIES bits {capabilities:#x}"));
        self.words()
            .zip(host.words())
            .flat_map(of_word)
            .chain(capabilities)
            .collect()
    }
}

impl Word {
    fn name(&self, bit: u32) -> String {
        let known = self.names.iter().find(|(at, _)| *at == bit);
        known.map_or_else(
            || {
                let (leaf, part) = self.leaf;
                format!("CPUID {leaf:#x}.{part} {:?} bit {bit}", self.register)
            },
            |(_, name)| (*name).to_owned(),
        )
    }
}

impl fmt::Display for CpuFeatures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|word| write!(f, "{word:08x}"))
    }
}

impl From<CpuFeatures> for String {
    fn from(features: CpuFeatures) -> String {
        features.to_string()
    }
}

impl TryFrom<String> for CpuFeatures {
    type Error = InvalidCpuFeatures;

    fn try_from(text: String) -> Result<CpuFeatures, InvalidCpuFeatures> {
        let whole = text.len().is_multiple_of(DIGITS) && text.len() <= WORDS_MAX * DIGITS;
        // `from_str_radix` takes a sign.
        if !whole || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(InvalidCpuFeatures);
        }
        let words = text.as_bytes().chunks(DIGITS).map(|digits| {
            let digits = std::str::from_utf8(digits).map_err(|_| InvalidCpuFeatures)?;
            u32::from_str_radix(digits, 16).map_err(|_| InvalidCpuFeatures)
        });
        Ok(CpuFeatures(words.collect::<Result<_, _>>()?))
    }
}

#[cfg(test)]
mod tests;
