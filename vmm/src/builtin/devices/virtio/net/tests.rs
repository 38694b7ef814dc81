//! Tests the NIC with a datagram socket pair in place of the tap.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;

use vm_memory::{Bytes, GuestAddress};

use super::*;
use crate::builtin::devices::testing::Bench;
use crate::builtin::devices::virtio::driver::{BUFFERS, Driver};
use crate::builtin::devices::virtio::mmio::register;

const MAC: MacAddress = MacAddress([0x52, 0x54, 0, 1, 2, 3]);

fn device(bench: &Bench) -> (Arc<Net>, UnixDatagram) {
    device_that(bench, true)
}

fn device_that(bench: &Bench, guest_announces: bool) -> (Arc<Net>, UnixDatagram) {
    let (near, far) = UnixDatagram::pair().unwrap();
    near.set_nonblocking(true).unwrap();
    far.set_read_timeout(Some(host_util::testing::PATIENCE))
        .unwrap();
    let tap = Tap::from_file(File::from(OwnedFd::from(near))).unwrap();
    let config = NetConfig {
        index: 0,
        address: 0xd000_1000,
        irq: 6,
        mac: MAC,
        guest_announces,
    };
    (Net::new(&bench.context, &config, tap).unwrap(), far)
}

/// Both queues: receive, send.
fn drivers(net: &Net) -> (Driver<'_>, Driver<'_>) {
    let receive = Driver::start(net.transport(), FEATURE_MAC | FEATURE_STATUS);
    (receive, Driver::queue(net.transport(), 1))
}

/// A gratuitous ARP for 10.0.0.7.
fn arp() -> Vec<u8> {
    announce::gratuitous_arp(MAC, Ipv4Addr::new(10, 0, 0, 7)).to_vec()
}

async fn receive_frame(far: UnixDatagram) -> Vec<u8> {
    tokio::task::spawn_blocking(move || {
        let mut frame = vec![0; FRAME_BYTES_MAX];
        let length = far.recv(&mut frame).unwrap();
        frame[..length].to_vec()
    })
    .await
    .unwrap()
}

#[tokio::test]
async fn a_frame_reaches_the_guest_behind_a_header() {
    let bench = Bench::new();
    let (net, far) = device(&bench);
    net.resume();
    let (mut receive, _) = drivers(&net);
    receive.chain(0, &[(BUFFERS, 12, true), (BUFFERS + 0x1000, 1514, true)]);
    receive.offer(0);
    receive.notify();
    far.send(b"fourteen bytes and more").unwrap();
    assert_eq!(receive.wait_used().await, (0, 12 + 23));
    let memory = net.transport().memory();
    assert_eq!(
        memory.read_obj::<[u8; 12]>(GuestAddress(BUFFERS)).unwrap(),
        HEADER
    );
    assert_eq!(
        &memory
            .read_obj::<[u8; 23]>(GuestAddress(BUFFERS + 0x1000))
            .unwrap(),
        b"fourteen bytes and more"
    );
}

#[tokio::test]
async fn frame_waits_for_a_buffer_and_must_fit() {
    let bench = Bench::new();
    let (net, far) = device(&bench);
    net.resume();
    let (mut receive, _) = drivers(&net);
    far.send(&[7; 100]).unwrap();
    far.send(&[8; 50]).unwrap();
    receive.chain(0, &[(BUFFERS, 64, true)]);
    receive.offer(0);
    receive.notify();
    assert_eq!(receive.wait_used().await, (0, 0));
    receive.offer(0);
    receive.notify();
    // The second frame has 50 bytes and finds 52.
    assert_eq!(receive.wait_used().await, (0, 62));
}

#[tokio::test]
async fn only_valid_frames_are_sent() {
    let bench = Bench::new();
    let (net, far) = device(&bench);
    net.resume();
    let (_receive, mut send) = drivers(&net);
    let memory = net.transport().memory();
    memory
        .write_slice(&arp(), GuestAddress(BUFFERS + 12))
        .unwrap();
    for (pieces, what) in [
        (vec![(BUFFERS, 11, false)], "no whole header"),
        (vec![(BUFFERS, 12 + 13, false)], "no whole Ethernet header"),
        (
            vec![(BUFFERS, 12 + FRAME_BYTES_MAX as u32 + 1, false)],
            "too long",
        ),
        (vec![(BUFFERS, 100, true)], "nothing to read"),
        (
            vec![(BUFFERS, 20, false), (BUFFERS + 20, 52, false)],
            "right",
        ),
    ] {
        send.chain(0, &pieces);
        send.offer(0);
        send.notify();
        assert_eq!(send.wait_used().await, (0, 0), "{what}");
    }
    assert_eq!(receive_frame(far).await, arp());
}

