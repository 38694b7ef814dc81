//! Detects KVM. Without it, simple guests such as the test guest can run in user mode, inside their monitor's process.

use std::fs::File;

/// Set to anything but nothing, guests run in user mode. It is for trials: nothing keeps such a guest from its monitor.
pub const USER_MODE: &str = "BATON_USER_MODE";

/// Whether guests are to run in user mode here.
pub fn in_user_mode() -> bool {
    std::env::var_os(USER_MODE).is_some_and(|value| !value.is_empty())
}

/// Opens KVM, to see whether it is there for this user.
///
/// # Errors
/// What the host says.
pub fn kvm() -> std::io::Result<File> {
    File::options().read(true).write(true).open("/dev/kvm")
}
