"""Runs commands in a remote shell, over one TCP connection that is never reopened."""

import re
import socket
import time

PORT = 23
TIMEOUT_S = 1500
"""The real time after which a machine counts as hung. It exceeds clusterctl's timeout in the emulated host."""

_END = re.compile(rb"\n== exit (\d+)\n\Z")


class CheckError(Exception):
    """A check of the test failed."""


class CommandError(CheckError):
    """A command returned a nonzero exit code."""


def check(condition: object, failure: str) -> None:
    if not condition:
        raise CheckError(failure)


def connect(address: str, port: int = PORT) -> socket.socket | None:
    """Returns a connection, or None if nothing listens yet."""
    try:
        return socket.create_connection((address, port), timeout=5)
    except OSError:
        time.sleep(0.2)
        return None


class Shell:
    def __init__(self, name: str, connection: socket.socket) -> None:
        self._name = name
        self._connection = connection
        connection.settimeout(TIMEOUT_S)

    def run(self, script: str) -> str:
        """Runs a script, which stops at its first failed command, and returns its output."""
        output = b""
        try:
            self._connection.sendall(f"(set -e; {script}\n) </dev/null 2>&1; printf '\\n== exit %d\\n' $?\n".encode())
            while not (end := _END.search(output)):
                received = self._connection.recv(65536)
                check(received, f"{self._name} closed its TCP connection during `{script}`")
                output += received
        except OSError as error:
            raise CheckError(f"the TCP connection to {self._name} failed during `{script}`: {error}") from error
        text = output[: end.start()].decode(errors="replace").strip()
        if code := int(end[1]):
            raise CommandError(f"`{script}` exited with {code} in {self._name}:\n{text}")
        return text

    def uptime(self) -> float:
        return float(self.run("read -r up _ </proc/uptime; echo $up"))

    def close(self) -> None:
        self._connection.close()
