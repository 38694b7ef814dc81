"""Idempotency keys, revisions, operations and the audit log."""

import pytest

from harness.cluster import VOLUME, Cluster
from harness.rest import Json, Rest, error_of, small_spec
from harness.streams import event_stream

DISK = {"volume": VOLUME, "size_bytes": 1 << 20}


def test_a_vm_is_created_changed_and_deleted(admin: Rest) -> None:
    created = admin.request("POST", "/v1/vms", json={"name": "life", "spec": small_spec(disks=[DISK])})
    assert (created.status_code, created.json()["name"]) == (201, "life")
    assert error_of(admin.request("POST", "/v1/vms", json={"name": "life", "spec": small_spec()})) == (409, "E-EXISTS")
    assert admin.call("PATCH", "/v1/vms/life", {"vm": {"priority": 7}})["priority"] == 7
    admin.post("/v1/vms/life/start")
    admin.wait_for_vm("life", "running")
    assert error_of(admin.request("DELETE", "/v1/vms/life")) == (409, "E-RUNNING")
    admin.delete_vm("life")
    assert error_of(admin.request("GET", "/v1/vms/life")) == (404, "E-NOTFOUND")


def test_the_spec_of_a_reply_is_valid_in_a_request_and_changes_nothing(admin: Rest) -> None:
    vm = admin.create_vm("round-trip", disks=[DISK])
    applied = admin.call("PUT", "/v1/vms/round-trip", {"spec": vm["spec"]})
    assert (applied["after"]["spec"], applied["operation"]) == (vm["spec"], None)


@pytest.mark.parametrize(
    "body",
    [
        {"name": "bad", "spec": small_spec(), "strat": True},
        {"name": "bad", "spec": small_spec(cpus=1)},
        {"name": "bad", "spec": small_spec(vcpus="one")},
        {"name": "bad", "spec": small_spec(on_crash="explode")},
        {"name": "bad", "spec": small_spec(), "change": {"actor": "someone-else"}},
        {"name": "Not a name", "spec": small_spec()},
    ],
)
def test_an_invalid_body_is_refused(admin: Rest, body: Json) -> None:
    assert error_of(admin.request("POST", "/v1/vms", json=body))[0] == 400
    assert admin.request("GET", "/v1/vms/bad").status_code == 404


def test_a_body_cannot_redirect_a_request_to_another_vm(admin: Rest) -> None:
    admin.create_vm("named")
    assert error_of(admin.request("POST", "/v1/vms/missing/start", json={"name": "named"}))[0] == 400


def test_a_repeated_key_returns_the_first_result_on_any_node(cluster: Cluster) -> None:
    body, key = {"name": "once", "spec": small_spec(disks=[DISK])}, {"Idempotency-Key": "create-once"}
    first = cluster.rest("n1").post("/v1/vms", body, headers=key)
    for node in cluster.nodes:
        assert cluster.rest(node.name).post("/v1/vms", body, headers=key)["id"] == first["id"]
    other = cluster.rest().request("POST", "/v1/vms", json={**body, "name": "twice"}, headers=key)
    assert error_of(other)[1] == "E-REQUEST"


def test_a_key_cannot_be_reused_for_another_action(admin: Rest) -> None:
    admin.create_vm("toggled")
    key = {"Idempotency-Key": "toggle"}
    admin.post("/v1/vms/toggled/stop", headers=key)
    assert error_of(admin.request("POST", "/v1/vms/toggled/start", headers=key)) == (409, "E-REQUEST")


def test_a_missing_backup_volume_is_named_in_the_error(admin: Rest) -> None:
    assert "`from`" in admin.request("GET", "/v1/backups").json()["error"]["message"]


def test_fewer_cluster_backups_need_prune(admin: Rest) -> None:
    kept = admin.get("/v1/settings")["backups_kept"]
    fewer = {"backups_kept": kept - 1}
    assert error_of(admin.request("PATCH", "/v1/settings", json=fewer))[1] == "E-CONSENT"
    assert admin.call("PATCH", "/v1/settings?prune=true", fewer)["backups_kept"] == kept - 1
    admin.call("PATCH", "/v1/settings", {"backups_kept": kept})


def test_a_repeated_key_does_not_undo_a_later_change(admin: Rest) -> None:
    admin.create_vm("replayed")
    first = {"Idempotency-Key": "first-priority", "If-Match": admin.request("GET", "/v1/vms/replayed").headers["ETag"]}
    admin.call("PUT", "/v1/vms/replayed", {"spec": small_spec(priority=1)}, headers=first)
    admin.call("PUT", "/v1/vms/replayed", {"spec": small_spec(priority=2)})
    admin.call("PUT", "/v1/vms/replayed", {"spec": small_spec(priority=1)}, headers=first)
    assert admin.get("/v1/vms/replayed")["priority"] == 2


@pytest.mark.parametrize(
    ("name", "method", "body"),
    [
        ("put", "PUT", {"spec": small_spec(priority=1)}),
        ("patch-spec", "PATCH", {"spec": small_spec(priority=1)}),
        ("patch-field", "PATCH", {"vm": {"priority": 1}}),
    ],
)
def test_if_match_detects_a_concurrent_change(admin: Rest, name: str, method: str, body: Json) -> None:
    admin.create_vm(name)
    path = f"/v1/vms/{name}"
    old = admin.request("GET", path).headers["ETag"]
    admin.call("PATCH", path, {"vm": {"priority": 900}})
    assert error_of(admin.request(method, path, json=body, headers={"If-Match": old})) == (412, "E-STALE")
    current = admin.request("GET", path)
    assert current.json()["priority"] == 900
    admin.call(method, path, body, headers={"If-Match": current.headers["ETag"]})
    assert admin.get(path)["priority"] == 1


