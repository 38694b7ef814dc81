//! Limits a tap's traffic in both directions, with the kernel's token bucket filter (tc-tbf(8)).
//!
//! ```text
//!  bridge ─► tbf on the tap ──────────────────────────► guest
//!  bridge ◄─ tbf on an IFB device ◄─ tap's ingress ◄─── guest
//! ```
//! The kernel queues only outgoing frames, so the guest's frames take a detour through an IFB device. A policer would need no
//! device, but drops whole 64 KiB segments, and TCP then stays far below the limit.

use std::io;

use super::netlink::{self, ask, attribute, index_of, nested, string};

/// Constants from linux/rtnetlink.h, linux/pkt_sched.h, linux/pkt_cls.h and linux/tc_act/tc_mirred.h.
const TC_H_ROOT: u32 = 0xffff_ffff;
const TC_H_INGRESS: u32 = 0xffff_fff1;
const TCA_KIND: u16 = 1;
const TCA_OPTIONS: u16 = 2;
const TCA_TBF_PARMS: u16 = 1;
const TCA_TBF_RATE64: u16 = 4;
const TCA_TBF_BURST: u16 = 6;
const TC_LINKLAYER_ETHERNET: u8 = 1;
const TCA_U32_SEL: u16 = 5;
const TCA_U32_ACT: u16 = 7;
const TC_U32_TERMINAL: u8 = 1;
const TCA_MIRRED_PARMS: u16 = 2;
const TC_ACT_STOLEN: u32 = 4;
const TCA_EGRESS_REDIR: u32 = 1;

/// The handles `1:`, `ffff:` and `800::800`, in the notation of tc(8).
const BUCKET: u32 = 0x1_0000;
const INGRESS: u32 = 0xffff_0000;
const REDIRECT: u32 = 0x8000_0800;

/// The names of Baton's taps begin with this. An IFB device has its tap's name and the suffix.
const TAP_PREFIX: &str = "bt";
const IFB_SUFFIX: char = 'r';

/// The bucket holds this much traffic, so that a late timer costs no throughput.
const BURST_MS: u64 = 20;
/// The queue holds this much more. It is short, because its frames may leave after the guest was paused.
const QUEUE_MS: u64 = 50;
/// TCP needs a queue of about ten frames at any rate.
const QUEUE_BYTES_MIN: u64 = 16 << 10;
/// The Ethernet header with two VLAN tags.
const HEADER_BYTES: u64 = 22;

/// Sets or removes the limit of a tap with this MTU. Repeating the call completes an interrupted one.
pub(super) fn set(tap: &str, mtu: u16, rate_bytes_s: Option<u64>) -> io::Result<()> {
    let (index, ifb) = (index_of(tap)?, format!("{tap}{IFB_SUFFIX}"));
    let Some(rate) = rate_bytes_s else {
        return index_of(&ifb).map_or(Ok(()), |ifb| remove(index, ifb));
    };
    let info = nested(libc::IFLA_LINKINFO, &[string(libc::IFLA_INFO_KIND, "ifb")]);
    let head = netlink::link(libc::AF_UNSPEC, 0, Some(true));
    let device = [string(libc::IFLA_IFNAME, &ifb), info];
    create(libc::RTM_NEWLINK, &head, &device)?;
    let ifb = index_of(&ifb)?;
    set_bucket(index, mtu, rate)?;
    set_bucket(ifb, mtu, rate)?;
    redirect(index, ifb)
}

/// Deletes the IFB devices whose taps are gone. Unlike a tap, such a device outlives its monitor.
pub(super) fn remove_unused_devices() -> io::Result<()> {
    for interface in nix::net::if_::if_nameindex()?.iter() {
        let name = interface.name().to_string_lossy();
        let tap = name.strip_suffix(IFB_SUFFIX);
        if !tap.is_some_and(|tap| tap.starts_with(TAP_PREFIX) && index_of(tap).is_err()) {
            continue;
        }
        let described = netlink::describe(interface.index())?;
        let kind = netlink::find(&described, &[libc::IFLA_LINKINFO, libc::IFLA_INFO_KIND]);
        if kind == Some(&b"ifb\0"[..]) {
            remove_device(interface.index())?;
        }
    }
    Ok(())
}

