"""Reads server-sent events and opens WebSockets."""

import json
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection, connect

from harness.rest import Json, Rest
from harness.waiting import TIMEOUT_S


@dataclass(frozen=True)
class Event:
    type: str
    id: str
    data: Any


@contextmanager
def event_stream(client: Rest, path: str, **options: Any) -> Iterator[Iterator[Event]]:
    """Opens a stream, and yields an iterator that ends when the server closes it."""
    with client.request("GET", path, stream=True, **options) as response:
        assert response.status_code == 200, response.text
        assert response.headers["Content-Type"].startswith("text/event-stream")
        yield _parse(response.iter_lines(chunk_size=None))


def _parse(lines: Iterator[bytes]) -> Iterator[Event]:
    # Keep-alive comments would defeat a timeout on the socket.
    deadline = time.monotonic() + 2 * TIMEOUT_S
    fields: dict[str, str] = {}
    for line in lines:
        assert time.monotonic() < deadline, "the expected event did not arrive"
        if line:
            name, _, value = line.decode().partition(":")
            fields[name] = value.removeprefix(" ")
            continue
        # A browser drops an event that has no data field.
        if "data" in fields:
            yield Event(fields.get("event", "message"), fields.get("id", ""), json.loads(fields["data"] or "null"))
        fields = {}


def read_until(events: Iterator[Event], is_last: Callable[[Event], bool]) -> list[Event]:
    received = []
    for event in events:
        received.append(event)
        if is_last(event):
            return received
    raise AssertionError(f"the stream ended early, after {received[-3:]}")


def from_now(client: Rest) -> Json:
    """Returns the query that skips all past events."""
    return {"after_index": client.get("/v1/cluster")["applied_index"], "after_sequence": 2**32 - 1}


def web_socket(client: Rest, path: str) -> ClientConnection:
    """Connects with the token, cookies and Origin header of `client`."""
    headers = {
        name: str(value) for name, value in client.session.headers.items() if name in ("Authorization", "Origin")
    }
    if client.session.cookies:
        headers["Cookie"] = "; ".join(f"{cookie.name}={cookie.value}" for cookie in client.session.cookies)
    return connect(
        client.url.replace("https:", "wss:") + path,
        ssl=ssl.create_default_context(cafile=str(client.session.verify)),
        additional_headers=headers,
        open_timeout=TIMEOUT_S,
        proxy=None,
    )


def close_code(socket: ClientConnection) -> int | None:
    """Waits until the server closes the WebSocket, and returns its code."""
    deadline = time.monotonic() + TIMEOUT_S
    try:
        while True:
            socket.recv(timeout=max(deadline - time.monotonic(), 0))
    except ConnectionClosed as closed:
        return closed.rcvd.code if closed.rcvd else None
