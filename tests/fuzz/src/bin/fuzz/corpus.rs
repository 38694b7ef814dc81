//! Maintains the corpus in the repository.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use fuzz::target::Target;

use xxhash_rust::xxh3::xxh3_64;

use crate::build::{Programs, crate_dir, output_dir};
use crate::select;

/// The prefix of regression inputs, which are kept regardless of their coverage.
const FOUND: &str = "found-";

/// The longest word of a dictionary; libFuzzer takes 64 bytes.
const WORD_BYTES_MAX: usize = 32;

/// Returns the directory of the committed corpus.
pub fn kept(target: &Target) -> PathBuf {
    crate_dir().join("corpus").join(target.name)
}

/// Returns the directory for a run's new inputs.
pub fn fresh(target: &Target) -> PathBuf {
    output_dir().join("corpus").join(target.name)
}

/// Creates an empty directory, replacing any existing one.
pub fn clear(directory: &Path) -> anyhow::Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory)
            .with_context(|| format!("clearing {}", directory.display()))?;
    }
    fs::create_dir_all(directory).with_context(|| format!("making {}", directory.display()))
}

/// Resets the run's directory to the target's seeds.
pub fn begin(target: &Target) -> anyhow::Result<()> {
    let directory = fresh(target);
    clear(&directory)?;
    for (number, seed) in (target.seeds)().iter().enumerate() {
        fs::write(directory.join(format!("seed-{number:02}")), seed)?;
    }
    Ok(())
}

/// Writes the words of the target's seeds as a dictionary, if there are any; JSON's keys are not found byte by byte.
pub fn dictionary(target: &Target) -> anyhow::Result<Option<PathBuf>> {
    let mut words = BTreeSet::new();
    for seed in (target.seeds)() {
        let text = String::from_utf8_lossy(&seed);
        let quoted = text.split('"').skip(1).step_by(2);
        words.extend(quoted.filter(|word| is_plain(word)).map(str::to_owned));
    }
    let lines: String = words
        .iter()
        .map(|word| format!("\"\\x22{word}\\x22\"\n"))
        .collect();
    if words.is_empty() {
        return Ok(None);
    }
    let directory = output_dir().join("words");
    fs::create_dir_all(&directory)?;
    let path = directory.join(target.name);
    fs::write(&path, lines)?;
    Ok(Some(path))
}

fn is_plain(word: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    (1..=WORD_BYTES_MAX).contains(&word.len()) && word.bytes().all(plain)
}

/// Replaces the committed corpus with a small set that has nearly all of the coverage.
pub fn merge(target: &Target, programs: &Programs) -> anyhow::Result<()> {
    let (kept, fresh) = (kept(target), fresh(target));
    let merged = output_dir().join("merged").join(target.name);
    clear(&merged)?;
    let control = merged.with_extension("control");
    if control.exists() {
        fs::remove_file(&control)?;
    }
    let status = Command::new(programs.of(target))
        // A set-cover merge records each input's full coverage. Hit counts are omitted, because fuzzing rediscovers
        // them within seconds.
        .args(["-set_cover_merge=1", "-use_counters=0"])
        .arg(format!("-merge_control_file={}", control.display()))
        .arg(format!("-max_len={}", target.input_bytes_max))
        .args([&merged, &kept, &fresh])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .context("starting the merge")?;
    ensure!(status.success(), "{}: the merge failed", target.name);
    let chosen = select::choose(&fs::read_to_string(&control)?);
    let chosen = chosen
        .iter()
        .map(fs::read)
        .collect::<Result<Vec<_>, _>>()
        .context("reading what is kept")?;
    for entry in fs::read_dir(&kept)? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with(FOUND) {
            fs::remove_file(entry.path())?;
        }
    }
    for content in chosen {
        fs::write(kept.join(format!("{:016x}", xxh3_64(&content))), content)?;
    }
    Ok(())
}
