"""Runs nginx and HAProxy on loopback, with the configurations that the manual prints."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import requests

from harness.certificates import self_signed
from harness.cluster import REPOSITORY, Cluster
from harness.prometheus import free_port, require
from harness.rest import Rest, new_client_address
from harness.waiting import TIMEOUT_S, wait_for

MANUAL = REPOSITORY / "docs/how-to/reverse-proxy.md"
PROXY_ADDRESS = "127.0.0.1"

# Stands for the distribution's nginx.conf, which includes the manual's file.
NGINX_MAIN = """
daemon off;
pid {0}/nginx.pid;
error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path {0}/body;
    proxy_temp_path {0}/proxy;
    fastcgi_temp_path {0}/fastcgi;
    scgi_temp_path {0}/scgi;
    uwsgi_temp_path {0}/uwsgi;
    include {0}/baton.conf;
}}
"""


@dataclass(frozen=True)
class Proxy:
    address: str
    certificate: Path

    def client(self, token: str | None = None) -> Rest:
        """Returns a client that has an address of its own, and sends the proxy's origin."""
        client = Rest(f"https://{self.address}", self.certificate, token, new_client_address())
        client.session.headers["Origin"] = client.url
        return client

    def is_ready(self) -> bool:
        try:
            return self.client().request("GET", "/readyz").ok
        except requests.ConnectionError:
            return False


def printed(language: str) -> str:
    (block,) = re.findall(rf"```{language}\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    return str(block)


def configure(program: str, directory: Path, address: str, nodes: list[str]) -> list[str]:
    """Writes the manual's configuration with other addresses and paths, and returns the command that runs it."""
    config, listeners = re.subn(r"\b(bind|listen) :?8443\b", rf"\g<1> {address}", printed(program))
    config = config.replace("/etc/baton-proxy", str(directory))
    for number, node in enumerate(nodes, start=11):
        config = config.replace(f"192.0.2.{number}:7440", node)
    servers = set(re.findall(r"^ +server (?:n\d )?([^\s;{]+)", config, re.MULTILINE))
    assert (listeners, servers) == (1, set(nodes)), "the proxy must use only the test's addresses"
    (directory / "baton.conf").write_text(config)
    if program == "haproxy":
        return ["haproxy", "-db", "-f", str(directory / "baton.conf")]
    (directory / "nginx.conf").write_text(NGINX_MAIN.format(directory))
    return ["nginx", "-e", "stderr", "-c", str(directory / "nginx.conf")]


@contextmanager
def running_proxy(program: str, cluster: Cluster) -> Iterator[Proxy]:
    require(program)
    directory = cluster.directory / program
    directory.mkdir()
    proxy = Proxy(f"{PROXY_ADDRESS}:{free_port()}", directory / "site.crt")
    certificate, key = self_signed(PROXY_ADDRESS)
    proxy.certificate.write_bytes(certificate)
    (directory / "site.pem").write_bytes(certificate + key)
    (directory / "ca.crt").write_bytes(cluster.ca_file.read_bytes())
    command = configure(program, directory, proxy.address, [node.address for node in cluster.nodes])
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as process:
        try:
            wait_for(f"{program} to be ready", lambda: process.poll() is not None or proxy.is_ready())
            assert process.poll() is None, f"{program} has exited"
            yield proxy
        finally:
            process.terminate()
            process.wait(TIMEOUT_S)
