"""The driver of `cargo xtask acceptance --kvm`, which starts it in private namespaces. See ../README.md."""

import argparse
import os
import sys
import time
from pathlib import Path

import lab
from cluster import LOGS, Cluster
from shell import CheckError, Shell, connect
from steps import STEPS
from vm import Vm


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="the working directory, with the package and worker.qcow2")
    parser.add_argument("--emulated-host", type=Path, help="the directory of the host's kernel and initramfs")
    parser.add_argument("--step", action="append", choices=STEPS, help="a step to run; default: all")
    parser.add_argument("--check", action="store_true", help="only check the arguments")
    arguments = parser.parse_args()
    if arguments.check:
        return
    if os.getpid() != 1:
        parser.error("the driver changes mounts and networks; start it with `cargo xtask acceptance --kvm`")

    names = arguments.step or list(STEPS)
    start = time.monotonic()
    try:
        host = lab.start(arguments.directory, arguments.emulated_host)
        print(host.run("uname -sr; qemu-system-x86_64 --version | sed 1q; clusterd --version"))
        cluster = Cluster(host)
        cluster.create()
        # Two vCPUs would spin on each other on the emulated host's only CPU.
        run_steps(Vm(cluster, vcpus=1 if arguments.emulated_host else 2), names)
    except CheckError as error:
        print(f"FAILED: {error}")
        save_logs()
        sys.exit(1)
    where = "in an emulated AMD-V host" if arguments.emulated_host else "on this machine"
    print(f"figure: {len(names)} of {len(STEPS)} steps passed under KVM {where} in {time.monotonic() - start:.0f} s")


def run_steps(vm: Vm, names: list[str]) -> None:
    for name in names:
        print(f"\n== {name}")
        start, host_start = time.monotonic(), vm.host.uptime()
        if not vm.firmware and name not in ("bios", "add-memory", "uefi"):
            vm.boot("bios")
        STEPS[name](vm)
        vm.verify()
        seconds, host_seconds = time.monotonic() - start, vm.host.uptime() - host_start
        print(f"passed: {name} in {seconds:.0f} s ({host_seconds:.0f} s on the host's clock)")


def save_logs() -> None:
    # The first connection may still be busy with a command that hangs.
    if connection := connect(lab.HOST_ADDRESS):
        (lab.SITE / "cluster.log").write_text(Shell("the host", connection).run(f"set +e; {LOGS} true"))


if __name__ == "__main__":
    main()
