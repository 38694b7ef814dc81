//! The harness for end-to-end tests and benchmarks, which run clusters of real processes.

pub mod availability;
pub mod bad_input;
pub mod beacon;
pub mod chaos;
pub mod cluster;
pub mod counter;
pub mod ctl;
pub mod cutover;
pub mod figures;
pub mod full_lun;
mod guest_files;
pub mod invariants;
pub mod knfsd;
pub mod lab;
pub mod lifecycle;
pub mod limit_bench;
pub mod linux;
pub mod loopback;
pub mod measure;
pub mod network_lab;
pub mod pair;
pub mod pc;
pub mod qemu;
pub mod scrape;
pub mod storage_bench;
pub mod sync_latency;
pub mod tiny;
pub mod wire;
pub mod writer;

/// Whether KVM is available; reports a skip if not. The self-checking guest does not need KVM.
pub fn kvm_or_skip(test: &str) -> bool {
    match host_util::guests::kvm() {
        Ok(_) => true,
        Err(error) => {
            host_util::skip!(test, "/dev/kvm cannot be opened ({error})");
            false
        }
    }
}

/// Whether tests that need root and installed packages are enabled; reports a skip if not.
pub fn all_or_skip(test: &str) -> bool {
    let root = nix::unistd::geteuid().is_root();
    let asked = std::env::var_os("BATON_TEST_ALL").is_some();
    if asked && root {
        return true;
    }
    host_util::skip!(
        test,
        "needs root and installed packages; run as root: cargo xtask test --all"
    );
    false
}
