//! Checks where a VM may run (hard constraints), and scores the eligible nodes.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::iter::{once, once_with};

use serde::{Deserialize, Serialize};

use crate::ids::{MigrationId, Name, NodeId, VmId, VolumeId};
use crate::replicated::event::{Why, counted};
use crate::replicated::level::{HARDWARE_REVISIONS, LEVELS};
use crate::replicated::limits;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{
    ClusterState, Desired, Disk, Duty, Liveness, Node, NodeRole, Rule, Vm, Volume,
};
use crate::replicated::text::text;
use crate::scheduling::cpu::{CpuFeatures, CpuModel};
use crate::scheduling::fleet::{Fleet, permille};
use crate::scheduling::qemu;
use crate::storage::migration::StorageMove;

// Names in earlier releases.
#[doc(hidden)]
pub use self::PlacementError as NoPlace;

/// Nodes that a decision's [`Why`] names, best first, and as many of the refused: enough for a person,
/// small enough for the log.
const WHY_NODES_MAX: usize = 6;
/// Over this fill, thousandths, a node is crowded.
const CROWDED_PERMILLE: u16 = 800;
/// Fills within one step of this, thousandths, are alike, so that smaller matters decide between them.
const FILL_STEP_PERMILLE: u16 = 50;

/// Whether a node takes machines at all.
///
/// # Errors
/// [`Rejection::NodeUnfit`] with the reason.
pub fn takes_machines(node: &Node) -> Result<(), Rejection> {
    takes_machines_at(LEVELS.newest, node)
}

fn takes_machines_at(level: u32, node: &Node) -> Result<(), Rejection> {
    let unfit = |reason: &str| {
        Err(Rejection::NodeUnfit {
            node: node.id,
            reason: reason.into(),
        })
    };
    match (node.role, node.liveness, node.duty) {
        (NodeRole::Witness, _, _) => unfit(text!(level, "it is a witness, which only votes")),
        (_, Liveness::Joining, _) => unfit("it has not started yet"),
        (_, Liveness::Lost, _) => unfit("it is lost; see: clusterctl why node"),
        (_, Liveness::Quarantined, _) => unfit(text!(
            level,
            "it is quarantined after repeated losses; to release it: clusterctl node uncordon"
        )),
        (_, _, Duty::Draining) => unfit("it is being drained"),
        (_, _, Duty::Leaving) => unfit("it is leaving the cluster"),
        (_, _, Duty::Drained) => unfit(text!(
            level,
            "it is drained; to return it to service: clusterctl node uncordon"
        )),
        (_, Liveness::Up, Duty::Active) => Ok(()),
    }
}

