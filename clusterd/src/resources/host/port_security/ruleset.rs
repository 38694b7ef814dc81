//! Translates port security into the chains of an nftables table in the `bridge` family. Performs no I/O.
//!
//! ```text
//!  guest ─► prerouting ─► MAC guard ─► readable ─► other guards ─► addresses ─► rules ─► bridge
//!  guest ◄─ rules ◄─ readable ◄─ postrouting ◄────────────────────────────────────────── bridge
//! ```
//! No chain accepts a frame. Each drops it or returns, so the checks of a network and of its NIC add up.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::{IpAddr, Ipv6Addr};

use cluster_model::replicated::state::{
    AddressRange, PortDirection, PortGuard, PortRule, PortSecurity,
};
use cluster_model::{ClusterState, NicSpec, parse_mac};

const ICMPV6_TYPE: &str = "meta protocol ip6 meta l4proto 58 @th,0,8";

/// The contents of the table.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Ruleset {
    /// The number of each chain, by its rules. The ports of a network share its chains.
    chains: BTreeMap<String, usize>,
    /// The elements of the verdict maps.
    sent: String,
    received: String,
}

impl Ruleset {
    /// Translates the NICs of these taps. The chains of `before` keep their numbers.
    pub(super) fn new(
        state: &ClusterState,
        taps: &[(&str, &[NicSpec])],
        before: &Ruleset,
    ) -> Ruleset {
        let mut chains = Chains {
            before: &before.chains,
            taken: before.chains.values().copied().collect(),
            next: 0,
            numbers: BTreeMap::new(),
        };
        let sent = chains.by_tap(state, taps, PortDirection::Out);
        let received = chains.by_tap(state, taps, PortDirection::In);
        Ruleset {
            chains: chains.numbers,
            sent,
            received,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chains.is_empty()
    }

    /// Returns the commands that update the table `name` from `before`, or replace its rules if `before` is empty.
    ///
    /// `nft` needs 0.1 s for a VM with the longest lists, so a start must not load the other VMs' chains again.
    pub(super) fn script(&self, name: &str, before: &Ruleset, stamp: &str) -> String {
        // Unlike a deletion, a flush keeps the hooks registered. Unused chains stay empty until their numbers are reused.
        let (mut setup, mut text) = (String::new(), String::new());
        if before.is_empty() {
            for family in ["bridge", "inet"] {
                setup += &format!("add table {family} {name}\nflush table {family} {name}\n");
            }
            setup += &format!("table inet {name} {{\n{}}}\n", include_str!("host.nft"));
            text += include_str!("shared.nft");
        } else {
            for chain in ["on_prerouting", "on_input", "on_postrouting", "stamp"] {
                setup += &format!("flush chain bridge {name} {chain}\n");
            }
        }
        for (rules, number) in &before.chains {
            if !self.chains.contains_key(rules) {
                setup += &format!("flush chain bridge {name} c{number}\n");
            }
        }
        for (rules, number) in &self.chains {
            if !before.chains.contains_key(rules) {
                text += &format!("chain c{number} {{\n{rules}\n}}\n");
            }
        }
        for (hook, key, jumps) in [
            ("prerouting", "iifname", &self.sent),
            // Frames to the bridge's reserved addresses skip `prerouting`.
            ("input", "@ll,0,40 0x0180c20000 iifname", &self.sent),
            ("postrouting", "oifname", &self.received),
        ] {
            text += &format!(
                "chain on_{hook} {{\ntype filter hook {hook} priority -300; policy accept;\n"
            );
            if !jumps.is_empty() {
                text += &format!("{key} vmap {{ {jumps} }}\n");
            }
            text += "}\n";
        }
        text += &format!("chain stamp {{\nreturn comment \"{stamp}\"\n}}\n");
        format!("{setup}table bridge {name} {{\n{text}}}\n")
    }
}

/// Collects and numbers the chains of a [`Ruleset`].
struct Chains<'b> {
    before: &'b BTreeMap<String, usize>,
    taken: BTreeSet<usize>,
    next: usize,
    numbers: BTreeMap<String, usize>,
}

