"""Runs Ansible's own programs with the collection from deploy/ansible."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from harness.cluster import REPOSITORY, Cluster
from harness.programs import run_program
from harness.rest import Json

ANSIBLE_BIN = Path(sys.executable).parent


def _isolated(home: Path) -> dict[str, str]:
    """Returns the environment in which Ansible ignores the user's configuration."""
    return {"ANSIBLE_HOME": str(home), "ANSIBLE_CONFIG": str(home / "ansible.cfg"), "LC_ALL": "C.UTF-8"}


def install_collection(home: Path) -> Path:
    (home / "ansible.cfg").write_text(
        f"""
[defaults]
collections_path = {home}/collections
remote_tmp = {home}/tmp
interpreter_python = {sys.executable}
[connection]
pipelining = true
[inventory]
any_unparsed_is_failed = true
"""
    )
    galaxy = str(ANSIBLE_BIN / "ansible-galaxy")
    run_program(
        galaxy, "collection", "install", "--offline", REPOSITORY / "deploy/ansible", environment=_isolated(home)
    )
    return home


class Ansible:
    """By default, Ansible connects to all nodes as the administrator."""

    def __init__(self, cluster: Cluster, home: Path, directory: Path) -> None:
        self.directory = directory
        self.output = ""
        """The standard output of the last `play`."""
        self.warnings = ""
        """The standard error of the last `play`."""
        self.environment = {
            **_isolated(home),
            "BATON_URLS": ",".join(node.url for node in cluster.nodes),
            "BATON_TOKEN": cluster.token,
            "BATON_CA_PATH": str(cluster.ca_file),
        }

    def run(self, program: str, *arguments: str | Path, check: bool = True) -> subprocess.CompletedProcess[str]:
        return run_program(str(ANSIBLE_BIN / program), *arguments, environment=self.environment, check=check)

    def write(self, name: str, document: Any) -> Path:
        """Writes a YAML file in the subset that is JSON."""
        path = self.directory / name
        path.write_text(json.dumps(document))
        return path

    def play(self, *tasks: Json, flags: tuple[str, ...] = ()) -> list[Json]:
        """Runs the tasks in one playbook, even after a failure, and returns the result of each."""
        results = self.directory / "results.json"
        steps = [{**task, "register": f"r{number}", "ignore_errors": True} for number, task in enumerate(tasks)]
        content = "{{ [" + ", ".join(f"r{number}" for number in range(len(tasks))) + "] | to_json }}"
        save = {"ansible.builtin.copy": {"content": content, "dest": str(results)}, "check_mode": False, "diff": False}
        playbook = self.write("play.yml", [{"hosts": "localhost", "gather_facts": False, "tasks": [*steps, save]}])
        ended = self.run("ansible-playbook", "-i", "localhost,", "-c", "local", *flags, playbook)
        self.output, self.warnings = ended.stdout, ended.stderr
        saved: list[Json] = json.loads(results.read_text())
        return saved

    def inventory_file(self, **options: Any) -> Path:
        return self.write("test.baton.yml", {"plugin": "baton.cluster.baton", **options})

    def inventory(self, **options: Any) -> Json:
        """Returns the hosts of each group, and under `_meta` the variables of each host."""
        text = self.run("ansible-inventory", "-i", self.inventory_file(**options), "--list").stdout
        # Ansible wraps text that it will not expand as a template.
        listed: Json = json.loads(text, object_hook=lambda value: value.get("__ansible_unsafe", value))
        return listed


def outcomes(results: list[Json]) -> list[str]:
    """Returns `ok`, `changed` or the message of the failure for each result."""
    return [result["msg"] if result["failed"] else "changed" if result["changed"] else "ok" for result in results]
