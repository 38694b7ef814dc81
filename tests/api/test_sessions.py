"""Browser sessions: cookies, one-time links, origin checks, sign-out and revocation."""

from collections.abc import Callable, Iterator
from http.cookies import SimpleCookie
from urllib.parse import parse_qs

import pytest
from websocket import ABNF, WebSocketBadStatusException

from harness.cluster import Cluster, dev_cluster
from harness.rest import Rest, error_of, small_spec
from harness.streams import close_code, event_stream, from_now, next_frame, web_socket

CONSOLE = "/v1/vms/web/console"
SESSION_LIFETIME_S = 12 * 3600
SIGN_IN_FAILURES_MAX = 10


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with dev_cluster() as cluster:
        cluster.rest().create_vm("web", start=True)
        yield cluster


def test_the_cookie_is_hidden_from_scripts_and_other_sites(cluster: Cluster, admin: Rest) -> None:
    token, client = admin.create_token("viewer", user="vera"), cluster.visitor()
    assert client.request("GET", "/v1/session").status_code == 401
    response = client.request("POST", "/v1/session", json={"token": token["token"]})
    (cookie,) = SimpleCookie(response.headers["Set-Cookie"]).values()
    assert cookie.key.startswith("__Host-")
    assert (cookie["httponly"], cookie["secure"], cookie["path"], cookie["domain"]) == (True, True, "/", "")
    assert cookie["samesite"] == "Strict"
    assert 0 < int(cookie["max-age"]) <= SESSION_LIFETIME_S
    assert token["token"] not in cookie.value + response.text
    session = client.get("/v1/session")
    assert (session["user"], session["role"]) == ("vera", "viewer")


def test_a_session_has_the_role_of_its_token(cluster: Cluster, admin: Rest) -> None:
    viewer = cluster.browser(admin.create_token("viewer")["token"])
    assert viewer.get("/v1/vms/web")["state"] == "running"
    assert error_of(viewer.request("POST", "/v1/vms/web/stop")) == (403, "E-DENIED")


def test_an_altered_cookie_is_refused(cluster: Cluster) -> None:
    browser = cluster.browser()
    ((name, value),) = browser.session.cookies.get_dict().items()
    assert value
    # The cookie is a token, which ends with its secret.
    at = len(value) - 20
    altered = value[:at] + ("b" if value[at] == "a" else "a") + value[at + 1 :]
    response = cluster.anonymous().request("GET", "/v1/vms", headers={"Cookie": f"{name}={altered}"})
    assert response.status_code == 401


def test_a_link_signs_in_once(cluster: Cluster, admin: Rest) -> None:
    token = admin.create_token("operator", user="olga")["token"]
    link = cluster.ctl("--server", cluster.node("n1").address, "--token", token, "ui")["url"]
    page, _, query = link.partition("?")
    assert page == f"{admin.url}/#/sign-in"
    body = {"code": parse_qs(query)["code"][0]}

    first = cluster.visitor()
    session = first.post("/v1/session", body)
    assert (session["user"], session["role"]) == ("olga", "operator")
    assert first.get("/v1/vms/web")["name"] == "web"
    assert cluster.visitor().request("POST", "/v1/session", json=body).status_code == 401


def test_a_link_from_the_unix_socket_signs_in_as_an_administrator(cluster: Cluster) -> None:
    link = cluster.ctl("--server", str(cluster.node("n1").socket), "ui")["url"]
    browser = cluster.visitor()
    browser.post("/v1/session", {"code": parse_qs(link.partition("?")[2])["code"][0]})
    assert browser.get("/v1/session")["role"] == "admin"
    browser.create_vm("from-link")


def test_a_link_ends_with_its_token(cluster: Cluster, admin: Rest) -> None:
    token = admin.create_token("admin")
    link = cluster.ctl("--server", cluster.node("n1").address, "--token", token["token"], "ui")["url"]
    admin.call("DELETE", f"/v1/tokens/{token['id']}")
    body = {"code": parse_qs(link.partition("?")[2])["code"][0]}
    assert cluster.visitor().request("POST", "/v1/session", json=body).status_code == 401


