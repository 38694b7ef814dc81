//! Turns the waiting child processes into a VM that is ready for its run permit.
//!
//! ```text
//!  open disks ─► read firmware and NVRAM ─► release swtpm and QEMU ─► QMP greeting ─► load a snapshot's memory ─► gate closed
//! ```
//! A VM that starts here is built after its claim, and reads its NVRAM. An incoming VM reads nothing, because everything arrives in
//! QEMU's stream.

use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::replicated::limits::FIRMWARE_BYTES_MAX;
use cluster_model::replicated::state::{Bus, OnIsolation};
use futures::future::try_join_all;
use migration_core::HostError;
use monitor_core::hypervisor::{Disk, Hypervisor};
use monitor_core::monitor::{EventChannels, Monitor};

use super::agent::Agent;
use super::cdroms::{Cdroms, Medium, open_medium};
use super::compatibility::Compatibility;
use super::consoles::{self, StderrLog, on_runtime};
use super::disks::Disks;
use super::exports::serve;
use super::guest::{OutcomeReporter, QemuGuest, blocking};
use super::guest_services::GuestServices;
use super::hot_add::HotAdd;
use super::hotplug::Devices;
use super::links::{Link, Links};
use super::tpm::Tpm;
use super::{QemuDriver, VIEWERS_MAX, saved_memory};
use crate::build_error::BuildError;
use crate::builtin::machine::AssembleError;
use crate::console::Console;
use crate::disk_server::{DiskThread, RequestGate};
use crate::disks::{VolumeFiles, open_copies, open_disks_on};
use crate::gate::{Gate, OnLapse};
use crate::handles::Handles;
use crate::nvram::{Nvram, Part, VariableFlash};
use crate::qemu_process::secure_boot::Certificate;
use crate::qemu_process::{Flash, PreparedQemu, PreparedTpm, StartError, has_tsc_scaling};
use crate::spec::{MachineImage, Measure, ValidatedSpec};

/// The delay before UEFI variables are saved, because they change in bursts of hundreds of writes.
const SAVED_AFTER: Duration = Duration::from_millis(100);

/// Connects a waiting QEMU to its disks and firmware, and starts its monitor.
pub async fn start(
    spec: &ValidatedSpec,
    qemu: PreparedQemu,
    handles: Handles,
    measures: Vec<Measure>,
) -> Result<Arc<Monitor>, BuildError> {
    let events = EventChannels::default();
    let driver = build(spec, qemu, handles, measures, &events).await;
    let driver = Arc::new(driver.map_err(BuildError::Pc)?);
    Ok(Monitor::start(spec.monitor_config(), driver, events)?)
}

