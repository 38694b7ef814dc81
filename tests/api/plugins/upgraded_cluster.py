"""A pytest plugin for the tests of an earlier release, which expect the settings that an upgraded cluster keeps."""

import pytest


@pytest.fixture(scope="module", autouse=True)
def upgraded_settings(cluster) -> None:
    cluster.rest().call("PATCH", "/v1/settings", {"restrict_teams": False})
