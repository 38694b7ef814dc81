//! Records a chaos run's faults and requests as JSON lines, for diagnosing a failure.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Mutex;
use std::time::{SystemTime, UNIX_EPOCH};

use host_util::lock::MutexExt;

use serde_json::json;

/// The run's timeline; counts what it writes by kind.
pub struct Timeline {
    inner: Mutex<Inner>,
}

struct Inner {
    file: File,
    counts: BTreeMap<String, u64>,
}

impl Timeline {
    pub fn create(folder: &Path) -> std::io::Result<Timeline> {
        let file = File::create(folder.join("timeline.jsonl"))?;
        Ok(Timeline {
            inner: Mutex::new(Inner {
                file,
                counts: BTreeMap::new(),
            }),
        })
    }

    pub fn note(&self, kind: &str, detail: impl std::fmt::Display) {
        let at_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| since.as_millis() as u64);
        let line = json!({ "at_ms": at_ms, "kind": kind, "detail": detail.to_string() });
        let mut inner = self.inner.locked();
        *inner.counts.entry(kind.to_owned()).or_default() += 1;
        if let Err(error) = writeln!(inner.file, "{line}") {
            eprintln!("the timeline cannot be written: {error}");
        }
    }

    /// Returns the number of entries of each kind.
    pub fn counts(&self) -> BTreeMap<String, u64> {
        let inner = self.inner.locked();
        inner.counts.clone()
    }
}
