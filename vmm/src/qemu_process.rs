//! Starts a VM's QEMU, swtpm and qemu-pr-helper while this process is still privileged, and releases them after it has confined itself.
//!
//! ```text
//!  started ─► confines itself ─► reports the result ─► waits ···· firmware and NVRAM are read ···► executes its program
//! ```
//! The children inherit sockets and in-memory files, and open none of the VM's files themselves.

mod arguments;
mod compute;
mod cpu_argument;
mod cpu_models;
mod devices;
mod firmware;
pub mod installed;
mod luns;
mod not_installed;
pub mod probe;
mod process;
pub mod qmp;
pub(crate) mod secure_boot;
mod seed;
mod slots;
mod sockets;
mod tsc;

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use cluster_model::replicated::state::{Bus, Firmware, QemuConfig};
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use proto::machine_file::{MachineFile, MachineNic, MachineQemu};

use self::arguments::{CommandLine, Inherited, InheritedTap};
pub(crate) use self::compute::{AddedDevice, ComputeLayout};
pub use self::cpu_argument::cpu_model;
pub(crate) use self::devices::{DeviceModels, device_id, tap_mode};
pub use self::installed::Flash;
use self::installed::{NotInstalled, VSOCK};
pub use self::process::Process;
pub use self::sockets::{MigrationDialer, MigrationListener};
pub(crate) use self::tsc::has_tsc_scaling;
use crate::confine::child::{ConfinedChild, Launch, SOCKETS, USER_FAULTS};
use crate::disk_server::socket_pair;
use crate::spec::ValidatedSpec;
use crate::tap::{FrameDeadline, PluggedTap};

/// swtpm's state file in its private root, in a directory that its AppArmor profile allows.
const TPM_STATE: &str = "/tmp/tpm";

const VHOST_NET: &str = "/dev/vhost-net";

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    NotInstalled(#[from] NotInstalled),
    #[error("cannot start QEMU: {0}")]
    Host(#[from] io::Error),
    /// An older `clusterd` wrote the machine file.
    #[error(
        "the machine file does not specify a QEMU: install `clusterd` and `vmm` from the same release"
    )]
    NotNamed,
    /// The bridge would drop the largest frames of the guest.
    #[error(
        "the VM's NIC has MTU {needed}, but bridge {bridge} has MTU {found}: raise it on the uplink, then run `ip link set {bridge} mtu {needed}`"
    )]
    Mtu {
        bridge: String,
        needed: u16,
        found: u16,
    },
}

impl StartError {
    /// Checks that a NIC's bridge carries its largest frames.
    pub(crate) fn check_mtu(nic: &MachineNic, tap: &PluggedTap) -> Result<(), StartError> {
        match nic.mtu.filter(|needed| *needed > tap.mtu()) {
            None => Ok(()),
            Some(needed) => Err(StartError::Mtu {
                bridge: nic.bridge.clone(),
                needed,
                found: tap.mtu(),
            }),
        }
    }
}

/// Opens a vhost-net device for each queue of a tap, or none. Without them QEMU moves the packets itself; the guest sees the
/// same device.
pub(crate) fn open_vhost(
    file: &MachineFile,
    nic: &MachineNic,
    tap: &PluggedTap,
) -> io::Result<Vec<File>> {
    let open = |_| File::options().read(true).write(true).open(VHOST_NET);
    let models = file.boot.pc().map(|pc| DeviceModels::of(file, pc));
    if models.is_some_and(|models| models.can_use_vhost(nic)) {
        tap.queues().map(open).collect()
    } else {
        Ok(Vec::new())
    }
}

