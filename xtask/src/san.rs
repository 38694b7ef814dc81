//! Runs tests against real SCSI targets, each in a new emulated host. See tests/san/README.md.

use std::process::Command;
use std::time::Instant;

use anyhow::Context;
use clap::ValueEnum;

use crate::build::{self, Profile};

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Trial {
    /// Two conformance cases on Linux LIO, and the rejection of `tgt`.
    Sample,
    /// The conformance suite on a `lun:` volume.
    FenceLun,
    /// The conformance suite on `dev:` volumes with reservations.
    FenceDev,
    /// Migration, drain, backup and failover of a QEMU guest.
    Manual,
    /// Path failures, a target restart, growth, 4 KiB sectors, and `tgt`.
    Faults,
    /// The failover of a `dev:` volume with reservations.
    Device,
    /// LUN pass-through, guest reservations and virtual ports.
    FibreChannel,
}

pub fn run(trials: &[Trial]) -> anyhow::Result<()> {
    let directory = build::root().join("tests/san");
    build::installed_and(Profile::Dev, "clusterctl")?;
    for trial in trials {
        // That script starts the lab itself, with more modules.
        let is_own_lab = matches!(trial, Trial::FibreChannel);
        let mut lab = Command::new(if is_own_lab {
            "bash".into()
        } else {
            directory.join("lab")
        });
        let (filter, script) = match trial {
            Trial::Sample => ("luns::lun_sample", None),
            Trial::FenceLun => ("luns::lun_lio", None),
            Trial::FenceDev => ("luns::dev_reserved", None),
            Trial::Manual => ("", Some("lun")),
            Trial::Faults => ("", Some("lun-faults")),
            Trial::Device => ("", Some("device")),
            Trial::FibreChannel => ("", Some("fibre-channel")),
        };
        match script {
            Some(script) => lab
                .env("BATON_PROGRAMS", build::tested_programs()?)
                .arg(directory.join(script)),
            None => lab
                .env("EMULATED_CLOCK", "real")
                .arg(build::test_with("broker", "")?)
                .args(["--ignored", "--test-threads=1", "--color=never", filter]),
        };
        let began = Instant::now();
        build::run(&mut lab).with_context(|| format!("the SAN trial {trial:?} failed"))?;
        println!(
            "SAN trial {trial:?} passed in {} s",
            began.elapsed().as_secs()
        );
    }
    Ok(())
}
