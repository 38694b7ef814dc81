//! Builds a private root that contains only the files for name resolution, or those needed to execute a program.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, SFlag, mknod, umask};
use nix::unistd::{chdir, chroot, pivot_root};

/// The configuration of name resolution, copied when the monitor starts.
const NAMES: [&str; 5] = [
    "/etc/hosts",
    "/etc/resolv.conf",
    "/etc/nsswitch.conf",
    "/etc/host.conf",
    "/etc/gai.conf",
];

/// Longer files are truncated.
const FILE_BYTES_MAX: u64 = 256 * 1024;

const NONE: Option<&str> = None;

/// Switches to a read-only root with only [`NAMES`] and `devices`, mounted privately over `folder`. Requires root.
pub(super) fn empty<'a>(folder: &Path, devices: impl Iterator<Item = &'a Path>) -> io::Result<()> {
    let taken: Vec<(&str, Vec<u8>)> = NAMES
        .into_iter()
        .filter_map(|path| Some((path, read(path).ok()?)))
        .collect();
    let plain = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    begin(folder, plain)?;
    std::fs::create_dir(folder.join("etc"))?;
    for (path, bytes) in taken {
        std::fs::write(folder.join(path.trim_start_matches('/')), bytes)?;
    }
    for device in devices {
        bind(folder, device)?;
    }
    enter(folder, plain)
}

/// Switches to a root for a child's program: `readable` is mounted read-only, and `user` owns `devices`. /proc shows
/// only the child's PID namespace, and lets it reopen inherited descriptors by name.
pub(super) fn of_program(
    folder: &Path,
    readable: &[PathBuf],
    (devices, written): (&[&str], Option<&str>),
    sockets: Option<&str>,
    user: Option<u32>,
) -> io::Result<()> {
    let plain = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    let sealed = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    begin(folder, plain)?;
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    for path in readable {
        let place = bind(folder, path)?;
        mount(
            NONE,
            &place,
            NONE,
            MsFlags::MS_REMOUNT | MsFlags::MS_BIND | sealed,
            NONE,
        )?;
    }
    for device in devices {
        // Create a new node, because the host's may be restricted to root or a group.
        let place = place_of(folder, device.as_ref())?;
        mknod(
            &place,
            SFlag::S_IFCHR,
            Mode::S_IRUSR | Mode::S_IWUSR,
            std::fs::metadata(device)?.rdev(),
        )?;
        std::os::unix::fs::chown(&place, user, user)?;
    }
    if let Some(file) = written {
        let place = place_of(folder, file.as_ref())?;
        mount(
            Some("none"),
            place.parent().unwrap_or(folder),
            Some("tmpfs"),
            plain,
            Some("size=1m,mode=755"),
        )?;
        std::fs::write(&place, "")?;
        std::os::unix::fs::chown(&place, user, user)?;
    }
    if let Some(directory) = sockets {
        let place = place_of(folder, directory.as_ref())?;
        std::fs::create_dir(&place)?;
        let (flags, options) = (plain | MsFlags::MS_NODEV, "size=4k,nr_inodes=8,mode=700");
        mount(Some("none"), &place, Some("tmpfs"), flags, Some(options))?;
        std::os::unix::fs::chown(&place, user, user)?;
    }
    let processes = folder.join("proc");
    std::fs::create_dir(&processes)?;
    mount(
        Some("proc"),
        &processes,
        Some("proc"),
        sealed,
        Some("subset=pid"),
    )?;
    enter(folder, plain)
}

/// Enters private namespaces, and mounts an empty file system over `folder`.
fn begin(folder: &Path, plain: MsFlags) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS)?;
    // Keep mounts from propagating to the host.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    Ok(mount(
        Some("none"),
        folder,
        Some("tmpfs"),
        plain,
        Some("size=2m,mode=755"),
    )?)
}

fn place_of(folder: &Path, path: &Path) -> io::Result<PathBuf> {
    let place = folder.join(path.strip_prefix("/").unwrap_or(path));
    std::fs::create_dir_all(place.parent().unwrap_or(folder))?;
    Ok(place)
}

/// Bind-mounts a host file or directory at the same path below `folder`.
fn bind(folder: &Path, path: &Path) -> io::Result<PathBuf> {
    let place = place_of(folder, path)?;
    if path.is_dir() {
        std::fs::create_dir(&place)?
    } else {
        std::fs::write(&place, "")?
    }
    mount(Some(path), &place, NONE, MsFlags::MS_BIND, NONE)?;
    Ok(place)
}

/// Makes `folder` read-only, and the root.
fn enter(folder: &Path, plain: MsFlags) -> io::Result<()> {
    mount(
        NONE,
        folder,
        NONE,
        plain | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY,
        NONE,
    )?;
    chdir(folder)?;
    match pivot_root(".", ".") {
        // The old root is now mounted on top of the new one.
        Ok(()) => umount2(".", MntFlags::MNT_DETACH)?,
        // The kernel's initial root cannot be pivoted, so cover it instead. Leaving the chroot would need capabilities.
        Err(nix::errno::Errno::EINVAL) => {
            mount(Some("."), "/", NONE, MsFlags::MS_MOVE, NONE)?;
            chroot(".")?;
        }
        Err(error) => return Err(error.into()),
    }
    chdir("/")?;
    Ok(())
}

fn read(path: &str) -> io::Result<Vec<u8>> {
    use std::io::Read;
    let mut bytes = Vec::new();
    std::fs::File::open(path)?
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}
