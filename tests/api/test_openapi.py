"""schemathesis finds no server error, and no response that contradicts /v1/openapi.json.

Each route gets the boundary values of its fields, and BATON_FUZZ_EXAMPLES random requests from BATON_FUZZ_SEED.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import schemathesis

from harness.cluster import VOLUME, Cluster, dev_cluster
from harness.confinement import UNUSED_DIRECTORY, confine
from harness.rest import Rest

EXAMPLES = os.environ.get("BATON_FUZZ_EXAMPLES", "4")
SEED = os.environ.get("BATON_FUZZ_SEED", "1")

CHECKS = "not_a_server_error,status_code_conformance,content_type_conformance,response_headers_conformance"
CHECKS += ",response_schema_conformance"
# Streams and long polls do not end in time, and OIDC redirects to another server.
# A shutdown would stop the VM that other routes need.
EXCLUDED_PATHS = "/(cluster/shutdown|watch|wait|console|screen|session/oidc|callback)$"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with dev_cluster(nodes=1) as cluster:
        yield cluster


def test_the_document_is_public_and_valid(cluster: Cluster) -> None:
    schemathesis.openapi.from_dict(cluster.anonymous().get("/v1/openapi.json")).validate()


def test_generated_text_cannot_name_a_file_or_a_server() -> None:
    generated = {"volume": {"url": "nfs://a/b"}, "elsewhere": {"n1": "br0"}, "new": [{"field": "../a%2Fb:1"}], "n": 1}
    assert confine(generated) == {
        "volume": {"url": f"dir:{UNUSED_DIRECTORY}"},
        "elsewhere": {"n1": "no-such-bridge"},
        "new": [{"field": "---a-b-1"}],
        "n": 1,
    }
    sign_in = {"directory": {"servers": ["ldaps://a"]}, "oidc": {"issuer": "https://a"}}
    assert confine(sign_in) == {"directory": {"servers": [""]}, "oidc": {"issuer": ""}}


@pytest.mark.timeout(0 if "BATON_FUZZ_EXAMPLES" in os.environ else 900)
def test_generated_requests_conform(cluster: Cluster, admin: Rest, tmp_path: Path) -> None:
    admin.create_vm("vm", disks=[{"volume": VOLUME, "size_bytes": 1 << 20}], start=True)
    admin.call("PUT", "/v1/vms/vm/snapshots/snapshot")
    admin.call("PUT", "/v1/images/image", params={"volume": VOLUME}, data=b"x" * (64 << 10))
    environment = {
        **os.environ,
        "SCHEMATHESIS_HOOKS": str(Path(__file__).with_name("harness") / "confinement.py"),
        "BATON_FUZZ_DIRECTORY": str(cluster.directory),
        "BATON_FUZZ_TOKEN_ID": admin.get("/v1/session")["token_id"],
        "BATON_FUZZ_BACKUP": admin.post("/v1/cluster-backups")["name"],
    }
    command = [str(Path(sys.executable).with_name("schemathesis")), "run", f"{admin.url}/v1/openapi.json"]
    command += ["--tls-verify", str(cluster.ca_file), "--header", f"Authorization: Bearer {cluster.token}"]
    command += ["--checks", CHECKS, "--exclude-path-regex", EXCLUDED_PATHS, "--max-redirects", "0"]
    command += [
        "--phases",
        "coverage,fuzzing",
        "--max-examples",
        EXAMPLES,
        "--seed",
        SEED,
        "--generation-database",
        "none",
    ]
    command += ["--suppress-health-check", "all", "--request-timeout", "120", "--no-shrink", "--no-color"]
    command += ["--warnings", "off"]
    result = subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True)
    print(result.stdout, result.stderr)
    assert result.returncode == 0
    # If the token had stopped working, most requests would have tested nothing.
    assert admin.get("/v1/cluster")["quorum"]
