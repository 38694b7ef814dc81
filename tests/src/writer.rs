//! Builds the guest of `tests/guests/writer` for the built-in VMM or for QEMU.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use crate::loopback::Contents;

/// The lowest address that the guest writes.
const FROM_BYTES: u64 = 32 << 20;
/// RAM is contiguous below this address on both hypervisors.
const END_MAX_BYTES: u64 = 3 << 30;
/// Reserved at the end of memory for the tables of QEMU's firmware.
const SPARE_BYTES: u64 = 1 << 20;
const PAGE_BYTES: u64 = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hypervisor {
    /// Loads the guest as a kernel.
    Baton,
    /// Loads the guest as a boot sector.
    Qemu,
}

/// A guest that fills its memory and keeps rewriting part of it.
#[derive(Clone, Copy, Debug)]
pub struct Writer {
    pub memory_mib: u64,
    /// `None` leaves the memory zeroed.
    pub contents: Option<Contents>,
    /// 0 makes the guest idle after filling its memory.
    pub dirty_mib_s: u64,
    /// The part of memory that is rewritten.
    pub working_set_mib: u64,
}

impl Writer {
    fn end(&self) -> u64 {
        if self.contents.is_none() {
            return FROM_BYTES + PAGE_BYTES;
        }
        ((self.memory_mib << 20) - SPARE_BYTES).min(END_MAX_BYTES)
    }

    /// Builds the guest and returns its path. Needs a C compiler.
    pub fn build(&self, folder: &Path, under: Hypervisor) -> anyhow::Result<PathBuf> {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("guests/writer/writer.S");
        let (object, program) = match under {
            Hypervisor::Baton => (folder.join("writer.o"), folder.join("writer.elf")),
            Hypervisor::Qemu => (folder.join("sector.o"), folder.join("sector.bin")),
        };
        let ticks = match self.dirty_mib_s {
            0 => 0,
            rate => tsc_hz()? / (rate * ((1 << 20) / PAGE_BYTES)),
        };
        let work_end = FROM_BYTES + (self.working_set_mib << 20);
        let contents = match self.contents {
            None | Some(Contents::Random) => 0,
            Some(Contents::Text) => 1,
            Some(Contents::Pointers) => 2,
        };
        let mut compile = Command::new("cc");
        compile
            .arg(format!("-DFILL_END={}", self.end()))
            .arg(format!("-DWORK_END={}", work_end.min(self.end())))
            .arg(format!("-DTICKS={ticks}"))
            .arg(format!("-DCONTENT={contents}"));
        let mut link = Command::new("ld");
        link.args(["-m", "elf_x86_64", "-o"]).arg(&program);
        if under == Hypervisor::Qemu {
            compile.arg("-DSECTOR");
            link.args(["-Ttext", "0x7c00", "--oformat", "binary"]);
        } else {
            link.args(["-Ttext", "0x1000000", "--build-id=none"]);
        }
        run(compile.arg("-c").arg(source).arg("-o").arg(&object))?;
        run(link.arg(&object))?;
        Ok(program)
    }
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command
        .output()
        .with_context(|| format!("cannot run {command:?}; install gcc"))?;
    let response = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {response}");
    Ok(())
}

/// Guests see the host's TSC rate, under KVM and TCG. Linux on x86 reports twice that rate as BogoMIPS.
fn tsc_hz() -> anyhow::Result<u64> {
    let info = std::fs::read_to_string("/proc/cpuinfo")?;
    let line = info.lines().find(|line| line.starts_with("bogomips"));
    let value = line.and_then(|line| line.split_whitespace().next_back());
    let bogomips: f64 = value.context("/proc/cpuinfo has no BogoMIPS")?.parse()?;
    Ok((bogomips * 500_000.0) as u64)
}
