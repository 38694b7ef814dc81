//! Tests of the simulation. Small samples run by default; `cargo xtask sim --tests` runs all tests, optimized.

mod histories;
mod lun;
mod matrix;
mod recorded_logs;
mod storage_leases;
mod two_logs;
