//! `clusterctl vm resize` and `vm prepare`, and the wait for the disk files of a stopped VM.

use std::process::ExitCode;
use std::time::Instant;

use proto::admin::{VmPrepareRequest, VmResizeRequest, VmState, VmView};

use super::query::watch;
use crate::Context;
use crate::client::{CliError, Connection};
use crate::output;

/// Grows a disk, and waits for the new size.
pub(super) async fn resize(
    c: &Context,
    name: &str,
    size_bytes: u64,
    disk: u32,
) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let request = VmResizeRequest {
        change: c.change(),
        name: name.to_owned(),
        disk,
        size_bytes,
    };
    let vm = connection.api.vm_resize(request).await?.into_inner().vm;
    let vm = await_files(c, &mut connection, vm.unwrap_or_default()).await?;
    let has_grown = |vm: &VmView| {
        let known = vm.disks.get(disk as usize);
        known.is_none_or(|known| known.size_bytes >= size_bytes && known.grows_to == 0)
    };
    let vm = await_growth(c, &mut connection, vm, has_grown).await?;
    let size = output::bytes(size_bytes);
    let words = if has_grown(&vm) {
        format!("✔ disk {disk} of {name} is now {size}")
    } else if grows_online(&vm) || !vm.preparing.is_empty() {
        format!("✔ disk {disk} of {name} is growing to {size}")
    } else {
        format!("✔ disk {disk} of {name} will grow to {size} when the VM next runs")
    };
    c.print(&vm, words)
}

/// Whether the VM's node will resize its disks without further action. During the re-key between two resizes, a VM is
/// starting, frozen or refused.
fn grows_online(vm: &VmView) -> bool {
    matches!(
        vm.state(),
        VmState::Running
            | VmState::Starting
            | VmState::Frozen
            | VmState::Refused
            | VmState::Migrating
    )
}

/// Waits for the resize of a running VM, unless `--no-wait` is given.
pub(super) async fn await_growth(
    c: &Context,
    connection: &mut Connection,
    mut vm: VmView,
    has_grown: impl Fn(&VmView) -> bool,
) -> Result<VmView, CliError> {
    let name = vm.name.clone();
    let is_growing = |vm: &VmView| !c.no_wait && grows_online(vm) && !has_grown(vm);
    let (began, earlier_error) = (Instant::now(), vm.retrying.clone());
    if is_growing(&vm) {
        let is_failing = |vm: &VmView| !vm.retrying.is_empty() && vm.retrying != earlier_error;
        let has_news = |vm: &VmView| !is_growing(vm) || is_failing(vm);
        vm = watch(connection, &name, c.timeout, has_news).await?;
    }
    if is_growing(&vm) && !vm.retrying.is_empty() {
        let error = user_text::escape::line(&vm.retrying);
        eprintln!("retrying: {error}\nTo cancel the resize, request the disk's current size.");
        let remaining = c.timeout.saturating_sub(began.elapsed());
        vm = watch(connection, &name, remaining, |vm| !is_growing(vm)).await?;
    }
    if is_growing(&vm) {
        return Err(CliError::timed_out(format!(
            "a disk of {name} has not grown after {} s; see: clusterctl why {name}",
            c.timeout.as_secs()
        )));
    }
    Ok(vm)
}

pub(crate) async fn prepare(c: &Context, name: String) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let request = VmPrepareRequest {
        change: c.change(),
        name: name.clone(),
    };
    let vm = connection.api.vm_prepare(request).await?.into_inner().vm;
    let vm = await_files(c, &mut connection, vm.unwrap_or_default()).await?;
    if vm.preparing.is_empty() && super::image_disks::has_unfilled(&vm) {
        return Err(CliError::Refused {
            code: "E-FAILED".into(),
            message: format!(
                "a disk of {name} still lacks data from its image; to complete it: clusterctl vm unlink {name}"
            ),
        });
    }
    let words = if vm.state() != VmState::Stopped {
        format!("{name} is {}; only a stopped VM needs this", vm.state())
    } else if vm.preparing.is_empty() && vm.unprepared.is_empty() {
        format!("✔ the disks of {name} are ready")
    } else {
        format!("the disks of {name} are not ready yet; see: clusterctl vm show {name}")
    };
    c.print(&vm, words)
}

/// Waits until a stopped VM's disk files exist at their requested sizes, unless `--no-wait` is given.
pub(super) async fn await_files(
    c: &Context,
    connection: &mut Connection,
    mut vm: VmView,
) -> Result<VmView, CliError> {
    if c.no_wait {
        return Ok(vm);
    }
    let name = vm.name.clone();
    if !vm.preparing.is_empty() {
        eprintln!("{name}: {}", user_text::escape::line(&vm.preparing));
        super::image_disks::note_copies(&vm);
        vm = watch(connection, &name, c.timeout, |vm| vm.preparing.is_empty()).await?;
    }
    if !vm.preparing.is_empty() {
        return Err(CliError::timed_out(format!(
            "the disks of {name} are not ready after {} s ({}); to wait again: clusterctl vm prepare {name}",
            c.timeout.as_secs(),
            vm.preparing
        )));
    }
    if !vm.unprepared.is_empty() {
        return Err(CliError::Refused {
            code: "E-FAILED".into(),
            message: format!("the definition of {name} is saved, but {}", vm.unprepared),
        });
    }
    Ok(vm)
}

/// Whether a request that changed `before` to `after` added or resized a disk.
pub(super) fn are_extended(before: &VmView, after: &VmView) -> bool {
    after.disks.iter().any(|disk| {
        let mut known = before.disks.iter();
        let same = known.find(|it| (&it.volume, &it.path) == (&disk.volume, &disk.path));
        same.is_none_or(|it| it.size_bytes.max(it.grows_to) < disk.size_bytes.max(disk.grows_to))
    })
}