def test_if_match_does_not_recreate_a_deleted_vm(admin: Rest) -> None:
    admin.create_vm("deleted")
    condition = {"If-Match": admin.request("GET", "/v1/vms/deleted").headers["ETag"]}
    admin.delete_vm("deleted")
    assert admin.request("PUT", "/v1/vms/deleted", json={"spec": small_spec()}, headers=condition).status_code == 412
    assert admin.request("GET", "/v1/vms/deleted").status_code == 404


def test_an_operation_can_be_followed_on_another_node(cluster: Cluster, admin: Rest) -> None:
    admin.create_vm("original", disks=[DISK], start=True)
    started = admin.request("POST", "/v1/vms/original/clone", json={"name": "copy"})
    location = started.headers["Location"]
    assert (started.status_code, location) == (202, f"/v1/operations/{started.json()['id']}")

    other = cluster.rest("n2")
    with event_stream(other, f"{location}/watch") as events:
        *_, last, end = events
    assert (last.data["state"], end.type) == ("succeeded", "end")
    assert other.get(f"{location}/wait")["state"] == other.get(location)["state"] == "succeeded"
    assert other.get("/v1/vms/copy")["spec"]["disks"][0]["size_bytes"] == DISK["size_bytes"]
    admin.delete_vm("original")


def test_a_wait_times_out_and_an_operation_is_cancelled(admin: Rest) -> None:
    # At this bandwidth, the migration would take minutes.
    admin.create_slow_vm("slow", "n1")
    migration = admin.post("/v1/vms/slow/migrate", {"bandwidth_max_bytes_s": 1 << 17})["migration"]["id"]
    assert admin.get(f"/v1/operations/{migration}/wait", timeout_s=1)["state"] in ("queued", "running")
    admin.post(f"/v1/operations/{migration}/cancel")
    assert admin.get(f"/v1/operations/{migration}/wait", timeout_s=60)["state"] == "cancelled"
    admin.delete_vm("slow")


def test_a_migration_is_watched_until_it_ends(admin: Rest) -> None:
    source = admin.create_vm("moving", start=True)["node"]
    migration = admin.post("/v1/vms/moving/migrate")["migration"]
    with event_stream(admin, f"/v1/migrations/{migration['id']}/watch") as events:
        *_, last, end = events
    assert (last.data["state"], end.type) == ("cut-over", "end")
    assert admin.get("/v1/vms/moving")["node"] == last.data["to"] != source
    admin.delete_vm("moving")


@pytest.mark.parametrize(("node", "credential"), [("n1", "token"), ("n2", "token"), ("n3", "cookie")])
def test_a_change_is_audited(cluster: Cluster, admin: Rest, node: str, credential: str) -> None:
    name = f"audited-{node}"
    token = admin.create_token("operator", user="ann")["token"]
    client = cluster.rest(node, token) if credential == "token" else cluster.browser(token, node)
    options: Json = {"params": {"reason": "ticket <42> & more"}, "headers": {"Idempotency-Key": name}}
    client.post("/v1/vms", {"name": name, "spec": small_spec()}, **options)

    (record,) = admin.get("/v1/audit", object=f"vm/{name}")["records"]
    assert (record["actor"], record["method"], record["reason"]) == ("ann", "VmCreate", "ticket <42> & more")
    assert record["request"] == f"api/{name}"
    assert record["from"].startswith("127.0.0.1:" if credential == "token" else "127.1.")


def test_a_token_is_valid_and_then_revoked_on_every_node_at_once(cluster: Cluster, admin: Rest) -> None:
    # Repeated, because a follower is only sometimes behind.
    others = [cluster.anonymous(node) for node in ("n2", "n3")]
    for number in range(20):
        token = admin.create_token("admin", user=f"user-{number}")
        for other in others:
            listed = other.call("GET", "/v1/tokens", headers={"Authorization": f"Bearer {token['token']}"})["tokens"]
            assert token["id"] in [it["id"] for it in listed]
        admin.call("DELETE", f"/v1/tokens/{token['id']}")
        for other in others:
            response = other.request("GET", "/v1/vms", headers={"Authorization": f"Bearer {token['token']}"})
            assert response.status_code == 401


def test_messages_name_no_command_but_notes_are_verbatim(admin: Rest) -> None:
    notes = "first line\nsee: clusterctl vm show wordy"
    assert admin.create_vm("wordy", notes=notes)["spec"]["notes"] == notes
    admin.post("/v1/vms/wordy/start")
    node = admin.wait_for_vm("wordy", "running")["node"]
    refusal = admin.request("DELETE", "/v1/vms/wordy").json()["error"]["message"]
    assert refusal.endswith("; stop it first")
    assert admin.call("GET", "/v1/why?object=vm/wordy")["summary"] == f"wordy is on {node} (start)"
    admin.delete_vm("wordy")


def test_a_repeated_cloud_init_password_changes_nothing(admin: Rest) -> None:
    spec = small_spec(boot={"disk": {"cloud_init": {"options": {"password": "correct horse"}}}}, disks=[DISK])
    created = admin.call("PUT", "/v1/vms/hashed", {"spec": spec})["after"]["spec"]["boot"]["disk"]["cloud_init"]
    assert "$6$" in created["user_data"]
    assert "horse" not in str(created)
    assert admin.call("PUT", "/v1/vms/hashed", {"spec": spec})["operation"] is None
