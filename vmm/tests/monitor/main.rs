//! Integration tests of the monitor, in one binary to save link time.

mod channels;
mod common;
mod confinement;
mod guest;
mod lease;
mod linux;
mod machine;
mod migration;
mod storage;
mod taps;