/// One thing that has to be so, and what is in the way.
pub type Check = (&'static str, Result<(), Rejection>);

/// Whether a running machine can pass from one node's hardware and software to another's.
fn passage(level: u32, vm: &Vm, source: &Node, destination: &Node) -> impl Iterator<Item = Check> {
    let (from, to) = (source.id, destination.id);
    let (ours, theirs) = (&source.facts, &destination.facts);
    let maker = move || {
        if ours.cpu_vendor == theirs.cpu_vendor {
            return Ok(());
        }
        Err(Rejection::CpuDiffers {
            from,
            to,
            ours: ours.cpu_vendor.clone(),
            theirs: theirs.cpu_vendor.clone(),
        })
    };
    let features = move || {
        let lacks = vm.cpu.missing_on(&theirs.cpu_features);
        if lacks.is_empty() {
            return Ok(());
        }
        Err(Rejection::CpuLacks {
            vm: vm.id,
            node: to,
            lacks: lacks.join(", "),
        })
    };
    let version = move || {
        let (_, ours_newest) = ours.stream_versions;
        let (theirs_oldest, theirs_newest) = theirs.stream_versions;
        // A newer destination reads what an older source speaks; never the other way round.
        if (theirs_oldest..=theirs_newest).contains(&ours_newest) {
            return Ok(());
        }
        Err(Rejection::VersionsDiffer {
            from,
            to,
            ours: ours.version.clone(),
            theirs: theirs.version.clone(),
        })
    };
    let guest = match vm.exported {
        true => Err(Rejection::Exported { vm: vm.id }),
        false => qemu::passes(level, vm, source, destination).map_err(cannot_run(vm, destination)),
    };
    once(("guest", guest))
        .chain(once_with(move || ("cpu maker", maker())))
        .chain(once_with(move || ("cpu features", features())))
        .chain(once_with(move || ("version", version())))
}

fn cannot_run(vm: &Vm, node: &Node) -> impl FnOnce(String) -> Rejection {
    let (vm, node) = (vm.id, node.id);
    move |why| Rejection::Hypervisor { vm, node, why }
}

/// Whether memory can get from one node to the other, as far as was heard. That may be otherwise in a moment: it is for who asks for a
/// move, and for who chooses between nodes, and nothing that lasts is decided by it.
///
/// # Errors
/// [`Rejection::NodeUnfit`].
pub fn on_networks(state: &ClusterState, nodes: &[NodeId]) -> Result<(), Rejection> {
    let off = nodes.iter().find(|node| state.is_off_networks(**node));
    off.map_or(Ok(()), |node| {
        let networks = &state.settings.migration_networks;
        Err(Rejection::NodeUnfit {
            node: *node,
            reason: format!("it has no address on the migration networks ({networks})"),
        })
    })
}

/// Whether a running machine can pass from one node's hardware and software to another's.
///
/// # Errors
/// [`Rejection::CpuDiffers`], [`Rejection::CpuLacks`] or [`Rejection::VersionsDiffer`].
pub fn compatible(vm: &Vm, source: &Node, destination: &Node) -> Result<(), Rejection> {
    passage(LEVELS.newest, vm, source, destination).try_for_each(|(_, result)| result)
}

/// All that has to be so for a running machine to move, each thing only looked at when it is asked for.
pub fn preflight(
    state: &ClusterState,
    vm: &Vm,
    source: &Node,
    destination: &Node,
) -> impl Iterator<Item = Check> {
    let (id, to) = (vm.id, destination.id);
    let running = match vm.desired {
        // Its disks may go to other volumes there.
        _ if source.id == to && vm.disks_made() => Err(Rejection::SameNode { vm: id, node: to }),
        Desired::Running => Ok(()),
        Desired::Stopped => Err(Rejection::NotDesired { vm: id }),
    };
    let whole = match &vm.remainder {
        None => Ok(()),
        Some(left) => Err(Rejection::NodeUnfit {
            node: source.id,
            reason: text!(
                state.level,
                "it is still receiving the memory of {vm} from {source}; wait until post-copy has finished",
                vm = vm.name,
                source = state.node_label(left.with)
            ),
        }),
    };
    let snapshots = match !vm.disks_made() {
        _ if vm.saving().is_some() => Err(Rejection::Saving { vm: id }),
        true => state.check_snapshots_can_move(vm),
        false => Ok(()),
    };
    once(("running", running))
        .chain(once(("memory", whole)))
        .chain(once(("snapshots", snapshots)))
        .chain(once_with(move || {
            ("destination", takes_machines_at(state.level, destination))
        }))
        .chain(passage(state.level, vm, source, destination))
        .chain(constraints_now(state, vm, destination))
}

/// The nodes that may ever run a machine with these disks. Others' machines forbid a node for a time; its own rules do so for good.
pub(crate) fn possible_owners<'s>(
    state: &'s ClusterState,
    vm: VmId,
    disks: &[Disk],
) -> impl Iterator<Item = &'s Node> + use<'s> {
    let owners = state.rules.values().filter_map(|rule| match rule {
        Rule::PossibleOwners { vm: ruled, nodes } if *ruled == vm => Some(nodes),
        _ => None,
    });
    let owners: Vec<_> = owners.collect();
    let volumes = disks.iter().map(|disk| state.volumes.get(&disk.volume));
    let volumes: Vec<_> = volumes.collect();
    state.nodes.values().filter(move |node| {
        node.role != NodeRole::Witness
            && owners.iter().all(|owners| owners.contains(&node.id))
            && volumes
                .iter()
                .all(|volume| volume.is_some_and(|volume| volume.reaches(node.id)))
    })
}