/// A confined QEMU that has not executed yet, and the monitor's ends of its connections.
#[derive(Debug)]
pub struct PreparedQemu {
    pub process: Process,
    /// Releases the child, and then carries its error output.
    pub waiting: ConfinedChild,
    /// The guest-visible options, which must be equal on a migration's destination. Excludes pluggable devices.
    pub hardware: Vec<String>,
    pub qmp: UnixStream,
    pub serial: UnixStream,
    /// The guest agent's port.
    pub agent: UnixStream,
    /// Each disk's number and NBD connection.
    pub disks: Vec<(usize, UnixStream)>,
    /// Each CD's NBD connection.
    pub cdroms: Vec<UnixStream>,
    /// The NBD connection for the UEFI variables.
    pub variables: Option<UnixStream>,
    /// The file from which QEMU will read the firmware's code.
    pub code: File,
    /// The host's UEFI firmware, unless the VM has its own image.
    pub flash: Option<Flash>,
    pub tpm: Option<PreparedTpm>,
    /// The taps, which QEMU has also inherited.
    pub taps: Vec<PluggedTap>,
    /// For outgoing migrations with several connections; `None` unless QEMU is fully isolated.
    pub listener: Option<MigrationListener>,
    /// The same for its incoming migration.
    pub dialer: Option<MigrationDialer>,
    /// Whether it can open /dev/userfaultfd, for an incoming post-copy migration.
    pub has_user_faults: bool,
}

/// A confined swtpm that has not executed yet.
#[derive(Debug)]
pub struct PreparedTpm {
    /// Releases the child, and then carries its error output.
    pub waiting: ConfinedChild,
    /// swtpm's state file.
    pub state: File,
    /// The control channel to swtpm.
    pub swtpm: UnixStream,
    /// The connection that QEMU uses as swtpm's control channel.
    pub qemu: UnixStream,
}

/// Descriptors that stay open until the next child has inherited them.
#[derive(Default)]
struct InheritedFds(Vec<OwnedFd>);

impl InheritedFds {
    fn lend(&mut self, file: impl AsFd) -> io::Result<RawFd> {
        let copy = file.as_fd().try_clone_to_owned()?;
        fcntl(&copy, FcntlArg::F_SETFD(FdFlag::empty()))?;
        let number = copy.as_raw_fd();
        self.0.push(copy);
        Ok(number)
    }

    /// Creates a connection, and returns this end and the child's descriptor number.
    fn pair(&mut self) -> io::Result<(UnixStream, RawFd)> {
        let (near, far) = UnixStream::pair()?;
        Ok((near, self.lend(far)?))
    }
}

/// Starts QEMU if the VM boots from disk. `folder` is the monitor's directory.
pub fn prepare(
    spec: &ValidatedSpec,
    folder: &Path,
    taps: &mut Vec<PluggedTap>,
) -> Result<Option<PreparedQemu>, StartError> {
    let file = spec.file();
    let Some(pc) = file.boot.pc().filter(|_| !file.exported) else {
        return Ok(None);
    };
    let qemu = file.qemu.as_ref().ok_or(StartError::NotNamed)?;
    for (nic, tap) in file.nics.iter().zip(taps.iter()) {
        StartError::check_mtu(nic, tap)?;
    }
    if qemu.kvm {
        tsc::probe_scaling();
    }
    Starter {
        spec,
        pc,
        qemu,
        folder,
    }
    .start(std::mem::take(taps))
    .map(Some)
}

struct Starter<'s> {
    spec: &'s ValidatedSpec,
    pc: &'s QemuConfig,
    qemu: &'s MachineQemu,
    folder: &'s Path,
}

