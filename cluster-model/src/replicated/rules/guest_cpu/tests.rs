use std::collections::BTreeMap;

use super::*;
use crate::cluster::alert;
use crate::cluster::cpu_report::{check_baselines, check_cpu_flags, cpu_groups};
use crate::ids::{NodeId, VmId};
use crate::node::cpu_inventory::CpuInventory;
use crate::replicated::command::Command;
use crate::replicated::rules::{address_layout, placement, requirements};
use crate::replicated::state::{QemuVersion, VmSpec};
use crate::scheduling::capacity::capacity;
use crate::testing::{World, pc, qemu};

type Names = BTreeSet<String>;

/// Each host with its x86-64 level and the family of its model. Within a product line, oldest first.
const XEONS: [(&str, u32, &str); 10] = [
    ("sandy-bridge", 2, "SandyBridge"),
    ("haswell", 3, "Haswell"),
    ("broadwell", 3, "Broadwell"),
    ("skylake", 4, "Skylake-Server"),
    ("cascade-lake", 4, "Cascadelake"),
    ("cooper-lake", 4, "Cooperlake"),
    ("ice-lake", 4, "Icelake"),
    ("sapphire-rapids", 4, "SapphireRapids"),
    ("emerald-rapids", 4, "SapphireRapids"),
    ("granite-rapids", 4, "GraniteRapids"),
];
const ATOMS: [(&str, u32, &str); 2] = [
    ("snow-ridge", 2, "Snowridge"),
    ("sierra-forest", 3, "SierraForest"),
];
const ZENS: [(&str, u32, &str); 5] = [
    ("zen1", 3, "EPYC-v"),
    ("zen2", 3, "EPYC-Rome"),
    ("zen3", 3, "EPYC-Milan"),
    ("zen4", 4, "EPYC-Genoa"),
    ("zen5", 4, "EPYC-Genoa"),
];

/// The features of real hosts and of QEMU's models.
struct Cpus(BTreeMap<String, Names>);

impl Cpus {
    fn load() -> Cpus {
        let mut all: BTreeMap<String, Names> = BTreeMap::new();
        for line in include_str!("cpus.txt")
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            let (name, words) = line.split_once(" = ").unwrap();
            let mut features = Names::new();
            for word in words.split(' ') {
                match word.split_at(1) {
                    ("+", feature) => assert!(features.insert(feature.into())),
                    ("-", feature) => assert!(features.remove(feature)),
                    _ => features = all[word].clone(),
                }
            }
            all.insert(name.into(), features);
        }
        Cpus(all)
    }

    fn inventory(&self, host: &str) -> CpuInventory {
        let known: BTreeSet<&String> = self.0.values().flatten().collect();
        CpuInventory {
            amd: host.starts_with("zen"),
            kvm: true,
            host: known
                .into_iter()
                .map(|name| (name.clone(), self.0[host].contains(name)))
                .collect(),
            nested: Names::new(),
            models: self
                .0
                .clone()
                .into_iter()
                .filter(|(name, _)| name.contains("-v"))
                .collect(),
        }
    }

    fn facts(&self, host: &str) -> QemuFacts {
        let mut facts = qemu(10);
        facts.hardware.cpu.phys_bits = 46;
        facts.hardware.cpu_catalog = Some(self.inventory(host).to_catalog().into());
        facts
    }

    fn world(&self, hosts: &[&str]) -> World {
        World::with_qemus(
            &hosts
                .iter()
                .map(|host| Some(self.facts(host)))
                .collect::<Vec<_>>(),
        )
    }

    /// The features that QEMU builds from the VM's record, computed without the catalog.
    fn seen_by(&self, vm: &Vm) -> Names {
        let extras = &vm.qemu_cpu_extras;
        let mut model = self.0[vm.qemu_cpu.as_ref().unwrap()].clone();
        model.retain(|name| match name.as_str() {
            "svm" | "npt" | "nrip-save" | "svme-addr-chk" | "vnmi" => extras.flags.contains("svm"),
            "topoext" => false,
            _ => !name.starts_with("vmx") || extras.flags.contains("vmx"),
        });
        &(&model | &extras.flags) - &extras.disabled
    }
}