/// What the guest of a machine that starts on `node` is told of its processor: [`Vm::cpu`] and [`Vm::qemu_cpu`].
pub fn told_of_cpu(state: &ClusterState, vm: &Vm, node: &Node) -> (CpuFeatures, Option<String>) {
    if let Some(saved) = vm.resumed().and_then(|known| known.memory.as_ref()) {
        return (saved.cpu.clone(), saved.qemu_cpu.clone());
    }
    let own = node.facts.cpu_features.clone();
    let others = possible_owners(state, vm.id, &vm.disks);
    let others = others.filter(|other| other.facts.cpu_vendor == node.facts.cpu_vendor);
    if vm.pc().is_some() {
        let by_kvm = node.facts.qemu.as_ref().is_some_and(|facts| facts.qemu.kvm);
        return match qemu::cpu_of(vm, node, others) {
            None if by_kvm => (own, None),
            model => (CpuFeatures::default(), model),
        };
    }
    let told = match vm.spec.cpu_model {
        CpuModel::Host => own,
        CpuModel::Common => others.fold(own, |common, other| {
            common.common(&other.facts.cpu_features)
        }),
    };
    match state.level >= HARDWARE_REVISIONS {
        true => (told.without_nesting(), None),
        false => (told, None),
    }
}

/// What is left on a node.
struct Room {
    memory_mib: u64,
    vcpus: u64,
}

/// The hard constraints; how each fact is looked up is the caller's.
fn constraints<'s>(
    state: &ClusterState,
    vm: &Vm,
    node: &Node,
    volume: impl Fn(VolumeId) -> Option<&'s Volume>,
    forbidding: impl FnOnce() -> Option<&'s Name>,
    room: impl FnOnce() -> Room,
) -> impl Iterator<Item = Check> {
    // One that was let in under other limits would fail on every node in turn.
    let size = move || {
        if state.is_level0() {
            return Ok(());
        }
        let disks = vm.disks.iter().map(|disk| disk.size_bytes);
        limits::check_spec_at(state.level, &vm.spec, disks).map_err(Rejection::from)
    };
    let volumes = move || {
        let reached = |id| volume(id).is_some_and(|volume| volume.reaches(node.id));
        let own = vm.disks.iter().map(|disk| disk.volume);
        let images = state.filled_from(vm).map(|volume| volume.id);
        let missing = own.chain(images).find(|volume| !reached(*volume));
        missing.map_or(Ok(()), |volume| {
            Err(Rejection::VolumeUnreachable {
                node: node.id,
                volume,
            })
        })
    };
    let rules = move || {
        forbidding().map_or(Ok(()), |rule| {
            Err(Rejection::RuleForbids {
                rule: rule.clone(),
                vm: vm.id,
                node: node.id,
            })
        })
    };
    let room = move || {
        // What it owns already is not counted twice, unless it is to be there twice for a while.
        if vm.ownership.owner == Some(node.id) && vm.disks_made() {
            return Ok(());
        }
        let room = room();
        let needs = [
            ("memory (MiB)", state.footprint_mib(vm), room.memory_mib),
            ("virtual processors", u64::from(vm.spec.vcpus), room.vcpus),
        ];
        let short = needs.into_iter().find(|(_, needs, free)| needs > free);
        short.map_or(Ok(()), |(what, needs, free)| {
            Err(Rejection::NoRoom {
                node: node.id,
                what: what.into(),
                needs,
                free,
            })
        })
    };
    let hypervisor = move |_| {
        (
            "qemu",
            qemu::starts(state.level, node, vm).map_err(cannot_run(vm, node)),
        )
    };
    let needs_kvm = state.level >= HARDWARE_REVISIONS && vm.pc().is_none() && !vm.exported;
    let no_kvm = (needs_kvm && !node.facts.kvm).then(|| {
        let why = "it has no /dev/kvm, which the built-in VMM needs".to_owned();
        ("kvm", Err(cannot_run(vm, node)(why)))
    });
    once_with(move || ("size", size()))
        .chain(no_kvm)
        .chain(vm.pc().into_iter().map(hypervisor))
        .chain(once_with(move || ("volumes", volumes())))
        .chain(once_with(move || ("rules", rules())))
        .chain(once_with(move || ("room", room())))
}

