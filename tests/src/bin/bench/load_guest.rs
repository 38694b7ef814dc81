//! Builds `load_guest.c`, and sends it loads over its serial port.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use clap::ValueEnum;
use rand::Rng;
use tests::linux::Terminal;
use tests::qemu::QemuVm;

use crate::setup::run_in;

pub const READY: &str = "guest ready";
/// The part of the disk that loads use. It follows the first MiB, which holds the guest.
pub const SPAN_MIB: u64 = 128;
/// Enough for the read buffers of the largest load.
pub const MEMORY_MIB: u32 = 160;

const COMPILE: &str = "cc -m32 -O1 -ffreestanding -fno-pic -fno-toplevel-reorder -fno-stack-protector \
    -fcf-protection=none -fno-asynchronous-unwind-tables -mgeneral-regs-only -c guest.c";
const LINK: &str = "ld -melf_i386 -N -Ttext=0x7c00 --oformat=binary -o guest.raw guest.o";

/// Writes a boot disk whose first MiB is followed by random data.
pub fn image(folder: &Path, data_mib: u64) -> anyhow::Result<PathBuf> {
    fs::write(folder.join("guest.c"), include_str!("load_guest.c"))?;
    run_in(folder, COMPILE)?;
    run_in(folder, LINK)?;
    let path = folder.join("guest.raw");
    let mut contents = fs::read(&path)?;
    contents.resize(usize::try_from((1 + data_mib) << 20)?, 0);
    rand::rng().fill_bytes(&mut contents[1 << 20..]);
    fs::write(&path, contents)?;
    Ok(path)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Operation {
    Read = 0,
    /// Writes, and one flush at the end.
    Write = 1,
    /// Writes that are each followed by a flush.
    Flushed = 2,
}

/// Scattered requests from several VMs at once.
#[derive(Clone, Copy)]
pub struct Load {
    pub operation: Operation,
    pub kib: u32,
    /// The requests that each VM keeps in flight.
    pub depth: u32,
    pub vms: u32,
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operation = format!("{:?}", self.operation).to_lowercase();
        write!(f, "{operation}_{}k_d{}_x{}", self.kib, self.depth, self.vms)
    }
}

/// The serial port of a guest.
pub enum Console {
    Baton(Box<Terminal>),
    Qemu(Box<QemuVm>),
}

impl Console {
    pub async fn begin(&mut self, load: Load, run_ms: u32) -> anyhow::Result<()> {
        let (operation, kib, depth) = (load.operation as u8, load.kib, load.depth);
        let line = format!("{operation} {kib} {depth} {run_ms} {SPAN_MIB}");
        match self {
            Console::Baton(terminal) => terminal.type_line(&line).await,
            Console::Qemu(vm) => vm.type_line(&line).await,
        }
    }

    /// Returns the number of requests, and their duration in seconds on the guest's clock.
    pub async fn finish(&mut self) -> anyhow::Result<(f64, f64)> {
        let reply = self.wait_for(";").await?;
        let words: Vec<&str> = reply.split_whitespace().collect();
        let ["=", requests, us, errors, ..] = words[..] else {
            bail!("cannot parse the guest's reply {reply:?}");
        };
        ensure!(errors == "0", "{errors} of the guest's requests failed");
        Ok((requests.parse()?, us.parse::<f64>()? / 1e6))
    }

    pub async fn wait_for(&mut self, text: &str) -> anyhow::Result<String> {
        match self {
            Console::Baton(terminal) => terminal.wait_for(text).await,
            Console::Qemu(vm) => vm.wait_for(text).await,
        }
    }
}
