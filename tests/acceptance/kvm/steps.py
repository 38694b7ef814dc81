"""The test's steps. Each begins and ends with two healthy nodes and a running VM, so any selection of them works."""

from collections.abc import Callable
from functools import partial

import frames
from cluster import FREEZE_S, VOLUME
from guest import CLOCK_TOLERANCE_S, IDLE_PAUSE_MS, Guest
from lab import DRIVER_ADDRESS, EXPORT
from shell import check
from vm import MAC, NAME, Vm

SECOND_MAC = "02:00:00:00:01:02"
PAGE_BYTES = 4096
X86_64_LEVELS = {
    2: {"cx16", "lahf_lm", "popcnt", "pni", "sse4_1", "sse4_2", "ssse3"},
    3: {"abm", "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "movbe", "xsave"},
    4: {"avx512bw", "avx512cd", "avx512dq", "avx512f", "avx512vl"},
}
"""The flags in /proc/cpuinfo that each level adds."""


def bios(vm: Vm) -> None:
    vm.boot("bios")


def uefi(vm: Vm) -> None:
    vm.boot("uefi")
    vm.guest.run("worker efi set kept")
    vm.migrate()
    check(vm.guest.run("worker efi get") == "kept", "the migration lost a UEFI variable")


def cpu(vm: Vm) -> None:
    host, guest = (set(shell.run("grep -m 1 ^flags /proc/cpuinfo").split()) for shell in (vm.host, vm.guest))
    for level, flags in X86_64_LEVELS.items():
        if flags <= host:
            check(flags <= guest, f"the host has x86-64-v{level}, but the guest lacks {sorted(flags - guest)}")
            print(f"  the host and the guest have x86-64-v{level}")


def transport(name: str, vm: Vm) -> None:
    # Baton compresses only when the link is the bottleneck.
    limit = " --bandwidth 10MiB" if name == "compression" else ""
    report = vm.migrate(f"--transport {name}{limit}")
    check(report["transport"] == name, f"the migration used another transport: {report}")
    first = report["rounds"][0]
    ratio = first["bytes"] / ((first["pages"] - first["zero_pages"]) * PAGE_BYTES)
    print(f"  the first round sent {ratio:.0%} of its pages' size")
    if name != "multichannel":
        check((ratio < 0.9) == (name == "compression"), f"the size of the first round does not fit {name}: {first}")


def post_copy(vm: Vm) -> None:
    vm.guest.run("worker pause 5")
    report = vm.migrate("--transport tcp --convergence post-copy --downtime-max-ms 50 --bandwidth 20MiB")
    vm.guest.run(f"worker pause {IDLE_PAUSE_MS}")
    check(report["why_stopped_copying"].startswith("post-copy"), f"the migration did not use post-copy: {report}")
    vm.wait_for("the end of post-copy", lambda view: not view["memory_on"])


def paused(vm: Vm) -> None:
    start, uptime = vm.host.uptime(), vm.guest.uptime()
    vm.cluster.run(f"vm pause {NAME}")
    paused_at = vm.host.uptime()
    for _ in range(2):
        vm.migrate()
        vm.wait_for("the VM to be shown as paused", lambda view: view["state"] == "paused")
    pause = vm.host.uptime() - paused_at
    vm.cluster.run(f"vm resume {NAME}")
    # A lost kvmclock is replaced by the age of a QEMU process, which may also be more than the guest's uptime.
    advance = vm.guest.uptime() - uptime
    running = vm.host.uptime() - start - pause
    check(advance < running + CLOCK_TOLERANCE_S, f"the guest ran {running:.2f} s, but its clock gained {advance:.2f} s")


def snapshot(vm: Vm) -> None:
    # This connection is idle from the snapshot until the revert, so its sequence numbers are valid again afterwards.
    reverted = Guest(vm.host)
    vm.guest.run("echo before | tee /run/marker /data/marker; sync")
    vm.cluster.run(f"vm snapshot create {NAME} saved --memory")
    vm.verify()
    vm.guest.run("echo after | tee /run/marker /data/marker; sync")
    vm.guest.close()
    vm.cluster.run(f"vm stop {NAME} --force")
    vm.cluster.run(f"vm snapshot revert {NAME} saved")
    vm.cluster.run(f"vm start {NAME} --on n1")
    vm.guest = reverted
    vm.verify()
    markers = vm.guest.run("echo 3 >/proc/sys/vm/drop_caches; cat /run/marker /data/marker").split()
    check(markers == ["before", "before"], f"the guest's memory and disk were not both reverted: {markers}")
    vm.cluster.run(f"vm snapshot delete {NAME} saved")
    vm.host.wait_for("the snapshot's deletion", lambda: not vm.cluster.query(f"vm snapshot list {NAME} --all"))


def freeze(vm: Vm) -> None:
    def disk_times() -> list[int]:
        return [file.stat().st_mtime_ns for file in sorted(EXPORT.glob(f"{NAME}-*.raw"))]

    def observe(seconds: float) -> tuple[int, bool]:
        before = disk_times()
        sent, wrote = frames.count(vm.host, MAC, seconds), disk_times() != before
        print(f"  in {seconds} s: {sent} frames, {'some' if wrote else 'no'} disk writes")
        return sent, wrote

    vm.move_to("n2")
    token = vm.show()["token"]
    ping = vm.guest.run(f"ping -q -i 0.1 {DRIVER_ADDRESS} >/dev/null 2>&1 & echo $!")
    # The node keeps its guest and storage network, so only the lease can stop the traffic.
    vm.cluster.set_management_link("n2", up=False)
    check(all(observe(2)), "the guest was silent before its lease expired")
    vm.host.sleep(FREEZE_S - 2)
    check(not any(observe(3)), "the guest was active after its lease had expired")
    vm.cluster.set_management_link("n2", up=True)
    vm.host.wait_for("frames and disk writes after the thaw", lambda: all(observe(1)))
    vm.guest.run(f"kill {ping}")
    check(vm.show()["token"] == token, "the VM did not thaw in place")


def hotplug(vm: Vm) -> None:
    def devices() -> set[str]:
        return {"vdb", "eth1"} & set(vm.guest.run("ls /dev /sys/class/net").split())

    def use_devices() -> None:
        vm.guest.run("dd if=/dev/vdb bs=64k count=1 iflag=direct status=none | cmp - /run/block")
        vm.guest.run(f"arping -f -w 10 -I eth1 -s 10.0.2.16 {DRIVER_ADDRESS}")
        check(vm.qemu_files().count("/dev/vhost-net") == 2 * queues, "the added NIC does not use vhost-net")

    queues = vm.qemu_files().count("/dev/vhost-net")
    vm.cluster.run(f"vm set {NAME} --add-disk {VOLUME}:1MiB --add-nic br0,{SECOND_MAC}")
    vm.host.wait_for("the guest to find both devices", lambda: len(devices()) == 2)
    vm.guest.run("head -c 65536 /dev/urandom >/run/block; dd if=/run/block of=/dev/vdb bs=64k conv=fsync")
    # Both NICs are on one network, and the new one must not answer for the first one's address.
    vm.guest.run("echo 1 >/proc/sys/net/ipv4/conf/eth1/arp_ignore; ip address add 10.0.2.16/32 dev eth1")
    vm.guest.run("ip link set eth1 up")
    use_devices()
    vm.migrate()
    use_devices()
    vm.cluster.run(f"vm set {NAME} --remove-disk 1 --remove-nic 1")
    vm.host.wait_for("the guest to release both devices", lambda: not devices())
    vm.wait_for("the end of the removal", lambda view: not view.get("next"))


def add_memory(vm: Vm) -> None:
    def online_blocks() -> int:
        # This does the work of a distribution's udev rules. Movable memory is what tmpfs takes first.
        blocks = "/sys/devices/system/memory/memory*"
        vm.guest.run(f"for f in {blocks}/state; do if grep -q offline $f; then echo online_movable >$f; fi; done")
        return vm.guest.run(f"cat {blocks}/state").count("online")

    def checksum() -> str:
        return vm.guest.run("md5sum /run/added/file")

    vm.boot("bios", "--memory 256 --max-memory 1GiB")
    before = online_blocks()
    vm.cluster.run(f"vm set {NAME} --memory 384")
    vm.host.wait_for("the guest to find the memory", lambda: online_blocks() > before)
    vm.guest.run("mkdir /run/added; mount -t tmpfs tmpfs /run/added")
    vm.guest.run("for n in $(seq 16); do cat /run/random; done >/run/added/file")
    expected = checksum()
    used = "awk '/zone +Movable/ { z = 1 } z && /pages free/ { f = $3 } z && /managed/ { print $2 - f; exit }'"
    pages = int(vm.guest.run(f"{used} /proc/zoneinfo"))
    check(pages * PAGE_BYTES > 8 << 20, f"the guest uses only {pages} pages of the added memory")
    for options in ("--transport multichannel", "--convergence post-copy --downtime-max-ms 50 --bandwidth 20MiB"):
        # Each copy goes to new pages of the added memory, so a page that the migration misses spreads to the next copy.
        copy = "cd /run/added; while [ ! -e stop ]; do cp file new; mv new file; sleep 1; done; rm stop"
        vm.guest.run(f"({copy}) >/dev/null 2>&1 &")
        vm.migrate(options)
        vm.wait_for("the end of post-copy", lambda view: not view["memory_on"])
        vm.guest.run("touch /run/added/stop; while [ -e /run/added/stop ]; do sleep 0.2; done")
        check(checksum() == expected, f"the added memory has changed in a migration with {options}")


def reset(vm: Vm) -> None:
    with vm.restarting():
        vm.cluster.run(f"vm reset {NAME}")


def panic(vm: Vm) -> None:
    with vm.restarting():
        # With a panic timeout of 0, the guest does not reboot by itself.
        vm.guest.run("echo 0 >/proc/sys/kernel/panic; (sleep 1; echo c >/proc/sysrq-trigger) &")
    events = vm.cluster.query(f"events --object vm/{NAME} --type vm.crashed")
    check("panic" in str(events), f"no event reports the panic: {events}")


def drain(vm: Vm) -> None:
    node = vm.show()["node"]
    vm.cluster.run(f"drain {node}")
    check(vm.show()["node"] != node, f"the VM is still on {node}")
    vm.cluster.run(f"uncordon {node}")


def failover(vm: Vm) -> None:
    vm.move_to("n2")
    with vm.restarting():
        vm.cluster.power_off("n2")
    check(vm.show()["node"] == "n1", "the VM did not restart on n1")
    vm.cluster.power_on("n2")


def validate(vm: Vm) -> None:
    report = vm.cluster.run("cluster validate")
    clocks = [migration["clock"]["source"] for migration in report["migrations"]]
    check(clocks == ["kvmclock"] * 2, f"the test guest did not migrate there and back with kvmclock: {report}")


# In this order, the steps that need the VM on n2 find it there.
STEPS: dict[str, Callable[[Vm], None]] = {
    "bios": bios,
    "cpu": cpu,
    "panic": panic,
    "validate": validate,
    "tcp": partial(transport, "tcp"),
    "freeze": freeze,
    "compression": partial(transport, "compression"),
    "multichannel": partial(transport, "multichannel"),
    "post-copy": post_copy,
    "paused": paused,
    "hotplug": hotplug,
    "snapshot": snapshot,
    "reset": reset,
    "drain": drain,
    "failover": failover,
    "add-memory": add_memory,
    "uefi": uefi,
}
