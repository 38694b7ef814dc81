"""Runs stock command-line programs."""

import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from harness.waiting import TIMEOUT_S


def run_program(
    name: str, *arguments: str | Path, environment: Mapping[str, str] | None = None, check: bool = True
) -> subprocess.CompletedProcess[str]:
    """Runs a program from PATH, or skips the test if it is not installed."""
    if shutil.which(name) is None:
        pytest.skip(f"{name} is not in PATH")
    result = subprocess.run(
        [name, *arguments],
        env={**os.environ, **(environment or {})},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=4 * TIMEOUT_S,
    )
    assert result.returncode == 0 or not check, f"{name} failed:\n{result.stdout}\n{result.stderr}"
    return result
