"""Images are uploaded with PUT, and a refused or interrupted upload leaves nothing behind."""

import hashlib
import random
import ssl
from collections.abc import Iterator
from http.client import HTTPSConnection
from pathlib import Path

import pytest
import requests

from harness.cluster import VOLUME, Cluster, dev_cluster
from harness.programs import run_program
from harness.rest import Rest, error_of
from harness.waiting import wait_for

BLOCK_BYTES = 64 << 10
ISO_SIGNATURE = bytes(0x8001) + b"CD001"
# Larger than the limit for JSON, with a hole and a partial last block.
CONTENTS = ISO_SIGNATURE + random.Random(1).randbytes(20 * BLOCK_BYTES - len(ISO_SIGNATURE))
CONTENTS += bytes(30 * BLOCK_BYTES) + b"end".ljust(2048, b"!")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with dev_cluster(nodes=1) as cluster:
        yield cluster


def upload(client: Rest, name: str, data: bytes, kind: str = "disk") -> requests.Response:
    return client.request("PUT", f"/v1/images/{name}", params={"volume": VOLUME, "kind": kind}, data=data)


def stored(cluster: Cluster, path: str) -> bytes:
    (file,) = cluster.volume_directory.rglob(path)
    return file.read_bytes()


def assert_stored(cluster: Cluster, name: str, response: requests.Response, kind: str = "disk") -> None:
    assert response.status_code == 200, response.text
    image = response.json()
    assert (image["name"], image["kind"], image["size_bytes"]) == (name, kind, len(CONTENTS))
    assert hashlib.sha256(stored(cluster, image["path"])).digest() == hashlib.sha256(CONTENTS).digest()
    assert cluster.rest().post(f"/v1/images/{name}/verify")["image"]["sha256"] == image["sha256"]


def traces(cluster: Cluster) -> set[str]:
    """Returns the images, and the files on the volume and on the node that an upload could leave."""
    images = {image["name"] for image in cluster.rest().get("/v1/images")["images"]}
    files = {file["path"] for file in cluster.rest().get(f"/v1/volumes/{VOLUME}/files")["files"]}
    return images | files | {str(file) for file in cluster.nodes[0].directory.glob("web/uploads/*")}


@pytest.mark.parametrize("kind", ["disk", "iso"])
def test_a_raw_file_is_stored_unchanged(cluster: Cluster, admin: Rest, kind: str) -> None:
    assert_stored(cluster, kind, upload(admin, kind, CONTENTS, kind), kind)


@pytest.mark.parametrize("options", [[], ["-c"]], ids=["plain", "compressed"])
def test_a_qcow2_file_is_converted(cluster: Cluster, admin: Rest, tmp_path: Path, options: list[str]) -> None:
    raw, qcow2, name = tmp_path / "raw", tmp_path / "qcow2", f"qcow2-{len(options)}"
    raw.write_bytes(CONTENTS)
    run_program("qemu-img", "convert", *options, "-f", "raw", "-O", "qcow2", raw, qcow2)
    assert_stored(cluster, name, upload(admin, name, qcow2.read_bytes()))


def test_the_holes_of_a_qcow2_file_are_skipped(cluster: Cluster, admin: Rest, tmp_path: Path) -> None:
    qcow2 = tmp_path / "qcow2"
    run_program("qemu-img", "create", "-f", "qcow2", qcow2, "1T")
    run_program("qemu-io", "-c", "write -P 7 512G 64k", qcow2)
    response = upload(admin, "thin", qcow2.read_bytes())
    assert response.status_code == 200, response.text
    expected = hashlib.sha256(((512 << 30) // BLOCK_BYTES).to_bytes(8, "big") + b"\7" * BLOCK_BYTES).hexdigest()
    assert response.json()["sha256"] == expected
    assert cluster.rest().post("/v1/images/thin/verify")["image"]["sha256"] == expected


def test_curl_uploads_a_file(cluster: Cluster, tmp_path: Path) -> None:
    file = tmp_path / "install.iso"
    file.write_bytes(CONTENTS)
    options = ["--disable", "--fail-with-body", "--cacert", str(cluster.ca_file), "--oauth2-bearer", cluster.token]
    run_program("curl", *options, "-T", file, f"{cluster.nodes[0].url}/v1/images/by-curl?volume={VOLUME}&kind=iso")
    (image,) = [image for image in cluster.rest().get("/v1/images")["images"] if image["name"] == "by-curl"]
    assert stored(cluster, image["path"]) == CONTENTS


@pytest.mark.parametrize("option", ["backing_fmt=raw,backing_file", "data_file"])
def test_a_qcow2_file_that_names_another_file_is_refused(
    cluster: Cluster, admin: Rest, tmp_path: Path, option: str
) -> None:
    other, qcow2 = tmp_path / "other.raw", tmp_path / "qcow2"
    other.write_bytes(CONTENTS)
    run_program("qemu-img", "create", "-f", "qcow2", "-o", f"{option}={other},cluster_size=512", qcow2, "1M")
    before = traces(cluster)
    assert error_of(upload(admin, "dependent", qcow2.read_bytes())) == (400, "E-IMAGE")
    wait_for("the cleanup", lambda: traces(cluster) == before)


def test_an_existing_image_is_not_replaced(cluster: Cluster, admin: Rest) -> None:
    first = upload(admin, "kept", CONTENTS)
    assert error_of(upload(admin, "kept", b"x" * BLOCK_BYTES)) == (409, "E-EXISTS")
    assert_stored(cluster, "kept", first)


@pytest.mark.parametrize(("kind", "data"), [("disk", b""), ("iso", b"x" * BLOCK_BYTES)], ids=["empty", "not-iso"])
def test_a_file_of_the_wrong_type_is_refused(admin: Rest, kind: str, data: bytes) -> None:
    assert error_of(upload(admin, "wrong", data, kind)) == (400, "E-IMAGE")


def test_an_upload_needs_a_length(admin: Rest) -> None:
    response = admin.request("PUT", "/v1/images/chunked", params={"volume": VOLUME}, data=iter([b"x" * 512]))
    assert error_of(response)[0] == 411


def test_an_interrupted_upload_leaves_nothing(cluster: Cluster, admin: Rest) -> None:
    before = traces(cluster)
    connection = HTTPSConnection(cluster.nodes[0].address, context=ssl.create_default_context(cafile=cluster.ca_file))
    headers = {"Authorization": f"Bearer {cluster.token}", "Content-Length": str(10 * len(CONTENTS))}
    connection.request("PUT", f"/v1/images/interrupted?volume={VOLUME}", CONTENTS, headers)
    wait_for("the upload to begin", lambda: traces(cluster) != before)
    connection.close()
    wait_for("the cleanup", lambda: traces(cluster) == before)
    assert_stored(cluster, "interrupted", upload(admin, "interrupted", CONTENTS))
