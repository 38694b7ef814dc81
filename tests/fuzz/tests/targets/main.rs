//! Runs the fuzz targets without libFuzzer.

mod bound;
mod replay;

use std::sync::Mutex;

/// Serializes the tests, because allocations and panics are counted for the whole process.
static EXCLUSIVE: Mutex<()> = Mutex::new(());