impl Starter<'_> {
    fn start(&self, mut taps: Vec<PluggedTap>) -> Result<PreparedQemu, StartError> {
        let (file, pc) = (self.spec.file(), self.pc);
        let program = installed::qemu(&self.qemu.program)?;
        let is_uefi = pc.firmware != Firmware::Bios;
        let flash = (is_uefi && self.qemu.firmware.is_none())
            .then(|| firmware::load(pc))
            .transpose()?;
        // Start swtpm first, or it would inherit QEMU's descriptors too.
        let (tpm, far_tpm) = pc.tpm.then(|| self.start_tpm()).transpose()?.unzip();
        let mut lent = InheritedFds::default();
        let (qmp, serial, agent) = (lent.pair()?, lent.pair()?, lent.pair()?);
        let (variables, far_variables) = is_uefi.then(|| lent.pair()).transpose()?.unzip();
        let seen = (0..file.disks.len()).filter(|number| file.disks[*number].bus != Bus::Nvram);
        let (disks, far_disks): (Vec<_>, _) = seen
            .clone()
            .map(|_| socket_pair().and_then(|(near, far)| Ok((near, lent.lend(far)?))))
            .collect::<io::Result<_>>()?;
        let (cdroms, far_cdroms) = file
            .wishes
            .cdroms
            .iter()
            .map(|_| lent.pair())
            .collect::<io::Result<_>>()?;
        let code = self.in_memory(c"firmware", &[])?;
        let vsock = pc
            .vsock
            .then(|| File::options().read(true).write(true).open(VSOCK))
            .transpose();
        let vsock = vsock.map_err(|_| NotInstalled::Vsock)?;
        let luns =
            luns::open_all(&pc.san.luns, &self.qemu.lun_devices).map_err(io::Error::other)?;
        let inherited = Inherited {
            qmp: qmp.1,
            serial: serial.1,
            agent: agent.1,
            code: lent.lend(&code)?,
            variables: far_variables,
            disks: far_disks,
            cdroms: far_cdroms,
            taps: (taps.iter_mut().zip(&file.nics))
                .map(|(tap, nic)| self.lend_tap(&mut lent, tap, nic))
                .collect::<Result<_, _>>()?,
            seed: self.seed()?.map(|seed| lent.lend(seed)).transpose()?,
            tpm: far_tpm.map(|far| lent.lend(far)).transpose()?,
            vsock: vsock.map(|device| lent.lend(device)).transpose()?,
            luns: (luns.iter())
                .map(|paths| paths.iter().map(|path| lent.lend(&path.file)).collect())
                .collect::<Result<_, _>>()?,
        };
        let CommandLine {
            arguments,
            hardware,
        } = CommandLine::of(file, pc, self.qemu, &inherited);
        let user_faults = file.incoming.as_ref().is_some_and(|it| it.post_copy)
            && File::options()
                .read(true)
                .write(true)
                .open(USER_FAULTS)
                .is_ok();
        let (pid, mut waiting) = Launch {
            kvm: self.qemu.kvm,
            user_faults,
            sockets: true,
            attributes: luns.iter().flatten().map(|it| it.segment_limit()).collect(),
            ..self.launch(program, arguments)
        }
        .spawn("qemu")?;
        let sockets = process::last_child_path(&format!("root{SOCKETS}"));
        let sockets = sockets.filter(|_| waiting.is_isolated()).map(PathBuf::from);
        let process = Process::last_child(pid);
        // The helper must not inherit QEMU's descriptors.
        drop(lent);
        if pc.san.luns.iter().any(|lun| lun.reservations) {
            let helper = self.start_reservation_helper(sockets.as_deref())?;
            waiting.reservation_helper = Some(Box::new(helper));
        }
        let listen = |directory| MigrationListener::open(directory, file.confinement.uid);
        let incoming = sockets.as_deref().filter(|_| file.incoming.is_some());
        Ok(PreparedQemu {
            listener: sockets.as_deref().map(listen).transpose()?,
            dialer: incoming.map(MigrationDialer::prepare).transpose()?,
            has_user_faults: user_faults && (waiting.has_root() || file.confinement.uid.is_none()),
            process,
            waiting,
            hardware,
            qmp: qmp.0,
            serial: serial.0,
            agent: agent.0,
            disks: seen.zip(disks).collect(),
            cdroms,
            variables,
            code,
            flash,
            tpm,
            taps,
        })
    }

    fn lend_tap(
        &self,
        lent: &mut InheritedFds,
        tap: &mut PluggedTap,
        nic: &MachineNic,
    ) -> io::Result<InheritedTap> {
        tap.deadline = FrameDeadline::attach(tap.name()).ok();
        let vhost = open_vhost(self.spec.file(), nic, tap);
        tap.vhost_error = vhost.as_ref().err().map(ToString::to_string);
        let vhost = vhost.unwrap_or_default();
        Ok(InheritedTap {
            queues: (tap.queues().map(|queue| lent.lend(queue))).collect::<Result<_, _>>()?,
            vhost: (vhost.iter().map(|device| lent.lend(device))).collect::<Result<_, _>>()?,
        })
    }

    /// Starts swtpm, and also returns QEMU's end of the control channel.
    fn start_tpm(&self) -> Result<(PreparedTpm, UnixStream), StartError> {
        let mut lent = InheritedFds::default();
        let nameless = self.in_memory(c"tpm", &[])?;
        let ((swtpm, far), link) = (lent.pair()?, lent.lend(&nameless)?);
        let line = format!("socket --tpm2 --ctrl type=unixio,clientfd={far} --tpmstate");
        let arguments = line.split(' ').map(str::to_owned).collect();
        let launch = Launch {
            written: Some(TPM_STATE.into()),
            ..self.launch(installed::swtpm()?, arguments)
        };
        let (_, mut waiting) = launch.spawn("swtpm")?;
        // Newer versions of swtpm do not follow a link to their state, so use a named file if there is a private root.
        let named =
            process::last_child_path(&format!("root{TPM_STATE}")).filter(|_| waiting.has_root());
        let (state, path) =
            match named.map(|path| File::options().read(true).write(true).open(path)) {
                Some(Ok(named)) => (named, TPM_STATE.to_owned()),
                _ => (nameless, format!("/proc/self/fd/{link}")),
            };
        waiting.last_argument = format!("backend-uri=file://{path}");
        let (qemu, far) = UnixStream::pair()?;
        Ok((
            PreparedTpm {
                waiting,
                state,
                swtpm,
                qemu,
            },
            far,
        ))
    }

    /// Starts qemu-pr-helper, which listens in QEMU's directory for `sockets`. The kernel accepts reservation commands
    /// only with CAP_SYS_RAWIO, which QEMU must not have.
    fn start_reservation_helper(&self, sockets: Option<&Path>) -> io::Result<ConfinedChild> {
        let unconfined = "reservations need a sandboxed QEMU; see: clusterctl node check";
        let sockets = sockets.ok_or_else(|| io::Error::other(unconfined))?;
        let listener = sockets::listen_for_reservations(sockets, self.spec.file().confinement.uid)?;
        let mut lent = InheritedFds::default();
        let launch = Launch {
            reservations: Some(lent.lend(listener)?),
            ..self.launch(installed::reservation_helper()?, Vec::new())
        };
        Ok(launch.spawn("qemu-pr-helper")?.1)
    }

    fn launch(&self, program: PathBuf, arguments: Vec<String>) -> Launch {
        Launch {
            program,
            arguments,
            kvm: false,
            written: None,
            user_faults: false,
            sockets: false,
            attributes: Vec::new(),
            reservations: None,
            uid: self.spec.file().confinement.uid,
            folder: self.folder.to_owned(),
        }
    }

    /// Builds the cloud-init seed disk.
    fn seed(&self) -> io::Result<Option<File>> {
        let (file, Some(config)) = (self.spec.file(), &self.pc.cloud_init) else {
            return Ok(None);
        };
        let disk = seed::disk(config, &arguments::identity(file), &file.vm_name)?;
        self.in_memory(c"cloud-init", &disk).map(Some)
    }

    /// Creates an anonymous file that the VM's user owns.
    fn in_memory(&self, name: &CStr, content: &[u8]) -> io::Result<File> {
        let mut file = File::from(memfd_create(name, MFdFlags::MFD_CLOEXEC)?);
        file.write_all(content)?;
        let user = self.spec.file().confinement.uid;
        std::os::unix::fs::fchown(&file, user, user)?;
        Ok(file)
    }
}
