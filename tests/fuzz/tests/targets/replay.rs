//! Replays every seed and corpus input.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use fuzz::targets::TARGETS;
use host_util::lock::MutexExt;

/// Counts panics on all threads, because a task's panic does not reach the test's thread.
static PANICS: AtomicUsize = AtomicUsize::new(0);

#[test]
fn corpus_replays_without_a_panic() {
    let _guard = crate::EXCLUSIVE.locked();
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.fetch_add(1, Ordering::SeqCst);
        report(panic);
    }));
    for target in TARGETS {
        for seed in (target.seeds)() {
            target.check(&seed);
            assert_eq!(PANICS.load(Ordering::SeqCst), 0, "{}: a seed", target.name);
        }
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("corpus")
            .join(target.name);
        for entry in std::fs::read_dir(&corpus).unwrap() {
            let path = entry.unwrap().path();
            target.check(&std::fs::read(&path).unwrap());
            assert_eq!(PANICS.load(Ordering::SeqCst), 0, "{}", path.display());
        }
    }
}
