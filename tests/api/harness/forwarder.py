"""Forwards a TCP port on localhost to a node, as a load balancer or an SSH tunnel would."""

import select
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, TCPServer, ThreadingTCPServer
from threading import Thread

from harness.cluster import Node


@contextmanager
def serving(server: TCPServer) -> Iterator[int]:
    """Runs a server in the background, and yields its port."""
    with server:
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@contextmanager
def forwarded_port(node: Node) -> Iterator[int]:
    class Handler(BaseRequestHandler):
        def handle(self) -> None:
            with suppress(ConnectionError), socket.create_connection((node.ip, node.port)) as upstream:
                peers = {self.request: upstream, upstream: self.request}
                while True:
                    source = select.select(list(peers), [], [])[0][0]
                    if not (data := source.recv(1 << 16)):
                        return
                    peers[source].sendall(data)

    server = ThreadingTCPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads = True
    with serving(server) as port:
        yield port
