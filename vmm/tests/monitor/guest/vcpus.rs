//! The guest on several vCPUs.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn vcpus_share_the_dirty_rate() {
    if !kvm("vcpus_share_the_dirty_rate") {
        return;
    }
    let host = Host::with_vcpus(VCPUS);
    let mut guest = host.start(20).await;
    let first = guest.wait_until_at_work().await;
    let later = guest
        .wait("every page was checked ten times and written thrice", |r| {
            r.memory_checks > 10 * WORKING_SET_PAGES && r.pages_written > 4 * WORKING_SET_PAGES
        })
        .await;
    guest.assert_sound();
    let elapsed_s = (later.clock_ns - first.clock_ns) as f64 / 1e9;
    let mib = (later.pages_written - first.pages_written) as f64 / 256.0;
    assert!(
        mib <= 20.0 * elapsed_s * 1.1 + 1.0,
        "{mib} MiB in {elapsed_s} s at a set rate of 20 MiB/s"
    );
    assert!(guest.events.try_recv().is_err());
    assert_eq!(host.losses(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_runs_on_the_maximum_vcpu_count() {
    if !kvm("guest_runs_on_the_maximum_vcpu_count") {
        return;
    }
    let host = Host::with_vcpus(*limits::VCPUS.end());
    let guest = host.start(0).await;
    guest.wait_until_at_work().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_vcpu_reports_a_flipped_bit() {
    if !kvm("every_vcpu_reports_a_flipped_bit") {
        return;
    }
    for vcpu in 0..u64::from(VCPUS) {
        let host = Host::with_vcpus(VCPUS);
        let guest = host.start(0).await;
        guest.wait_until_at_work().await;
        guest.stop();
        let (first, count) = part_of(WORKING_SET_PAGES, u64::from(VCPUS), vcpu);
        let page = first + count - 1;
        let mut contents = guest.page(page);
        contents[17] ^= 0x40;
        guest.set_page(page, &contents);
        guest.run();
        let (code, report) = guest.wait_for_error().await;
        assert_eq!((code, report.error_where), (ErrorCode::PageDamaged, page));
        assert_eq!((report.error_expected ^ report.error_found).count_ones(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_shared_page_is_reported() {
    if !kvm("stale_shared_page_is_reported") {
        return;
    }
    let host = Host::with_vcpus(VCPUS);
    let guest = host.start(0).await;
    let first = guest.wait_until_at_work().await;
    guest.stop();
    // The shared counter is a page's first word. It equals the sum of word 16 in consecutive pages, one per vCPU,
    // unless a vCPU is between its two increments.
    let data = 0x10_4000..0x38_0000u64;
    let word = |address| -> u64 {
        let memory = guest.platform.machine.memory();
        memory.read_obj(GuestAddress(address)).unwrap()
    };
    let sums = data.clone().step_by(4096).filter_map(|address| {
        let own = |vcpu| word(address + vcpu * 4096 + 16 * 8);
        let all = (0..u64::from(VCPUS)).map(own);
        all.clone()
            .all(|turns| turns > 20)
            .then(|| all.sum::<u64>())
    });
    let sums: Vec<u64> = sums.collect();
    let is_count = |count: u64| sums.iter().any(|sum| sum - 4 <= count && count <= *sum);
    let page = data
        .step_by(4096)
        .find(|&address| is_count(word(address)))
        .expect("the common count");
    let old = guest.page_at(page);
    guest.run();
    guest
        .wait("steps were made", |report| report.steps > first.steps + 100)
        .await;
    guest.assert_sound();
    guest.stop();
    guest.set_page_at(page, &old);
    guest.run();
    let (code, report) = guest.wait_for_error().await;
    assert_eq!(code, ErrorCode::SharedCountStale);
    assert!(report.error_found < report.error_expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_vcpu_stops_the_step_count() {
    if !kvm("stalled_vcpu_stops_the_step_count") {
        return;
    }
    let host = Host::with_vcpus(VCPUS);
    let guest = host.start(0).await;
    guest.wait_until_at_work().await;
    let mut saved = guest.save().await;
    // As if it had never been started: KVM_MP_STATE_UNINITIALIZED.
    let mut state: serde_json::Value = serde_json::from_slice(&saved.state).unwrap();
    let last = &mut state["cpus"][VCPUS as usize - 1]["mp_state"];
    assert_eq!(*last, "00000000");
    *last = "01000000".into();
    saved.state = state.to_string().into_bytes();
    let guest = host.machine(0, true).await;
    guest.restore(&saved);
    let before = guest.port.report().last.unwrap();
    guest.run();
    // A report has the slowest vCPU's steps. Others may still be catching up with the stalled one.
    let mut last = before;
    for _ in 0..20 {
        let later = guest
            .wait("the first vCPU goes on", |report| {
                report.number > last.number + 30 && report.flushed > last.flushed
            })
            .await;
        if later.steps == last.steps {
            return;
        }
        last = later;
    }
    panic!("every vCPU goes on");
}
