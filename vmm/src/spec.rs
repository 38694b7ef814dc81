//! Reads and validates the machine file ([`proto::machine_file`]).

use std::path::{Path, PathBuf};

use cluster_model::FenceClass;
use cluster_model::SnapshotKind;
use cluster_model::ids::{SnapshotId, Token};
use cluster_model::replicated::limits::{self, VmDimensions};
use cluster_model::replicated::state::OnIsolation;
use cluster_model::storage::snapshots::SNAPSHOTS_MAX;
use migration_core::Ticket;
use monitor_core::config::{self, MonitorConfig};
use proto::machine_file::ReadMachineFileError;
pub use proto::machine_file::{
    Confinement, Incoming, MachineDisk, MachineFile, MachineImage, MachineNic, Measure,
};
use storage_disk::disk::DiskSpec;
use storage_disk::relay::Relay;
use storage_disk::tls::ClientTls;
use storage_disk::volume::{DiskPath, VolumeAddress};

/// The largest machine file that is read.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The bytes of a migration's ticket.
const TICKET_BYTES: usize = size_of::<Ticket>();

/// The most addresses that a memory stream is accepted on.
const LISTEN_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
pub enum SpecError {
    #[error("cannot read the machine file {}: {source}", path.display())]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("the machine file {} is {source}", path.display())]
    Unreadable {
        path: PathBuf,
        source: ReadMachineFileError,
    },
    #[error("invalid `{field}` in the machine file: {problem}")]
    Field { field: String, problem: String },
}

fn field(field: impl Into<String>, problem: impl Into<String>) -> SpecError {
    SpecError::Field {
        field: field.into(),
        problem: problem.into(),
    }
}

/// A snapshot of a disk.
#[derive(Clone, Debug)]
pub struct SnapshotSpec {
    pub id: SnapshotId,
    pub keeps: SnapshotKind,
    pub disk: DiskSpec,
}

/// A machine file whose every value is known to be usable.
#[derive(Clone, Debug)]
pub struct ValidatedSpec {
    file: MachineFile,
    disks: Vec<DiskSpec>,
    snapshots: Vec<Vec<SnapshotSpec>>,
    macs: Vec<[u8; 6]>,
    ticket: Option<Ticket>,
}

impl ValidatedSpec {
    /// Reads and checks a file.
    pub fn read(path: &Path) -> Result<ValidatedSpec, SpecError> {
        use std::io::Read;
        let error = |source| SpecError::Read {
            path: path.into(),
            source,
        };
        let mut text = Vec::new();
        let file = std::fs::File::open(path).map_err(error)?;
        file.take(FILE_BYTES_MAX)
            .read_to_end(&mut text)
            .map_err(error)?;
        let file = MachineFile::from_json(&text).map_err(|source| SpecError::Unreadable {
            path: path.into(),
            source,
        })?;
        ValidatedSpec::new(file)
    }

    /// Checks a file's contents.
    pub fn new(file: MachineFile) -> Result<ValidatedSpec, SpecError> {
        if file.token == Token::NONE || file.token.0 >= Token::LIMIT {
            return Err(field(
                "token",
                format!("{} is not a valid fencing token", file.token),
            ));
        }
        limits::check(&VmDimensions {
            memory_mib: file.memory_mib,
            vcpus: file.vcpus,
            boot: &file.boot,
            disk_bytes: file.disks.iter().map(|disk| disk.size_bytes),
            nics: file.nics.len(),
        })
        .map_err(|error| field(error.field, error.problem))?;
        for (number, disk) in file.disks.iter().enumerate() {
            let options = (disk.serial.as_deref(), disk.read_only);
            limits::check_disk_options(&file.boot, number, disk.bus, options)
                .map_err(|error| field(error.field, error.problem))?;
        }
        let disks = file
            .disks
            .iter()
            .enumerate()
            .map(|(index, disk)| check_disk(&file, index, disk))
            .collect::<Result<Vec<DiskSpec>, _>>()?;
        let snapshots = file.disks.iter().zip(&disks).enumerate();
        let snapshots = snapshots
            .map(|(index, (recorded, disk))| check_snapshots(index, recorded, disk))
            .collect::<Result<_, _>>()?;
        let macs = file
            .nics
            .iter()
            .enumerate()
            .map(|(index, nic)| {
                check_tap(index, &nic.tap)?;
                limits::parse_mac(&nic.mac).ok_or_else(|| {
                    field(
                        format!("nics[{index}].mac"),
                        "expected a unicast address in the form aa:bb:cc:dd:ee:ff",
                    )
                })
            })
            .collect::<Result<_, _>>()?;
        let ticket = file.incoming.as_ref().map(check_incoming).transpose()?;
        Ok(ValidatedSpec {
            file,
            disks,
            snapshots,
            macs,
            ticket,
        })
    }

