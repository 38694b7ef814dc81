//! An in-process VM on KVM: permits, pauses, lease deadlines, dirty logging, save and restore.

use std::sync::atomic::Ordering;
use std::time::Duration;

use host_util::testing::{PATIENCE, wait_until_blocking};
use vm_memory::{Bytes, GuestAddress, GuestMemoryBackend, GuestMemoryRegion};
use vmm::builtin::devices::MachineEvent;
use vmm::builtin::dirty::DirtyLog;
use vmm::builtin::machine::SaveError;
use vmm::clock;
use vmm::gate::PAUSE_TIMEOUT;

use crate::common::{COUNTER, counting, kvm, load_counting, permit, waking, with_code};

/// Migrations of the VM whose vCPUs wake each other; each takes 0.1 s.
const WAKING_MOVES: u32 = 10;

#[tokio::test(flavor = "multi_thread")]
async fn guest_needs_a_permit_and_survives_pauses() {
    if !kvm("guest_needs_a_permit_and_survives_pauses") {
        return;
    }
    let counting = counting(1, false);
    let gate = counting.machine.gate();
    assert!(!gate.is_open());
    assert_eq!(counting.counter.last.load(Ordering::SeqCst), 0);
    gate.run(permit()).unwrap();
    let mut seen = 0;
    for _ in 0..50 {
        counting.counter.wait_beyond(seen);
        // This fails if the vCPU misses its signal.
        let (again, stopped_ns) = gate.stop_vcpus().unwrap();
        assert!(stopped_ns <= clock::monotonic_ns());
        seen = counting.counter.last.load(Ordering::SeqCst);
        gate.run(again.expect("the permit comes back")).unwrap();
    }
    assert_eq!(
        counting.counter.skipped.load(Ordering::SeqCst),
        0,
        "no count is lost or doubled"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_guest_has_consistent_state() {
    if !kvm("paused_guest_has_consistent_state") {
        return;
    }
    let counting = counting(1, false);
    counting.machine.gate().run(permit()).unwrap();
    counting.counter.wait_beyond(100);
    assert!(matches!(counting.machine.save(), Err(SaveError::Running)));
    counting.machine.gate().close().unwrap();
    let said = counting.counter.last.load(Ordering::SeqCst);
    let first = counting.machine.save().unwrap();
    let in_memory: u64 = counting
        .machine
        .memory()
        .read_obj(GuestAddress(COUNTER))
        .unwrap();
    assert!(
        in_memory == said || in_memory == said + 1,
        "{in_memory} in memory, {said} said"
    );
    let second = counting.machine.save().unwrap();
    assert_eq!(
        format!("{:?}", first.devices),
        format!("{:?}", second.devices)
    );
    assert_eq!(counting.counter.last.load(Ordering::SeqCst), said);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_permit_thaws_a_frozen_guest() {
    if !kvm("only_a_permit_thaws_a_frozen_guest") {
        return;
    }
    let mut counting = counting(1, false);
    let gate = counting.machine.gate().clone();
    gate.run(permit()).unwrap();
    counting.counter.wait_beyond(0);
    let deadline_ns = clock::boottime_ns() + 300_000_000;
    gate.shorten(deadline_ns, 0).unwrap();
    let lapsed = tokio::time::timeout(PATIENCE, counting.lapses.recv())
        .await
        .unwrap()
        .unwrap();
    assert!(clock::boottime_ns() >= deadline_ns);
    lapsed.stopped.unwrap();
    assert!(!gate.is_open());
    let frozen_at = counting.counter.last.load(Ordering::SeqCst);
    gate.extend(clock::boottime_ns() + PATIENCE.as_nanos() as u64, 0)
        .unwrap();
    assert!(!gate.is_open(), "an extension does not thaw");
    assert!(counting.machine.is_parked());
    assert_eq!(counting.counter.last.load(Ordering::SeqCst), frozen_at);
    gate.run(permit()).unwrap();
    counting.counter.wait_beyond(frozen_at);
    assert_eq!(counting.counter.skipped.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn vcpu_obeys_deadline_without_the_gate() {
    if !kvm("vcpu_obeys_deadline_without_the_gate") {
        return;
    }
    let mut counting = counting(1, false);
    let gate = counting.machine.gate().clone();
    // Blocks the gate's thread while it reports a first expiry.
    let hold = counting.lapse_hold.clone();
    let held = hold.lock().await;
    gate.run(permit()).unwrap();
    gate.shorten(0, 0).unwrap();
    counting.lapses.recv().await.unwrap();
    let frozen_at = counting.counter.last.load(Ordering::SeqCst);
    gate.run(permit()).unwrap();
    counting.counter.wait_beyond(frozen_at);
    gate.shorten(0, 0).unwrap();
    // The vCPU may be in the guest now, and leaves it with one more count.
    let stopped_at = counting.counter.last.load(Ordering::SeqCst) + 1;
    // A vCPU that ignored the deadline would count many times meanwhile.
    std::thread::sleep(Duration::from_millis(100));
    assert!(counting.counter.last.load(Ordering::SeqCst) <= stopped_at);
    assert!(gate.is_open(), "nobody has closed it");
    drop(held);
    counting.lapses.recv().await.unwrap();
    assert!(!gate.is_open());
    // A permit still resumes the guest.
    gate.run(permit()).unwrap();
    counting.counter.wait_beyond(stopped_at);
    assert_eq!(counting.counter.skipped.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn stuck_vcpu_times_out() {
    if !kvm("stuck_vcpu_times_out") {
        return;
    }
    let counting = counting(1, false);
    let gate = counting.machine.gate().clone();
    gate.run(permit()).unwrap();
    counting.counter.stuck.store(true, Ordering::SeqCst);
    let is_inside = || Ok((counting.counter.inside.load(Ordering::SeqCst) > 0).then_some(()));
    wait_until_blocking("the vCPU is in the device", is_inside).unwrap();
    let stopped = gate.close();
    counting.counter.stuck.store(false, Ordering::SeqCst);
    let waited = stopped.unwrap_err().waited;
    assert!(waited >= PAUSE_TIMEOUT, "it was waited for {waited:?}");
    // The vCPU stops as soon as it leaves the device.
    gate.close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_reset_survives_a_restore() {
    if !kvm("pending_reset_survives_a_restore") {
        return;
    }
    let first = counting(1, false);
    first.machine.gate().run(permit()).unwrap();
    first.counter.wait_beyond(100);
    first.machine.events().tell(MachineEvent::Reset);
    first.machine.gate().close().unwrap();
    let state = first.machine.save().unwrap();
    let bytes = state.to_bytes();
    let mut memory = vec![0; 16 << 20];
    let start = GuestAddress(0);
    first
        .machine
        .memory()
        .read_slice(&mut memory, start)
        .unwrap();
    drop(first);

    let mut second = counting(1, true);
    second.machine.memory().write_slice(&memory, start).unwrap();
    let state = vmm::builtin::state::MachineState::from_bytes(&bytes).unwrap();
    second.machine.restore(&state, Duration::ZERO).unwrap();
    assert!(second.events.try_recv().is_err(), "not before it runs");
    second.machine.gate().run(permit()).unwrap();
    let event = tokio::time::timeout(PATIENCE, second.events.recv()).await;
    assert_eq!(event.unwrap(), Some(MachineEvent::Reset));
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_clock_never_goes_back() {
    if !kvm("restored_clock_never_goes_back") {
        return;
    }
    let first = counting(1, false);
    first.machine.gate().run(permit()).unwrap();
    first.counter.wait_beyond(1000);
    first.machine.gate().close().unwrap();
    let clock_before = first.machine.vm().clock_ns().unwrap();
    let state = first.machine.save().unwrap();
    let bytes = state.to_bytes();
    let mut memory = vec![0; 16 << 20];
    first
        .machine
        .memory()
        .read_slice(&mut memory, GuestAddress(0))
        .unwrap();
    let count = first.counter.last.load(Ordering::SeqCst);
    drop(first);

    let second = counting(1, true);
    second
        .machine
        .memory()
        .write_slice(&memory, GuestAddress(0))
        .unwrap();
    let state = vmm::builtin::state::MachineState::from_bytes(&bytes).unwrap();
    second.machine.restore(&state, Duration::ZERO).unwrap();
    assert!(
        second.machine.vm().clock_ns().unwrap() >= clock_before,
        "the guest's clock went back"
    );
    second.machine.gate().run(permit()).unwrap();
    second.counter.wait_beyond(count + 1000);
    assert_eq!(second.counter.skipped.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_stay_dirty_until_cleared() {
    if !kvm("pages_stay_dirty_until_cleared") {
        return;
    }
    const DEVICE_PAGE: u64 = 2000;
    const GUEST_PAGE: u64 = COUNTER / 4096;
    let dirty = |words: &[u64], page: u64| words[page as usize / 64] >> (page % 64) & 1 == 1;
    let counting = counting(1, false);
    let log = DirtyLog::begin(counting.machine.vm().clone()).unwrap();
    // All is dirty at first; then nothing is.
    let first = log.fetch(0).unwrap();
    assert!(first.iter().all(|word| *word == u64::MAX));
    log.clear(0, 0, &first).unwrap();
    assert!(log.fetch(0).unwrap().iter().all(|word| *word == 0));

    counting
        .machine
        .memory()
        .write_obj(7u64, GuestAddress(DEVICE_PAGE * 4096))
        .unwrap();
    counting.machine.gate().run(permit()).unwrap();
    counting.counter.wait_beyond(10);
    counting.machine.gate().close().unwrap();
    for _ in 0..3 {
        let words = log.fetch(0).unwrap();
        assert!(dirty(&words, DEVICE_PAGE) && dirty(&words, GUEST_PAGE));
    }
    // One word is cleared, the other stays.
    let words = log.fetch(0).unwrap();
    let word = DEVICE_PAGE / 64;
    log.clear(0, word * 64, &words[word as usize..=word as usize])
        .unwrap();
    let words = log.fetch(0).unwrap();
    assert!(!dirty(&words, DEVICE_PAGE) && dirty(&words, GUEST_PAGE));
}

#[tokio::test(flavor = "multi_thread")]
async fn dirty_log_omits_earlier_writes() {
    if !kvm("dirty_log_omits_earlier_writes") {
        return;
    }
    let counting = counting(1, false);
    let memory = counting.machine.memory();
    memory.write_obj(7u64, GuestAddress(2000 * 4096)).unwrap();
    let log = DirtyLog::begin(counting.machine.vm().clone()).unwrap();
    // The first round sends every page and asks for none.
    let pages = memory.iter().next().unwrap().len() / 4096;
    log.clear(0, 0, &vec![u64::MAX; pages as usize / 64])
        .unwrap();
    assert!(log.fetch(0).unwrap().iter().all(|word| *word == 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_rejects_different_hardware() {
    if !kvm("restore_rejects_different_hardware") {
        return;
    }
    let one = counting(1, false);
    let state = one.machine.save().unwrap();
    let two = counting(2, true);
    assert!(
        two.machine
            .restore(&state, Duration::ZERO)
            .unwrap_err()
            .to_string()
            .contains("vCPUs")
    );
    let mut other = state.clone();
    other.devices[0].kind = "adder".into();
    let target = counting(1, true);
    assert!(
        target
            .machine
            .restore(&other, Duration::ZERO)
            .unwrap_err()
            .to_string()
            .contains("adder")
    );
    // No processor has that one.
    let mut newer: serde_json::Value = serde_json::from_slice(&state.to_bytes()).unwrap();
    let leaves = newer["cpus"][0]["cpuid"].as_array_mut().unwrap();
    let basic = leaves.iter_mut().find(|leaf| leaf["function"] == 1);
    let features = &mut basic.unwrap()["registers"][3];
    *features = (features.as_u64().unwrap() | 1 << 10).into();
    let newer =
        vmm::builtin::state::MachineState::from_bytes(newer.to_string().as_bytes()).unwrap();
    let refused = target.machine.restore(&newer, Duration::ZERO).unwrap_err();
    assert!(refused.to_string().contains("Edx bit 10"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn triple_fault_is_reported() {
    if !kvm("triple_fault_is_reported") {
        return;
    }
    // A jump to where nothing is mapped; without an IDT that is a triple fault.
    const FAULT: &[u8] = &[0x48, 0xc7, 0xc0, 0x00, 0x00, 0x00, 0x80, 0xff, 0xe0];
    let mut faulting = with_code(FAULT, 1, false);
    faulting.machine.gate().run(permit()).unwrap();
    let event = tokio::time::timeout(PATIENCE, faulting.events.recv())
        .await
        .unwrap();
    assert!(
        matches!(&event, Some(MachineEvent::Failed(why)) if why.contains("triple fault")),
        "{event:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_restarts_and_dirties_all_memory() {
    let test = "reset_restarts_and_dirties_all_memory";
    if !kvm(test) {
        return;
    }
    let counting = counting(2, false);
    let (machine, gate) = (&counting.machine, counting.machine.gate());
    gate.run(permit()).unwrap();
    counting.counter.wait_beyond(1_000);
    assert!(machine.reset(load_counting).is_err(), "it runs");
    let (left, _) = gate.stop_vcpus().unwrap();
    let log = DirtyLog::begin(machine.vm().clone()).unwrap();
    machine.reset(load_counting).unwrap();
    assert!(log.fetch(0).unwrap().iter().all(|word| *word == u64::MAX));
    let count: u64 = machine.memory().read_obj(GuestAddress(COUNTER)).unwrap();
    assert_eq!(count, 0);
    counting.counter.last.store(0, Ordering::SeqCst);
    let skipped = counting.counter.skipped.load(Ordering::SeqCst);
    gate.run(left.unwrap()).unwrap();
    counting.counter.wait_beyond(1_000);
    assert_eq!(counting.counter.skipped.load(Ordering::SeqCst), skipped);
}

#[tokio::test(flavor = "multi_thread")]
async fn unstarted_vcpus_stay_idle_after_restore() {
    if !kvm("unstarted_vcpus_stay_idle_after_restore") {
        return;
    }
    let first = counting(4, false);
    first.machine.gate().run(permit()).unwrap();
    first.counter.wait_beyond(100);
    first.machine.gate().close().unwrap();
    assert!(first.machine.is_parked());
    let state = first.machine.save().unwrap();
    assert_eq!(state.cpus.len(), 4);
    let mut memory = vec![0; 16 << 20];
    first
        .machine
        .memory()
        .read_slice(&mut memory, GuestAddress(0))
        .unwrap();
    let count = first.counter.last.load(Ordering::SeqCst);
    drop(first);

    let second = counting(4, true);
    second
        .machine
        .memory()
        .write_slice(&memory, GuestAddress(0))
        .unwrap();
    second.machine.restore(&state, Duration::ZERO).unwrap();
    second.machine.gate().run(permit()).unwrap();
    second.counter.wait_beyond(count + 100);
    second.machine.gate().close().unwrap();
    assert_eq!(second.counter.skipped.load(Ordering::SeqCst), 0);
    // The vCPUs that were never started are unchanged.
    let cpu = |state: &vmm::builtin::state::MachineState, index: usize| {
        let cpu = serde_json::to_value(&state.cpus[index]).unwrap();
        ["mp_state", "regs", "sregs"].map(|part| cpu[part].clone())
    };
    let later = second.machine.save().unwrap();
    assert_ne!(cpu(&later, 0), cpu(&state, 0));
    for index in 1..4 {
        assert_eq!(cpu(&later, index), cpu(&state, index), "vCPU {index}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupts_between_vcpus_survive_restore() {
    if !kvm("interrupts_between_vcpus_survive_restore") {
        return;
    }
    let mut machine = waking(false);
    let mut count = 0;
    // Each migration finds the interrupt in a different state: pending, taken or answered.
    for _ in 0..WAKING_MOVES {
        machine.machine.gate().run(permit()).unwrap();
        machine.counter.wait_beyond(count + 20);
        machine.machine.gate().close().unwrap();
        assert_eq!(machine.counter.skipped.load(Ordering::SeqCst), 0);
        count = machine.counter.last.load(Ordering::SeqCst);
        let state = machine.machine.save().unwrap();
        let mut memory = vec![0; 16 << 20];
        let all = GuestAddress(0);
        machine
            .machine
            .memory()
            .read_slice(&mut memory, all)
            .unwrap();
        drop(machine);

        machine = waking(true);
        machine.machine.memory().write_slice(&memory, all).unwrap();
        machine.machine.restore(&state, Duration::ZERO).unwrap();
    }
}