fn remove(tap: u32, ifb: u32) -> io::Result<()> {
    for parent in [TC_H_INGRESS, TC_H_ROOT] {
        match ask(libc::RTM_DELQDISC, 0, &tcmsg(tap, 0, parent, 0), &[]) {
            Err(error) if !matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EINVAL)) => {
                return Err(error);
            }
            _ => {}
        }
    }
    remove_device(ifb)
}

fn remove_device(index: u32) -> io::Result<()> {
    let head = netlink::link(libc::AF_UNSPEC, index, None);
    ask(libc::RTM_DELLINK, 0, &head, &[]).map(drop)
}

fn set_bucket(index: u32, mtu: u16, rate: u64) -> io::Result<()> {
    let narrow = |value: u64| u32::try_from(value).unwrap_or(u32::MAX).to_ne_bytes();
    // The filter drops a frame that is larger than the bucket.
    let burst = (rate * BURST_MS / 1_000).max(2 * (u64::from(mtu) + HEADER_BYTES));
    let queue = burst + (rate * QUEUE_MS / 1_000).max(QUEUE_BYTES_MIN);
    // A `tc_tbf_qopt`: the rate, no peak rate, the queue's size, and two sizes that TCA_TBF_BURST replaces.
    let parameters = [
        &[0, TC_LINKLAYER_ETHERNET, 0, 0, 0, 0, 0, 0][..],
        &narrow(rate),
        &[0; 12],
        &narrow(queue),
        &[0; 8],
    ];
    let options = [
        attribute(TCA_TBF_PARMS, &parameters.concat()),
        attribute(TCA_TBF_RATE64, &rate.to_ne_bytes()),
        attribute(TCA_TBF_BURST, &narrow(burst)),
    ];
    let bucket = [string(TCA_KIND, "tbf"), nested(TCA_OPTIONS, &options)];
    let flags = libc::NLM_F_CREATE | libc::NLM_F_REPLACE;
    let head = tcmsg(index, BUCKET, TC_H_ROOT, 0);
    ask(libc::RTM_NEWQDISC, flags, &head, &bucket).map(drop)
}

/// Sends every frame that `tap` receives through `ifb`.
fn redirect(tap: u32, ifb: u32) -> io::Result<()> {
    let head = tcmsg(tap, INGRESS, TC_H_INGRESS, 0);
    create(libc::RTM_NEWQDISC, &head, &[string(TCA_KIND, "ingress")])?;
    // A `tc_u32_sel` with one key, whose empty mask matches everything.
    let selector = [&[TC_U32_TERMINAL, 0, 1][..], &[0; 29]].concat();
    let mirred = [0, 0, TC_ACT_STOLEN, 0, 0, TCA_EGRESS_REDIR, ifb].map(u32::to_ne_bytes);
    let parameters = attribute(TCA_MIRRED_PARMS, mirred.as_flattened());
    // An action's kind and options have the same attribute numbers as a filter's.
    let action = [
        string(TCA_KIND, "mirred"),
        nested(TCA_OPTIONS, &[parameters]),
    ];
    let options = [
        attribute(TCA_U32_SEL, &selector),
        nested(TCA_U32_ACT, &[nested(1, &action)]),
    ];
    // Priority 1, for all protocols.
    let info = (1 << 16) | u32::from((libc::ETH_P_ALL as u16).to_be());
    let filter = [string(TCA_KIND, "u32"), nested(TCA_OPTIONS, &options)];
    let head = tcmsg(tap, REDIRECT, INGRESS, info);
    create(libc::RTM_NEWTFILTER, &head, &filter)
}

/// Creates an object unless it exists.
fn create(kind: u16, head: &[u8], attributes: &[Vec<u8>]) -> io::Result<()> {
    match ask(
        kind,
        libc::NLM_F_CREATE | libc::NLM_F_EXCL,
        head,
        attributes,
    ) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

fn tcmsg(index: u32, handle: u32, parent: u32, info: u32) -> Vec<u8> {
    let fields = [0, index, handle, parent, info].map(u32::to_ne_bytes);
    fields.as_flattened().to_vec()
}
