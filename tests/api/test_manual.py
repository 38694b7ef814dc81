"""The examples in docs/how-to/api.md work as written."""

import os
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.cluster import PROGRAMS, REPOSITORY, Cluster, dev_cluster
from harness.programs import run_program
from harness.rest import Rest

CURL_TIMED_OUT = 28


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with dev_cluster(nodes=1) as cluster:
        yield cluster


def examples(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", (REPOSITORY / "docs/how-to/api.md").read_text(), re.DOTALL)


def test_the_examples_run(cluster: Cluster, admin: Rest, tmp_path: Path) -> None:
    if missing := [name for name in ("curl", "grpcurl", "jq") if shutil.which(name) is None]:
        pytest.skip(f"not in PATH: {', '.join(missing)}")
    node = cluster.nodes[0]
    run_program("qemu-img", "create", "-f", "qcow2", tmp_path / "debian.qcow2", "1M")
    (tmp_path / "proto").symlink_to(REPOSITORY / "proto")
    (tmp_path / "example.py").write_text(examples("python")[0])
    environment = {
        "PATH": f"{PROGRAMS}:{Path(sys.executable).parent}:{os.environ['PATH']}",
        "CLUSTERCTL_SERVER": str(node.socket),
        "XDG_CONFIG_HOME": str(tmp_path),
    }
    connect, *others = examples("sh")
    prelude = f"set -eo pipefail\ncd '{tmp_path}'\n{connect.replace('n1.example.net:7440', node.address)}\n"

    output = ""
    for example in [*others, "python example.py"]:
        # An event stream does not end by itself.
        script = example.replace("--no-buffer", f"--no-buffer --max-time 1 || [ $? = {CURL_TIMED_OUT} ]")
        output += run_program("bash", "-c", prelude + script, environment=environment).stdout
        admin.wait_for_vm("web-1", "running")

    assert "succeeded\n" in output
    assert output.endswith("web-2 VM_STATE_STOPPED \n")
    assert admin.get("/v1/vms/web-1")["priority"] == 900
    assert [image["name"] for image in admin.get("/v1/images")["images"]] == ["debian"]
