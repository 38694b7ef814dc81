"""A `requests` session for one node's REST API."""

import itertools
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import requests
from requests.adapters import HTTPAdapter

from harness.waiting import TIMEOUT_S, wait_for

Json = dict[str, Any]

_client_numbers = itertools.count(1)


def new_client_address() -> str:
    """Returns a loopback address that no other client has used, and that therefore has no failed sign-ins."""
    return str(IPv4Address("127.1.0.0") + next(_client_numbers))


class Rest:
    """Sends requests with certificate verification and, if there is a token, as its bearer."""

    def __init__(self, url: str, ca_file: Path, token: str | None, source: str | None = None) -> None:
        self.url, self.source = url, source
        self.session = requests.Session()
        if source is not None:
            adapter = HTTPAdapter()
            adapter.poolmanager.connection_pool_kw["source_address"] = (source, 0)
            self.session.mount("https://", adapter)
        # Proxy and CA settings in the environment would override the ones here.
        self.session.trust_env = False
        self.session.verify = str(ca_file)
        if token is not None:
            self.session.headers["Authorization"] = f"Bearer {token}"

    def request(self, method: str, path: str, **options: Any) -> requests.Response:
        """Returns the response, whatever its status. `options` are those of `requests`."""
        options.setdefault("timeout", TIMEOUT_S)
        return self.session.request(method, self.url + path, **options)

    def call(self, method: str, path: str, body: Json | None = None, **options: Any) -> Json:
        """Returns the JSON of a response that must be successful."""
        response = self.request(method, path, json=body, **options)
        assert response.ok, f"{method} {path}: {response.status_code} {response.text}"
        reply: Json = response.json()
        return reply

    def get(self, path: str, **query: Any) -> Json:
        return self.call("GET", path, params=query)

    def post(self, path: str, body: Json | None = None, **options: Any) -> Json:
        return self.call("POST", path, body, **options)

    def create_token(self, role: str, user: str = "", **fields: Any) -> Json:
        """Creates an access token, and returns its `id` and `token`."""
        return self.post("/v1/tokens", {"user": user or role, "role": role, **fields})

    def create_vm(self, name: str, *, start: bool = False, **spec: Any) -> Json:
        """Creates a small test VM. With `start`, waits until it runs."""
        vm = self.post("/v1/vms", {"name": name, "spec": small_spec(**spec), "start": start})
        return self.wait_for_vm(name, "running") if start else vm

    def wait_for_vm(self, name: str, state: str) -> Json:
        def probe() -> Json | None:
            vm = self.get(f"/v1/vms/{name}")
            return vm if vm["state"] == state else None

        return wait_for(f"{name} to be {state}", probe)

    def create_slow_vm(self, name: str, node: str) -> None:
        """Starts a VM that has 32 MiB to transfer, so that a bandwidth limit makes its migration last."""
        boot = {"self-check": {"working_set_mib": 32, "dirty_mib_s": 1}}
        self.create_vm(name, memory_mib=64, boot=boot, migration_transport="tcp")
        self.post(f"/v1/vms/{name}/start", {"node": node})
        wait_for(
            "the guest to fill its memory", lambda: (self.get(f"/v1/vms/{name}")["guest"] or {}).get("memory_checks")
        )

    def delete_vm(self, name: str) -> None:
        self.post(f"/v1/vms/{name}/stop", {"force": True})
        self.wait_for_vm(name, "stopped")
        self.call("DELETE", f"/v1/vms/{name}")


def small_spec(**fields: Any) -> Json:
    """Returns the specification of a test guest that needs almost no CPU or memory."""
    return {"vcpus": 1, "memory_mib": 16, "boot": {"self-check": {"working_set_mib": 1, "dirty_mib_s": 0}}, **fields}


def error_of(response: requests.Response) -> tuple[int, str]:
    """Returns the status and the error code of a response that must be an error."""
    assert not response.ok, f"expected an error, got {response.status_code} {response.text}"
    error = response.json()["error"]
    assert error["message"]
    return response.status_code, error["code"]