#[tokio::test]
async fn claimed_address_survives_migration() {
    let bench = Bench::new();
    let (net, _far) = device(&bench);
    net.resume();
    let (_receive, mut send) = drivers(&net);
    net.transport()
        .memory()
        .write_slice(&arp(), GuestAddress(BUFFERS + 12))
        .unwrap();
    send.chain(0, &[(BUFFERS, 72, false)]);
    send.offer(0);
    send.notify();
    send.wait_used().await;
    net.quiesce().await;
    let saved = net.save().unwrap();

    let other = Bench::new();
    let (there, far) = device(&other);
    there.restore(1, &saved).unwrap();
    assert_eq!(there.save().unwrap(), saved);
    there.announce().await.unwrap();
    let again = far.try_clone().unwrap();
    assert_eq!(receive_frame(far).await, announce::rarp(MAC));
    assert_eq!(receive_frame(again).await, arp());
}

#[tokio::test]
async fn guest_acknowledges_announce_requests() {
    const STATUS: u64 = register::CONFIG + STATUS_AT as u64;
    let bench = Bench::new();
    let (net, _far) = device(&bench);
    net.resume();
    let features = FEATURE_STATUS | FEATURE_CONTROL | FEATURE_GUEST_ANNOUNCE;
    let _receive = Driver::start(net.transport(), features);
    let mut control = Driver::queue(net.transport(), 2);
    let status = || {
        let mut status = [0; 2];
        net.transport().read(STATUS, &mut status);
        u16::from_le_bytes(status)
    };
    assert_eq!(status(), STATUS_LINK_UP);
    net.announce().await.unwrap();
    assert_eq!(status(), STATUS_LINK_UP | STATUS_ANNOUNCE);
    for (command, answer) in [([9, 9], CONTROL_ERROR), (COMMAND_ANNOUNCED, CONTROL_OK)] {
        let memory = net.transport().memory();
        memory.write_slice(&command, GuestAddress(BUFFERS)).unwrap();
        control.chain(0, &[(BUFFERS, 2, false), (BUFFERS + 16, 1, true)]);
        control.offer(0);
        control.notify();
        assert_eq!(control.wait_used().await, (0, 1));
        let said = memory.read_obj::<u8>(GuestAddress(BUFFERS + 16)).unwrap();
        assert_eq!(said, answer, "{command:?}");
    }
    assert_eq!(status(), STATUS_LINK_UP);
    // The request is repeated, because the guest's announcement may have been lost.
    net.announce().await.unwrap();
    assert_eq!(status(), STATUS_LINK_UP | STATUS_ANNOUNCE);
}

#[tokio::test]
async fn address_claimed_elsewhere_is_forgotten() {
    let bench = Bench::new();
    let (net, _far) = device(&bench);
    let other = MacAddress([2, 0, 0, 0, 0, 9]);
    let ipv4 = Ipv4Addr::new(10, 0, 0, 7);
    net.port.observe_outgoing(&arp());
    net.port
        .observe_outgoing(&announce::neighbour_advertisement(MAC, ADDRESS));
    let claimed = |ipv4, ipv6| Claimed { ipv4, ipv6 };
    assert_eq!(*net.port.claimed(), claimed(Some(ipv4), vec![ADDRESS]));
    net.port
        .observe_incoming(&announce::neighbour_advertisement(other, ADDRESS));
    net.port
        .observe_incoming(&announce::gratuitous_arp(other, Ipv4Addr::new(10, 0, 0, 8)));
    assert_eq!(*net.port.claimed(), claimed(Some(ipv4), vec![]));
    net.port
        .observe_incoming(&announce::gratuitous_arp(other, ipv4));
    assert_eq!(*net.port.claimed(), claimed(None, vec![]));
}

#[tokio::test]
async fn announce_feature_migrates_only_forward() {
    let (here, there) = (Bench::new(), Bench::new());
    let ((old, _), (new, _)) = (device_that(&here, false), device_that(&there, true));
    drivers(&old);
    old.port
        .observe_outgoing(&announce::neighbour_advertisement(MAC, ADDRESS));
    let saved = old.save().unwrap();
    assert!(!String::from_utf8_lossy(&saved).contains("ipv6"));
    new.restore(1, &saved).unwrap();
    assert!(old.restore(1, &new.save().unwrap()).is_err());
}

