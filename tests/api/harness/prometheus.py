"""Reads a node's metrics, and runs a real Prometheus with the files in deploy/monitoring."""

import json
import re
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import requests
import yaml

from harness.cluster import REPOSITORY
from harness.waiting import TIMEOUT_S, wait_for

MONITORING = REPOSITORY / "deploy/monitoring"
DASHBOARD_VARIABLES = {"$job": "baton", "$vm": ".*", "$__rate_interval": "20s"}
# Longer than any test, so that a query finds series that have ended.
QUERY_RANGE_S = 600


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def status_of(url: str) -> int | None:
    """Returns the status of a GET request, or None if nothing listens."""
    try:
        return requests.get(url, timeout=TIMEOUT_S).status_code
    except requests.ConnectionError:
        return None


def scrape(url: str) -> dict[str, float]:
    """Returns the samples by series, such as `clusterd_vms{state="running"}`."""
    lines = requests.get(url, timeout=TIMEOUT_S).text.splitlines()
    samples = (line.rpartition(" ") for line in lines if line and not line.startswith("#"))
    return {series: float(value) for series, _, value in samples}


def require(program: str) -> None:
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not in PATH")


def check_exposition(url: str) -> None:
    require("promtool")
    text = requests.get(url, timeout=TIMEOUT_S).text
    result = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True)
    assert (result.returncode, result.stdout + result.stderr) == (0, "")


def alert_rules() -> list[dict[str, Any]]:
    groups = yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"]
    return [rule for group in groups for rule in group["rules"]]


def dashboard_queries() -> list[str]:
    """Returns the panels' queries, with values for the variables."""
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    queries = (target["expr"] for panel in panels for target in panel.get("targets", []))
    return [re.sub(r"\$\w+", lambda variable: DASHBOARD_VARIABLES[variable[0]], query) for query in queries]


class Prometheus:
    def __init__(self, url: str) -> None:
        self.url = url

    def api(self, path: str, **query: Any) -> Any:
        reply = requests.get(f"{self.url}/api/v1/{path}", params=query, timeout=TIMEOUT_S).json()
        assert reply["status"] == "success", f"{query}: {reply}"
        return reply["data"]

    def has_had_data(self, query: str) -> bool:
        """Returns whether the query has had a value other than NaN."""
        now = time.time()
        found = self.api("query_range", query=query, start=now - QUERY_RANGE_S, end=now, step=1)["result"]
        return any(value != "NaN" for series in found for _, value in series["values"])


@contextmanager
def run_prometheus(directory: Path, targets: Sequence[str]) -> Iterator[Prometheus]:
    """Runs the sample configuration, with other targets and shorter intervals."""
    require("prometheus")
    config = yaml.safe_load((MONITORING / "prometheus.yml").read_text())
    config["global"] = {"scrape_interval": "2s", "evaluation_interval": "2s"}
    config["rule_files"] = [str(MONITORING / name) for name in config["rule_files"]]
    config["scrape_configs"][0]["static_configs"] = [{"targets": list(targets)}]
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    address = f"127.0.0.1:{free_port()}"
    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
    with subprocess.Popen(["prometheus", "--log.level=warn", *options], cwd=directory) as process:
        try:
            wait_for("Prometheus to start", lambda: status_of(f"http://{address}/-/ready") == 200)
            yield Prometheus(f"http://{address}")
        finally:
            process.kill()