impl Chains<'_> {
    /// Returns a jump to a chain with these rules.
    fn jump(&mut self, rules: &[String]) -> String {
        let rules = rules.join("\n");
        let known = self
            .numbers
            .get(&rules)
            .or(self.before.get(&rules))
            .copied();
        let number = known.unwrap_or_else(|| {
            while !self.taken.insert(self.next) {
                self.next += 1;
            }
            self.next
        });
        self.numbers.insert(rules, number);
        format!("jump c{number}")
    }

    /// Returns the elements of a verdict map.
    fn by_tap(
        &mut self,
        state: &ClusterState,
        taps: &[(&str, &[NicSpec])],
        direction: PortDirection,
    ) -> String {
        let mut jumps = Vec::new();
        for &(tap, nics) in taps {
            let rules: Vec<String> = nics
                .iter()
                .flat_map(|nic| self.port(state, nic, direction))
                .collect();
            if !rules.is_empty() {
                jumps.push(format!("\"{tap}\" : {}", self.jump(&rules)));
            }
        }
        jumps.join(", ")
    }

    fn port(
        &mut self,
        state: &ClusterState,
        nic: &NicSpec,
        direction: PortDirection,
    ) -> Vec<String> {
        let (own, network) = (&nic.security, state.network_security(nic));
        let layers: Vec<&PortSecurity> = network.into_iter().chain([own]).collect();
        let has = |guard: PortGuard| {
            state.default_guards(nic).contains(&guard)
                || layers.iter().any(|it| it.guards.contains(&guard))
        };
        let mac = parse_mac(&nic.mac).unwrap_or_default();
        let (mut rules, mut checks) = (Vec::<String>::new(), Vec::<String>::new());
        if direction == PortDirection::Out {
            if has(PortGuard::Mac) {
                rules.extend(mac_guard(mac));
            }
            checks.extend(has(PortGuard::Dhcp).then(|| "jump dhcp_guard".to_owned()));
            checks.extend(has(PortGuard::Router).then(|| "jump router_guard".to_owned()));
            if let Some(network) = network.filter(|it| !it.addresses.is_empty()) {
                checks.push(self.sources(network, mac));
            }
            if has(PortGuard::Ip) || !own.addresses.is_empty() {
                checks.push(self.sources(own, mac));
            }
        }
        checks.extend(layers.iter().filter_map(|it| self.rules(it, direction)));
        if !checks.is_empty() {
            rules.push("jump readable".to_owned());
        }
        [rules, checks].concat()
    }

    /// Confines the sources of IP and ARP, and the targets of neighbor advertisements, to the listed addresses.
    fn sources(&mut self, security: &PortSecurity, mac: [u8; 6]) -> String {
        let (mut sources, mut targets) = (Vec::new(), Vec::new());
        let listed = security.addresses.iter().map(|it| **it);
        for AddressRange { first, last } in listed.chain([link_local(mac)]) {
            let range = span(first, last);
            if let (IpAddr::V6(first), IpAddr::V6(last)) = (first, last) {
                let [first, last] = [first, last].map(|it| format!("{:#x}", it.to_bits()));
                targets.push(format!("@th,64,128 {} return", span(first, last)));
                sources.push(format!("meta protocol ip6 ip6 saddr {range} return"));
            } else {
                sources.push(format!("meta protocol ip ip saddr {range} return"));
                sources.push(format!("meta protocol arp arp saddr ip {range} return"));
            }
        }
        targets.push("drop".to_owned());
        sources.insert(0, format!("{ICMPV6_TYPE} 136 {}", self.jump(&targets)));
        sources.push("jump unaddressed".to_owned());
        self.jump(&sources)
    }

    fn rules(&mut self, security: &PortSecurity, direction: PortDirection) -> Option<String> {
        // IPv6 needs neighbor and multicast listener discovery as IPv4 needs ARP, which no rule matches either.
        let mut rules = vec![format!(
            "{ICMPV6_TYPE} {{ 130, 131, 132, 135, 136, 143 }} return"
        )];
        for rule in &security.rules {
            if rule.direction.is_none_or(|it| it == direction) {
                rules.extend(translate(rule, direction));
            }
        }
        (rules.len() > 1).then(|| self.jump(&rules))
    }
}

/// Checks the Ethernet source, ARP's sender and DHCP's client.
fn mac_guard(mac: [u8; 6]) -> [String; 3] {
    let (text, number) = (
        mac.map(|byte| format!("{byte:02x}")).join(":"),
        hex::encode(mac),
    );
    [
        format!("ether saddr != {text} drop"),
        format!("meta protocol arp arp saddr ether != {text} drop"),
        format!("meta protocol ip udp sport 68 udp dport 67 @th,288,48 != 0x{number} drop"),
    ]
}

fn translate(rule: &PortRule, direction: PortDirection) -> Vec<String> {
    let (local, remote) = match direction {
        PortDirection::Out => ('s', 'd'),
        PortDirection::In => ('d', 's'),
    };
    let verdict = if rule.allows { "return" } else { "drop" };
    let mut ports = String::new();
    for (end, range) in [(local, rule.local_ports), (remote, rule.remote_ports)] {
        if let Some((first, last)) = range {
            ports += &format!(" th {end}port {}", span(first, last));
        }
    }
    let mut lines = Vec::new();
    for (is_ipv6, family, later_fragment) in [
        (false, "ip", "ip frag-off & 0x1fff != 0"),
        (true, "ip6", "frag frag-off != 0"),
    ] {
        let mut packet = format!("meta protocol {family}");
        if let Some(AddressRange { first, last }) = rule.remote {
            if first.is_ipv6() != is_ipv6 {
                continue;
            }
            packet += &format!(" {family} {remote}addr {}", span(first, last));
        }
        if let Some(numbers) = rule.protocol {
            packet += &format!(" meta l4proto {}", numbers[usize::from(is_ipv6)]);
        }
        lines.push(format!("{packet}{ports} {verdict}"));
        // Only the first fragment has ports, and the others are useless without it.
        if rule.allows && !ports.is_empty() {
            lines.push(format!("{packet} {later_fragment} return"));
        }
    }
    lines
}

/// The link-local address that is derived from a MAC address (RFC 4291, appendix A).
fn link_local([a, b, c, d, e, f]: [u8; 6]) -> AddressRange {
    let interface = u64::from_be_bytes([a ^ 2, b, c, 0xff, 0xfe, d, e, f]);
    let first = IpAddr::V6(Ipv6Addr::from_bits(
        (0xfe80_u128 << 112) | u128::from(interface),
    ));
    AddressRange { first, last: first }
}

fn span<T: Display + PartialEq>(first: T, last: T) -> String {
    if first == last {
        first.to_string()
    } else {
        format!("{first}-{last}")
    }
}