fn spec(change: impl FnOnce(&mut QemuConfig)) -> VmSpec {
    pc(|pc| {
        pc.hardware_revision = HardwareRevision::V5;
        change(pc);
    })
}

fn start(world: &mut World, node: u64, spec: VmSpec) -> VmId {
    world.running_with(&format!("vm{}", world.state.vms.len()), spec, NodeId(node))
}

/// Restarts a node's daemon with another QEMU or CPU.
fn replace(world: &mut World, node: u64, qemu: &QemuFacts) {
    let mut known = world.state.nodes[&NodeId(node)].clone();
    known.facts.qemu = Some(Box::new(qemu.clone()));
    world.done(Command::RegisterNode {
        node: known.id,
        incarnation: known.incarnation,
        replaces: known.incarnation,
        address: known.address,
        facts: known.facts,
    });
}

fn migrates(world: &World, vm: VmId, to: u64) -> Result<(), String> {
    let (vm, nodes) = (world.vm(vm), &world.state.nodes);
    requirements::compatible(
        vm,
        &nodes[&vm.ownership.owner.unwrap()],
        &nodes[&NodeId(to)],
    )
    .map_err(|why| why.to_string())
}

fn may_run(world: &World, vm: VmId, node: u64) -> Result<(), String> {
    placement::may_run(
        &world.state,
        world.vm(vm),
        &world.state.nodes[&NodeId(node)],
    )
    .map_err(|why| why.to_string())
}

fn alerts(world: &World) -> Vec<&'static str> {
    alert::tests::of_state(&world.state)
        .iter()
        .map(|alert| alert.kind)
        .collect()
}

#[test]
fn all_generation_pairs_share_a_cpu() {
    let cpus = Cpus::load();
    for line in [[&XEONS[..], &ATOMS].concat(), ZENS.to_vec()] {
        let hosts: Vec<_> = line.iter().map(|host| (host, cpus.facts(host.0))).collect();
        for ((first, first_level, family), first_facts) in &hosts {
            for ((second, second_level, _), second_facts) in &hosts {
                let pair = format!("{first} to {second}");
                let mut world = World::with_qemus(&[Some(first_facts.clone()), None]);
                let early = start(&mut world, 1, spec(|_| ()));
                let model = world.vm(early).qemu_cpu.clone().unwrap();
                assert!(model.starts_with(family), "{first} gets {model}");
                let added = [("new".to_owned(), second_facts.clone())].into();
                let preview = cpu_groups(&world.state, &added, &BTreeSet::new()).remove(0);
                world.settings(|it| {
                    it.cpu_baseline_intel = preview.pin.parse().unwrap();
                    it.cpu_baseline_amd = it.cpu_baseline_intel.clone();
                });
                let pinned = start(&mut world, 1, spec(|_| ()));
                world.settings(|it| {
                    (it.cpu_baseline_intel, it.cpu_baseline_amd) = Default::default()
                });

                replace(&mut world, 2, second_facts);
                let shared = &cpus.0[*first] & &cpus.0[*second];
                let fits = cpus.seen_by(world.vm(early)).is_subset(&shared);
                assert_eq!(migrates(&world, early, 2).is_ok(), fits, "{pair}");
                assert_eq!(
                    (
                        preview.lost.is_empty(),
                        preview.hosts[1].blocked_vms.is_empty()
                    ),
                    (fits, fits),
                    "{pair}"
                );
                let late = start(&mut world, 1, spec(|_| ()));
                assert_eq!(
                    cpus.seen_by(world.vm(pinned)),
                    cpus.seen_by(world.vm(late)),
                    "{pair}"
                );
                let can_nest = shared.contains("vmx") || shared.contains("svm");
                let nested = start(&mut world, 1, spec(|pc| pc.nested = can_nest));
                for (vm, nests) in [(pinned, false), (late, false), (nested, can_nest)] {
                    let seen = cpus.seen_by(world.vm(vm));
                    assert_eq!(&seen - &shared, Names::new(), "{pair}");
                    assert_eq!(
                        x86_64_level(|name| seen.contains(name)),
                        *first_level.min(second_level),
                        "{pair}"
                    );
                    assert_eq!(
                        seen.contains("vmx") || seen.contains("svm"),
                        nests,
                        "{pair}"
                    );
                    assert_eq!(migrates(&world, vm, 2), Ok(()), "{pair}");
                }
            }
        }
    }
}