#[tokio::test]
async fn level_1_state_is_restored() {
    let saved = include_bytes!("../../../../../tests/levels/1/virtio-net.json");
    for guest_announces in [false, true] {
        let bench = Bench::new();
        let (net, _far) = device_that(&bench, guest_announces);
        net.restore(1, saved).unwrap();
        assert_eq!(net.port.claimed().ipv4, Some(Ipv4Addr::new(10, 0, 0, 7)));
        assert_eq!(net.save().unwrap() == saved, !guest_announces);
    }
}

const ADDRESS: Ipv6Addr = Ipv6Addr::new(0xfd00, 1, 0, 0, 0, 0, 0, 7);

#[test]
fn neighbor_advertisement_is_valid() {
    let frame = announce::neighbour_advertisement(MAC, ADDRESS);
    assert_eq!(announce::claimed_ipv6(&frame, MAC), Some(ADDRESS));
    assert_eq!(announce::claimed_ipv6(&frame, MacAddress([2; 6])), None);
    for length in 0..frame.len() - 8 {
        assert_eq!(announce::claimed_ipv6(&frame[..length], MAC), None);
    }
    // Over the addresses, the length, the protocol and the message the sum is all ones (RFC 1071, section 1).
    let mut covered = frame[22..].to_vec();
    covered.extend([0, 32, 0, 58]);
    let words = covered
        .chunks(2)
        .map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1]));
    let sum: u32 = words.sum();
    assert_eq!((sum & 0xffff) + (sum >> 16), 0xffff);
    // A solicitation claims its source address.
    let mut looks = frame;
    looks[54] = 135;
    assert_eq!(announce::claimed_ipv6(&looks, MAC), Some(ADDRESS));
    looks[22..38].fill(0);
    assert_eq!(announce::claimed_ipv6(&looks, MAC), None);
}

#[tokio::test]
async fn a_state_of_another_interface_is_refused() {
    let bench = Bench::new();
    let (net, _far) = device(&bench);
    let saved = String::from_utf8(net.save().unwrap()).unwrap();
    let other = saved.replace("52:54:00:01:02:03", "52:54:00:01:02:04");
    assert_ne!(saved, other);
    for (version, state) in [(1, other.as_str()), (2, saved.as_str()), (1, "")] {
        assert!(net.restore(version, state.as_bytes()).is_err());
    }
    net.restore(1, saved.as_bytes()).unwrap();
}

#[test]
fn the_announcements_are_the_frames_of_the_standards() {
    let rarp = announce::rarp(MAC);
    let mac = MAC.0;
    assert_eq!(rarp[..6], [0xff; 6]);
    assert_eq!(rarp[6..12], mac);
    assert_eq!(rarp[12..22], [0x80, 0x35, 0, 1, 8, 0, 6, 4, 0, 3]);
    assert_eq!((&rarp[22..28], &rarp[32..38]), (&mac[..], &mac[..]));
    assert_eq!(rarp[38..], [0; 22]);
    let arp = announce::gratuitous_arp(MAC, Ipv4Addr::new(10, 1, 2, 3));
    assert_eq!(arp[12..22], [0x08, 0x06, 0, 1, 8, 0, 6, 4, 0, 1]);
    assert_eq!(
        (&arp[28..32], &arp[38..42]),
        (&[10, 1, 2, 3][..], &[10, 1, 2, 3][..])
    );
    assert_eq!(
        announce::claimed_address(&arp, MAC),
        Some(Ipv4Addr::new(10, 1, 2, 3))
    );
    assert_eq!(announce::claimed_address(&arp, MacAddress([2; 6])), None);
    assert_eq!(announce::claimed_address(&rarp, MAC), None);
    for length in 0..32 {
        assert_eq!(announce::claimed_address(&arp[..length], MAC), None);
    }
}

#[test]
fn only_unicast_mac_addresses_parse() {
    assert_eq!("52:54:00:01:02:03".parse(), Ok(MAC));
    assert_eq!(MAC.to_string(), "52:54:00:01:02:03");
    for text in [
        "",
        "52:54:00:01:02",
        "52:54:00:01:02:03:04",
        "53:54:00:01:02:03",
        "5:4:0:1:2:3",
        "00:00:00:00:00:00",
        "5g:54:00:01:02:03",
        "+2:54:00:01:02:03x",
    ] {
        assert!(text.parse::<MacAddress>().is_err(), "{text}");
    }
}
