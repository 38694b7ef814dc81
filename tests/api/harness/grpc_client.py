"""Generates and uses gRPC stubs in the way that docs/how-to/api.md describes."""

import importlib
import sys
from pathlib import Path
from types import ModuleType

import grpc

from harness.cluster import REPOSITORY, Cluster
from harness.programs import run_program

PROTO_DIRECTORY = REPOSITORY / "proto/proto"


class Stubs:
    """The generated modules of admin.proto and operations.proto."""

    def __init__(self, directory: Path) -> None:
        outputs = [f"--python_out={directory}", f"--grpc_python_out={directory}"]
        files = ["admin.proto", "operations.proto"]
        run_program(sys.executable, "-m", "grpc_tools.protoc", f"-I{PROTO_DIRECTORY}", *outputs, *files)
        sys.path.append(str(directory))
        self.admin: ModuleType = importlib.import_module("admin_pb2")
        self.operations: ModuleType = importlib.import_module("operations_pb2")
        self.AdminStub = importlib.import_module("admin_pb2_grpc").AdminStub
        self.OperationsStub = importlib.import_module("operations_pb2_grpc").OperationsStub


def open_channel(cluster: Cluster, address: str, token: str | None) -> grpc.Channel:
    """Opens a channel without any option that would weaken or redirect the verification of the node."""
    credentials = grpc.ssl_channel_credentials(cluster.ca_file.read_bytes())
    if token is not None:
        credentials = grpc.composite_channel_credentials(credentials, grpc.access_token_call_credentials(token))
    return grpc.secure_channel(address, credentials)


def code_of(error: grpc.RpcError) -> tuple[grpc.StatusCode, object]:
    """Returns the gRPC status and the Baton error code."""
    return error.code(), {item.key: item.value for item in error.trailing_metadata()}.get("baton-code")
