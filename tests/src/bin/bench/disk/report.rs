//! Turns the samples into figures. Plain QEMU's result for a load is that of its fastest configuration.

use std::collections::BTreeMap;
use std::fmt;

use tests::figures::{self, median};

use super::contender::{Contender, Sample};
use super::storage::Volume;
use crate::load_guest::Load;

/// QEMU's NBD client keeps no more requests in flight.
const DEFAULT_DEPTH_MAX: u32 = 16;

/// The results of one load on one kind of volume.
pub struct Case {
    volume: Volume,
    load: Load,
    results: BTreeMap<Contender, Rounds>,
}

#[derive(Default)]
struct Rounds {
    iops: Vec<f64>,
    cpu_us: Vec<f64>,
}

impl Case {
    pub fn new(volume: Volume, load: Load) -> Case {
        Case {
            volume,
            load,
            results: BTreeMap::new(),
        }
    }

    pub fn add(&mut self, contender: Contender, sample: Sample) {
        let rounds = self.results.entry(contender).or_default();
        rounds.iops.push(sample.iops);
        rounds.cpu_us.push(sample.cpu_us);
    }

    fn baseline(&self, contender: Contender) -> Option<(&Contender, &Rounds)> {
        if contender == Contender::Linked {
            return self.results.get_key_value(&Contender::Default);
        }
        let plain = self.results.iter().filter(|(it, _)| it.is_plain());
        plain.max_by(|a, b| median(&a.1.iops).total_cmp(&median(&b.1.iops)))
    }

    fn ratios(&self, contender: Contender, of: fn(&Rounds) -> &Vec<f64>) -> Option<Vec<f64>> {
        let (ours, theirs) = (self.results.get(&contender)?, self.baseline(contender)?.1);
        Some(
            of(ours)
                .iter()
                .zip(of(theirs))
                .map(|(a, b)| a / b)
                .collect(),
        )
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}", self.volume, self.load)?;
        for (contender, rounds) in &self.results {
            let (iops, cpu_us) = (median(&rounds.iops), median(&rounds.cpu_us));
            write!(f, "; {contender}: {iops:.0} IOPS, {cpu_us:.0} µs")?;
        }
        Ok(())
    }
}

pub fn add_volume(result: &mut figures::Result, volume: Volume, cases: &[Case]) {
    for case in cases {
        for (&contender, ours) in case.results.iter().filter(|(it, _)| !it.is_plain()) {
            let name = format!("{volume}_{}_{contender}", case.load);
            let cpu_name = format!("{name}_cpu");
            if let Some((peer, theirs)) = case.baseline(contender) {
                let peer = peer.to_string();
                result.add_paired(&name, &ours.iops, "IOPS", &peer, &theirs.iops);
                result.add_paired(&cpu_name, &ours.cpu_us, "µs", &peer, &theirs.cpu_us);
            } else {
                result.add_rounds(&name, &ours.iops, "IOPS");
                result.add_rounds(&cpu_name, &ours.cpu_us, "µs");
            }
        }
    }
    let peer = if volume == Volume::Smb {
        "qemu_nfs"
    } else {
        "qemu"
    };
    let shallow = cases.iter().filter(|it| it.load.depth <= DEFAULT_DEPTH_MAX);
    let name = format!("{volume}_default_over_{peer}");
    add_worst(result, &name, Contender::Default, Measure::Rate, shallow);
}

pub fn add_summary(result: &mut figures::Result, cases: &[Case]) {
    let shallow = cases.iter().filter(|it| it.load.depth <= DEFAULT_DEPTH_MAX);
    // On SMB, plain QEMU does not use the same storage.
    let comparable = shallow.clone().filter(|it| it.volume != Volume::Smb);
    add_worst(
        result,
        "default_over_qemu",
        Contender::Default,
        Measure::Rate,
        comparable,
    );
    let small = shallow.filter(|it| it.volume == Volume::Lun && it.load.kib == 4);
    add_worst(
        result,
        "default_cpu_over_qemu",
        Contender::Default,
        Measure::Cpu,
        small,
    );
    let most_vms = cases.iter().map(|it| it.load.vms).max();
    let crowded = cases.iter().filter(|it| Some(it.load.vms) == most_vms);
    add_worst(
        result,
        "linked_over_full",
        Contender::Linked,
        Measure::Rate,
        crowded,
    );
}

#[derive(Clone, Copy)]
enum Measure {
    Rate,
    Cpu,
}

/// Adds the ratios of the case with the worst median, if the contender and its baseline ran at all.
fn add_worst<'c>(
    result: &mut figures::Result,
    name: &str,
    contender: Contender,
    measure: Measure,
    cases: impl Iterator<Item = &'c Case>,
) {
    let scored = cases.filter_map(|case| {
        let (ratios, sign) = match measure {
            Measure::Rate => (case.ratios(contender, |it| &it.iops)?, 1.0_f64),
            Measure::Cpu => (case.ratios(contender, |it| &it.cpu_us)?, -1.0),
        };
        Some((sign * median(&ratios), ratios, case))
    });
    if let Some((_, ratios, case)) = scored.min_by(|a, b| a.0.total_cmp(&b.0)) {
        result.add_rounds(name, &ratios, &format!("× ({}_{})", case.volume, case.load));
    }
}
