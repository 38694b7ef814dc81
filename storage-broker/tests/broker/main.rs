//! The storage integration tests, in one binary so that they are linked only once.

mod common;
mod late;

mod allocation;
mod conformance;
mod daemon_directory;
mod devices;
mod export;
mod fence_embedded;
mod fence_embedded_tls;
mod file_versions;
mod ganesha;
mod late_calls;
mod relay;
mod restores;
mod serve_nfs;
