//! Sets the initial registers for each boot mode.

use kvm_bindings::{KVM_MP_STATE_RUNNABLE, kvm_mp_state, kvm_regs, kvm_segment, kvm_sregs};
use kvm_ioctls::VcpuFd;
use vm_memory::{Bytes, GuestAddress};

use super::{BootError, GDT_ADDRESS, PAGE_TABLES_ADDRESS, PAGE_TABLES_END};
use crate::builtin::devices::GuestMemory;
use crate::builtin::kvm::error::kvm_error;

/// The CPU mode at boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// 64-bit, CPL3 with IOPL 3, paging by [`write_identity_map`] with user pages.
    User64,
    /// 64-bit, CPL0, paging by [`write_identity_map`]: Linux's 64-bit boot protocol.
    Kernel64,
    /// 32-bit protected mode, no paging: PVH.
    Protected32,
}

/// The guest's entry state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Start {
    pub mode: Mode,
    /// The first instruction.
    pub rip: u64,
    /// The first argument of the self-checking guest.
    pub rdi: u64,
    /// Linux's `boot_params`.
    pub rsi: u64,
    /// PVH's `hvm_start_info`.
    pub rbx: u64,
    /// Whether every vCPU starts here, with its index in RSI. Otherwise the others wait for the first to start them, as
    /// an operating system expects.
    pub on_every_vcpu: bool,
}

impl Start {
    /// Returns whether vCPU `index` runs at boot.
    pub fn is_of(&self, index: u64) -> bool {
        index == 0 || self.on_every_vcpu
    }

    /// The first registers of vCPU `index`.
    pub fn registers(&self, index: u64) -> kvm_regs {
        kvm_regs {
            rip: self.rip,
            rdi: self.rdi,
            rsi: if self.on_every_vcpu { index } else { self.rsi },
            rbx: self.rbx,
            rflags: if self.mode == Mode::User64 {
                FLAGS_IOPL3
            } else {
                FLAGS
            },
            ..Default::default()
        }
    }
}

const CODE_SELECTOR: u16 = 0x08;
const DATA_SELECTOR: u16 = 0x10;
const TASK_SELECTOR: u16 = 0x18;

/// The task state segment, whose I/O permission bitmap lets CPL3 use every port. IOPL 3 should suffice, but KVM's
/// software implementation (PVM) checks only the bitmap.
const TASK_ADDRESS: u64 = 0x1000;
const TASK_BITMAP_POINTER: u64 = 0x66;
const TASK_BITMAP: u16 = 0x68;
/// One bit per port, followed by a byte of ones (Intel SDM, volume 1, "I/O Permission Bit Map").
const TASK_LIMIT: u32 = TASK_BITMAP as u32 + 0x1_0000 / 8;

/// CR0: PE, MP, ET, NE, WP, AM, PG.
const CR0_PAGING: u64 = 0x8005_0033;
/// CR0: PE, ET.
const CR0_PROTECTED: u64 = 0x11;
/// CR4: PAE, PGE, OSFXSR, OSXMMEXCPT.
const CR4_LONG: u64 = 0x6a0;
/// EFER: LME, LMA, NXE.
const EFER_LONG: u64 = 0xd00;
/// RFLAGS: its fixed bit; and with IOPL 3.
const FLAGS: u64 = 0x2;
const FLAGS_IOPL3: u64 = 0x3002;

fn segment(selector: u16, type_: u8, dpl: u8, long: bool) -> kvm_segment {
    kvm_segment {
        base: 0,
        limit: 0xffff_ffff,
        selector: selector | u16::from(dpl),
        type_,
        present: 1,
        dpl,
        db: u8::from(!long),
        s: 1,
        l: u8::from(long),
        g: 1,
        avl: 0,
        unusable: 0,
        padding: 0,
    }
}

/// The 8 bytes of a descriptor.
fn descriptor(segment: &kvm_segment) -> u64 {
    let limit = u64::from(if segment.g == 1 {
        segment.limit >> 12
    } else {
        segment.limit
    });
    let flags = u64::from(segment.type_)
        | u64::from(segment.s) << 4
        | u64::from(segment.dpl) << 5
        | u64::from(segment.present) << 7
        | u64::from(segment.l) << 13
        | u64::from(segment.db) << 14
        | u64::from(segment.g) << 15;
    limit & 0xffff
        | (segment.base & 0xff_ffff) << 16
        | flags << 40
        | (limit >> 16 & 0xf) << 48
        | (segment.base >> 24 & 0xff) << 56
}

/// Writes the tables that the initial registers refer to.
pub fn prepare(memory: &GuestMemory, start: &Start) -> Result<(), BootError> {
    Segments::of(start.mode).write(memory)
}

