"""The VM under test, as its administrator sees it."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from cluster import NODES, VOLUME, Cluster
from guest import Guest
from lab import SITE
from shell import check

NAME = "web"
MAC = "02:00:00:00:01:01"
IMAGE = SITE / "worker.qcow2"
MEMORY_MIB = {"bios": 192, "uefi": 256}


class Vm:
    guest: Guest

    def __init__(self, cluster: Cluster, vcpus: int) -> None:
        self.cluster = cluster
        self.host = cluster.host
        self.firmware: str | None = None
        self._vcpus = vcpus

    def boot(self, firmware: str, memory: str = "") -> None:
        """Creates and starts the VM, replacing an earlier one. `memory` replaces the default memory option."""
        memory = memory or f"--memory {MEMORY_MIB[firmware]}"
        if self.firmware:
            self.guest.close()
            self.cluster.run(f"vm stop {NAME} --force")
            self.cluster.run(f"vm delete {NAME}")
        self.cluster.run(
            f"vm create {NAME} --firmware {firmware} --cpu {self._vcpus} {memory} "
            f"--disk {VOLUME}:40MiB:{IMAGE} --nic br0,{MAC} --on-crash restart --no-start"
        )
        self.cluster.run(f"vm start {NAME} --on n1")
        self.firmware = firmware
        self.guest = Guest(self.host)
        found = self.guest.run("[ -d /sys/firmware/efi ] && echo uefi || echo bios")
        check(found == firmware, f"the guest booted through {found}")

    def verify(self) -> None:
        """Checks the guest, and that exactly one QEMU runs it, with KVM and vhost-net."""
        self.guest.verify()
        files = self.qemu_files()
        check("anon_inode:kvm-vcpu:0" in files, "QEMU does not use KVM")
        check("/dev/vhost-net" in files, "QEMU does not use vhost-net")

    def qemu_files(self) -> list[str]:
        def only_qemu() -> str | None:
            pids = self.host.run("pgrep qemu-system").split()
            return pids[0] if len(pids) == 1 else None

        pid = self.host.wait_for("other QEMU processes to exit", only_qemu, seconds=30)
        return self.host.run(f"readlink /proc/{pid}/fd/*").splitlines()

    def show(self) -> Any:
        return self.cluster.query(f"vm show {NAME}")

    def wait_for(self, what: str, condition: Callable[[Any], object]) -> None:
        self.host.wait_for(what, lambda: condition(self.show()))

    def migrate(self, options: str = "--transport tcp") -> Any:
        """Migrates the VM to the other node, and returns the migration's report."""
        (destination,) = set(NODES) - {self.show()["node"]}
        report = self.cluster.run(f"migrate {NAME} --to {destination} {options}")
        check(self.show()["node"] == destination, f"the VM is not on {destination}: {report}")
        print(f"  sent {report['sent_bytes'] >> 20} MiB, downtime {report['blackout_us'] // 1000} ms")
        return report

    def move_to(self, node: str) -> None:
        if self.show()["node"] != node:
            self.migrate()

    @contextmanager
    def restarting(self) -> Iterator[None]:
        """Surrounds an action that restarts the guest. Connects to the next boot, and checks its disk."""
        self.guest.verify()
        before = self.guest.last
        # Without the listener, only the next boot can accept a connection.
        self.guest.run("kill $PPID")
        yield
        self.guest.close()
        self.guest = Guest(self.host)
        self.guest.verify_restart_after(before)
