"""A schemathesis hook that keeps generated requests inside the test's own cluster.

The daemon opens the files and contacts the servers that an administrator's request names, so no generated text may
reach it as a path, an address or a pairing token. Two rules overlap, so that a new field is safe too: known fields get
fixed values, and all other text loses the characters that such names need.
"""

import os
import re
import zlib
from typing import Any

import schemathesis

LOCATION_CHARACTERS = re.compile(r"[/:.]|%2[EF]|%3A", re.IGNORECASE)
UNUSED_DIRECTORY = os.environ.get("BATON_FUZZ_DIRECTORY", "test") + "/unused"

FIXED_TEXT = {
    "bridge": "no-such-bridge",
    "directories": UNUSED_DIRECTORY,
    "elsewhere": "no-such-bridge",
    "from": "vol-a",
    "initrd": f"{UNUSED_DIRECTORY}/initrd",
    "issuer": "",
    "kernel": f"{UNUSED_DIRECTORY}/kernel",
    "migration_networks": "",
    "servers": "",
    "token": "",
    "url": f"dir:{UNUSED_DIRECTORY}",
    "witness": f"{UNUSED_DIRECTORY}/witness",
}

# Random names almost never exist, so half of the requests name an object that the test has created.
EXISTING_OBJECTS = {"image": "image", "node": "n1", "snapshot": "snapshot", "vm": "vm", "volume": "vol-a"}


def confine(value: Any, fixed: str | None = None) -> Any:
    """Returns a copy of a JSON value in which no text names anything outside the test."""
    if isinstance(value, dict):
        return {key: confine(item, FIXED_TEXT.get(key, fixed or _existing(key, item))) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [confine(item, fixed) for item in value]
    if isinstance(value, str):
        return LOCATION_CHARACTERS.sub("-", value) if fixed is None else fixed
    return value


def _existing(key: str, value: Any) -> str | None:
    return EXISTING_OBJECTS.get(key) if isinstance(value, str) and zlib.crc32(ascii(value).encode()) % 2 else None


def confine_path(path: str, parameters: dict[str, Any]) -> dict[str, Any]:
    confined: dict[str, Any] = confine(parameters)
    # schemathesis reuses the IDs in responses, which include that of its own token.
    if path == "/v1/tokens/{id}" and confined.get("id") == os.environ["BATON_FUZZ_TOKEN_ID"]:
        confined["id"] = "other"
    # This name can also be a relative path on the node.
    if path == "/v1/cluster-backups/{name}/verify":
        confined["name"] = os.environ["BATON_FUZZ_BACKUP"]
    return confined


def before_call(context: schemathesis.HookContext, case: schemathesis.Case[Any], kwargs: dict[str, Any]) -> None:
    case.path_parameters = confine_path(case.path, dict(case.path_parameters))
    case.query = confine(dict(case.query))
    case.body = confine(case.body)


if "BATON_FUZZ_DIRECTORY" in os.environ:
    schemathesis.hook(before_call)