async fn build(
    spec: &ValidatedSpec,
    mut qemu: PreparedQemu,
    handles: Handles,
    mut measures: Vec<Measure>,
    events: &EventChannels,
) -> Result<QemuDriver, HostError> {
    let file = spec.file();
    let named = file.qemu.as_ref().ok_or(StartError::NotNamed)?;
    let copies = open_copies(spec, &handles.local_disks).await?;
    let threads = try_join_all(file.disks.iter().map(|_| DiskThread::start())).await;
    let threads = threads.map_err(AssembleError::Host)?;
    let local = (
        handles.local_disks,
        handles.local_snapshots,
        &handles.handed,
    );
    let disks = open_disks_on(&threads, spec, local).await?;
    let held: Vec<Arc<dyn Disk>> = disks.iter().map(|disk| disk.clone() as _).collect();
    let nvram = held
        .iter()
        .zip(&file.disks)
        .find(|(_, known)| known.bus == Bus::Nvram);
    let parts = Parts {
        spec,
        files: VolumeFiles::on_threads(&threads, spec.clone(), handles.handed),
        nvram: Arc::new(Nvram::new(nvram.map(|(disk, _)| disk.clone()))),
        requests: Arc::default(),
        reporter: Arc::new(OutcomeReporter::new(events.guest())),
    };
    measures.append(&mut qemu.waiting.measures);
    if let Some(mut tpm) = qemu.tpm.take() {
        measures.append(&mut tpm.waiting.measures);
        parts.tpm(tpm).await?;
    }
    if let Some(mut helper) = qemu.waiting.reservation_helper.take() {
        measures.append(&mut helper.measures);
        StderrLog::of("qemu-pr-helper", helper.let_go()?)?;
    }
    let media = parts.media(&mut qemu).await?;
    parts.firmware(&mut qemu, named.firmware.as_ref()).await?;
    let Parts {
        files,
        nvram,
        requests,
        reporter,
        ..
    } = parts;
    let served = Arc::new(Disks::new(requests.clone(), nvram.clone()));
    let disks = disks.into_iter().zip(threads);
    for (number, ((disk, thread), config)) in disks.zip(&file.disks).enumerate() {
        served.insert(number, config, disk, thread);
    }
    for (number, socket) in qemu.disks {
        served.serve_inherited(number, socket)?;
    }
    let mut links = Links::default();
    for (number, (nic, tap)) in file.nics.iter().zip(qemu.taps).enumerate() {
        links.add(Link::new(nic, format!("net{number}"), tap)?);
    }
    let console = Arc::<Console>::default();
    host_util::spawn(consoles::console(
        on_runtime(qemu.serial)?,
        console.clone(),
        requests.watch(),
    ));
    host_util::spawn(save_behind(nvram.clone(), requests.clone()));

    let stderr = StderrLog::of("qemu", qemu.waiting.let_go()?)?;
    let guest = blocking(move || {
        let heard = stderr.clone();
        let greeted = QemuGuest::greet(
            (qemu.process, qemu.qmp),
            (requests, links),
            reporter,
            move || heard.last_lines(),
        );
        greeted.map_err(|error| stderr.last_lines().unwrap_or(error.to_string()).into())
    });
    let guest = guest.await?;
    let has_luns = file.boot.pc().is_some_and(|pc| !pc.san.luns.is_empty());
    guest
        .has_other_storage
        .store(has_luns || !media.is_empty(), Ordering::SeqCst);
    guest.show_links(|nic| nic.link_down).await?;
    served.throttle(&guest).await?;
    let on_lapse = match file.on_isolation {
        OnIsolation::Freeze => OnLapse::Freeze,
        OnIsolation::RunUntilFenced => OnLapse::RunUntilFenced,
    };
    let driver = QemuDriver {
        gate: Gate::new(guest.clone(), held, on_lapse, events.lapsed())?,
        compatibility: Compatibility::of(&guest, named, qemu.hardware).await?,
        services: GuestServices::begin(
            guest.clone(),
            Agent::new(on_runtime(qemu.agent)?),
            served.clone(),
        ),
        certificate: file.boot.pc().and_then(Certificate::needed_by),
        cdroms: Cdroms::new(guest.clone(), &media),
        devices: Devices::start(file, (guest.clone(), served.clone()), files.clone()),
        listener: qemu.listener.map(Arc::new),
        dialer: Mutex::new(qemu.dialer),
        post_copy: qemu.has_user_faults,
        copies: Mutex::new(copies),
        hot_add: HotAdd::new(file, has_tsc_scaling()),
        viewers: Arc::new(tokio::sync::Semaphore::new(VIEWERS_MAX)),
        guest,
        disks: served,
        files,
        nvram,
        console,
        measures,
    };
    for warning in driver.warnings() {
        tracing::warn!("{warning}");
    }
    driver
        .services
        .set_agent_timeout(file.wishes.agent_timeout_s);
    if let Some(memory) = &named.memory {
        resume(&driver, memory).await.map_err(|error| {
            format!("cannot load the snapshot's memory: {error}; revert with --disks-only")
        })?;
        // The memory includes the link states, which may have changed since.
        driver.guest.show_links(|_| true).await?;
        if file.wishes.wishes.paused {
            let (guest, qemu) = (driver.guest.clone(), driver.compatibility.qemu);
            blocking(move || guest.preserve_clock(qemu)).await?;
        }
    }
    if !spec.is_incoming() {
        driver.attend(&file.wishes).await?;
    }
    driver.guest.is_starting.store(false, Ordering::SeqCst);
    Ok(driver)
}

