"""Calls the REST API on the first node of a cluster that can answer."""

from __future__ import annotations

import json
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote, urlencode

from ansible.module_utils.urls import open_url

Json = dict[str, Any]

# How often each node is tried. The pause lets a leader election or a daemon restart finish.
ROUNDS_MAX = 3
ROUND_PAUSE_S = 2

# A node without a quorum answers 503. The others come from a proxy in front of a failed node.
RETRIED_STATUSES = (HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)


class BatonError(Exception):
    """A failure with a message for the user and, if the cluster gave one, a code such as E-ROOM."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(f"{code}: {message}" if code else message)
        self.code = code


@dataclass(frozen=True)
class Connection:
    """The options of the documentation fragment `connection`."""

    urls: Sequence[str]
    token: str
    ca_path: str | None
    validate_certs: bool
    request_timeout: int


class Client:
    def __init__(
        self, connection: Connection, reason: str | None = None, warn: Callable[[str], None] | None = None
    ) -> None:
        self._urls = [url.strip().rstrip("/") for url in connection.urls]
        if not self._urls or not all(url.startswith("https://") for url in self._urls):
            raise BatonError("`urls` needs at least one URL, and each must start with https://")
        self._connection = connection
        self._reason = reason
        self._warn = warn

    def get(self, path: str, **query: Any) -> Json:
        return self._request("GET", path, query, None, {})

    def list(self, path: str, key: str, **query: Any) -> Iterator[Json]:
        """Yields the objects under `key` from all pages."""
        while True:
            page = self.get(path, **query)
            yield from page[key]
            if not page["next_page"]:
                return
            query["page_token"] = page["next_page"]

    def change(
        self, method: str, path: str, body: Json | None = None, *, revision: int | None = None, **query: Any
    ) -> Json:
        """Makes a change at most once and, with `revision`, only if the object still has that revision."""
        # Every attempt has the same key, because a node can fail after it has applied the change.
        headers = {"Idempotency-Key": str(uuid.uuid4())}
        if revision is not None:
            headers["If-Match"] = f'"{revision}"'
        if self._reason:
            query["reason"] = self._reason
        return self._request(method, path, query, body, headers)

    def _request(self, method: str, path: str, query: Json, body: Json | None, headers: Mapping[str, str]) -> Json:
        target = f"{path}?{urlencode(query)}" if query else path
        failures: dict[str, str] = {}
        for attempt in range(ROUNDS_MAX * len(self._urls)):
            if attempt and attempt % len(self._urls) == 0:
                time.sleep(ROUND_PAUSE_S)
            url = self._urls[0]
            try:
                return self._send(method, url + target, body, headers)
            except HTTPError as response:
                error = _error_of(response)
                if response.code not in RETRIED_STATUSES:
                    raise error from None
                failures[url] = str(error)
            except (OSError, HTTPException) as error:
                failures[url] = str(getattr(error, "reason", None) or error)
            # Later requests also start with the next node.
            self._urls.append(self._urls.pop(0))
        raise BatonError("no node could answer: " + "; ".join(f"{url}: {why}" for url, why in failures.items()))

    def _send(self, method: str, url: str, body: Json | None, headers: Mapping[str, str]) -> Json:
        headers = {**headers, "Authorization": f"Bearer {self._connection.token.strip()}"}
        if body is not None:
            headers["Content-Type"] = "application/json"
        with open_url(
            url,
            method=method,
            data=None if body is None else json.dumps(body),
            headers=headers,
            timeout=self._connection.request_timeout,
            validate_certs=self._connection.validate_certs,
            ca_path=self._connection.ca_path,
            # A redirect would send the token to another server, and .netrc would replace it.
            follow_redirects="none",
            use_netrc=False,
        ) as response:
            text = response.read()
            warning = response.headers.get("Baton-Warning")
        if warning and self._warn:
            self._warn(warning)
        try:
            reply: Json = json.loads(text)
        except ValueError:
            raise BatonError(f"the response from {url} is not JSON; check `urls`") from None
        return reply


def object_path(collection: str, name: str) -> str:
    return f"/v1/{collection}/{quote(name, safe='')}"


def _error_of(response: HTTPError) -> BatonError:
    try:
        error = json.load(response)["error"]
        return BatonError(error["message"], error["code"])
    except (OSError, HTTPException, ValueError, KeyError, TypeError):
        return BatonError(f"HTTP status {response.code} from {response.url}")
