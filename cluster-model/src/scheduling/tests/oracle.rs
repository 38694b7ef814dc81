//! Compares the planners with a brute-force search on random small clusters.
//!
//! The oracle shares no code with the planners: it reads the generated case, not the state.

use super::*;
use crate::replicated::state::{FAULT_DOMAIN, MaintenanceState};
use crate::scheduling::admission::{self, Outcome};
use crate::scheduling::balance;
use crate::scheduling::rules::violations;

/// SplitMix64.
struct Draw(u64);

impl Draw {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    /// Between `least` and `least + 1` distinct numbers below `bound`, if there are that many.
    fn some(&mut self, least: usize, bound: usize) -> Vec<usize> {
        let mut all: Vec<usize> = (0..bound).collect();
        let count = (least + self.below(2)).min(bound);
        (0..count)
            .map(|_| all.remove(self.below(all.len())))
            .collect()
    }
}

#[derive(Debug)]
struct Host {
    memory: usize,
    vcpus: usize,
    domain: Option<usize>,
}

#[derive(Debug)]
struct Guest {
    memory: usize,
    vcpus: usize,
    priority: u16,
}

#[derive(Debug)]
enum Constraint {
    Together(Vec<usize>),
    Apart(Vec<usize>),
    DomainsApart(Vec<usize>),
    Only(Vec<usize>, Vec<usize>),
}

#[derive(Debug)]
struct Case {
    hosts: Vec<Host>,
    guests: Vec<Guest>,
    constraints: Vec<Constraint>,
    /// Each guest's host; `None`: it is stopped.
    at: Vec<Option<usize>>,
}

impl Case {
    fn draw(seed: u64) -> Case {
        let draw = &mut Draw(seed);
        let (hosts, guests) = (2 + draw.below(4), 1 + draw.below(10));
        // Hosts that can hold a few guests each, or nearly all of them.
        let scale = 1 + draw.below(3);
        let mut case = Case {
            hosts: (0..hosts)
                .map(|_| Host {
                    memory: 100 * (4 + draw.below(6 * scale)),
                    vcpus: 3 + draw.below(5 * scale),
                    domain: [None, Some(0), Some(1)][draw.below(3)],
                })
                .collect(),
            guests: (0..guests)
                .map(|_| Guest {
                    memory: 50 * (1 + draw.below(8)),
                    vcpus: 1 + draw.below(3),
                    priority: 100 * draw.below(3) as u16,
                })
                .collect(),
            constraints: (0..draw.below(4))
                .map(|_| match draw.below(4) {
                    0 => Constraint::Together(draw.some(2, guests)),
                    1 => Constraint::Apart(draw.some(2, guests)),
                    2 => Constraint::DomainsApart(draw.some(2, guests)),
                    _ => Constraint::Only(draw.some(1, guests), draw.some(2, hosts)),
                })
                .collect(),
            at: vec![None; guests],
        };
        for guest in 0..guests {
            // Crowding the first host makes its loss a packing problem.
            let first = draw.below(hosts) * draw.below(2);
            for host in (0..hosts).map(|offset| (first + offset) % hosts) {
                case.at[guest] = Some(host);
                if case.is_valid(&case.at) {
                    break;
                }
                case.at[guest] = None;
            }
        }
        case
    }

    fn is_valid(&self, at: &[Option<usize>]) -> bool {
        let fits = |(number, host): (usize, &Host)| {
            let here = || {
                self.guests
                    .iter()
                    .zip(at)
                    .filter(move |(_, at)| **at == Some(number))
                    .map(|(guest, _)| guest)
            };
            here().map(|guest| guest.memory).sum::<usize>() <= host.memory
                && here().map(|guest| guest.vcpus).sum::<usize>() <= host.vcpus
        };
        let all_pairs = |guests: &[usize], holds: &dyn Fn(usize, usize) -> bool| {
            guests.iter().all(|a| {
                guests
                    .iter()
                    .all(|b| a == b || at[*a].zip(at[*b]).is_none_or(|(a, b)| holds(a, b)))
            })
        };
        let holds = |constraint: &Constraint| match constraint {
            Constraint::Together(guests) => all_pairs(guests, &|a, b| a == b),
            Constraint::Apart(guests) => all_pairs(guests, &|a, b| a != b),
            Constraint::DomainsApart(guests) => all_pairs(guests, &|a, b| {
                a != b
                    && (self.hosts[a].domain.is_none()
                        || self.hosts[a].domain != self.hosts[b].domain)
            }),
            Constraint::Only(guests, hosts) => guests
                .iter()
                .all(|guest| at[*guest].is_none_or(|host| hosts.contains(&host))),
        };
        self.hosts.iter().enumerate().all(fits) && self.constraints.iter().all(holds)
    }

