"""Runs a real cluster on loopback with `clusterctl dev`."""

import json
import os
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.rest import Rest, new_client_address
from harness.waiting import TIMEOUT_S, wait_for

REPOSITORY = Path(__file__).resolve().parents[3]
PROGRAMS = Path(os.environ.get("BATON_PROGRAMS", REPOSITORY / "target/debug")).resolve()
VOLUME = "vol-a"
METRICS_PORT = 7441
LOG_LINES_SHOWN = 30


@dataclass(frozen=True)
class Node:
    name: str
    address: str
    directory: Path

    @property
    def ip(self) -> str:
        return self.address.rpartition(":")[0]

    @property
    def port(self) -> int:
        return int(self.address.rpartition(":")[2])

    @property
    def url(self) -> str:
        return f"https://{self.address}"

    @property
    def metrics_url(self) -> str:
        return f"http://{self.ip}:{METRICS_PORT}/metrics"

    @property
    def socket(self) -> Path:
        return self.directory / "clusterd.sock"


class Cluster:
    """A running cluster with the nodes n1, n2 and so on, and the NFS volume `VOLUME`."""

    nodes: list[Node]
    token: str
    """An access token with the admin role."""

    def __init__(self, directory: Path, environment: Mapping[str, str]) -> None:
        self.directory = directory
        self.ca_file = directory / "ca.crt"
        self.config_file = directory / "clusterd.toml"
        """Additional configuration, which each node reads when it starts."""
        self._folder = directory / "c"
        self.volume_directory = self._folder / "nfs/export"
        self._environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("CLUSTERCTL_")},
            "XDG_CONFIG_HOME": str(directory / "config"),
            "BATON_CONFIG": str(self.config_file),
            "CLUSTERCTL_PROTECTED_CACHE": "true",
            **environment,
        }

    def node(self, name: str) -> Node:
        return next(node for node in self.nodes if node.name == name)

    def rest(self, node: str = "n1", token: str | None = None) -> Rest:
        """Returns a client with the given token, or with the administrator's."""
        return Rest(self.node(node).url, self.ca_file, token or self.token)

    def anonymous(self, node: str = "n1") -> Rest:
        return Rest(self.node(node).url, self.ca_file, None)

    def visitor(self, node: str = "n1") -> Rest:
        """Returns a browser that has not signed in. It has an address of its own, and sends an Origin header."""
        client = Rest(self.node(node).url, self.ca_file, None, new_client_address())
        client.session.headers["Origin"] = client.url
        return client

    def browser(self, token: str | None = None, node: str = "n1") -> Rest:
        """Signs in, and returns a client that sends the session cookie and an Origin header."""
        client = self.visitor(node)
        client.post("/v1/session", {"token": token or self.token})
        return client

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs `clusterctl` as the administrator, and returns the result even if it failed."""
        return subprocess.run(
            [PROGRAMS / "clusterctl", *arguments],
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=2 * TIMEOUT_S,
        )

    def ctl(self, *arguments: str) -> Any:
        """Runs a `clusterctl` command that must succeed, and returns its JSON output, if any."""
        result = self.run("-o", "json", *arguments)
        assert result.returncode == 0, f"clusterctl {' '.join(arguments)}: {result.stderr}"
        return json.loads(result.stdout) if result.stdout.strip() else None

    def kill(self, node: str, *, daemon_only: bool = False) -> None:
        self._dev("kill", node, *(["--clusterd"] if daemon_only else []))

    def start(self, node: str) -> None:
        self._dev("start", node)

    def restart_daemon(self, node: str) -> None:
        self.kill(node, daemon_only=True)
        self.start(node)
        self.wait_until_healthy()

    def wait_until_healthy(self) -> None:
        """Waits until every node has a quorum and sees all nodes up."""

        def is_healthy(node: Node) -> bool:
            result = self.run("-o", "json", "--server", str(node.socket), "status")
            status = json.loads(result.stdout) if result.returncode == 0 else {}
            return bool(status.get("quorum")) and status["nodes_up"] == len(self.nodes)

        wait_for("all nodes to be up", lambda: all(map(is_healthy, self.nodes)))

    def log_tails(self) -> str:
        tails = []
        for log in sorted(self._folder.glob("n*/clusterd.log")):
            tails += [f"== {log.parent.name}", *log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]]
        return "\n".join(tails)

    def _dev(self, *arguments: str) -> Any:
        return self.ctl("dev", *arguments, "--dir", str(self._folder))

    def _up(self, nodes: int, config: str) -> None:
        self.config_file.write_text(config)
        started = self._dev("up", "--nodes", str(nodes))
        self.nodes = [Node(node["name"], node["address"], Path(node["folder"])) for node in started["nodes"]]
        contexts = tomllib.loads((self.directory / "config/clusterctl/config.toml").read_text())
        self.token = contexts["contexts"][started["context"]]["token"]
        self.ca_file.write_text(self.ctl("cluster", "ca", "show")["roots"][0]["certificate_pem"])
        self.wait_until_healthy()

    def _down(self) -> None:
        if (self._folder / "cluster.json").exists():
            self._dev("down")


@contextmanager
def dev_cluster(nodes: int = 3, config: str = "", environment: Mapping[str, str] | None = None) -> Iterator[Cluster]:
    """Runs a cluster whose daemons have the additional `config` (TOML) and `environment`."""
    # pytest's own directories are too long for the paths of Unix sockets.
    with tempfile.TemporaryDirectory(prefix="baton-api-") as name:
        directory = Path(name)
        # Under root, each VM's monitor has its own user ID and must reach its files.
        directory.chmod(0o711)
        cluster = Cluster(directory, environment or {})
        try:
            cluster._up(nodes, config)
            yield cluster
        except Exception:
            print(cluster.log_tails(), file=sys.stderr)
            raise
        finally:
            cluster._down()