#[test]
fn running_vms_migrate_to_the_newest_server_of_their_line() {
    let mut cpus = Cpus::load();
    // Later microcode than that of the recordings adds these.
    for host in ["cascade-lake", "ice-lake"] {
        cpus.0
            .get_mut(host)
            .unwrap()
            .extend(["fb-clear", "tsx-ctrl"].map(str::to_owned));
    }
    for (line, newest) in [
        (&XEONS[..], "granite-rapids"),
        (&ATOMS[..], "sierra-forest"),
        (&ZENS[..3], "zen4"),
    ] {
        for (old, ..) in line {
            let mut world = World::with_qemus(&[Some(cpus.facts(old)), None]);
            let vms = [None, Some("Nehalem-v1".to_owned())]
                .map(|model| start(&mut world, 1, spec(|pc| pc.cpu = model)));
            replace(&mut world, 2, &cpus.facts(newest));
            for vm in vms {
                assert_eq!(migrates(&world, vm, 2), Ok(()), "{old}");
            }
        }
    }
}

#[test]
fn a_node_without_a_catalog_still_limits_the_default_cpu() {
    let mut world = World::with_qemus(&[Some(Cpus::load().facts("zen4")), Some(qemu(10))]);
    let vm = start(&mut world, 1, spec(|_| ()));
    assert_eq!(world.vm(vm).qemu_cpu.as_deref(), Some("EPYC-v3"));
}

#[test]
fn vendors_do_not_restrict_each_other() {
    let cpus = Cpus::load();
    let mut world = cpus.world(&["sapphire-rapids", "zen1"]);
    world.settings(|it| it.cpu_baseline_amd = "Nehalem".parse().unwrap());
    let vm = start(&mut world, 1, spec(|_| ()));
    assert!(cpus.seen_by(world.vm(vm)).contains("amx-tile"));
    assert!(migrates(&world, vm, 2).is_err());
}

#[test]
fn the_host_cpu_stays_that_of_the_first_node() {
    let cpus = Cpus::load();
    let mut world = cpus.world(&["zen3", "zen4", "zen2"]);
    let vm = start(
        &mut world,
        1,
        VmSpec {
            cpu_model: CpuModel::Host,
            ..spec(|_| ())
        },
    );
    for to in [2, 1] {
        let (migration, _) = world.migrate(vm, NodeId(to));
        world.cutover(migration);
        world.activate(vm);
        let seen = cpus.seen_by(world.vm(vm));
        assert!(seen.contains("svm") && seen.contains("vaes") && !seen.contains("avx512f"));
    }
    assert!(migrates(&world, vm, 3).unwrap_err().contains("vaes"));
}