    /// Tries every assignment of `guests` to the other hosts. A partial one that is invalid stays invalid.
    fn can_place(&self, at: &mut [Option<usize>], guests: &[usize], lost: &[usize]) -> bool {
        let Some((&guest, rest)) = guests.split_first() else {
            return true;
        };
        let found = (0..self.hosts.len())
            .filter(|host| !lost.contains(host))
            .any(|host| {
                at[guest] = Some(host);
                self.is_valid(at) && self.can_place(at, rest, lost)
            });
        at[guest] = None;
        found
    }

    fn survives(&self, at: &[Option<usize>], lost: &[usize]) -> bool {
        let victims: Vec<usize> = (0..at.len())
            .filter(|guest| at[*guest].is_some_and(|host| lost.contains(&host)))
            .collect();
        let mut at = at.to_vec();
        victims.iter().for_each(|guest| at[*guest] = None);
        self.can_place(&mut at, &victims, lost)
    }

    fn world(&self) -> (World, Vec<VmId>) {
        let mut world = World::new(self.hosts.len() as u64, 0);
        world.settings(|settings| settings.cpu_overcommit = 1);
        for (number, host) in self.hosts.iter().enumerate() {
            let facts = &mut world.state.nodes.get_mut(&node(number)).unwrap().facts;
            (facts.memory_mib, facts.cpus) = (host.memory as u64, host.vcpus as u32);
            if let Some(domain) = host.domain {
                world.label(node(number), FAULT_DOMAIN, &domain.to_string());
            }
        }
        let mut vms = Vec::new();
        for (number, (guest, at)) in self.guests.iter().zip(&self.at).enumerate() {
            let spec = sized(guest.memory as u64, |spec| {
                (spec.vcpus, spec.priority) = (guest.vcpus as u32, guest.priority)
            });
            let vm = world.create_with(&format!("v{number}"), spec);
            match at {
                Some(host) => {
                    world.start(vm, node(*host));
                    world.activate(vm);
                }
                None => world.desire(vm, Desired::Stopped),
            }
            vms.push(vm);
        }
        let ids = |guests: &[usize]| guests.iter().map(|guest| vms[*guest]).collect::<Vec<_>>();
        for (number, constraint) in self.constraints.iter().enumerate() {
            let rule = match constraint {
                Constraint::Together(guests) => rule(RuleEffect::Affinity, &ids(guests)),
                Constraint::Apart(guests) => rule(RuleEffect::AntiAffinity, &ids(guests)),
                Constraint::DomainsApart(guests) => {
                    rule(RuleEffect::DomainAntiAffinity, &ids(guests))
                }
                Constraint::Only(guests, hosts) => only_on(
                    &ids(guests),
                    &hosts.iter().copied().map(node).collect::<Vec<_>>(),
                ),
            };
            world.set_rule(&format!("r{number}"), rule);
        }
        world.log.clear();
        (world, vms)
    }
}

fn node(host: usize) -> NodeId {
    NodeId(host as u64 + 1)
}

fn positions(world: &World, vms: &[VmId]) -> Vec<Option<usize>> {
    vms.iter()
        .map(|vm| world.node_of(*vm).map(|node| node.0 as usize - 1))
        .collect()
}

