//! Properties of all parsers, on seeded random inputs.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::*;

fn parse(system: &str, text: &[u8]) -> Result<SourceVm, ImportError> {
    <System as clap::ValueEnum>::from_str(system, false)
        .unwrap()
        .parse(text)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, rng_seed: RngSeed::Fixed(41), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn damaged_input_fails_or_reports_safely(
        (system, sample) in select(&SAMPLES[..]),
        edits in prop::collection::vec((any::<Index>(), 0..12_usize, select(&["", "é", "\u{1b}", "9999999999999999999", "-1", ",", "=", ":", "\n", "*", "/"][..])), 1..4),
    ) {
        let mut text = sample.as_bytes().to_vec();
        for (at, length, replacement) in edits {
            let start = at.index(text.len());
            text.splice(start..text.len().min(start + length), replacement.bytes());
        }
        if let Ok(mut vm) = parse(system, &text) {
            prop_assert!(networks::map(&mut vm, &[], &[]).is_ok());
            prop_assert!(vm.nics.iter().all(|nic| (1..=15).contains(&nic.bridge.len())));
            prop_assert!(vm.report().chars().all(|c| c == '\n' || !c.is_control()));
        }
    }

    #[test]
    fn an_unknown_setting_is_always_reported(
        name in select(&["xyzzy", "plugh", "frob9"][..]),
        (system, sample, anchor, addition) in select(&[
            ("libvirt", libvirt::DESK, "<devices>", "<NAME a='1'/>"),
            ("libvirt", libvirt::DESK, "<os>", "<NAME/>"),
            ("libvirt", libvirt::DESK, "<target dev='vda'", " NAME='1'"),
            ("libvirt", libvirt::DESK, "<model type='virtio'", " NAME='1'"),
            ("proxmox", proxmox::DB, "name: db\n", "NAME: 1\n"),
            ("proxmox", proxmox::DB, "size=8G", ",NAME=1"),
            ("proxmox", proxmox::DB, "tag=30", ",NAME=1"),
            ("ova", ovf::VMWARE, "<VirtualHardwareSection>", "<vmw:Config vmw:key='NAME' vmw:value='1'/>"),
            ("ova", ovf::VMWARE, "ovf:diskId=\"spool\"", " NAME='1'"),
            ("ova", ovf::VMWARE, "</rasd:Connection>", "<NAME>1</NAME>"),
            ("ova", ovf::VIRTUALBOX, "<Hardware>", "<NAME a='1'/>"),
            ("ova", ovf::OVIRT, "</BiosType>", "<NAME>1</NAME>"),
            ("vmx", vmx::MAIL, "\"efi\"\n", "ethernet0.NAME = \"1\"\n"),
            ("vmx", vmx::MAIL, "\"efi\"\n", "NAME = \"1\"\n"),
            ("hyperv", hyperv::APP, "\"IsLegacy\": false,", "\"NAME\": 1,"),
        ][..]),
    ) {
        let text = sample.replacen(anchor, &format!("{anchor}{}", addition.replace("NAME", name)), 1);
        let dropped = parse(system, text.as_bytes()).unwrap().dropped;
        prop_assert!(dropped.iter().any(|line| line.contains(name)), "{anchor}: {dropped:?}");
    }
}
