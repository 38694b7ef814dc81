//! Turns counter readings into rates, and keeps a bounded history of them at two resolutions.

use std::collections::{BTreeMap, VecDeque};

use cluster_model::VmId;

use crate::host::taps::{Interfaces, Traffic};

/// A history takes up to 30 kB. Beyond this number, those of the VMs that left first are dropped.
const VMS_MAX: usize = 2_048;

/// The spacing and retention of samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resolution {
    pub step_s: u32,
    pub range_s: u32,
}

pub const FINE: Resolution = Resolution {
    step_s: 10,
    range_s: 3_600,
};
pub const COARSE: Resolution = Resolution {
    step_s: 300,
    range_s: 86_400,
};

/// The finest resolution that covers a period.
pub fn resolution(range_s: u32) -> Option<Resolution> {
    [FINE, COARSE].into_iter().find(|it| range_s <= it.range_s)
}

/// A VM's counters at one moment.
#[derive(Clone, Debug, Default)]
pub struct Reading {
    /// The monitor's nonce. Each monitor counts from zero.
    pub monitor: u64,
    pub monotonic_ns: u64,
    pub vcpus: u32,
    pub cpu_ns: u64,
    pub memory_bytes: u64,
    pub disk_read_bytes: u64,
    pub disk_written_bytes: u64,
    pub taps: Interfaces,
}

/// A VM's average load during an interval.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    /// The end of the interval.
    pub at_ms: u64,
    /// CPU load, memory, and the bytes per second read, written, received and sent.
    pub values: [f32; 6],
}

impl Sample {
    fn between(old: &Reading, new: &Reading, at_ms: u64) -> Option<Sample> {
        if old.monitor != new.monitor || new.monotonic_ns <= old.monotonic_ns {
            return None;
        }
        let seconds = (new.monotonic_ns - old.monotonic_ns) as f32 / 1e9;
        // A sum over disks falls when one is removed.
        let rate = |old: u64, new: u64| new.saturating_sub(old) as f32 / seconds;
        let network = |bytes: fn(&Traffic) -> u64| {
            let taps = new.taps.iter();
            taps.map(|(tap, new)| rate(old.taps.get(tap).map_or(bytes(new), bytes), bytes(new)))
                .sum()
        };
        let cpus = rate(old.cpu_ns, new.cpu_ns) / 1e9;
        let values = [
            // Device emulation counts too, so a VM can use more than its vCPUs.
            (cpus / new.vcpus.max(1) as f32).min(1.0),
            new.memory_bytes as f32,
            rate(old.disk_read_bytes, new.disk_read_bytes),
            rate(old.disk_written_bytes, new.disk_written_bytes),
            network(|it| it.received),
            network(|it| it.sent),
        ];
        Some(Sample { at_ms, values })
    }
}

/// One VM's samples, oldest first.
#[derive(Debug, Default)]
struct History {
    fine: VecDeque<Sample>,
    coarse: VecDeque<Sample>,
    /// The number of samples that the last coarse one averages.
    averaged: u32,
}

impl History {
    fn add(&mut self, sample: Sample) {
        // The wall clock may have been set back.
        self.fine.retain(|it| it.at_ms < sample.at_ms);
        self.coarse.retain(|it| it.at_ms < sample.at_ms);
        push(&mut self.fine, FINE, sample);
        let interval = |it: &Sample| it.at_ms / (u64::from(COARSE.step_s) * 1_000);
        match self.coarse.back_mut() {
            Some(last) if interval(last) == interval(&sample) => {
                self.averaged += 1;
                last.at_ms = sample.at_ms;
                for (mean, value) in last.values.iter_mut().zip(sample.values) {
                    *mean += (value - *mean) / self.averaged as f32;
                }
            }
            _ => {
                self.averaged = 1;
                push(&mut self.coarse, COARSE, sample);
            }
        }
    }

    fn last_ms(&self) -> u64 {
        self.fine.back().map_or(0, |sample| sample.at_ms)
    }
}

fn push(samples: &mut VecDeque<Sample>, resolution: Resolution, sample: Sample) {
    if samples.len() >= (resolution.range_s / resolution.step_s) as usize {
        samples.pop_front();
    }
    samples.push_back(sample);
}

/// The histories of all VMs that ran on a node.
#[derive(Debug, Default)]
pub struct Histories {
    vms: BTreeMap<VmId, History>,
    previous: BTreeMap<VmId, Reading>,
}

