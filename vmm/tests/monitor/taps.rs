//! Taps on a real bridge, in a network namespace of the test's own.

use std::io::{self, Read, Write};
use std::process::Command;

use host_util::testing::{wait_until, wait_until_blocking};
use nix::sched::{CloneFlags, unshare};
use vmm::builtin::devices::virtio::net::announce::{MacAddress, rarp};
use vmm::tap::{PluggedTap, Tap, TapError};

/// Runs `test` on a thread with a new network namespace, or reports it as skipped.
fn in_namespace(name: &'static str, test: impl FnOnce() + Send + 'static) {
    let ran = std::thread::spawn(move || {
        let tools = ["ip", "bridge"].map(|tool| Command::new(tool).arg("-V").output());
        let missing = if let Err(error) = unshare(CloneFlags::CLONE_NEWNET) {
            format!(
                "it needs root for a network namespace ({error}); run `cargo xtask test --all` as root"
            )
        } else if tools.iter().any(Result::is_err) {
            "it needs iproute2; apt-get install iproute2".into()
        } else if let Err(error) = std::fs::File::open("/dev/net/tun") {
            format!("it needs /dev/net/tun ({error}); modprobe tun")
        } else {
            test();
            return;
        };
        host_util::skip!(name, "{missing}");
    });
    ran.join().unwrap();
}

fn run(command: &str) -> String {
    let mut words = command.split(' ');
    let output = Command::new(words.next().unwrap())
        .args(words)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{command}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

fn wait_for_forwarding(ports: usize) {
    let forwarding = || run("bridge link").matches("state forwarding").count();
    let all_forward = || Ok((forwarding() >= ports).then_some(()));
    wait_until_blocking("the ports forward", all_forward).unwrap();
}

/// Announces `mac` from `tap` until the bridge sends frames for it to `port`: a port whose carrier has just come
/// is not forwarding yet.
async fn move_to(mac: MacAddress, tap: &Tap, port: &str) {
    let moved = wait_until("the bridge learns the address", async || {
        tap.write(&rarp(mac)).await.unwrap();
        let table = run("bridge fdb show br br0");
        let entry = table
            .lines()
            .find(|line| line.starts_with(&mac.to_string()))
            .unwrap_or_default();
        let is_there = entry.contains(&format!("dev {port} "));
        anyhow::ensure!(is_there, "{mac} is not at {port} but at {entry:?}");
        Ok(Some(()))
    });
    moved.await.unwrap();
}

#[test]
fn an_announcement_moves_the_bridges_entry() {
    in_namespace("an_announcement_moves_the_bridges_entry", || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        run("ip link add br0 type bridge");
        run("ip link set br0 up");
        let mac: MacAddress = "52:54:00:aa:bb:cc".parse().unwrap();
        runtime.block_on(async {
            let source = Tap::new(PluggedTap::open("tap-s", "br0", None).unwrap()).unwrap();
            let destination = Tap::new(PluggedTap::open("tap-d", "br0", None).unwrap()).unwrap();
            // The kernel processes lost carriers once a second.
            let is_down = || Ok(run("ip -br link show tap-s").find("NO-CARRIER"));
            wait_until_blocking("the link is down at first", is_down).unwrap();
            source.set_link(true).unwrap();
            destination.set_link(true).unwrap();
            for (tap, port) in [
                (&source, "tap-s"),
                (&destination, "tap-d"),
                (&source, "tap-s"),
            ] {
                move_to(mac, tap, port).await;
            }
        });
        // The taps were made for the test, and are gone with it.
        assert!(!run("ip -br link").contains("tap-"));
    });
}

#[test]
fn a_bridge_keeps_its_address_and_mtu() {
    in_namespace("a_bridge_keeps_its_address_and_mtu", || {
        run("ip link add br0 type bridge");
        run("ip tuntap add uplink mode tap");
        run("ip link set uplink address fe:ff:00:00:00:01 mtu 9000");
        run("ip link set uplink master br0");
        let tap = PluggedTap::open("tap-x", "br0", None).unwrap();
        assert_eq!(tap.mtu(), 9000);
        let bridge = run("ip link show br0");
        for kept in ["mtu 9000", "ether fe:ff:00:00:00:01"] {
            assert!(bridge.contains(kept), "{bridge}");
        }
    });
}

#[test]
fn missing_bridge_or_bad_name_is_refused() {
    in_namespace("missing_bridge_or_bad_name_is_refused", || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let refused = PluggedTap::open("tap-x", "no-bridge", None).unwrap_err();
            assert!(matches!(&refused, TapError::Bridge { source, .. } if source.kind() != io::ErrorKind::Other));
            for name in ["", "a name", "sixteen-letters-", "../x"] {
                assert!(matches!(PluggedTap::open(name, "br0", None), Err(TapError::Name(_))), "{name:?}");
            }
        });
    });
}

#[test]
fn unenforceable_vlan_is_refused() {
    in_namespace("unenforceable_vlan_is_refused", || {
        run("ip link add br0 type bridge");
        run("ip link add br1 type bridge");
        run("ip tuntap add old mode tap");
        run("ip link set old master br1");
        for (tap, vlan, words) in [
            ("tap-x", 30, "ip link set br0 type bridge vlan_filtering 1"),
            ("tap-x", 0, "1 to 4094"),
            ("tap-x", 4095, "1 to 4094"),
            ("old", 30, "a bridge other than"),
        ] {
            let refused = PluggedTap::open(tap, "br0", Some(vlan)).unwrap_err();
            assert!(refused.to_string().contains(words), "{refused}");
        }
    });
}