    pub fn file(&self) -> &MachineFile {
        &self.file
    }

    /// Returns the parameters for opening each disk.
    pub fn disks(&self) -> &[DiskSpec] {
        &self.disks
    }

    /// Returns the read-only files that the VM needs at startup.
    pub fn images(&self) -> impl Iterator<Item = &MachineImage> {
        let qemu = self.file.qemu.iter();
        let own = qemu.flat_map(|qemu| qemu.firmware.iter().chain(&qemu.memory));
        own.chain(&self.file.wishes.cdroms)
    }

    /// Returns the parameters for opening an image.
    pub fn image(&self, image: &MachineImage) -> Result<DiskSpec, SpecError> {
        // A read-only file needs no fencing.
        let reader = MachineFile {
            token: image.token,
            on_isolation: OnIsolation::Freeze,
            incoming: None,
            ..self.file.clone()
        };
        check_disk(&reader, 0, &image.file)
    }

    /// Returns the parameters for opening the image and the block map of a disk, if it is backed.
    pub(crate) fn backing(&self, index: usize) -> Result<Option<[DiskSpec; 2]>, SpecError> {
        let backing = self
            .file
            .disks
            .get(index)
            .and_then(|it| it.backing.as_deref());
        let Some((backing, disk)) = backing.zip(self.disks.get(index)) else {
            return Ok(None);
        };
        let map: Result<DiskPath, _> = backing.map.parse();
        let map =
            map.map_err(|error| field(format!("disks[{index}].backing"), format!("{error}")))?;
        let map = disk.snapshot(map, disk.token);
        Ok(Some([self.image(&backing.image)?, map]))
    }

    /// Returns the parameters for opening a hot-added or moved disk under `token`.
    pub(crate) fn later_disk(
        &self,
        disk: &MachineDisk,
        token: Token,
    ) -> Result<DiskSpec, SpecError> {
        Ok(DiskSpec {
            token,
            arrives: false,
            ..check_disk(&self.file, 0, disk)?
        })
    }

    /// The snapshots of each disk.
    pub fn snapshots(&self) -> &[Vec<SnapshotSpec>] {
        &self.snapshots
    }

    /// The MAC address of each network interface.
    pub fn macs(&self) -> &[[u8; 6]] {
        &self.macs
    }

    /// Returns the hypervisor-independent part of the configuration.
    pub fn monitor_config(&self) -> MonitorConfig {
        let incoming = self.file.incoming.as_ref().zip(self.ticket);
        MonitorConfig {
            vm: self.file.vm_id,
            vm_name: self.file.vm_name.clone(),
            token: self.file.token,
            on_reboot: self.file.on_reboot,
            wishes: self.file.wishes.wishes,
            incoming: incoming.map(|(incoming, ticket)| config::Incoming {
                migration: incoming.migration_id,
                source_migration: incoming
                    .source_migration_id
                    .unwrap_or(incoming.migration_id),
                ticket,
                listen: incoming.listen.clone(),
            }),
        }
    }

    /// Returns whether this monitor is a migration's destination.
    pub fn is_incoming(&self) -> bool {
        self.file.incoming.is_some()
    }
}

