"""Starts the NFS server and the KVM host in the private namespaces of the driver, with which they end."""

import os
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from shell import PORT, TIMEOUT_S, Shell, check, connect

T = TypeVar("T")

LINK = "uplink"
"""The driver's interface, which receives the guests' frames."""
DRIVER_ADDRESS = "10.0.2.1"
HOST_ADDRESS = "10.0.2.2"
SITE = Path("/run/site")
"""The working directory, at the same path for the driver and the host."""
EXPORT = SITE / "export"
DATA = SITE / "data"
"""The nodes' data directories. An emulated host mounts its disk here."""
HOST_SCRIPT = SITE / "host.sh"
NFS_PORT = 2049
PORTMAPPER_PORT = 111
SLOWDOWN = 8
"""The real seconds in one second of the emulated host, so that Baton's leases and timeouts allow for the emulation.

QEMU's `-icount` cannot be used instead. When the instruction budget ends, the emulated AMD-V delivers the last injected
interrupt again, even if interrupts are disabled, and a busy Linux guest deadlocks within seconds.
"""


class Host(Shell):
    """The KVM host. Time limits use its clock, which runs slowly under emulation."""

    def sleep(self, seconds: float) -> None:
        self.run(f"sleep {seconds}")

    def wait_for(self, what: str, probe: Callable[[], T | None], seconds: float = 120) -> T:
        deadline = self.uptime() + seconds
        while not (result := probe()):
            check(self.uptime() < deadline, f"timed out after {seconds} s waiting for {what}")
            self.sleep(0.5)
        return result


def start(directory: Path, emulated_host: Path | None) -> Host:
    _run("mount -t tmpfs -o mode=755 run /run")
    _run("mount -t tmpfs shm /dev/shm")
    SITE.mkdir()
    subprocess.run(["mount", "--bind", directory, SITE], check=True)
    DATA.mkdir()
    shutil.copy(Path(__file__).with_name("host.sh"), HOST_SCRIPT)
    _run("ip link set lo up")
    host = _start_emulated(emulated_host) if emulated_host else _start_native()
    _run(f"ip address add {DRIVER_ADDRESS}/24 dev {LINK}")
    _run(f"ip link set {LINK} up")
    threading.Thread(target=_exit_with, args=[host], daemon=True).start()
    return Host("the host", _wait_for_port(host, HOST_ADDRESS, PORT))


def _exit_with(host: subprocess.Popen[bytes]) -> None:
    """Ends the test if the host crashes, which closes no connection."""
    print(f"FAILED: the host exited with {host.wait()}; see host.log")
    os._exit(1)


def _start_native() -> subprocess.Popen[bytes]:
    _run("ip netns add host")
    _run(f"ip link add {LINK} type veth peer eth0 netns host")
    # `ip netns exec` also hides this machine's control groups.
    return _spawn("host", "env", "-i", "/sbin/ip", "netns", "exec", "host", HOST_SCRIPT, "serve")


def _start_emulated(files: Path) -> subprocess.Popen[bytes]:
    _run(f"ip tuntap add {LINK} mode tap")
    disk = SITE / "data.ext4"
    _run(f"truncate -s 16G {disk}")
    _run(f"mke2fs -q -t ext4 -O ^has_journal -N 4096 {disk}")
    kernel_options = (
        "console=ttyS0 quiet panic=1 mitigations=off random.trust_cpu=1 tsc=reliable no_timer_check "
        "cryptomgr.notests init_on_alloc=0 ipv6.disable=1"
    )
    share = "security_model=none,multidevs=remap,readonly=on"
    return _spawn(
        "host",
        *("faketime", "-m", "-f", f"+0 x{1 / SLOWDOWN}"),
        *("qemu-system-x86_64", "-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio", "-m", "3G"),
        # QEMU's AMD-V is reliable only with one CPU.
        *("-accel", "tcg,thread=single,tb-size=1024", "-cpu", "max,la57=off"),
        *("-kernel", files / "vmlinuz", "-initrd", files / "initramfs"),
        *("-append", f"{kernel_options} -- {HOST_SCRIPT} serve"),
        *("-drive", f"file={disk},format=raw,if=virtio,cache=unsafe"),
        *("-netdev", f"tap,id=lan,ifname={LINK},script=no,downscript=no"),
        *("-device", "virtio-net-pci,netdev=lan,romfile="),
        *("-virtfs", f"local,path=/,mount_tag=root,{share}", "-virtfs", f"local,path={SITE},mount_tag=site,{share}"),
    )


def start_nfs_server(uid: int) -> None:
    # The server caches attributes, so the export gets its owner first.
    EXPORT.mkdir()
    shutil.chown(EXPORT, uid)
    Path("/run/ganesha").mkdir()
    _run("mount -t tmpfs nfs /var/lib/nfs")
    Path("/var/lib/nfs/ganesha").mkdir()
    configuration = SITE / "ganesha.conf"
    configuration.write_text(f"""
        NFS_CORE_PARAM {{ Protocols = 3; Enable_NLM = false; Enable_RQUOTA = false; }}
        NFSV4 {{ Graceless = true; }}
        EXPORT {{
            Export_Id = 1; Path = {EXPORT}; Pseudo = /export; Access_Type = RW; Squash = Root_Squash;
            SecType = sys; Protocols = 3; Transports = TCP; FSAL {{ Name = VFS; }}
        }}
    """)
    _wait_for_port(_spawn("rpcbind", "rpcbind", "-f"), DRIVER_ADDRESS, PORTMAPPER_PORT).close()
    server = _spawn("nfs", "ganesha.nfsd", "-F", "-L", "STDERR", "-f", configuration)
    _wait_for_port(server, DRIVER_ADDRESS, NFS_PORT).close()


def _wait_for_port(server: subprocess.Popen[bytes], address: str, port: int) -> socket.socket:
    deadline = time.monotonic() + TIMEOUT_S
    while not (connection := connect(address, port)):
        check(server.poll() is None, f"{server.args!r} exited with {server.returncode}")
        check(time.monotonic() < deadline, f"nothing listens on {address}:{port}")
    return connection


def _spawn(log_name: str, *command: str | Path) -> subprocess.Popen[bytes]:
    with (SITE / f"{log_name}.log").open("w") as log:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def _run(command: str) -> None:
    subprocess.run(command.split(), check=True)