async fn resume(driver: &QemuDriver, memory: &MachineImage) -> Result<(), HostError> {
    saved_memory::load(
        &driver.incoming_stream(),
        &*driver.files.open_image(memory).await?,
    )
    .await?;
    let guest = driver.guest.clone();
    guest.clock_is_behind.store(true, Ordering::SeqCst);
    // The memory may have been saved while an earlier snapshot still had the file systems frozen.
    driver.services.frozen.store(true, Ordering::SeqCst);
    blocking(move || guest.wait_until_loaded()).await
}

async fn save_behind(nvram: Arc<Nvram>, requests: Arc<RequestGate>) {
    loop {
        nvram.changed().await;
        tokio::time::sleep(SAVED_AFTER).await;
        let _admitted = requests.admitted().await;
        if let Err(error) = nvram.save().await {
            tracing::warn!(%error, "cannot save the NVRAM now; it will be saved at the guest's next flush");
        }
    }
}

/// The parts of a VM that exist before QEMU starts.
struct Parts<'s> {
    spec: &'s ValidatedSpec,
    files: VolumeFiles,
    nvram: Arc<Nvram>,
    requests: Arc<RequestGate>,
    reporter: Arc<OutcomeReporter>,
}

impl Parts<'_> {
    async fn firmware(
        &self,
        qemu: &mut PreparedQemu,
        image: Option<&MachineImage>,
    ) -> Result<(), HostError> {
        let flash = match image.zip(self.spec.file().boot.pc()) {
            None => qemu.flash.take().unwrap_or_default(),
            Some((image, pc)) => {
                let image = self.files.open_image(image).await?;
                let length = image.size_bytes().min(FIRMWARE_BYTES_MAX) as u32;
                Flash::of_image(pc.firmware, image.read(0, length).await?.into())?
            }
        };
        qemu.code.write_all_at(&flash.code, 0)?;
        let Some(socket) = qemu.variables.take() else {
            return Ok(());
        };
        let bytes = flash.variables.len();
        if bytes > Part::Variables.bytes_max() {
            return Err(format!(
                "the firmware has {bytes} bytes of variables, more than the NVRAM can hold"
            )
            .into());
        }
        if !self.spec.is_incoming() {
            let saved = self.nvram.load(Part::Variables).await?;
            if !saved.is_empty() && saved.len() != bytes {
                return Err(format!(
                    "the VM's UEFI variables have {} bytes, but this firmware uses {bytes}: restore the previous firmware, or \
         create a new NVRAM (clusterctl vm set NAME --new-nvram)",
                    saved.len()
                ).into());
            }
            self.nvram.set(
                Part::Variables,
                if saved.is_empty() {
                    &flash.variables
                } else {
                    &saved
                },
            );
        }
        Ok(serve(
            socket,
            Arc::new(VariableFlash::new(self.nvram.clone(), bytes)),
            false,
        )?)
    }

    async fn tpm(&self, started: PreparedTpm) -> Result<(), HostError> {
        if !self.spec.is_incoming() {
            started
                .state
                .write_all_at(&self.nvram.load(Part::Tpm).await?, 0)?;
        }
        let stderr = StderrLog::of("swtpm", started.waiting.let_go()?)?;
        let tpm = Tpm {
            qemu: on_runtime(started.qemu)?,
            swtpm: on_runtime(started.swtpm)?,
            state: started.state,
            nvram: self.nvram.clone(),
            requests: self.requests.clone(),
        };
        let reporter = self.reporter.clone();
        host_util::spawn(async move {
            if let Err(error) = tpm.forward().await {
                let said = blocking(move || Ok(stderr.last_lines()))
                    .await
                    .unwrap_or(None);
                reporter.fail(format!(
                    "the TPM (swtpm) has exited: {}",
                    said.unwrap_or(error.to_string())
                ));
            }
        });
        Ok(())
    }

    async fn media(&self, qemu: &mut PreparedQemu) -> Result<Vec<Medium>, HostError> {
        let mut media = Vec::new();
        for (image, socket) in self
            .spec
            .file()
            .wishes
            .cdroms
            .iter()
            .zip(qemu.cdroms.drain(..))
        {
            let disk = open_medium(&self.files, image).await?;
            serve(socket, disk.clone(), true)?;
            media.push(Medium {
                path: image.file.path.clone(),
                node: format!("cd{}", media.len()),
                disk,
            });
        }
        Ok(media)
    }
}
