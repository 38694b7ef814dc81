//! An in-process VM with a tiny guest that counts.

pub mod process;
mod waking;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use async_trait::async_trait;
use cluster_model::ids::{LogIndex, Token, VmId};
use host_util::testing::wait_until_blocking;
use tokio::sync::mpsc;
use vm_memory::{Bytes, GuestAddress};
use vmm::builtin::accelerator::Accelerator;
use vmm::builtin::boot::BootError;
use vmm::builtin::boot::start::{Mode, Start, write_identity_map};
use vmm::builtin::devices::{
    BusDevice, ExitContext, GuestMemory, MachineEvent, Migratable, StateError, decode_state,
    encode_state,
};
use vmm::builtin::machine::{Config, DeviceSet, Machine};
use vmm::clock;
use vmm::gate::{Lapsed, OnLapse};
use vmm::permit::{Expected, Offered, RunPermit};

/// The address of the guest's counter.
pub const COUNTER: u64 = 0x40_0000;
/// The port to which the guest writes its count.
pub const PORT: u64 = 0x600;
const CODE: u64 = 0x10_0000;

/// Counts for ever: in memory, and to a port.
const GUEST: &[u8] = &[
    0x48, 0xc7, 0xc3, 0x00, 0x00, 0x40, 0x00, // mov rbx, 0x400000
    0x48, 0xff, 0x03, // inc qword [rbx]
    0x8b, 0x03, // mov eax, [rbx]
    0x66, 0xba, 0x00, 0x06, // mov dx, 0x600
    0xef, // out dx, eax
    0xeb, 0xf4, // jmp to the inc
];

/// Returns whether KVM is available, and reports the test as skipped otherwise.
pub fn kvm(test: &str) -> bool {
    let there = host_util::guests::kvm().is_ok();
    if !there {
        host_util::skip!(test, "/dev/kvm cannot be opened");
    }
    there
}

/// A device that receives the guest's counts. Its state is the last count.
#[derive(Debug, Default)]
pub struct Counter {
    pub last: AtomicU64,
    pub skipped: AtomicU64,
    /// Keeps the vCPU inside the device.
    pub stuck: AtomicBool,
    /// The number of vCPUs that are stuck in the device.
    pub inside: AtomicU64,
}

impl BusDevice for Counter {
    fn read(&self, _: u64, data: &mut [u8], _: &ExitContext<'_>) {
        data.fill(0);
    }
    fn write(&self, _: u64, data: &[u8], _: &ExitContext<'_>) {
        let count = u64::from(u32::from_le_bytes(data.try_into().unwrap_or_default()));
        let before = self.last.swap(count, Ordering::SeqCst);
        if count != before + 1 {
            self.skipped.fetch_add(1, Ordering::SeqCst);
        }
        if self.stuck.load(Ordering::SeqCst) {
            self.inside.fetch_add(1, Ordering::SeqCst);
            while self.stuck.load(Ordering::SeqCst) {
                std::thread::yield_now();
            }
            self.inside.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

#[async_trait]
impl Migratable for Counter {
    fn kind(&self) -> String {
        "counter".into()
    }
    fn version(&self) -> u32 {
        1
    }
    fn save(&self) -> Result<Vec<u8>, StateError> {
        encode_state("counter", &self.last.load(Ordering::SeqCst))
    }
    fn restore(&self, _: u32, state: &[u8]) -> Result<(), StateError> {
        self.last
            .store(decode_state("counter", state)?, Ordering::SeqCst);
        Ok(())
    }
    fn reset(&self) {}
}

impl Counter {
    /// Waits until the guest has counted beyond `count`.
    pub fn wait_beyond(&self, count: u64) {
        let is_beyond = || Ok((self.last.load(Ordering::SeqCst) > count).then_some(()));
        wait_until_blocking(&format!("the guest counts beyond {count}"), is_beyond).unwrap();
    }
}

/// A VM with the counting guest.
pub struct Counting {
    pub machine: Machine,
    pub counter: Arc<Counter>,
    pub events: mpsc::Receiver<MachineEvent>,
    pub lapses: mpsc::UnboundedReceiver<Lapsed>,
    /// Holding this lock blocks the gate's thread after it has reported a lease expiry.
    pub lapse_hold: Arc<tokio::sync::Mutex<()>>,
}

/// Builds a VM with the counting guest, or an `empty` one for a restore.
pub fn counting(vcpus: u32, empty: bool) -> Counting {
    with_code(GUEST, vcpus, empty)
}

/// Builds a VM that runs `code`.
pub fn with_code(code: &'static [u8], vcpus: u32, empty: bool) -> Counting {
    build(vcpus, (!empty).then_some((Mode::User64, CODE, code, CODE)))
}

/// Builds a VM whose two vCPUs wake each other and count the wakeups.
pub fn waking(empty: bool) -> Counting {
    let program = (
        Mode::Kernel64,
        waking::ADDRESS,
        &waking::CODE[..],
        waking::ENTRY,
    );
    build(2, (!empty).then_some(program))
}

/// A program: its mode, address, code and entry.
type Program = (Mode, u64, &'static [u8], u64);

/// Loads the counting guest again, for a reset.
pub fn load_counting(memory: &GuestMemory, khz: u64) -> Result<Start, BootError> {
    load((Mode::User64, CODE, GUEST, CODE))(memory, khz)
}

fn load(program: Program) -> impl FnOnce(&GuestMemory, u64) -> Result<Start, BootError> {
    let (mode, address, code, rip) = program;
    move |memory, _| {
        write_identity_map(memory, 16 << 20, true)?;
        memory.write_slice(code, GuestAddress(address))?;
        Ok(Start {
            mode,
            rip,
            rdi: 0,
            rsi: 0,
            rbx: 0,
            on_every_vcpu: false,
        })
    }
}

fn build(vcpus: u32, program: Option<Program>) -> Counting {
    let counter = Arc::new(Counter::default());
    let (send_event, events) = mpsc::channel(16);
    let (send_lapse, lapses) = mpsc::unbounded_channel();
    let config = Config {
        accelerator: Accelerator::open().expect("KVM"),
        memory_mib: 16,
        vcpus,
        cpu: Default::default(),
        disks: Vec::new(),
        on_lapse: OnLapse::Freeze,
        run_log: None,
    };
    let on_bus = counter.clone();
    let lapse_hold = Arc::new(tokio::sync::Mutex::new(()));
    let held = lapse_hold.clone();
    let machine = Machine::assemble(
        config,
        send_event,
        |_| {
            let mut set = DeviceSet::default();
            set.buses.pio.insert(PORT, 4, on_bus.clone())?;
            set.migratable.push(on_bus);
            Ok(set)
        },
        program.map(load),
        move |lapsed| {
            let _ = send_lapse.send(lapsed);
            drop(held.blocking_lock());
        },
    )
    .expect("a machine");
    Counting {
        machine,
        counter,
        events,
        lapses,
        lapse_hold,
    }
}

/// A permit that no test outlives. A test ends the lease by shortening it, once the guest is in the wanted state.
pub fn permit() -> RunPermit {
    let now = clock::boottime_ns();
    let offered = Offered {
        vm: VmId(1),
        token: Token(5),
        log_index: LogIndex(1),
        deadline_ns: now + process::LEASE.as_nanos() as u64,
        nonce: 3,
        session: 0,
    };
    let expected = Expected {
        vm: VmId(1),
        nonce: 3,
        highest_token: Token(5),
        disk_token: Token(5),
    };
    RunPermit::new(&offered, &expected, now).expect("a valid permit")
}
