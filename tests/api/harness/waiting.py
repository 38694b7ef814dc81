"""Waits for a condition instead of for a fixed time."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

# Far longer than any wait needs, so that a slow machine does not fail a test.
TIMEOUT_S = 90.0
POLL_INTERVAL_S = 0.2


def wait_for(description: str, probe: Callable[[], T | None], timeout_s: float = TIMEOUT_S) -> T:
    """Calls `probe` until its result is true, and returns that result."""
    deadline = time.monotonic() + timeout_s
    while not (result := probe()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {timeout_s:g} s for {description}")
        time.sleep(POLL_INTERVAL_S)
    return result
