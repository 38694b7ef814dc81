"""OIDC sign-in with the responses of common providers, its checks, its settings and its alert."""

from collections.abc import Iterator

import pytest

from harness.certificates import self_signed
from harness.cluster import Cluster, dev_cluster
from harness.forwarder import serving
from harness.oidc_provider import CLIENT_ID, CLIENT_SECRET, Provider, Shape
from harness.rest import Json, Rest, error_of
from harness.waiting import wait_for

SETTINGS = "/v1/sign-in/oidc"
GROUPS = [{"group": "admins", "role": "admin"}, {"group": "shop", "role": "operator", "tags": ["shop"]}]
ANN: Json = {"preferred_username": "ann", "groups": ["admins"]}
ZITADEL_ROLES = "urn:zitadel:iam:org:project:roles"
OVERAGE: Json = {"preferred_username": "ann", "_claim_names": {"groups": "src1"}, "_claim_sources": {"src1": {}}}

# The groups claim, and the responses.
ACCEPTED = {
    "zitadel": (
        ZITADEL_ROLES,
        Shape({"aud": [CLIENT_ID, "project"], "azp": CLIENT_ID, "email": "ann", ZITADEL_ROLES: {"admins": {"1": "a"}}}),
    ),
    "auth0": ("", Shape({**ANN, "updated_at": "2026-01-02T10:59:07.841Z"})),
    "strings": ("", Shape({**ANN, "email_verified": "true"}, token_response={"expires_in": "600"})),
    "ad-fs": ("group", Shape({"upn": "ann", "group": "admins"}, user_info=(401, None))),
    "entra-app-roles": ("roles", Shape({**OVERAGE, "roles": ["admins"]})),
    "keycloak": ("", Shape({**ANN, "azp": CLIENT_ID, "groups": ["/other", "/admins"]})),
    "user-info": ("", Shape({}, user_info=(200, ANN))),
}
# The responses, and the console's error.
REFUSED = {
    "issuer": (Shape({**ANN, "iss": "https://other.invalid"}), "provider"),
    "audience": (Shape({**ANN, "aud": "other", "azp": CLIENT_ID}), "provider"),
    "second-audience": (Shape({**ANN, "aud": [CLIENT_ID, "other"]}), "provider"),
    "azp": (Shape({**ANN, "aud": [CLIENT_ID, "other"], "azp": "other"}), "provider"),
    "signature": (Shape(ANN, is_forged=True), "provider"),
    "expiry": (Shape({**ANN, "exp": 1_000_000_000}), "provider"),
    "nonce": (Shape({**ANN, "nonce": "other"}), "denied"),
    "user-info-subject": (Shape({}, user_info=(200, {**ANN, "sub": "other"})), "provider"),
    "nested-group": (Shape({**ANN, "groups": ["/other/admins"]}), "no-role"),
    "ad-fs-without-groups": (Shape({"upn": "ann"}, user_info=(401, None)), "no-role"),
    "entra-overage": (Shape(OVERAGE), "too-many-groups"),
}


@pytest.fixture(scope="module")
def provider() -> Iterator[Provider]:
    provider = Provider()
    with serving(provider):
        yield provider