impl Histories {
    /// Adds a sample for each VM that also has a previous reading, and forgets deleted VMs and expired histories.
    pub fn record(
        &mut self,
        readings: BTreeMap<VmId, Reading>,
        now_ms: u64,
        exists: impl Fn(VmId) -> bool,
    ) {
        for (vm, new) in &readings {
            let old = self.previous.get(vm);
            if let Some(sample) = old.and_then(|old| Sample::between(old, new, now_ms)) {
                self.vms.entry(*vm).or_default().add(sample);
            }
        }
        self.previous = readings;
        let expired_ms = now_ms.saturating_sub(u64::from(COARSE.range_s) * 1_000);
        (self.vms).retain(|vm, history| exists(*vm) && history.last_ms() > expired_ms);
        if let Some(surplus @ 1..) = self.vms.len().checked_sub(VMS_MAX) {
            let by_age = self.vms.iter().map(|(vm, it)| (it.last_ms(), *vm));
            let mut by_age: Vec<_> = by_age.collect();
            by_age.sort_unstable();
            for (_, vm) in &by_age[..surplus] {
                self.vms.remove(vm);
            }
        }
    }

    /// A VM's samples after `after_ms`, oldest first.
    pub fn samples(&self, vm: VmId, resolution: Resolution, after_ms: u64) -> Vec<Sample> {
        let history = self.vms.get(&vm).into_iter();
        let samples = history.flat_map(|it| match resolution {
            FINE => &it.fine,
            _ => &it.coarse,
        });
        samples.filter(|it| it.at_ms > after_ms).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VM: VmId = VmId(1);

    /// A VM with two vCPUs that has used one CPU, and written and received at constant rates.
    fn reading(at_s: u64) -> Reading {
        let (received, sent) = (at_s * 30, 0);
        Reading {
            monotonic_ns: at_s * 1_000_000_000,
            vcpus: 2,
            cpu_ns: at_s * 1_000_000_000,
            memory_bytes: at_s,
            disk_written_bytes: at_s * 100,
            taps: [("tap".to_owned(), Traffic { received, sent })].into(),
            ..Reading::default()
        }
    }

    fn run(until_s: u64) -> Histories {
        let mut histories = Histories::default();
        for at_s in (0..=until_s).step_by(10) {
            histories.record([(VM, reading(at_s))].into(), at_s * 1_000, |_| true);
        }
        histories
    }

    #[test]
    fn coarse_samples_average_the_rates() {
        let histories = run(30);
        let sample = |at_ms, memory| Sample {
            at_ms,
            values: [0.5, memory, 0.0, 100.0, 30.0, 0.0],
        };
        let fine = [sample(20_000, 20.0), sample(30_000, 30.0)];
        assert_eq!(histories.samples(VM, FINE, 10_000), fine);
        assert_eq!(histories.samples(VM, COARSE, 0), [sample(30_000, 20.0)]);
    }

    #[test]
    fn counter_reset_causes_no_spike() {
        let restarted = Reading {
            monitor: 2,
            ..reading(20)
        };
        assert_eq!(Sample::between(&reading(10), &restarted, 0), None);
        let unplugged = Reading {
            disk_written_bytes: 0,
            taps: Interfaces::new(),
            ..reading(20)
        };
        let sample = Sample::between(&reading(10), &unplugged, 0).unwrap();
        assert_eq!(sample.values[2..], [0.0; 4]);
    }

    #[test]
    fn history_keeps_an_hour_and_a_day() {
        let histories = run(100_000);
        assert_eq!(histories.samples(VM, FINE, 0).len(), 360);
        assert_eq!(histories.samples(VM, COARSE, 0).len(), 288);
    }

    #[test]
    fn history_ends_on_deletion_or_expiry() {
        for (now_ms, exists, kept) in [(40_000, true, 3), (40_000, false, 0), (86_430_000, true, 0)]
        {
            let mut histories = run(30);
            histories.record(BTreeMap::new(), now_ms, |_| exists);
            assert_eq!(histories.samples(VM, FINE, 0).len(), kept);
        }
    }

    #[test]
    fn oldest_history_is_evicted_first() {
        let mut histories = run(10);
        for at_s in [20, 30] {
            let others = (0..VMS_MAX as u64).map(|it| (VmId(it + 2), reading(at_s)));
            histories.record(others.collect(), at_s * 1_000, |_| true);
        }
        assert_eq!(histories.vms.len(), VMS_MAX);
        assert!(!histories.vms.contains_key(&VM));
    }

    #[test]
    fn clock_step_keeps_samples_ordered() {
        let mut histories = run(30);
        histories.record([(VM, reading(40))].into(), 15_000, |_| true);
        let samples = histories.samples(VM, FINE, 0);
        let times: Vec<u64> = samples.iter().map(|it| it.at_ms).collect();
        assert_eq!(times, [10_000, 15_000]);
    }
}