/// Volumes, rules and room, counting what runs there now.
fn constraints_now(state: &ClusterState, vm: &Vm, node: &Node) -> impl Iterator<Item = Check> {
    constraints(
        state,
        vm,
        node,
        |id| state.volumes.get(&id),
        move || forbidding_rule(state, vm, node.id),
        move || {
            let (memory_mib, vcpus) = state.committed(node.id);
            let settings = &state.settings;
            let offered = node.facts.memory_mib;
            let processors = u64::from(node.facts.cpus) * u64::from(settings.cpu_overcommit);
            Room {
                memory_mib: offered
                    .saturating_sub(settings.memory_reserve_mib)
                    .saturating_sub(memory_mib),
                vcpus: processors.saturating_sub(vcpus),
            }
        },
    )
}

/// Whether `vm` may run on `node`: duty, volumes, rules and room, counting what runs there now.
///
/// # Errors
/// The first constraint that forbids it.
pub fn may_run(state: &ClusterState, vm: &Vm, node: &Node) -> Result<(), Rejection> {
    takes_machines_at(state.level, node)?;
    constraints_now(state, vm, node).try_for_each(|(_, result)| result)
}

/// The same in a plan: counts what the plan has promised, and which volumes nodes report as unreachable.
///
/// # Errors
/// The first constraint that forbids it.
pub fn may_run_in(fleet: &Fleet<'_>, vm: &Vm, node: &Node) -> Result<(), Rejection> {
    takes_machines(node)?;
    constraints(
        fleet.state,
        vm,
        node,
        |id| {
            let volume = fleet.state.volumes.get(&id);
            volume.filter(|_| !fleet.volume_down(node.id, id))
        },
        || {
            let rules = fleet.rules_of(vm.id).iter().copied();
            first_forbidding(rules, vm.id, node.id, |other| fleet.places(other))
        },
        || Room {
            memory_mib: fleet.memory_free_mib(node),
            vcpus: fleet.vcpus_free(node),
        },
    )
    .try_for_each(|(_, result)| result)
}

/// The rule that keeps `vm` off `node`, if there is one.
///
/// Preferred owners forbid nothing. An affinity rule forbids a node only while another machine of the
/// rule runs elsewhere and none runs here.
pub fn forbidding_rule<'s>(state: &'s ClusterState, vm: &Vm, node: NodeId) -> Option<&'s Name> {
    first_forbidding(state.rules.iter(), vm.id, node, |other| {
        let owner = state
            .vms
            .get(&other)
            .and_then(|other| other.ownership.owner);
        let coming = state.active_migration(other).map(|migration| migration.to);
        (owner, coming)
    })
}

/// `places`: where a machine is, and where it is on its way to.
fn first_forbidding<'s>(
    mut rules: impl Iterator<Item = (&'s Name, &'s Rule)>,
    vm: VmId,
    node: NodeId,
    places: impl Fn(VmId) -> (Option<NodeId>, Option<NodeId>),
) -> Option<&'s Name> {
    rules.find_map(|(name, rule)| {
        let forbids = match rule {
            Rule::PossibleOwners { vm: ruled, nodes } => *ruled == vm && !nodes.contains(&node),
            Rule::PreferredOwners { .. } => false,
            Rule::AntiAffinity { vms } => {
                vms.contains(&vm)
                    && vms.iter().filter(|&&other| other != vm).any(|&other| {
                        let (owner, coming) = places(other);
                        owner == Some(node) || coming == Some(node)
                    })
            }
            Rule::Affinity { vms } => {
                let mut elsewhere = false;
                let mut here = false;
                for &other in vms.iter().filter(|&&other| other != vm) {
                    let (owner, coming) = places(other);
                    match coming.or(owner) {
                        Some(place) if place == node => here = true,
                        Some(_) => elsewhere = true,
                        None => {}
                    }
                }
                vms.contains(&vm) && elsewhere && !here
            }
        };
        forbids.then_some(name)
    })
}