#[test]
fn flags_override_the_baseline_and_follow_dependencies() {
    let cpus = Cpus::load();
    let mut world = cpus.world(&["granite-rapids", "sierra-forest"]);
    for (baseline, flags, present, absent) in [
        (
            "auto",
            "",
            "avx2 kvm-pv-unhalt kvm-asyncpf-int md-clear",
            "avx512f vmx ibpb",
        ),
        (
            "auto",
            "+avx512vnni",
            "avx512f avx512bw amx-tile",
            "tsx-ctrl",
        ),
        ("auto", "-avx", "sse4.2", "avx2 fma vaes avx-vnni"),
        ("auto,-avx,-aes", "+avx", "avx2", "aes"),
        (
            "Westmere,+avx2",
            "-avx",
            "md-clear kvm-pv-ipi",
            "avx2 mds-no",
        ),
        ("Westmere", "+avx2", "xsave avx avx2", "bmi1"),
        ("auto,+vmx", "-xsaves", "vmx vmx-ept", "xsaves vmx-xsaves"),
    ] {
        world.settings(|it| it.cpu_baseline_intel = baseline.parse().unwrap());
        let vm = start(
            &mut world,
            1,
            spec(|pc| pc.cpu_flags = flags.parse().unwrap()),
        );
        let seen = cpus.seen_by(world.vm(vm));
        assert!(
            present.split(' ').all(|name| seen.contains(name)),
            "{baseline} {flags}: {seen:?}"
        );
        assert!(
            !absent.split(' ').any(|name| seen.contains(name)),
            "{baseline} {flags}: {seen:?}"
        );
        assert_eq!(may_run(&world, vm, 2).is_ok(), !flags.contains("avx512"));
    }
}

#[test]
fn older_revisions_get_no_new_accelerations() {
    let cpus = Cpus::load();
    let mut world = cpus.world(&["zen4"]);
    let vm = start(
        &mut world,
        1,
        spec(|pc| pc.hardware_revision = HardwareRevision::V4),
    );
    let seen = cpus.seen_by(world.vm(vm));
    assert!(seen.contains("kvmclock") && !seen.contains("kvm-pv-unhalt"));
}

#[test]
fn host_below_baseline_is_unfit_and_alerts() {
    let cpus = Cpus::load();
    let mut world = cpus.world(&["sapphire-rapids", "haswell"]);
    let check = |text: &str| {
        let settings = Settings {
            cpu_baseline_intel: text.parse().unwrap(),
            ..Settings::default()
        };
        check_baselines(&world.state, &settings).is_ok()
    };
    assert!(check("haswell-v4,phys-bits=39"));
    assert!(
        ![
            "Skylake-Server",
            "Z80",
            "auto,-avx3",
            "-vmx-ept",
            "-lm",
            "phys-bits=48"
        ]
        .into_iter()
        .any(check)
    );
    assert!(
        check_cpu_flags(
            &world.state,
            Some("Haswell-v4"),
            &"+amx-tile".parse().unwrap()
        )
        .is_err()
    );
    world.settings(|it| it.cpu_baseline_intel = "Skylake-Server".parse().unwrap());
    let vm = start(&mut world, 1, spec(|_| ()));
    assert!(cpus.seen_by(world.vm(vm)).contains("md-clear"));
    assert!(may_run(&world, vm, 2).unwrap_err().contains("avx512f"));
    assert_eq!(alerts(&world), ["cpu-baseline"]);
}

fn world_of_widths(widths: [u8; 3]) -> World {
    let facts = Cpus::load().facts("skylake");
    World::with_qemus(&widths.map(|bits| {
        let mut facts = facts.clone();
        facts.hardware.cpu.phys_bits = bits;
        Some(facts)
    }))
}

fn growable(max_gib: u64) -> VmSpec {
    spec(|pc| pc.compute.max_memory_mib = Some(max_gib << 10))
}