/// Returns whether the first host's loss is survivable.
fn check(seed: u64) -> bool {
    let case = Case::draw(seed);
    let (world, vms) = case.world();
    let context = format!("seed {seed}: {case:?}");
    let running = |at: &[Option<usize>]| at.iter().flatten().count();
    let survivable: Vec<bool> = (0..case.hosts.len())
        .map(|host| case.survives(&case.at, &[host]))
        .collect();
    let promise = admission::tolerates_one_loss(&world.state);
    assert_eq!(
        promise.is_ok(),
        !survivable.contains(&false),
        "{promise:?}; {context}"
    );

    let mut failed = world.clone();
    let predicted = admission::simulate(&failed.state, &Observed::default(), &[N1].into()).unwrap();
    failed.lose(N1);
    failed.settle();
    let after = positions(&failed, &vms);
    assert!(case.is_valid(&after), "failover to {after:?}; {context}");
    assert!(
        !survivable[0] || running(&after) == running(&case.at),
        "failover to {after:?}; {context}"
    );
    // A migration that makes room can open a place that the prediction lacked, for a VM that is as important or more.
    let is_lucky = |(vm, outcome): &&(VmId, Outcome)| {
        matches!(outcome, Outcome::NoPlace { .. }) && failed.node_of(*vm).is_some()
    };
    let lucky = predicted
        .vms
        .iter()
        .find(is_lucky)
        .map(|(vm, _)| failed.vm(*vm).spec.priority);
    for (vm, outcome) in predicted.vms.clone() {
        assert!(
            !matches!(
                outcome,
                Outcome::NoPlace {
                    is_proven: false,
                    ..
                }
            ),
            "{context}"
        );
        assert!(
            !matches!(outcome, Outcome::Restarts(_))
                || failed.node_of(vm).is_some()
                || lucky >= Some(failed.vm(vm).spec.priority),
            "{vm} stays down; {context}"
        );
    }

    // Two hosts at once, except where the VMs might have to swap fault domains, which live migration cannot do.
    let swaps = case
        .constraints
        .iter()
        .any(|constraint| matches!(constraint, Constraint::DomainsApart(_)));
    let emptied = if seed.is_multiple_of(2) || swaps {
        vec![0]
    } else {
        vec![0, 1]
    };
    let mut drained = world.clone();
    drained.drain(&emptied.iter().copied().map(node).collect::<Vec<_>>());
    drained.settle();
    let after = positions(&drained, &vms);
    assert!(
        case.is_valid(&after) && running(&after) == running(&case.at),
        "drain to {after:?}; {context}"
    );
    assert!(
        drained
            .state
            .drains
            .values()
            .all(|drain| drain.ended_at_ms > 0),
        "{context}"
    );
    let is_empty = emptied
        .iter()
        .all(|host| drained.state.nodes[&node(*host)].duty == MaintenanceState::Drained);
    assert!(
        is_empty || !case.survives(&case.at, &emptied),
        "drain to {after:?}; {context}"
    );

    let mut balanced = world;
    balanced.settings(|settings| settings.balance_level = crate::BalanceLevel::High);
    for planned in balance::plan(&balanced.state, &Observed::default(), 1 << 40).moves {
        balanced.done(planned.command());
    }
    balanced.settle();
    let after = positions(&balanced, &vms);
    assert!(
        case.is_valid(&after) && violations(&balanced.state).is_empty(),
        "balance to {after:?}; {context}"
    );
    for host in (0..case.hosts.len()).filter(|host| survivable[*host]) {
        assert!(
            case.survives(&after, &[host]),
            "balance to {after:?} exposes host {host}; {context}"
        );
    }
    survivable[0]
}

fn check_all(cases: u64) {
    let survivable = (0..cases).filter(|seed| check(*seed)).count() as u64;
    assert!(
        (cases / 5..cases * 4 / 5).contains(&survivable),
        "{survivable} of {cases} cases is a lopsided sample"
    );
}

#[test]
fn the_planners_agree_with_brute_force() {
    check_all(500);
}

#[test]
#[ignore = "takes minutes; the long tier runs it"]
fn the_planners_agree_with_brute_force_in_100_000_cases() {
    check_all(100_000);
}