/// How good a node is for a machine; smaller is better. The order of the fields is the policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Score {
    /// It could not be started there since it last ran.
    pub failed_here: bool,
    /// A rule prefers other nodes.
    pub not_preferred: bool,
    /// Disks have to be copied to it.
    pub copies_disks: bool,
    /// Its memory or processors would be over 80 %.
    pub crowded: bool,
    /// The fuller of memory (with the machine) and processors, in steps of 5 %.
    pub fill_steps: u16,
    /// Migrations out of it and into it.
    pub migrations: u32,
    /// Memory with the machine, thousandths.
    pub memory_permille: u16,
    /// Machines.
    pub machines: u32,
    /// Two alike: the older node.
    pub node: NodeId,
}

impl Score {
    fn of(fleet: &Fleet<'_>, vm: &Vm, node: &Node, copies_disks: bool) -> Score {
        let used = fleet.used(node.id);
        let own = if vm.ownership.owner == Some(node.id) {
            0
        } else {
            fleet.state.footprint_mib(vm)
        };
        let memory_permille = permille(used.memory_mib + own, fleet.memory_offered_mib(node));
        let fill = memory_permille.max(fleet.cpu_permille(node.id));
        let not_preferred = fleet.rules_of(vm.id).iter().any(|(_, rule)| {
            matches!(rule, Rule::PreferredOwners { nodes, .. } if !nodes.contains(&node.id))
        });
        Score {
            failed_here: vm.failed_on.contains(&node.id),
            not_preferred,
            copies_disks,
            crowded: fill > CROWDED_PERMILLE,
            fill_steps: fill / FILL_STEP_PERMILLE,
            migrations: used.moves_in + used.moves_out,
            memory_permille,
            machines: used.machines,
            node: node.id,
        }
    }

    fn words(&self) -> String {
        let mut words = format!(
            "memory {}.{} % after placement, {}",
            self.memory_permille / 10,
            self.memory_permille % 10,
            counted(self.machines as usize, "VM")
        );
        for (is, word) in [
            (self.failed_here, "an earlier start failed here"),
            (self.not_preferred, "not preferred"),
            (self.copies_disks, "requires copying its disks"),
            (self.crowded, "crowded"),
            (self.migrations > 0, "busy migrating"),
        ] {
            if is {
                words.push_str(", ");
                words.push_str(word);
            }
        }
        words
    }
}

/// The node chosen for a machine, and every one that was looked at.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Choice {
    /// Which.
    pub node: NodeId,
    /// Its score.
    pub score: Score,
    /// All, best first, then the refused.
    pub considered: Vec<(NodeId, Result<Score, Rejection>)>,
}

/// No node can run the VM.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("no node can run {vm}: {}", refusals(.considered, ToString::to_string))]
pub struct PlacementError {
    /// Which machine.
    pub vm: VmId,
    /// Each node's refusal.
    pub considered: Vec<(NodeId, Rejection)>,
}

fn refusals(considered: &[(NodeId, Rejection)], words: impl Fn(&Rejection) -> String) -> String {
    if considered.is_empty() {
        return "there is no other node; add one: clusterctl node add".into();
    }
    let mut texts: Vec<String> = considered
        .iter()
        .take(WHY_NODES_MAX)
        .map(|(_, rejection)| words(rejection))
        .collect();
    if considered.len() > WHY_NODES_MAX {
        texts.push(format!(
            "and {} more",
            counted(considered.len() - WHY_NODES_MAX, "node")
        ));
    }
    texts.join("; ")
}

