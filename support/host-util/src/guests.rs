//! Detects KVM. Without it, simple guests such as the test guest can run in user mode, inside their monitor's process.

use std::fs::File;

/// If this variable is not empty, guests run in user mode. Only for testing: such a guest is not isolated from its
/// monitor.
pub const USER_MODE: &str = "BATON_USER_MODE";

/// Whether guests are to run in user mode here.
pub fn in_user_mode() -> bool {
    std::env::var_os(USER_MODE).is_some_and(|value| !value.is_empty())
}

/// Opens /dev/kvm, to check that this user can.
pub fn kvm() -> std::io::Result<File> {
    File::options().read(true).write(true).open("/dev/kvm")
}
