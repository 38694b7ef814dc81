"""Fixtures of the API tests.

Each test module gets a new cluster. A module that needs another size or configuration defines its own `cluster`
fixture with `dev_cluster`.
"""

import os
import signal
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

pytest.register_assert_rewrite("harness")

from harness.ansible import Ansible, install_collection  # noqa: E402
from harness.cluster import Cluster, dev_cluster  # noqa: E402
from harness.grpc_client import Stubs  # noqa: E402
from harness.rest import Rest  # noqa: E402

# Every server is on loopback, which a proxy could not reach.
for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
    del os.environ[name]

# Daemons outlive their parent, so a terminated run must still take its cluster down.
signal.signal(signal.SIGTERM, signal.default_int_handler)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with dev_cluster() as cluster:
        yield cluster


@pytest.fixture
def admin(cluster: Cluster) -> Rest:
    """A client of n1 with the admin role."""
    return cluster.rest()


@pytest.fixture(scope="session")
def stubs(tmp_path_factory: pytest.TempPathFactory) -> Stubs:
    return Stubs(tmp_path_factory.mktemp("stubs"))


@pytest.fixture(scope="session")
def ansible_home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return install_collection(tmp_path_factory.mktemp("ansible"))


@pytest.fixture
def ansible(cluster: Cluster, ansible_home: Path, tmp_path: Path) -> Ansible:
    return Ansible(cluster, ansible_home, tmp_path)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Fails a skipped test in CI, and adds the end of each daemon's log to the report of a failed test."""
    report = yield
    # CI installs every tool, but it can get grpcurl only where micromamba exists.
    if report.skipped and os.environ.get("CI") and "grpcurl" not in str(report.longrepr):
        report.outcome, report.longrepr = "failed", f"skipped in CI: {report.longrepr}"
    cluster = getattr(item, "funcargs", {}).get("cluster")
    if report.failed and isinstance(cluster, Cluster):
        report.sections.append(("clusterd logs", cluster.log_tails()))
    return report