impl PlacementError {
    /// The same as `Display`, with people's names.
    pub fn in_words(&self, state: &ClusterState) -> String {
        format!(
            "no node can run {}: {}",
            state.vm_label(self.vm),
            self.reasons(state)
        )
    }

    /// Each node's refusal, with people's names.
    pub fn reasons(&self, state: &ClusterState) -> String {
        refusals(&self.considered, |rejection| rejection.in_words(state))
    }

    /// Whether room alone is missing on some node: it may come back.
    pub fn for_want_of_room(&self) -> bool {
        self.considered
            .iter()
            .any(|(_, rejection)| matches!(rejection, Rejection::NoRoom { .. }))
    }

    /// As the inputs of a decision.
    pub fn why(&self, rule: &str, fleet: &Fleet<'_>) -> Why {
        let mut why = Why::rule(rule);
        for (node, rejection) in self.considered.iter().take(WHY_NODES_MAX) {
            why = why.with(
                &fleet.state.node_label(*node),
                rejection.in_words(fleet.state),
            );
        }
        why
    }
}

impl Choice {
    /// As the inputs of a decision.
    pub fn why(&self, rule: &str, fleet: &Fleet<'_>) -> Why {
        let mut why = Why::rule(rule).with("chosen", fleet.state.node_label(self.node));
        let (mut fit, mut unfit) = (0, 0);
        for (node, verdict) in &self.considered {
            let (count, words) = match verdict {
                Ok(score) => (&mut fit, score.words()),
                Err(rejection) => (&mut unfit, rejection.in_words(fleet.state)),
            };
            *count += 1;
            if *count <= WHY_NODES_MAX {
                why = why.with(&fleet.state.node_label(*node), words);
            }
        }
        why
    }
}

/// The best node for a machine in a plan, other than those of `exclude`.
///
/// A machine that has an owner is to move: its owner is left out, and the destination must be able to take
/// up its running state.
///
/// # Errors
/// Every node's refusal.
pub fn best_node_in(
    fleet: &Fleet<'_>,
    vm: &Vm,
    exclude: &BTreeSet<NodeId>,
) -> Result<Choice, PlacementError> {
    best_node_along(fleet, vm, exclude, None)
}

/// The same, where disks may go along.
///
/// # Errors
/// Every node's refusal.
pub fn best_node_along(
    fleet: &Fleet<'_>,
    vm: &Vm,
    exclude: &BTreeSet<NodeId>,
    storage: Option<&StorageMove>,
) -> Result<Choice, PlacementError> {
    let source = vm
        .ownership
        .owner
        .and_then(|owner| fleet.state.nodes.get(&owner));
    let mut considered: Vec<(NodeId, Result<Score, Rejection>)> = fleet
        .state
        .nodes
        .values()
        .filter(|node| !exclude.contains(&node.id) && vm.ownership.owner != Some(node.id))
        .map(|node| {
            let along = fleet.state.along(vm, node, storage, MigrationId(0));
            let copies_disks = matches!(along, Cow::Owned(_));
            let verdict = may_run_in(fleet, &along, node)
                .and_then(|()| {
                    source.map_or(Ok(()), |source| {
                        compatible(vm, source, node)?;
                        on_networks(fleet.state, &[node.id])
                    })
                })
                .map(|()| Score::of(fleet, vm, node, copies_disks));
            (node.id, verdict)
        })
        .collect();
    considered.sort_by(|(_, one), (_, other)| match (one, other) {
        (Ok(one), Ok(other)) => one.cmp(other),
        (Ok(_), Err(_)) => Ordering::Less,
        (Err(_), Ok(_)) => Ordering::Greater,
        (Err(_), Err(_)) => Ordering::Equal,
    });
    match considered.first() {
        Some((node, Ok(score))) => Ok(Choice {
            node: *node,
            score: *score,
            considered,
        }),
        _ => Err(PlacementError {
            vm: vm.id,
            considered: considered
                .into_iter()
                .filter_map(|(node, verdict)| verdict.err().map(|rejection| (node, rejection)))
                .collect(),
        }),
    }
}
