"""Event streams resume without losing or repeating an event."""

from collections.abc import Callable

import pytest
import requests

from harness.cluster import Cluster
from harness.rest import Rest, error_of
from harness.streams import Event, event_stream, from_now, read_until

WATCH = "/v1/events/watch"


def creation_of(vm: str) -> Callable[[Event], bool]:
    return lambda event: event.data["kind"] == "vm.created" and f"vm/{vm}" in event.data["objects"]


def assert_complete(received: list[Event], client: Rest, start: dict[str, int]) -> None:
    retained = client.get("/v1/events", **start)["events"][: len(received)]
    assert [event.data for event in received] == retained
    assert [event.id for event in received] == [f"{event['index']}.{event['sequence']}" for event in retained]


def test_a_stream_resumes_on_another_node(cluster: Cluster, admin: Rest) -> None:
    start = from_now(admin)
    with event_stream(admin, WATCH, params=start) as events:
        admin.create_vm("seen")
        received = read_until(events, creation_of("seen"))
    admin.create_vm("missed")
    # Like a browser, repeat the original URL and add the header.
    with event_stream(cluster.rest("n2"), WATCH, params=start, headers={"Last-Event-ID": received[-1].id}) as events:
        admin.create_vm("live")
        received += read_until(events, creation_of("live"))
    assert any(map(creation_of("missed"), received))
    assert_complete(received, admin, start)


def test_a_stream_and_its_session_resume_after_a_daemon_restart(cluster: Cluster, admin: Rest) -> None:
    node = next(node["name"] for node in admin.get("/v1/nodes")["nodes"] if not node["leader"] and node["name"] != "n1")
    browser, start = cluster.browser(node=node), from_now(admin)
    with event_stream(browser, WATCH, params=start) as events:
        admin.create_vm("before")
        received = read_until(events, creation_of("before"))
        cluster.kill(node, daemon_only=True)
        with pytest.raises(requests.RequestException):
            received.extend(events)
    admin.create_vm("during")
    cluster.start(node)
    cluster.wait_until_healthy()
    with event_stream(browser, WATCH, params=start, headers={"Last-Event-ID": received[-1].id}) as events:
        admin.create_vm("after")
        received += read_until(events, creation_of("after"))
    assert any(map(creation_of("during"), received))
    assert_complete(received, admin, start)


def test_a_filter_selects_events(admin: Rest) -> None:
    admin.create_vm("unwanted")
    admin.create_vm("wanted")
    with event_stream(admin, WATCH, params={"object": "vm/wanted", "kind_prefix": "vm."}) as events:
        assert creation_of("wanted")(next(events))


def test_a_token_with_tags_receives_only_the_events_of_its_vms(cluster: Cluster, admin: Rest) -> None:
    client = cluster.rest(token=admin.create_token("viewer", tags=["shop"])["token"])
    with event_stream(client, WATCH, params=from_now(admin)) as events:
        admin.create_vm("payroll")
        admin.create_vm("basket", tags=["shop"])
        assert "payroll" not in str(read_until(events, creation_of("basket")))


def test_a_malformed_event_id_is_refused(admin: Rest) -> None:
    assert error_of(admin.request("GET", WATCH, headers={"Last-Event-ID": "yesterday"}, stream=True))[0] == 400
