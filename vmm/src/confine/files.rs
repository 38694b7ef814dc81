//! Uses Landlock to deny all file access except reads for name resolution (Documentation/userspace-api/landlock.rst).

use std::path::Path;

use landlock::{
    ABI, Access, AccessFs, CompatLevel, Compatible, LandlockStatus, PathBeneath, PathFd, Ruleset,
    RulesetAttr, RulesetCreatedAttr, RulesetError, RulesetStatus, Scope,
};

/// The configuration of name resolution.
const READABLE: [&str; 6] = [
    "/etc/hosts",
    "/etc/resolv.conf",
    "/etc/nsswitch.conf",
    "/etc/host.conf",
    "/etc/gai.conf",
    "/run/systemd/resolve",
];
/// The locations of the C library's name resolution modules.
const LIBRARIES: [&str; 4] = ["/lib", "/lib64", "/usr/lib", "/etc/ld.so.cache"];

/// The requested Landlock ABI. An older kernel enforces the subset that it supports.
const NEWEST: ABI = ABI::V6;

#[derive(Debug, thiserror::Error)]
pub(super) enum FilesError {
    #[error(
        "Landlock is missing from this kernel or not enabled (`lsm=` on the kernel command line)"
    )]
    Absent,
    #[error(transparent)]
    Rules(#[from] RulesetError),
}

/// Denies file access except to `READABLE`, `devices` and, without an `empty_root`, the libraries. With `has_child`,
/// only seccomp restricts signals: the monitor must be able to stop that child, which is outside its Landlock domain.
pub(super) fn restrict<'a>(
    empty_root: bool,
    has_child: bool,
    devices: impl Iterator<Item = &'a Path>,
) -> Result<String, FilesError> {
    let mut scope = Scope::from_all(NEWEST);
    if has_child {
        scope.remove(Scope::Signal);
    }
    let mut rules = Ruleset::default()
        .set_compatibility(CompatLevel::BestEffort)
        .handle_access(AccessFs::from_all(NEWEST))?
        .scope(scope)?
        .create()?;
    let libraries: &[&str] = if empty_root { &[] } else { &LIBRARIES };
    for path in READABLE.iter().chain(libraries) {
        // Missing ones need no rule.
        if let Ok(place) = PathFd::new(path) {
            rules = rules.add_rule(PathBeneath::new(
                place,
                AccessFs::ReadFile | AccessFs::ReadDir,
            ))?;
        }
    }
    for device in devices {
        if let Ok(device) = PathFd::new(device) {
            let use_it = AccessFs::ReadFile | AccessFs::WriteFile | AccessFs::IoctlDev;
            rules = rules.add_rule(PathBeneath::new(device, use_it))?;
        }
    }
    let status = rules.restrict_self()?;
    let abi = match status.landlock {
        LandlockStatus::Available { effective_abi, .. } => {
            format!("ABI {}", effective_abi as i32)
        }
        _ => String::new(),
    };
    match status.ruleset {
        RulesetStatus::NotEnforced => Err(FilesError::Absent),
        RulesetStatus::PartiallyEnforced => Ok(format!(
            "only name resolution files, within the limits of this kernel's Landlock {abi}"
        )),
        RulesetStatus::FullyEnforced => {
            Ok("only name resolution files; no signals to other processes or access to their abstract sockets".into())
        }
    }
}

/// Restricts a program that is about to be executed to reading `readable`, using `devices`, and creating sockets in
/// `sockets`.
pub(super) fn restrict_program(
    readable: &[std::path::PathBuf],
    devices: &[&str],
    sockets: Option<&str>,
) -> Result<(), FilesError> {
    let use_it = AccessFs::ReadFile | AccessFs::WriteFile | AccessFs::Truncate | AccessFs::IoctlDev;
    let status = Ruleset::default()
        .set_compatibility(CompatLevel::BestEffort)
        .handle_access(AccessFs::from_all(NEWEST))?
        .scope(Scope::from_all(NEWEST))?
        .create()?
        .add_rules(landlock::path_beneath_rules(
            readable,
            AccessFs::from_read(NEWEST),
        ))?
        .add_rules(landlock::path_beneath_rules(devices, use_it))?
        .add_rules(landlock::path_beneath_rules(
            sockets,
            AccessFs::MakeSock | AccessFs::RemoveFile,
        ))?
        .restrict_self()?;
    match status.ruleset {
        RulesetStatus::NotEnforced => Err(FilesError::Absent),
        RulesetStatus::PartiallyEnforced | RulesetStatus::FullyEnforced => Ok(()),
    }
}
