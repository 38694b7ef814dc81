"""Counts the Ethernet frames of a guest that reach the driver."""

import socket
from contextlib import suppress

from lab import LINK, Host

ALL_PROTOCOLS = 3


def count(host: Host, mac: str, seconds: float) -> int:
    """Returns the number of frames from `mac` in the host's next `seconds`."""
    source = bytes.fromhex(mac.replace(":", ""))
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK) as capture:
        capture.bind((LINK, ALL_PROTOCOLS))
        # The reply uses the same link, so it arrives after the frames that were sent meanwhile.
        host.sleep(seconds)
        frames = 0
        with suppress(BlockingIOError):
            while True:
                frames += capture.recv(12)[6:] == source
        return frames
