//! Kernels of about ten instructions that reboot, crash or echo console input.

use std::path::{Path, PathBuf};

/// The load address and entry point.
const AT: u64 = 0x100_0000;
/// Loop iterations before a crash. A VM is held only after 33 crashes, and a software KVM emulates each iteration.
const ROUNDS: u64 = 1 << 17;
/// The delay before a reset in units of 2³² cycles, about ten seconds. More than ten reboots a minute count as a crash.
const RESET_TICKS: u8 = 6;

#[derive(Clone, Copy, Debug)]
pub enum End {
    /// Pulses the keyboard controller's reset line, as `reboot` does.
    Reset,
    /// Causes a triple fault, a panicked kernel's last resort for restarting.
    TripleFault,
}

/// Writes an ELF kernel that waits and then resets or crashes.
pub fn kernel(folder: &Path, end: End) -> std::io::Result<PathBuf> {
    let mut code = Vec::new();
    match end {
        End::Reset => {
            code.extend([0x0f, 0x31, 0x89, 0xd1]); // rdtsc; mov %edx, %ecx
            // rdtsc; sub %ecx, %edx; cmp $RESET_TICKS, %edx; jb to the rdtsc
            code.extend([0x0f, 0x31, 0x29, 0xca, 0x83, 0xfa, RESET_TICKS, 0x72, 0xf7]);
            // mov $0xfe, %al; out %al, $0x64; hlt; jmp to the hlt
            code.extend([0xb0, 0xfe, 0xe6, 0x64, 0xf4, 0xeb, 0xfd]);
        }
        End::TripleFault => {
            code.extend([0x48, 0xb9]); // movabs $ROUNDS, %rcx
            code.extend(ROUNDS.to_le_bytes());
            code.extend([0x48, 0xff, 0xc9, 0x75, 0xfb]); // dec %rcx; jnz to the dec
            // lidt of the ten zero bytes after the next instruction; ud2
            code.extend([0x0f, 0x01, 0x1d, 2, 0, 0, 0, 0x0f, 0x0b]);
            code.extend([0; 10]);
        }
    }
    write(folder, &format!("{end:?}").to_lowercase(), &code)
}

/// Writes an ELF kernel that echoes console input.
pub fn echo(folder: &Path) -> std::io::Result<PathBuf> {
    let code = [
        0x66, 0xba, 0xfd, 0x03, // mov $0x3fd, %dx: the line status register
        0xec, 0xa8, 0x01, 0x74,
        0xf7, // in %dx, %al; test $1, %al; jz to the beginning: nothing was typed
        0x66, 0xba, 0xf8, 0x03, // mov $0x3f8, %dx: the data
        0xec, 0xee, 0xeb, 0xef, // in %dx, %al; out %al, %dx; jmp to the beginning
    ];
    write(folder, "echo", &code)
}

/// Writes an ELF file with one segment.
fn write(folder: &Path, name: &str, code: &[u8]) -> std::io::Result<PathBuf> {
    let headers: u64 = 64 + 56;
    let mut file = vec![0x7f, b'E', b'L', b'F', 2, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    file.extend([2, 0, 62, 0, 1, 0, 0, 0]); // an executable for x86-64
    file.extend(AT.to_le_bytes()); // entry
    file.extend(64u64.to_le_bytes()); // program headers
    file.extend(0u64.to_le_bytes()); // no sections
    file.extend([0, 0, 0, 0, 64, 0, 56, 0, 1, 0, 64, 0, 0, 0, 0, 0]);
    file.extend([1, 0, 0, 0, 7, 0, 0, 0]); // one segment to load
    file.extend(headers.to_le_bytes());
    file.extend(AT.to_le_bytes());
    file.extend(AT.to_le_bytes());
    file.extend((code.len() as u64).to_le_bytes());
    file.extend((code.len() as u64).to_le_bytes());
    file.extend(1u64.to_le_bytes());
    file.extend(code);
    let path = folder.join(format!("{name}.elf"));
    std::fs::write(&path, file)?;
    Ok(path)
}
