"""Checks the guest's clocks, timers, data and TCP connection. The guest is the worker of tests/guests/pc."""

from dataclasses import dataclass

from lab import Host
from shell import Shell, check, connect

ADDRESS = "10.0.2.15"
IDLE_PAUSE_MS = 250
"""The worker's rest between writes. More frequent writes would slow an emulated host down."""
TIMER_S = 0.2
TIMER_LIMIT_S = 3
CLOCK_TOLERANCE_S = 0.5


@dataclass(frozen=True)
class Sample:
    """The guest's state, read between two readings of the host's clock."""

    host_before: float
    host_after: float
    uptime: float
    wall_clock: int
    worker: dict[str, int]


class Guest(Shell):
    """One TCP connection to one boot of the guest."""

    def __init__(self, host: Host) -> None:
        super().__init__("the guest", host.wait_for("the guest's shell", lambda: connect(ADDRESS)))
        self._host = host
        # After a pause, Baton sets the time through the guest agent, which would hide a kvmclock that went back.
        self.run("for pid in $(pidof qemu-ga); do kill -KILL $pid; done")
        self.run(f"worker pause {IDLE_PAUSE_MS}; [ -f /run/random ] || head -c 1000000 /dev/urandom >/run/random")
        self._checksum = self.run("md5sum /run/random")
        self.last = self._sample()

    def verify(self) -> None:
        """Checks that the guest has continued undamaged since the last check."""
        self._check_clock_runs()
        self._check_timer()
        flushed = self._worker_status()["flushed"]
        self.run("worker verify")
        self._host.wait_for("a disk write", lambda: self._worker_status()["flushed"] > flushed, seconds=30)
        check(self.run("md5sum /run/random") == self._checksum, "a file in the guest's memory has changed")

        before, now = self.last, self._sample()
        change = f"from {before} to {now}"
        check(now.uptime > before.uptime, f"the guest's clock did not advance: {change}")
        check(now.wall_clock >= before.wall_clock, f"the guest's wall clock went back: {change}")
        elapsed = now.host_after - before.host_before
        check(now.uptime - before.uptime < elapsed + CLOCK_TOLERANCE_S, f"the guest's clock jumped ahead: {change}")
        for counter in ("clock_back", "memerr", "dskerr", "ioerr"):
            check(now.worker[counter] == 0, f"the guest reports {counter}: {now.worker}")
        source = self.run("cat /sys/devices/system/clocksource/clocksource0/current_clocksource")
        check(source == "kvm-clock", f"the guest's clock source is {source}")
        self.last = now
        print(f"  guest verified: up {now.uptime} s, {now.worker['flushed']} blocks flushed")

    def verify_restart_after(self, before: Sample) -> None:
        """Checks that this is the next boot, and that it found every block that had been flushed."""
        now = self.last
        change = f"from {before} to {now}"
        check(now.worker["boots"] == before.worker["boots"] + 1, f"the guest did not boot exactly once: {change}")
        check(now.worker["found"] >= before.worker["flushed"], f"flushed blocks were lost: {change}")
        check(now.wall_clock >= before.wall_clock, f"the guest's wall clock went back: {change}")

    def _check_clock_runs(self) -> None:
        # Linux hides a kvmclock that went back: its own clock stands still until kvmclock has caught up.
        start = self.uptime()
        self._host.sleep(TIMER_S)
        elapsed = self.uptime() - start
        check(elapsed > TIMER_S / 2, f"the guest's clock advanced by {elapsed:.2f} s in {TIMER_S} s")

    def _check_timer(self) -> None:
        start = self._host.uptime()
        self.run(f"sleep {TIMER_S}")
        elapsed = self._host.uptime() - start
        check(0.9 * TIMER_S < elapsed < TIMER_LIMIT_S, f"a guest timer of {TIMER_S} s fired after {elapsed:.2f} s")

    def _sample(self) -> Sample:
        host_before = self._host.uptime()
        uptime, wall_clock = self.uptime(), int(self.run("date +%s"))
        return Sample(host_before, self._host.uptime(), uptime, wall_clock, self._worker_status())

    def _worker_status(self) -> dict[str, int]:
        fields = (field.split("=") for field in self.run("worker status").split())
        return {name: int(value) for name, value in fields}
