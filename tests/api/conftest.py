"""Fixtures of the API tests.

Each test module gets a new cluster. A module that needs another size or configuration defines its own `cluster`
fixture with `dev_cluster`.
"""

from collections.abc import Generator, Iterator

import pytest

pytest.register_assert_rewrite("harness")

from harness.cluster import Cluster, dev_cluster  # noqa: E402
from harness.rest import Rest  # noqa: E402


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with dev_cluster() as cluster:
        yield cluster


@pytest.fixture
def admin(cluster: Cluster) -> Rest:
    """A client of n1 with the admin role."""
    return cluster.rest()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the end of each daemon's log to the report of a failed test."""
    report = yield
    cluster = getattr(item, "funcargs", {}).get("cluster")
    if report.failed and isinstance(cluster, Cluster):
        report.sections.append(("clusterd logs", cluster.log_tails()))
    return report