/// Builds a broadcast frame with the experimental EtherType.
fn broadcast(vlan: Option<u8>) -> Vec<u8> {
    let tag = vlan.map_or(Vec::new(), |vlan| vec![0x81, 0, 0, vlan]);
    [&[0xff; 6][..], &SENDER, &tag, &[0x88, 0xb5], &[7; 64]].concat()
}

/// Distinguishes the test's frames from the host's own.
const SENDER: [u8; 6] = [0x52, 0x54, 0, 1, 2, 3];

/// Returns the broadcast that a tap has received. A bridge forwards a frame before its write returns.
fn heard(tap: &PluggedTap) -> Option<Vec<u8>> {
    let mut frame = [0; 2048];
    loop {
        let length = tap.file().read(&mut frame).ok()?;
        if frame[6..12] == SENDER {
            return Some(frame[..length].to_vec());
        }
    }
}

#[test]
#[ignore = "not every kernel has 802.1Q: `cargo xtask emulated machine` runs it on Debian's"]
fn tap_is_isolated_in_its_vlan() {
    in_namespace("tap_is_isolated_in_its_vlan", || {
        run("ip link add br0 up type bridge vlan_filtering 1 vlan_default_pvid 5");
        let ports = [
            ("own", Some(30)),
            ("peer", Some(30)),
            ("other", Some(40)),
            ("uplink", None),
        ];
        let taps = ports.map(|(name, vlan)| PluggedTap::open(name, "br0", vlan).unwrap());
        run("bridge vlan add dev uplink vid 30");
        for tap in &taps {
            tap.set_link(true).unwrap();
        }
        wait_for_forwarding(taps.len());
        let [own, _, _, uplink] = &taps;
        let (plain, tagged) = (|| Some(broadcast(None)), || Some(broadcast(Some(30))));
        for (from, tag, expected) in [
            (own, None, [None, plain(), None, tagged()]),
            (own, Some(40), [None, None, None, None]),
            (own, Some(5), [None, None, None, None]),
            (uplink, None, [None, None, None, None]),
            (uplink, Some(30), [plain(), plain(), None, None]),
        ] {
            from.file().write_all(&broadcast(tag)).unwrap();
            assert_eq!(taps.each_ref().map(heard), expected, "{from:?}, {tag:?}");
        }
    });
}

/// Configures a tap as `clusterd` does for a running VM.
fn configure(tap: &str, options: serde_json::Value) -> Result<(), String> {
    let mut nic = options;
    (nic["tap"], nic["mac"]) = (tap.into(), "52:54:00:01:02:03".into());
    let nic = serde_json::from_value(nic).unwrap();
    vmm::passed_taps::configure(&nic).map_err(|error| error.to_string())
}

#[test]
fn refused_change_leaves_the_tap_on_its_bridge() {
    in_namespace("refused_change_leaves_the_tap_on_its_bridge", || {
        run("ip link add br0 type bridge");
        run("ip link add br1 type bridge");
        let _tap = PluggedTap::open("own", "br0", None).unwrap();
        for (options, words) in [
            (serde_json::json!({"bridge": "br9"}), "br9"),
            (
                serde_json::json!({"bridge": "br1", "mtu": 9000}),
                "MTU 1500",
            ),
            (
                serde_json::json!({"bridge": "br1", "trunks": [[5, 9]]}),
                "filtering",
            ),
        ] {
            let refused = configure("own", options).unwrap_err();
            assert!(refused.contains(words), "{refused}");
            assert!(run("ip link show own").contains("master br0"));
        }
        configure("own", serde_json::json!({"bridge": "br1"})).unwrap();
        assert!(run("ip link show own up").contains("master br1"));
    });
}

#[test]
#[ignore = "not every kernel has 802.1Q: `cargo xtask emulated machine` runs it on Debian's"]
fn trunk_carries_only_its_vlans() {
    in_namespace("trunk_carries_only_its_vlans", || {
        run("ip link add br0 up type bridge vlan_filtering 1 vlan_default_pvid 5");
        let ports = [("own", 40), ("five", 5), ("thirty", 30), ("forty", 40)];
        let taps = ports.map(|(name, vlan)| PluggedTap::open(name, "br0", Some(vlan)).unwrap());
        let trunk = serde_json::json!({"bridge": "br0", "trunks": [[2, 9], [30, 30]]});
        configure("own", trunk).unwrap();
        for tap in &taps {
            tap.set_link(true).unwrap();
        }
        wait_for_forwarding(taps.len());
        let [own, five, thirty, forty] = &taps;
        let (plain, tagged) = (|| Some(broadcast(None)), || Some(broadcast(Some(30))));
        for (from, tag, expected) in [
            (own, None, [None, plain(), None, None]),
            (own, Some(30), [None, None, plain(), None]),
            (own, Some(40), [None, None, None, None]),
            (five, None, [plain(), None, None, None]),
            (thirty, None, [tagged(), None, None, None]),
            (forty, None, [None, None, None, None]),
        ] {
            from.file().write_all(&broadcast(tag)).unwrap();
            assert_eq!(taps.each_ref().map(heard), expected, "{from:?}, {tag:?}");
        }
    });
}
