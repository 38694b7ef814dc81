"""Converts and compares VM specifications."""

from __future__ import annotations

import copy
import re
from collections.abc import Iterator
from typing import Any

from .client import BatonError, Json

UNIT_BYTES = {"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40}
# The fields of a VM that may hold a guest's secrets.
SECRETS = ("password", "user_data", "network_config", "cmdline")


def for_request(spec: Json) -> Json:
    """Returns the specification with sizes such as `4GiB` converted to numbers, which release 0.2 requires."""
    if spec.get("os_defaults") is not None:
        # The cluster accepts the field only for a new VM, so the second run of the task would fail.
        raise BatonError("spec.os_defaults is not supported; set vcpus, memory_mib, firmware and tpm explicitly")
    spec = copy.deepcopy(spec)
    _convert_size(spec, "memory_mib", UNIT_BYTES["MiB"])
    for disk in spec.get("disks") or []:
        _convert_size(disk, "size_bytes", 1)
    return spec


def configured(vm: Json) -> Json:
    """Returns a VM's specification, including changes that wait for its next start."""
    spec: Json = vm["next"] or vm["spec"]
    return spec


def planned(reply: Json) -> Json:
    """Returns the specification that results from a dry run on an existing VM."""
    spec = copy.deepcopy(configured(reply["after"]))
    sizes = {growth["path"]: growth["to_bytes"] for growth in reply["growth"]}
    for disk in spec["disks"]:
        disk["size_bytes"] = sizes.get(disk["path"], disk["size_bytes"])
    return spec


def secrets(value: Any) -> Iterator[str]:
    """Yields the values of all secret fields, at any depth."""
    if isinstance(value, dict):
        for key, member in value.items():
            yield from [str(member)] if key in SECRETS and member else secrets(member)
    elif isinstance(value, list):
        for element in value:
            yield from secrets(element)


def without_secrets(value: Any) -> Any:
    """Returns a copy in which all secret fields are null. In a request, such a field keeps its value."""
    if isinstance(value, dict):
        return {key: None if key in SECRETS else without_secrets(member) for key, member in value.items()}
    return [without_secrets(element) for element in value] if isinstance(value, list) else value


def _convert_size(parent: Any, key: str, unit_bytes: int) -> None:
    # The cluster reads all other spellings, and reports invalid values with their position.
    if not isinstance(parent, dict) or not isinstance(parent.get(key), str):
        return
    match = re.fullmatch(r"([0-9]+) ?([KMGT]iB)?", parent[key])
    size_bytes = int(match[1]) * UNIT_BYTES.get(match[2], unit_bytes) if match else None
    if size_bytes is not None and size_bytes % unit_bytes == 0:
        parent[key] = size_bytes // unit_bytes
