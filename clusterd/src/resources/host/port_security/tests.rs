//! Sends real frames through a bridge, in a network namespace of the test's own.

use std::io::Read;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::process::Command;

use cluster_model::replicated::state::PortSecurity;
use cluster_model::{ClusterState, Name, Network, NicSpec};
use host_util::testing::{PATIENCE, wait_until_blocking};
use nix::sched::{CloneFlags, unshare};
use socket2::{Domain, Socket, Type};

use super::kernel::{self, Table};
use super::ruleset::Ruleset;

fn sh(line: &str) -> String {
    let output = Command::new("sh").args(["-ec", line]).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Adds `port` to the bridge, and returns a socket at its far end.
fn plug(port: &str) -> Socket {
    let far = format!("far-{port}");
    sh(&format!(
        "ip link add {far} up type veth peer name {port}; ip link set {port} master br0 up"
    ));
    let forwards = || Ok(sh(&format!("bridge link show dev {port}")).find("forwarding"));
    wait_until_blocking("the port forwards", forwards).unwrap();
    let is_up = || Ok(sh(&format!("ip link show {far}")).find("state UP"));
    wait_until_blocking("the link is up", is_up).unwrap();
    let all = i32::from((libc::ETH_P_ALL as u16).to_be());
    let socket = Socket::new(Domain::PACKET, Type::RAW, Some(all.into())).unwrap();
    let mut named = nix::ifaddrs::getifaddrs()
        .unwrap()
        .filter(|it| it.interface_name == far);
    let link = named.find_map(|it| it.address?.as_link_addr().copied());
    nix::sys::socket::bind(socket.as_raw_fd(), &link.unwrap()).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket
}

/// Encodes hexadecimal digits, IP addresses, `ip PROTOCOL SOURCE DESTINATION`, `ports SOURCE DESTINATION` and a few names.
fn bytes(words: &[&str]) -> Vec<u8> {
    let number = |word: &str| word.parse::<u16>().unwrap();
    let (head, rest): (Vec<u8>, &[&str]) = match words {
        [] => return Vec::new(),
        ["ip", protocol, from, to, rest @ ..] => (
            ip_header(number(protocol), &bytes(&[*from, *to]), bytes(rest).len()),
            rest,
        ),
        ["ports", from, to, rest @ ..] => (
            [number(from), number(to), 0, 0]
                .map(u16::to_be_bytes)
                .concat(),
            rest,
        ),
        ["own", rest @ ..] => (bytes(&["525400000001"]), rest),
        ["other", rest @ ..] => (bytes(&["525400000002"]), rest),
        ["arp", rest @ ..] => (bytes(&["08060001080006040001"]), rest),
        ["zeros", rest @ ..] => (vec![0; 28], rest),
        [word, rest @ ..] => match word.parse::<IpAddr>() {
            Ok(IpAddr::V4(address)) => (address.octets().to_vec(), rest),
            Ok(IpAddr::V6(address)) => (address.octets().to_vec(), rest),
            Err(_) => (hex::decode(word).unwrap(), rest),
        },
    };
    [head, bytes(rest)].concat()
}

/// Returns the EtherType and the header for a payload of `length` bytes.
fn ip_header(protocol: u16, addresses: &[u8], length: usize) -> Vec<u8> {
    let with_addresses = |start: String| [hex::decode(start).unwrap(), addresses.to_vec()].concat();
    if addresses.len() > 8 {
        return with_addresses(format!("86dd60000000{length:04x}{protocol:02x}ff"));
    }
    let mut header = with_addresses(format!(
        "08004500{:04x}00000000ff{protocol:02x}0000",
        length + 20
    ));
    let sum: u32 = header[2..]
        .chunks(2)
        .map(|it| u32::from(it[0]) * 256 + u32::from(it[1]))
        .sum();
    header[12..14].copy_from_slice(&(!((sum % 0xffff) as u16)).to_be_bytes());
    header
}

/// Whether a frame arrives before the RARP announcement that follows it, which nothing may drop.
fn passes(from: &Socket, mut to: &Socket, frame: &str) -> bool {
    let [frame, last] = [frame, "ffffffffffff own 8035 0001080006040003 zeros"]
        .map(|text| bytes(&text.split(' ').collect::<Vec<_>>()));
    from.send(&frame).unwrap();
    from.send(&last).unwrap();
    let (mut has_arrived, mut buffer) = (false, [0_u8; 2_048]);
    loop {
        let length = to.read(&mut buffer).unwrap();
        if buffer[..length] == last[..] {
            return has_arrived;
        }
        has_arrived |= buffer[..12] == frame[..12];
    }
}

fn security(text: &str) -> PortSecurity {
    let lists: Vec<Vec<&str>> = text
        .split(';')
        .map(|it| it.split_terminator(',').collect())
        .collect();
    let json = serde_json::json!({"guards": lists[0], "addresses": lists[1], "rules": lists[2]});
    serde_json::from_value(json).unwrap()
}

async fn send_frames() {
    sh("ip link add br0 up type bridge mcast_snooping 0");
    let (guest, peer) = (plug("bt1n0"), plug("uplink"));
    let (mut table, mut state) = (Table::of("data".as_ref()), ClusterState::default());
    let mut nics = [NicSpec {
        bridge: "lan".into(),
        mac: "52:54:00:00:00:01".into(),
        ..NicSpec::default()
    }];
    state.applied.0 = 7;
    kernel::probe().await.unwrap();
    // The first round shows that the bridge itself drops none of the frames.
    for is_enforced in [false, true] {
        for line in include_str!("frames.txt").lines() {
            match line.split_once(' ') {
                None | Some(("#", _)) => continue,
                Some(("nic", text)) => nics[0].security = security(text),
                Some(("network", text)) => {
                    let network = Network {
                        bridge: "br0".into(),
                        elsewhere: Default::default(),
                        vlan: None,
                        security: security(text),
                    };
                    state.networks.insert(Name::new("lan").unwrap(), network);
                    nics[0].security = PortSecurity::default();
                }
                Some((verdict, text)) => {
                    let (direction, frame) = text.split_once(' ').unwrap();
                    let (from, to) = if direction == "out" {
                        (&guest, &peer)
                    } else {
                        (&peer, &guest)
                    };
                    let has_passed = passes(from, to, &format!("ffffffffffff {frame}"));
                    assert_eq!(has_passed, verdict == "pass" || !is_enforced, "{line}");
                    continue;
                }
            }
            if is_enforced {
                table.update(&state, &[("bt1n0", &nics[..])]).await.unwrap();
            }
        }
    }
    assert_eq!(table.lost_at, None);
    sh("nft flush ruleset");
    table.update(&state, &[("bt1n0", &nics[..])]).await.unwrap();
    assert!(!passes(&guest, &peer, "ffffffffffff own 88b5 zeros"));
    assert!(table.lost_at.is_some());
    assert_eq!(Table::of("data".as_ref()).find().await, Some(7));

    kernel::ignore_link_local_sources("br0").await.unwrap();
    assert!(!passes(
        &guest,
        &peer,
        "0180c200000e 525400000009 88cc zeros"
    ));
    assert!(!sh("bridge fdb").contains("52:54:00:00:00:09"));

    // The host receives the uplink's packet first, because it drops the guest's.
    sh("ip address add 10.0.0.1/24 dev br0");
    let host = UdpSocket::bind("0.0.0.0:2").unwrap();
    host.set_read_timeout(Some(PATIENCE)).unwrap();
    for (from, to, port) in [(&guest, "0180c200000e", 1), (&peer, "ffffffffffff", 3)] {
        let frame = format!("{to} own ip 17 0.0.0.0 255.255.255.255 000{port}000200080000");
        from.send(&bytes(&frame.split(' ').collect::<Vec<_>>()))
            .unwrap();
    }
    assert_eq!(host.recv_from(&mut [0; 8]).unwrap().1.port(), 3);

    table.update(&state, &[]).await.unwrap();
    assert_eq!(sh("nft list tables"), "");
}

#[test]
fn a_new_port_loads_only_its_own_rules() {
    let [old, new] = [";;deny 10.1.1.1", ";;deny 10.2.2.2"].map(|text| {
        [NicSpec {
            security: security(text),
            ..NicSpec::default()
        }]
    });
    let (state, taps) = (
        ClusterState::default(),
        [("bt1n0", &new[..]), ("bt2n0", &old[..])],
    );
    let before = Ruleset::new(&state, &taps[1..], &Ruleset::default());
    let after = Ruleset::new(&state, &taps, &before);
    let script = after.script("t", &before, "");
    assert!(
        script.contains("10.2.2.2") && !script.contains("10.1.1.1"),
        "{script}"
    );
    assert_eq!(Ruleset::new(&state, &taps, &after), after);
}

#[test]
fn only_permitted_frames_cross_the_bridge() {
    let test = std::thread::spawn(|| {
        let mut probe = Command::new("nft");
        probe.args(["--check", "add table bridge probe"]);
        if unshare(CloneFlags::CLONE_NEWNET).is_err()
            || !probe.output().is_ok_and(|it| it.status.success())
        {
            host_util::skip!(
                "only_permitted_frames_cross_the_bridge",
                "it needs root, and nftables with the bridge family"
            );
            return;
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.unwrap().block_on(send_frames());
    });
    test.join().unwrap();
}
