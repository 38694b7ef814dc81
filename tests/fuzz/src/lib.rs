//! Fuzz targets. Any external input must be decoded without a panic and within a memory limit.
//!
//! | Path | Contents |
//! |---|---|
//! | `src/targets` | One module per decoder, with its seeds and limit |
//! | `bins` | A libFuzzer program per target, in a separate workspace with coverage instrumentation |
//! | `corpus` | Inputs with unique coverage, and every input that found a bug |
//! | `src/bin/fuzz` | Builds and runs the programs |
//!
//! `cargo test -p fuzz` replays the corpus without libFuzzer.

pub mod backend;
pub mod cluster;
pub mod devices;
pub mod file;
pub mod guest;
pub mod input;
pub mod json;
pub mod memory;
pub mod runtime;
pub mod socket;
mod source;
pub mod target;
pub mod targets;