@pytest.mark.parametrize("origin", [None, "null", "https://other.invalid", "https://{ip}:8443", "http://{address}"])
def test_a_cookie_needs_the_same_origin_for_changes_and_consoles(cluster: Cluster, origin: str | None) -> None:
    browser, node = cluster.browser(), cluster.node("n1")
    del browser.session.headers["Origin"]
    if origin is not None:
        browser.session.headers["Origin"] = origin.format(ip=node.ip, address=node.address)

    assert browser.request("POST", "/v1/vms", json={"name": "forged", "spec": small_spec()}).status_code == 403
    assert browser.request("DELETE", "/v1/session").status_code == 403
    with pytest.raises(WebSocketBadStatusException) as refusal:
        web_socket(browser, CONSOLE)
    assert refusal.value.status_code == 403
    read = browser.request("GET", "/v1/vms/forged")
    assert read.status_code in (403, 404)
    assert "Access-Control-Allow-Origin" not in read.headers


def test_another_site_cannot_sign_a_browser_in(cluster: Cluster) -> None:
    headers = {"Origin": "https://other.invalid"}
    response = cluster.anonymous().request("POST", "/v1/session", json={"token": cluster.token}, headers=headers)
    assert response.status_code == 403
    assert "Set-Cookie" not in response.headers


def check_streams_end(client: Rest, withdraw_access: Callable[[], object]) -> None:
    with (
        event_stream(client, "/v1/events/watch", params=from_now(client)) as events,
        web_socket(client, CONSOLE) as console,
    ):
        console.ping("open")
        assert next_frame(console, ABNF.OPCODE_PONG) == b"open"
        withdraw_access()
        *_, last = events
        assert (last.type, last.data["error"]["code"]) == ("failure", "E-TOKEN")
        assert close_code(console) == 4401
    assert client.request("GET", "/v1/vms").status_code == 401


@pytest.mark.parametrize("credential", ["token", "cookie"])
def test_revocation_on_another_node_ends_open_streams(cluster: Cluster, admin: Rest, credential: str) -> None:
    token = admin.create_token("operator")
    client = cluster.rest("n2", token["token"]) if credential == "token" else cluster.browser(token["token"], "n2")
    check_streams_end(client, lambda: admin.call("DELETE", f"/v1/tokens/{token['id']}"))


def test_signing_out_ends_the_streams_of_that_session_only(cluster: Cluster) -> None:
    browser, other, copy = cluster.browser(), cluster.browser(), cluster.visitor()
    copy.session.cookies.update(browser.session.cookies)

    def sign_out() -> None:
        assert browser.request("DELETE", "/v1/session").status_code == 204
        assert not browser.session.cookies

    check_streams_end(copy, sign_out)
    assert other.get("/v1/session")["role"] == "admin"


def test_a_session_stays_signed_out_after_a_daemon_restart(cluster: Cluster) -> None:
    browser, copy = cluster.browser(node="n2"), cluster.visitor("n2")
    copy.session.cookies.update(browser.session.cookies)
    assert browser.request("DELETE", "/v1/session").status_code == 204
    cluster.restart_daemon("n2")
    assert copy.request("GET", "/v1/session").status_code == 401


def test_a_refused_console_closes_with_the_status(admin: Rest) -> None:
    with web_socket(admin, "/v1/vms/missing/console") as console:
        assert close_code(console) == 4404


def test_failed_sign_ins_are_limited(cluster: Cluster) -> None:
    established, client = cluster.browser(node="n3"), cluster.visitor("n3")
    attempts = [client.request("POST", "/v1/session", json={"token": "BT1.typo"}) for _ in range(SIGN_IN_FAILURES_MAX)]
    assert [attempt.status_code for attempt in attempts] == [401] * SIGN_IN_FAILURES_MAX
    locked = client.request("POST", "/v1/session", json={"token": cluster.token})
    assert error_of(locked) == (429, "E-BUSY")
    assert 0 < int(locked.headers["Retry-After"]) <= 60
    assert established.get("/v1/session")["role"] == "admin"
