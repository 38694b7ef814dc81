"""Local users: passwords, second factors, limits on failures, and sessions that work on every node."""

import base64
import hmac
import time
import uuid
from collections.abc import Iterator

import pytest

from harness import learner
from harness.cluster import Cluster, dev_cluster
from harness.grpc_client import Stubs
from harness.prometheus import scrape
from harness.rest import Json, Rest, error_of
from harness.waiting import wait_for

SESSION = "/v1/session"
PASSWORD = "correct horse battery"
ACCOUNT_FAILURES_MAX = 10
TOTP_STEP_S = 30


@pytest.fixture(scope="module")
def cluster(stubs: Stubs) -> Iterator[Cluster]:
    with dev_cluster() as cluster, learner.running_learner(cluster, stubs):
        yield cluster


@pytest.fixture
def proof(admin: Rest) -> Json:
    """The name and password of a new operator."""
    name = f"user-{uuid.uuid4().hex[:8]}"
    admin.post("/v1/users", {"name": name, "role": "operator", "password": PASSWORD})
    return {"user": name, "password": PASSWORD}


def signed_in(cluster: Cluster, proof: Json, node: str = "n1") -> Rest:
    browser = cluster.visitor(node)
    assert browser.request("POST", SESSION, json=proof).status_code == 200
    return browser


def refusal(cluster: Cluster, proof: Json, node: str = "n1") -> tuple[int, str]:
    response = cluster.visitor(node).request("POST", SESSION, json=proof)
    assert "Set-Cookie" not in response.headers
    return error_of(response)


def with_cookie_of(cluster: Cluster, browser: Rest, node: str) -> Rest:
    """Returns a client that sends the same cookie to another node, as a proxy would."""
    copy = cluster.visitor(node)
    copy.session.headers["Cookie"] = "; ".join(f"{it.name}={it.value}" for it in browser.session.cookies)
    return copy


def wait_until_ended(browser: Rest) -> None:
    wait_for("the session to end", lambda: browser.request("GET", SESSION).status_code == 401)


def code_at(secret: str, step: int) -> str:
    digest = hmac.digest(base64.b32decode(secret), step.to_bytes(8), "sha1")
    offset = digest[-1] & 0xF
    return f"{(int.from_bytes(digest[offset : offset + 4]) & 0x7FFFFFFF) % 1_000_000:06}"


def test_a_password_signs_in_and_a_wrong_one_reveals_nothing(cluster: Cluster, proof: Json) -> None:
    assert cluster.anonymous().get(f"{SESSION}/methods") == {"oidc": None, "password": True}
    session = signed_in(cluster, {**proof, "user": proof["user"].upper()}).get(SESSION)
    assert (session["user"], session["role"]) == (proof["user"], "operator")
    wrong = [{**proof, "password": "wrong"}, {**proof, "password": ""}, {**proof, "user": "nobody"}]
    responses = [cluster.visitor().request("POST", SESSION, json=body) for body in wrong]
    assert {error_of(it) for it in responses} == {(401, "E-SIGNIN")}
    assert len({it.text for it in responses}) == 1


@pytest.mark.parametrize("first", ["n2", learner.NAME])
def test_a_session_works_and_ends_on_every_node(cluster: Cluster, proof: Json, first: str) -> None:
    browser = signed_in(cluster, proof, first)
    copies = [with_cookie_of(cluster, browser, node.name) for node in cluster.nodes]
    for number, copy in enumerate(copies):
        copy.create_vm(f"{proof['user']}-{number}")
    assert browser.request("DELETE", SESSION).status_code == 204
    for copy in copies:
        wait_until_ended(copy)


def test_a_handover_code_continues_the_session_once(cluster: Cluster, proof: Json) -> None:
    browser = signed_in(cluster, proof)
    handover = browser.get(f"{SESSION}/handover")
    assert (handover["realm"], handover["person"]) == ("local", proof["user"])
    assert {it["name"]: it["url"] for it in handover["nodes"]} == {it.name: it.url for it in cluster.nodes[1:]}
    assert cluster.rest().request("GET", f"{SESSION}/handover").status_code == 401

    second = signed_in(cluster, {"code": handover["code"]}, learner.NAME)
    assert second.get(SESSION)["user"] == proof["user"]
    assert refusal(cluster, {"code": handover["code"]}, "n2") == (401, "E-TOKEN")
    wait_for("the code to be withdrawn", lambda: browser.get(f"{SESSION}/handover")["code"] is None)

    # Back on the first node, the new session depends on the one whose cookie it replaces.
    browser.post(SESSION, {"code": second.get(f"{SESSION}/handover")["code"]})
    browser.create_vm(proof["user"])
    assert browser.request("DELETE", SESSION).status_code == 204
    wait_until_ended(second)