/// Sets the initial registers of vCPU `index`, if it runs at boot.
pub fn enter(vcpu: &VcpuFd, index: u64, start: &Start) -> Result<(), BootError> {
    let segments = Segments::of(start.mode);
    if start.is_of(index) {
        let mut sregs = vcpu.get_sregs().map_err(kvm_error("segment registers"))?;
        segments.load(&mut sregs);
        match start.mode {
            Mode::User64 | Mode::Kernel64 => {
                sregs.cr0 = CR0_PAGING;
                sregs.cr3 = PAGE_TABLES_ADDRESS;
                sregs.cr4 = CR4_LONG;
                sregs.efer = EFER_LONG;
            }
            Mode::Protected32 => {
                sregs.cr0 = CR0_PROTECTED;
                sregs.cr4 = 0;
                sregs.efer = 0;
            }
        }
        vcpu.set_sregs(&sregs)
            .map_err(kvm_error("segment registers"))?;
        vcpu.set_regs(&start.registers(index))
            .map_err(kvm_error("registers"))?;
        // With an irqchip, the other vCPUs would wait for INIT and SIPI, which the self-checking guest never sends.
        let runnable = kvm_mp_state {
            mp_state: KVM_MP_STATE_RUNNABLE,
        };
        vcpu.set_mp_state(runnable).map_err(kvm_error("mp_state"))?;
    }
    Ok(())
}

/// The initial segment registers.
struct Segments {
    code: kvm_segment,
    data: kvm_segment,
    task: kvm_segment,
}

/// The descriptor table: nothing, code, data, and two words for the task, since in 64-bit mode a system descriptor has
/// 16 bytes.
const TABLE_WORDS: usize = 5;

impl Segments {
    fn of(mode: Mode) -> Segments {
        match mode {
            Mode::User64 => Segments::new(3, true),
            Mode::Kernel64 => Segments::new(0, true),
            Mode::Protected32 => Segments::new(0, false),
        }
    }

    fn new(dpl: u8, long: bool) -> Segments {
        Segments {
            code: segment(CODE_SELECTOR, 0xb, dpl, long),
            data: kvm_segment {
                db: 1,
                l: 0,
                ..segment(DATA_SELECTOR, 0x3, dpl, false)
            },
            task: kvm_segment {
                base: TASK_ADDRESS,
                limit: TASK_LIMIT,
                s: 0,
                g: 0,
                db: 0,
                ..segment(TASK_SELECTOR, 0xb, 0, false)
            },
        }
    }

    /// Writes the descriptor table and the task state segment. All vCPUs can share them, because none switches tasks.
    fn write(&self, memory: &GuestMemory) -> Result<(), BootError> {
        memory.write_obj(
            TASK_BITMAP,
            GuestAddress(TASK_ADDRESS + TASK_BITMAP_POINTER),
        )?;
        memory.write_obj(0xffu8, GuestAddress(TASK_ADDRESS + u64::from(TASK_LIMIT)))?;
        let table: [u64; TABLE_WORDS] = [
            0,
            descriptor(&self.code),
            descriptor(&self.data),
            descriptor(&self.task),
            0,
        ];
        for (index, entry) in table.iter().enumerate() {
            memory.write_obj(*entry, GuestAddress(GDT_ADDRESS + index as u64 * 8))?;
        }
        Ok(())
    }

    fn load(&self, sregs: &mut kvm_sregs) {
        let data = self.data;
        sregs.cs = self.code;
        (sregs.ds, sregs.es, sregs.fs, sregs.gs, sregs.ss) = (data, data, data, data, data);
        sregs.tr = self.task;
        sregs.gdt.base = GDT_ADDRESS;
        sregs.gdt.limit = (TABLE_WORDS * 8 - 1) as u16;
        sregs.idt.base = 0;
        sregs.idt.limit = 0;
    }
}

/// Behind the PML4 and the PDPT: a directory for each GiB.
const DIRECTORIES_ADDRESS: u64 = PAGE_TABLES_ADDRESS + 0x2000;

/// The most that [`write_identity_map`] can map; one PDPT would do for 512 GiB.
pub(crate) const IDENTITY_MAP_BYTES_MAX: u64 =
    ((PAGE_TABLES_END - DIRECTORIES_ADDRESS) / 0x1000) << 30;

/// Maps each of the first `bytes` to itself, in 2 MiB pages that the kernel, and with `user` also
/// CPL3, may read, write and execute.
pub fn write_identity_map(memory: &GuestMemory, bytes: u64, user: bool) -> Result<(), BootError> {
    const PRESENT_WRITABLE: u64 = 0x3;
    const USER: u64 = 0x4;
    const LARGE: u64 = 0x80;
    let flags = PRESENT_WRITABLE | if user { USER } else { 0 };
    let gigabytes = bytes.div_ceil(1 << 30).max(4);
    let pdpt = PAGE_TABLES_ADDRESS + 0x1000;
    let directories = DIRECTORIES_ADDRESS;
    if gigabytes << 30 > IDENTITY_MAP_BYTES_MAX {
        return Err(BootError::NoRoom {
            what: "the identity page table",
            memory_mib: bytes >> 20,
        });
    }
    memory.write_obj(pdpt | flags, GuestAddress(PAGE_TABLES_ADDRESS))?;
    for gigabyte in 0..gigabytes {
        let directory = directories + gigabyte * 0x1000;
        memory.write_obj(directory | flags, GuestAddress(pdpt + gigabyte * 8))?;
        let mut entries = Vec::with_capacity(4096);
        for page in 0..512 {
            let address = (gigabyte << 30) + (page << 21);
            entries.extend((address | flags | LARGE).to_le_bytes());
        }
        memory.write_slice(&entries, GuestAddress(directory))?;
    }
    Ok(())
}