#[test]
fn narrow_hosts_and_baselines_limit_only_the_vms_that_fit() {
    for (level, baseline, max_gib, bits) in [
        (5, "auto", 428, 39),
        (5, "auto", 429, 46),
        (5, "phys-bits=39", 429, 46),
        (5, "phys-bits=36", 2, 39),
        (4, "auto", 429, 39),
    ] {
        let mut world = world_of_widths([48, 46, 39]);
        world.state.level = level;
        world.settings(|it| it.cpu_baseline_intel = baseline.parse().unwrap());
        let vm = start(&mut world, 1, growable(max_gib));
        assert_eq!(world.vm(vm).qemu_cpu_extras.phys_bits, bits);
        assert_eq!(migrates(&world, vm, 2), Ok(()));
        assert_eq!(may_run(&world, vm, 3).is_ok(), bits == 39);
        let narrow = &world.state.nodes[&NodeId(3)];
        let defined = address_layout::addresses_spec(&world.state, narrow, &growable(max_gib));
        assert_eq!(defined.is_ok(), bits == 39);
    }
}

#[test]
fn a_width_that_qemu_does_not_enforce_excludes_no_host() {
    let mut world = world_of_widths([46, 0, 39]);
    let vm = world.create_with("large", growable(512));
    assert_eq!(may_run(&world, vm, 2), Ok(()));
    assert!(may_run(&world, vm, 3).unwrap_err().contains("needs 40"));

    let mut narrow = world.state.nodes[&NodeId(3)].clone();
    let revision_1 = VmSpec {
        memory_mib: 512 << 10,
        ..pc(|_| ())
    };
    assert!(address_layout::addresses_spec(&world.state, &narrow, &revision_1).is_ok());
    narrow.facts.qemu.as_mut().unwrap().qemu.version = QemuVersion(6, 2);
    assert!(address_layout::addresses_vm(&world.state, &narrow, world.vm(vm)).is_ok());
}

#[test]
fn plain_models_rank_by_level_and_then_by_version() {
    let inventory = Cpus::load().inventory("sierra-forest");
    let ranked = inventory.ranked_models();
    let positions = [
        "Skylake-Server-v3",
        "Skylake-Server-v1",
        "Haswell-v1",
        "Snowridge-v4",
    ]
    .map(|name| ranked.iter().position(|model| *model == name).unwrap());
    assert!(positions.is_sorted());
}

#[test]
fn a_node_that_loses_kvm_is_no_capacity_until_it_is_repaired() {
    let mut emulating = qemu(10);
    emulating.qemu.kvm = false;
    let mut world = World::with_qemus(&[Some(qemu(10)), Some(emulating.clone())]);
    let vm = start(&mut world, 1, spec(|_| ()));
    let nodes = |world: &World| {
        capacity(&world.state, &Default::default(), 1, 64)
            .nodes
            .len()
    };
    assert!(
        may_run(&world, vm, 2)
            .unwrap_err()
            .contains("does not use KVM")
    );
    assert_eq!((nodes(&world), alerts(&world)), (1, vec!["kvm-missing"]));
    replace(&mut world, 1, &emulating);
    assert_eq!(nodes(&world), 0);
    assert_eq!(world.state.events.back().unwrap().kind, "node.qemu-changed");
    replace(&mut world, 2, &qemu(10));
    assert_eq!(may_run(&world, vm, 2), Ok(()));
    world.settings(|it| it.allow_emulation = true);
    assert_eq!((nodes(&world), alerts(&world)), (2, vec![]));
}

#[test]
fn a_vm_keeps_its_qemu_version_across_package_upgrades() {
    let mut world = World::with_qemus(&[Some(qemu(9)), Some(qemu(9)), Some(qemu(10))]);
    let old = start(&mut world, 1, spec(|_| ()));
    replace(&mut world, 1, &qemu(10));
    let new = start(&mut world, 1, spec(|_| ()));
    replace(&mut world, 1, &qemu(11));
    assert_eq!(
        world.vm(new).replaced_qemu.unwrap().version,
        QemuVersion(10, 0)
    );
    assert_eq!(migrates(&world, old, 2), Ok(()));
    assert!(migrates(&world, new, 2).is_err());
    let (migration, _) = world.migrate(old, NodeId(3));
    world.cutover(migration);
    assert!(
        migrates(&world, old, 2)
            .unwrap_err()
            .contains("runs on QEMU 10.0")
    );
}
