use super::*;
use crate::ids::{Incarnation, NodeId, VmId};
use crate::replicated::command::Command;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{NodeFacts, Rule, VmSpec};
use crate::testing::{World, facts, name, spec};

const SSE3: u32 = 1;
const AVX: u32 = 1 << 28;
const OSXSAVE: u32 = 1 << 27;

/// A processor with these bits of leaf 1, ECX.
fn cpu(bits: u32) -> CpuFeatures {
    CpuFeatures::read(|word| match (word.leaf, word.register) {
        ((1, 0), Register::Ecx) => bits,
        _ => 0,
    })
}

/// Nodes 1, 2, … with such processors.
fn world(cpus: &[u32]) -> World {
    let mut world = World::new(cpus.len() as u64, 1_024);
    for (node, bits) in (1..).zip(cpus) {
        world.done(Command::RegisterNode {
            node: NodeId(node),
            incarnation: Incarnation(1),
            replaces: Incarnation(1),
            address: "x:1".into(),
            facts: NodeFacts {
                cpu_features: cpu(*bits),
                ..facts(1_024)
            },
        });
    }
    world
}

fn guest_features(world: &World, vm: VmId) -> &CpuFeatures {
    &world.vm(vm).cpu
}

#[test]
fn missing_features_are_named() {
    let (old, new) = (cpu(SSE3), cpu(SSE3 | AVX | OSXSAVE | 1 << 2));
    assert_eq!(new.missing_on(&old), ["CPUID 0x1.0 Ecx bit 2", "avx"]);
    // A newer host lacks nothing, and unknown sets are not compared.
    assert_eq!(old.missing_on(&new), [""; 0]);
    assert_eq!(new.missing_on(&CpuFeatures::default()), [""; 0]);
    assert_eq!(CpuFeatures::default().missing_on(&old), [""; 0]);
}

#[test]
fn only_valid_features_round_trip() {
    for features in [cpu(0xdead_beef), CpuFeatures::default()] {
        let text = serde_json::to_string(&features).unwrap();
        assert_eq!(
            serde_json::from_str::<CpuFeatures>(&text).unwrap(),
            features
        );
    }
    // Records of newer levels have more words, and those of older levels fewer.
    let longer = format!("{}00000001", cpu(AVX));
    let longer = CpuFeatures::try_from(longer).unwrap();
    assert_eq!(longer.missing_on(&cpu(0)), ["avx"]);
    let shorter = CpuFeatures::try_from("00000000".to_owned()).unwrap();
    assert_eq!(cpu(AVX).missing_on(&shorter), ["avx"]);
    for wrong in ["1", "0000000x", "+0000001", &"0".repeat(8 * 65), "éééé"] {
        assert!(CpuFeatures::try_from(wrong.to_owned()).is_err(), "{wrong}");
    }
}

#[test]
fn common_cpu_fits_all_possible_owners() {
    let mut world = world(&[SSE3 | AVX, SSE3, SSE3 | AVX]);
    let vm = world.running("a", 64, NodeId(1));
    assert_eq!(*guest_features(&world, vm), cpu(SSE3));
    assert_eq!(
        world.state.may_migrate(vm, NodeId(1), NodeId(2), None),
        Ok(()),
        "to the older one"
    );
    // A VM that cannot run on the older node gets all features.
    let ruled = world.create("b", 64);
    world.done(Command::SetRule {
        name: name("new"),
        rule: Some(Rule::PossibleOwners {
            vm: ruled,
            nodes: [NodeId(1), NodeId(3)].into(),
        }),
    });
    world.start(ruled, NodeId(1));
    assert_eq!(*guest_features(&world, ruled), cpu(SSE3 | AVX));
}

#[test]
fn host_cpu_cannot_migrate_to_older_node() {
    let mut world = world(&[SSE3 | AVX, SSE3, SSE3 | AVX]);
    let vm = world.create_with(
        "a",
        VmSpec {
            cpu_model: CpuModel::Host,
            ..spec(64)
        },
    );
    world.start(vm, NodeId(1));
    let refused = world.state.may_migrate(vm, NodeId(1), NodeId(2), None);
    let Err(refused @ Rejection::CpuLacks { .. }) = refused else {
        panic!("{refused:?}");
    };
    let words = refused.in_words(&world.state);
    assert!(
        words.contains("avx") && words.contains("to n2: "),
        "{words}"
    );
    assert_eq!(
        world.state.may_migrate(vm, NodeId(1), NodeId(3), None),
        Ok(())
    );
}

#[test]
fn built_in_vmm_hides_nesting_from_level_3() {
    for (level, expected) in [(2, SSE3 | VMX), (3, SSE3)] {
        let mut world = world(&[SSE3 | VMX]);
        world.state.level = level;
        let vm = world.running("a", 64, NodeId(1));
        assert_eq!(*guest_features(&world, vm), cpu(expected));
    }
}

#[test]
fn baseline_assumes_the_weakest_host() {
    let (rdcl_no, rsba, mds_no) = (1, 1 << 2, 1 << 5);
    let old = cpu(SSE3).with_arch_capabilities(Some(rdcl_no | rsba));
    let new = cpu(SSE3).with_arch_capabilities(Some(rdcl_no | mds_no));
    let common = new.clone().common(&old);
    assert_eq!(common.arch_capabilities(), Some(rdcl_no | rsba));
    assert!(common.missing_on(&new).is_empty());
    assert_eq!(new.missing_on(&old), ["ARCH_CAPABILITIES bits 0x24"]);
    assert!(cpu(SSE3).missing_on(&old).is_empty());
}
