//! Damages a running guest from outside, to show that each of its checks can fail.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};

use super::*;

/// The guest under plain QEMU, with its memory in a file.
struct Qemu(Child);

impl Drop for Qemu {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_guest_reports_damage() {
    let (disk, memory) = (disk_file().unwrap(), NamedTempFile::new().unwrap());
    let (serial, far) = UnixStream::pair().unwrap();
    let limit = host_util::testing::PATIENCE;
    serial.set_read_timeout(Some(limit)).unwrap();
    let stdio = || Stdio::from(std::os::fd::OwnedFd::from(far.try_clone().unwrap()));
    let started = Command::new("qemu-system-x86_64")
        .args(
            "-machine q35,memory-backend=ram -nodefaults -display none -serial mon:stdio"
                .split(' '),
        )
        .arg("-object")
        .arg(format!(
            "memory-backend-file,id=ram,size=16M,share=on,mem-path={}",
            memory.path().display()
        ))
        .arg("-drive")
        .arg(format!(
            "if=virtio,format=raw,file={}",
            disk.path().display()
        ))
        .stdin(stdio())
        .stdout(stdio())
        .spawn();
    let Ok(_qemu) = started.map(Qemu) else {
        host_util::skip!("the_guest_reports_damage", "QEMU is not installed");
        return;
    };
    drop(far);
    let (mut lines, deadline) = (BufReader::new(&serial).lines(), Instant::now() + limit);
    let mut ask = |request: &str| {
        assert!(
            Instant::now() < deadline,
            "the guest did not report the damage"
        );
        (&serial).write_all(request.as_bytes()).unwrap();
        lines
            .find_map(|line| Counters::parse(&line.unwrap()))
            .unwrap()
    };
    ask("");
    // By then, every sector has been overwritten.
    while ask("r").disk_writes < 20 {}
    let healthy = ask("42v");
    assert_eq!(healthy.tag, 42);
    let errors = [
        healthy.memory_errors,
        healthy.disk_errors,
        healthy.tsc_reversals,
        healthy.kvmclock_reversals,
    ];
    assert_eq!(errors, [0; 4]);

    let write = |file: &NamedTempFile, offset, data: &[u8]| {
        file.as_file().write_all_at(data, offset).unwrap()
    };
    // The first page loses its update, and the last page its last word.
    write(&memory, 1 << 20, &[0; 4]);
    write(&memory, (1 << 20) + healthy.pages * 4096 - 4, b"lost");
    assert_eq!(ask("v").memory_errors, 2);
    write(&disk, 64 * 512, &[0; 16 * 512]);
    assert!(ask("v").disk_errors > 0);
    // The guest may overwrite its previous reading before it compares it.
    while ask("r").tsc_reversals == 0 {
        write(&memory, 0x6047, &[0x7f]);
    }
    while ask("r").kvmclock_reversals == 0 {
        write(&memory, 0x6057, &[0x7f]);
    }
    // Ctrl-A C switches to QEMU's monitor, which masks the PIT's interrupt, and back.
    ask("\x01co /b 0x21 0xff\n\x01cr");
    let masked = ask("r");
    while ask("r").apic_ticks < masked.apic_ticks + 5 {}
    assert_eq!(ask("r").pit_ticks, masked.pit_ticks);
}
