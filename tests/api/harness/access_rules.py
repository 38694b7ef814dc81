"""Derives who may use each REST route from the cluster's table of calls, not from the server's own document."""

import re
from dataclasses import dataclass

from harness.cluster import REPOSITORY
from harness.rest import Json

CALL_TABLE = REPOSITORY / "cluster-model/src/access/call.rs"

# The operations that anyone may call.
PUBLIC_PATHS = {"/livez", "/readyz", "/ca.crt", "/v1/openapi.json", "/v1/session/methods"}
PUBLIC_PATHS |= {"/v1/session/oidc", "/v1/session/oidc/callback"}
SIGN_IN_AND_OUT = {("POST", "/v1/session"), ("DELETE", "/v1/session"), ("GET", "/v1/session/handover")}

# The operations whose ID is not the name of their call.
CALL_OF_OPERATION = {
    operation: call
    for call, operations in {
        "DirectorySet": "DirectoryDelete",
        "Events": "EventList EventWatch",
        "ImageList": "ImageGet",
        "ImagePut": "ImageUpload",
        "MailSet": "MailDelete",
        "MigrationWatch": "MigrationGet",
        "NetworkList": "NetworkGet",
        "NetworkSet": "NetworkDelete",
        "NodeList": "NodeGet",
        "OidcSet": "OidcDelete",
        "OperationWatch": "OperationGet OperationWait",
        "QuotaSet": "QuotaDelete",
        "TeamSet": "TeamDelete",
        "RuleList": "RuleGet",
        "RuleSet": "RuleDelete",
        "ScheduleList": "ScheduleGet",
        "ScheduleSet": "ScheduleDelete",
        "VmDiskList": "VmDiskGet",
        "VmDiskSet": "VmDiskDelete",
        "SnapshotScheduleList": "SnapshotScheduleGet",
        "SnapshotScheduleSet": "SnapshotScheduleDelete",
        "VmList": "VmGet",
        "VmSnapshot": "SnapshotCreate SnapshotCreateWithMemory SnapshotDelete"
        " SnapshotRevert SnapshotCancelRevert SnapshotResume",
        "VmWish": "VmPause VmResume VmReset VmReboot",
        "VolumeList": "VolumeGet",
    }.items()
    for operation in operations.split()
}


@dataclass(frozen=True)
class Route:
    method: str
    path: str
    operation: Json
    role: str
    """The least role."""
    allows_tags: bool
    """Whether a token that is limited to tags may call it."""

    def __str__(self) -> str:
        return f"{self.method} {self.path}"


def protected_routes(document: Json) -> list[Route]:
    """Returns the routes that need a token. Fails for an operation without a known call."""
    rows = re.findall(r"^ +(\w+): +(Viewer|Operator|Admin), +(\w+),", CALL_TABLE.read_text(), re.MULTILINE)
    calls = {call: (role.lower(), reach != "Cluster") for call, role, reach in rows}
    routes = []
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            if path not in PUBLIC_PATHS and (method.upper(), path) not in SIGN_IN_AND_OUT:
                call = CALL_OF_OPERATION.get(operation["operationId"], operation["operationId"])
                routes.append(Route(method.upper(), path, operation, *calls[call]))
    return routes