@pytest.fixture(scope="module")
def cluster(provider: Provider, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Two nodes whose `[oidc]` table names a CA file that does not exist."""
    files = tmp_path_factory.getbasetemp()
    (files / "oidc-secret").write_text(CLIENT_SECRET)
    config = f"""
        [oidc]
        issuer = "{provider.issuer}"
        client-id = "{CLIENT_ID}"
        client-secret-file = "{files}/oidc-secret"
        ca-file = "{files}/oidc-ca.pem"
        label = "From the file"
        viewer-groups = ["admins"]
    """
    with dev_cluster(nodes=2, config=config) as cluster:
        yield cluster


def settings(provider: Provider, **fields: object) -> Json:
    return {"issuer": provider.issuer, "client_id": CLIENT_ID, "label": "From the cluster", "groups": GROUPS, **fields}


def configure(admin: Rest, provider: Provider, secret: str = CLIENT_SECRET, **fields: object) -> None:
    admin.call("PUT", SETTINGS, {"oidc": settings(provider, **fields), "client_secret": secret})


def has_alert(cluster: Cluster, text: str) -> bool:
    return any("OIDC" in alert["text"] and text in alert["text"] for alert in cluster.ctl("status")["alerts"])


def test_a_broken_file_disables_only_oidc_until_it_is_repaired(
    cluster: Cluster, admin: Rest, provider: Provider, tmp_path_factory: pytest.TempPathFactory
) -> None:
    admin.call("DELETE", SETTINGS)
    browser = cluster.visitor()
    assert provider.sign_in(browser, Shape(ANN)) == "provider"
    wait_for("the alert", lambda: has_alert(cluster, "oidc-ca.pem"))

    (tmp_path_factory.getbasetemp() / "oidc-ca.pem").write_bytes(self_signed("localhost")[0])
    assert browser.get("/v1/session/methods")["oidc"] == "From the file"
    assert provider.sign_in(browser, Shape(ANN)) == ""
    assert browser.get("/v1/session")["role"] == "viewer"
    wait_for("the alert to end", lambda: not has_alert(cluster, ""))


@pytest.mark.parametrize("name", ACCEPTED)
def test_a_providers_responses_sign_in(cluster: Cluster, provider: Provider, name: str) -> None:
    groups_claim, shape = ACCEPTED[name]
    configure(cluster.rest("n2"), provider, groups_claim=groups_claim)
    browser = cluster.visitor("n2")
    assert browser.get("/v1/session/methods")["oidc"] == "From the cluster"
    assert provider.sign_in(browser, shape) == ""
    session = browser.get("/v1/session")
    assert (session["user"], session["role"]) == ("sso-ann", "admin")


@pytest.mark.parametrize("name", REFUSED)
def test_a_wrong_response_signs_nobody_in(cluster: Cluster, admin: Rest, provider: Provider, name: str) -> None:
    shape, error = REFUSED[name]
    configure(admin, provider)
    browser = cluster.visitor()
    assert provider.sign_in(browser, shape) == error
    assert browser.request("GET", "/v1/session").status_code == 401


def test_the_log_names_the_groups_that_arrived(cluster: Cluster, admin: Rest, provider: Provider) -> None:
    configure(admin, provider)
    assert provider.sign_in(cluster.visitor(), Shape({**ANN, "groups": ["unmapped-group"]})) == "no-role"
    logs = [node.directory / "clusterd.log" for node in cluster.nodes]
    wait_for("the log line", lambda: any("unmapped-group" in log.read_text() for log in logs))
    assert not any(CLIENT_SECRET in log.read_text() for log in logs)


def test_different_people_never_share_a_name(cluster: Cluster, admin: Rest, provider: Provider) -> None:
    configure(admin, provider)
    logins, names = ["Иван", "田中", "ann.lee", "ann_lee", "ann-lee", "ann-lee"], set()
    for number, login in enumerate(logins):
        browser, claims = cluster.visitor(), {"sub": f"p{number}", "preferred_username": login, "groups": ["shop"]}
        assert provider.sign_in(browser, Shape(claims)) == ""
        session = browser.get("/v1/session")
        assert (session["tags"], browser.get("/v1/session/handover")["person"]) == (["shop"], login)
        names.add(session["user"])
    assert len(names) == len(logins)


def test_a_wrong_secret_raises_an_alert_until_it_is_replaced(cluster: Cluster, admin: Rest, provider: Provider) -> None:
    configure(admin, provider, secret="outdated")
    assert provider.sign_in(cluster.visitor(), Shape(ANN)) == "provider"
    wait_for("the alert", lambda: has_alert(cluster, "invalid_client"))
    configure(admin, provider)
    wait_for("the alert to end", lambda: not has_alert(cluster, "invalid_client"))


def test_settings_are_checked_and_keep_the_secret_for_one_issuer(
    cluster: Cluster, admin: Rest, provider: Provider
) -> None:
    def put(**body: object) -> tuple[int, str]:
        return error_of(admin.request("PUT", SETTINGS, json=body))

    configure(admin, provider)
    elsewhere = settings(provider, issuer=f"{provider.issuer}/other")
    assert put() == (400, "E-INVALID")
    assert put(oidc=elsewhere, skip_check=True) == (400, "E-INVALID")
    assert put(oidc=elsewhere, client_secret="new") == (503, "E-PROVIDER")

    saved = admin.call("PUT", SETTINGS, {"oidc": settings(provider, label="Renamed")})
    assert saved["has_client_secret"]
    assert CLIENT_SECRET not in str(saved)
    browser = cluster.visitor()
    assert provider.sign_in(browser, Shape(ANN)) == ""

    saved = admin.call("PUT", SETTINGS, {"oidc": elsewhere, "client_secret": "", "skip_check": True})
    assert not saved["has_client_secret"]
    assert browser.request("GET", "/v1/session").status_code == 401
    assert admin.call("DELETE", SETTINGS)["oidc"] is None
