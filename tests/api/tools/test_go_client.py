"""A Go client that openapi-generator makes from /v1/openapi.json compiles and works: `cargo xtask web go-client`."""

import shutil
import sys
from pathlib import Path

from harness.cluster import VOLUME, Cluster
from harness.programs import run_program
from harness.rest import Rest

# With the lookup, the generated code needs only Go's standard library.
OPTIONS = "packageName=baton,enumClassPrefix=true,useOneOfDiscriminatorLookup=true"


def test_a_generated_go_client_manages_a_vm(cluster: Cluster, admin: Rest, tmp_path: Path) -> None:
    document, module = tmp_path / "openapi.json", tmp_path / "client"
    document.write_bytes(admin.request("GET", "/v1/openapi.json").content)
    generator = str(Path(sys.executable).with_name("openapi-generator-cli"))
    run_program(generator, "generate", "-g", "go", "-i", document, "-o", module, "-p", OPTIONS)
    (module / "go.mod").write_text("module baton\n\ngo 1.23\n")
    (module / "example").mkdir()
    shutil.copy(Path(__file__).with_name("client.go"), module / "example")
    environment = {"GOPROXY": "off", "SSL_CERT_FILE": str(cluster.ca_file), "BATON_TOKEN": cluster.token}
    run_program("go", "-C", module, "run", "./example", admin.url, VOLUME, environment=environment)
    assert admin.get("/v1/vms")["vms"] == []
