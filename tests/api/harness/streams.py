"""Reads server-sent events and opens WebSockets."""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass
from typing import Any

from websocket import ABNF, WebSocket, create_connection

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


def web_socket(client: Rest, path: str) -> AbstractContextManager[WebSocket]:
    """Connects with the token, cookies and Origin header of `client`.

    The client must stay on one thread. Python's TLS sockets can lose a write that coincides with another thread's
    read of a session ticket, which happens with the synchronous client of the `websockets` package.
    """
    headers = {
        name: str(value) for name, value in client.session.headers.items() if name in ("Authorization", "Origin")
    }
    if client.session.cookies:
        headers["Cookie"] = "; ".join(f"{cookie.name}={cookie.value}" for cookie in client.session.cookies)
    url = client.url.replace("https:", "wss:") + path
    trust = {"ca_certs": str(client.session.verify)}
    return closing(create_connection(url, TIMEOUT_S, header=headers, sslopt=trust, suppress_origin=True))


def next_frame(socket: WebSocket, opcode: int) -> bytes:
    """Skips frames until one of this kind arrives, and returns its payload."""
    deadline = time.monotonic() + TIMEOUT_S
    while (frame := socket.recv_frame()).opcode != opcode:
        assert time.monotonic() < deadline, f"no {ABNF.OPCODE_MAP[opcode]} frame arrived"
    return bytes(frame.data)


def close_code(socket: WebSocket) -> int:
    """Waits until the server closes the WebSocket, and returns its code."""
    return int.from_bytes(next_frame(socket, ABNF.OPCODE_CLOSE)[:2])
