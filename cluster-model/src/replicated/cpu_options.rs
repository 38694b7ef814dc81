//! Parses and formats an administrator's CPU choices: feature flags and cluster baselines.
//!
//! The log stores their canonical text, so the parsers may accept more spellings but never fewer.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// More than the difference between any two CPUs.
const FLAGS_MAX: usize = 200;
/// QEMU's longest feature name has 37 characters.
const NAME_BYTES_MAX: usize = 64;

/// Names in `/proc/cpuinfo` and libvirt that differ from QEMU's by more than underscores.
const ALIASES: [(&str, &str); 11] = [
    ("sse3", "pni"),
    ("sse4-1", "sse4.1"),
    ("sse4-2", "sse4.2"),
    ("pclmuldq", "pclmulqdq"),
    ("aes-ni", "aes"),
    ("avx512", "avx512f"),
    ("avx512-vnni", "avx512vnni"),
    ("avx512-vbmi2", "avx512vbmi2"),
    ("avx512-bitalg", "avx512bitalg"),
    ("cr8-legacy", "cr8legacy"),
    ("tsc-deadline-timer", "tsc-deadline"),
];

/// An invalid list of CPU flags or an invalid baseline.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CpuSyntaxError {
    /// A word is not a flag.
    #[error("invalid CPU flag {0:?}: expected +FEATURE or -FEATURE, such as +pcid,-avx512f")]
    Flag(String),
    /// A feature has both signs.
    #[error("the CPU feature {0} is both added and removed")]
    Conflict(String),
    /// The list is too long.
    #[error("more than {FLAGS_MAX} CPU flags")]
    TooMany,
    /// The first word of a baseline is not a name.
    #[error("invalid CPU model {0:?}: expected auto or a QEMU model, such as EPYC-Rome-v4")]
    Model(String),
    /// The address width is out of range.
    #[error("phys-bits must be 36 to 48")]
    AddressBits,
}

/// Features to add (`true`) or remove, written as `+pcid,-avx512f`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CpuFlags(pub(crate) BTreeMap<String, bool>);

/// The CPU of VMs that choose no model, written as `EPYC-Rome-v4,+pcid,phys-bits=43`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CpuBaseline {
    /// `None` is written as `auto`, and selects the features that the hosts share.
    pub(crate) model: Option<String>,
    pub(crate) flags: CpuFlags,
    pub(crate) phys_bits: Option<u8>,
}

/// Whether `text` is safe as a model or feature name on QEMU's command line.
pub(super) fn is_cpu_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|letter: char| letter.is_whitespace() || ",;".contains(letter));
    words.filter(|word| !word.is_empty())
}

fn excerpt(word: &str) -> String {
    word.chars().take(NAME_BYTES_MAX).collect()
}

impl CpuFlags {
    /// The features that are added, or those that are removed.
    pub(crate) fn signed(&self, added: bool) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter_map(move |(name, on)| (*on == added).then_some(name.as_str()))
    }

    fn parse_word(&mut self, word: &str) -> Result<(), CpuSyntaxError> {
        let flag = word.to_ascii_lowercase().replace('_', "-");
        let removed = flag.strip_prefix('-').or(flag.strip_suffix("=off"));
        let name = removed
            .or(flag.strip_prefix('+'))
            .or(flag.strip_suffix("=on"))
            .unwrap_or(&flag);
        if !is_cpu_name(name) {
            return Err(CpuSyntaxError::Flag(excerpt(word)));
        }
        let alias = ALIASES.iter().find(|(alias, _)| *alias == name);
        let name = alias.map_or(name, |(_, name)| name);
        if self.0.insert(name.to_owned(), removed.is_none()) == Some(removed.is_some()) {
            return Err(CpuSyntaxError::Conflict(name.to_owned()));
        }
        if self.0.len() > FLAGS_MAX {
            Err(CpuSyntaxError::TooMany)
        } else {
            Ok(())
        }
    }
}

impl FromStr for CpuFlags {
    type Err = CpuSyntaxError;

    fn from_str(text: &str) -> Result<CpuFlags, CpuSyntaxError> {
        let mut flags = CpuFlags::default();
        words(text).try_for_each(|word| flags.parse_word(word))?;
        Ok(flags)
    }
}

impl fmt::Display for CpuFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let added = self.signed(true).map(|name| format!("+{name}"));
        let removed = self.signed(false).map(|name| format!("-{name}"));
        f.write_str(&added.chain(removed).collect::<Vec<_>>().join(","))
    }
}

impl FromStr for CpuBaseline {
    type Err = CpuSyntaxError;

    fn from_str(text: &str) -> Result<CpuBaseline, CpuSyntaxError> {
        let mut words = words(text).peekable();
        let model = words.next_if(|word| !word.starts_with(['+', '-']) && !word.contains('='));
        let model = model.filter(|model| !model.eq_ignore_ascii_case("auto"));
        // Without a version, QEMU selects the first.
        let model = model.map(|model| {
            if model.to_ascii_lowercase().contains("-v") {
                model.to_owned()
            } else {
                format!("{model}-v1")
            }
        });
        if let Some(model) = model.as_ref().filter(|model| !is_cpu_name(model)) {
            return Err(CpuSyntaxError::Model(excerpt(model)));
        }
        let mut baseline = CpuBaseline {
            model,
            ..CpuBaseline::default()
        };
        for word in words {
            match word.strip_prefix("phys-bits=").map(str::parse) {
                Some(Ok(bits @ 36..=48)) => baseline.phys_bits = Some(bits),
                Some(_) => return Err(CpuSyntaxError::AddressBits),
                None => baseline.flags.parse_word(word)?,
            }
        }
        Ok(baseline)
    }
}

impl fmt::Display for CpuBaseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.model.as_deref().unwrap_or("auto"))?;
        if !self.flags.0.is_empty() {
            write!(f, ",{}", self.flags)?;
        }
        self.phys_bits
            .map_or(Ok(()), |bits| write!(f, ",phys-bits={bits}"))
    }
}

macro_rules! stored_as_text {
    ($($name:ty),*) => {$(
        impl TryFrom<String> for $name {
            type Error = CpuSyntaxError;

            fn try_from(text: String) -> Result<$name, CpuSyntaxError> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> String {
                value.to_string()
            }
        }
    )*};
}

stored_as_text!(CpuFlags, CpuBaseline);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_spellings_have_one_canonical_form() {
        for (typed, canonical) in [
            ("", "auto"),
            ("-AVX512; +md_clear", "auto,+md-clear,-avx512f"),
            (
                " EPYC, sse4_2=off,pcid=on, aes,\r\n",
                "EPYC-v1,+aes,+pcid,-sse4.2",
            ),
            ("Auto phys-bits=43", "auto,phys-bits=43"),
        ] {
            let baseline: CpuBaseline = typed.parse().unwrap();
            assert_eq!(baseline.to_string(), canonical);
            assert_eq!(canonical.parse(), Ok(baseline));
        }
    }

    #[test]
    fn invalid_text_is_refused() {
        let many: String = (0..=FLAGS_MAX)
            .map(|number| format!("+f{number},"))
            .collect();
        for typed in [
            "+",
            "--avx",
            "+avx=off",
            "+avx,-avx",
            "vendor=x",
            "a/b",
            "phys-bits=64",
            &"x".repeat(63),
            &many,
        ] {
            assert!(typed.parse::<CpuBaseline>().is_err(), "{typed}");
        }
    }
}
