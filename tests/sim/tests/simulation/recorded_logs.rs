//! The logs that releases have recorded replay to the same bytes. `tests/releases/README.md` describes the files.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use cluster_model::replicated::level::BLANK_TEST_DISKS;
use cluster_model::{ClusterState, Command, Envelope, LEVELS, LogIndex, json};
use sim::{MAJORITIES_FROM, World};

/// Together, these seeds use snapshots, rules, changing leases, storage leases and a recovery.
const SEEDS: [u64; 8] = [1, 2, 3, 4, 5, 15, MAJORITIES_FROM, MAJORITIES_FROM + 5];
/// The part of two states that a failure shows around their first difference.
const EXCERPT_BYTES: usize = 300;

/// A log's name, and its entries.
type Log = (String, Vec<(LogIndex, Envelope)>);

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../releases")
}

#[test]
fn recorded_logs_replay_to_identical_states() {
    let releases = fs::read_dir(releases()).unwrap();
    let folders = releases.filter_map(|it| fs::read_dir(it.unwrap().path().join("logs")).ok());
    let files = Vec::from_iter(folders.flatten().map(|it| it.unwrap().path()));
    assert!(!files.is_empty(), "no release has logs");
    let found = Vec::from_iter(files.iter().flat_map(|file| differences(file)));
    assert!(
        found.is_empty(),
        "{} logs replay to another state; gate the change on the open level:\n{}",
        found.len(),
        found[..found.len().min(8)].join("\n")
    );
}

/// Replays the logs of a file, and describes each final state that differs from the recorded one.
fn differences(file: &Path) -> Vec<String> {
    let text = String::from_utf8(zstd::decode_all(File::open(file).unwrap()).unwrap()).unwrap();
    let (mut lines, mut found) = (text.lines(), Vec::new());
    while let Some(log) = lines.next() {
        let (name, entries): Log = json::decode(log.as_bytes()).unwrap();
        let mut state = ClusterState::default();
        for (index, envelope) in &entries {
            state.apply(*index, envelope);
        }
        let recorded = lines.next().expect("a state after each log").as_bytes();
        let replayed = json::encode(&state).unwrap();
        if replayed != recorded {
            let same = replayed.iter().zip(recorded).take_while(|(a, b)| a == b);
            let start = same.count().saturating_sub(EXCERPT_BYTES / 2);
            let [was, is] = [recorded, &replayed[..]]
                .map(|it| String::from_utf8_lossy(&it[start..it.len().min(start + EXCERPT_BYTES)]));
            let file = file.display();
            found.push(format!("{file}, {name}:\n  was {was}\n  is  {is}"));
        }
    }
    found
}

#[test]
#[ignore = "writes fixtures in a checkout of the release: tests/releases/README.md"]
fn write_logs() {
    let release = std::env::var("BATON_RELEASE").expect("BATON_RELEASE names the release");
    let folder = releases().join(release).join("logs");
    fs::create_dir_all(&folder).unwrap();
    for level in LEVELS.oldest..=LEVELS.newest {
        let file = File::create_new(folder.join(format!("simulated-{level}.jsonl.zst"))).unwrap();
        let mut encoder = zstd::Encoder::new(file, 15).unwrap();
        for seed in SEEDS {
            let (log, state) = simulate(seed, level);
            for line in [json::encode(&log), json::encode(&state)] {
                encoder.write_all(&line.unwrap()).unwrap();
                encoder.write_all(b"\n").unwrap();
            }
        }
        encoder.finish().unwrap();
    }
}

/// Runs a history at `level`, and returns the entries that a real leader would have accepted, with their result.
fn simulate(seed: u64, level: u32) -> (Log, ClusterState) {
    let mut world = World::at_level(seed, level, None, false);
    world.run_caught();
    let (mut state, mut entries) = (ClusterState::default(), Vec::new());
    for (index, entry) in (1..).map(LogIndex).zip(&world.truth.log) {
        let Some(mut envelope) = entry.command.as_deref().cloned() else {
            continue;
        };
        match &mut envelope.command {
            Command::RegisterNode { facts, .. } => *facts = facts.clone().at_level(level),
            // Older levels imply this permission.
            Command::CreateVm { spec, .. } => spec.overwrite_disks &= level >= BLANK_TEST_DISKS,
            _ => {}
        }
        if state.may_write(&envelope.command).is_ok() {
            state.apply(index, &envelope);
            entries.push((index, envelope));
        }
    }
    ((format!("seed {seed}"), entries), state)
}