fn check_disk(file: &MachineFile, index: usize, disk: &MachineDisk) -> Result<DiskSpec, SpecError> {
    let name = |part: &str| format!("disks[{index}].{part}");
    let volume: VolumeAddress = disk
        .volume
        .parse()
        .map_err(|error| field(name("volume"), format!("{error}")))?;
    let path: DiskPath = disk
        .path
        .parse()
        .map_err(|error| field(name("path"), format!("{error}")))?;
    let enforced = FenceClass::parse(&disk.fence_class).is_some_and(FenceClass::stores_tokens);
    if FenceClass::parse(&disk.fence_class).is_none() {
        return Err(field(
            name("fence_class"),
            "use gid-token, smb-session, rbd-blocklist, scsi-pr, time or none",
        ));
    }
    if file.on_isolation == OnIsolation::RunUntilFenced && !enforced {
        return Err(field(
            "on_isolation",
            format!(
                "run-until-fenced needs storage that enforces fencing; disk {index} has class {}",
                disk.fence_class
            ),
        ));
    }
    if file.node_uid == disk.broker_uid {
        return Err(field(
            "node_uid",
            format!(
                "{} owns the disk files, so the server would not fence it",
                file.node_uid
            ),
        ));
    }
    let tls = ClientTls::of_volume(&volume, &disk.tls_ca)
        .map_err(|error| field(name("tls_ca"), error.to_string()))?;
    let relay = disk.relay.as_ref().map(|relay| {
        Relay::parse(&relay.address, &relay.certificate, &relay.ticket)
            .map_err(|error| field(name("relay"), error.to_string()))
    });
    Ok(DiskSpec {
        tls,
        relay: relay.transpose()?,
        // Without the limit, opening the disk notices a larger file.
        size_bytes_max: if disk.exact_size {
            u64::MAX
        } else {
            disk.size_bytes
        },
        arrives: file.incoming.is_some(),
        ..DiskSpec::new(volume, path, file.node_uid, file.token)
    })
}

fn check_snapshots(
    index: usize,
    recorded: &MachineDisk,
    disk: &DiskSpec,
) -> Result<Vec<SnapshotSpec>, SpecError> {
    if recorded.snapshots.len() > SNAPSHOTS_MAX {
        return Err(field(
            format!("disks[{index}].snapshots"),
            format!("at most {SNAPSHOTS_MAX} are allowed"),
        ));
    }
    let snapshots = recorded.snapshots.iter().map(|snapshot| {
        let path = snapshot
            .path
            .parse()
            .map_err(|error| field(format!("disks[{index}].snapshots.path"), format!("{error}")))?;
        Ok(SnapshotSpec {
            id: snapshot.id,
            keeps: snapshot.keeps,
            disk: disk.snapshot(path, disk.token),
        })
    });
    snapshots.collect()
}

fn check_tap(index: usize, tap: &str) -> Result<(), SpecError> {
    /// IFNAMSIZ with its closing zero.
    const NAME_BYTES_MAX: usize = 15;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    if tap.is_empty() || tap.len() > NAME_BYTES_MAX || !tap.bytes().all(plain) {
        return Err(field(
            format!("nics[{index}].tap"),
            "expected a tap device name of at most 15 bytes",
        ));
    }
    Ok(())
}

fn check_incoming(incoming: &Incoming) -> Result<Ticket, SpecError> {
    if incoming.listen.is_empty() || incoming.listen.len() > LISTEN_MAX {
        return Err(field(
            "incoming.listen",
            format!("expected 1 to {LISTEN_MAX} addresses"),
        ));
    }
    hex::decode(&incoming.ticket)
        .ok()
        .and_then(|bytes| Ticket::try_from(bytes.as_slice()).ok())
        .ok_or_else(|| {
            field(
                "incoming.ticket",
                format!("expected {TICKET_BYTES} bytes in hexadecimal"),
            )
        })
}

#[cfg(test)]
mod tests;