def test_signing_in_again_ends_the_replaced_session(cluster: Cluster, proof: Json) -> None:
    browser = signed_in(cluster, proof)
    replaced = with_cookie_of(cluster, browser, "n2")
    assert replaced.get(SESSION)["user"] == proof["user"]
    browser.post(SESSION, proof)
    wait_until_ended(replaced)
    assert browser.get(SESSION)["user"] == proof["user"]


def test_a_second_factor_is_set_up_and_each_code_works_once(cluster: Cluster, admin: Rest, proof: Json) -> None:
    admin.call("PATCH", f"/v1/users/{proof['user']}", {"require_totp": True})
    browser = cluster.visitor("n2")
    response = browser.request("POST", SESSION, json=proof)
    assert (response.status_code, response.json()["step"], len(browser.session.cookies)) == (202, "totp", 0)
    secret, step = response.json()["totp_secret"], int(time.time()) // TOTP_STEP_S
    assert f"secret={secret}" in response.json()["totp_uri"]
    setup = {**proof, "totp_secret": secret}
    assert refusal(cluster, {**setup, "totp_code": "wrong"})[0] == 400
    recovery_codes = browser.post(SESSION, {**setup, "totp_code": code_at(secret, step)})["recovery_codes"]

    response = cluster.visitor().request("POST", SESSION, json=proof)
    assert (response.status_code, response.json()["step"]) == (202, "code")
    assert refusal(cluster, {**proof, "code": code_at(secret, step)}) == (401, "E-SIGNIN")
    for code in [code_at(secret, step + 1), recovery_codes[0]]:
        signed_in(cluster, {**proof, "code": code})
        assert refusal(cluster, {**proof, "code": code}, "n3") == (401, "E-SIGNIN")
    (user,) = [it for it in admin.get("/v1/users")["users"] if it["name"] == proof["user"]]
    assert (user["has_totp"], user["recovery_codes"]) == (True, len(recovery_codes) - 1)


def test_a_new_password_ends_the_other_sessions(cluster: Cluster, proof: Json) -> None:
    browser, other = signed_in(cluster, proof), signed_in(cluster, proof, "n2")
    assert refusal(cluster, {**proof, "new_password": "short"})[0] == 400
    browser.post(SESSION, {**proof, "new_password": "another long password"})
    wait_until_ended(other)
    assert browser.get(SESSION)["user"] == proof["user"]
    assert refusal(cluster, proof) == (401, "E-SIGNIN")
    signed_in(cluster, {**proof, "password": "another long password"})


@pytest.mark.parametrize(("method", "body"), [("PATCH", {"disabled": True}), ("DELETE", None)])
def test_a_disabled_or_removed_user_loses_access(
    cluster: Cluster, admin: Rest, proof: Json, method: str, body: Json | None
) -> None:
    browser = signed_in(cluster, proof, "n2")
    admin.call(method, f"/v1/users/{proof['user']}", body)
    wait_until_ended(browser)
    assert refusal(cluster, proof) == (401, "E-SIGNIN")


def test_failures_of_one_account_are_limited_across_nodes_and_clients(
    cluster: Cluster, admin: Rest, proof: Json
) -> None:
    for number in range(ACCOUNT_FAILURES_MAX):
        node = cluster.nodes[number % len(cluster.nodes)].name
        assert refusal(cluster, {**proof, "password": "wrong"}, node) == (401, "E-SIGNIN")
    assert refusal(cluster, proof, "n3") == (429, "E-THROTTLED")
    admin.call("PATCH", f"/v1/users/{proof['user']}", {})
    signed_in(cluster, proof)


def test_each_failure_is_counted_once(cluster: Cluster, proof: Json) -> None:
    def failures() -> float:
        voters = [node for node in cluster.nodes if node.name != learner.NAME]
        return sum(scrape(node.metrics_url).get("clusterd_sign_in_failures_total", 0) for node in voters)

    before = failures()
    wrong = [{**proof, "password": "wrong"}, {"token": "BT1.typo"}, {"token": ""}, {"code": "link"}, {"code": "a.b"}]
    assert [refusal(cluster, body, "n2")[0] for body in wrong] == [401] * len(wrong)
    assert failures() == before + len(wrong)
